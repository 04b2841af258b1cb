"""Test that the Kafka ACLs give each service what it needs, and nothing more."""

import re
from pathlib import Path

import pytest

from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_STATUS, LOG_TABLES
from edgewater_server.brokers.kafka.server_properties import KafkaNode, tls_properties
from stream_jobs.kafka.client.acls import list_acl_rules


def granted(service: str) -> set[tuple[str, str]]:
    """Return the (operation, topic or group) pairs that a service is allowed, apart from the status topic."""
    rules = [right for right in list_acl_rules() if right.service == service and right.allowed]
    return {(right.operation, right.name) for right in rules if right.name != LOG_STATUS}


def test_services_that_carry_no_rows_may_use_only_the_status_topic_and_their_group() -> None:
    rules = [right for right in list_acl_rules() if right.name == LOG_STATUS]
    assert {right.operation for right in rules} == {"Describe", "Create", "Read", "Write"}
    readers = {right.service.removeprefix("service:") for right in rules if right.operation == "Read"}
    assert readers == {"alarms", "bridge", "console", "mapping"}
    assert not any(granted(f"service:{role}") for role in ("console", "controller", "gateway", "mqtt"))
    assert granted("service:alarms") == {("Describe", LOG_SHARDS), ("Read", LOG_SHARDS), ("Read", "edgewater.alarms")}


def test_worker_may_read_and_trim_but_not_write() -> None:
    assert {operation for operation, _ in granted("service:worker")} == {
        "Describe",
        "DescribeConfigs",
        "Read",
        "Delete",
    }
    assert {name for operation, name in granted("service:worker") if operation == "Delete"} == {LOG_BATCHES}


def test_bridge_may_delete_checkpoints_but_not_batches() -> None:
    found = granted("service:bridge")
    assert {name for operation, name in found if operation == "Write"} == {LOG_BATCHES, LOG_TABLES, LOG_CHECKPOINTS}
    assert {name for operation, name in found if operation == "Delete"} == {LOG_CHECKPOINTS}
    assert {name for operation, name in found if operation == "Create"} >= {LOG_SHARDS, LOG_BATCHES}


def test_only_bridges_may_join_their_group() -> None:
    assert [right.service for right in list_acl_rules() if right.name == "edgewater-bridges" and right.allowed] == [
        "service:bridge"
    ]
    assert [(right.service, right.name) for right in list_acl_rules() if not right.allowed] == [
        ("service:worker", "edgewater-bridges"),
        ("service:worker", "edgewater-mapping-services.owners"),
    ]


@pytest.mark.parametrize(
    ("subject", "principal"),
    [
        ("CN=service:bridge", "service:bridge"),
        ("CN=pump-7,O=plant", "pump-7"),
        ("O=x\\,CN=service:operator,CN=pump", None),
        ("CN=service:operator+OU=x", None),
        ("O=CN=service:operator", None),
    ],
)
def test_principal_is_taken_only_from_the_common_name(subject: str, principal: str | None) -> None:
    found = tls_properties(KafkaNode(number=1, port=1, controller_port=2), "h", Path("i"), Path("a"), ["service:log"])
    rule = found["ssl.principal.mapping.rules"].removeprefix("RULE:").partition("/")[0]
    match = re.fullmatch(rule, subject)
    assert (match.group(1) if match else None) == principal
