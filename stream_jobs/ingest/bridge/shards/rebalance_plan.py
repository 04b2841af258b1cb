"""Plan a small number of shard moves that balance the load across partitions.

A partition's fair share of the load is proportional to its weight. While the most loaded partition has more than
`ratio_max` times its share, one of its shards moves to the least loaded partition. The shard chosen is the one that
brings the source closest to its share without making the destination the most loaded.

Guarantees: the same loads always give the same plan.

Limits: there are at most as many moves as shards. A shard cannot be split, so a plan may end above `ratio_max` if a
single shard exceeds a partition's share. `ratio_after` shows that.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from edgewater.errors import RejectError

RATIO_MAX = 1.1
"""The default target for the imbalance, which is the highest ratio of a partition's load to its fair share."""


@dataclass(frozen=True, slots=True)
class RebalancePlan:
    """The planned partition of each shard (`partitions[shard]`), and the imbalance before and after the moves."""

    partitions: tuple[int, ...]
    ratio_before: float
    ratio_after: float


def check_weights(weights: Sequence[float]) -> None:
    """Raise RejectError unless every weight is between 0 and 1000 and at least one is positive."""
    if not weights or any(not 0 <= weight <= 1000 for weight in weights) or not sum(weights):
        raise RejectError(f"partition weights are {list(weights)}; each is 0 to 1000, and at least one above 0")


def _partition_loads(partitions: Sequence[int], loads: Mapping[int, float], count: int) -> list[float]:
    sums = [0.0] * count
    for shard, partition in enumerate(partitions):
        sums[partition] += loads.get(shard, 0.0)
    return sums


def _fair_shares(total: float, weights: Sequence[float]) -> list[float]:
    return [total * weight / sum(weights) for weight in weights]


def compute_imbalance(partitions: Sequence[int], loads: Mapping[int, float], weights: Sequence[float]) -> float:
    """Return the highest ratio of a partition's load to its fair share, or 1.0 if there is no load.

    If a partition with weight 0 has any load, its ratio is taken to be twice the total load.
    """
    check_weights(weights)
    total = sum(loads.values())
    if not total:
        return 1.0
    sums = _partition_loads(partitions, loads, len(weights))
    return max(_load_ratio(load, share, total) for load, share in zip(sums, _fair_shares(total, weights), strict=True))


def _load_ratio(load: float, share: float, total: float) -> float:
    if share:
        return load / share
    return 2.0 * total if load else 0.0


def plan_rebalance(
    partitions: Sequence[int], loads: Mapping[int, float], weights: Sequence[float], ratio_max: float = RATIO_MAX
) -> RebalancePlan:
    """Plan how to spread shards with these loads (in any unit) over `len(weights)` partitions.

    Raise RejectError if the weights are invalid or `ratio_max` is below 1.
    """
    check_weights(weights)
    if not ratio_max >= 1:
        raise RejectError(f"a bound of {ratio_max:g} cannot be met; 1 is an even load")

    planned = list(partitions)
    total = sum(loads.values())
    shares = _fair_shares(total, weights)
    ratio_before = compute_imbalance(planned, loads, weights)

    for _ in range(len(planned)):
        partition_loads = _partition_loads(planned, loads, len(weights))
        ratios = [_load_ratio(load, share, total) for load, share in zip(partition_loads, shares, strict=True)]
        heavy = max(range(len(partition_loads)), key=lambda partition: ratios[partition])
        if ratios[heavy] <= ratio_max:
            break

        light = min(
            (partition for partition in range(len(partition_loads)) if weights[partition]),
            key=lambda partition: partition_loads[partition] / shares[partition] if shares[partition] else 0.0,
        )
        surplus = partition_loads[heavy] - shares[heavy]
        # With this much more load, the destination would be as overloaded as the source is now.
        capacity = shares[light] * ratios[heavy] - partition_loads[light]
        shard = _choose_shard(planned, loads, heavy, surplus, capacity)
        if shard is None:
            break
        planned[shard] = light

    return RebalancePlan(tuple(planned), ratio_before, compute_imbalance(planned, loads, weights))


def _choose_shard(
    partitions: Sequence[int], loads: Mapping[int, float], heavy: int, surplus: float, capacity: float
) -> int | None:
    """Return the shard of partition `heavy` whose load is closest to `surplus` and below `capacity`, or None."""
    shards = [shard for shard, partition in enumerate(partitions) if partition == heavy]
    candidates = [shard for shard in shards if 0 < loads.get(shard, 0.0) < capacity]
    return min(candidates, key=lambda shard: abs(loads[shard] - surplus), default=None)
