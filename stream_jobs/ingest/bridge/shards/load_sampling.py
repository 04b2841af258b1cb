"""Estimate each shard's write rate from the sizes of the most recent records in each partition.

A shard's rate is its bytes in the sample, divided by the time from its partition's first sampled record to the newest
record of any partition. Dead letters have no device and count towards no shard. The estimate takes effect only through
a numbered shard table.

Limits: SAMPLE_RECORDS records per partition are read, one at a time.
"""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple, Protocol

from edgewater.errors import DecodeError
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import parse_message_header
from stream_jobs.kafka.client import LogRecord

SAMPLE_RECORDS = 2000
_SPAN_MIN_MS = 1000


class SamplingLogClient(Protocol):
    """The methods of `kafka_client.LogClient` that sampling uses."""

    def offsets(self, topic: str, partition: int) -> tuple[int, int]: ...

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]: ...


class PartitionSample(NamedTuple):
    """The bytes per shard in one partition's sample, and the append times of its first and last record."""

    shard_bytes: dict[int, int]
    first_ms: int
    last_ms: int


def sample_partition(log: SamplingLogClient, partition: int) -> PartitionSample | None:
    """Sample the partition's most recent records, or return None if it is empty. Raise the log client's errors."""
    start, end = log.offsets(LOG_BATCHES, partition)
    shard_bytes: Counter[int] = Counter()
    times: list[int] = []
    for record in log.read(LOG_BATCHES, partition, max(start, end - SAMPLE_RECORDS), end):
        times.append(record.append_time_ms)
        try:
            header = parse_message_header(record.value)
        except DecodeError:
            continue
        if header.device:
            shard_bytes[shard_of(header.device)] += len(record.value)
    return PartitionSample(dict(shard_bytes), min(times), max(times)) if times else None


def compute_shard_rates(samples: list[PartitionSample]) -> dict[int, float]:
    """Return the bytes per second of each shard that occurs in the samples."""
    newest_ms = max((sample.last_ms for sample in samples), default=0)
    shard_rates: dict[int, float] = {}
    for sample in samples:
        span_s = max(_SPAN_MIN_MS, newest_ms - sample.first_ms) / 1000
        for shard, size in sample.shard_bytes.items():
            shard_rates[shard] = shard_rates.get(shard, 0.0) + size / span_s
    return shard_rates
