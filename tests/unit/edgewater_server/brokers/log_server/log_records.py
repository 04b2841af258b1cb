"""Test helpers that build record batches without a Kafka client library."""

import struct
from collections.abc import Sequence
from pathlib import Path

import crc32c

from edgewater_server.brokers.log_server.partition import LogPartition, SegmentUsage, SyncJob
from stream_jobs.kafka.compression import compress_records


def zigzag(value: int) -> bytes:
    """Encode a zigzag varint."""
    value = (value << 1) ^ (value >> 63)
    out = bytearray()
    while value > 0x7F:
        out.append((value & 0x7F) | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def _bytes(value: bytes | None) -> bytes:
    return zigzag(-1) if value is None else zigzag(len(value)) + value


def _record(delta: int, timestamp_delta: int, value: bytes | None, key: bytes | None = None) -> bytes:
    body = b"\0" + zigzag(timestamp_delta) + zigzag(delta) + _bytes(key) + _bytes(value) + zigzag(0)
    return zigzag(len(body)) + body


def make_batch(
    values: Sequence[bytes | None],
    *,
    producer: int = -1,
    epoch: int = -1,
    sequence: int = -1,
    timestamps: list[int] | None = None,
    attributes: int = 0,
    base_offset: int = 0,
    keys: Sequence[bytes | None] | None = None,
) -> bytes:
    """Build a valid format 2 batch with one record per value (None is a tombstone), compressed per its attributes."""
    times = timestamps or [1000] * max(1, len(values))
    names = keys or [None] * len(values)
    records = b"".join(
        _record(i, times[i] - times[0], value, key) for i, (value, key) in enumerate(zip(values, names, strict=True))
    )
    records = compress_records(attributes & 7, records)
    covered = struct.pack(
        ">hiqqqhii", attributes, len(values) - 1, times[0], max(times), producer, epoch, sequence, len(values)
    )
    covered += records
    head = struct.pack(">qiibI", base_offset, len(covered) + 9, 0, 2, crc32c.crc32c(covered))
    return head + covered


def make_partition(directory: Path, *, segment_bytes: int = 1 << 20, log_start_offset: int = 0) -> LogPartition:
    """Open a partition in `directory` as the store would."""
    return LogPartition(
        directory, "t", 0, log_start_offset=log_start_offset, segment_bytes=segment_bytes, usage=SegmentUsage()
    )


def sync(partition: LogPartition, error: OSError | None = None) -> SyncJob | None:
    """Complete one sync round for the partition, without syncing to disk."""
    job = partition.begin_sync()
    if job is not None:
        partition.finish_sync(job, error)
    return job
