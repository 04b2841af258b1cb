"""Helpers for the conformance tests that use kafka-python's clients."""

import contextlib
from collections.abc import Iterator
from typing import Any

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer
from kafka.admin import NewTopic

from tests.support.services.group_members import GroupConsumer
from tests.support.wait import DEADLINE_S, until

from .conftest import Log


@contextlib.contextmanager
def producing(log: Log, **options: Any) -> Iterator[KafkaProducer]:
    """Create a producer, with acks=all by default."""
    producer = KafkaProducer(**{"bootstrap_servers": log.bootstrap, "acks": "all", **options})
    try:
        yield producer
    finally:
        producer.close(timeout=5)


@contextlib.contextmanager
def consuming(log: Log, *topics: str, **options: Any) -> Iterator[KafkaConsumer]:
    """Create a consumer."""
    consumer = KafkaConsumer(*topics, bootstrap_servers=log.bootstrap, **options)
    try:
        yield consumer
    finally:
        consumer.close()


def made(admin: KafkaAdminClient, name: str, partitions: int = 1, **configs: str) -> str:
    """Create a topic and wait until it is visible. Underscores in the names of settings stand for dots."""
    topic_configs = {key.replace("_", "."): value for key, value in configs.items()}
    admin.create_topics([NewTopic(name, partitions, 1, topic_configs=topic_configs)])
    admin.wait_for_topics([name], timeout_ms=DEADLINE_S * 1000)
    return name


def filled(log: Log, topic: str, counts: list[int]) -> None:
    """Send this many records (b"0", b"1" and so on) to each partition."""
    with producing(log) as producer:
        sent = [producer.send(topic, b"%d" % i, partition=p) for p, count in enumerate(counts) for i in range(count)]
        for future in sent:
            future.get(20)


def values_of(consumer: KafkaConsumer, count: int) -> list[Any]:
    """Return the next `count` records."""
    found: list[Any] = []

    def enough() -> bool:
        for records in consumer.poll(200).values():
            found.extend(records)
        return len(found) >= count

    until(enough, what=f"{count} records")
    return found


def group_member(log: Log, topic: str, group: str, **options: Any) -> KafkaConsumer:
    """Create a group member that loads the topic's metadata before it joins.

    A kafka-python 3.0 leader without that metadata assigns nothing, and may not refresh it until it is stale.
    """
    defaults = {
        "bootstrap_servers": log.bootstrap, "group_id": group, "auto_offset_reset": "earliest",
        "session_timeout_ms": 30_000, "heartbeat_interval_ms": 500, "metadata_max_age_ms": 1_000,
    }  # fmt: skip
    consumer = GroupConsumer(**{**defaults, **options})
    until(lambda: consumer.partitions_for_topic(topic), what="the topic's metadata")
    consumer.subscribe([topic])
    return consumer
