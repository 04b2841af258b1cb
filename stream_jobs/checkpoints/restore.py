"""How a bridge takes up a partition: it loads the newest checkpoint that fits, then reads the records after it.

Two faults are reported and repaired: the topic was made anew (its id differs), or the log was truncated (it ends before
a checkpoint, or has another record where a checkpoint's last one was). Then the log is read from a checkpoint that
fits, or from its start, and the other checkpoints are replaced before anything is appended (`Restored.replace`):
otherwise a later restart could load a wrong one. Devices whose batches are gone say so in their hello, and `lost`
records follow.

**Bounds**: one record at a time in memory; CHECKPOINTS_MAX checkpoints.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from edgewater.errors import DecodeError, RetryError, StopError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import Table
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.protocol.wire import Header, decode_header
from stream_jobs.kafka_client import LogChangedError

from .records import Kept, decode_checkpoint, highest, positions_kept
from .truncation_check import RecordReader, fits

__all__ = ["LogReader", "Restored", "counting_checkpoint", "header_of", "read_checkpoints", "restore"]

CHECKPOINTS_MAX = 10_000


class LogReader(RecordReader, Protocol):
    """What restoring needs of `kafka_client.LogClient`."""

    def topic_id(self, topic: str) -> str: ...


@dataclass(frozen=True, slots=True)
class Restored:
    """The dedup state up to the end of the log, and the checksum of the last record in it, None when none is known.
    `replace`: write a checkpoint now and delete all the others."""

    dedup: PartitionDedup
    last_crc: int | None
    topic_id: str
    records_read: int
    alarms: tuple[str, ...]
    replace: bool
    checkpoints: list[int]
    """Where those that stay are in their topic."""


def header_of(value: bytes) -> tuple[Header | None, bytes | memoryview]:
    """Header and body of a record's value, or (None, no bytes) where there is no header."""
    try:
        return decode_header(value)
    except DecodeError:
        return None, b""


def read_checkpoints(log: RecordReader, partition: int) -> tuple[list[Kept], list[str]]:
    """All checkpoints of a partition, and an alarm for each record that is none."""
    while True:
        start, end = log.offsets(LOG_CHECKPOINTS, partition)
        try:
            return _read_checkpoints(log, partition, start, end)
        except LogChangedError:
            if log.offsets(LOG_CHECKPOINTS, partition)[0] <= start:
                raise
            # A bridge has written a new one and deleted the oldest meanwhile.


def _read_checkpoints(log: RecordReader, partition: int, start: int, end: int) -> tuple[list[Kept], list[str]]:
    kept: list[Kept] = []
    alarms: list[str] = []
    for record in log.read(LOG_CHECKPOINTS, partition, start, end):
        try:
            kept.append(Kept(record.offset, decode_checkpoint(record.value)))
        except DecodeError as error:
            alarms.append(f"{LOG_CHECKPOINTS}/{partition} record {record.offset}: {error}")
        if len(kept) > CHECKPOINTS_MAX:
            raise StopError(f"{LOG_CHECKPOINTS}/{partition} has more than {CHECKPOINTS_MAX} records; delete older ones")
    return kept, alarms


def counting_checkpoint(
    log: RecordReader, partition: int, kept: Sequence[Kept], topic_id: str
) -> tuple[Kept | None, list[Kept]]:
    """The checkpoint that counts, and those with a higher offset that are of another history of the same topic."""
    _, end = log.offsets(LOG_BATCHES, partition)
    of_another_history = [k for k in kept if k.checkpoint.topic_id == topic_id and k.checkpoint.offset > end]
    rest = list(kept)
    while (found := highest(rest, topic_id, end)) is not None:
        if fits(log, partition, found.checkpoint.offset, found.checkpoint.last_record_crc):
            break
        of_another_history.append(found)
        rest.remove(found)
    return found, of_another_history


def restore(log: LogReader, partition: int, table: Table) -> Restored:
    """The dedup state of `partition` up to the end of the log as it is now. `table` is table 1.

    StopError where records that no checkpoint covers are deleted; RetryError and LogChangedError as the log's.
    """
    topic_id = log.topic_id(LOG_BATCHES)
    kept, alarms = read_checkpoints(log, partition)
    start, end = log.offsets(LOG_BATCHES, partition)
    found, of_another_history = counting_checkpoint(log, partition, kept, topic_id)
    others = [k.checkpoint for k in kept if k.checkpoint.topic_id != topic_id]
    if others:
        alarms.append(
            f"{LOG_BATCHES} was made anew: checkpoints of partition {partition} are of topic {others[-1].topic_id}, "
            f"it is {topic_id} now; deduplicating what it has"
        )
    if of_another_history:
        offset = max(k.checkpoint.offset for k in of_another_history)
        what = f"it ends at {end}" if offset > end else f"it has another record at {offset - 1}"
        alarms.append(
            f"{LOG_BATCHES}/{partition} was rewound: {what}, a checkpoint is at {offset}; deduplicating what it has"
        )
    dedup = _start(found, partition, table, start)
    first, last_crc = dedup.next_offset, found.checkpoint.last_record_crc if found else None
    for record in log.read(LOG_BATCHES, partition, first, end):
        header, body = header_of(record.value)
        dedup.apply(record.offset, record.append_time_ms, header, bytes(body) if header and not header.device else b"")
        last_crc = record.crc32
    if dedup.next_offset < end:
        raise RetryError(f"{LOG_BATCHES}/{partition} ended at {dedup.next_offset} while it was read up to {end}")
    replace = bool(others or of_another_history)
    positions = positions_kept(kept, found) if found else []
    return Restored(dedup, last_crc, topic_id, end - first, tuple(alarms), replace, positions)


def _start(found: Kept | None, partition: int, table: Table, log_start: int) -> PartitionDedup:
    dedup = PartitionDedup(partition, table.partitions)
    if found is not None:
        dedup = PartitionDedup.from_bytes(found.checkpoint.state)
        if dedup.partition != partition or dedup.next_offset != found.checkpoint.offset:
            raise StopError(f"checkpoint at {LOG_CHECKPOINTS}/{partition} record {found.position} is of another place")
    if dedup.next_offset < log_start:
        raise StopError(
            f"{LOG_BATCHES}/{partition}: records {dedup.next_offset} to {log_start - 1} are deleted and no "
            f"checkpoint in {LOG_CHECKPOINTS} covers them; restore that topic from a copy"
        )
    return dedup
