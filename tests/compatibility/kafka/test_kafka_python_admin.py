"""Test kafka-python's admin client on both logs: settings, partitions, the cluster, groups and their offsets."""

from collections.abc import Callable
from typing import Any

import pytest
from kafka import KafkaAdminClient, OffsetAndMetadata, TopicPartition
from kafka import errors as kafka_errors
from kafka.admin import AlterConfigOp, ConfigResource, ConfigResourceType, NewPartitions, NewTopic, OffsetSpec

from tests.support.services.group_members import wait_for_partitions
from tests.support.wait import until

from .conftest import Log
from .kafka_python import consuming, filled, group_member, made, values_of
from .matrix import shows

Fresh = Callable[[str], str]


def topic_settings(name: str, configs: dict[str, Any] | None = None) -> ConfigResource:
    """Return the admin client's config resource for a topic."""
    return ConfigResource(ConfigResourceType.TOPIC, name, configs=configs)


def settings_of(admin: KafkaAdminClient, name: str) -> dict[str, str]:
    """Return the settings that the topic overrides."""
    found = admin.describe_configs([topic_settings(name)])["topic"][name]
    return {key: each["value"] for key, each in found.items()}


def wait_for_settings(admin: KafkaAdminClient, name: str, expected: dict[str, str]) -> None:
    """Kafka's controller confirms a change before the broker has learnt of it."""
    until(lambda: settings_of(admin, name) == expected, what=f"the settings {expected}")


@shows("kafka-python 3.0", "admin: settings (set, append, subtract, delete, replace all)")
def test_topic_settings_can_be_altered_and_invalid_values_are_rejected(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh
) -> None:
    name = made(admin, fresh("settings"), retention_ms="1000")
    changes: list[tuple[dict[str, Any], dict[str, str]]] = [
        ({"cleanup.policy": "compact"}, {"cleanup.policy": "compact", "retention.ms": "1000"}),
        (
            {"cleanup.policy": (AlterConfigOp.APPEND, "delete")},
            {"cleanup.policy": "compact,delete", "retention.ms": "1000"},
        ),
        ({"cleanup.policy": (AlterConfigOp.SUBTRACT, "compact")}, {"cleanup.policy": "delete", "retention.ms": "1000"}),
        ({"retention.ms": (AlterConfigOp.DELETE, None)}, {"cleanup.policy": "delete"}),
    ]
    for change, expected in changes:
        assert admin.alter_configs([topic_settings(name, change)])["topic"][name] == "OK"
        wait_for_settings(admin, name, expected)
    refused = admin.alter_configs([topic_settings(name, {"retention.ms": "soon"})])["topic"][name]
    assert refused.startswith("[Error 40]")
    only = topic_settings(name, {"max.message.bytes": "9999"})
    assert admin.alter_configs([only], validate_only=True)["topic"][name] == "OK"
    assert settings_of(admin, name) == {"cleanup.policy": "delete"}
    assert admin.alter_configs([only], incremental=False)["topic"][name] == "OK"
    # The old request replaces all settings; the client fills in those that it finds.
    wait_for_settings(admin, name, {"cleanup.policy": "delete", "max.message.bytes": "9999"})


@shows("kafka-python 3.0", "admin: more partitions, with records before and after")
def test_added_partitions_accept_records_and_existing_records_stay(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh
) -> None:
    name = made(admin, fresh("growing"), 2)
    filled(any_log, name, [3, 2])
    admin.create_partitions({name: NewPartitions(4)}, validate_only=True)
    assert len(admin.describe_topics([name])[0]["partitions"]) == 2
    admin.create_partitions({name: NewPartitions(4)})
    until(lambda: len(admin.describe_topics([name])[0]["partitions"]) == 4, what="the new partitions")
    filled(any_log, name, [1, 0, 2, 1])
    with consuming(any_log, name, auto_offset_reset="earliest") as consumer:
        found = sorted((record.partition, record.offset, record.value) for record in values_of(consumer, 9))
    assert found == [
        (0, 0, b"0"), (0, 1, b"1"), (0, 2, b"2"), (0, 3, b"0"), (1, 0, b"0"), (1, 1, b"1"),
        (2, 0, b"0"), (2, 1, b"1"), (3, 0, b"0"),
    ]  # fmt: skip


@shows("kafka-python 3.0", "admin: describe cluster and node; create topics without making them")
def test_cluster_reports_its_node_controller_and_settings(any_log: Log, admin: KafkaAdminClient, fresh: Fresh) -> None:
    described = admin.describe_cluster()
    (node,) = described["brokers"]
    assert f"{node['host']}:{node['port']}" == any_log.bootstrap
    assert described["controller_id"] == node["broker_id"]
    resource = ConfigResource(ConfigResourceType.BROKER, str(node["broker_id"]))
    settings = admin.describe_configs([resource], config_filter="all")["broker"][str(node["broker_id"])]
    assert settings["auto.create.topics.enable"]["value"] == "false"
    name = fresh("only-checked")
    admin.create_topics([NewTopic(name, 1, 1)], validate_only=True)
    assert name not in admin.list_topics()


@shows("kafka-python 3.0", "admin: group offsets (list, alter, reset, delete), list and delete groups")
def test_group_offsets_can_be_set_reset_and_deleted(any_log: Log, admin: KafkaAdminClient, fresh: Fresh) -> None:
    name, group = made(admin, fresh("offsets"), 2), fresh("group")
    filled(any_log, name, [5, 5])
    first, second = TopicPartition(name, 0), TopicPartition(name, 1)
    given = {first: OffsetAndMetadata(3, "note", -1), second: OffsetAndMetadata(4, "", -1)}
    assert set(admin.alter_group_offsets(group, given).values()) == {kafka_errors.NoError}
    assert admin.list_group_offsets(group)[group] == given
    assert group in [each["group_id"] for each in admin.list_groups()]
    assert admin.reset_group_offsets(group, {first: OffsetSpec.LATEST})[first]["offset"] == 5
    assert admin.delete_group_offsets(group, [second]) == {second: kafka_errors.NoError}
    assert {key: each.offset for key, each in admin.list_group_offsets(group)[group].items()} == {first: 5}
    with pytest.raises(kafka_errors.GroupIdNotFoundError):
        admin.delete_group_offsets(fresh("nobody"), [first])
    member = group_member(any_log, name, group)
    wait_for_partitions(member, 2)
    assert admin.delete_group_offsets(group, [first]) == {first: kafka_errors.GroupSubscribedToTopicError}
    assert set(admin.alter_group_offsets(group, given).values()) == {kafka_errors.UnknownMemberIdError}
    member.close(autocommit=False)
    assert admin.delete_groups([group])[group] == "OK"
    assert admin.list_group_offsets(group)[group] == {}
    assert group not in [each["group_id"] for each in admin.list_groups()]
