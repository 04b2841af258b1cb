"""Detects a log that was truncated, for example by power loss, and has grown again since.

Its length does not tell. So whoever keeps an offset also keeps the checksum of the record before it (`record_crc32`),
and reads that record first when reading on. Another one there is a LogChangedError.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from edgewater.protocol.topics import LOG_BATCHES
from stream_jobs.checkpoints.records import END
from stream_jobs.kafka_client import LogChangedError, LogRecord

__all__ = ["RecordReader", "fits", "read_on"]


class RecordReader(Protocol):
    """What is needed of `kafka_client.LogClient`."""

    def offsets(self, topic: str, partition: int) -> tuple[int, int]: ...

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]: ...


def read_on(log: RecordReader, partition: int, following: int, last_crc: int | None, until: int) -> Iterator[LogRecord]:
    """The records of `edgewater.batches` from offset `following` up to, not including, `until` (END: all there are).

    `last_crc` is of the record before, None where it is not known. LogChangedError where the log has another one there,
    ends before, or has deleted some of what is asked for. With `until` = `following` nothing but that is looked at.
    """
    start, end = log.offsets(LOG_BATCHES, partition)
    if start > following:
        raise LogChangedError(f"{LOG_BATCHES}/{partition}: records {following} to {start - 1} are deleted already")
    if end < max(following, until):
        raise LogChangedError(
            f"{LOG_BATCHES}/{partition} ends at {end}, it had reached {max(following, until)}: it was rewound"
        )
    first = following if last_crc is None or start == following else following - 1
    for record in log.read(LOG_BATCHES, partition, first, end if until == END else until):
        if record.offset >= following:
            yield record
        elif record.crc32 != last_crc:
            raise LogChangedError(
                f"{LOG_BATCHES}/{partition} has another record at {record.offset} than was deduplicated: it was rewound"
            )


def fits(log: RecordReader, partition: int, offset: int, last_crc: int | None) -> bool:
    """Whether the log reaches `offset` and has the record before it, as far as that is known and not deleted.

    So whoever deletes what a checkpoint covers keeps its last record.
    """
    start, end = log.offsets(LOG_BATCHES, partition)
    if end < offset:
        return False
    if last_crc is None or start >= offset:
        return True
    return all(record.crc32 == last_crc for record in log.read(LOG_BATCHES, partition, offset - 1, offset))
