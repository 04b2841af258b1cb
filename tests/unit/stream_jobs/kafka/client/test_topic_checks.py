"""Test that every unsafe topic setting is reported with the required value and the next step."""

import functools
from dataclasses import replace

import pytest

from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_TABLES
from stream_jobs.kafka.client.topic_checks import (
    TopicDescription,
    find_missing_operation,
    find_topic_problem,
    find_unaccepted_settings,
    list_unreported_settings,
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


@pytest.mark.parametrize("key", THREE.configs)
def test_unreported_setting_is_refused_until_that_setting_is_accepted(key: str) -> None:
    topic = replace(THREE, configs={name: value for name, value in THREE.configs.items() if name != key})
    unreported = list_unreported_settings(WANTED[LOG_BATCHES], topic)
    assert unreported == {key: THREE.configs[key]}
    assert wrong(topic) == ""
    refusal = functools.partial(find_unaccepted_settings, LOG_BATCHES, unreported, may_read_settings=True)
    assert f'{key}={THREE.configs[key]}, and set [kafka_client] accept_unreported_settings = "{key}"' in refusal([])
    assert key in refusal(["other"])
    assert refusal([key]) is refusal(["all"]) is None


def test_reported_unsafe_setting_is_found_beside_unreported_ones() -> None:
    for key, value in {"retention.ms": "1000", "unclean.leader.election.enable": "true"}.items():
        assert f"{key}={value}" in wrong(replace(THREE, configs={key: value}))


def test_replication_settings_need_not_be_reported_for_a_single_replica() -> None:
    assert list_unreported_settings(WANTED[LOG_BATCHES], replace(ONE, configs=WANTED[LOG_BATCHES].configs)) == {}


@pytest.mark.parametrize(("cap", "topic_cap"), [(8_000_000, 8_388_608), (1_000_000, 1_000_000)])
def test_topics_of_a_service_with_a_message_cap_pass_with_a_cap_that_fits(cap: int, topic_cap: int) -> None:
    topic = replace(THREE, partitions=1, configs={**THREE.configs, "max.message.bytes": str(topic_cap)})
    assert [find_topic_problem(name, spec, topic, 3) for name, spec in required_topics(1, cap).items()] == [None] * 4
    too_high = required_topics(1, topic_cap + 1)[LOG_CHECKPOINTS]
    assert f"message_bytes_max = {topic_cap}" in find_topic_problem(LOG_CHECKPOINTS, too_high, topic, 3)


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
        (3, {"cleanup.policy": "delete"}, {}),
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
