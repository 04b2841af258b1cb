"""Test kafka-python's consumer groups on both logs: rebalances, static and cooperative members, and offset resets."""

from collections.abc import Callable
from contextlib import ExitStack

import pytest
from kafka import KafkaAdminClient, TopicPartition
from kafka import errors as kafka_errors
from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor

from tests.support.services.group_members import poll_in_background, shares, wait_for_partitions
from tests.support.wait import until

from .conftest import Log
from .kafka_python import consuming, group_member, made, producing, values_of
from .matrix import shows

Fresh = Callable[[str], str]


@shows("kafka-python 3.0", "group of three members, one leaves")
def test_three_members_share_the_partitions_and_rebalance_when_one_leaves(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh
) -> None:
    name, group = made(admin, fresh("three"), 6), fresh("group")
    with ExitStack() as two, ExitStack() as third:
        members = [two.enter_context(poll_in_background(group_member(any_log, name, group))) for _ in range(2)]
        members.append(third.enter_context(poll_in_background(group_member(any_log, name, group))))
        until(lambda: shares(members) == [2, 2, 2], what="two partitions each")
        assert set.union(*(each.assignment() for each in members)) == {TopicPartition(name, n) for n in range(6)}
        third.close()
        until(lambda: shares(members[:2]) == [3, 3], what="three partitions each")


@shows("kafka-python 3.0", "cooperative-sticky group")
def test_cooperative_member_keeps_half_its_partitions_when_another_joins(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh
) -> None:
    name, group = made(admin, fresh("cooperative"), 4), fresh("group")
    options = {"partition_assignment_strategy": [CooperativeStickyAssignor]}
    with poll_in_background(group_member(any_log, name, group, **options)) as first:
        until(lambda: len(first.assignment()) == 4, what="all partitions")
        with poll_in_background(group_member(any_log, name, group, **options)) as second:
            until(lambda: shares([first, second]) == [2, 2], what="two partitions each")
            # Cooperative members agree in two rounds; between them the group has no protocol.
            until(
                lambda: admin.describe_groups([group])[group]["protocol_data"] == "cooperative-sticky",
                what="the second round to be over",
            )


@shows("kafka-python 3.0", "static membership: back without a rebalance, a second one fences the first")
def test_static_member_rejoins_in_the_same_generation_and_fences_its_predecessor(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh
) -> None:
    name, group = made(admin, fresh("static"), 2), fresh("group")
    first = group_member(any_log, name, group, group_instance_id="one")
    wait_for_partitions(first, 2)
    second = group_member(any_log, name, group, group_instance_id="one")
    wait_for_partitions(second, 2)
    (member,) = admin.describe_groups([group])[group]["members"]
    assert member["group_instance_id"] == "one"
    with pytest.raises(kafka_errors.FencedInstanceIdError):
        until(lambda: first.poll(100) and None, what="an error")
    for consumer in (first, second):
        consumer.close(autocommit=False)


@shows("kafka-python 3.0", "where to begin: earliest, latest, none; offsets for times")
def test_group_without_a_commit_starts_by_its_reset_policy(any_log: Log, admin: KafkaAdminClient, fresh: Fresh) -> None:
    name = made(admin, fresh("begin"))
    partition = TopicPartition(name, 0)
    with producing(any_log) as producer:
        for number in range(4):
            producer.send(name, b"%d" % number, partition=0, timestamp_ms=1_000 * number + 1_000).get(20)
        earliest = group_member(any_log, name, fresh("group"), auto_offset_reset="earliest")
        assert [record.value for record in values_of(earliest, 4)] == [b"0", b"1", b"2", b"3"]
        earliest.close()
        latest = group_member(any_log, name, fresh("group"), auto_offset_reset="latest")
        wait_for_partitions(latest, 1)
        assert latest.position(partition) == 4
        producer.send(name, b"4", partition=0, timestamp_ms=9_000).get(20)
        assert [record.value for record in values_of(latest, 1)] == [b"4"]
        latest.close()
    strict = group_member(any_log, name, fresh("group"), auto_offset_reset="none")
    with pytest.raises(kafka_errors.NoOffsetForPartitionError):
        until(lambda: strict.poll(100) and None, what="an error")
    strict.close(autocommit=False)
    with consuming(any_log) as consumer:
        times = {at: consumer.offsets_for_times({partition: at})[partition] for at in (0, 1_001, 4_000, 4_001, 9_001)}
    assert {at: found and (found.offset, found.timestamp) for at, found in times.items()} == {
        0: (0, 1_000), 1_001: (1, 2_000), 4_000: (3, 4_000), 4_001: (4, 9_000), 9_001: None,
    }  # fmt: skip
