"""When a shard moves, its records in the new partition wait until the lake has everything of the old one.

The new partition has an IN marker where the shard's records begin. The worker stops there until the same job has
consumed the old partition up to its OUT marker; other partitions go on. It then continues from the acknowledged seqs in
IN, or from those in the lake where they are higher, as after the log was truncated. Waits cannot form a circle: IN was
appended after its OUT was durable, so each wait leads to an earlier record.

**Delivery**: a wait ends when the job's position in the old partition is beyond OUT, when its state has given the shard
up (a truncated log has OUT at another place), or when the log has deleted the records up to OUT. A position in a log
that was truncated since does not count: its worker reads that again.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from edgewater.errors import DecodeError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Kind, message_header

from .record_buffer import Record
from .resume_position import Head, LogView, Partition, read_facts, resume_at

__all__ = ["Handovers", "Waiting", "waiting_at"]


class Waiting(NamedTuple):
    """An IN marker in `partition` at `offset`, and the OUT that must be in the lake first."""

    partition: int
    offset: int
    shard: int
    table_number: int
    out_partition: int
    out_offset: int

    def __str__(self) -> str:
        return (
            f"partition {self.partition} waits at {self.offset} for shard {self.shard} of partition "
            f"{self.out_partition} up to {self.out_offset}"
        )


def waiting_at(record: Record) -> Waiting | None:
    """What the record waits for, when it is an IN marker."""
    if record.value[4:5] != bytes((Kind.IN,)):
        return None
    try:
        header = message_header(record.value)
    except DecodeError:
        return None
    return Waiting(
        record.partition, record.offset, header.shard, header.table_number, header.out_partition, header.out_offset
    )


class Handovers:
    """Of one job. For the step thread."""

    def __init__(self, head_of: Callable[[int], Head | None], log: Callable[[], LogView]) -> None:
        """`head_of` gives the job's head of a partition, `log` a connection."""
        self._head_of = head_of
        self._log = log
        self._reached: dict[tuple[int, str], int] = {}
        self._decoded: tuple[int, int, PartitionDedup] | None = None

    def forget(self) -> None:
        """Partitions are taken up anew: offsets known before may have gone back."""
        self._reached.clear()

    def split(
        self, partitions: Mapping[int, Partition], records: Mapping[int, Sequence[Record]]
    ) -> tuple[dict[int, Sequence[Record]], list[Waiting]]:
        """The records that may be written now, and for each partition that must wait at an IN among its own, where."""
        ready: dict[int, Sequence[Record]] = {}
        waits: list[Waiting] = []
        for number, items in records.items():
            count = len(items)
            for index, record in enumerate(items):
                waiting = waiting_at(record)
                if waiting is None or waiting.table_number <= partitions[number].dedup.table_number(waiting.shard):
                    continue
                if not self._may_pass(partitions[number], waiting):
                    waits.append(waiting)
                    count = index
                    break
                self._go_on_from_lake(partitions[number], waiting)
            if count:
                ready[number] = items[:count]
        return ready, waits

    def _may_pass(self, partition: Partition, waiting: Waiting) -> bool:
        return waiting.out_partition == partition.number or self.passed(waiting, partition.topic_id)

    def _go_on_from_lake(self, partition: Partition, waiting: Waiting) -> None:
        """Where the log was truncated, IN has less than the lake holds of the shard, by way of the old partition."""
        head = self._head_of(waiting.out_partition)
        if head is None or not head.state or waiting.out_partition == partition.number:
            return
        if self._decoded is None or self._decoded[:2] != (waiting.out_partition, head.transaction):
            self._decoded = waiting.out_partition, head.transaction, PartitionDedup.from_bytes(head.state)
        partition.dedup.keep_acknowledged(waiting.shard, self._decoded[2])

    def passed(self, waiting: Waiting, topic_id: str) -> bool:
        """Whether the lake holds everything up to OUT, or what it does not hold is no longer in the log."""
        key = waiting.out_partition, topic_id
        if self._reached.get(key, -1) > waiting.out_offset:
            return True
        head = self._head_of(waiting.out_partition)
        if head is not None and head.state and head.topic_id == topic_id and self._is_of_this_log(key[0], head):
            if head.offset > waiting.out_offset:
                self._reached[key] = head.offset
                return True
            dedup = PartitionDedup.from_bytes(head.state)
            if not dedup.owns_shard(waiting.shard) and dedup.table_number(waiting.shard) >= waiting.table_number:
                return True
        start, _ = self._log().offsets(LOG_BATCHES, waiting.out_partition)
        return start > waiting.out_offset

    def _is_of_this_log(self, partition: int, head: Head) -> bool:
        """Whether the log goes on behind what the lake has: one that was truncated has other records at its offsets."""
        _, problem = resume_at(partition, head, read_facts(self._log(), partition, head))
        return not problem
