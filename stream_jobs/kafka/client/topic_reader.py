"""Read a Kafka topic that other applications write, resuming each partition from a group's committed offset.

The reader does not join the group; one process reads all partitions. Each committed offset carries a metadata string
(`note`) of up to OFFSET_METADATA_BYTES_MAX.

A partition is read up to a batch that cannot be decompressed or decoded, while the other partitions go on.

Limits: one read returns at most RECORDS_MAX records, and fetches 1 MiB per partition (or one record, if that is
larger). Every call has a timeout.
"""

import contextlib
import time
from collections.abc import Collection, Mapping
from typing import NamedTuple, Protocol

from edgewater.errors import RetryError
from stream_jobs.kafka.connection import KafkaConnection

from .connecting import RECONNECT_BACKOFF_MAX_MS, create_client
from .kafka_python import KafkaConsumer, OffsetAndMetadata, TopicPartition, kafka_errors, translating_errors
from .kafka_python_internals import install_fast_decoder

OFFSET_METADATA_BYTES_MAX = 4096
"""The default of Kafka's `offset.metadata.max.bytes`."""
RECORDS_MAX = 30_000
_METADATA_AGE_MS = 30_000
"""New partitions are discovered within this time."""
_SPIN_CPU_S = 0.03
_SPIN_BACKOFF_S = 1.0
"""The delay after a poll in which kafka-python was spinning because the server is frozen; see `membership.py`."""
_UNREADABLE_RETRY_S = 10.0
"""The time until an unreadable batch is fetched again, which shows whether it has been deleted."""


class SourceOffset(NamedTuple):
    """The next offset to read, and the metadata that was committed with it."""

    offset: int
    note: str = ""


class TopicRecord(Protocol):
    """A consumed record. `timestamp` is in ms and set by the producer or the server; it is -1 or None if absent."""

    offset: int
    timestamp: int | None
    key: bytes | None
    value: bytes | None


class TopicReader:
    """A Kafka consumer with manually assigned partitions. Not thread-safe."""

    def __init__(
        self, connection: KafkaConnection | str, topic: str, group: str, *, client_id: str, timeout_s: float
    ) -> None:
        """Connect, or raise RetryError if no server responds within 5 s."""
        self._topic = topic
        self._timeout_ms = round(timeout_s * 1000)
        self._consumer = create_client(
            KafkaConsumer,
            connection,
            client_id=client_id,
            group_id=group,
            enable_auto_commit=False,
            auto_offset_reset="none",
            allow_auto_create_topics=False,
            isolation_level="read_committed",
            request_timeout_ms=max(self._timeout_ms, 1000),
            reconnect_backoff_max_ms=RECONNECT_BACKOFF_MAX_MS,
            metadata_max_age_ms=_METADATA_AGE_MS,
            metrics_enabled=False,
        )
        self.unreadable: dict[int, tuple[int, str]] = {}
        """For each partition that is stuck at an unreadable batch, the first unread offset and the reason."""
        self._newly_unreadable: set[int] = set()
        self._resume_at_s = 0.0
        install_fast_decoder(self._consumer, self._note_unreadable)

    def _note_unreadable(self, partition: int, offset: int, reason: str) -> None:
        self.unreadable[partition] = offset, reason
        self._newly_unreadable.add(partition)

    def close(self) -> None:
        with contextlib.suppress(kafka_errors.KafkaError, OSError):
            self._consumer.close(autocommit=False, timeout_ms=1000)

    def partitions(self) -> set[int]:
        """Return the topic's partitions. The set is empty if the topic does not exist."""
        with translating_errors(f"asking for topic {self._topic}"):
            return set(self._consumer.partitions_for_topic(self._topic))

    def committed(self, partition: int) -> SourceOffset | None:
        """Return the group's committed offset for the partition, or None."""
        with translating_errors(f"asking for the offsets of {self._topic}/{partition}"):
            committed = self._consumer.committed(
                TopicPartition(self._topic, partition), metadata=True, timeout_ms=self._timeout_ms
            )
        return None if committed is None else SourceOffset(committed.offset, committed.metadata or "")

    def offset_range(self, partition: int) -> tuple[int, int]:
        """Return (the offset of the first retained record, the offset after the last record)."""
        key = TopicPartition(self._topic, partition)
        with translating_errors(f"asking for the offsets of {self._topic}/{partition}"):
            first = self._consumer.beginning_offsets([key], timeout_ms=self._timeout_ms)[key]
            return int(first), int(self._consumer.end_offsets([key], timeout_ms=self._timeout_ms)[key])

    def fetch_end_offsets(self, partitions: Collection[int]) -> dict[int, int]:
        """Return the offset up to which each partition can be read now."""
        keys = [TopicPartition(self._topic, partition) for partition in partitions]
        with translating_errors(f"asking for the offsets of {self._topic}"):
            ends = self._consumer.end_offsets(keys, timeout_ms=self._timeout_ms)
        return {key.partition: int(ends[key]) for key in keys}

    def get_fetch_positions(self) -> dict[int, int]:
        """Return the offset at which `read()` continues in each assigned partition."""
        keys = self._consumer.assignment()
        with translating_errors(f"reading topic {self._topic}"):
            return {key.partition: self._consumer.position(key, timeout_ms=self._timeout_ms) or 0 for key in keys}

    def assign(self, offsets: Mapping[int, int]) -> None:
        """Read exactly these partitions from now on, each from the given offset."""
        keys = {TopicPartition(self._topic, partition): offset for partition, offset in offsets.items()}
        self._consumer.assign(list(keys))
        for key, offset in keys.items():
            self._consumer.seek(key, offset)

    def read(self, wait_s: float) -> dict[int, list[TopicRecord]]:
        """Return the new records by partition, or nothing if none arrives within `wait_s`."""
        cpu_before_s = time.thread_time()
        with translating_errors(f"reading topic {self._topic}"):
            fetched = self._consumer.poll(timeout_ms=round(wait_s * 1000), max_records=RECORDS_MAX)
        if not fetched and time.thread_time() - cpu_before_s > _SPIN_CPU_S:
            time.sleep(_SPIN_BACKOFF_S)
        records = {key.partition: records for key, records in fetched.items()}
        if self.unreadable or self._consumer.paused():
            self._pause_unreadable(records)
        return records

    def _pause_unreadable(self, records: Mapping[int, list[TopicRecord]]) -> None:
        """Keep the consumer from fetching an unreadable batch all the time, and forget one that it has passed."""
        for partition, (offset, _) in list(self.unreadable.items()):
            if partition in records and records[partition][-1].offset >= offset:
                del self.unreadable[partition]

        if self._newly_unreadable:
            self._consumer.pause(*(TopicPartition(self._topic, partition) for partition in self._newly_unreadable))
            self._newly_unreadable.clear()
            self._resume_at_s = time.monotonic() + _UNREADABLE_RETRY_S
        elif time.monotonic() >= self._resume_at_s:
            self._consumer.resume(*self._consumer.paused())

    @property
    def is_behind(self) -> bool:
        """Whether the last fetch showed that more records are available."""
        return any(
            (self._consumer.highwater(key) or 0) > (self._consumer.position(key, timeout_ms=self._timeout_ms) or 0)
            for key in self._consumer.assignment()
            if key.partition not in self.unreadable
        )

    def read_range(self, partition: int, start: int, end: int) -> list[TopicRecord]:
        """Return the records from `start`, which must not be deleted, up to but excluding `end`.

        Call `assign()` again afterwards.
        """
        records: list[TopicRecord] = []
        key = TopicPartition(self._topic, partition)
        self.assign({partition: start})
        deadline_s = time.monotonic() + self._timeout_ms / 1000
        while (self._consumer.position(key, timeout_ms=self._timeout_ms) or 0) < end:
            records += self.read(0.2).get(partition, [])
            if time.monotonic() > deadline_s:
                raise RetryError(f"no records of {self._topic}/{partition} up to {end} arrived in time; trying again")
        return [record for record in records if record.offset < end]

    def commit(self, positions: Mapping[int, SourceOffset]) -> None:
        """Commit these offsets for the group atomically."""
        with translating_errors(f"committing the offsets of {self._topic}"):
            self._consumer.commit(
                {
                    TopicPartition(self._topic, partition): OffsetAndMetadata(position.offset, position.note, -1)
                    for partition, position in positions.items()
                },
                timeout_ms=self._timeout_ms,
            )
