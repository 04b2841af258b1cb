"""Decide what a full spool (the device's on-disk queue) does with a new batch, according to `spool_policy`.

    reject                 The caller waits until there is space.
    drop-oldest            The oldest batches are dropped.
    drop-lowest-priority   The oldest batches of the lowest priority are dropped, but never any with a higher priority
                           than the new batch.

A gap record, which tells the message log that they will never arrive, replaces the dropped batches. When gap records
fill an eighth of the spool, the oldest ones lose their lists of batches.

A batch is identified by the id of its producer session (the epoch) and by its sequence number in that session (the
seq).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from sqlite3 import Connection

from edgewater.errors import LimitError, RetryError

from .messages import MessageTable, PendingChanges
from .sessions import PRIORITIES, SpoolSession

__all__ = ["POLICIES", "OverflowPolicy"]

POLICIES = ("reject", "drop-oldest", "drop-lowest-priority")
_DROP_SLICE = 64


class OverflowPolicy:
    """Frees space in one spool. It always works inside the transaction that appends the new batch."""

    def __init__(self, policy: str, bytes_max: int, messages: MessageTable, database: Connection) -> None:
        self._policy = policy
        self._bytes_max = bytes_max
        self._messages = messages
        self._execute = database.execute
        self.protected: Mapping[int, int] = {}
        """For each epoch, the seq up to which nothing is dropped. Those batches are in flight, and most will arrive."""

    def ensure_space(
        self, needed: int, priority: int, sessions: Collection[SpoolSession], change: PendingChanges
    ) -> None:
        """Make space for a batch of `needed` bytes and this `priority`, by dropping batches if the policy allows it.

        Raise RetryError if there is no space now, and LimitError if the batch is larger than the whole spool.
        """
        if needed > self._bytes_max:
            raise LimitError("batch bytes", needed, self._bytes_max, "raise spool_bytes_max")
        if (missing := self._count_missing_bytes(needed, change)) <= 0:
            return

        # A higher number is a lower priority. No session has the number PRIORITIES, so "reject" drops nothing.
        droppable_from = {"reject": PRIORITIES, "drop-oldest": 0, "drop-lowest-priority": priority}[self._policy]
        droppable = [session for session in sessions if session.priority >= droppable_from]
        if not self._can_free(missing, droppable) or not self._drop_until_fits(needed, droppable, change):
            used_bytes = self._messages.totals.bytes + change.totals.bytes
            raise RetryError(
                f"spool holds {used_bytes} of spool_bytes_max {self._bytes_max} bytes and has no room for {needed}; "
                "waiting for batches to be acknowledged"
            )

    def _count_missing_bytes(self, needed: int, change: PendingChanges) -> int:
        return self._messages.totals.bytes + change.totals.bytes + needed - self._bytes_max

    def _can_free(self, missing: int, droppable: list[SpoolSession]) -> bool:
        """Return True if enough bytes may be dropped. Nothing is dropped for a batch that would still not fit."""
        for session in droppable:
            protected_seq = self.protected.get(session.epoch, 0)
            missing -= self._messages.count_droppable_bytes(session.epoch, protected_seq, missing)
            if missing <= 0:
                return True
        return False

    def _drop_until_fits(self, needed: int, droppable: list[SpoolSession], change: PendingChanges) -> bool:
        """Drop batches until `needed` bytes fit.

        If the gap records leave too little space, undo that and return False.
        """
        saved = replace(change.totals), replace(change.counts)
        self._execute("SAVEPOINT dropping")
        while (missing := self._count_missing_bytes(needed, change)) > 0:
            victim = self._choose_batch_to_drop(droppable)
            if victim is None:
                self._execute("ROLLBACK TO dropping")
                change.totals, change.counts = saved
                break

            epoch, seq = victim
            self._messages.drop_batches(epoch, seq, missing, _DROP_SLICE, change)
            gap_bytes = self._messages.totals.gap_bytes + change.totals.gap_bytes
            if gap_bytes * 8 > self._bytes_max:
                self._messages.compact_gap_records(epoch, change)

        self._execute("RELEASE dropping")
        return missing <= 0

    def _choose_batch_to_drop(self, droppable: list[SpoolSession]) -> tuple[int, int] | None:
        """Return the (epoch, seq) of the batch to drop next, or None."""
        by_priority = self._policy == "drop-lowest-priority"
        candidates = []
        for session in droppable:
            protected_seq = self.protected.get(session.epoch, 0)
            first_batch = self._messages.find_first_batch(session.epoch, protected_seq)
            if first_batch is not None:
                row_id, seq = first_batch
                importance = -session.priority if by_priority else 0
                candidates.append((importance, row_id, session.epoch, seq))
        if not candidates:
            return None

        # Among equally important batches, the one with the lowest row id is the oldest.
        _, _, epoch, seq = min(candidates)
        return epoch, seq
