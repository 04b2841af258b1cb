"""Regions may grow when they are merged, but must never lose a row."""

import random
from datetime import date
from itertools import pairwise

import pyarrow as pa

from lake.derived.plan import DAY_US, HOUR_US
from lake.query.engine import Relation, run_query
from lake.tables.row_regions import find_row_region, region_condition
from lake.tables.schema import columns_from_schema
from lake.transaction_log.regions import (
    AFTER_ALL,
    BEFORE_ALL,
    DEVICES_MAX,
    SPANS_MAX,
    Span,
    clip_region,
    intersect_regions,
    merge_spans,
)


def contains(spans, hour, device):
    return any(span.start <= hour * HOUR_US < span.end and device in (span.devices or [device]) for span in spans)


def random_spans(chance, count):
    starts = [chance.randrange(200) for _ in range(count)]
    devices = [None, ("a",), ("b",), ("a", "c")]
    return [Span(at * HOUR_US, (at + chance.choice((1, 1, 9))) * HOUR_US, chance.choice(devices)) for at in starts]


POINTS = [(hour, device) for hour in range(-1, 211) for device in "abcd"]


def test_merged_region_is_small_ordered_and_keeps_every_row(seed):
    chance = random.Random(seed)
    for count in (1, 3, 20, 60):
        spans = random_spans(chance, count)
        region = merge_spans(spans)
        assert len(region) <= SPANS_MAX
        assert all(left.end <= right.start for left, right in pairwise(region))
        assert all(contains(region, *point) for point in POINTS if contains(spans, *point))


def test_clipping_and_intersecting_are_exact(seed):
    chance = random.Random(seed)
    first, second = merge_spans(random_spans(chance, 15)), merge_spans(random_spans(chance, 15))
    both, clipped = intersect_regions(first, second), clip_region(first, 50 * HOUR_US, 90 * HOUR_US)
    for hour, device in POINTS:
        assert contains(both, hour, device) == (contains(first, hour, device) and contains(second, hour, device))
        assert contains(clipped, hour, device) == (contains(first, hour, device) and 50 <= hour < 90)


def test_backlog_of_one_device_does_not_spread_to_the_others():
    backlog, current = Span(0, 7 * DAY_US, ("a",)), Span(7 * DAY_US - HOUR_US, 7 * DAY_US)
    assert merge_spans([backlog, current]) == (Span(0, current.start, ("a",)), current)


def test_ancient_row_gets_a_span_of_its_own():
    times = pa.array([0, 1000 * DAY_US, 1000 * DAY_US + 5], pa.timestamp("us", "UTC"))
    rows = pa.table({"ts": times, "device": ["a", "b", "b"]})
    assert find_row_region(rows, "ts", "device") == (Span(0, 1, ("a",)), Span(1000 * DAY_US, 1000 * DAY_US + 6, ("b",)))


def test_region_covers_all_devices_when_there_are_too_many_to_name():
    rows = pa.table({"device": [f"d{number}" for number in range(DEVICES_MAX + 1)]})
    assert find_row_region(rows, None, "device") == (Span(BEFORE_ALL, AFTER_ALL),)


def test_condition_of_a_rows_region_selects_it_whatever_its_time_and_device():
    times = [pa.array([value], pa.timestamp("us", "UTC")) for value in (None, -(2**62), 2**62, 0, AFTER_ALL)]
    times += [pa.array([value], pa.date32()) for value in (None, date(2026, 1, 1), 4_000_000)]
    for time, device in zip(times, [None, "it's", "a\0b", "", "a", "a", "a", "a"], strict=True):
        rows = pa.table({"at": time, "device": pa.array([device], pa.string())})
        where = region_condition(find_row_region(rows, "at", "device"), "at", "device")
        relation = Relation("t", columns_from_schema(rows.schema, "t"), None, rows=rows)
        assert len(run_query([relation], f"SELECT 1 FROM t WHERE {where}", is_checked=True)) == 1, where
