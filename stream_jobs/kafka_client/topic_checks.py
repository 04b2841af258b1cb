"""What the log's topics must be like, and what is wrong with one, decided without touching anything.

Settings that keep every record, replicas that outlive a node, and the rights to use them. `problem` names the first
thing that is wrong, with what there is, what is needed and the next step.

**Delivery**: an acknowledged record outlives one node where the log has three or more: three replicas, two of them in
sync at each append, and no leader that was not in sync.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from edgewater import limits
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_TABLES

__all__ = [
    "FRAME_BYTES",
    "IN_SYNC_MIN",
    "READER",
    "REPLICAS",
    "WRITER",
    "FoundTopic",
    "Wanted",
    "missing_right",
    "new_configs",
    "no_right",
    "problem",
    "wanted_topics",
]

FRAME_BYTES = 64 * limits.KIB
"""Of a produce request, beside its records."""
REPLICAS = 3
"""Of each partition, where the log has as many nodes."""
IN_SYNC_MIN = 2
_DATA_MESSAGE_BYTES_MAX = 1_048_588
"""Of a record batch, frame included: Apache Kafka's default."""
_IN_SYNC = "min.insync.replicas"
_UNCLEAN = "unclean.leader.election.enable"

WRITER: Mapping[str, tuple[str, ...]] = {
    LOG_BATCHES: ("Describe", "DescribeConfigs", "Read", "Write"),
    LOG_TABLES: ("Describe", "DescribeConfigs", "Read", "Write"),
    LOG_CHECKPOINTS: ("Describe", "DescribeConfigs", "Read", "Write", "Delete"),
    LOG_SHARDS: ("Describe", "DescribeConfigs", "Read"),
}
"""Topic -> what a bridge does with it, as kafka-acls names the operations. Records are deleted from the checkpoints."""
READER: Mapping[str, tuple[str, ...]] = {
    LOG_BATCHES: ("Describe", "DescribeConfigs", "Read"),
    LOG_TABLES: ("Describe", "DescribeConfigs", "Read"),
}
"""Topic -> what a worker does with it."""


@dataclass(frozen=True)
class Wanted:
    """A topic as it is made; an existing one may have more partitions, if it is not the one that orders."""

    partitions: int
    configs: Mapping[str, str]


@dataclass(frozen=True)
class FoundTopic:
    """A topic as the log describes it: partitions, replicas of the partition that has fewest, settings."""

    partitions: int
    replicas: int
    configs: Mapping[str, str]


def wanted_topics(partitions: int) -> dict[str, Wanted]:
    """Topic -> what it must be like."""
    forever = {
        # Compaction takes records out, and retention those that the lake does not have yet: workers trim the log.
        "cleanup.policy": "delete",
        "retention.ms": "-1",
        "retention.bytes": "-1",
        # Sessions are forgotten by the log's clock, the same for every reader; devices' clocks may be wrong.
        "message.timestamp.type": "LogAppendTime",
        "max.message.bytes": str(_DATA_MESSAGE_BYTES_MAX),
    }
    checkpoints = {**forever, "max.message.bytes": str(limits.CHECKPOINT_BYTES_MAX + FRAME_BYTES)}
    return {
        LOG_BATCHES: Wanted(partitions, forever),
        LOG_TABLES: Wanted(1, forever),
        LOG_CHECKPOINTS: Wanted(partitions, checkpoints),
        LOG_SHARDS: Wanted(1, forever),
    }


def new_configs(replicas: int, defaults: Mapping[str, str]) -> dict[str, str]:
    """What a new topic with `replicas` must set because the log's `defaults` lose records or stop with one node."""
    chosen: dict[str, str] = {}
    if not IN_SYNC_MIN <= int(defaults.get(_IN_SYNC, "1")) < replicas:
        chosen[_IN_SYNC] = str(IN_SYNC_MIN)
    if defaults.get(_UNCLEAN, "true").lower() != "false":
        chosen[_UNCLEAN] = "false"
    return chosen


def problem(name: str, wanted: Wanted, found: FoundTopic, brokers: int) -> str | None:
    """What is wrong with an existing topic of a log with so many `brokers`, or None."""
    if name == LOG_TABLES and found.partitions != 1:
        return f"log topic {name} has {found.partitions} partitions; it must have one, which orders the tables"
    if brokers >= REPLICAS and found.replicas < REPLICAS:
        return (
            f"log topic {name} has {found.replicas} replica{'s' if found.replicas > 1 else ''} and the log has "
            f"{brokers} brokers; {REPLICAS} are needed, or the loss of a broker loses records: add replicas with "
            "kafka-reassign-partitions"
        )
    for key, value in wanted.configs.items():
        there = found.configs.get(key)
        if there is None:
            return f"log topic {name}: the log does not say what {key} is, Edgewater needs {value}; is it Kafka?"
        at_least = key == "max.message.bytes"
        if int(there) < int(value) if at_least else there != value:
            return _set(name, key, there, value)
    return _unsafe(name, found)


def _unsafe(name: str, found: FoundTopic) -> str | None:
    in_sync = int(found.configs.get(_IN_SYNC, "1"))
    if found.replicas == 1:
        return None if in_sync == 1 else _set(name, _IN_SYNC, str(in_sync), "1, it has one replica")
    if in_sync >= found.replicas:
        why = f"less than its {found.replicas} replicas, or the loss of any stops writes"
        return _set(name, _IN_SYNC, str(in_sync), f"{max(1, found.replicas - 1)}, {why}")
    if found.replicas >= REPLICAS and in_sync < IN_SYNC_MIN:
        return _set(name, _IN_SYNC, str(in_sync), f"{IN_SYNC_MIN}, or the loss of one replica loses records")
    if found.configs.get(_UNCLEAN, "true").lower() != "false":
        return _set(name, _UNCLEAN, found.configs.get(_UNCLEAN, "unknown"), "false, or an election loses records")
    return None


def _set(name: str, key: str, there: str, value: str) -> str:
    return f"log topic {name} has {key}={there}, Edgewater needs {value}; use kafka-configs --alter"


def missing_right(wanted: Collection[str], held: Collection[str]) -> str | None:
    """The first operation wanted that is not among those the log says we may do (`DESCRIBE_CONFIGS`), or None; a log
    without rights says nothing."""
    names = {operation.replace("_", "").lower() for operation in held}
    if not names or "all" in names:
        return None
    return next((operation for operation in wanted if operation.lower() not in names), None)


def no_right(name: str, operation: str) -> str:
    """The error for a right that is missing."""
    return (
        f"no right to {operation} log topic {name}; grant it: kafka-acls --add --allow-principal User:NAME "
        f"--operation {operation} --topic {name}"
    )
