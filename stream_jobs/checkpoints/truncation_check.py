"""Detect a log that was truncated, for example by a power loss, and has grown again since.

The log's length does not reveal that. So every reader stores, along with its offset, the checksum of the record before
it (`record_crc32`), and rereads that record when it resumes. A different record there raises LogChangedError.
"""

from collections.abc import Iterator
from typing import Protocol

from edgewater.protocol.topics import LOG_BATCHES
from stream_jobs.checkpoints.records import END
from stream_jobs.kafka.client import LogChangedError, LogRecord


class RecordReader(Protocol):
    """The methods of `kafka_client.LogClient` that this module uses."""

    def offsets(self, topic: str, partition: int) -> tuple[int, int]: ...

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]: ...


def read_verified(
    log: RecordReader, partition: int, following: int, last_crc: int | None, until: int
) -> Iterator[LogRecord]:
    """Yield the records of `edgewater.batches` from offset `following` up to, but excluding, `until` (which may be
    END).

    `last_crc` is the checksum of the preceding record, or None if it is unknown. If `until` equals `following`, only
    that checksum is verified.

    Raise LogChangedError if the preceding record differs, the log ends too early, or requested records are deleted.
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


def matches_log(log: RecordReader, partition: int, offset: int, last_crc: int | None) -> bool:
    """Return True if the log reaches `offset` and the record before it has the checksum `last_crc`.

    The checksum cannot be compared if it is unknown or the record is deleted. For that reason, code that trims the log
    up to a checkpoint keeps the checkpoint's last record.
    """
    start, end = log.offsets(LOG_BATCHES, partition)
    if end < offset:
        return False
    if last_crc is None or start >= offset:
        return True
    return all(record.crc32 == last_crc for record in log.read(LOG_BATCHES, partition, offset - 1, offset))
