"""Test compacted topics on both logs: each key's last value stays, offsets never change, and readers continue.

Apache Kafka's cleaner normally sleeps 15 s between runs. Here it runs five times a second.
"""

import time
from collections.abc import Callable, Iterator

import pytest
from confluent_kafka import Consumer as ConfluentConsumer
from confluent_kafka import TopicPartition as ConfluentPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourceType,
)
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka import errors as kafka_errors
from kafka.admin import NewTopic

from tests.support.wait import DEADLINE_S, until

from .conftest import Log

Fresh = Callable[[str], str]
Found = dict[int, tuple[bytes | None, bytes | None]]
KEYS, ROUNDS = 10, 20
FUTURE_MS = 10_000
"""More than segment.ms, so that a record with a timestamp this much later rolls the segment."""
COMPACTED = {
    "cleanup.policy": "compact",
    "segment.ms": "1000",
    "min.cleanable.dirty.ratio": "0",
    "delete.retention.ms": "0",
}


@pytest.fixture
def eager(any_log: Log) -> Log:
    """The log, configured to check for compaction often."""
    if any_log.kind == "kafka":
        confluent = AdminClient({"bootstrap.servers": any_log.bootstrap})
        entry = ConfigEntry("log.cleaner.backoff.ms", "200", incremental_operation=AlterConfigOpType.SET)
        for node in confluent.list_topics(timeout=DEADLINE_S).brokers:
            resource = ConfigResource(ResourceType.BROKER, str(node), incremental_configs=[entry])
            for future in confluent.incremental_alter_configs([resource]).values():
                future.result(DEADLINE_S)
    return any_log


@pytest.fixture
def admin(eager: Log) -> Iterator[KafkaAdminClient]:
    client = KafkaAdminClient(bootstrap_servers=eager.bootstrap)
    yield client
    client.close()


@pytest.fixture
def producer(eager: Log) -> Iterator[KafkaProducer]:
    client = KafkaProducer(bootstrap_servers=eager.bootstrap, acks="all", compression_type="gzip")
    yield client
    client.close(timeout=5)


def made(admin: KafkaAdminClient, name: str) -> str:
    """Create a compacted topic and wait until it is visible."""
    admin.create_topics([NewTopic(name, 1, 1, topic_configs=dict(COMPACTED))])
    admin.wait_for_topics([name], timeout_ms=DEADLINE_S * 1000)
    return name


def from_offset(log: Log, name: str, offset: int) -> Found:
    """Read all records from an offset to the end, using kafka-python."""
    partition = TopicPartition(name, 0)
    consumer = KafkaConsumer(bootstrap_servers=log.bootstrap, enable_auto_commit=False)
    try:
        consumer.assign([partition])
        consumer.seek(partition, offset)
        end = consumer.end_offsets([partition])[partition]
        found: Found = {}

        def complete() -> bool:
            for records in consumer.poll(100).values():
                found.update({record.offset: (record.key, record.value) for record in records})
            return bool(consumer.position(partition) >= end)

        until(complete, what=f"the end of {name} from {offset}")
        return found
    finally:
        consumer.close()


def from_offset_confluent(log: Log, name: str, offset: int, last: int) -> Found:
    """Read all records from an offset up to `last`, using librdkafka."""
    consumer = ConfluentConsumer({"bootstrap.servers": log.bootstrap, "group.id": name, "enable.auto.commit": False})
    try:
        consumer.assign([ConfluentPartition(name, 0, offset)])
        found: Found = {}

        def complete() -> bool:
            message = consumer.poll(0.2)
            if message is not None:
                assert message.error() is None, message.error()
                found[message.offset()] = (message.key(), message.value())
            return last in found

        until(complete, what=f"offset {last} of {name}")
        return found
    finally:
        consumer.close()


def filled(producer: KafkaProducer, name: str, begin_ms: int) -> Found:
    """Write KEYS keys ROUNDS times, then tombstones for the first two, then a record that rolls the segment."""
    written: Found = {}

    def put(key: bytes, value: bytes | None, time_ms: int) -> None:
        offset = producer.send(name, value, key=key, timestamp_ms=time_ms).get(20).offset
        written[offset] = (key, value)

    for number in range(ROUNDS):
        futures = [
            (key, producer.send(name, b"%d" % number, key=b"k%d" % key, timestamp_ms=begin_ms)) for key in range(KEYS)
        ]
        written.update({future.get(20).offset: (b"k%d" % key, b"%d" % number) for key, future in futures})
    put(b"k0", None, begin_ms)
    put(b"k1", None, begin_ms)
    put(b"roll", b"1", begin_ms + FUTURE_MS)
    return written


def test_compaction_keeps_the_last_value_of_each_key_at_its_offset(
    eager: Log, admin: KafkaAdminClient, producer: KafkaProducer, fresh: Fresh
) -> None:
    log = eager
    name, group = made(admin, fresh("compacted")), fresh("standing")
    begin_ms = int(time.time() * 1000)
    written = filled(producer, name, begin_ms)
    end = max(written) + 1
    first_kept = KEYS * (ROUNDS - 1) + 2
    stands = KEYS * ROUNDS // 3
    consumer = KafkaConsumer(bootstrap_servers=log.bootstrap, group_id=group, enable_auto_commit=False)
    consumer.assign([TopicPartition(name, 0)])
    consumer.commit({TopicPartition(name, 0): OffsetAndMetadata(stands, "", -1)})
    consumer.close()
    last_values = {offset: each for offset, each in written.items() if offset >= first_kept}

    def compacted() -> bool:
        found = from_offset(log, name, 0)
        assert found.items() <= written.items(), "an offset changed its record"
        assert last_values.items() - found.items() <= {(200, (b"k0", None)), (201, (b"k1", None))}
        return min(found) >= first_kept

    until(compacted, what="compaction", poll_s=0.2)
    rest = from_offset(log, name, 0)
    for offset in (1, stands, first_kept - 1):
        assert from_offset(log, name, offset) == rest
        assert from_offset_confluent(log, name, offset, max(rest)) == rest
    assert min(from_offset(log, name, first_kept + 3)) == first_kept + 3

    standing = KafkaConsumer(bootstrap_servers=log.bootstrap, group_id=group, enable_auto_commit=False)
    standing.assign([TopicPartition(name, 0)])
    assert standing.position(TopicPartition(name, 0)) == stands, "a committed offset stays valid"
    records = until(lambda: standing.poll(200), what="the next record").popitem()[1]
    assert records[0].offset == first_kept
    standing.close()

    producer.send(name, b"2", key=b"roll", timestamp_ms=begin_ms + 2 * FUTURE_MS).get(20)

    def forgotten() -> bool:
        return not {b"k0", b"k1"} & {key for key, _ in from_offset(log, name, 0).values()}

    until(forgotten, what="the tombstones to go", poll_s=0.2)
    assert max(from_offset(log, name, 0)) == end


def test_compacted_topic_rejects_keyless_records_deletes_and_conflicting_settings(
    eager: Log, admin: KafkaAdminClient, producer: KafkaProducer, fresh: Fresh
) -> None:
    name = made(admin, fresh("refusing"))
    refused = KafkaProducer(bootstrap_servers=eager.bootstrap, acks="all", compression_type="gzip")
    with pytest.raises(kafka_errors.InvalidRecordError):
        refused.send(name, b"no key").get(20)
    refused.close(timeout=5)
    assert producer.send(name, b"x", key=b"k").get(20).offset == 0
    with pytest.raises(kafka_errors.PolicyViolationError):
        admin.delete_records({TopicPartition(name, 0): 1})
    wrong = {**COMPACTED, "min.compaction.lag.ms": "2000", "max.compaction.lag.ms": "1000"}
    with pytest.raises(kafka_errors.InvalidConfigurationError):
        admin.create_topics([NewTopic(fresh("wrong"), 1, 1, topic_configs=wrong)])
