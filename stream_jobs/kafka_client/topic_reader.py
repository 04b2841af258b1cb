"""Reads a topic that others write, each partition from where a group's offsets say.

It is no member of the group: one process reads all partitions. With each offset a note is kept, up to NOTE_BYTES_MAX.

**Bounds**: RECORDS_MAX records at once, 1 MiB of each partition (or one record, where that is larger); every call has
its timeout.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping
from typing import NamedTuple, Protocol

from edgewater.errors import RetryError

from .fast_decode import unpack_quickly
from .kafka_python import (
    RECONNECT_BACKOFF_MAX_MS,
    KafkaConsumer,
    OffsetAndMetadata,
    TopicPartition,
    connected,
    kafka_errors,
    mapped,
)

__all__ = ["NOTE_BYTES_MAX", "Position", "TopicReader", "TopicRecord"]

NOTE_BYTES_MAX = 4096
"""What Kafka keeps with an offset, unless its `offset.metadata.max.bytes` says otherwise."""
RECORDS_MAX = 30_000
_METADATA_AGE_MS = 30_000
"""After which new partitions are seen."""
_SPUN_S = 0.03
_PAUSE_S = 1.0
"""As in `membership.py`: while the server stands still, kafka-python spins."""


class Position(NamedTuple):
    """The next offset to read, and the note that was kept with it."""

    offset: int
    note: str = ""


class TopicRecord(Protocol):
    """`timestamp` is when its producer, or the server, says it was written, in ms; -1 or None: neither does."""

    offset: int
    timestamp: int | None
    key: bytes | None
    value: bytes | None


class TopicReader:
    """For one thread."""

    def __init__(
        self, bootstrap_servers: str, topic: str, group: str, *, client_id: str, timeout_s: float, identity: str = ""
    ) -> None:
        """Connects; RetryError when no server answers within 5 s."""
        self._topic = topic
        self._timeout_ms = round(timeout_s * 1000)
        self._consumer = connected(
            KafkaConsumer,
            identity=identity,
            bootstrap_servers=bootstrap_servers,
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
        unpack_quickly(self._consumer)

    def close(self) -> None:
        """Close the connections."""
        with contextlib.suppress(kafka_errors.KafkaError, OSError):
            self._consumer.close(autocommit=False, timeout_ms=1000)

    def partitions(self) -> set[int]:
        """The topic's partitions; none: there is no such topic."""
        with mapped(f"asking for topic {self._topic}"):
            return set(self._consumer.partitions_for_topic(self._topic))

    def committed(self, partition: int) -> Position | None:
        """What the group has committed."""
        with mapped(f"asking for the offsets of {self._topic}/{partition}"):
            found = self._consumer.committed(
                TopicPartition(self._topic, partition), metadata=True, timeout_ms=self._timeout_ms
            )
        return None if found is None else Position(found.offset, found.metadata or "")

    def kept(self, partition: int) -> tuple[int, int]:
        """(offset of the first record that is kept, offset after the last)."""
        key = TopicPartition(self._topic, partition)
        with mapped(f"asking for the offsets of {self._topic}/{partition}"):
            first = self._consumer.beginning_offsets([key], timeout_ms=self._timeout_ms)[key]
            return int(first), int(self._consumer.end_offsets([key], timeout_ms=self._timeout_ms)[key])

    def begin(self, offsets: Mapping[int, int]) -> None:
        """Read these partitions, each from its offset, and no others."""
        keys = {TopicPartition(self._topic, partition): offset for partition, offset in offsets.items()}
        self._consumer.assign(list(keys))
        for key, offset in keys.items():
            self._consumer.seek(key, offset)

    def read(self, wait_s: float) -> dict[int, list[TopicRecord]]:
        """What has come, by partition; empty after `wait_s` without any."""
        used_s = time.thread_time()
        with mapped(f"reading topic {self._topic}"):
            found = self._consumer.poll(timeout_ms=round(wait_s * 1000), max_records=RECORDS_MAX)
        if not found and time.thread_time() - used_s > _SPUN_S:
            time.sleep(_PAUSE_S)
        return {key.partition: records for key, records in found.items()}

    @property
    def behind(self) -> bool:
        """Whether there was more when records came last."""
        return any(
            (self._consumer.highwater(key) or 0) > (self._consumer.position(key, timeout_ms=self._timeout_ms) or 0)
            for key in self._consumer.assignment()
        )

    def between(self, partition: int, start: int, end: int) -> list[TopicRecord]:
        """The records from `start`, which is kept, up to, not including, `end`. Afterwards `begin` again."""
        found: list[TopicRecord] = []
        key = TopicPartition(self._topic, partition)
        self.begin({partition: start})
        deadline_s = time.monotonic() + self._timeout_ms / 1000
        while (self._consumer.position(key, timeout_ms=self._timeout_ms) or 0) < end:
            found += self.read(0.2).get(partition, [])
            if time.monotonic() > deadline_s:
                raise RetryError(f"no records of {self._topic}/{partition} up to {end} came in time; trying again")
        return [record for record in found if record.offset < end]

    def commit(self, positions: Mapping[int, Position]) -> None:
        """Keep these for the group, all or none."""
        with mapped(f"keeping the offsets of {self._topic}"):
            self._consumer.commit(
                {
                    TopicPartition(self._topic, partition): OffsetAndMetadata(position.offset, position.note, -1)
                    for partition, position in positions.items()
                },
                timeout_ms=self._timeout_ms,
            )
