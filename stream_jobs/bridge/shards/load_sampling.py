"""How much each shard writes, sampled from the log itself: the sizes of each partition's last records.

A rate is what a shard has in the sample, over the time from the first sampled record of its partition to the newest
record of all. What a bridge put aside has no device and counts for no shard.

**Delivery**: a hint, which enters decisions only as a numbered table. **Bounds**: SAMPLE_RECORDS records of each
partition, read one at a time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple, Protocol

from edgewater.errors import DecodeError
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import message_header
from stream_jobs.kafka_client import LogRecord

__all__ = ["SAMPLE_RECORDS", "Readable", "Sample", "rates", "sampled"]

SAMPLE_RECORDS = 2000
_SPAN_MIN_MS = 1000


class Readable(Protocol):
    """What sampling needs of `kafka_client.LogClient`."""

    def offsets(self, topic: str, partition: int) -> tuple[int, int]: ...

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]: ...


class Sample(NamedTuple):
    """Of one partition: bytes a shard, and append times of the first and the last record, in ms."""

    shard_bytes: dict[int, int]
    first_ms: int
    last_ms: int


def sampled(log: Readable, partition: int) -> Sample | None:
    """The partition's last records; None where it has none. Raises what the log client raises."""
    start, end = log.offsets(LOG_BATCHES, partition)
    counted: Counter[int] = Counter()
    times: list[int] = []
    for record in log.read(LOG_BATCHES, partition, max(start, end - SAMPLE_RECORDS), end):
        times.append(record.append_time_ms)
        try:
            header = message_header(record.value)
        except DecodeError:
            continue
        if header.device:
            counted[shard_of(header.device)] += len(record.value)
    return Sample(dict(counted), min(times), max(times)) if times else None


def rates(samples: list[Sample]) -> dict[int, float]:
    """Bytes a second of each shard that has any."""
    newest_ms = max((sample.last_ms for sample in samples), default=0)
    found: dict[int, float] = {}
    for sample in samples:
        span_s = max(_SPAN_MIN_MS, newest_ms - sample.first_ms) / 1000
        for shard, size in sample.shard_bytes.items():
            found[shard] = found.get(shard, 0.0) + size / span_s
    return found
