"""The log's topics: created where they are missing, and checked: settings, replicas, rights.

What they must be like is in `topic_checks`. Who asks for what is missing gets it with three replicas, two in sync and
no unclean election wherever the log has three brokers, whatever its defaults are.

**Delivery**: creating is repeatable; two processes that create at once agree. **Bounds**: each call has its timeout.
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
    """Create what is missing, new topics with `partitions`, and check all of them for a bridge.

    StopError where settings or replicas are unsafe or a right is missing.
    """
    wanted = wanted_topics(partitions)
    with mapped("creating the log's topics"):
        known = {topic["name"]: topic["error_code"] for topic in admin.describe_topics(list(wanted))}
    for name, one in wanted.items():
        if known.get(name) == kafka_errors.TopicAuthorizationFailedError.errno:
            raise StopError(no_right(name, "Describe"))
        if known.get(name) == kafka_errors.UnknownTopicOrPartitionError.errno:
            _create(admin, name, one)
    with mapped("creating the log's topics"):
        admin.wait_for_topics(list(wanted), timeout_ms=round(timeout_s * 1000))
    _check(admin, wanted, WRITER, timeout_s)
    # Whoever added partitions may have been killed between the two topics.
    if partition_count(admin, LOG_CHECKPOINTS) < (found := partition_count(admin, LOG_BATCHES)):
        add_partitions(admin, found, timeout_s)


def check(admin: KafkaAdminClient) -> None:
    """Check the topics that a worker reads; RetryError where one is missing, StopError as in `ensure`."""
    _check(admin, {name: one for name, one in wanted_topics(1).items() if name in READER}, READER)


def _create(admin: KafkaAdminClient, name: str, wanted: Wanted) -> None:
    """One topic; nothing where somebody else was faster."""
    replicas, configs = -1, dict(wanted.configs)

    def topic() -> dict[str, dict[str, Any]]:
        return {name: {"num_partitions": wanted.partitions, "replication_factor": replicas, "configs": configs}}

    with contextlib.suppress(kafka_errors.TopicAlreadyExistsError), _allowed(name, "Create"):
        if _brokers(admin) >= REPLICAS:
            # What the log would make of it; a managed one may have a default of 1.
            tried = admin.create_topics(topic(), validate_only=True)["topics"][0]
            replicas = max(REPLICAS, int(tried["replication_factor"]))
            configs |= new_configs(replicas, _values(tried.get("configs") or {}))
        admin.create_topics(topic())


@contextlib.contextmanager
def _allowed(name: str, operation: str) -> Iterator[None]:
    """A right that is missing, as StopError with its name; that a topic exists is for the caller."""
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
    """Brokers of the log, those that are down just now with them."""
    return len(admin.describe_cluster()["brokers"])


def _values(configs: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    return {key: str(config["value"]) for key, config in configs.items() if config["value"] is not None}


def _check(
    admin: KafkaAdminClient, wanted: Mapping[str, Wanted], rights: Mapping[str, tuple[str, ...]], timeout_s: float = 0.0
) -> None:
    topics = _all_known(admin, list(wanted), timeout_s)
    for name in wanted:
        missing = missing_right(rights[name], topics[name].get("authorized_operations") or ())
        if missing:
            raise StopError(no_right(name, missing))
    with mapped("reading the settings of the log's topics"):
        brokers = _brokers(admin)
        found = admin.describe_configs(
            [ConfigResource(ConfigResourceType.TOPIC, name) for name in wanted], config_filter="all"
        )["topic"]
    for name, one in wanted.items():
        if not found.get(name):
            raise RetryError(f"the log does not tell the settings of {name} yet; trying again")
        parts = topics[name]["partitions"]
        replicas = min(len(part["replica_nodes"]) for part in parts)
        wrong = problem(name, one, FoundTopic(len(parts), replicas, _values(found[name])), brokers)
        if wrong:
            raise StopError(wrong)


def _all_known(admin: KafkaAdminClient, names: list[str], timeout_s: float) -> dict[str, dict[str, Any]]:
    """Each topic as described; a node learns of new ones a moment after another has made them."""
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
    """Give batches and checkpoints `count` partitions; the checkpoints first, so that no batches are without."""
    for name in (LOG_CHECKPOINTS, LOG_BATCHES):
        if partition_count(admin, name) >= count:
            continue
        with mapped(f"adding partitions to {name}"):
            try:
                admin.create_partitions({name: count}, timeout_ms=round(timeout_s * 1000))
            except kafka_errors.InvalidPartitionsError:
                if partition_count(admin, name) < count:  # else somebody else was faster
                    raise
        deadline = time.monotonic() + timeout_s
        while partition_count(admin, name) < count:
            if time.monotonic() > deadline:
                raise RetryError(f"{name} does not have {count} partitions after {timeout_s:g} s; look again later")
            time.sleep(_POLL_S)


def described(admin: KafkaAdminClient, topic: str) -> dict[str, Any]:
    """What the log says of a topic, as kafka-python gives it."""
    with mapped(f"asking about log topic {topic}"):
        found: dict[str, Any] = admin.describe_topics([topic])[0]
        if found["error_code"]:
            raise kafka_errors.for_code(found["error_code"])(topic)
    return found


def partition_count(admin: KafkaAdminClient, topic: str) -> int:
    """How many partitions the topic has."""
    return len(described(admin, topic)["partitions"])


def topic_id(admin: KafkaAdminClient, topic: str) -> str:
    """The id the log gave the topic when it was created, as hexadecimal digits: a recreated topic has another."""
    return str(described(admin, topic)["topic_id"]).replace("-", "")
