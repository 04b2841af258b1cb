"""Handlers for requests about the node: ApiVersions, Metadata, DescribeCluster, FindCoordinator and InitProducerId.

Guarantees: a producer id is returned only after its block has been durably reserved, so no id is issued twice.

Limits: a topic is described once even if a request repeats it, so partitions_max bounds the response size.
"""

import logging
import sqlite3
import uuid
from typing import Any

from edgewater_server.brokers.log_server.codec import (
    ApiVersionsResponse,
    DescribeClusterResponse,
    FindCoordinatorResponse,
    InitProducerIdResponse,
    KafkaRequest,
    MetadataResponse,
    list_advertised_versions,
)
from edgewater_server.brokers.log_server.error_codes import ErrorCode, ProtocolError
from edgewater_server.brokers.log_server.store import LogTopic

from .context import LEADER_EPOCH, NODE_ID, BrokerContext

_LOG = logging.getLogger(__name__)
_GROUP_KEY = 0


def api_versions(_: BrokerContext, __: KafkaRequest | None, code: ErrorCode = ErrorCode.NONE) -> Any:
    """Handle ApiVersions. Transactions and the new consumer group protocol are not advertised."""
    keys = [
        ApiVersionsResponse.ApiVersion(api_key=key, min_version=min_version, max_version=max_version)
        for key, min_version, max_version in list_advertised_versions()
    ]
    return ApiVersionsResponse(error_code=code, api_keys=keys)


def metadata(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle Metadata, describing this broker and the topics requested by name or id."""
    requested = request.body.topics
    if requested is None or (request.version == 0 and not requested):
        topics = [_describe_topic(topic) for topic in broker.store.topics.values()]
    else:
        by_id = {topic.id: topic.name for topic in broker.store.topics.values()}
        create = broker.settings.auto_create_topics and request.body.allow_auto_topic_creation
        unique = {(entry.name, entry.topic_id): entry for entry in requested}
        topics = [_describe_requested_topic(broker, entry, by_id, create=create) for entry in unique.values()]
    return MetadataResponse(
        brokers=[
            MetadataResponse.MetadataResponseBroker(node_id=NODE_ID, host=broker.host, port=broker.port, rack=None)
        ],
        cluster_id=broker.store.catalog.cluster_id,
        controller_id=NODE_ID,
        topics=topics,
    )


def _describe_requested_topic(
    broker: BrokerContext, requested: Any, by_id: dict[uuid.UUID, str], *, create: bool
) -> Any:
    name: str | None = requested.name
    if name is None:
        name = by_id.get(requested.topic_id)
    if name is None:
        code = ErrorCode.UNKNOWN_TOPIC_ID
        return MetadataResponse.MetadataResponseTopic(
            error_code=code, name=None, topic_id=requested.topic_id, partitions=[]
        )

    if name not in broker.store.topics and create:
        try:
            broker.store.create_topic(name, broker.settings.partitions_default, {})
        except (ProtocolError, OSError, sqlite3.Error) as error:
            code = error.code if isinstance(error, ProtocolError) else ErrorCode.KAFKA_STORAGE_ERROR
            _LOG.warning("topic %s was not created: %s", name[:100], error)
            return MetadataResponse.MetadataResponseTopic(error_code=code, name=name, partitions=[])

    topic = broker.store.topics.get(name)
    if topic is None:
        code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        return MetadataResponse.MetadataResponseTopic(error_code=code, name=name, partitions=[])
    return _describe_topic(topic)


def _describe_topic(topic: LogTopic) -> Any:
    partitions = [
        MetadataResponse.MetadataResponseTopic.MetadataResponsePartition(
            error_code=ErrorCode.NONE,
            partition_index=number,
            leader_id=NODE_ID,
            leader_epoch=LEADER_EPOCH,
            replica_nodes=[NODE_ID],
            isr_nodes=[NODE_ID],
            offline_replicas=[],
        )
        for number in range(len(topic.partitions))
    ]
    return MetadataResponse.MetadataResponseTopic(
        error_code=ErrorCode.NONE, name=topic.name, topic_id=topic.id, is_internal=False, partitions=partitions
    )


def describe_cluster(broker: BrokerContext, _: KafkaRequest) -> Any:
    """Handle DescribeCluster. The only broker is also the controller."""
    brokers = [DescribeClusterResponse.DescribeClusterBroker(broker_id=NODE_ID, host=broker.host, port=broker.port)]
    return DescribeClusterResponse(cluster_id=broker.store.catalog.cluster_id, controller_id=NODE_ID, brokers=brokers)


def find_coordinator(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle FindCoordinator. This node coordinates every group; transactions are rejected."""
    if request.body.key_type != _GROUP_KEY:
        code = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        message = "transactions are not supported by this log"
        return FindCoordinatorResponse(error_code=code, error_message=message, node_id=-1, host="", port=-1)
    return FindCoordinatorResponse(
        error_code=ErrorCode.NONE, error_message=None, node_id=NODE_ID, host=broker.host, port=broker.port
    )


def init_producer_id(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle InitProducerId for an idempotent producer. A transactional id gets an error that clients do not retry."""
    if request.body.transactional_id is not None:
        return InitProducerIdResponse(
            error_code=ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, producer_id=-1, producer_epoch=-1
        )
    try:
        producer_id = broker.store.catalog.allocate_producer_id()
    except sqlite3.Error as error:
        # Apache Kafka returns this code while it has no ids available, and clients retry.
        _LOG.error("cannot allocate a producer id: %s", error)
        code = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        return InitProducerIdResponse(error_code=code, producer_id=-1, producer_epoch=-1)
    return InitProducerIdResponse(error_code=ErrorCode.NONE, producer_id=producer_id, producer_epoch=0)
