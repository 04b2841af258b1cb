"""What the worker's next transaction has so far: where little comes, it is made when that is enough, or old enough.

Readers see it meanwhile (`lake.uncommitted_rows`). **Delivery**: nothing here survives; the log has it. **Bounds**:
LITTLE_BYTES of messages in a step, beyond which transactions are made as fast as they can be; the lake's HELD_BYTES_MAX
for all.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from edgewater.limits import KIB
from edgewater.protocol.wire import Kind
from stream_jobs.jobs.append_buffer import Appends

from .record_buffer import Record
from .resume_position import Partition
from .step import StepResult

__all__ = ["LITTLE_BYTES", "Holding"]

LITTLE_BYTES = 64 * KIB


class Holding:
    """From one transaction to the next. For the step thread."""

    def __init__(self, held_s: float) -> None:
        """`held_s`: how long rows wait for their transaction at most; 0: each step has its own."""
        self.appends = Appends()
        self.partitions: dict[int, Partition] = {}
        self._held_s = held_s
        self._since_s = 0.0

    def add(self, partitions: Iterable[Partition], now_s: float) -> None:
        """A step has moved on `partitions`."""
        if not self.partitions:
            self._since_s = now_s
        self.partitions.update({partition.number: partition for partition in partitions})

    def is_due(self, now_s: float) -> bool:
        """Whether there is something that has waited long enough."""
        return bool(self.partitions) and now_s >= self._since_s + self._held_s

    def may_wait(self, records: Mapping[int, Sequence[Record]], result: StepResult, now_s: float) -> bool:
        """Whether what the step brought can wait for more. Who reads dead letters may want to change them, and a shard
        that leaves is waited for elsewhere."""
        if self.is_due(now_s) or result.dead_letters or result.skipped_rows:
            return False
        values = [record.value for items in records.values() for record in items]
        return sum(map(len, values)) < LITTLE_BYTES and not any(value[4:5] == bytes((Kind.OUT,)) for value in values)
