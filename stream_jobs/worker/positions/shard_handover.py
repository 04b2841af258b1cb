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

A position in a log that has since been truncated does not ready_count, because its worker rereads that partition.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from edgewater.errors import DecodeError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Kind, parse_message_header
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord

from .resume_position import AssignedPartition, CommittedPosition, LogView, choose_resume_offset, fetch_partition_info

_IN_KIND = bytes((Kind.IN,))


class PendingHandover(NamedTuple):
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


def parse_in_marker(record: ConsumedRecord) -> PendingHandover | None:
    """Return the handover that `record` announces, or None if it is not an IN marker."""
    if record.value[4:5] != _IN_KIND:
        return None
    try:
        header = parse_message_header(record.value)
    except DecodeError:
        return None
    return PendingHandover(
        record.partition, record.offset, header.shard, header.table_number, header.out_partition, header.out_offset
    )


class HandoverTracker:
    """Tracks the shard handovers of one job. Only the micro-batch thread may use it."""

    def __init__(self, head_of: Callable[[int], CommittedPosition | None], log: Callable[[], LogView]) -> None:
        """`head_of` returns the job's committed position in a partition, and `log` returns a log client."""
        self._get_position = head_of
        self._log = log
        self._reached_offsets: dict[tuple[int, str], int] = {}
        self._cached_state: tuple[int, int, PartitionDedup] | None = None

    def clear_cache(self) -> None:
        """Forget the cached offsets, which may have moved backwards when the partitions are restored."""
        self._reached_offsets.clear()

    def split(
        self, partitions: Mapping[int, AssignedPartition], records: Mapping[int, Sequence[ConsumedRecord]]
    ) -> tuple[dict[int, Sequence[ConsumedRecord]], list[PendingHandover]]:
        """Return the records that can be written now, and the handover at which each blocked partition waits."""
        ready: dict[int, Sequence[ConsumedRecord]] = {}
        pending: list[PendingHandover] = []
        for number, items in records.items():
            ready_count = len(items)
            for index, record in enumerate(items):
                handover = parse_in_marker(record)
                # An IN marker that is repeated or late has no newer table number, and moves nothing.
                if handover is None or handover.table_number <= partitions[number].dedup.table_number(handover.shard):
                    continue
                if not self._may_pass(partitions[number], handover):
                    pending.append(handover)
                    ready_count = index
                    break
                self._go_on_from_lake(partitions[number], handover)
            if ready_count:
                ready[number] = items[:ready_count]
        return ready, pending

    def _may_pass(self, partition: AssignedPartition, waiting: PendingHandover) -> bool:
        return waiting.out_partition == partition.number or self.is_complete(waiting, partition.topic_id)

    def _go_on_from_lake(self, partition: AssignedPartition, waiting: PendingHandover) -> None:
        """Carry over the shard's acknowledged seqs from the lake's state of the old partition.

        After a truncation of the log, they can be higher than those in the IN marker.
        """
        head = self._get_position(waiting.out_partition)
        if head is None or not head.state or waiting.out_partition == partition.number:
            return

        if self._cached_state is None or self._cached_state[:2] != (waiting.out_partition, head.transaction):
            self._cached_state = waiting.out_partition, head.transaction, PartitionDedup.from_bytes(head.state)
        _, _, old_dedup = self._cached_state
        partition.dedup.merge_acknowledged(waiting.shard, old_dedup)

    def is_complete(self, handover: PendingHandover, topic_id: str) -> bool:
        """Return True if every record up to the OUT marker is either in the lake or no longer in the log."""
        key = handover.out_partition, topic_id
        if self._reached_offsets.get(key, -1) > handover.out_offset:
            return True

        head = self._get_position(handover.out_partition)
        if head is not None and head.state and head.topic_id == topic_id and self._matches_current_log(key[0], head):
            if head.offset > handover.out_offset:
                self._reached_offsets[key] = head.offset
                return True

            # After a truncation, the job may have passed the OUT marker at another offset.
            dedup = PartitionDedup.from_bytes(head.state)
            if not dedup.owns_shard(handover.shard) and dedup.table_number(handover.shard) >= handover.table_number:
                return True

        start, _ = self._log().offsets(LOG_BATCHES, handover.out_partition)
        return start > handover.out_offset

    def _matches_current_log(self, partition: int, head: CommittedPosition) -> bool:
        """Return True if the log continues from `head`. A truncated log has different records at the same offsets."""
        _, problem = choose_resume_offset(partition, head, fetch_partition_info(self._log(), partition, head))
        return not problem
