"""What each service may do in the log, and nothing else: Kafka's access list, by the common names of certificates.

Kafka's operations are coarser than needed in two places. Whoever may delete a topic's records may delete the topic, so
the starter's nodes refuse that to everybody (`delete.topic.enable=false`). And a worker may see all groups: it deletes
records that every group has had, and is told nothing of groups that it may not see.

**Delivery**: repeatable; what people have added stays, also a refusal. **Bounds**: some fifty entries, one request.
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
"""The nodes, and people."""
BRIDGES = "edgewater-bridges"
"""The group in which bridges share the shards."""


class Right(NamedTuple):
    """`service` may (or, without `allowed`, may not) do `operation` with the `kind` (TOPIC or GROUP) called `name`;
    `prefix`: with all whose names begin so."""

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
    """All of them."""
    found: list[Right] = []
    for service in ("service:bridge", "service:mapping"):
        found += _topics(service, WRITER)
        # Whoever comes first makes the topics, and gives the checkpoints as many partitions as the batches have.
        found += _topics(service, dict.fromkeys(WRITER, ("Create",)) | {LOG_CHECKPOINTS: ("Create", "Alter")})
    found.append(Right("service:bridge", "Read", "GROUP", BRIDGES))
    found.append(Right("service:mapping", "Read", "GROUP", "edgewater-mapping-", prefix=True))
    found += _topics("service:worker", READER)
    # To trim: what every job and group has had, and the bridges' checkpoints cover.
    found += _topics("service:worker", {LOG_BATCHES: ("Delete",), LOG_CHECKPOINTS: ("Describe", "Read")})
    found += [
        Right("service:worker", "Describe", "GROUP", "*"),
        Right("service:worker", "Read", "GROUP", "edgewater-", prefix=True),
        Right("service:worker", "Read", "GROUP", BRIDGES, allowed=False),
    ]
    assert {right.name for right in found if right.kind == "TOPIC"} == {
        LOG_BATCHES,
        LOG_CHECKPOINTS,
        LOG_SHARDS,
        LOG_TABLES,
    }
    return found


def grant(bootstrap_servers: str, identity: str) -> None:
    """Enter `rights()`; `identity` is one of SUPER_USERS. RetryError, StopError: as the log's."""
    admin = connected(KafkaAdminClient, identity=identity, bootstrap_servers=bootstrap_servers)
    with contextlib.closing(admin), mapped("entering the services' rights"):
        failed = admin.create_acls([_entry(right) for right in rights()])["failed"]
    if failed:
        raise StopError(f"the services' rights could not be entered: {failed[0].__name__}; see the nodes' logs")


def _entry(right: Right) -> ACL:
    patterns, permissions = ACLResourcePatternType, ACLPermissionType
    operation = {"DescribeConfigs": "DESCRIBE_CONFIGS"}.get(right.operation, right.operation.upper())
    return ACL(
        principal=f"User:{right.service}",
        host="*",
        operation=ACLOperation[operation],
        permission_type=permissions.ALLOW if right.allowed else permissions.DENY,
        resource_pattern=ResourcePattern(
            ResourceType[right.kind], right.name, patterns.PREFIXED if right.prefix else patterns.LITERAL
        ),
    )
