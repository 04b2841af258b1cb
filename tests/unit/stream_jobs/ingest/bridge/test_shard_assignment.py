"""Test how shards are assigned to bridges, and the hello requests that follow an assignment."""

from collections.abc import Callable
from unittest.mock import ANY

import pytest

from edgewater import limits
from edgewater.errors import SettingsError, StopError
from edgewater.protocol.shard_tables import first_table, spread_to_new_partitions
from stream_jobs.ingest.bridge.assignors import assign_whole_partitions
from stream_jobs.ingest.bridge.hello_requests import REQUESTS_PER_TICK, HelloRequests
from stream_jobs.ingest.bridge.settings import BridgeSettings
from stream_jobs.ingest.bridge.shard_assignment import ShardAssignment
from stream_jobs.kafka.client import GroupAssignment
from stream_jobs.shard_sets import decode_assignment, encode_assignment, format_shard_ranges, parse_shards

ALL = frozenset(range(limits.SHARDS))


def decided(**weights: bytes) -> dict[str, frozenset[int]]:
    """Return the shards that each member is assigned."""
    announcements = {name: b'{"weight": %s}' % weight for name, weight in weights.items()}
    return {name: decode_assignment(share) for name, share in assign_whole_partitions(announcements).items()}


def test_assignment_round_trips_through_64_bytes() -> None:
    for share in (frozenset(), ALL, frozenset({0, 7, 8, 255})):
        assert len(encode_assignment(share)) == 64
        assert decode_assignment(encode_assignment(share)) == share
    assert decode_assignment(b"") == decode_assignment(b"none") == frozenset()


@pytest.mark.parametrize("count", [1, 2, 3, 10, 40])
def test_every_shard_is_assigned_to_exactly_one_bridge(count: int) -> None:
    found = decided(**{f"bridge-{n}": b"1" for n in range(count)})
    assert sum(len(share) for share in found.values()) == limits.SHARDS
    assert frozenset().union(*found.values()) == ALL


def test_shares_follow_weights_and_are_equal_if_all_are_zero() -> None:
    found = decided(heavy=b"3", one=b"1", two=b"1", none=b"0")
    assert 0.48 < len(found["heavy"]) / limits.SHARDS < 0.72
    assert found["none"] == frozenset()
    assert all(share for share in decided(one=b"0", two=b"0").values())
    assert decided(one=b"0.0001", two=b"0")["one"] == ALL


@pytest.mark.parametrize("user_data", [b"", b"many", b"-1", b"nan", b"1e9", b"\xff"])
def test_invalid_weight_counts_as_one(user_data: bytes) -> None:
    """A member of another version must not break the group."""
    assert decided(one=user_data, two=b"1") == decided(one=b"1", two=b"1")


def test_shard_ranges_round_trip_through_text() -> None:
    assert format_shard_ranges(frozenset({0, 1, 2, 7, 9, 10})) == "0-2,7,9-10"
    assert format_shard_ranges(frozenset()) == ""
    for share in decided(one=b"1", two=b"2").values():
        assert parse_shards(format_shard_ranges(share)) == share


@pytest.mark.parametrize("name", ["", "a b", ".", "ä", "x" * 250])
def test_invalid_member_name_is_rejected_before_connecting(name: str) -> None:
    with pytest.raises(SettingsError, match="name"):
        ShardAssignment(BridgeSettings(name=name), lambda: None)


def test_fixed_shards_are_assigned_without_a_group() -> None:
    serving = ShardAssignment(BridgeSettings(shards="0-2"), lambda: None)
    serving.follow_table(first_table(4), is_moving=False)
    assert serving.poll_changes() == ({0, 1, 2}, frozenset())
    assert serving.poll_changes() == (frozenset(), frozenset())
    assert serving.is_assigned
    assert serving.status_fields() == {"shards": 3, "shard_ranges": "0-2"}
    serving.close()


class _Member:
    """A fake group member whose assignment the test sets."""

    latest: tuple[int, bytes] | None = None
    failure: StopError | None = None
    state = "joining"
    outdated: tuple[int, bytes] | None = None

    def start(self) -> None:
        pass


def grouped() -> tuple[ShardAssignment, _Member]:
    """A bridge's shard assignment and its fake group member."""
    serving, member = ShardAssignment(BridgeSettings(), lambda: None), _Member()
    serving._member = member  # type: ignore[assignment]
    return serving, member


def test_polling_reports_gained_and_lost_shards_of_the_latest_assignment() -> None:
    serving, member = grouped()
    assert serving.poll_changes() == (frozenset(), frozenset())
    assert not serving.is_assigned
    member.latest = GroupAssignment(1, encode_assignment(frozenset({1, 2})))
    assert serving.poll_changes() == ({1, 2}, frozenset())
    member.latest, member.state = GroupAssignment(2, encode_assignment(frozenset({2, 3}))), "lost"
    assert serving.poll_changes() == ({3}, {1})
    fields = {"shards": 2, "shard_ranges": "2-3", "group": "lost", "generation": 2, "notices": ANY}
    assert serving.status_fields() == fields
    member.latest = GroupAssignment(3, encode_assignment(frozenset()))
    assert serving.poll_changes() == (frozenset(), {2, 3})
    assert serving.is_assigned, "a bridge may serve none"


def test_bridge_asks_for_a_rebalance_once_its_shards_are_in_the_partitions_of_a_newer_table() -> None:
    serving, member = grouped()
    old = first_table(2)
    new = spread_to_new_partitions(old, 4, 2)
    serving.follow_table(old, is_moving=False)
    member.latest = GroupAssignment(1, assign_whole_partitions({"bridge": serving._announce()})["bridge"])
    serving.poll_changes()
    serving.follow_table(old, is_moving=False)
    serving.follow_table(new, is_moving=True)
    assert member.outdated is None
    serving.follow_table(new, is_moving=False)
    assert member.outdated == member.latest


def test_bridge_stops_when_another_takes_its_name() -> None:
    serving, member = grouped()
    member.failure = StopError("another process has joined")
    with pytest.raises(StopError, match="another process"):
        serving.poll_changes()


def devices_of(count: int) -> Callable[[int], list[str]]:
    """Return a function that lists this many devices for each shard."""
    return lambda shard: [f"{shard}/{n}" for n in range(count)]


def test_hello_requests_are_rate_limited_and_skip_removed_shards() -> None:
    invitations, sent = HelloRequests(), list[str]()
    invitations.add_shards([3, 1])
    invitations.add_shards([1, 2])
    assert (
        invitations.send(devices_of(REQUESTS_PER_TICK // 2), lambda device: not sent.append(device))
        == REQUESTS_PER_TICK
    )
    assert {device.partition("/")[0] for device in sent} == {"1", "3"}
    invitations.add_shards([5, 6])
    assert (
        invitations.send(devices_of(REQUESTS_PER_TICK + 10), lambda device: not sent.append(device))
        == REQUESTS_PER_TICK
    )
    invitations.remove_shards([2, 6])
    rest = invitations.send(devices_of(3), lambda device: not sent.append(device))
    assert sent[-rest:] == ["5/0", "5/1", "5/2"]
    assert invitations.send(devices_of(3), lambda _: True) == 0


def test_hello_request_is_retried_when_the_connection_is_full() -> None:
    invitations, sent = HelloRequests(), list[str]()
    invitations.add_shards([1])
    assert invitations.send(devices_of(2), lambda _: False) == 0
    assert invitations.send(devices_of(2), lambda device: not sent.append(device)) == 2
    assert sent == ["1/0", "1/1"]
