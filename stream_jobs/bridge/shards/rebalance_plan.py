"""Which shards to move where, so that partitions carry their part: few moves, the heaviest partition first.

A partition's part is its weight among all weights. While the heaviest partition has more than `ratio_max` times its
part, the shard goes that brings it nearest to its part without making the receiver, the lightest, the heaviest.

**Delivery**: the same loads give the same plan. **Bounds**: at most as many moves as shards; one shard that is heavier
than a partition's part cannot be split, so a plan may end above `ratio_max`, and says so.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from edgewater.errors import RejectError

__all__ = ["RATIO_MAX", "Plan", "balanced", "check_weights", "ratio"]

RATIO_MAX = 1.1
"""The heaviest partition's load over its part, which a plan aims to stay below."""


@dataclass(frozen=True, slots=True)
class Plan:
    """`partitions[shard]` as they shall be; the heaviest partition's load over its part, now and then."""

    partitions: tuple[int, ...]
    ratio_before: float
    ratio_after: float


def check_weights(weights: Sequence[float]) -> None:
    """RejectError for weights that share nothing out."""
    if not weights or any(not 0 <= weight <= 1000 for weight in weights) or not sum(weights):
        raise RejectError(f"partition weights are {list(weights)}; each is 0 to 1000, and at least one above 0")


def _sums(partitions: Sequence[int], loads: Mapping[int, float], count: int) -> list[float]:
    sums = [0.0] * count
    for shard, partition in enumerate(partitions):
        sums[partition] += loads.get(shard, 0.0)
    return sums


def _parts(total: float, weights: Sequence[float]) -> list[float]:
    return [total * weight / sum(weights) for weight in weights]


def ratio(partitions: Sequence[int], loads: Mapping[int, float], weights: Sequence[float]) -> float:
    """The largest load over its part among partitions; 1.0 where nothing has a load. A partition of weight 0 that has
    any counts as having twice the whole load."""
    check_weights(weights)
    total = sum(loads.values())
    if not total:
        return 1.0
    sums = _sums(partitions, loads, len(weights))
    return max(_over(load, part, total) for load, part in zip(sums, _parts(total, weights), strict=True))


def _over(load: float, part: float, total: float) -> float:
    return load / part if part else (2.0 * total if load else 0.0)


def balanced(
    partitions: Sequence[int], loads: Mapping[int, float], weights: Sequence[float], ratio_max: float = RATIO_MAX
) -> Plan:
    """A plan for shards with these loads (any unit) on `len(weights)` partitions.

    RejectError for weights that share nothing out, or a bound below 1.
    """
    check_weights(weights)
    if not ratio_max >= 1:
        raise RejectError(f"a bound of {ratio_max:g} cannot be met; 1 is an even load")
    now = list(partitions)
    total = sum(loads.values())
    parts = _parts(total, weights)
    before = ratio(now, loads, weights)
    for _ in range(len(now)):
        sums = _sums(now, loads, len(weights))
        overs = [_over(load, part, total) for load, part in zip(sums, parts, strict=True)]
        heavy = max(range(len(sums)), key=lambda p: overs[p])
        if overs[heavy] <= ratio_max:
            break
        light = min((p for p in range(len(sums)) if weights[p]), key=lambda p: sums[p] / parts[p] if parts[p] else 0.0)
        shard = _chosen(now, loads, heavy, sums[heavy] - parts[heavy], parts[light] * overs[heavy] - sums[light])
        if shard is None:
            break
        now[shard] = light
    return Plan(tuple(now), before, ratio(now, loads, weights))


def _chosen(
    partitions: Sequence[int], loads: Mapping[int, float], heavy: int, surplus: float, room: float
) -> int | None:
    """The shard of `heavy` whose load is nearest to what is too much there and below what the receiver may take."""
    fitting = [
        (abs(load - surplus), shard)
        for shard, partition in enumerate(partitions)
        if partition == heavy and 0 < (load := loads.get(shard, 0.0)) < room
    ]
    return min(fitting)[1] if fitting else None
