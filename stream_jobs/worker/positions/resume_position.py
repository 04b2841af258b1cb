"""Decide at which offset a worker resumes a partition, and with which deduplication state.

The consumer position in the lake is authoritative, and the group's offset is never used. The position includes the
topic id and the checksum of the last consumed record. If they do not match the log, the log was truncated or recreated.
The worker then rereads the entire partition, and deduplication drops the batches that were already written.

If the log starts after the position, records were deleted before they were written. The bridges' checkpoint then
determines where each producer session continues.

A log that is truncated under a running worker may have grown past the position again. `LakeWriter` therefore repeats
these checks after every restart of the log.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from edgewater.errors import RetryError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Header
from edgewater.text.plurals import count_of
from stream_jobs.checkpoints.restore import find_valid_checkpoint, read_checkpoints, try_decode_header
from stream_jobs.service_alerts import DataLoss


class BridgeCheckpointState(NamedTuple):
    """The bridges' view of a partition whose oldest records have been deleted.

    Attributes:
        dedup: The deduplication state in the bridges' checkpoint.
        headers: The headers of the records between the start of the log and that checkpoint.
        start_ms: The append time of the first of those records, or None if there are none.
    """

    dedup: PartitionDedup
    headers: Sequence[Header]
    start_ms: int | None


class _FetchedRecord(Protocol):
    @property
    def offset(self) -> int: ...

    @property
    def append_time_ms(self) -> int: ...

    @property
    def value(self) -> bytes: ...

    @property
    def crc32(self) -> int: ...


class LogView(Protocol):
    """The methods of `kafka_client.LogClient` that are needed to restore a partition."""

    @property
    def connections(self) -> int: ...

    def topic_id(self, topic: str) -> str: ...

    def offsets(self, topic: str, partition: int) -> tuple[int, int]: ...

    def end(self, topic: str, partition: int) -> int: ...

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterable[_FetchedRecord]: ...

    def tables(self) -> tuple[ShardTable, ShardTable] | None: ...

    def partition_count(self, topic: str) -> int: ...

    def close(self) -> None: ...


class CommittedPosition(Protocol):
    """The lake's position for one job and partition. Before the first commit, `state` is empty and `transaction` 0."""

    @property
    def transaction(self) -> int: ...

    @property
    def offset(self) -> int: ...

    @property
    def topic_id(self) -> str: ...

    @property
    def last_record_crc(self) -> int: ...

    @property
    def state(self) -> bytes: ...


@dataclass(frozen=True, slots=True)
class PartitionLogInfo:
    """The current state of one partition in the message log.

    `start` is the first offset, and `end` is the offset after the last record. `last_crc` is the checksum of the record
    before the lake's offset, or None if the log does not have that record.
    """

    topic_id: str
    start: int
    end: int
    last_crc: int | None


@dataclass(slots=True)
class AssignedPartition:
    """A partition that this worker owns: its deduplication state, and the values that its next commit must include."""

    number: int
    dedup: PartitionDedup
    transaction: int
    topic_id: str
    last_crc: int
    full_state_bytes: int = 0
    """The size of the last full deduplication state that this worker committed, or 0 if there is none."""
    delta_sizes: tuple[int, ...] = ()
    """The size of each delta since then that the lake stores in a file of its own."""

    @property
    def offset(self) -> int:
        """The offset to read next."""
        return self.dedup.next_offset


def fetch_partition_info(log: LogView, partition: int, position: CommittedPosition | None) -> PartitionLogInfo:
    """Query the log about a partition. The log client's errors, such as RetryError, propagate."""
    topic_id = log.topic_id(LOG_BATCHES)
    start, end = log.offsets(LOG_BATCHES, partition)
    last_crc = None
    if position is not None and start < position.offset <= end:
        for record in log.read(LOG_BATCHES, partition, position.offset - 1, position.offset):
            last_crc = record.crc32
    return PartitionLogInfo(topic_id, start, end, last_crc)


def read_bridge_checkpoint(log: Any, partition: int, start: int) -> BridgeCheckpointState | None:
    """Return the bridges' state for a partition that now begins at `start`, or None if no checkpoint is usable."""
    checkpoints, _ = read_checkpoints(log, partition)
    usable, _ = find_valid_checkpoint(log, partition, checkpoints, log.topic_id(LOG_BATCHES))
    if usable is None or usable.checkpoint.offset < start:
        return None

    headers = []
    start_ms = None
    for record in log.read(LOG_BATCHES, partition, start, usable.checkpoint.offset):
        if start_ms is None:
            start_ms = record.append_time_ms
        header, _ = try_decode_header(record.value)
        if header is not None:
            headers.append(header)
    return BridgeCheckpointState(PartitionDedup.from_bytes(usable.checkpoint.state), headers, start_ms)


def rebuild_lost_state(log: LogView, partition: int, head: CommittedPosition, first_table: Sequence[int]) -> bytes:
    """Compute the deduplication state at `head` from the log, after `lake repair` has given up the state's file.

    The records are read as a new job would read them, but none is written. Raise RetryError if the log's beginning is
    deleted and no bridge has a checkpoint for it yet.
    """
    start, end = log.offsets(LOG_BATCHES, partition)
    dedup = PartitionDedup(partition, first_table)
    if head.topic_id != log.topic_id(LOG_BATCHES) or head.offset < start:
        return dedup.to_bytes()  # The lake has none of the log's records, which `choose_resume_offset()` reports.

    if start:
        bridge_state = read_bridge_checkpoint(log, partition, start)
        if bridge_state is None:
            raise RetryError(f"the lost state of partition {partition} needs a bridge's checkpoint; start a bridge")
        dedup.skip_deleted_records(bridge_state.dedup, start, bridge_state.headers, bridge_state.start_ms)
    dedup.next_offset = start

    for record in log.read(LOG_BATCHES, partition, start, min(head.offset, end)):
        header, body = try_decode_header(record.value)
        marker_body = bytes(body) if header and not header.device else b""
        dedup.apply(record.offset, record.append_time_ms, header, marker_body)
    return dedup.to_bytes()


def choose_resume_offset(partition: int, head: CommittedPosition | None, facts: PartitionLogInfo) -> tuple[int, str]:
    """Return the offset to read from, and a description of the problem with the log ("" if there is none)."""
    name = f"log {LOG_BATCHES}/{partition}"
    if head is None:
        if facts.start:
            return facts.start, f"{name} begins at {facts.start}: what was before is deleted and was never written here"
        return 0, ""

    # Offsets can be compared only within one topic, so check that first.
    if facts.topic_id != head.topic_id:
        return facts.start, (
            f"{name} was made anew (topic {facts.topic_id}, the lake knows {head.topic_id}): read again from "
            f"{facts.start}"
        )
    if head.offset > facts.end:
        return facts.start, (
            f"{name} ends at {facts.end}, the lake is at {head.offset}: the log was rewound and may have lost "
            f"records; read again from {facts.start}"
        )
    if head.offset < facts.start:
        return facts.start, (
            f"{name} begins at {facts.start}, the lake is at {head.offset}: "
            f"{count_of(facts.start - head.offset, 'record was', 'records were')} deleted before they were written"
        )

    # The offset is within the log, but a truncated log may have grown past it again.
    if facts.last_crc is not None and facts.last_crc != head.last_record_crc:
        return facts.start, (
            f"{name} has another record at {head.offset - 1} than the lake consumed there: the log was rewound; read "
            f"again from {facts.start}"
        )
    return head.offset, ""


def _inherit_sessions(
    dedup: PartitionDedup, first_table: Sequence[int], others: Iterable[CommittedPosition | None]
) -> None:
    """Give a new partition its shards' acknowledged seqs, which an earlier log may have had in other partitions."""
    shards = [shard for shard, owner in enumerate(first_table) if owner == dedup.partition]
    for other in others:
        if shards and other is not None and other.state:
            other_dedup = PartitionDedup.from_bytes(other.state)
            for shard in shards:
                dedup.merge_acknowledged(shard, other_dedup)


def restore_assigned_partition(
    partition: int,
    head: CommittedPosition | None,
    facts: PartitionLogInfo,
    first_table: Sequence[int],
    others: Callable[[], Iterable[CommittedPosition | None]] = tuple,
    later: Callable[[int], BridgeCheckpointState | None] = lambda _: None,
) -> tuple[AssignedPartition, str]:
    """Return the partition at the offset to read from, and a description of the problem with the log, or "".

    `others` returns the job's positions in its other partitions, which may have owned some of the shards. It is called
    only when the partition is read from its start. `later` returns the bridges' state for a given start offset.

    Raise DecodeError if the stored state is damaged. An operator must then intervene, because guessing is not safe.
    """
    committed = head if head is not None and head.state else None
    dedup = PartitionDedup(partition, first_table) if committed is None else PartitionDedup.from_bytes(committed.state)
    offset, problem = choose_resume_offset(partition, committed, facts)

    same_log = committed is None or committed.topic_id == facts.topic_id
    consumed_until = committed.offset if committed else 0
    if same_log and facts.start > consumed_until:
        # Records were deleted before they were written. Skip their seqs, or every later batch would follow a gap.
        if (bridge_state := later(facts.start)) is not None:
            lost_batches = dedup.skip_deleted_records(
                bridge_state.dedup, offset, bridge_state.headers, bridge_state.start_ms
            )
            lost = count_of(lost_batches, "batch is", "batches are")
            problem += f"; at most {lost} lost, and the producer sessions continue"
    elif problem:
        # Reread the log. If its beginning has been deleted, the bridges know where the shards were at that point. The
        # lake's knowledge of that may come from markers that the log has lost.
        bridge_state = later(facts.start) if facts.start else None
        if bridge_state is not None or not facts.start:
            states = [other.state for other in others() if other is not None and other.state]
            dedup.rewind(first_table, [PartitionDedup.from_bytes(state) for state in states])
        if bridge_state is not None:
            dedup.skip_deleted_records(bridge_state.dedup, offset, bridge_state.headers, bridge_state.start_ms)
    elif committed is None:
        _inherit_sessions(dedup, first_table, others())

    # A new job has lost nothing, and `loss_reports.py` knows whether a new log means a loss.
    if problem and committed is not None and same_log:
        problem = DataLoss(problem)

    dedup.next_offset = offset
    transaction = 0 if head is None else head.transaction
    return AssignedPartition(partition, dedup, transaction, facts.topic_id, facts.last_crc or 0), problem
