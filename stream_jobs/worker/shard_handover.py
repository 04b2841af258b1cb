"""Delay a moved shard's records in its new partition until the lake has all of its records from the old one.

An IN marker in the new partition shows where the shard's records begin. The worker pauses that partition there until
the same job has consumed the old partition up to the OUT marker. Other partitions continue. The shard then resumes from
the acknowledged seqs in the IN marker, or from those in the lake if they are higher, which happens after the log was
truncated.

Waits cannot deadlock. An IN marker is appended only after its OUT marker is durable, so every wait is for an earlier
record.

Guarantees: a wait ends in one of three cases:

- The job's position in the old partition is past the OUT marker.
- The job's state has released the shard. A truncated log can have the OUT marker at a different offset.
- The log has deleted the records up to the OUT marker.

A position in a log that has since been truncated does not count, because its worker rereads that partition.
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
    """The location of an IN marker, and of the OUT marker that the lake must consume first."""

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
    """Return the handover that `record` announces, or None if it is not an IN marker."""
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
    """Tracks the shard handovers of one job. Only the micro-batch thread may use it."""

    def __init__(self, head_of: Callable[[int], Head | None], log: Callable[[], LogView]) -> None:
        """`head_of` returns the job's committed position in a partition, and `log` returns a log client."""
        self._head_of = head_of
        self._log = log
        self._reached: dict[tuple[int, str], int] = {}
        self._decoded: tuple[int, int, PartitionDedup] | None = None

    def forget(self) -> None:
        """Forget the cached offsets, which may have moved backwards when the partitions are restored."""
        self._reached.clear()

    def split(
        self, partitions: Mapping[int, Partition], records: Mapping[int, Sequence[Record]]
    ) -> tuple[dict[int, Sequence[Record]], list[Waiting]]:
        """Return the records that can be written now, and the handover at which each blocked partition waits."""
        ready: dict[int, Sequence[Record]] = {}
        pending: list[Waiting] = []
        for number, items in records.items():
            count = len(items)
            for index, record in enumerate(items):
                handover = waiting_at(record)
                if handover is None or handover.table_number <= partitions[number].dedup.table_number(handover.shard):
                    continue
                if not self._may_pass(partitions[number], handover):
                    pending.append(handover)
                    count = index
                    break
                self._go_on_from_lake(partitions[number], handover)
            if count:
                ready[number] = items[:count]
        return ready, pending

    def _may_pass(self, partition: Partition, waiting: Waiting) -> bool:
        return waiting.out_partition == partition.number or self.passed(waiting, partition.topic_id)

    def _go_on_from_lake(self, partition: Partition, waiting: Waiting) -> None:
        """Carry over the shard's acknowledged seqs from the lake's state of the old partition.

        After a truncation of the log, they can be higher than those in the IN marker.
        """
        head = self._head_of(waiting.out_partition)
        if head is None or not head.state or waiting.out_partition == partition.number:
            return
        if self._decoded is None or self._decoded[:2] != (waiting.out_partition, head.transaction):
            self._decoded = waiting.out_partition, head.transaction, PartitionDedup.from_bytes(head.state)
        partition.dedup.keep_acknowledged(waiting.shard, self._decoded[2])

    def passed(self, handover: Waiting, topic_id: str) -> bool:
        """Return True if every record up to the OUT marker is either in the lake or no longer in the log."""
        key = handover.out_partition, topic_id
        if self._reached.get(key, -1) > handover.out_offset:
            return True
        head = self._head_of(handover.out_partition)
        if head is not None and head.state and head.topic_id == topic_id and self._is_of_this_log(key[0], head):
            if head.offset > handover.out_offset:
                self._reached[key] = head.offset
                return True
            dedup = PartitionDedup.from_bytes(head.state)
            if not dedup.owns_shard(handover.shard) and dedup.table_number(handover.shard) >= handover.table_number:
                return True
        start, _ = self._log().offsets(LOG_BATCHES, handover.out_partition)
        return start > handover.out_offset

    def _is_of_this_log(self, partition: int, head: Head) -> bool:
        """Return True if the log continues from `head`. A truncated log has different records at the same offsets."""
        _, problem = resume_at(partition, head, read_facts(self._log(), partition, head))
        return not problem
