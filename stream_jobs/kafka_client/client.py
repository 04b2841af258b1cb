"""Topics, shard tables, offsets and ranges of records.

**Delivery**: offsets asked for here are those of durable records. **Bounds**: every call ends within its timeout.
"""

from __future__ import annotations

import contextlib
import time
import zlib
from collections.abc import Iterator
from typing import Any, NamedTuple

from edgewater import limits
from edgewater.errors import RetryError, StopError
from edgewater.protocol.shard_tables import Table, counting, encode_table, first_table
from edgewater.protocol.topics import LOG_TABLES
from edgewater.system.crash_points import crash_point

from . import topic_setup
from .kafka_python import (
    RECONNECT_BACKOFF_MAX_MS,
    KafkaAdminClient,
    KafkaConsumer,
    LogChangedError,
    OffsetSpec,
    OffsetTimestamp,
    TopicPartition,
    connected,
    kafka_errors,
    mapped,
)
from .producer import Producer

__all__ = ["LogClient", "LogRecord", "ensure_topics"]

_POLL_MS = 500
_TABLES_MAX = 10_000


class LogRecord(NamedTuple):
    """One record as it is in the log."""

    offset: int
    append_time_ms: int
    key: bytes | None
    value: bytes

    @property
    def crc32(self) -> int:
        """What a lake offset keeps of the last record consumed; see `record_crc32`."""
        return record_crc32(self.append_time_ms, self.value)


def record_crc32(append_time_ms: int, value: bytes) -> int:
    """CRC-32 of the value and then the append time (8 bytes, little-endian).

    The time is needed: a message's header ends with its own CRC-32, so that the checksum of the value alone is the same
    for all messages with the same body and length, whatever their seqs; a marker and a gap record have no body at all.
    And a device sends the same batch again.
    """
    return stamped_crc32(append_time_ms, zlib.crc32(value))


def stamped_crc32(append_time_ms: int, value_crc32: int) -> int:
    """`record_crc32` of a value of which only the checksum is left."""
    return zlib.crc32(append_time_ms.to_bytes(8, "little", signed=True), value_crc32)


def ensure_topics(bootstrap_servers: str, partitions: int) -> None:
    """Create the topics that do not exist and check those that do; see `LogClient.ensure_topics`."""
    with contextlib.closing(LogClient(bootstrap_servers, client_id="edgewater-topics")) as client:
        client.ensure_topics(partitions)


class LogClient:
    """Topics, tables, offsets and reading. For one thread."""

    def __init__(
        self, bootstrap_servers: str, *, client_id: str = "edgewater", timeout_s: float = 10.0, identity: str = ""
    ) -> None:
        """Connects, with TLS where `identity` names a folder; RetryError when no server answers within 5 s."""
        self._bootstrap_servers = bootstrap_servers
        self._identity = identity
        self._client_id = client_id
        self._timeout_s = timeout_s
        self._consumer: Any = None
        self._read_at: tuple[TopicPartition, int] | None = None
        self.connections = 0
        """How many connections it has begun; as long as it does not grow, the log's nodes were not started again."""
        self._admin = connected(
            KafkaAdminClient,
            self._begun,
            identity=identity,
            bootstrap_servers=bootstrap_servers,
            client_id=client_id,
            request_timeout_ms=round(timeout_s * 1000),
            reconnect_backoff_max_ms=RECONNECT_BACKOFF_MAX_MS,
        )

    def _begun(self) -> None:
        self.connections += 1

    def close(self) -> None:
        """Close the connections."""
        with contextlib.suppress(kafka_errors.KafkaError, OSError):
            self._admin.close()
        if self._consumer is not None:
            with contextlib.suppress(kafka_errors.KafkaError, OSError):
                self._consumer.close(autocommit=False, timeout_ms=1000)

    # Topics and tables

    def ensure_topics(self, partitions: int) -> None:
        """Create what is missing, with `partitions` where it is new. StopError where an existing topic has unsafe
        settings or too few replicas, or a right is missing."""
        topic_setup.ensure(self._admin, partitions, self._timeout_s)

    def check_topics(self) -> None:
        """Check the topics that a worker reads. RetryError where one is missing; StopError where its settings or
        replicas are unsafe or a right is missing."""
        topic_setup.check(self._admin)

    def partition_count(self, topic: str) -> int:
        """How many partitions the topic has."""
        return topic_setup.partition_count(self._admin, topic)

    def topic_id(self, topic: str) -> str:
        """The id the log gave the topic when it was created, as hexadecimal digits: a recreated topic has another."""
        return topic_setup.topic_id(self._admin, topic)

    def tables(self) -> tuple[Table, Table] | None:
        """(table 1, the current table), or None before the first."""
        found = self.all_tables()
        return (found[0], found[-1]) if found else None

    def all_tables(self) -> list[Table]:
        """Every table that counts, in order."""
        start, end = self.offsets(LOG_TABLES, 0)
        if end - start > _TABLES_MAX:
            raise StopError(f"log topic {LOG_TABLES} has {end - start} records, more than {_TABLES_MAX}; is it ours?")
        return counting(record.value for record in self.read(LOG_TABLES, 0, start, end))

    def write_table(self, table: Table, producer: Producer) -> bool:
        """Append a table; whether it counts: somebody else may have written that number first."""
        crash_point("shards.table.before")
        producer.append_now(LOG_TABLES, 0, None, encode_table(table))
        crash_point("shards.table.after")
        tables = self.all_tables()
        if len(tables) < table.number:
            raise RetryError(f"shard table {table.number} was just written and is not in the log yet; read it again")
        return tables[table.number - 1] == table

    def add_partitions(self, count: int) -> None:
        """Give the topics of batches and checkpoints `count` partitions each; nothing where they have as many."""
        topic_setup.add_partitions(self._admin, count, self._timeout_s)

    def ensure_tables(self, partitions: int, producer: Producer) -> tuple[Table, Table]:
        """(table 1, the current table); whoever comes first writes table 1 over `partitions`, and everybody reads back
        which one counts."""
        found = self.tables()
        if found is None:
            crash_point("shards.first_table.before")
            producer.append_now(LOG_TABLES, 0, None, encode_table(first_table(partitions)))
            crash_point("shards.first_table.after")
            found = self.tables()
            if found is None:
                raise RetryError("the shard table just written is not in the log yet; reading it again")
        return found

    # Groups

    def unowned_partitions(self, group: str, topic: str) -> set[int]:
        """Partitions of `topic` that no member of `group` has; empty while the group is not settled."""
        with mapped(f"asking about group {group}"):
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

    def committed_offsets(self, topic: str) -> dict[str, dict[int, int]]:
        """Group -> partition -> offset, of the groups that have committed offsets of `topic`."""
        with mapped("asking for the groups' offsets"):
            names = sorted(group["group_id"] for group in self._admin.list_groups())
            found: dict[str, dict[int, int]] = {}
            for name in names:
                for key, committed in self._admin.list_group_offsets([name])[name].items():
                    if key.topic == topic and committed.offset >= 0:
                        found.setdefault(name, {})[key.partition] = committed.offset
        return found

    # Records

    def offset_at(self, topic: str, partition: int, time_ms: int) -> int:
        """The offset of the first durable record appended at `time_ms` (Unix, ms) or later; the end when there is
        none."""
        found = self._offset(topic, partition, OffsetTimestamp(time_ms))
        return self.end(topic, partition) if found < 0 else found

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        """(offset of the first record kept, offset after the last durable one)."""
        return self._offset(topic, partition, OffsetSpec.EARLIEST), self.end(topic, partition)

    def end(self, topic: str, partition: int) -> int:
        """The offset after the last durable record."""
        return self._offset(topic, partition, OffsetSpec.LATEST)

    def _offset(self, topic: str, partition: int, which: Any) -> int:
        key = TopicPartition(topic, partition)
        timeout_ms = round(self._timeout_s * 1000)
        with mapped(f"asking for the offsets of {topic}/{partition}"):
            return int(self._admin.list_partition_offsets({key: which}, timeout_ms=timeout_ms)[key].offset)

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
        """The records from `start` up to, not including, `end`, in order; all of them must be durable.

        LogChangedError when some are deleted already or the log ends before `end`; RetryError when none comes in time.
        Exhaust or close the iterator before reading anything else.
        """
        key = TopicPartition(topic, partition)
        position = start
        deadline = time.monotonic() + self._timeout_s
        while position < end:
            try:
                with mapped(f"reading {topic}/{partition} from {position}"):
                    consumer = self._positioned(key, position)
                    found = consumer.poll(timeout_ms=_POLL_MS, max_records=1000).get(key, [])
                    after = consumer.position(key, timeout_ms=1000)
            except RetryError as error:
                self._read_at = None
                if isinstance(error.__cause__, kafka_errors.OffsetOutOfRangeError):
                    self._raise_changed(key, position, end)
                raise
            if found and found[0].offset > position:
                self._raise_changed(key, position, end, only_deleted=True)
            for record in found:
                if record.offset >= end:
                    break
                yield LogRecord(record.offset, record.timestamp, record.key, record.value or b"")
            if after is not None and after > position:
                position, deadline = after, time.monotonic() + self._timeout_s
                self._read_at = (key, position)
            elif time.monotonic() > deadline:
                self._raise_changed(key, position, end)
                raise RetryError(f"no record of {topic}/{partition} from {position} within {self._timeout_s:g} s")

    def _raise_changed(self, key: TopicPartition, position: int, end: int, only_deleted: bool = False) -> None:
        start, log_end = self.offsets(key.topic, key.partition)
        if start > position:
            raise LogChangedError(f"{key.topic}/{key.partition}: records {position} to {start - 1} are deleted already")
        if log_end < end and not only_deleted:
            raise LogChangedError(
                f"{key.topic}/{key.partition} ends at {log_end}, before the {end} it had: it was rewound"
            )

    def _positioned(self, key: TopicPartition, position: int) -> Any:
        if self._consumer is None:
            self._consumer = connected(
                KafkaConsumer,
                self._begun,
                identity=self._identity,
                bootstrap_servers=self._bootstrap_servers,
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
        if self._read_at != (key, position):
            if self._consumer.assignment() != {key}:
                self._consumer.assign([key])
            self._consumer.seek(key, position)
            self._read_at = (key, position)
        return self._consumer

    def delete_records(self, topic: str, partition: int, before: int) -> None:
        """Delete the records below offset `before`."""
        with mapped(f"deleting records of {topic}/{partition} below {before}"):
            self._admin.delete_records(
                {TopicPartition(topic, partition): before}, timeout_ms=round(self._timeout_s * 1000)
            )
