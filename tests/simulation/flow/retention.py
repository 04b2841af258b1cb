"""Apply a user's `retention.bytes` to the fake log, using the embedded server's rule."""

from dataclasses import dataclass, replace

from edgewater.protocol.topics import LOG_BATCHES
from edgewater_server.brokers.log_server.maintenance import find_retention_cutoff
from edgewater_server.brokers.log_server.settings import LogSettings
from edgewater_server.brokers.log_server.topic_config import TopicConfig
from tests.support.fakes.fake_log import FakeLog

SEGMENT_RECORDS = 4
_DEFAULTS = TopicConfig.from_configs({}, LogSettings())


@dataclass
class _Segment:
    """The fields of a segment that `find_retention_cutoff` reads."""

    size: int
    next_offset: int
    max_timestamp: int


def expire_records(log: FakeLog, partition: int, keep_bytes: int, upto: int) -> int:
    """Delete the segments over `keep_bytes`, but no record from `upto` on. Return the number of records deleted."""
    part = log.part(LOG_BATCHES, partition)
    segments = []
    for first in range(part.start, part.synced, SEGMENT_RECORDS):
        records = part.records[first : min(first + SEGMENT_RECORDS, part.synced)]
        size = sum(len(record.value) for record in records)
        segments.append(_Segment(size, records[-1].offset + 1, records[-1].append_time_ms))
    config = replace(_DEFAULTS, retention_bytes=keep_bytes, retention_ms=-1)
    now_ms = log.clock.time_us() // 1000
    cutoff = find_retention_cutoff(segments, config, synced_offset=part.synced, now_ms=now_ms)  # type: ignore[arg-type]
    deleted = max(0, min(upto, cutoff) - part.start)
    part.start += deleted
    return deleted
