"""Handlers for consumer group requests: membership, offsets and administration.

Guarantees: an acknowledged commit has been written to the offset store. See `catalog.py` for what a power loss can
drop.

Limits: commit metadata has at most METADATA_CHARACTERS_MAX characters. Offsets are stored only for partitions that
exist.
"""

import asyncio
import logging
import sqlite3
from typing import Any

from edgewater_server.brokers.log_server.catalog import CommittedOffset
from edgewater_server.brokers.log_server.codec import (
    DeleteGroupsResponse,
    DescribeGroupsResponse,
    HeartbeatResponse,
    JoinGroupResponse,
    KafkaRequest,
    LeaveGroupResponse,
    ListGroupsResponse,
    OffsetCommitResponse,
    OffsetDeleteResponse,
    OffsetFetchResponse,
    SyncGroupResponse,
)
from edgewater_server.brokers.log_server.consumer_group import JoinReply, JoinRequest, SyncReply
from edgewater_server.brokers.log_server.error_codes import ErrorCode, ProtocolError

from .context import BrokerContext

_LOG = logging.getLogger(__name__)
METADATA_CHARACTERS_MAX = 4096
_INVITES_FROM_VERSION = 4
_LEAVES_MANY_FROM_VERSION = 3


def join_group(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle JoinGroup. The response is sent when the group's next generation has formed."""
    body = request.body
    rebalance_ms = body.rebalance_timeout_ms if body.rebalance_timeout_ms >= 0 else body.session_timeout_ms
    joining = JoinRequest(
        member_id=body.member_id,
        instance_id=body.group_instance_id,
        client_id=request.client_id,
        client_host=request.client_host,
        session_timeout_s=body.session_timeout_ms / 1000,
        rebalance_timeout_s=rebalance_ms / 1000,
        protocol_type=body.protocol_type,
        protocols=tuple((protocol.name, protocol.metadata or b"") for protocol in body.protocols),
    )
    try:
        reply = broker.coordinator.join(body.group_id, joining, invite=request.version >= _INVITES_FROM_VERSION)
    except ProtocolError as error:
        return _build_join_response(JoinReply(code=error.code, member_id=body.member_id))
    return _build_join_response(reply) if isinstance(reply, JoinReply) else _await_reply(reply)


async def _await_reply(future: asyncio.Future[JoinReply | SyncReply]) -> Any:
    reply = await future
    return _build_join_response(reply) if isinstance(reply, JoinReply) else _build_sync_response(reply)


def _build_join_response(reply: JoinReply) -> Any:
    members = [
        JoinGroupResponse.JoinGroupResponseMember(member_id=member_id, group_instance_id=instance_id, metadata=metadata)
        for member_id, instance_id, metadata in reply.members
    ]
    return JoinGroupResponse(
        error_code=reply.code,
        generation_id=reply.generation,
        protocol_name=reply.protocol,
        leader=reply.leader,
        member_id=reply.member_id,
        members=members,
    )


def sync_group(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle SyncGroup, in which the leader sends the assignments and every member receives its own."""
    body = request.body
    assignments = {entry.member_id: entry.assignment or b"" for entry in body.assignments}
    try:
        future = broker.coordinator.sync(
            body.group_id, body.member_id, body.group_instance_id, body.generation_id, assignments
        )
    except ProtocolError as error:
        return _build_sync_response(SyncReply(error.code))
    return _await_reply(future)


def _build_sync_response(reply: SyncReply) -> Any:
    return SyncGroupResponse(error_code=reply.code, assignment=reply.assignment)


def heartbeat(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle Heartbeat, which extends the member's session."""
    body = request.body
    try:
        code = broker.coordinator.heartbeat(body.group_id, body.member_id, body.group_instance_id, body.generation_id)
    except ProtocolError as error:
        code = error.code
    return HeartbeatResponse(error_code=code)


def leave_group(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle LeaveGroup, which removes members without waiting for their session timeout."""
    body = request.body
    if request.version < _LEAVES_MANY_FROM_VERSION:
        return LeaveGroupResponse(error_code=_remove_member(broker, body.group_id, body.member_id, None))
    members = [
        LeaveGroupResponse.MemberResponse(
            member_id=member.member_id,
            group_instance_id=member.group_instance_id,
            error_code=_remove_member(broker, body.group_id, member.member_id, member.group_instance_id),
        )
        for member in body.members
    ]
    return LeaveGroupResponse(error_code=ErrorCode.NONE, members=members)


def _remove_member(broker: BrokerContext, group: str, member_id: str, instance_id: str | None) -> ErrorCode:
    try:
        return broker.coordinator.leave(group, member_id, instance_id)
    except ProtocolError as error:
        return error.code


def offset_commit(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle OffsetCommit, storing the offsets of the partitions that exist."""
    body = request.body
    try:
        code = broker.coordinator.check_commit(
            body.group_id, body.member_id, body.group_instance_id, body.generation_id_or_member_epoch
        )
    except ProtocolError as error:
        code = error.code

    codes: dict[tuple[str, int], ErrorCode] = {}
    accepted: list[CommittedOffset] = []
    for topic in body.topics:
        for partition in topic.partitions:
            key = (topic.name, partition.partition_index)
            codes[key] = code if code is not ErrorCode.NONE else _check_offset(broker, topic.name, partition)
            if codes[key] is ErrorCode.NONE:
                metadata = partition.committed_metadata or ""
                accepted.append(
                    CommittedOffset(*key, partition.committed_offset, partition.committed_leader_epoch, metadata)
                )

    if accepted:
        try:
            broker.coordinator.commit(body.group_id, accepted)
        except sqlite3.Error as error:
            _LOG.error("offsets of group %s were not stored: %s", body.group_id, error)
            for offset in accepted:
                codes[offset.topic, offset.partition] = ErrorCode.COORDINATOR_NOT_AVAILABLE

    topics = [
        OffsetCommitResponse.OffsetCommitResponseTopic(
            name=topic.name,
            partitions=[
                OffsetCommitResponse.OffsetCommitResponseTopic.OffsetCommitResponsePartition(
                    partition_index=partition.partition_index, error_code=codes[topic.name, partition.partition_index]
                )
                for partition in topic.partitions
            ],
        )
        for topic in body.topics
    ]
    return OffsetCommitResponse(topics=topics)


def _check_offset(broker: BrokerContext, topic: str, requested: Any) -> ErrorCode:
    try:
        broker.store.partition(topic, requested.partition_index)
    except ProtocolError as error:
        return error.code
    if len(requested.committed_metadata or "") > METADATA_CHARACTERS_MAX:
        return ErrorCode.OFFSET_METADATA_TOO_LARGE
    return ErrorCode.NONE


def offset_delete(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle OffsetDelete, which deletes a group's offsets for some partitions."""
    body = request.body
    codes: dict[tuple[str, int], ErrorCode] = {}
    for topic in body.topics:
        for partition in topic.partitions:
            try:
                broker.store.partition(topic.name, partition.partition_index)
            except ProtocolError as error:
                codes[topic.name, partition.partition_index] = error.code
            else:
                codes[topic.name, partition.partition_index] = ErrorCode.NONE

    existing_partitions = [key for key, code in codes.items() if code is ErrorCode.NONE]
    try:
        codes |= broker.coordinator.delete_offsets(body.group_id, existing_partitions)
    except ProtocolError as error:
        return OffsetDeleteResponse(error_code=error.code, topics=[])
    except sqlite3.Error as error:
        _LOG.error("offsets of group %s were not deleted: %s", body.group_id, error)
        return OffsetDeleteResponse(error_code=ErrorCode.COORDINATOR_NOT_AVAILABLE, topics=[])

    topics = [
        OffsetDeleteResponse.OffsetDeleteResponseTopic(
            name=topic.name,
            partitions=[
                OffsetDeleteResponse.OffsetDeleteResponseTopic.OffsetDeleteResponsePartition(
                    partition_index=partition.partition_index, error_code=codes[topic.name, partition.partition_index]
                )
                for partition in topic.partitions
            ],
        )
        for topic in body.topics
    ]
    return OffsetDeleteResponse(error_code=ErrorCode.NONE, topics=topics)


def offset_fetch(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle OffsetFetch, for the requested partitions or for all of them."""
    body = request.body
    committed = broker.coordinator.load_committed(body.group_id)
    if body.topics is None:
        requested: dict[str, list[int]] = {}
        for topic, number in committed:
            requested.setdefault(topic, []).append(number)
    else:
        requested = {topic.name: list(topic.partition_indexes) for topic in body.topics}
    topics = [
        OffsetFetchResponse.OffsetFetchResponseTopic(
            name=name, partitions=[_build_offset_entry(number, committed.get((name, number))) for number in numbers]
        )
        for name, numbers in requested.items()
    ]
    return OffsetFetchResponse(topics=topics, error_code=ErrorCode.NONE)


def _build_offset_entry(number: int, offset: CommittedOffset | None) -> Any:
    return OffsetFetchResponse.OffsetFetchResponseTopic.OffsetFetchResponsePartition(
        partition_index=number,
        committed_offset=-1 if offset is None else offset.offset,
        committed_leader_epoch=-1 if offset is None else offset.leader_epoch,
        metadata="" if offset is None else offset.metadata,
        error_code=ErrorCode.NONE,
    )


def list_groups(broker: BrokerContext, _: KafkaRequest) -> Any:
    """Handle ListGroups, listing the groups that have members or committed offsets."""
    groups = []
    for name in broker.coordinator.names:
        group = broker.coordinator.get_group(name)
        kind = "consumer" if group is None else group.protocol_type
        groups.append(ListGroupsResponse.ListedGroup(group_id=name, protocol_type=kind))
    return ListGroupsResponse(error_code=ErrorCode.NONE, groups=groups)


def describe_groups(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle DescribeGroups, which returns the state and members of each group."""
    existing = set(broker.coordinator.names)
    groups = [_describe_group(broker, name, known=name in existing) for name in dict.fromkeys(request.body.groups)]
    return DescribeGroupsResponse(groups=groups)


def _describe_group(broker: BrokerContext, name: str, *, known: bool) -> Any:
    group = broker.coordinator.get_group(name)
    if group is None:
        state, kind = ("Empty", "consumer") if known else ("Dead", "")
        return DescribeGroupsResponse.DescribedGroup(
            error_code=ErrorCode.NONE,
            group_id=name,
            group_state=state,
            protocol_type=kind,
            protocol_data="",
            members=[],
        )

    members = [
        DescribeGroupsResponse.DescribedGroup.DescribedGroupMember(
            member_id=member.id,
            group_instance_id=member.joining.instance_id,
            client_id=member.joining.client_id,
            client_host=member.joining.client_host,
            member_metadata=member.get_metadata(group.protocol),
            member_assignment=member.assignment,
        )
        for member in group.members.values()
    ]
    return DescribeGroupsResponse.DescribedGroup(
        error_code=ErrorCode.NONE,
        group_id=name,
        group_state=group.state.value,
        protocol_type=group.protocol_type,
        protocol_data=group.protocol,
        members=members,
    )


def delete_groups(broker: BrokerContext, request: KafkaRequest) -> Any:
    """Handle DeleteGroups, which deletes empty groups and their offsets."""
    results = [
        DeleteGroupsResponse.DeletableGroupResult(group_id=name, error_code=broker.coordinator.delete(name))
        for name in request.body.groups_names
    ]
    return DeleteGroupsResponse(results=results)
