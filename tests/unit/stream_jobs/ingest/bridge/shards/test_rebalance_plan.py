"""Test adding partitions, sampling the load of shards, and planning a rebalance."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from edgewater import limits
from edgewater.errors import RejectError
from edgewater.protocol.shard_tables import (
    decode_valid_tables,
    encode_table,
    first_table,
    next_shard_table,
    spread_to_new_partitions,
)
from stream_jobs.cli.shards import format_shard_ranges
from stream_jobs.ingest.bridge.shards.load_sampling import PartitionSample, compute_shard_rates, sample_partition
from stream_jobs.ingest.bridge.shards.rebalance_plan import compute_imbalance, plan_rebalance
from tests.support.fakes.worker_fakes import MemoryLog, readings_message


@pytest.mark.parametrize(("before", "after"), [(1, 2), (2, 3), (3, 4), (4, 6), (8, 9), (16, 20), (100, 101)])
def test_adding_partitions_moves_about_one_nth_of_the_shards(before: int, after: int) -> None:
    table = first_table(before)
    new = spread_to_new_partitions(table, after, before)
    moved = [(a, b) for a, b in zip(table.partitions, new.partitions, strict=True) if a != b]
    assert all(b >= before for _, b in moved)
    expected = limits.SHARDS * (after - before) / after
    assert len(moved) <= 1.6 * expected + 6, (len(moved), expected)
    assert len(moved) >= 0.4 * expected - 2, (len(moved), expected)
    assert new.number == 2


def test_adding_a_partition_preserves_manual_placements() -> None:
    changed = next_shard_table(first_table(3), [0] * limits.SHARDS)
    new = spread_to_new_partitions(changed, 4, 3)
    assert set(new.partitions) == {0, 3}
    assert new.number == 3


def test_first_of_two_tables_with_the_same_number_wins() -> None:
    one = first_table(2)
    two, other = next_shard_table(one, [0] * limits.SHARDS), next_shard_table(one, [1] * limits.SHARDS)
    three = next_shard_table(two, [1] * limits.SHARDS)
    values = [encode_table(table) for table in (one, two, other, one, three)] + [b"nonsense"]
    assert decode_valid_tables(values) == [one, two, three]


@settings(max_examples=15)
@given(seed=st.integers(0, 2**32), count=st.integers(2, 12))
def test_skewed_load_is_balanced_with_few_moves(seed: int, count: int) -> None:
    generator = random.Random(seed)
    loads = {shard: generator.paretovariate(1.5) for shard in range(limits.SHARDS)}
    heaviest = max(loads.values())
    plan = plan_rebalance([0] * limits.SHARDS, loads, [1.0] * count)
    mean = sum(loads.values()) / count
    assert plan.ratio_before == pytest.approx(count)
    assert plan.ratio_after <= max(1.1, 1.1 * heaviest / mean + 0.1)
    moved = sum(partition != 0 for partition in plan.partitions)
    assert moved <= limits.SHARDS * (count - 1) / count + 1


def test_even_load_moves_nothing_and_a_hot_shard_needs_one_move() -> None:
    even = [shard % 4 for shard in range(limits.SHARDS)]
    assert plan_rebalance(even, dict.fromkeys(range(limits.SHARDS), 5.0), [1.0] * 4).partitions == tuple(even)
    loads = dict.fromkeys(range(limits.SHARDS), 1.0) | {0: 12.0, 4: 12.0}
    plan = plan_rebalance(even, loads, [1.0] * 4)
    assert sum(a != b for a, b in zip(even, plan.partitions, strict=True)) == 1
    assert (round(plan.ratio_before, 2), round(plan.ratio_after, 2)) == (1.24, 1.09)


def test_partitions_get_load_in_proportion_to_their_weights() -> None:
    loads = dict.fromkeys(range(limits.SHARDS), 1.0)
    plan = plan_rebalance([shard % 4 for shard in range(limits.SHARDS)], loads, [1.0, 1.0, 2.0, 0.0])
    counts = [plan.partitions.count(partition) for partition in range(4)]
    assert counts[3] == 0
    assert counts[2] == pytest.approx(128, rel=0.1)
    assert plan.ratio_after <= 1.1
    assert compute_imbalance(plan.partitions, loads, [1.0, 1.0, 2.0, 0.0]) == plan.ratio_after


@pytest.mark.parametrize("weights", [[], [0.0, 0.0], [-1.0, 2.0], [float("nan"), 1.0]])
def test_invalid_weights_are_rejected(weights: list[float]) -> None:
    with pytest.raises(RejectError, match="partition weights are"):
        plan_rebalance([0], {0: 1.0}, weights)


def test_rates_use_the_time_since_the_first_sampled_record() -> None:
    found = compute_shard_rates(
        [
            PartitionSample({1: 1000}, 0, 0),
            PartitionSample({2: 1000}, 9_000, 10_000),
            PartitionSample({1: 500}, 9_000, 10_000),
        ]
    )
    assert found == {1: 100.0 + 500.0, 2: 1000.0}
    assert compute_shard_rates([]) == {}


def test_sample_counts_batches_by_shard_and_ignores_dead_letters() -> None:
    log = MemoryLog(2)
    message = readings_message("dev-1", 1)
    log.append(0, message, b"nonsense", message)
    sample = sample_partition(log, 0)
    assert sample is not None
    assert list(sample.shard_bytes.values()) == [2 * len(message)]
    assert sample_partition(log, 1) is None


def test_shards_are_formatted_as_ranges() -> None:
    assert format_shard_ranges([0, 1, 2, 3, 7, 255]) == "0-3,7,255"
    assert format_shard_ranges([]) == "-"
    assert format_shard_ranges(range(256)) == "0-255"
