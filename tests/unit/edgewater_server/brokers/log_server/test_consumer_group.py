"""Tests for the consumer group state machine: joins, rebalances, leaves, timeouts and static membership."""

import sqlite3
from types import SimpleNamespace
from typing import Any

import pytest
from kafka.protocol.consumer import OffsetCommitRequest

from edgewater_server.brokers.log_server.codec import KafkaRequest
from edgewater_server.brokers.log_server.consumer_group import (
    ConsumerGroup,
    GroupState,
    JoinReply,
    JoinRequest,
    Replies,
    SyncReply,
)
from edgewater_server.brokers.log_server.error_codes import ErrorCode
from edgewater_server.brokers.log_server.group_member import parse_subscription
from edgewater_server.brokers.log_server.handlers.groups import offset_commit

SESSION_S, REBALANCE_S = 10.0, 30.0


def joining(
    member_id: str = "", instance_id: str | None = None, *, protocols: tuple[str, ...] = ("range",)
) -> JoinRequest:
    """Build a join request."""
    return JoinRequest(
        member_id=member_id,
        instance_id=instance_id,
        client_id="c",
        client_host="/127.0.0.1",
        session_timeout_s=SESSION_S,
        rebalance_timeout_s=REBALANCE_S,
        protocol_type="consumer",
        protocols=tuple((name, f"{name} of {member_id or instance_id}".encode()) for name in protocols),
    )


def new_group(delay_s: float = 0.0) -> ConsumerGroup:
    """Create an empty group."""
    return ConsumerGroup("g", delay_s, 10)


def joins(replies: Replies) -> dict[int, JoinReply]:
    """Return the join replies, keyed by ticket."""
    return {ticket: reply for ticket, reply in replies if isinstance(reply, JoinReply)}


def syncs(replies: Replies) -> dict[int, SyncReply]:
    """Return the sync replies, keyed by ticket."""
    return {ticket: reply for ticket, reply in replies if isinstance(reply, SyncReply)}


def stable(*instances: str | None) -> tuple[ConsumerGroup, list[str]]:
    """Create a stable group of members m0, m1 ... with assignments a0, a1 ..., led by m0."""
    group = new_group(1.0)
    for number, instance in enumerate(instances):
        assert group.join(number, joining("", instance), f"m{number}", 0.0) == []
    members = [reply.member_id for reply in joins(group.tick(1.0)).values()]
    given = {member: f"a{number}".encode() for number, member in enumerate(members)}
    for number, member in reversed(list(enumerate(members))):
        group.sync(100 + number, member, instances[number], generation=1, given=given if number == 0 else {}, now_s=1.0)
    assert group.state is GroupState.STABLE
    return group, members


def test_first_member_becomes_leader_and_gets_its_assignment() -> None:
    group = new_group()
    reply = joins(group.join(1, joining(), "m0", 0.0))[1]
    assert (reply.code, reply.member_id, reply.leader, reply.generation, reply.protocol) == (
        ErrorCode.NONE, "m0", "m0", 1, "range",
    )  # fmt: skip
    assert reply.members == (("m0", None, b"range of None"),)
    answer = syncs(group.sync(2, "m0", None, generation=1, given={"m0": b"all"}, now_s=0.0))[2]
    assert answer == SyncReply(ErrorCode.NONE, b"all")
    assert group.state is GroupState.STABLE


def test_members_joining_within_the_initial_delay_share_the_first_generation() -> None:
    group = new_group(3.0)
    assert group.join(1, joining(), "m0", 0.0) == []
    assert group.join(2, joining(), "m1", 1.0) == []
    assert group.next_deadline_s() == 3.0
    assert group.tick(2.9) == []
    answers = joins(group.tick(3.0))
    assert {reply.generation for reply in answers.values()} == {1}
    assert len(answers[1].members) == 2
    assert answers[2].members == ()


def test_follower_sync_completes_when_the_leader_syncs() -> None:
    group = new_group(1.0)
    group.join(1, joining(), "m0", 0.0)
    group.join(2, joining(), "m1", 0.0)
    group.tick(1.0)
    assert group.sync(3, "m1", None, generation=1, given={}, now_s=1.0) == []
    answers = syncs(group.sync(4, "m0", None, generation=1, given={"m0": b"x", "m1": b"y"}, now_s=1.0))
    assert answers == {3: SyncReply(ErrorCode.NONE, b"y"), 4: SyncReply(ErrorCode.NONE, b"x")}


def test_new_member_triggers_a_rebalance() -> None:
    group, (first,) = stable(None)
    assert group.join(1, joining(), "new", 2.0) == []
    assert group.heartbeat(first, None, 1, 2.5) is ErrorCode.REBALANCE_IN_PROGRESS
    answers = joins(group.join(2, joining(first), "", 3.0))
    assert {reply.generation for reply in answers.values()} == {2}
    assert group.sync(3, first, None, generation=1, given={}, now_s=3.0) == [
        (3, SyncReply(ErrorCode.ILLEGAL_GENERATION))
    ]


def test_member_that_does_not_rejoin_is_removed_at_the_rebalance_timeout() -> None:
    group, (first, second) = stable(None, None)
    group.join(1, joining(), "new", 2.0)
    group.join(2, joining(second), "", 2.0)
    now_s = 2.0
    while now_s < 2.0 + REBALANCE_S:
        assert group.heartbeat(first, None, 1, now_s) is ErrorCode.REBALANCE_IN_PROGRESS
        assert group.tick(now_s) == []
        now_s += SESSION_S / 2
    answers = joins(group.tick(2.0 + REBALANCE_S))
    assert set(answers) == {1, 2}
    assert first not in group.members
    assert group.heartbeat(first, None, 1, now_s) is ErrorCode.UNKNOWN_MEMBER_ID


def test_silent_member_is_removed_at_its_session_timeout() -> None:
    group, (first, second) = stable(None, None)
    group.heartbeat(second, None, 1, 9.0)
    assert group.next_deadline_s() == 1.0 + SESSION_S
    assert group.tick(1.0 + SESSION_S) == []
    assert first not in group.members
    assert group.heartbeat(second, None, 1, 11.5) is ErrorCode.REBALANCE_IN_PROGRESS
    reply = joins(group.join(5, joining(second), "", 12.0))[5]
    assert (reply.leader, reply.generation) == (second, 2)


def test_leaving_starts_a_rebalance_or_empties_the_group() -> None:
    group, (first, second) = stable(None, None)
    code, _ = group.leave(first, None, 2.0)
    assert code is ErrorCode.NONE
    assert group.state is GroupState.PREPARING
    assert group.leave(second, None, 2.0)[0] is ErrorCode.NONE
    assert group.state is GroupState.EMPTY
    assert group.leave(second, None, 2.0)[0] is ErrorCode.UNKNOWN_MEMBER_ID


def test_returning_static_member_keeps_its_assignment_and_fences_its_old_id() -> None:
    group, (first, second) = stable("i0", "i1")
    reply = joins(group.join(1, joining("", "i1"), "back", 3.0))[1]
    assert (reply.code, reply.member_id, reply.generation) == (ErrorCode.NONE, "back", 1)
    assert syncs(group.sync(2, "back", "i1", generation=1, given={}, now_s=3.0)) == {
        2: SyncReply(ErrorCode.NONE, b"a1")
    }
    assert group.state is GroupState.STABLE
    assert group.heartbeat(first, "i0", 1, 3.0) is ErrorCode.NONE
    assert group.heartbeat(second, "i1", 1, 3.0) is ErrorCode.FENCED_INSTANCE_ID


def test_returning_static_leader_keeps_its_assignment_without_reassigning() -> None:
    group, (first, _) = stable("i0", "i1")
    reply = joins(group.join(1, joining("", "i0"), "back", 3.0))[1]
    assert reply.leader == first != reply.member_id
    assert reply.members == ()
    assert syncs(group.sync(2, "back", "i0", generation=1, given={}, now_s=3.0)) == {
        2: SyncReply(ErrorCode.NONE, b"a0")
    }
    assert group.leader == "back"


def test_absent_static_member_stays_until_its_session_timeout() -> None:
    group, (first, second) = stable("i0", "i1")
    group.join(1, joining(first, "i0", protocols=("range", "other")), "", 2.0)
    assert group.state is GroupState.PREPARING
    assert second in group.members
    answers = joins(group.tick(1.0 + SESSION_S))
    assert second not in group.members
    assert answers[1].generation == 2


def test_static_member_can_be_removed_by_instance_id() -> None:
    group, _ = stable("i0", "i1")
    assert group.leave("", "i1", 2.0)[0] is ErrorCode.NONE
    assert len(group.members) == 1


def test_unchanged_rejoin_triggers_a_rebalance_only_for_the_leader() -> None:
    group, (first, second) = stable(None, None)
    reply = joins(group.join(1, group.members[second].joining, "", 2.0))[1]
    assert (reply.generation, group.state) == (1, GroupState.STABLE)
    assert joins(group.join(2, group.members[first].joining, "", 2.0)) == {}
    assert group.state is GroupState.PREPARING


def test_group_chooses_the_most_preferred_common_protocol() -> None:
    group = new_group(1.0)
    for number, protocols in enumerate([("a", "b"), ("b", "a"), ("b", "a", "c")]):
        group.join(number, joining("", None, protocols=protocols), f"m{number}", 0.0)
    assert {reply.protocol for reply in joins(group.tick(1.0)).values()} == {"b"}


def test_member_without_a_common_protocol_is_rejected() -> None:
    group, _ = stable(None)
    reply = joins(group.join(1, joining("", None, protocols=("sticky",)), "m1", 2.0))[1]
    assert reply.code is ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    assert group.state is GroupState.STABLE


def test_invited_member_id_is_valid_until_the_session_timeout() -> None:
    group = new_group()
    assert group.invite("m0", SESSION_S, 0.0) == JoinReply(code=ErrorCode.MEMBER_ID_REQUIRED, member_id="m0")
    assert joins(group.join(1, joining("m0"), "", 1.0))[1].code is ErrorCode.NONE
    group.invite("late", SESSION_S, 2.0)
    group.tick(2.0 + SESSION_S)
    assert joins(group.join(2, joining("late"), "", 13.0))[2].code is ErrorCode.UNKNOWN_MEMBER_ID


def test_member_beyond_the_group_limit_is_rejected() -> None:
    group = ConsumerGroup("g", 0.0, 1)
    group.join(1, joining(), "m0", 0.0)
    assert joins(group.join(2, joining(), "m1", 0.0))[2].code is ErrorCode.GROUP_MAX_SIZE_REACHED
    assert group.invite("m2", SESSION_S, 0.0).code is ErrorCode.GROUP_MAX_SIZE_REACHED


def test_only_assigned_members_of_the_current_generation_may_commit() -> None:
    group, (first,) = stable(None)
    assert group.check_commit(first, None, 1, 2.0) is ErrorCode.NONE
    assert group.check_commit(first, None, 7, 2.0) is ErrorCode.ILLEGAL_GENERATION
    assert group.check_commit("other", None, 1, 2.0) is ErrorCode.UNKNOWN_MEMBER_ID
    assert group.check_commit("", None, -1, 2.0) is ErrorCode.UNKNOWN_MEMBER_ID
    assert new_group().check_commit("", None, -1, 2.0) is ErrorCode.NONE
    group.join(1, joining(first), "", 3.0)
    assert group.state is GroupState.COMPLETING
    assert group.check_commit(first, None, 2, 3.0) is ErrorCode.REBALANCE_IN_PROGRESS


def test_leader_that_never_syncs_is_removed_at_the_rebalance_timeout() -> None:
    group = new_group(1.0)
    group.join(1, joining(), "m0", 0.0)
    group.join(2, joining(), "m1", 0.0)
    group.tick(1.0)
    group.sync(3, "m1", None, generation=1, given={}, now_s=1.0)
    now_s = 1.0
    while now_s < 1.0 + REBALANCE_S:
        group.heartbeat("m0", None, 1, now_s)
        assert group.tick(now_s) == []
        now_s += SESSION_S / 2
    assert syncs(group.tick(1.0 + REBALANCE_S)) == {3: SyncReply(ErrorCode.REBALANCE_IN_PROGRESS)}
    assert list(group.members) == ["m1"]


@pytest.mark.parametrize(
    ("metadata", "topics"),
    [
        (b"\0\1\0\0\0\2\0\1a\0\2bc\xff\xff\xff\xff", {"a", "bc"}),
        (b"\0\0\0\0\0\0", set()),
        (b"", None),
        (b"\0\0\0\0\0\1\0\5ab", None),
        (b"\0\0\0\0\0\1\0\1\xff", None),
    ],
)
def test_subscription_is_parsed_only_from_valid_consumer_metadata(metadata: bytes, topics: set[str] | None) -> None:
    assert parse_subscription(metadata) == topics


def test_offset_commit_that_cannot_be_stored_returns_a_retriable_error() -> None:

    def full(*_: object) -> None:
        raise sqlite3.OperationalError("database or disk is full")

    coordinator = SimpleNamespace(check_commit=lambda *_: ErrorCode.NONE, commit=full)
    broker: Any = SimpleNamespace(store=SimpleNamespace(partition=lambda *_: None), coordinator=coordinator)
    body = OffsetCommitRequest(
        version=2, group_id="g", generation_id_or_member_epoch=-1, member_id="", topics=[],
    )  # fmt: skip
    partition = OffsetCommitRequest.OffsetCommitRequestTopic.OffsetCommitRequestPartition(
        partition_index=0, committed_offset=7, committed_metadata=""
    )
    body.topics = [OffsetCommitRequest.OffsetCommitRequestTopic(name="t", partitions=[partition])]
    answer = offset_commit(broker, KafkaRequest(8, 2, 1, "c", "h", body))
    assert answer.topics[0].partitions[0].error_code == ErrorCode.COORDINATOR_NOT_AVAILABLE
