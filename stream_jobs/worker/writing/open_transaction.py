"""Accumulate small micro-batches in one transaction, until it is large enough or old enough to commit.

Readers can already see these rows (`lake.uncommitted`).

Guarantees: nothing here survives a crash, but the records are still in the message log.

Limits: a micro-batch with LOW_TRAFFIC_BYTES of messages or more is committed immediately. The lake limits the total
size of uncommitted rows.
"""

from collections.abc import Iterable, Mapping, Sequence

from edgewater.limits import KIB
from edgewater.protocol.wire import Kind
from stream_jobs.jobs.append_buffer import AppendBuffer
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.positions.resume_position import AssignedPartition
from stream_jobs.worker.rows.micro_batch import MicroBatchResult

LOW_TRAFFIC_BYTES = 64 * KIB


class OpenTransaction:
    """The rows and partitions of the next transaction. Only the micro-batch thread may use it."""

    def __init__(self, commit_delay_max_s: float) -> None:
        """Rows stay uncommitted for at most `commit_delay_max_s`. With 0, every micro-batch is committed."""
        self.appends = AppendBuffer()
        self.partitions: dict[int, AssignedPartition] = {}
        self._commit_delay_max_s = commit_delay_max_s
        self._since_s = 0.0

    def add(self, partitions: Iterable[AssignedPartition], now_s: float) -> None:
        """Record that a micro-batch has advanced `partitions`."""
        if not self.partitions:
            self._since_s = now_s
        self.partitions.update({partition.number: partition for partition in partitions})

    def is_due(self, now_s: float) -> bool:
        """Return True if the transaction is not empty and has been open for `commit_delay_max_s`."""
        return bool(self.partitions) and now_s >= self._since_s + self._commit_delay_max_s

    def can_defer_commit(
        self, records: Mapping[int, Sequence[ConsumedRecord]], result: MicroBatchResult, now_s: float
    ) -> bool:
        """Return True if this micro-batch may stay uncommitted.

        Dead letters are committed at once, because a user who sees them may want to change them. So is an OUT marker,
        because another partition waits for it.
        """
        if self.is_due(now_s) or result.dead_letters or result.skipped_rows or result.lost:
            return False

        values = [record.value for items in records.values() for record in items]
        if sum(map(len, values)) >= LOW_TRAFFIC_BYTES:
            return False
        out_kind = bytes((Kind.OUT,))
        return not any(value[4:5] == out_kind for value in values)  # The fifth byte of a message is its kind.
