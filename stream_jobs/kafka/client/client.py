"""A client for the message log's topics, shard tables, offsets and records.

The offsets that it returns cover only durable records. Every call has a timeout.
"""

import contextlib
import time
import zlib
from collections.abc import Iterator
from typing import Any, NamedTuple

from edgewater import limits
from edgewater.errors import RetryError, StopError
from edgewater.protocol.shard_tables import ShardTable, decode_valid_tables, encode_table, first_table
from edgewater.protocol.topics import LOG_TABLES
from edgewater.system.crash_points import crash_point
from stream_jobs.kafka.connection import KafkaConnection

from . import topic_setup
from .connecting import RECONNECT_BACKOFF_MAX_MS, as_connection, create_client
from .health import ConsumerGroupState, parse_group
from .kafka_python import (
    KafkaAdminClient,
    KafkaConsumer,
    LogChangedError,
    OffsetSpec,
    OffsetTimestamp,
    TopicPartition,
    kafka_errors,
    translating_errors,
)
from .producer import Producer

_POLL_MS = 500
_TABLES_MAX = 10_000


class LogRecord(NamedTuple):
    offset: int
    append_time_ms: int
    key: bytes | None
    value: bytes

    @property
    def crc32(self) -> int:
        """The checksum that a consumer position stores for the last consumed record; see `record_crc32()`."""
        return record_crc32(self.append_time_ms, self.value)


def record_crc32(append_time_ms: int, value: bytes) -> int:
    """Return the CRC-32 of the value followed by the append time (8 bytes, little-endian).

    The value alone would not identify a record. A message's header ends with its own CRC-32, so all messages with the
    same body and length have the same checksum, whatever their seqs. Markers and gap records have no body at all. And a
    device may send the same batch twice.
    """
    return add_time_to_crc32(append_time_ms, zlib.crc32(value))


def add_time_to_crc32(append_time_ms: int, value_crc32: int) -> int:
    """Compute `record_crc32()` from the checksum of the value, when the value itself is no longer available."""
    return zlib.crc32(append_time_ms.to_bytes(8, "little", signed=True), value_crc32)


def ensure_topics(connection: KafkaConnection | str, partitions: int) -> None:
    """Create the topics that do not exist and check those that do; see `LogClient.ensure_topics`."""
    with contextlib.closing(LogClient(connection, client_id="edgewater-topics")) as client:
        client.ensure_topics(partitions)


class LogClient:
    """Manages topics and shard tables, and reads offsets and records. Not thread-safe."""

    def __init__(
        self, connection: KafkaConnection | str, *, client_id: str = "edgewater", timeout_s: float = 10.0
    ) -> None:
        """Connect, or raise RetryError if no server responds within 5 s."""
        self._connection = as_connection(connection)
        self._client_id = client_id
        self._timeout_s = timeout_s
        self._consumer: Any = None
        self._consumer_position: tuple[TopicPartition, int] | None = None
        self.connections = 0
        """The number of connections opened so far. While it stays the same, no node of the log has restarted."""
        self._admin = create_client(
            KafkaAdminClient,
            connection,
            self._count_connection,
            client_id=client_id,
            request_timeout_ms=round(timeout_s * 1000),
            reconnect_backoff_max_ms=RECONNECT_BACKOFF_MAX_MS,
        )

    def _count_connection(self) -> None:
        self.connections += 1

    def close(self) -> None:
        with contextlib.suppress(kafka_errors.KafkaError, OSError):
            self._admin.close()
        if self._consumer is not None:
            with contextlib.suppress(kafka_errors.KafkaError, OSError):
                self._consumer.close(autocommit=False, timeout_ms=1000)

    # Topics and tables

    def ensure_topics(self, partitions: int) -> list[str]:
        """Create the missing topics with `partitions` partitions, and check the existing ones.

        Return the settings that the log does not report and that the user has accepted. Raise StopError if a topic has
        unsafe settings or too few replicas, or if a permission is missing.
        """
        return topic_setup.ensure_topics(self._admin, self._connection, partitions, self._timeout_s)

    def check_topics(self) -> None:
        """Check the topics that a worker reads.

        Raise RetryError if one is missing, and StopError if its settings or replicas are unsafe or a permission is
        missing.
        """
        topic_setup.check_worker_topics(self._admin, self._connection)

    def partition_count(self, topic: str) -> int:
        return topic_setup.partition_count(self._admin, topic)

    def topic_id(self, topic: str) -> str:
        """Return the topic's id in hexadecimal. A recreated topic has a different id."""
        return topic_setup.topic_id(self._admin, topic)

    def tables(self) -> tuple[ShardTable, ShardTable] | None:
        """Return (shard table 1, the current shard table), or None if there is none yet."""
        tables = self.all_tables()
        return (tables[0], tables[-1]) if tables else None

    def all_tables(self) -> list[ShardTable]:
        """Return all valid shard tables in order."""
        start, end = self.offsets(LOG_TABLES, 0)
        if end - start > _TABLES_MAX:
            raise StopError(
                f"log topic {LOG_TABLES} has {end - start} records, more than {_TABLES_MAX}; "
                "does another application write to it?"
            )
        return decode_valid_tables(record.value for record in self.read(LOG_TABLES, 0, start, end))

    def write_table(self, table: ShardTable, producer: Producer) -> bool:
        """Append a shard table. Return False if another process wrote a different table with that number first."""
        crash_point("shards.table.before")
        producer.append_now(LOG_TABLES, 0, None, encode_table(table))
        crash_point("shards.table.after")
        tables = self.all_tables()
        if len(tables) < table.number:
            raise RetryError(f"shard table {table.number} was just written and is not in the log yet; read it again")
        return tables[table.number - 1] == table

    def add_partitions(self, count: int) -> None:
        """Grow the batch and checkpoint topics to `count` partitions each, unless they already have that many."""
        topic_setup.add_partitions(self._admin, count, self._timeout_s)

    def ensure_tables(self, partitions: int, producer: Producer) -> tuple[ShardTable, ShardTable]:
        """Return (shard table 1, the current shard table), first writing table 1 for `partitions` if there is none.

        Several processes may write it at once. The first one wins, so the result is always read back from the log.
        """
        tables = self.tables()
        if tables is None:
            crash_point("shards.first_table.before")
            producer.append_now(LOG_TABLES, 0, None, encode_table(first_table(partitions)))
            crash_point("shards.first_table.after")
            tables = self.tables()
            if tables is None:
                raise RetryError("the shard table just written is not in the log yet; reading it again")
        return tables

    # Groups

    def unowned_partitions(self, group: str, topic: str) -> set[int]:
        """Return the partitions of `topic` that are assigned to no member of `group`, or none unless the group is
        stable.
        """
        with translating_errors(f"asking about group {group}"):
            described: dict[str, Any] = self._admin.describe_groups([group])[group]
        if described.get("group_state") != "Stable":
            return set()
        owned: set[int] = set()
        for member in described["members"]:
            assignment = member["member_assignment"]
            if not assignment:
                continue
            for assigned in assignment["assigned_partitions"]:
                if assigned["topic"] == topic:
                    owned.update(assigned["partitions"])
        return set(range(self.partition_count(topic))) - owned

    def describe_group(self, group: str) -> ConsumerGroupState:
        with translating_errors(f"asking about group {group}"):
            return parse_group(group, self._admin.describe_groups([group])[group])

    def has_members(self, group: str) -> bool:
        return bool(self.describe_group(group).members)

    def delete_group(self, group: str) -> None:
        """Delete a consumer group and its offsets, if it exists. Raise StopError if the log refuses."""
        with translating_errors(f"deleting group {group}"):
            outcome = self._admin.delete_groups([group])[group]
        if outcome not in ("OK", "GroupIdNotFoundError"):
            raise StopError(f"the log refused to delete group {group} ({outcome})")

    def committed_offsets(self, topic: str) -> dict[str, dict[int, int]]:
        """Return the committed offsets of `topic`, by group and partition."""
        with translating_errors("asking for the groups' offsets"):
            names = sorted(group["group_id"] for group in self._admin.list_groups())
            offsets: dict[str, dict[int, int]] = {}
            for name in names:
                for key, committed in self._admin.list_group_offsets([name])[name].items():
                    if key.topic == topic and committed.offset >= 0:
                        offsets.setdefault(name, {})[key.partition] = committed.offset
        return offsets

    # Records

    def offset_at(self, topic: str, partition: int, time_ms: int) -> int:
        """Return the offset of the first durable record appended at or after `time_ms` (Unix time), or else the end
        offset.
        """
        offset = self._list_offset(topic, partition, OffsetTimestamp(time_ms))
        return self.end(topic, partition) if offset < 0 else offset

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        """Return (the offset of the first retained record, the offset after the last durable record)."""
        return self._list_offset(topic, partition, OffsetSpec.EARLIEST), self.end(topic, partition)

    def end(self, topic: str, partition: int) -> int:
        """Return the offset after the last durable record."""
        return self._list_offset(topic, partition, OffsetSpec.LATEST)

    def _list_offset(self, topic: str, partition: int, spec: Any) -> int:
        key = TopicPartition(topic, partition)
        timeout_ms = round(self._timeout_s * 1000)
        with translating_errors(f"asking for the offsets of {topic}/{partition}"):
            return int(self._admin.list_partition_offsets({key: spec}, timeout_ms=timeout_ms)[key].offset)

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
        """Yield the records from `start` up to, but excluding, `end`. All of them must be durable.

        Exhaust or close the iterator before reading anything else.

        Raises:
            LogChangedError: Some of the records are deleted, or the log ends before `end`.
            RetryError: No record arrived within the timeout.
        """
        key = TopicPartition(topic, partition)
        position = start
        deadline = time.monotonic() + self._timeout_s
        while position < end:
            try:
                with translating_errors(f"reading {topic}/{partition} from {position}"):
                    consumer = self._get_consumer_at(key, position)
                    records = consumer.poll(timeout_ms=_POLL_MS, max_records=1000).get(key, [])
                    next_position = consumer.position(key, timeout_ms=1000)
            except RetryError as error:
                self._consumer_position = None
                if isinstance(error.__cause__, kafka_errors.OffsetOutOfRangeError):
                    self._raise_if_changed(key, position, end)
                raise
            if records:
                self._consumer_position = None  # The caller may stop before the last of these records.
            if records and records[0].offset > position:
                self._raise_if_changed(key, position, end, only_deleted=True)
            for record in records:
                if record.offset >= end:
                    break
                yield LogRecord(record.offset, record.timestamp, record.key, record.value or b"")
            if next_position is not None and next_position > position:
                position = next_position
                deadline = time.monotonic() + self._timeout_s
                self._consumer_position = (key, position)
            elif time.monotonic() > deadline:
                self._raise_if_changed(key, position, end)
                raise RetryError(f"no record of {topic}/{partition} from {position} within {self._timeout_s:g} s")

    def _raise_if_changed(self, key: TopicPartition, position: int, end: int, only_deleted: bool = False) -> None:
        start, log_end = self.offsets(key.topic, key.partition)
        if start > position:
            raise LogChangedError(f"{key.topic}/{key.partition}: records {position} to {start - 1} are deleted already")
        if log_end < end and not only_deleted:
            raise LogChangedError(
                f"{key.topic}/{key.partition} ends at {log_end}, before the {end} it had: it was rewound"
            )

    def _get_consumer_at(self, key: TopicPartition, position: int) -> Any:
        if self._consumer is None:
            self._consumer = create_client(
                KafkaConsumer,
                self._connection,
                self._count_connection,
                client_id=self._client_id,
                group_id=None,
                enable_auto_commit=False,
                auto_offset_reset="none",
                allow_auto_create_topics=False,
                fetch_max_wait_ms=1,
                request_timeout_ms=round(self._timeout_s * 1000),
                reconnect_backoff_max_ms=RECONNECT_BACKOFF_MAX_MS,
                max_partition_fetch_bytes=4 * limits.MIB,
                metrics_enabled=False,
            )
        if self._consumer_position != (key, position):
            if self._consumer.assignment() != {key}:
                self._consumer.assign([key])
            self._consumer.seek(key, position)
            self._consumer_position = (key, position)
        return self._consumer

    def delete_records(self, topic: str, partition: int, before: int) -> None:
        """Delete the records below offset `before`."""
        with translating_errors(f"deleting records of {topic}/{partition} below {before}"):
            self._admin.delete_records(
                {TopicPartition(topic, partition): before}, timeout_ms=round(self._timeout_s * 1000)
            )
