"""Handlers for topic administration: create and delete topics, add partitions, change settings, delete records.

Guarantees: each change is durable in the catalog before it is acknowledged. A rejected change leaves its topic as it
was.

Limits: all topics together have at most partitions_max partitions. Each change blocks on the disk, so handlers yield to
the event loop between changes.
"""

import asyncio
import sqlite3
from collections.abc import Callable
from functools import partial
from typing import Any

from edgewater_server.brokers.log_server.codec import (
    AlterConfigsResponse,
    CreatePartitionsResponse,
    CreateTopicsResponse,
    DeleteRecordsResponse,
    DeleteTopicsResponse,
    DescribeConfigsResponse,
    IncrementalAlterConfigsResponse,
    KafkaRequest,
)
from edgewater_server.brokers.log_server.error_codes import ErrorCode, ProtocolError
from edgewater_server.brokers.log_server.topic_config import CONFIG_TYPES, check_configs, get_topic_defaults

from .context import NODE_ID, BrokerContext

# Kafka's codes for resource types, for the sources of settings, and for operations on settings.
_TOPIC = 2
_BROKER = 4
_SOURCE_TOPIC = 1
_SOURCE_BROKER = 4
_SOURCE_DEFAULT = 5
_SET = 0
_DELETE = 1
_APPEND = 2
_SUBTRACT = 3

_LISTS = {"cleanup.policy": "delete"}
"""Settings that are lists, with their defaults."""


async def _apply_change(change: Callable[[], object]) -> tuple[ErrorCode, str | None]:
    """Yield to the event loop, then run `change`. Return the error code and message for the client."""
    await asyncio.sleep(0)
    try:
        change()
    except ProtocolError as error:
        return error.code, str(error)
    except (OSError, sqlite3.Error) as error:
        return ErrorCode.KAFKA_STORAGE_ERROR, f"the disk refused the change: {error}; free some space or check the disk"
    return ErrorCode.NONE, None


async def create_topics(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle CreateTopics. With validate_only, only check whether the topics could be created."""
    results = []
    for topic in request.body.topics:
        code, message = await _apply_change(
            partial(_create_topic, broker, topic, validate_only=request.body.validate_only)
        )
        results.append(
            CreateTopicsResponse.CreatableTopicResult(name=topic.name, error_code=code, error_message=message)
        )
    return CreateTopicsResponse(topics=results)


def _create_topic(broker: BrokerContext, topic: Any, *, validate_only: bool) -> None:
    partitions = _get_requested_partitions(broker, topic)
    configs = {config.name: config.value for config in topic.configs}
    if validate_only:
        broker.store.check_topic(topic.name, partitions, configs)
    else:
        broker.store.create_topic(topic.name, partitions, configs)


def _get_requested_partitions(broker: BrokerContext, topic: Any) -> int:
    """Return the partition count that was requested, directly or by assignment. Only one replica is possible."""
    if topic.assignments:
        if any(assignment.broker_ids != [NODE_ID] for assignment in topic.assignments):
            raise ProtocolError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"the only node is {NODE_ID}; assign partitions to it"
            )
        if sorted(assignment.partition_index for assignment in topic.assignments) != list(
            range(len(topic.assignments))
        ):
            raise ProtocolError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, "assign partitions 0, 1, 2 ... without a gap")
        return len(topic.assignments)
    if topic.replication_factor not in {-1, 1}:
        message = f"replication factor {topic.replication_factor}; this log is one node, use 1"
        raise ProtocolError(ErrorCode.INVALID_REPLICATION_FACTOR, message)
    return broker.settings.partitions_default if topic.num_partitions == -1 else int(topic.num_partitions)


async def delete_topics(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle DeleteTopics, which also deletes the topics' records and committed offsets."""
    results = []
    for name in request.body.topic_names:
        code, message = await _apply_change(partial(broker.store.delete_topic, name))
        results.append(DeleteTopicsResponse.DeletableTopicResult(name=name, error_code=code, error_message=message))
    return DeleteTopicsResponse(responses=results)


async def create_partitions(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle CreatePartitions, which increases the partition count of topics."""
    change = broker.store.check_more_partitions if request.body.validate_only else broker.store.create_partitions
    results = []
    for topic in request.body.topics:
        code, message = await _apply_change(partial(change, topic.name, topic.count))
        result = CreatePartitionsResponse.CreatePartitionsTopicResult(
            name=topic.name, error_code=code, error_message=message
        )
        results.append(result)
    return CreatePartitionsResponse(results=results)


async def delete_records(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle DeleteRecords: advance log start offsets, and delete the segments that lie entirely below them."""
    topics = []
    for topic in request.body.topics:
        partitions = [await _delete_partition_records(broker, topic.name, requested) for requested in topic.partitions]
        topics.append(DeleteRecordsResponse.DeleteRecordsTopicResult(name=topic.name, partitions=partitions))
    return DeleteRecordsResponse(topics=topics)


async def _delete_partition_records(broker: BrokerContext, topic: str, requested: Any) -> Any:
    low_watermark = -1

    def delete() -> None:
        nonlocal low_watermark
        low_watermark = broker.store.delete_records(topic, requested.partition_index, requested.offset)

    code, _ = await _apply_change(delete)
    return DeleteRecordsResponse.DeleteRecordsTopicResult.DeleteRecordsPartitionResult(
        partition_index=requested.partition_index, low_watermark=low_watermark, error_code=code
    )


def describe_configs(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle DescribeConfigs, which returns the settings of topics or of this node with the source of each value."""
    resources = {(resource.resource_type, resource.resource_name): resource for resource in request.body.resources}
    return DescribeConfigsResponse(results=[_describe_resource(broker, resource) for resource in resources.values()])


def _describe_resource(broker: BrokerContext, resource: Any) -> Any:
    values: dict[str, tuple[str, int]] = {}
    code = ErrorCode.NONE
    message = None
    if resource.resource_type == _TOPIC:
        topic = broker.store.topics.get(resource.resource_name)
        if topic is None:
            code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            message = f"there is no topic {resource.resource_name[:100]!r}"
        else:
            values = {name: (value, _SOURCE_DEFAULT) for name, value in get_topic_defaults(broker.settings).items()}
            values |= {name: (value, _SOURCE_TOPIC) for name, value in topic.configs.items()}
    elif resource.resource_type == _BROKER and resource.resource_name in {"", str(NODE_ID)}:
        values = {name: (value, _SOURCE_BROKER) for name, value in _get_broker_configs(broker).items()}
    else:
        code = ErrorCode.INVALID_REQUEST
        message = "only topics and this node have settings here"

    requested_keys = resource.configuration_keys
    configs = []
    for name, (value, source) in sorted(values.items()):
        if requested_keys is not None and name not in requested_keys:
            continue
        config = DescribeConfigsResponse.DescribeConfigsResult.DescribeConfigsResourceResult(
            name=name,
            value=value,
            read_only=source != _SOURCE_TOPIC and resource.resource_type == _BROKER,
            config_source=source,
            is_sensitive=False,
            synonyms=[],
            config_type=CONFIG_TYPES.get(name, 2),
            documentation=None,
        )
        configs.append(config)

    return DescribeConfigsResponse.DescribeConfigsResult(
        error_code=code,
        error_message=message,
        resource_type=resource.resource_type,
        resource_name=resource.resource_name,
        configs=configs,
    )


def _get_broker_configs(broker: BrokerContext) -> dict[str, str]:
    settings = broker.settings
    return {
        "auto.create.topics.enable": str(settings.auto_create_topics).lower(),
        "default.replication.factor": "1",
        "fetch.max.bytes": str(settings.fetch_bytes_max),
        "group.initial.rebalance.delay.ms": str(settings.rebalance_delay_ms),
        "group.max.session.timeout.ms": str(settings.session_timeout_max_ms),
        "group.min.session.timeout.ms": str(settings.session_timeout_min_ms),
        "log.retention.ms": "-1",
        "log.segment.bytes": str(settings.segment_bytes),
        "message.max.bytes": str(settings.message_bytes_max),
        "num.partitions": str(settings.partitions_default),
        "socket.request.max.bytes": str(settings.request_bytes_max),
    }


async def incremental_alter_configs(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle IncrementalAlterConfigs, which changes individual topic settings."""
    responses = []
    for resource in request.body.resources:
        change = _prepare_incremental_change(broker, resource, validate_only=request.body.validate_only)
        code, message = await _apply_change(change)
        response = IncrementalAlterConfigsResponse.AlterConfigsResourceResponse(
            error_code=code,
            error_message=message,
            resource_type=resource.resource_type,
            resource_name=resource.resource_name,
        )
        responses.append(response)
    return IncrementalAlterConfigsResponse(responses=responses)


def _apply_config_operation(value: str | None, change: Any) -> str | None:
    """Return the setting's new value, or None to use its default."""
    if change.config_operation == _SET:
        return str(change.value) if change.value is not None else None
    if change.config_operation == _DELETE:
        return None
    if change.config_operation not in {_APPEND, _SUBTRACT}:
        raise ProtocolError(ErrorCode.INVALID_REQUEST, f"there is no operation {change.config_operation} on settings")
    if change.name not in _LISTS:
        raise ProtocolError(ErrorCode.INVALID_CONFIG, f"{change.name[:100]} is not a list; use the SET operation")
    current = [
        item.strip() for item in (value if value is not None else _LISTS[change.name]).split(",") if item.strip()
    ]
    operands = [item.strip() for item in (change.value or "").split(",") if item.strip()]
    if change.config_operation == _APPEND:
        return ",".join(current + [item for item in operands if item not in current])
    return ",".join(item for item in current if item not in operands)


async def alter_configs(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle AlterConfigs, with which older clients replace all settings of a topic."""
    responses = []
    for resource in request.body.resources:
        code, message = await _apply_change(
            partial(_replace_configs, broker, resource, validate_only=request.body.validate_only)
        )
        response = AlterConfigsResponse.AlterConfigsResourceResponse(
            error_code=code,
            error_message=message,
            resource_type=resource.resource_type,
            resource_name=resource.resource_name,
        )
        responses.append(response)
    return AlterConfigsResponse(responses=responses)


def _replace_configs(broker: BrokerContext, resource: Any, *, validate_only: bool) -> None:
    _require_topic_resource(resource)
    broker.store.topic(resource.resource_name)
    checked = check_configs({config.name: config.value for config in resource.configs})
    if not validate_only:
        broker.store.set_configs(resource.resource_name, checked)


def _require_topic_resource(resource: Any) -> None:
    if resource.resource_type != _TOPIC:
        message = "only topics' settings can be changed; the node's are set on start"
        raise ProtocolError(ErrorCode.INVALID_REQUEST, message)


def _prepare_incremental_change(broker: BrokerContext, resource: Any, *, validate_only: bool) -> Callable[[], None]:
    def change() -> None:
        _require_topic_resource(resource)
        configs: dict[str, str | None] = dict(broker.store.topic(resource.resource_name).configs)
        for operation in resource.configs:
            configs[operation.name] = _apply_config_operation(configs.get(operation.name), operation)
        checked = check_configs(configs)
        if not validate_only:
            broker.store.set_configs(resource.resource_name, checked)

    return change
