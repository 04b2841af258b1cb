"""Test the admin client, idempotent producer and consumer groups of librdkafka (confluent-kafka) on both logs."""

from collections.abc import Callable
from typing import Any

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

from tests.support.wait import DEADLINE_S, until

from .conftest import Log
from .matrix import shows

Fresh = Callable[[str], str]
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


def made(log: Log, name: str, partitions: int = 1, **configs: str) -> str:
    """Create a topic. Underscores in the names of settings stand for dots."""
    admin = AdminClient({"bootstrap.servers": log.bootstrap})
    config = {key.replace("_", "."): value for key, value in configs.items()}
    admin.create_topics([NewTopic(name, partitions, 1, config=config)])[name].result(DEADLINE_S)
    until(lambda: len(admin.list_topics(name, timeout=DEADLINE_S).topics[name].partitions) == partitions)
    return name


def sent(log: Log, topic: str, values: list[bytes], **options: Any) -> list[Any]:
    """Send all values to partition 0, and return the offset or error of each in order."""
    producer = Producer({"bootstrap.servers": log.bootstrap, "enable.idempotence": True, **options})
    reports: list[Any] = []
    for value in values:
        producer.produce(
            topic, value, partition=0, on_delivery=lambda error, message: reports.append(error or message.offset())
        )
    assert producer.flush(DEADLINE_S) == 0
    return reports


def read(log: Log, topic: str, count: int) -> list[Any]:
    """Return the first `count` messages of partition 0, using manual assignment."""
    consumer = Consumer({"bootstrap.servers": log.bootstrap, "group.id": "assigned", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    found: list[Any] = []

    def enough() -> bool:
        found.extend(message for message in consumer.consume(500, 0.5) if not message.error())
        return len(found) >= count

    try:
        until(enough, what=f"{count} messages")
    finally:
        consumer.close()
    return found


@pytest.mark.parametrize("codec", CODECS)
@shows("confluent-kafka 2.16", "producer: idempotent, every codec")
def test_records_round_trip_with_every_codec(any_log: Log, fresh: Fresh, codec: str) -> None:
    name = made(any_log, fresh(f"codec-{codec}"))
    values = [b"%d " % number * 20 for number in range(400)]
    options = {"compression.type": codec, "linger.ms": 20}
    assert sent(any_log, name, values, **options) == list(range(400))
    assert [message.value() for message in read(any_log, name, 400)] == values


@shows("confluent-kafka 2.16", "producer: a message that is too large")
def test_oversized_message_fails_and_the_next_succeeds(any_log: Log, fresh: Fresh) -> None:
    name = made(any_log, fresh("small"), max_message_bytes="1000")
    (report,) = sent(any_log, name, [b"x" * 5000], **{"enable.idempotence": False})
    assert report.code() == KafkaError.MSG_SIZE_TOO_LARGE
    assert sent(any_log, name, [b"x"]) == [0]


@shows("confluent-kafka 2.16", "admin: topics and partitions, and those that cannot be")
def test_invalid_or_duplicate_topic_gets_its_error_code(any_log: Log, fresh: Fresh) -> None:
    admin = AdminClient({"bootstrap.servers": any_log.bootstrap})
    name = made(any_log, fresh("made"))
    for topic, code in (
        (NewTopic(name, 1, 1), KafkaError.TOPIC_ALREADY_EXISTS),
        (NewTopic("no spaces", 1, 1), KafkaError.TOPIC_EXCEPTION),
        (NewTopic(fresh("bad"), 1, 1, config={"retention.ms": "soon"}), KafkaError.INVALID_CONFIG),
        (NewTopic(fresh("bad"), 1, 5), KafkaError.INVALID_REPLICATION_FACTOR),
    ):
        with pytest.raises(KafkaException) as raised:
            admin.create_topics([topic])[topic.topic].result(DEADLINE_S)
        assert raised.value.args[0].code() == code
    admin.create_partitions([NewPartitions(name, 3)])[name].result(DEADLINE_S)
    until(lambda: len(admin.list_topics(name, timeout=DEADLINE_S).topics[name].partitions) == 3)
    admin.delete_topics([name])[name].result(DEADLINE_S)
    until(lambda: name not in admin.list_topics(timeout=DEADLINE_S).topics)


@shows("confluent-kafka 2.16", "group: commit, go on there, lag")
def test_group_resumes_from_its_committed_offsets(any_log: Log, fresh: Fresh) -> None:
    name, group = made(any_log, fresh("group"), 2), fresh("group")
    producer = Producer({"bootstrap.servers": any_log.bootstrap})
    for number in range(20):
        producer.produce(name, b"%d" % number, partition=number % 2)
    assert producer.flush(DEADLINE_S) == 0
    options = {
        "bootstrap.servers": any_log.bootstrap, "group.id": group, "auto.offset.reset": "earliest",
        "enable.auto.commit": False, "session.timeout.ms": 6000,
    }  # fmt: skip
    first = Consumer(options)
    first.subscribe([name])
    seen: list[Any] = []

    def eight() -> bool:
        message = first.poll(0.5)
        if message is not None and not message.error():
            seen.append(message)
        return len(seen) == 8

    until(eight, what="8 messages")
    for message in seen:
        first.commit(message, asynchronous=False)
    committed = first.committed([TopicPartition(name, 0), TopicPartition(name, 1)], timeout=DEADLINE_S)
    assert sum(max(0, each.offset) for each in committed) == 8
    assert first.get_watermark_offsets(TopicPartition(name, 0), timeout=DEADLINE_S) == (0, 10)
    first.close()
    second = Consumer(options)
    second.subscribe([name])
    rest: list[bytes] = []

    def twelve() -> bool:
        message = second.poll(0.5)
        if message is not None and not message.error():
            rest.append(message.value())
        return len(rest) == 12

    until(twelve, what="12 messages")
    second.close()
    assert sorted(map(int, [message.value() for message in seen] + rest)) == list(range(20))


@shows("confluent-kafka 2.16", "transactions", embedded="TRANSACTIONAL_ID_AUTHORIZATION_FAILED")
def test_transactions_commit_on_kafka_and_fail_on_the_embedded_log(any_log: Log, fresh: Fresh, outcome: str) -> None:
    name = made(any_log, fresh("transactions"))
    producer = Producer({"bootstrap.servers": any_log.bootstrap, "transactional.id": fresh("t")})
    try:
        producer.init_transactions(20)
    except KafkaException as error:
        found = error.args[0].name() + (", retriable" if error.args[0].retriable() else "")
    else:
        producer.begin_transaction()
        producer.produce(name, b"x", partition=0)
        producer.commit_transaction(20)
        found = "yes" if [message.value() for message in read(any_log, name, 1)] == [b"x"] else "lost"
    assert found == outcome
