"""Shards, the hash ring and shard tables."""

import msgspec
import pytest

from edgewater import limits
from edgewater.errors import DecodeError, RejectError, StopError
from edgewater.protocol.shard_tables import ShardTable, decode_table, encode_table, first_table, newest_table
from edgewater.protocol.sharding import HashRing, shard_of, shard_table


def test_shard_of_a_device_is_stable() -> None:
    assert [shard_of(name) for name in ("dev-1", "pi4", "a")] == [239, 232, 47]


def test_adding_a_member_moves_its_share_of_shards_only_to_it() -> None:
    before = shard_table({f"b{n}": 1.0 for n in range(4)})
    after = shard_table({f"b{n}": 1.0 for n in range(5)})
    moved = [shard for shard in range(limits.SHARDS) if before[shard] != after[shard]]
    assert 0.1 < len(moved) / limits.SHARDS < 0.3
    assert {after[shard] for shard in moved} == {"b4"}


def test_ring_distributes_keys_by_weight() -> None:
    ring = HashRing({"big": 3.0, "small": 1.0, "none": 0.0})
    owners = [ring.owner(str(key)) for key in range(20_000)]
    assert 0.65 < owners.count("big") / len(owners) < 0.85
    assert "none" not in owners


def test_empty_ring_and_invalid_weights_are_rejected() -> None:
    for members in ({}, {"a": 0.0}, {"a": -1.0}):
        with pytest.raises(RejectError):
            HashRing(members)


def test_only_the_first_table_with_the_next_number_counts() -> None:
    one, other = first_table(4), first_table(8)
    second = ShardTable(1, 2, other.partitions)
    records = [b"garbage", encode_table(second), encode_table(one), encode_table(other), encode_table(second)]
    assert newest_table(records[:3]) == one
    assert newest_table(records) == second
    assert newest_table([]) is None


def test_invalid_table_raises_decode_error() -> None:
    for wrong in (ShardTable(1, 1, (0,) * 3), ShardTable(0, 1, (0,) * limits.SHARDS)):
        with pytest.raises(DecodeError):
            decode_table(msgspec.msgpack.encode(wrong))


def test_table_of_a_newer_version_stops_the_reader() -> None:
    """A reader that continued with the previous table would send rows to a partition that no longer accepts them."""
    with pytest.raises(StopError, match=r"version 2.*upgrade this part"):
        newest_table([encode_table(first_table(4)), msgspec.msgpack.encode([2, {"shards": 512}])])
