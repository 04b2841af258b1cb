"""The epochs of a spool: numbered series of batches, one for each priority each time that an agent opens its spool."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from sqlite3 import Connection

from edgewater.protocol.names import epoch_created_s, new_epoch
from edgewater.system.clock import Clock

__all__ = ["PRIORITIES", "Epoch", "Epochs"]

PRIORITIES = 4


@dataclass(slots=True)
class Epoch:
    """What the spool knows of one epoch. Up to `acknowledged` all is durable; `last_seq` is the last it made.
    `own`: made in this opening, so that more may come."""

    epoch: int
    priority: int
    acknowledged: int
    last_seq: int
    own: bool


class Epochs:
    """Those of an open spool, in its table and in memory; rows are written in the transaction of the caller."""

    def __init__(self, database: Connection, clock: Clock, random_32: Callable[[], int]) -> None:
        self._run = database.execute
        self._clock = clock
        self._random_32 = random_32
        self._last_created_s = 0
        self.held: dict[int, Epoch] = {}
        """By number, every one that was not forgotten."""
        self.own: dict[int, Epoch] = {}
        """By priority, those into which batches go now."""

    def stored(self) -> list[tuple[int, int, int]]:
        """(epoch, priority, acknowledged) of those in the table, as the file is opened."""
        found = self._run("SELECT value FROM properties WHERE name = 'last_created_s'").fetchone()
        self._last_created_s = int(found[0]) if found else 0
        known = self._run("SELECT epoch, priority, watermark FROM epochs").fetchall()
        if not all(isinstance(number, int) for row in known for number in row):
            raise TypeError("an epoch is no number")  # a flipped bit in the schema does that
        return known

    def new(self, priority: int) -> Epoch:
        """One with a number that no epoch had before, not yet in the table."""
        number = new_epoch(self._clock.time_us(), self._random_32(), self._last_created_s)
        return Epoch(number, priority, acknowledged=0, last_seq=0, own=True)

    def insert(self, epoch: Epoch) -> None:
        """Write its row."""
        # Also when the transaction fails: a number that was tried is not tried again.
        self._last_created_s = epoch_created_s(epoch.epoch)
        self._run("INSERT INTO epochs VALUES (?, ?, 0)", (epoch.epoch, epoch.priority))
        self._run("INSERT OR REPLACE INTO properties VALUES ('last_created_s', ?)", (self._last_created_s,))

    def delete(self, epoch: int) -> None:
        """Delete its row."""
        self._run("DELETE FROM epochs WHERE epoch = ?", (epoch,))

    def add(self, epoch: Epoch) -> None:
        """Its row is committed."""
        self.held[epoch.epoch] = epoch
        if epoch.own:
            self.own[epoch.priority] = epoch
