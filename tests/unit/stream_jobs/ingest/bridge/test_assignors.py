"""Test how the group's leader gives whole partitions to bridges, and what it does if that would be uneven."""

import random
from collections.abc import Mapping

import msgspec
import pytest

from edgewater import limits
from edgewater.protocol.shard_tables import ShardTable, first_table, spread_to_new_partitions
from stream_jobs.ingest.bridge.assignors import Announcement, AssignmentDetails, assign_whole_partitions, decode_details
from stream_jobs.shard_sets import decode_assignment


class Group:
    """Bridges that announce their last assignment at each rebalance."""

    def __init__(self, partitions: int) -> None:
        self.table = first_table(partitions)
        self.generation = 0
        self.assignments: dict[str, bytes] = {}

    def announce(self, name: str, weight: float = 1.0, table: ShardTable | None = None) -> bytes:
        table = table or self.table
        assignment = self.assignments.get(name, b"")
        return msgspec.json.encode(Announcement(weight, self.generation, assignment, table.number, table.partitions))

    def rebalance(self, weights: Mapping[str, float], **metadata: bytes) -> dict[str, frozenset[int]]:
        """Return each bridge's shards. Members in `metadata` announce that instead of their last assignment."""
        announced = {name: self.announce(name, weight) for name, weight in weights.items()}
        self.assignments = assign_whole_partitions(announced | metadata)
        self.generation += 1
        shares = {name: decode_assignment(assignment) for name, assignment in self.assignments.items()}
        assert sorted(shard for share in shares.values() for shard in share) == list(range(limits.SHARDS))
        return shares

    @property
    def details(self) -> AssignmentDetails:
        (details,) = {decode_details(assignment) for assignment in self.assignments.values()}
        assert details is not None
        return details

    def count_shared_partitions(self) -> int:
        used = [{self.table.partitions[shard] for shard in decode_assignment(one)} for one in self.assignments.values()]
        return sum(sum(partition in own for own in used) > 1 for partition in set(self.table.partitions))


def equal(count: int) -> dict[str, float]:
    return {f"bridge-{number}": 1.0 for number in range(count)}


def assert_balanced(shares: Mapping[str, frozenset[int]], weights: Mapping[str, float]) -> None:
    for name, weight in weights.items():
        assert len(shares[name]) == pytest.approx(limits.SHARDS * weight / sum(weights.values()), rel=0.25), name


@pytest.mark.parametrize(("bridges", "partitions"), [(1, 1), (2, 4), (4, 4), (3, 12), (8, 32), (43, 172)])
def test_each_partition_goes_to_one_bridge_and_loads_are_even(bridges: int, partitions: int) -> None:
    group = Group(partitions)
    assert_balanced(group.rebalance(equal(bridges)), equal(bridges))
    assert group.count_shared_partitions() == 0
    assert group.details == AssignmentDetails(1)


@pytest.mark.parametrize("partitions", [1, 4, 32])
def test_joining_bridge_takes_about_its_share(partitions: int) -> None:
    group = Group(partitions)
    before = group.rebalance(equal(1))
    for count in range(2, 9):
        after = group.rebalance(equal(count))
        moved = sum(len(share - before.get(name, frozenset())) for name, share in after.items())
        assert 0.7 / count < moved / limits.SHARDS < 1.6 / count, count
        before = after


def test_joining_bridge_takes_the_partition_that_the_others_shared() -> None:
    group = Group(3)
    group.rebalance(equal(1))
    before = group.rebalance(equal(2))
    assert group.count_shared_partitions() == 1
    after = group.rebalance(equal(3))
    assert group.count_shared_partitions() == 0
    assert all(after[name] <= share for name, share in before.items())


@pytest.mark.parametrize(("bridges", "partitions"), [(4, 4), (4, 16), (8, 32)])
def test_only_the_shards_of_a_bridge_that_leaves_move(bridges: int, partitions: int) -> None:
    for leaving in equal(bridges):
        group = Group(partitions)
        before = group.rebalance(equal(bridges))
        after = group.rebalance({name: 1.0 for name in before if name != leaving})
        assert all(share >= before[name] for name, share in after.items())
        assert group.count_shared_partitions() <= 1


def test_any_history_gives_balanced_loads_that_the_next_rebalance_keeps(seed: int) -> None:
    choices = random.Random(seed)
    for _ in range(8):
        group = Group(choices.randint(1, 40))
        for _ in range(6):
            names = choices.sample(sorted(equal(8)), choices.randint(1, 6))
            weights = {name: choices.choice((0.0, 1.0, 1.0, 2.0, 3.0)) for name in names} | {"steady": 1.0}
            shares = group.rebalance(weights)
            assert_balanced(shares, weights)
            if not group.details.is_shared:
                assert group.count_shared_partitions() == 0
                assert group.rebalance(weights) == shares


@pytest.mark.parametrize("weights", [equal(3), equal(5), equal(20), {"a": 6.0, "b": 1.0, "standby": 0.0}])
def test_too_few_partitions_are_shared_until_the_recommended_number_is_added(weights: dict[str, float]) -> None:
    group = Group(4)
    assert_balanced(group.rebalance(weights), weights)
    assert group.details.is_shared
    assert group.details.recommended_partitions == 4 * sum(weights.values())
    group.table = spread_to_new_partitions(group.table, group.details.recommended_partitions, 4)
    assert_balanced(group.rebalance(weights), weights)
    assert group.details == AssignmentDetails(2)
    assert group.count_shared_partitions() == 0


def test_no_partitions_are_recommended_if_a_share_is_less_than_a_shard() -> None:
    group = Group(4)
    group.rebalance({"large": 10.0, "small": 0.01})
    assert group.details == AssignmentDetails(1, is_shared=True, recommended_partitions=0)


def test_standby_keeps_its_partitions_when_a_paused_bridge_returns_with_an_old_claim() -> None:
    group = Group(16)
    group.rebalance({"z": 1.0})
    outdated = group.announce("z")
    before = group.rebalance(equal(3))
    after = group.rebalance(equal(3), z=outdated)
    assert all(after[name] <= share for name, share in before.items())


def test_newest_announced_table_counts() -> None:
    group = Group(1)
    outdated = group.announce("a")
    group.table = spread_to_new_partitions(group.table, 8, 1)
    group.rebalance({"b": 1.0}, a=outdated)
    assert group.details == AssignmentDetails(2)
    assert group.count_shared_partitions() == 0


@pytest.mark.parametrize("metadata", [b"", b"1", b"\xff", b'{"weight":-1}', b'{"table_number":9,"partitions":[0]}'])
def test_member_with_invalid_metadata_gets_an_equal_share(metadata: bytes) -> None:
    assert_balanced(Group(4).rebalance({"valid": 1.0}, other=metadata), {"valid": 1.0, "other": 1.0})
