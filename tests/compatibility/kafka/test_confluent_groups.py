"""Test librdkafka's groups on both logs: cooperative and static members, the new group protocol, and group admin."""

import time
from collections.abc import Callable
from typing import Any

from confluent_kafka import (
    Consumer,
    ConsumerGroupState,
    ConsumerGroupTopicPartitions,
    KafkaError,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    OffsetSpec,
)

from tests.support.wait import DEADLINE_S, until

from .conftest import Log
from .matrix import shows

Fresh = Callable[[str], str]
PARTITIONS = 4
PATIENCE_S = 3.0


def made(log: Log, name: str) -> str:
    """Create a topic with several partitions."""
    admin = AdminClient({"bootstrap.servers": log.bootstrap})
    admin.create_topics([NewTopic(name, PARTITIONS, 1)])[name].result(DEADLINE_S)
    until(lambda: len(admin.list_topics(name, timeout=DEADLINE_S).topics[name].partitions) == PARTITIONS)
    return name


def member(log: Log, topic: str, group: str, events: list[tuple[str, list[int]]], **options: Any) -> Consumer:
    """Create a group member that records its assignments and revocations. Underscores in options stand for dots."""
    settings = {
        "bootstrap.servers": log.bootstrap, "group.id": group, "auto.offset.reset": "earliest",
        **{key.replace("_", "."): value for key, value in options.items()},
    }  # fmt: skip
    consumer = Consumer(settings)
    consumer.subscribe(
        [topic],
        on_assign=lambda _, partitions: events.append(("got", sorted(each.partition for each in partitions))),
        on_revoke=lambda _, partitions: events.append(("gave", sorted(each.partition for each in partitions))),
    )
    return consumer


def have(consumers: list[Consumer], count: int) -> bool:
    """Poll each member once, and return whether each has this many partitions."""
    for consumer in consumers:
        consumer.poll(0.05)
    return all(len(consumer.assignment()) == count for consumer in consumers)


@shows("confluent-kafka 2.16", "cooperative-sticky group")
def test_cooperative_rebalance_revokes_only_the_moved_partitions(any_log: Log, fresh: Fresh) -> None:
    name, group = made(any_log, fresh("cooperative")), fresh("group")
    options = {
        "partition_assignment_strategy": "cooperative-sticky", "session_timeout_ms": 6000, "heartbeat_interval_ms": 300,
    }  # fmt: skip
    events: list[tuple[str, list[int]]] = []
    first = member(any_log, name, group, events, **options)
    until(lambda: have([first], 4), what="all partitions")
    second = member(any_log, name, group, [], **options)
    until(lambda: have([first, second], 2), what="two partitions each")
    given_up = [partition for event, partitions in events if event == "gave" for partition in partitions]
    kept = {each.partition for each in first.assignment()}
    assert len(given_up) == 2
    assert not kept & set(given_up)
    for consumer in (first, second):
        consumer.close()


@shows("confluent-kafka 2.16", "static membership: back without a rebalance, a second one fences the first")
def test_static_member_takes_over_at_once_and_fences_its_predecessor(any_log: Log, fresh: Fresh) -> None:
    name, group = made(any_log, fresh("static")), fresh("group")
    options = {"group_instance_id": "one", "session_timeout_ms": 6000, "heartbeat_interval_ms": 300}
    first = member(any_log, name, group, [], **options)
    until(lambda: have([first], 4), what="all partitions")
    second = member(any_log, name, group, [], **options)
    until(lambda: have([second], 4), what="all partitions again")

    def fenced() -> bool:
        message = first.poll(0.1)
        error = message.error() if message is not None else None
        return error is not None and error.code() == KafkaError._FATAL

    until(fenced, what="a fatal error")
    for consumer in (second, first):
        consumer.close()


@shows("confluent-kafka 2.16", "group.protocol=consumer (KIP-848)", embedded="no partitions: use classic")
def test_new_group_protocol_works_only_on_kafka(any_log: Log, fresh: Fresh, outcome: str) -> None:
    """A log that lacks the request is never asked, and librdkafka waits without an error."""
    name, group = made(any_log, fresh("newer")), fresh("group")
    consumer = member(any_log, name, group, [], group_protocol="consumer")
    until_s = time.monotonic() + (PATIENCE_S if any_log.kind == "embedded" else DEADLINE_S)
    while time.monotonic() < until_s and not have([consumer], 4):
        pass
    found = {4: "yes", 0: "no partitions: use classic"}[len(consumer.assignment())]
    consumer.close()
    assert found == outcome


@shows("confluent-kafka 2.16", "admin: groups and their offsets, settings, offsets of partitions")
def test_admin_client_manages_groups_offsets_and_settings(any_log: Log, fresh: Fresh) -> None:
    name, group = made(any_log, fresh("admin")), fresh("group")
    producer = Producer({"bootstrap.servers": any_log.bootstrap})
    for number in range(10):
        producer.produce(name, b"%d" % number, partition=0)
    assert producer.flush(DEADLINE_S) == 0
    admin, partition = AdminClient({"bootstrap.servers": any_log.bootstrap}), TopicPartition(name, 0)
    wanted = ConsumerGroupTopicPartitions(group, [TopicPartition(name, 0, 7)])
    admin.alter_consumer_group_offsets([wanted])[group].result(DEADLINE_S)
    listed = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result(DEADLINE_S)
    assert [(each.partition, each.offset) for each in listed.topic_partitions] == [(0, 7)]
    consumer = member(any_log, name, group, [])
    until(lambda: have([consumer], 4), what="all partitions")
    described = admin.describe_consumer_groups([group])[group].result(DEADLINE_S)
    assert (described.state, len(described.members)) == (ConsumerGroupState.STABLE, 1)
    consumer.close()
    assert group in [each.group_id for each in admin.list_consumer_groups().result(DEADLINE_S).valid]
    for spec, offset in ((OffsetSpec.earliest(), 0), (OffsetSpec.latest(), 10)):
        assert admin.list_offsets({partition: spec})[partition].result(DEADLINE_S).offset == offset
    change = ConfigEntry("retention.ms", "1234", incremental_operation=AlterConfigOpType.SET)
    for future in admin.incremental_alter_configs(
        [ConfigResource("topic", name, incremental_configs=[change])]
    ).values():
        future.result(DEADLINE_S)

    def read_retention() -> str:
        (settings,) = admin.describe_configs([ConfigResource("topic", name)]).values()
        return settings.result(DEADLINE_S)["retention.ms"].value

    # Kafka's controller confirms a change before the broker has learnt of it.
    until(lambda: read_retention() == "1234", what="the new retention")
    admin.delete_consumer_groups([group])[group].result(DEADLINE_S)
