"""Decide what a full spool (the device's on-disk queue) does with a new batch, according to `spool_policy`.

    reject                 The caller waits until there is space.
    drop-oldest            The oldest batches are dropped.
    drop-lowest-priority   The oldest batches of the lowest priority are dropped, but never any with a higher priority
                           than the new batch.

Among equally important batches, those with large rows are dropped first, so that pictures do not push out readings.

A gap record, which tells the message log that they will never arrive, replaces the dropped batches. When gap records
fill an eighth of the spool, the oldest ones lose their lists of batches, and large rows no longer go first.

A batch is identified by the id of its producer session (the epoch) and by its sequence number in that session (the
seq).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from sqlite3 import Connection
from typing import NamedTuple

from edgewater.errors import LimitError, RetryError

from .messages import MessageTable, PendingChanges
from .reserve import LARGE_BYTES
from .sessions import PRIORITIES, SpoolSession

POLICIES = ("reject", "drop-oldest", "drop-lowest-priority")
_DROP_SLICE = 64


class _Candidate(NamedTuple):
    """A batch that may be dropped. The lowest one goes first, and row ids order by age.

    A batch `is_in_order` if it is simply the oldest of its session, and was not chosen for its large rows.
    """

    importance: int
    is_in_order: bool
    row_id: int
    epoch: int
    seq: int


class OverflowPolicy:
    """Frees space in one spool. It always works inside the transaction that appends the new batch."""

    def __init__(self, policy: str, bytes_max: int, messages: MessageTable, database: Connection) -> None:
        self._policy = policy
        self._bytes_max = bytes_max
        self._messages = messages
        self._execute = database.execute
        self.protected: Mapping[int, int] = {}
        """For each epoch, the seq up to which nothing is dropped. Those batches are in flight, and most will arrive."""
        self._searched_up_to: dict[int, int] = {}
        """For each epoch, the seq after which the search for large rows continues. No index covers their size."""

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
            raise RetryError(
                f"the spool has no room within spool_bytes_max ({self._bytes_max} bytes) until batches are "
                "acknowledged; check the link, or raise that setting"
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
            victim = self._choose_batch_to_drop(droppable, change)
            if victim is None:
                self._execute("ROLLBACK TO dropping")
                change.totals, change.counts = saved
                break

            count_max = _DROP_SLICE if victim.is_in_order else 1
            self._messages.drop_batches(victim.epoch, victim.seq, missing, count_max, change)
            if victim.is_in_order and self._has_many_gaps(change):
                self._messages.compact_gap_records(victim.epoch, victim.seq, change)

        self._execute("RELEASE dropping")
        return missing <= 0

    def _has_many_gaps(self, change: PendingChanges) -> bool:
        gap_bytes = self._messages.totals.gap_bytes + change.totals.gap_bytes
        return gap_bytes * 8 > self._bytes_max

    def _choose_batch_to_drop(self, droppable: list[SpoolSession], change: PendingChanges) -> _Candidate | None:
        by_priority = self._policy == "drop-lowest-priority"
        # Gap records between small batches cannot be merged, so only dropping in order limits their size.
        prefers_large = not self._has_many_gaps(change)

        candidates = []
        for session in droppable:
            protected_seq = self.protected.get(session.epoch, 0)
            large_batch = self._find_large_batch(session, protected_seq, change) if prefers_large else None
            first_batch = large_batch or self._messages.find_first_batch(session.epoch, protected_seq)
            if first_batch is not None:
                row_id, seq = first_batch
                importance = -session.priority if by_priority else 0
                candidates.append(_Candidate(importance, large_batch is None, row_id, session.epoch, seq))
        return min(candidates, default=None)

    def _find_large_batch(
        self, session: SpoolSession, protected_seq: int, change: PendingChanges
    ) -> tuple[int, int] | None:
        after = max(protected_seq, self._searched_up_to.get(session.epoch, 0))
        large_batch = self._messages.find_first_large_batch(session.epoch, after, LARGE_BYTES)

        # A rollback would restore the batches that this transaction has dropped, and reuse the seqs that it has added.
        if not change.counts.dropped_batches:
            searched_seq = session.last_seq if large_batch is None else large_batch[1] - 1
            self._searched_up_to[session.epoch] = min(searched_seq, session.last_seq)
        return large_batch
