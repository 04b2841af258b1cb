"""Test that every unsafe topic setting is reported with the required value and the next step."""

from __future__ import annotations

from dataclasses import replace

import pytest

from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_TABLES
from stream_jobs.kafka_client.topic_checks import (
    TopicDescription,
    find_missing_operation,
    find_topic_problem,
    required_topics,
    safe_config_overrides,
)

WANTED = required_topics(4)
SAFE = {"min.insync.replicas": "2", "unclean.leader.election.enable": "false"}
THREE = TopicDescription(4, 3, {**WANTED[LOG_BATCHES].configs, **SAFE})
ONE = TopicDescription(4, 1, {**WANTED[LOG_BATCHES].configs, "min.insync.replicas": "1"})


def wrong(found: TopicDescription, brokers: int = 3, name: str = LOG_BATCHES) -> str:
    """Return the topic's problem, or "" if it has none."""
    return find_topic_problem(name, WANTED[name], found, brokers) or ""


def test_safe_topics_pass() -> None:
    assert wrong(THREE) == ""
    assert wrong(ONE, brokers=1) == ""
    assert wrong(replace(THREE, partitions=9)) == ""
    assert wrong(TopicDescription(2, 2, {**THREE.configs, "min.insync.replicas": "1"}), brokers=2) == ""


@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("brokers", [3, 5])
def test_too_few_replicas_are_reported(replicas: int, brokers: int) -> None:
    text = wrong(replace(THREE, replicas=replicas), brokers)
    assert f"{LOG_BATCHES} has {replicas} replica" in text
    assert f"{brokers} brokers; 3 are needed" in text
    assert "kafka-reassign-partitions" in text


@pytest.mark.parametrize(
    ("key", "value", "needed"),
    [
        ("cleanup.policy", "compact", "needs delete"),
        ("retention.ms", "604800000", "needs -1"),
        ("retention.bytes", "1000", "needs -1"),
        ("message.timestamp.type", "CreateTime", "needs LogAppendTime"),
        ("max.message.bytes", "1000", "needs 1048588"),
        ("min.insync.replicas", "1", "needs 2, or the loss of one replica"),
        ("min.insync.replicas", "3", "needs 2, less than its 3 replicas"),
        ("unclean.leader.election.enable", "true", "needs false"),
    ],
)
def test_unsafe_settings_are_reported(key: str, value: str, needed: str) -> None:
    text = wrong(replace(THREE, configs={**THREE.configs, key: value}))
    assert f"log topic {LOG_BATCHES} has {key}={value}, Edgewater {needed}" in text
    assert "kafka-configs --alter" in text


def test_setting_missing_from_the_description_is_an_error() -> None:
    for key in THREE.configs:
        left = {name: value for name, value in THREE.configs.items() if name != key}
        assert key in wrong(replace(THREE, configs=left))


def test_single_replica_requires_min_in_sync_of_one() -> None:
    assert "needs 1" in wrong(replace(ONE, configs={**ONE.configs, "min.insync.replicas": "2"}), brokers=1)


def test_shard_table_topic_must_have_one_partition() -> None:
    assert "must have one" in wrong(replace(THREE, partitions=2), name=LOG_TABLES)


def test_max_message_bytes_is_a_minimum_and_higher_for_checkpoints() -> None:
    larger = replace(THREE, configs={**THREE.configs, "max.message.bytes": "99999999"})
    assert wrong(larger) == wrong(larger, name=LOG_CHECKPOINTS) == ""
    assert "max.message.bytes" in wrong(THREE, name=LOG_CHECKPOINTS)


@pytest.mark.parametrize(
    ("replicas", "defaults", "chosen"),
    [
        (3, SAFE, {}),
        (3, {}, SAFE),
        (3, {**SAFE, "min.insync.replicas": "1"}, {"min.insync.replicas": "2"}),
        (3, {**SAFE, "min.insync.replicas": "3"}, {"min.insync.replicas": "2"}),
        (5, {**SAFE, "min.insync.replicas": "3"}, {}),
        (
            3,
            {**SAFE, "unclean.leader.election.enable": "true"},
            {"unclean.leader.election.enable": "false"},
        ),
    ],
)
def test_new_topics_override_only_unsafe_defaults(
    replicas: int, defaults: dict[str, str], chosen: dict[str, str]
) -> None:
    assert safe_config_overrides(replicas, defaults) == chosen


def test_missing_operation_is_found_unless_the_log_has_no_acls() -> None:
    assert find_missing_operation(("Read", "DescribeConfigs"), ()) is None
    assert find_missing_operation(("Read", "DescribeConfigs"), ("READ", "DESCRIBE_CONFIGS")) is None
    assert find_missing_operation(("Read", "Write"), ("READ", "DESCRIBE")) == "Write"
    assert find_missing_operation(("Read",), ("ALL",)) is None
