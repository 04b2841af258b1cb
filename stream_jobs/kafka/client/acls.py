"""The Kafka ACLs that give each service only the access that it needs. Principals are certificate common names.

Kafka's operations are too coarse in two places. Permission to delete records also allows deleting the topic, so the
nodes that Edgewater starts forbid that for everyone (`delete.topic.enable=false`). And a worker may describe all
groups, because it deletes only records that every group has consumed, and Kafka hides the groups that it may not
describe.

Granting is idempotent and leaves ACLs that users have added in place, including denials. All entries, about eighty, are
sent in one request.
"""

import contextlib
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from edgewater.errors import StopError
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_STATUS, LOG_TABLES
from stream_jobs.kafka.connection import KafkaConnection

from .connecting import create_client
from .kafka_python import (
    ACL,
    ACLOperation,
    ACLPermissionType,
    ACLResourcePatternType,
    KafkaAdminClient,
    ResourcePattern,
    ResourceType,
    translating_errors,
)
from .status_topic import STATUS_OPERATIONS
from .topic_checks import READER_OPERATIONS, WRITER_OPERATIONS

ADMIN_OPERATIONS = ("Create", "Alter")
"""These are not needed if the topics exist."""
SUPER_USERS = ("service:log", "service:operator")
"""The principals of the Kafka nodes and of operators."""
BRIDGE_GROUP = "edgewater-bridges"
"""The consumer group in which bridges divide the shards among themselves."""
ALARMS_GROUP = "edgewater.alarms"
"""The group in which alarm services choose their owner. `edgewater-alarms` would be that of a job called `alarms`."""
MAPPINGS_GROUP = "edgewater-mapping-services.owners"
"""The group in which mapping services elect an owner for each mapping. No mapping's name has a dot."""


def get_consumer_group(job: str) -> str:
    """Return the name of the consumer group that a job's workers share."""
    return f"edgewater-{job}"


WORKER_GROUP = get_consumer_group("readings")
"""The group of the default job, whose own module would load PyArrow."""


class KafkaAclRule(NamedTuple):
    """Allows `service` an `operation` on the TOPIC or GROUP (`kind`) called `name`, or denies it if not `allowed`.

    With `prefix`, the rule applies to all names that start with `name`.
    """

    service: str
    operation: str
    kind: str
    name: str
    prefix: bool = False
    allowed: bool = True


def _topic_rules(service: str, needed: Mapping[str, tuple[str, ...]]) -> Iterator[KafkaAclRule]:
    for topic, operations in needed.items():
        for operation in operations:
            yield KafkaAclRule(service, operation, "TOPIC", topic)


def list_acl_rules() -> list[KafkaAclRule]:
    """Return the ACL rules of all services."""
    rules: list[KafkaAclRule] = []
    for service in ("service:bridge", "service:mapping"):
        rules += _topic_rules(service, WRITER_OPERATIONS)
        # The first service to start creates the topics, and adds checkpoint partitions to match the batch partitions.
        rules += _topic_rules(
            service, dict.fromkeys(WRITER_OPERATIONS, ("Create",)) | {LOG_CHECKPOINTS: ("Create", "Alter")}
        )
    rules.append(KafkaAclRule("service:bridge", "Read", "GROUP", BRIDGE_GROUP))
    rules.append(KafkaAclRule("service:mapping", "Read", "GROUP", "edgewater-mapping-", prefix=True))
    rules += _topic_rules("service:alarms", {LOG_SHARDS: ("Describe", "Read")})
    rules.append(KafkaAclRule("service:alarms", "Read", "GROUP", ALARMS_GROUP))
    rules += _topic_rules("service:worker", READER_OPERATIONS)
    # A worker deletes the records that every job and group has consumed and that the bridges' checkpoints cover.
    rules += _topic_rules("service:worker", {LOG_BATCHES: ("Delete",), LOG_CHECKPOINTS: ("Describe", "Read")})
    rules += [
        KafkaAclRule("service:worker", "Describe", "GROUP", "*"),
        KafkaAclRule("service:worker", "Read", "GROUP", "edgewater-", prefix=True),
        KafkaAclRule("service:worker", "Read", "GROUP", BRIDGE_GROUP, allowed=False),
        KafkaAclRule("service:worker", "Read", "GROUP", MAPPINGS_GROUP, allowed=False),
    ]
    for service, operations in STATUS_OPERATIONS.items():
        rules += _topic_rules(f"service:{service}", {LOG_STATUS: operations})
    assert {rule.name for rule in rules if rule.kind == "TOPIC"} == {
        LOG_BATCHES,
        LOG_CHECKPOINTS,
        LOG_SHARDS,
        LOG_STATUS,
        LOG_TABLES,
    }
    return rules


def create_acls(bootstrap_servers: str, identity: str) -> None:
    """Create the ACLs of all services. `identity` must belong to one of SUPER_USERS.

    Raise RetryError if the log is unavailable, and StopError if it rejects the request.
    """
    admin = create_client(KafkaAdminClient, KafkaConnection(bootstrap_servers=bootstrap_servers, identity=identity))
    with contextlib.closing(admin), translating_errors("creating the services' ACLs"):
        failed = admin.create_acls([_to_kafka_acl(rule) for rule in list_acl_rules()])["failed"]
    if failed:
        raise StopError(f"the services' ACLs could not be created: {failed[0].__name__}; see the nodes' logs")


def _to_kafka_acl(rule: KafkaAclRule) -> ACL:
    patterns = ACLResourcePatternType
    permissions = ACLPermissionType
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
