"""What a full spool does when a batch comes: refuse it, or drop others for it, by the policy that the settings name.

    reject                 the caller waits until there is room
    drop-oldest            the oldest batches go first
    drop-lowest-priority   the least important go first, the oldest of them, never one more important than what comes

A gap record takes the place of what was dropped; when these fill an eighth of the spool, the oldest lose their lists.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from sqlite3 import Connection

from edgewater.errors import LimitError, RetryError

from .messages import Change, Messages
from .sessions import PRIORITIES, Epoch

__all__ = ["POLICIES", "Overflow"]

POLICIES = ("reject", "drop-oldest", "drop-lowest-priority")
_DROP_SLICE = 64


class Overflow:
    """The policy of one spool; everything happens in the transaction of the batch that comes."""

    def __init__(self, policy: str, bytes_max: int, messages: Messages, database: Connection) -> None:
        self._policy = policy
        self._bytes_max = bytes_max
        self._messages = messages
        self._run = database.execute
        self.protected: Mapping[int, int] = {}
        """Epoch -> seq up to which nothing is dropped: it is on its way, and most will arrive."""

    def make_room(self, needed: int, priority: int, epochs: Collection[Epoch], change: Change) -> None:
        """Room for `needed` bytes of `priority`. RetryError: not now; LimitError: never."""
        if needed > self._bytes_max:
            raise LimitError("batch bytes", needed, self._bytes_max, "raise spool_bytes_max")
        if (missing := self._missing(needed, change)) <= 0:
            return
        lowest = {"reject": PRIORITIES, "drop-oldest": 0, "drop-lowest-priority": priority}[self._policy]
        droppable = [epoch for epoch in epochs if epoch.priority >= lowest]
        if not self._can_free(missing, droppable) or not self._free(needed, droppable, change):
            held = self._messages.totals.bytes + change.totals.bytes
            raise RetryError(
                f"spool holds {held} of spool_bytes_max {self._bytes_max} bytes and has no room for {needed}; waiting "
                "until the log has taken some"
            )

    def _missing(self, needed: int, change: Change) -> int:
        return self._messages.totals.bytes + change.totals.bytes + needed - self._bytes_max

    def _can_free(self, missing: int, droppable: list[Epoch]) -> bool:
        """Whether there is enough that may be dropped: nothing is dropped for a batch that has no room even so."""
        for epoch in droppable:
            missing -= self._messages.droppable(epoch.epoch, self.protected.get(epoch.epoch, 0), missing)
            if missing <= 0:
                return True
        return False

    def _free(self, needed: int, droppable: list[Epoch], change: Change) -> bool:
        """Drop until there is room; False, and nothing is dropped, when what tells of it takes too much of that."""
        before = replace(change.totals), replace(change.counts)
        self._run("SAVEPOINT dropping")
        while (missing := self._missing(needed, change)) > 0:
            victim = self._victim(droppable)
            if victim is None:
                self._run("ROLLBACK TO dropping")
                change.totals, change.counts = before
                break
            epoch, seq = victim
            self._messages.drop(epoch, seq, missing, _DROP_SLICE, change)
            if (self._messages.totals.gap_bytes + change.totals.gap_bytes) * 8 > self._bytes_max:
                self._messages.drop_lists(epoch, change)
        self._run("RELEASE dropping")
        return missing <= 0

    def _victim(self, droppable: list[Epoch]) -> tuple[int, int] | None:
        """(epoch, seq) of the batch to drop first."""
        by_priority = self._policy == "drop-lowest-priority"
        candidates = []
        for epoch in droppable:
            found = self._messages.first_batch(epoch.epoch, self.protected.get(epoch.epoch, 0))
            if found is not None:
                candidates.append((-epoch.priority if by_priority else 0, found[0], epoch.epoch, found[1]))
        return min(candidates)[2:] if candidates else None
