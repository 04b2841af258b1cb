"""The producer sessions of a spool, the device's on-disk queue.

A session is a series of batches with the sequence numbers (seqs) 1, 2, 3 and so on. Its id, the epoch, is a number that
embeds its creation time. After the spool is opened, the first batch of each priority starts a new session.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from sqlite3 import Connection

from edgewater.protocol.names import epoch_created_s, new_epoch
from edgewater.system.clock import Clock

PRIORITIES = 4


@dataclass(slots=True)
class SpoolSession:
    """The state of one producer session.

    Everything up to `acknowledged` is durable in the message log. `last_seq` is the last seq assigned. `own` is True
    while the session can still get batches, which requires that it was started in this opening of the spool.
    """

    epoch: int
    priority: int
    acknowledged: int
    last_seq: int
    own: bool


class SessionTable:
    """The sessions of an open spool, in the `epochs` table and in memory. Writes use the caller's transaction."""

    def __init__(self, database: Connection, clock: Clock, random_32: Callable[[], int]) -> None:
        self._execute = database.execute
        self._clock = clock
        self._random_32 = random_32
        self._last_created_s = 0
        self.by_epoch: dict[int, SpoolSession] = {}
        """All sessions that have not been deleted."""
        self.active_by_priority: dict[int, SpoolSession] = {}
        """The sessions that currently receive new batches."""

    def load(self) -> list[tuple[int, int, int]]:
        """Return (epoch, priority, acknowledged seq) of each stored session. Call this when the file is opened."""
        property_row = self._execute("SELECT value FROM properties WHERE name = 'last_created_s'").fetchone()
        self.date_after(int(property_row[0]) if property_row else 0)
        rows = self._execute("SELECT epoch, priority, watermark FROM epochs").fetchall()
        if not all(isinstance(number, int) for row in rows for number in row):
            raise TypeError("an epoch is not a number")  # A flipped bit in the schema can cause this.
        return rows

    def date_after(self, time_s: int) -> None:
        """Give all further sessions a later creation time than `time_s`, whatever the clock says."""
        self._last_created_s = max(self._last_created_s, time_s)

    def create(self, priority: int) -> SpoolSession:
        """Return a session with an epoch that was never used before. It is not stored yet."""
        epoch = new_epoch(self._clock.time_us(), self._random_32(), self._last_created_s)
        return SpoolSession(epoch, priority, acknowledged=0, last_seq=0, own=True)

    def insert(self, session: SpoolSession) -> None:
        """Write the session's row."""
        # This stays in effect if the transaction fails, so an epoch is never tried twice.
        self._last_created_s = epoch_created_s(session.epoch)
        self._execute("INSERT INTO epochs VALUES (?, ?, 0)", (session.epoch, session.priority))
        self._execute("INSERT OR REPLACE INTO properties VALUES ('last_created_s', ?)", (self._last_created_s,))

    def delete(self, epoch: int) -> None:
        """Delete the session's row."""
        self._execute("DELETE FROM epochs WHERE epoch = ?", (epoch,))

    def add(self, session: SpoolSession) -> None:
        """Register a session in memory, after its row has been committed."""
        self.by_epoch[session.epoch] = session
        if session.own:
            self.active_by_priority[session.priority] = session
