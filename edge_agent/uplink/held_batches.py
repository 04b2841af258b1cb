"""Keep the batches that have been answered but have no seq yet, and decide when they are merged and committed.

A stream's batches are due when the first has waited its time, or when they fill a batch. Commits are at least
`commit_interval_s` apart.

Limits: the batches take at most BYTES_MAX, including those that wait for room in the spool. Large ones get half of
that, so that pictures leave room for readings.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, field

from edge_agent.spool.recent_file import HeldBatch
from edge_agent.spool.reserve import LARGE_BYTES
from edge_agent.spool.spool import NewBatch
from edgewater.limits import MIB

from .batch_merging import group_for_merging, merge_batches
from .spool_writer import SubmittedBatch

BYTES_MAX = 2 * MIB
_BATCH_OVERHEAD_BYTES = 256


@dataclass(frozen=True, slots=True, eq=False)
class MergedGroup:
    """The token of a merged batch on its way into the spool."""

    batches: list[HeldBatch]

    @property
    def rows(self) -> int:
        return sum(batch.rows for batch in self.batches)


@dataclass(slots=True)
class _Queue:
    """The batches that have the same `mark_name`, oldest first."""

    batches: list[HeldBatch] = field(default_factory=list)
    rows: int = 0
    due_at_s: float = math.inf


class HeldBatches:
    """The held batches of one spool. Other threads may read `rows`."""

    def __init__(self, batch_rows: int, spool_bytes_max: int, commit_interval_s: float) -> None:
        self._batch_rows = batch_rows
        self._group_bytes_max = min(BYTES_MAX, spool_bytes_max // 4)
        """A merged batch must fit easily into the spool, because its function has been told that it is accepted."""
        self._commit_interval_s = commit_interval_s
        self._commit_at_s = 0.0
        self._queues: dict[str, _Queue] = {}
        self._released: set[MergedGroup] = set()
        self._bytes = 0
        self.rows = 0

    @property
    def due_at_s(self) -> float | None:
        """When `release_due()` has something to release, or None."""
        return min((self._get_due_at_s(queue) for queue in self._queues.values()), default=None)

    def _get_due_at_s(self, queue: _Queue) -> float:
        is_full = queue.rows > self._batch_rows
        return self._commit_at_s if is_full else max(self._commit_at_s, queue.due_at_s)

    def has_room_for(self, batch: NewBatch) -> bool:
        size = len(batch.body)
        bytes_max = BYTES_MAX // 2 if size >= LARGE_BYTES else BYTES_MAX
        return size <= self._group_bytes_max and self._bytes + size + _BATCH_OVERHEAD_BYTES <= bytes_max

    def has_batches_of(self, batch: NewBatch) -> bool:
        """Return True if the function of `batch` has held batches in the same stream, which it must not overtake."""
        oldest = (queue.batches[0] for queue in self._queues.values())
        return any((held.function, held.stream) == (batch.function, batch.stream) for held in oldest)

    def list_batches(self) -> list[HeldBatch]:
        """Return the batches that are not in the spool yet, oldest first."""
        batches = [batch for group in self._released for batch in group.batches]
        batches += [batch for queue in self._queues.values() for batch in queue.batches]
        return sorted(batches, key=lambda batch: batch.number)

    def add(self, batch: HeldBatch, due_at_s: float) -> None:
        queue = self._queues.setdefault(batch.mark_name, _Queue())
        queue.batches.append(batch)
        queue.rows += batch.rows
        queue.due_at_s = min(queue.due_at_s, due_at_s)
        self._bytes += len(batch.body) + _BATCH_OVERHEAD_BYTES
        self.rows += batch.rows

    def allow_commit(self) -> None:
        """Let the next commit happen without waiting for the interval."""
        self._commit_at_s = 0.0

    def postpone_commit(self, now_s: float) -> None:
        """Count another write to the disk as a commit, unless that would delay batches that are already held."""
        if not self._queues:
            self._commit_at_s = now_s + self._commit_interval_s

    def release_due(self, now_s: float) -> list[SubmittedBatch]:
        """Return the merged batches to commit now. Call `forget()` with the token of each one that was resolved."""
        groups = []
        for name, queue in list(self._queues.items()):
            if now_s >= queue.due_at_s and now_s >= self._commit_at_s:
                groups += self._take_all(name)
            elif now_s >= self._get_due_at_s(queue):
                groups += self._take_full(name)

        if groups:
            self._commit_at_s = now_s + self._commit_interval_s
        return self._merge(groups)

    def release_all(self, function: str | None = None) -> list[SubmittedBatch]:
        """Like `release_due`, but for all batches, or all those of one function."""
        names = [name for name, queue in self._queues.items() if function in (None, queue.batches[0].function)]
        return self._merge([group for name in names for group in self._take_all(name)])

    def forget(self, group: MergedGroup) -> None:
        self._released.remove(group)
        self._bytes -= sum(len(batch.body) + _BATCH_OVERHEAD_BYTES for batch in group.batches)
        self.rows -= group.rows

    def _take_all(self, name: str) -> list[list[HeldBatch]]:
        return group_for_merging(self._queues.pop(name).batches, self._batch_rows, self._group_bytes_max)

    def _take_full(self, name: str) -> list[list[HeldBatch]]:
        """Leave the rows beyond the last full batch, which would cost a metered link a message of their own."""
        due_at_s = self._queues[name].due_at_s
        *groups, rest = self._take_all(name)
        rest_rows = sum(batch.rows for batch in rest)
        if rest_rows >= self._batch_rows:
            return [*groups, rest]
        self._queues[name] = _Queue(rest, rest_rows, due_at_s)
        return groups

    def _merge(self, groups: Iterable[list[HeldBatch]]) -> list[SubmittedBatch]:
        merged = []
        for batches in sorted(groups, key=lambda batches: batches[0].number):
            token = MergedGroup(batches)
            self._released.add(token)
            merged.append(SubmittedBatch(token, merge_batches(batches), began_ns=batches[0].began_ns, was_held=True))
        return merged
