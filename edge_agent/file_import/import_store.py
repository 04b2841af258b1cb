"""What an import remembers, in one SQLite file: how far each file was read, and the readings that wait to be sent.

Readings come in by file and leave by device. Those of some rows and the position behind them are one transaction, so
that after a crash reading goes on exactly there. What waits is handed to the devices' spools (`import_run.py`), which
remember in their own transaction up to which number they have it.

**Bounds**: what waits is bounded by who adds it; a file that was imported costs about 1 kB for ever.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import secrets
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TypeAlias

import msgspec

from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats import Options, Plan, Position
from edgewater.protocol.names import device_name
from edgewater.system.durable_folders import make_folder

__all__ = ["Imported", "Store", "Waiting"]

_FILE_NAME = "imports.sqlite"
_APPLICATION_ID = 0x45574D50
_VERSION = 1
_DISTINCT_CHARACTERS = 6
_SCHEMA = """
CREATE TABLE about (name TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE files (id INTEGER PRIMARY KEY, extent INTEGER NOT NULL, file BLOB NOT NULL);
CREATE TABLE waiting (id INTEGER PRIMARY KEY AUTOINCREMENT, device TEXT NOT NULL, rows INTEGER NOT NULL,
    stream TEXT NOT NULL, body BLOB NOT NULL);
CREATE INDEX waiting_by_device ON waiting (device, id);
CREATE TABLE devices (device TEXT PRIMARY KEY, name TEXT NOT NULL UNIQUE) WITHOUT ROWID;
"""

Waiting: TypeAlias = tuple[str, int, str, bytes]
"""Device, rows, stream and a body that only `import_run.py` reads."""


class Imported(msgspec.Struct, frozen=True, kw_only=True):
    """A file that was imported, or is under way. It is known by what it begins with: `extent` and `digest` (see
    `file_marks.py`), so that one that has grown goes on."""

    path: str
    device: str
    """Of rows that name none."""
    options: Options
    plan: Plan
    extent: int
    digest: str
    position: Position = Position()
    rows: int = 0
    finished: bool = False


class Store:
    """Open for one process at a time."""

    def __init__(self, directory: Path) -> None:
        """StopError: in use by another import, a newer version's, or damaged."""
        self.path = directory / _FILE_NAME
        try:
            make_folder(directory)
            self._lock = os.open(directory / "imports.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise StopError(f"the folder {directory} cannot be used: {error.strerror}; give another --dir") from None
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(self._lock)
            raise StopError(f"another import is at work in {directory}; start this one when it has ended") from None
        try:
            self._database = sqlite3.connect(self.path, isolation_level=None)
            self._prepare()
        except sqlite3.Error as error:
            os.close(self._lock)
            raise self._failed(error) from None
        found = self._database.execute("SELECT value FROM about WHERE name = 'id'").fetchone()
        self.id: str = found[0]
        """A store of another folder has another one."""

    def _prepare(self) -> None:
        run = self._database.execute
        run("PRAGMA journal_mode = WAL")
        run("PRAGMA synchronous = FULL")
        (version,) = run("PRAGMA user_version").fetchone()
        if version > _VERSION:
            raise StopError(f"{self.path} has version {version}, this program knows {_VERSION}; upgrade Edgewater")
        if not version:
            with self._transaction():
                for statement in filter(None, _SCHEMA.split(";\n")):
                    run(statement)
                run("INSERT INTO about VALUES ('id', ?)", (secrets.token_hex(8),))
                run(f"PRAGMA application_id = {_APPLICATION_ID}")
                run(f"PRAGMA user_version = {_VERSION}")

    def _failed(self, error: sqlite3.Error) -> StopError:
        return StopError(f"{self.path}: {error}; check the disk, then give the same command again")

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        try:
            self._database.execute("BEGIN IMMEDIATE")
            try:
                yield self._database
                self._database.execute("COMMIT")
            except BaseException:
                if self._database.in_transaction:
                    self._database.execute("ROLLBACK")
                raise
        except sqlite3.Error as error:
            raise self._failed(error) from None

    def close(self) -> None:
        """Close it, then let others have it."""
        self._database.close()
        os.close(self._lock)

    # -- files -------------------------------------------------------------------------------------------------

    def extents(self) -> set[int]:
        """Those at which a file that was imported may end."""
        return {extent for (extent,) in self._database.execute("SELECT DISTINCT extent FROM files")}

    def files(self, extent: int) -> list[tuple[int, Imported]]:
        """The files of this extent with their numbers, the latest first."""
        rows = self._database.execute("SELECT id, file FROM files WHERE extent = ? ORDER BY id DESC", (extent,))
        return [(number, msgspec.json.decode(file, type=Imported)) for number, file in rows]

    def new_file(self) -> int:
        """A number for a file that is not among them yet."""
        (last,) = self._database.execute("SELECT coalesce(max(id), 0) FROM files").fetchone()
        return int(last) + 1

    # -- what waits --------------------------------------------------------------------------------------------

    def accept(self, number: int, file: Imported, waiting: Iterable[Waiting], sent: Iterable[tuple[str, int]]) -> None:
        """Keep what waits and the position behind it, all or nothing; forget what was sent."""
        with self._transaction() as database:
            database.executemany("DELETE FROM waiting WHERE device = ? AND id <= ?", sent)
            database.executemany("INSERT INTO waiting (device, rows, stream, body) VALUES (?, ?, ?, ?)", waiting)
            database.execute(
                "INSERT OR REPLACE INTO files VALUES (?, ?, ?)", (number, file.extent, msgspec.json.encode(file))
            )

    def forget(self, sent: Iterable[tuple[str, int]]) -> None:
        """Forget what a device's spool has, up to a number each."""
        with self._transaction() as database:
            database.executemany("DELETE FROM waiting WHERE device = ? AND id <= ?", sent)

    def waiting(self) -> dict[str, int]:
        """How many rows wait of each device."""
        return dict(self._database.execute("SELECT device, sum(rows) FROM waiting GROUP BY device").fetchall())

    def next(self, device: str, after: int, rows_max: int) -> list[tuple[int, int, str, bytes]]:
        """What waits of a device behind number `after`: (number, rows, stream, body), in order; at least one."""
        found: list[tuple[int, int, str, bytes]] = []
        rows = 0
        for each in self._database.execute(
            "SELECT id, rows, stream, body FROM waiting WHERE device = ? AND id > ? ORDER BY id", (device, after)
        ):
            rows += each[1]
            if found and rows > rows_max:
                break
            found.append(each)
        return found

    # -- devices -----------------------------------------------------------------------------------------------

    def device_of(self, name: str) -> str:
        """The device's name for what a file calls it. Two that would become one get names of their own, for good."""
        found = self._database.execute("SELECT device FROM devices WHERE name = ?", (name,)).fetchone()
        if found is not None:
            return str(found[0])
        device = device_name(name)
        if self._database.execute("SELECT 1 FROM devices WHERE device = ?", (device,)).fetchone():
            digest = hashlib.sha256(name.encode("utf-8", "surrogateescape")).hexdigest()[:_DISTINCT_CHARACTERS]
            device = f"{device[: limits.DEVICE_ID_CHARACTERS_MAX - _DISTINCT_CHARACTERS - 1]}-{digest}"
        with self._transaction() as database:
            database.execute("INSERT INTO devices VALUES (?, ?)", (device, name))
        return device
