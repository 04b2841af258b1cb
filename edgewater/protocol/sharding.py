"""Map devices to shards by a fixed hash, and shards to partitions or bridges by consistent hashing.

The ring is Karger's consistent hashing with virtual nodes. Each member owns points on a circle of 2^64 in proportion to
its weight, and a key belongs to the member with the next point. Adding one of n equal members moves about 1/n of the
keys, all of them to the new member. The result depends only on hashes of the names, so it is the same in every process,
Python version and machine.

Limits: a ring has 1 to 4096 members, with weights from 0 (owns nothing) to 1000.
"""

from __future__ import annotations

import bisect
import hashlib
from collections.abc import Container, Mapping
from functools import lru_cache

from edgewater import limits
from edgewater.errors import RejectError, quote_value

from .names import get_gateway

_VIRTUAL_NODES = 128
_MEMBERS_MAX = 4096
_DEVICE_CACHE_SIZE = 1 << 17


def _hash_to_point(text: str) -> int:
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest(), "big")


@lru_cache(_DEVICE_CACHE_SIZE)
def shard_of(device: str) -> int:
    """Return the device's shard, from 0 to SHARDS - 1. It never changes, and a child has its gateway's."""
    return _hash_to_point(get_gateway(device) or device) % limits.SHARDS


class HashRing:
    """A consistent-hash ring over `members`, which maps each name to its relative weight."""

    def __init__(self, members: Mapping[str, float], virtual_nodes: int = _VIRTUAL_NODES) -> None:
        if not 1 <= len(members) <= _MEMBERS_MAX:
            raise RejectError(f"a ring has 1 to {_MEMBERS_MAX} members, not {len(members)}")

        points: list[tuple[int, str]] = []
        for name, weight in members.items():
            if not 0 <= weight <= limits.RING_WEIGHT_MAX:
                raise RejectError(f"weight {weight} of {quote_value(name)} is outside 0 to {limits.RING_WEIGHT_MAX:g}")
            points += [(_hash_to_point(f"{name}#{index}"), name) for index in range(round(virtual_nodes * weight))]
        if not points:
            raise RejectError("every member of the ring has weight 0; give at least one a weight above 0")

        points.sort()
        self._points = [point for point, _ in points]
        self._owners = [name for _, name in points]

    def owner(self, key: str, among: Container[str] | None = None) -> str:
        """Return the member that owns `key`. With `among`, all other members are skipped."""
        first = bisect.bisect_right(self._points, _hash_to_point(key))
        for index in range(first, first + len(self._owners)):
            name = self._owners[index % len(self._owners)]
            if among is None or name in among:
                return name
        raise RejectError(f"none of the allowed members is on the ring, so {quote_value(key)} has no owner")


def shard_table(members: Mapping[str, float]) -> tuple[str, ...]:
    """Return the owner of each shard, indexed by shard."""
    ring = HashRing(members)
    return tuple(ring.owner(f"shard-{shard}") for shard in range(limits.SHARDS))
