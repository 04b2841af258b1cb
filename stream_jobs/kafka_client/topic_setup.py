"""Create the message log's missing topics, and check their settings, replicas and permissions.

`topic_checks.py` defines the requirements. If the log has at least three brokers, new topics get three replicas, two in
sync and no unclean leader election, whatever the cluster's defaults are.

Creating topics is idempotent, and safe if two processes do it at once. Every call has a timeout.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Mapping
from typing import Any

from edgewater.errors import RetryError, StopError
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS

from .kafka_python import ConfigResource, ConfigResourceType, KafkaAdminClient, kafka_errors, mapped
from .topic_checks import (
    FRAME_BYTES,
    READER,
    REPLICAS,
    WRITER,
    FoundTopic,
    Wanted,
    missing_right,
    new_configs,
    no_right,
    problem,
    wanted_topics,
)

__all__ = ["FRAME_BYTES", "add_partitions", "check", "described", "ensure", "partition_count", "topic_id"]

_POLL_S = 0.05


def ensure(admin: KafkaAdminClient, partitions: int, timeout_s: float) -> None:
    """Create the missing topics with `partitions` partitions, and check all topics for use by a bridge.

    Raise StopError if settings or replicas are unsafe, or if a permission is missing.
    """
    specs = wanted_topics(partitions)
    with mapped("creating the log's topics"):
        error_codes = {topic["name"]: topic["error_code"] for topic in admin.describe_topics(list(specs))}
    for name, spec in specs.items():
        if error_codes.get(name) == kafka_errors.TopicAuthorizationFailedError.errno:
            raise StopError(no_right(name, "Describe"))
        if error_codes.get(name) == kafka_errors.UnknownTopicOrPartitionError.errno:
            _create(admin, name, spec)
    with mapped("creating the log's topics"):
        admin.wait_for_topics(list(specs), timeout_ms=round(timeout_s * 1000))
    _check(admin, specs, WRITER, timeout_s)
    # A process that was adding partitions may have been killed between the two topics.
    if partition_count(admin, LOG_CHECKPOINTS) < (batch_partitions := partition_count(admin, LOG_BATCHES)):
        add_partitions(admin, batch_partitions, timeout_s)


def check(admin: KafkaAdminClient) -> None:
    """Check the topics that a worker reads. Raise RetryError if one is missing, and StopError if one is unusable."""
    _check(admin, {name: spec for name, spec in wanted_topics(1).items() if name in READER}, READER)


def _create(admin: KafkaAdminClient, name: str, spec: Wanted) -> None:
    """Create one topic. It is not an error if another process has just created it."""
    replicas, configs = -1, dict(spec.configs)

    def build_request() -> dict[str, dict[str, Any]]:
        return {name: {"num_partitions": spec.partitions, "replication_factor": replicas, "configs": configs}}

    with contextlib.suppress(kafka_errors.TopicAlreadyExistsError), _allowed(name, "Create"):
        if _brokers(admin) >= REPLICAS:
            # A dry run shows the cluster's defaults. A managed cluster may default to one replica.
            dry_run = admin.create_topics(build_request(), validate_only=True)["topics"][0]
            replicas = max(REPLICAS, int(dry_run["replication_factor"]))
            configs |= new_configs(replicas, _values(dry_run.get("configs") or {}))
        admin.create_topics(build_request())


@contextlib.contextmanager
def _allowed(name: str, operation: str) -> Iterator[None]:
    """Translate errors, naming the missing permission if there is one. TopicAlreadyExistsError is passed on."""
    try:
        with mapped(f"{operation} log topic {name}"):
            yield
    except RetryError as error:
        if isinstance(error.__cause__, kafka_errors.TopicAlreadyExistsError):
            raise error.__cause__ from None
        raise
    except StopError as error:
        if isinstance(error.__cause__, kafka_errors.AuthorizationError):
            raise StopError(no_right(name, operation)) from error
        raise


def _brokers(admin: KafkaAdminClient) -> int:
    """Return the number of brokers, including those that are currently down."""
    return len(admin.describe_cluster()["brokers"])


def _values(configs: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    return {key: str(config["value"]) for key, config in configs.items() if config["value"] is not None}


def _check(
    admin: KafkaAdminClient,
    specs: Mapping[str, Wanted],
    operations: Mapping[str, tuple[str, ...]],
    timeout_s: float = 0.0,
) -> None:
    topics = _all_known(admin, list(specs), timeout_s)
    for name in specs:
        missing = missing_right(operations[name], topics[name].get("authorized_operations") or ())
        if missing:
            raise StopError(no_right(name, missing))
    with mapped("reading the settings of the log's topics"):
        brokers = _brokers(admin)
        configs = admin.describe_configs(
            [ConfigResource(ConfigResourceType.TOPIC, name) for name in specs], config_filter="all"
        )["topic"]
    for name, spec in specs.items():
        if not configs.get(name):
            raise RetryError(f"the log does not report the settings of {name} yet; trying again")
        partitions = topics[name]["partitions"]
        replicas = min(len(partition["replica_nodes"]) for partition in partitions)
        message = problem(name, spec, FoundTopic(len(partitions), replicas, _values(configs[name])), brokers)
        if message:
            raise StopError(message)


def _all_known(admin: KafkaAdminClient, names: list[str], timeout_s: float) -> dict[str, dict[str, Any]]:
    """Describe the topics, retrying until the timeout, because nodes learn of a new topic with a short delay."""
    deadline = time.monotonic() + timeout_s
    while True:
        with mapped("asking about the log's topics"):
            topics = {topic["name"]: topic for topic in admin.describe_topics(names)}
        failed = next((topics[name] for name in names if topics[name]["error_code"]), None)
        if failed is None:
            return topics
        if failed["error_code"] == kafka_errors.TopicAuthorizationFailedError.errno:
            raise StopError(no_right(failed["name"], "Describe"))
        if time.monotonic() >= deadline:
            error = kafka_errors.for_code(failed["error_code"]).__name__
            raise RetryError(f"log topic {failed['name']}: {error}; trying again")
        time.sleep(_POLL_S)


def add_partitions(admin: KafkaAdminClient, count: int, timeout_s: float) -> None:
    """Grow the topics to `count` partitions. Checkpoints come first, so that every batch partition has them."""
    for name in (LOG_CHECKPOINTS, LOG_BATCHES):
        if partition_count(admin, name) >= count:
            continue
        with mapped(f"adding partitions to {name}"):
            try:
                admin.create_partitions({name: count}, timeout_ms=round(timeout_s * 1000))
            except kafka_errors.InvalidPartitionsError:
                if partition_count(admin, name) < count:  # otherwise another process added them first
                    raise
        deadline = time.monotonic() + timeout_s
        while partition_count(admin, name) < count:
            if time.monotonic() > deadline:
                raise RetryError(f"{name} does not have {count} partitions after {timeout_s:g} s; check again later")
            time.sleep(_POLL_S)


def described(admin: KafkaAdminClient, topic: str) -> dict[str, Any]:
    """Return kafka-python's description of the topic."""
    with mapped(f"asking about log topic {topic}"):
        description: dict[str, Any] = admin.describe_topics([topic])[0]
        if description["error_code"]:
            raise kafka_errors.for_code(description["error_code"])(topic)
    return description


def partition_count(admin: KafkaAdminClient, topic: str) -> int:
    return len(described(admin, topic)["partitions"])


def topic_id(admin: KafkaAdminClient, topic: str) -> str:
    """Return the topic's id in hexadecimal. A recreated topic has a different id."""
    return str(described(admin, topic)["topic_id"]).replace("-", "")
