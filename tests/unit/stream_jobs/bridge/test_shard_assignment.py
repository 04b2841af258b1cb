"""Which shards each bridge serves: the ring over what members say, and how a share travels."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from edgewater import limits
from edgewater.errors import SettingsError, StopError
from stream_jobs.bridge.hello_requests import PER_TICK, Invitations
from stream_jobs.bridge.settings import BridgeSettings, parse_shards
from stream_jobs.bridge.shard_assignment import Serving, decode_share, encode_share, ranges, shares

ALL = frozenset(range(limits.SHARDS))


def decided(**weights: bytes) -> dict[str, frozenset[int]]:
    """Who gets which shards."""
    return {name: decode_share(share) for name, share in shares(weights).items()}


def test_a_share_travels_in_64_bytes() -> None:
    """Any set of shards comes back."""
    for share in (frozenset(), ALL, frozenset({0, 7, 8, 255})):
        assert len(encode_share(share)) == 64
        assert decode_share(encode_share(share)) == share
    assert decode_share(b"") == decode_share(b"none") == frozenset()


@pytest.mark.parametrize("count", [1, 2, 3, 10, 40])
def test_every_shard_has_one_bridge(count: int) -> None:
    """Whatever the members say, together they have every shard once."""
    found = decided(**{f"bridge-{n}": b"1" for n in range(count)})
    assert sum(len(share) for share in found.values()) == limits.SHARDS
    assert frozenset().union(*found.values()) == ALL


@pytest.mark.parametrize("count", range(2, 9))
def test_a_bridge_that_joins_takes_about_one_in_n_from_the_others(count: int) -> None:
    """Nothing moves between those that were there."""
    before = decided(**{f"bridge-{n}": b"1" for n in range(count - 1)})
    after = decided(**{f"bridge-{n}": b"1" for n in range(count)})
    taken = after[f"bridge-{count - 1}"]
    assert 0.5 / count < len(taken) / limits.SHARDS < 1.6 / count
    for name, share in before.items():
        assert after[name] == share - taken


def test_weights() -> None:
    """Shares follow weights; weight 0 has none, and where nobody has any all are equal."""
    found = decided(heavy=b"3", one=b"1", two=b"1", none=b"0")
    assert 0.48 < len(found["heavy"]) / limits.SHARDS < 0.72
    assert found["none"] == frozenset()
    assert all(share for share in decided(one=b"0", two=b"0").values())
    assert decided(one=b"0.0001", two=b"0")["one"] == ALL


@pytest.mark.parametrize("said", [b"", b"many", b"-1", b"nan", b"1e9", b"\xff"])
def test_what_nobody_understands_is_one_share(said: bytes) -> None:
    """A member of another version does not stop the group."""
    assert decided(one=said, two=b"1") == decided(one=b"1", two=b"1")


def test_ranges_are_read_as_they_are_written() -> None:
    """For people, and back."""
    assert ranges(frozenset({0, 1, 2, 7, 9, 10})) == "0-2,7,9-10"
    assert ranges(frozenset()) == ""
    for share in decided(one=b"1", two=b"2").values():
        assert parse_shards(ranges(share)) == share


@pytest.mark.parametrize("name", ["", "a b", ".", "ä", "x" * 250])
def test_a_name_that_a_group_does_not_take_is_refused(name: str) -> None:
    """Before anything is connected."""
    with pytest.raises(SettingsError, match="name"):
        Serving(BridgeSettings(name=name), lambda: None)


def test_fixed_shards_are_known_at_once() -> None:
    """Without a group, and without a log."""
    serving = Serving(BridgeSettings(shards="0-2"), lambda: None)
    serving.begin()
    assert serving.follow() == ({0, 1, 2}, frozenset())
    assert serving.follow() == (frozenset(), frozenset())
    assert serving.known
    assert serving.fields() == {"shards": 3, "shard_ranges": "0-2"}
    serving.close()


class _Member:
    """A member whose group says what the test says."""

    latest: tuple[int, bytes] | None = None
    failure: StopError | None = None
    state = "joining"


def grouped() -> tuple[Serving, _Member]:
    """A bridge in a group, and what the group says."""
    serving, member = Serving(BridgeSettings(), lambda: None), _Member()
    serving._member = member  # type: ignore[assignment]
    return serving, member


def test_the_group_decides_and_what_it_said_last_counts() -> None:
    """Gained and lost are the difference; before the first assignment nothing is known."""
    serving, member = grouped()
    assert serving.follow() == (frozenset(), frozenset())
    assert not serving.known
    member.latest = (1, encode_share(frozenset({1, 2})))
    assert serving.follow() == ({1, 2}, frozenset())
    member.latest, member.state = (2, encode_share(frozenset({2, 3}))), "lost"
    assert serving.follow() == ({3}, {1})
    assert serving.fields() == {"shards": 2, "shard_ranges": "2-3", "group": "lost", "generation": 2}
    member.latest = (3, encode_share(frozenset()))
    assert serving.follow() == (frozenset(), {2, 3})
    assert serving.known, "a bridge may serve none"


def test_a_bridge_whose_name_another_has_taken_ends() -> None:
    """The group's error is the bridge's."""
    serving, member = grouped()
    member.failure = StopError("another process has joined")
    with pytest.raises(StopError, match="another process"):
        serving.follow()


def devices_of(count: int) -> Callable[[int], list[str]]:
    """As many devices in each shard."""
    return lambda shard: [f"{shard}/{n}" for n in range(count)]


def test_devices_are_invited_shard_by_shard_at_a_bounded_rate() -> None:
    """Each once; a shard that is given up meanwhile is not gone on with."""
    invitations, sent = Invitations(), list[str]()
    invitations.add([3, 1])
    invitations.add([1, 2])
    assert invitations.send(devices_of(PER_TICK // 2), lambda device: not sent.append(device)) == PER_TICK
    assert {device.partition("/")[0] for device in sent} == {"1", "3"}
    invitations.add([5, 6])
    assert invitations.send(devices_of(PER_TICK + 10), lambda device: not sent.append(device)) == PER_TICK
    invitations.remove([2, 6])
    rest = invitations.send(devices_of(3), lambda device: not sent.append(device))
    assert sent[-rest:] == ["5/0", "5/1", "5/2"]
    assert invitations.send(devices_of(3), lambda _: True) == 0


def test_an_invitation_that_nobody_takes_waits() -> None:
    """A full connection is tried again, with the same device."""
    invitations, sent = Invitations(), list[str]()
    invitations.add([1])
    assert invitations.send(devices_of(2), lambda _: False) == 0
    assert invitations.send(devices_of(2), lambda device: not sent.append(device)) == 2
    assert sent == ["1/0", "1/1"]
