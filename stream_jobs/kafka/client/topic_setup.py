"""Create the message log's missing topics, and check their settings, replicas and permissions.

`topic_checks.py` defines the requirements. If the log has at least three brokers, new topics get three replicas, two in
sync and no unclean leader election, whatever the cluster's defaults are.

Creating topics is idempotent, and safe if two processes do it at once. Every call has a timeout.
"""

import contextlib
import time
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from edgewater.errors import RetryError, StopError
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.text.plurals import count_of
from stream_jobs.kafka.connection import KafkaConnection

from .kafka_python import ConfigResource, ConfigResourceType, KafkaAdminClient, kafka_errors, translating_errors
from .topic_checks import (
    READER_OPERATIONS,
    REPLICAS,
    WRITER_OPERATIONS,
    TopicDescription,
    TopicSpec,
    find_missing_operation,
    find_topic_problem,
    find_unaccepted_settings,
    format_not_authorized,
    list_unreported_settings,
    required_topics,
    safe_config_overrides,
)

_POLL_S = 0.05
_READ_SETTINGS = "DescribeConfigs"
_SETTINGS_TIMEOUT_S = 2.0
"""A node that has not learned of a new topic yet reports no settings for it. After this time, it never will."""


def ensure_topics(admin: KafkaAdminClient, connection: KafkaConnection, partitions: int, timeout_s: float) -> list[str]:
    """Create the missing topics with `partitions` partitions, and check all topics for use by a bridge.

    Return the accepted settings that the log does not report. Raise StopError if settings or replicas are unsafe, or if
    a permission is missing.
    """
    specs = required_topics(partitions, connection.message_bytes_max)
    for name in list_missing_topics(admin, list(specs)):
        create_topic(admin, name, specs[name])
    with translating_errors("creating the log's topics"):
        admin.wait_for_topics(list(specs), timeout_ms=round(timeout_s * 1000))
    unreported = check_existing_topics(admin, connection, WRITER_OPERATIONS, timeout_s)
    # A process that was adding partitions may have been killed between the two topics.
    if partition_count(admin, LOG_CHECKPOINTS) < (batch_partitions := partition_count(admin, LOG_BATCHES)):
        add_partitions(admin, batch_partitions, timeout_s)
    return unreported


def list_missing_topics(admin: KafkaAdminClient, names: list[str]) -> list[str]:
    """Return those of the topics that do not exist. Raise StopError if one may not be described."""
    with translating_errors("asking about the log's topics"):
        error_codes = {topic["name"]: topic["error_code"] for topic in admin.describe_topics(names)}
    for name in names:
        if error_codes.get(name) == kafka_errors.TopicAuthorizationFailedError.errno:
            raise StopError(format_not_authorized(name, "Describe"))
    return [name for name in names if error_codes.get(name) == kafka_errors.UnknownTopicOrPartitionError.errno]


def check_creation(admin: KafkaAdminClient, specs: Mapping[str, TopicSpec]) -> None:
    """Raise StopError if the log would refuse to create these topics. Nothing is created."""
    for name, spec in specs.items():
        create_topic(admin, name, spec, validate_only=True)


def check_worker_topics(admin: KafkaAdminClient, connection: KafkaConnection) -> None:
    """Check the topics that a worker reads. Raise RetryError if one is missing, and StopError if one is unusable."""
    check_existing_topics(admin, connection, READER_OPERATIONS)


def create_topic(admin: KafkaAdminClient, name: str, spec: TopicSpec, *, validate_only: bool = False) -> None:
    """Create one topic. It is not an error if another process has just created it."""
    replicas = -1
    configs = dict(spec.configs)

    def build_request() -> dict[str, dict[str, Any]]:
        return {name: {"num_partitions": spec.partitions, "replication_factor": replicas, "configs": configs}}

    with contextlib.suppress(kafka_errors.TopicAlreadyExistsError), _translating_acl_errors(name, "Create"):
        if _count_brokers(admin) >= REPLICAS:
            # A dry run shows the cluster's defaults. A managed cluster may default to one replica.
            dry_run = admin.create_topics(build_request(), validate_only=True)["topics"][0]
            replicas = max(REPLICAS, int(dry_run["replication_factor"]))
            configs |= safe_config_overrides(replicas, _config_values(dry_run.get("configs") or {}))
        admin.create_topics(build_request(), validate_only=validate_only)


@contextlib.contextmanager
def _translating_acl_errors(name: str, operation: str, action: str = "") -> Iterator[None]:
    """Translate errors, naming the missing permission if there is one. TopicAlreadyExistsError is passed on."""
    try:
        with translating_errors(action or f"{operation} log topic {name}"):
            yield
    except RetryError as error:
        if isinstance(error.__cause__, kafka_errors.TopicAlreadyExistsError):
            raise error.__cause__ from None
        raise
    except StopError as error:
        if isinstance(error.__cause__, kafka_errors.AuthorizationError):
            advice = "; or have the topics made as `edgewater cluster topics` lists them"
            raise StopError(format_not_authorized(name, operation) + advice) from error
        if isinstance(error.__cause__, (kafka_errors.PolicyViolationError, kafka_errors.InvalidConfigurationError)):
            raise StopError(
                f"the log refuses log topic {name} as it is needed: {error.__cause__}; if "
                "that is about max.message.bytes, lower [kafka_client] message_bytes_max"
            ) from error
        raise


def _count_brokers(admin: KafkaAdminClient) -> int:
    """Return the number of brokers, including those that are currently down."""
    return len(admin.describe_cluster()["brokers"])


def _config_values(configs: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    return {key: str(config["value"]) for key, config in configs.items() if config["value"] is not None}


def check_existing_topics(
    admin: KafkaAdminClient,
    connection: KafkaConnection,
    operations: Mapping[str, tuple[str, ...]],
    timeout_s: float = 0.0,
) -> list[str]:
    """Check the topics in `operations` and change nothing. Return the accepted settings that are not reported.

    A topic's settings are checked if its operations include DescribeConfigs.
    """
    specs = required_topics(1, connection.message_bytes_max)
    topics = _describe_when_visible(admin, list(operations), timeout_s)
    authorized = {name: topics[name].get("authorized_operations") or () for name in operations}
    for name, needed in operations.items():
        # The user's consent can replace the permission to read the settings.
        if missing := find_missing_operation([op for op in needed if op != _READ_SETTINGS], authorized[name]):
            raise StopError(format_not_authorized(name, missing))
    names = [name for name, needed in operations.items() if _READ_SETTINGS in needed]
    with translating_errors("reading the settings of the log's topics"):
        brokers = _count_brokers(admin)
        settings = {name: _fetch_settings(admin, name, authorized[name]) for name in names}
    all_unreported: set[str] = set()
    for name in names:
        partitions = topics[name]["partitions"]
        replicas = min(len(partition["replica_nodes"]) for partition in partitions)
        actual = TopicDescription(len(partitions), replicas, settings[name])
        unreported = list_unreported_settings(specs[name], actual)
        may_read_settings = not find_missing_operation([_READ_SETTINGS], authorized[name])
        if message := find_topic_problem(name, specs[name], actual, brokers) or find_unaccepted_settings(
            name, unreported, connection.accepted_settings, may_read_settings=may_read_settings
        ):
            raise StopError(message)
        all_unreported.update(unreported)
    return sorted(all_unreported)


def _fetch_settings(admin: KafkaAdminClient, name: str, authorized: Collection[str]) -> dict[str, str]:
    """Return the settings that the log reports for a topic, which may be none."""
    if find_missing_operation([_READ_SETTINGS], authorized):
        return {}
    deadline = time.monotonic() + _SETTINGS_TIMEOUT_S
    while True:
        try:
            topics = admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, name)], config_filter="all")
        except kafka_errors.IncompatibleBrokerVersion:
            return {}  # The service does not implement the request.
        configs = topics.get("topic", {}).get(name)
        if configs or time.monotonic() >= deadline:
            return _config_values(configs or {})
        time.sleep(_POLL_S)


def _describe_when_visible(admin: KafkaAdminClient, names: list[str], timeout_s: float) -> dict[str, dict[str, Any]]:
    """Describe the topics, retrying until the timeout, because nodes learn of a new topic with a short delay."""
    deadline = time.monotonic() + timeout_s
    while True:
        with translating_errors("asking about the log's topics"):
            topics = {topic["name"]: topic for topic in admin.describe_topics(names)}
        failed = next((topics[name] for name in names if topics[name]["error_code"]), None)
        if failed is None:
            return topics
        if failed["error_code"] == kafka_errors.TopicAuthorizationFailedError.errno:
            raise StopError(format_not_authorized(failed["name"], "Describe"))
        if time.monotonic() >= deadline:
            error = kafka_errors.for_code(failed["error_code"]).__name__
            raise RetryError(f"log topic {failed['name']}: {error}; trying again")
        time.sleep(_POLL_S)


def add_partitions(admin: KafkaAdminClient, count: int, timeout_s: float) -> None:
    """Grow the topics to `count` partitions. Checkpoints come first, so that every batch partition has them."""
    for name in (LOG_CHECKPOINTS, LOG_BATCHES):
        if partition_count(admin, name) >= count:
            continue
        with _translating_acl_errors(name, "Alter", f"adding partitions to {name}"):
            try:
                admin.create_partitions({name: count}, timeout_ms=round(timeout_s * 1000))
            except kafka_errors.InvalidPartitionsError:
                if partition_count(admin, name) < count:  # otherwise another process added them first
                    raise
        deadline = time.monotonic() + timeout_s
        while partition_count(admin, name) < count:
            if time.monotonic() > deadline:
                raise RetryError(
                    f"{name} does not have {count_of(count, 'partition')} after {timeout_s:g} s; check again later"
                )
            time.sleep(_POLL_S)


def describe_topic(admin: KafkaAdminClient, topic: str) -> dict[str, Any]:
    """Return kafka-python's description of the topic."""
    with translating_errors(f"asking about log topic {topic}"):
        description: dict[str, Any] = admin.describe_topics([topic])[0]
        if description["error_code"]:
            raise kafka_errors.for_code(description["error_code"])(topic)
    return description


def partition_count(admin: KafkaAdminClient, topic: str) -> int:
    return len(describe_topic(admin, topic)["partitions"])


def topic_id(admin: KafkaAdminClient, topic: str) -> str:
    """Return the topic's id in hexadecimal. A recreated topic has a different id."""
    return str(describe_topic(admin, topic)["topic_id"]).replace("-", "")
