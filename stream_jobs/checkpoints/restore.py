"""Restore a partition's deduplication state from the newest matching checkpoint and the records after it.

Two faults are reported and repaired. Either the topic was recreated, so its id differs. Or the log was truncated, so it
ends before a checkpoint or has a different record where the checkpoint's last record was.

The log is then read from a checkpoint that still matches, or from its start. The caller must replace the other
checkpoints before appending anything (`RestoredPartition.replace`), because a later restart could load a wrong one.
Devices whose batches were lost reveal that in their hello, and gap records with the reason `lost` are appended.

Limits: one record at a time and at most CHECKPOINTS_MAX checkpoints are in memory.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from edgewater.errors import DecodeError, RetryError, StopError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.protocol.wire import Header, decode_header
from stream_jobs.kafka.client import LogChangedError

from .parts import PartJoiner
from .records import StoredCheckpoint, decode_checkpoint, highest_checkpoint, retained_positions
from .truncation_check import RecordReader, matches_log

CHECKPOINTS_MAX = 10_000


class RestoreLogClient(RecordReader, Protocol):
    """The methods of `kafka_client.LogClient` that restoring uses."""

    def topic_id(self, topic: str) -> str: ...


@dataclass(frozen=True, slots=True)
class RestoredPartition:
    """A partition's deduplication state up to `end`, the end of the log, unless `records_max` has stopped it earlier.

    `last_crc` is the checksum of the last record, or None if it is unknown. If `replace` is true, the caller must write
    a checkpoint now and delete all others.
    """

    dedup: PartitionDedup
    last_crc: int | None
    topic_id: str
    records_read: int
    end: int
    alarms: tuple[str, ...]
    replace: bool
    checkpoints: list[int]
    """The offsets of the retained checkpoints in the checkpoint topic."""


def try_decode_header(value: bytes) -> tuple[Header | None, bytes | memoryview]:
    """Return the header and body of a record's value, or (None, b"") if it has no valid header."""
    try:
        return decode_header(value)
    except DecodeError:
        return None, b""


def read_checkpoints(log: RecordReader, partition: int) -> tuple[list[StoredCheckpoint], list[str]]:
    """Return all checkpoints of a partition, and an alert message for each record that is not a valid checkpoint."""
    while True:
        start, end = log.offsets(LOG_CHECKPOINTS, partition)
        try:
            return _read_checkpoints(log, partition, start, end)
        except LogChangedError:
            if log.offsets(LOG_CHECKPOINTS, partition)[0] <= start:
                raise
            # A bridge has just written a new checkpoint and deleted the oldest, so read them again.


def _read_checkpoints(
    log: RecordReader, partition: int, start: int, end: int
) -> tuple[list[StoredCheckpoint], list[str]]:
    checkpoints: list[StoredCheckpoint] = []
    alerts: list[str] = []
    joiner = PartJoiner()
    for record in log.read(LOG_CHECKPOINTS, partition, start, end):
        try:
            if whole := joiner.add(record.offset, record.value):
                position, value = whole
                checkpoints.append(StoredCheckpoint(position, decode_checkpoint(value)))
        except DecodeError as error:
            alerts.append(f"{LOG_CHECKPOINTS}/{partition} record {record.offset}: {error}")
        if len(checkpoints) > CHECKPOINTS_MAX:
            raise StopError(f"{LOG_CHECKPOINTS}/{partition} has more than {CHECKPOINTS_MAX} records; delete older ones")
    return checkpoints, alerts


def find_valid_checkpoint(
    log: RecordReader, partition: int, checkpoints: Sequence[StoredCheckpoint], topic_id: str
) -> tuple[StoredCheckpoint | None, list[StoredCheckpoint]]:
    """Return the newest checkpoint that matches the log, and the higher ones that a truncation has made stale."""
    _, end = log.offsets(LOG_BATCHES, partition)
    stale = [
        stored for stored in checkpoints if stored.checkpoint.topic_id == topic_id and stored.checkpoint.offset > end
    ]
    remaining = list(checkpoints)
    while (candidate := highest_checkpoint(remaining, topic_id, end)) is not None:
        if matches_log(log, partition, candidate.checkpoint.offset, candidate.checkpoint.last_record_crc):
            break
        stale.append(candidate)
        remaining.remove(candidate)
    return candidate, stale


def restore_partition(
    log: RestoreLogClient, partition: int, table: ShardTable, records_max: int | None = None
) -> RestoredPartition:
    """Rebuild the deduplication state of `partition` up to the current end of the log. `table` is shard table 1.

    With `records_max`, read at most that many records after the checkpoint, and leave the rest to the caller.

    Raise StopError if deleted records are not covered by any checkpoint. The log client's RetryError and
    LogChangedError are passed on.
    """
    topic_id = log.topic_id(LOG_BATCHES)
    checkpoints, alerts = read_checkpoints(log, partition)
    start, end = log.offsets(LOG_BATCHES, partition)
    valid, stale = find_valid_checkpoint(log, partition, checkpoints, topic_id)
    of_old_topic = [stored.checkpoint for stored in checkpoints if stored.checkpoint.topic_id != topic_id]
    if of_old_topic:
        alerts.append(
            f"{LOG_BATCHES} was recreated: the checkpoints of partition {partition} belong to topic id "
            f"{of_old_topic[-1].topic_id}, but its id is now {topic_id}; "
            "rebuilding the deduplication state from its records"
        )
    if stale:
        offset = max(stored.checkpoint.offset for stored in stale)
        evidence = f"it ends at {end}" if offset > end else f"it has another record at {offset - 1}"
        alerts.append(
            f"{LOG_BATCHES}/{partition} was rewound: {evidence}, a checkpoint is at {offset}; "
            "rebuilding the deduplication state from its records"
        )

    dedup = _load_initial_state(valid, partition, table, start)
    first = dedup.next_offset
    until = end if records_max is None else min(end, first + records_max)
    last_crc = valid.checkpoint.last_record_crc if valid else None
    for record in log.read(LOG_BATCHES, partition, first, until):
        header, body = try_decode_header(record.value)
        dedup.apply(record.offset, record.append_time_ms, header, bytes(body) if header and not header.device else b"")
        last_crc = record.crc32
    if dedup.next_offset < until:
        raise RetryError(f"{LOG_BATCHES}/{partition} ended at {dedup.next_offset} while it was read up to {until}")

    replace = bool(of_old_topic or stale)
    positions = retained_positions(checkpoints, valid) if valid else []
    return RestoredPartition(dedup, last_crc, topic_id, until - first, end, tuple(alerts), replace, positions)


def _load_initial_state(
    stored: StoredCheckpoint | None, partition: int, table: ShardTable, log_start: int
) -> PartitionDedup:
    dedup = PartitionDedup(partition, table.partitions)
    if stored is not None:
        dedup = PartitionDedup.from_bytes(stored.checkpoint.state)
        if dedup.partition != partition or dedup.next_offset != stored.checkpoint.offset:
            raise StopError(
                f"checkpoint at {LOG_CHECKPOINTS}/{partition} record {stored.position} belongs to a different "
                "partition or offset"
            )
    if dedup.next_offset < log_start:
        raise StopError(
            f"{LOG_BATCHES}/{partition}: records {dedup.next_offset} to {log_start - 1} are deleted and no "
            f"checkpoint in {LOG_CHECKPOINTS} covers them; restore that topic from a backup"
        )
    return dedup
