"""The Kafka ACLs that give each service only the access that it needs. Principals are certificate common names.

Kafka's operations are too coarse in two places. Permission to delete records also allows deleting the topic, so the
nodes that Edgewater starts forbid that for everyone (`delete.topic.enable=false`). And a worker may describe all
groups, because it deletes only records that every group has consumed, and Kafka hides the groups that it may not
describe.

Granting is idempotent and leaves ACLs that users have added in place, including denials. All entries, about fifty, are
sent in one request.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from edgewater.errors import StopError
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_TABLES

from .kafka_python import (
    ACL,
    ACLOperation,
    ACLPermissionType,
    ACLResourcePatternType,
    KafkaAdminClient,
    ResourcePattern,
    ResourceType,
    connected,
    mapped,
)
from .topic_checks import READER, WRITER

__all__ = ["BRIDGES", "SUPER_USERS", "Right", "grant", "rights"]

SUPER_USERS = ("service:log", "service:operator")
"""The principals of the Kafka nodes and of operators."""
BRIDGES = "edgewater-bridges"
"""The consumer group in which bridges divide the shards among themselves."""


class Right(NamedTuple):
    """Allows `service` an `operation` on the TOPIC or GROUP (`kind`) called `name`, or denies it if not `allowed`.

    With `prefix`, the rule applies to all names that start with `name`.
    """

    service: str
    operation: str
    kind: str
    name: str
    prefix: bool = False
    allowed: bool = True


def _topics(service: str, needed: Mapping[str, tuple[str, ...]]) -> Iterator[Right]:
    for topic, operations in needed.items():
        for operation in operations:
            yield Right(service, operation, "TOPIC", topic)


def rights() -> list[Right]:
    """Return the ACL rules of all services."""
    rules: list[Right] = []
    for service in ("service:bridge", "service:mapping"):
        rules += _topics(service, WRITER)
        # The first service to start creates the topics, and adds checkpoint partitions to match the batch partitions.
        rules += _topics(service, dict.fromkeys(WRITER, ("Create",)) | {LOG_CHECKPOINTS: ("Create", "Alter")})
    rules.append(Right("service:bridge", "Read", "GROUP", BRIDGES))
    rules.append(Right("service:mapping", "Read", "GROUP", "edgewater-mapping-", prefix=True))
    rules += _topics("service:worker", READER)
    # A worker deletes the records that every job and group has consumed and that the bridges' checkpoints cover.
    rules += _topics("service:worker", {LOG_BATCHES: ("Delete",), LOG_CHECKPOINTS: ("Describe", "Read")})
    rules += [
        Right("service:worker", "Describe", "GROUP", "*"),
        Right("service:worker", "Read", "GROUP", "edgewater-", prefix=True),
        Right("service:worker", "Read", "GROUP", BRIDGES, allowed=False),
    ]
    assert {rule.name for rule in rules if rule.kind == "TOPIC"} == {
        LOG_BATCHES,
        LOG_CHECKPOINTS,
        LOG_SHARDS,
        LOG_TABLES,
    }
    return rules


def grant(bootstrap_servers: str, identity: str) -> None:
    """Create the ACLs of all services. `identity` must belong to one of SUPER_USERS.

    Raise RetryError if the log is unavailable, and StopError if it rejects the request.
    """
    admin = connected(KafkaAdminClient, identity=identity, bootstrap_servers=bootstrap_servers)
    with contextlib.closing(admin), mapped("creating the services' ACLs"):
        failed = admin.create_acls([_entry(rule) for rule in rights()])["failed"]
    if failed:
        raise StopError(f"the services' ACLs could not be created: {failed[0].__name__}; see the nodes' logs")


def _entry(rule: Right) -> ACL:
    patterns, permissions = ACLResourcePatternType, ACLPermissionType
    operation = {"DescribeConfigs": "DESCRIBE_CONFIGS"}.get(rule.operation, rule.operation.upper())
    return ACL(
        principal=f"User:{rule.service}",
        host="*",
        operation=ACLOperation[operation],
        permission_type=permissions.ALLOW if rule.allowed else permissions.DENY,
        resource_pattern=ResourcePattern(
            ResourceType[rule.kind], rule.name, patterns.PREFIXED if rule.prefix else patterns.LITERAL
        ),
    )
