"""Define the settings, replicas and permissions that the log's topics need, and check a topic against them. No I/O.

`find_topic_problem()` describes the first violation with the actual value, the required value and the next step.

Guarantees: if the log has three or more nodes, an acknowledged record survives the loss of one. That requires three
replicas, two of them in sync for each append, and no unclean leader election.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from edgewater.limits import LOG_RECORD_BYTES_MAX
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_TABLES
from edgewater.text.plurals import count_of
from stream_jobs.kafka.connection import ALL_SETTINGS, FRAME_BYTES, KafkaConnection

REPLICAS = 3
"""The number of replicas of each partition, provided that the log has that many nodes."""
IN_SYNC_MIN = 2
_DATA_MESSAGE_BYTES_MAX = 1_048_588
"""The maximum size of a record batch including its overhead. This is Apache Kafka's default."""
_CAP_MIN = LOG_RECORD_BYTES_MAX + FRAME_BYTES
_IN_SYNC = "min.insync.replicas"
_UNCLEAN = "unclean.leader.election.enable"

WRITER_OPERATIONS: Mapping[str, tuple[str, ...]] = {
    LOG_BATCHES: ("Describe", "DescribeConfigs", "Read", "Write"),
    LOG_TABLES: ("Describe", "DescribeConfigs", "Read", "Write"),
    LOG_CHECKPOINTS: ("Describe", "DescribeConfigs", "Read", "Write", "Delete"),
    LOG_SHARDS: ("Describe", "DescribeConfigs", "Read"),
}
"""The operations that a bridge needs on each topic, as kafka-acls names them. It deletes old checkpoints."""
READER_OPERATIONS: Mapping[str, tuple[str, ...]] = {
    LOG_BATCHES: ("Describe", "DescribeConfigs", "Read"),
    LOG_TABLES: ("Describe", "DescribeConfigs", "Read"),
}
"""The operations that a worker needs on each topic."""


@dataclass(frozen=True)
class TopicSpec:
    """The settings of a new topic. An existing topic may have more partitions, except for the shard tables."""

    partitions: int
    configs: Mapping[str, str]


@dataclass(frozen=True)
class TopicDescription:
    """An existing topic. `replicas` is the lowest replica count of any of its partitions."""

    partitions: int
    replicas: int
    configs: Mapping[str, str]


def required_topics(
    partitions: int, message_bytes_max: int = KafkaConnection.message_bytes_max
) -> dict[str, TopicSpec]:
    """Return the specification of each topic, by name."""
    forever = {
        # Compaction would remove records, and retention could remove some that are not in the lake yet. Workers trim
        # the log instead.
        "cleanup.policy": "delete",
        "retention.ms": "-1",
        "retention.bytes": "-1",
        # Producer sessions expire by the log's clock, which is the same for every reader. Device clocks may be wrong.
        "message.timestamp.type": "LogAppendTime",
        "max.message.bytes": str(min(_DATA_MESSAGE_BYTES_MAX, message_bytes_max)),
    }
    checkpoints = {**forever, "max.message.bytes": str(message_bytes_max)}
    return {
        LOG_BATCHES: TopicSpec(partitions, forever),
        LOG_TABLES: TopicSpec(1, forever),
        LOG_CHECKPOINTS: TopicSpec(partitions, checkpoints),
        LOG_SHARDS: TopicSpec(1, forever),
    }


def safe_config_overrides(replicas: int, defaults: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that a new topic must override, because `defaults` lose records or block writes if a node
    fails.

    If `defaults` is empty, they are unknown. If it only lacks a setting, the service does not have that setting.
    """
    defaults = defaults or {_IN_SYNC: "1", _UNCLEAN: "true"}
    overrides: dict[str, str] = {}
    if _IN_SYNC in defaults and not IN_SYNC_MIN <= int(defaults[_IN_SYNC]) < replicas:
        overrides[_IN_SYNC] = str(IN_SYNC_MIN)
    if defaults.get(_UNCLEAN, "false").lower() != "false":
        overrides[_UNCLEAN] = "false"
    return overrides


def find_topic_problem(name: str, spec: TopicSpec, actual: TopicDescription, brokers: int) -> str | None:
    """Return an error message for an existing topic in a cluster with this many `brokers`, or None if it is safe.

    Only the settings that the log reports are checked; see `list_unreported_settings()` for the others.
    """
    if name == LOG_TABLES and actual.partitions != 1:
        return f"log topic {name} has {actual.partitions} partitions; it must have one, which orders the tables"
    if brokers >= REPLICAS and actual.replicas < REPLICAS:
        return (
            f"log topic {name} has {count_of(actual.replicas, 'replica')} and the log has "
            f"{brokers} brokers; {REPLICAS} are needed, or the loss of a broker loses records: add replicas with "
            "kafka-reassign-partitions"
        )
    for key, value in spec.configs.items():
        actual_value = actual.configs.get(key)
        if actual_value is None:
            continue
        if key != "max.message.bytes" and actual_value != value:
            return _format_config_problem(name, key, actual_value, value)
        if key == "max.message.bytes" and int(actual_value) < int(value):
            advice = f", or set [kafka_client] message_bytes_max = {actual_value}"
            return _format_config_problem(name, key, actual_value, value) + advice * (int(actual_value) >= _CAP_MIN)
    return _find_replication_problem(name, actual)


def _find_replication_problem(name: str, actual: TopicDescription) -> str | None:
    if _IN_SYNC in actual.configs and (problem := _find_in_sync_problem(name, actual)):
        return problem
    if actual.replicas > 1 and actual.configs.get(_UNCLEAN, "false").lower() != "false":
        return _format_config_problem(name, _UNCLEAN, actual.configs[_UNCLEAN], "false, or an election loses records")
    return None


def _find_in_sync_problem(name: str, actual: TopicDescription) -> str | None:
    in_sync = int(actual.configs[_IN_SYNC])
    if actual.replicas <= 1:
        return None if in_sync == 1 else _format_config_problem(name, _IN_SYNC, str(in_sync), "1, it has one replica")
    if in_sync >= actual.replicas:
        reason = f"less than its {actual.replicas} replicas, or the loss of any stops writes"
        return _format_config_problem(name, _IN_SYNC, str(in_sync), f"{max(1, actual.replicas - 1)}, {reason}")
    if actual.replicas >= REPLICAS and in_sync < IN_SYNC_MIN:
        return _format_config_problem(
            name, _IN_SYNC, str(in_sync), f"{IN_SYNC_MIN}, or the loss of one replica loses records"
        )
    return None


def list_unreported_settings(spec: TopicSpec, actual: TopicDescription) -> dict[str, str]:
    """Return the required value of each setting that matters for this topic and that the log does not report."""
    required = dict(spec.configs)
    if actual.replicas > 1:
        required |= {_IN_SYNC: str(min(IN_SYNC_MIN, actual.replicas - 1)), _UNCLEAN: "false"}
    return {key: value for key, value in required.items() if key not in actual.configs}


def find_unaccepted_settings(
    name: str, unreported: Mapping[str, str], accepted: Collection[str], *, may_read_settings: bool
) -> str | None:
    """Return an error message if the user has not accepted all of a topic's `unreported` settings, or else None."""
    if ALL_SETTINGS in accepted or not (missing := [key for key in unreported if key not in accepted]):
        return None
    required = ", ".join(f"{key}={unreported[key]}" for key in missing)
    consent = f'set [kafka_client] accept_unreported_settings = "{",".join(sorted({*accepted, *missing}))}"'
    if not may_read_settings:
        return f"{format_not_authorized(name, 'DescribeConfigs')}; or make sure that it has {required}, and {consent}"
    return (
        f"log topic {name}: the log does not report settings that Edgewater relies on to lose no records; make sure "
        f"that it behaves as with {required}, and {consent}"
    )


def _format_config_problem(name: str, key: str, actual: str, required: str) -> str:
    return f"log topic {name} has {key}={actual}, Edgewater needs {required}; use kafka-configs --alter"


def find_missing_operation(required: Collection[str], authorized: Collection[str]) -> str | None:
    """Return the first required operation that is not among the authorized ones (such as `DESCRIBE_CONFIGS`), or None.

    A log without ACLs reports no operations, which counts as full access.
    """
    names = {operation.replace("_", "").lower() for operation in authorized}
    if not names or "all" in names:
        return None
    return next((operation for operation in required if operation.lower() not in names), None)


def format_not_authorized(name: str, operation: str) -> str:
    """Return the error message for a missing permission on a topic."""
    return (
        f"not authorized to {operation} log topic {name}; grant it: kafka-acls --add --allow-principal User:NAME "
        f"--operation {operation} --topic {name}"
    )


def format_group_not_authorized(group: str) -> str:
    """Return the error message for a consumer group that may not be joined."""
    return (
        f"not authorized to Read the log's group {group}; grant it: kafka-acls --add --allow-principal User:NAME "
        f"--operation Read --group {group}"
    )
