"""The list of values that later writes of their InfluxDB points have superseded, as an SQLite file.

Mapping services add to it, and workers with the same run directory delete the rows (`hosting/superseded_rows.py`).

Guarantees: an entry is synced before its sender is answered. The new row may not be stored then, or ever.

Limits: the newest ENTRIES_MAX entries are kept, each for at most PASSES_MAX passes, which are PASS_INTERVAL_S apart.
Passes are counted instead of time, so that entries outlast a stopped worker.
"""

import hashlib
import sqlite3
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import RetryError

ENTRIES_MAX = 100_000
PASSES_MAX = 1440
PASS_INTERVAL_S = 60.0
_FILE = "superseded-values.sqlite"
_BUSY_TIMEOUT_S = 5.0
_SETUP = """PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA secure_delete = ON;
CREATE TABLE IF NOT EXISTS entries (id INTEGER PRIMARY KEY AUTOINCREMENT, pass INTEGER,
    function TEXT, device TEXT, name TEXT, time_us INTEGER, old, new);
CREATE TABLE IF NOT EXISTS last_pass AS SELECT 0 AS number, 0 AS at_us;"""

ValueKey = float | bytes
"""A number, or the digest of a text, which keeps the entries small."""


def digest_text(text: str) -> bytes:
    return hashlib.blake2b(text.encode(), digest_size=16).digest()


class Supersession(NamedTuple):
    function: str
    device: str
    name: str
    time_us: int
    old: ValueKey
    new: ValueKey


class ListedEntry(NamedTuple):
    id: int
    earlier_passes: int
    change: Supersession


class SupersededList:
    """One thread's access to the list. The methods raise RetryError if the file fails."""

    def __init__(self, run_dir: Path) -> None:
        self.path = run_dir / _FILE
        self._connection: sqlite3.Connection | None = None

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    @contextmanager
    def _open_transaction(self) -> Iterator[sqlite3.Connection]:
        try:
            if self._connection is None:
                self._connection = sqlite3.connect(self.path, timeout=_BUSY_TIMEOUT_S)
                self._connection.executescript(_SETUP)
            with self._connection:
                yield self._connection
        except sqlite3.Error as error:
            self.close()
            raise RetryError(
                f"{self.path} cannot be used ({error}), so a changed InfluxDB point keeps its earlier value too; check "
                "the disk, or delete the file if it is damaged"
            ) from None

    def add(self, entries: Sequence[Supersession]) -> int:
        """Add entries in the order of their writes, and return how many older ones had to make room."""
        with self._open_transaction() as database:
            (number,) = database.execute("SELECT number FROM last_pass").fetchone()
            database.executemany(f"INSERT INTO entries VALUES (NULL, {number:d}, ?, ?, ?, ?, ?, ?)", entries)  # noqa: S608 - a number
            return database.execute("DELETE FROM entries WHERE id <= last_insert_rowid() - ?", [ENTRIES_MAX]).rowcount

    def start_pass(self, now_us: int) -> list[ListedEntry]:
        """Return the entries in order, unless any process has started a pass too recently."""
        if not self.path.exists():
            return []

        with self._open_transaction() as database:
            started = database.execute(
                "UPDATE last_pass SET number = number + 1, at_us = ?1 "
                "WHERE abs(at_us - ?1) >= ?2 AND EXISTS (SELECT 1 FROM entries)",
                [now_us, PASS_INTERVAL_S * 1e6],
            )
            if not started.rowcount:
                return []
            database.execute("DELETE FROM entries WHERE pass < (SELECT number FROM last_pass) - ?", [PASSES_MAX])

        with self._open_transaction() as database:  # Reading does not hold up the mappings.
            rows = database.execute(
                "SELECT id, number - pass - 1, function, device, name, time_us, old, new FROM entries, last_pass "
                "ORDER BY id"
            )
            return [ListedEntry(entry_id, passes, Supersession(*change)) for entry_id, passes, *change in rows]

    def remove(self, ids: Collection[int]) -> None:
        with self._open_transaction() as database:
            database.executemany("DELETE FROM entries WHERE id = ?", zip(ids))

    def erase_device(self, device: str) -> None:
        """Remove a device's entries, and overwrite what SQLite still has of earlier ones."""
        if not self.path.exists():
            return
        with self._open_transaction() as database:
            database.execute("DELETE FROM entries WHERE device = ?", [device])
            database.commit()
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
