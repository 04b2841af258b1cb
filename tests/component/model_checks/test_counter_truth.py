"""Compare `counter_increase` with what simulated meters have really counted."""

import itertools
import random
from collections import Counter
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RejectError
from tests.support.cases import as_extended
from tests.support.data.simulated_meters import AUTUMN, SPRING, ZONE, Meter, simulate_meter, to_table

GLITCHES = ("zeros", "stale totals", "spikes")
UNTIDY = (*GLITCHES, "unavailable", "equal times", "long spike")
ONE_KIND_OF_GLITCH = {
    "zeros": Meter(faults=("zeros",)),
    "stale totals": Meter(faults=("stale totals",)),
    "spikes": Meter(faults=("spikes", "long spike")),
    "long dip": Meter(faults=("long dip",)),
    "inverter": Meter("sun", ("nights of zeros",)),
    "new inverter": Meter("sun", ("nights of zeros",), level=0),
    "idle wallbox": Meter("wallbox", ("spikes",)),
    "averaging logger": Meter("sun", ("averaged zeros",)),
    "sum of meters": Meter(faults=("slow return",)),
}
MANY_KINDS_OF_GLITCH = {
    "untidy house": Meter(faults=(*UNTIDY, "restart")),
    "untidy inverter": Meter("sun", (*UNTIDY, "nights of zeros")),
    "inverter on change": Meter("sun", (*GLITCHES, "nights of zeros", "on change")),
    "untidy wallbox": Meter("wallbox", GLITCHES),
    "untidy daily counter": Meter(faults=GLITCHES, level=0, resets_daily=True),
}
TOLERANCE_KWH = 0.3


@pytest.fixture
def data_lake(tmp_path):
    with lake.open(tmp_path, create=True) as opened:
        yield opened


def store(data_lake, meters, seed, start=AUTUMN, copies=4):
    devices = {f"{name} {copy}": meter for name, meter in meters.items() for copy in range(copies)}
    histories = {device: simulate_meter(meter, device, seed, start) for device, meter in devices.items()}
    data_lake.commit({"samples": to_table(histories.values())})
    return histories


def find_wrong_days(data_lake, histories, options=""):
    """Return the error of each day that is wrong. A day may lack what can have been used in its unknown time."""
    sql = f"""SELECT device, window_start::DATE AS day, increase, covered_s
        FROM counter_increase(samples, '1 day'{options})"""
    results = {(row["device"], row["day"]): row for row in data_lake.query(sql, timezone=ZONE).dicts()}

    errors = {}
    for device, history in histories.items():
        steps = Counter(at.astimezone(AUTUMN.tzinfo).date() for at in history.used)
        largest_step = max(history.used.values())
        for day, used in history.sum_by(datetime.date).items():
            result = results.get((device, day), {"increase": 0, "covered_s": 0})
            unknown_steps = min(4, steps[day] - result["covered_s"] / 900)
            error = result["increase"] - used
            if not -TOLERANCE_KWH - unknown_steps * largest_step <= error <= TOLERANCE_KWH:
                errors[device, day] = error
    return errors


@pytest.mark.parametrize(("start", "options"), [(SPRING, ""), (AUTUMN, ", max_gap := '1 day'")])
def test_days_of_meters_with_one_kind_of_glitch_are_all_right(data_lake, seed, start, options):
    histories = store(data_lake, ONE_KIND_OF_GLITCH, seed, start, copies=3)

    assert len(find_wrong_days(data_lake, histories, f"{options}, glitches := false")) > 100
    assert find_wrong_days(data_lake, histories, options) == {}


def test_nearly_all_days_of_meters_with_every_kind_of_glitch_are_right_and_none_gets_worse(data_lake, seed):
    """A daily counter's first hours can be ambiguous."""
    histories = store(data_lake, MANY_KINDS_OF_GLITCH, seed)

    before = find_wrong_days(data_lake, histories, ", glitches := false")
    after = find_wrong_days(data_lake, histories)

    print(f"of {14 * len(histories)} days, {len(before)} are wrong by the old rule and {len(after)} now: {after}")
    assert len(after) <= len(before) / 20
    assert after.keys() <= before.keys()


@pytest.mark.parametrize("load", ["house", *as_extended("sun", "wallbox")])
def test_days_are_right_with_any_four_glitches_in_a_row_or_a_long_one(data_lake, load):
    distortions = {
        "zero": lambda _: 0.0,
        "stale": lambda level: level * 0.91,
        "spike": lambda level: level + 65_535,
        "right": lambda level: level,
    }
    patterns = [*itertools.product(distortions, repeat=4), *([kind] * 12 for kind in distortions)]
    histories = {}
    for pattern in patterns:
        device = " ".join(pattern)
        history = histories[device] = simulate_meter(Meter(load), device, 0, days=2)
        first = random.Random(device).randrange(100, 170)
        for row, kind in zip(history.rows[first:], pattern, strict=False):
            row["value"] = distortions[kind](row["value"])
    data_lake.commit({"samples": to_table(histories.values())})

    # A right reading between two glitches can be taken for the glitch, which costs less than one step's use.
    for (device, _), error in find_wrong_days(data_lake, histories).items():
        assert "right" in device.split()[1:3]
        assert abs(error) < max(histories[device].used.values())


@pytest.mark.parametrize("options", ["", ", max_gap := '1 hour'"])
def test_clean_counters_that_report_at_least_hourly_keep_their_results(data_lake, seed, options):
    meters = {
        f"{load} {every} {resets_daily}": Meter(load, level=0, every=every, resets_daily=resets_daily)
        for load in ("sun", "house", "wallbox", "standby")
        for every in (1, 4)
        for resets_daily in (True, False)
    }
    store(data_lake, meters, seed, copies=2)
    sql = """SELECT * REPLACE (round(increase, 6) AS increase)
        FROM counter_increase(samples, '1 day', glitches := {}) ORDER BY ALL"""

    assert (
        data_lake.query(sql.format(f"true{options}")).dicts() == data_lake.query(sql.format(f"false{options}")).dicts()
    )


def test_counter_that_rolls_over_loses_nothing_and_counts_no_restart(data_lake, seed):
    histories = store(data_lake, {"register": Meter(faults=("zeros",), level=500, modulus=655.36)}, seed)
    sql = "SELECT device, sum(increase), sum(resets) FROM counter_increase(samples, '1 day', rollover := 655.36)"

    for device, increase, resets in map(dict.values, data_lake.query(f"{sql} GROUP BY ALL").dicts()):
        assert (increase, resets) == (pytest.approx(sum(histories[device].used.values())), 0)
    with pytest.raises(RejectError, match="rollover is more than 0, not -1"):
        data_lake.query("FROM counter_increase(samples, '1 day', rollover := -1)").dicts()


def test_used_meter_that_is_fitted_during_an_outage_adds_nothing(data_lake, seed):
    history = simulate_meter(Meter(every=4), "house", seed)
    before, after = history.rows[:151], history.rows[154:]
    offset = 400 - after[0]["value"]
    history.rows = before + [row | {"value": row["value"] + offset} for row in after]
    data_lake.commit({"samples": to_table([history])})

    [row] = data_lake.query("SELECT sum(increase) AS total FROM counter_increase(samples, '1 day')").dicts()

    used = list(history.used.values())
    assert row["total"] == pytest.approx(sum(used[:600]) + sum(used[616:]))


def test_batch_counter_that_mostly_stands_at_one_level_keeps_its_restarts(data_lake):
    start = datetime(2026, 6, 1, tzinfo=UTC)
    batch = [*range(1000), *[1000] * 20]
    minutes = itertools.accumulate(10 if value == 1000 else 0.01 for value in batch * 20)
    rows = [
        {"device": "filler", "name": "x", "ts": start + timedelta(minutes=minute), "value": float(value)}
        for minute, value in zip(minutes, batch * 20, strict=True)
    ]
    data_lake.commit({"samples": pa.Table.from_pylist(rows)})

    [row] = data_lake.query("SELECT sum(increase) AS total FROM counter_increase(samples, '1 day')").dicts()

    assert row["total"] == pytest.approx(20_000)


EXAMPLES = [
    ([90, 97, 2], (9, 1, 2)),
    ([48200, 48201, 0, 48203, 48204, 1, 2, 3], (7, 1, 7)),
    ([48200, 48201, 44000, 48203, 48204], (4, 0, 4)),
    ([48200, 48201, 99999, 99999, 48204, 48205], (5, 0, 5)),
    ([48200, 48200, 0, 48200], (0, 0, 3)),
    ([48200, 48201, 0, 44000, 48204, 48205], (5, 0, 5)),
    ([48200, 48201, 99999, 0, 44000, 48205], (5, 0, 5)),
    ([48200, 48201, 0, 48203], (3, 0, 3)),
    ([48200, 48201, 99999, 48203], (3, 0, 3)),
    ([48200, 48201, -1, 48203], (3, 0, 3)),
    ([48200, 48201, 44000], (1, 0, 1)),
    ([48200, 48201, 48202, 99999], (2, 0, 2)),
    ([48200, 48201, 70000, 70001], (2, 0, 2)),
    ([48200, 48201, 48202, *[None] * 8, 3000, 3001, 3002], (4, 0, 4)),  # A used meter is fitted during an outage.
    ([48200, 48201, 48202, *[None] * 8, 8, 9, 10], (12, 1, 13)),
    ([0, 0, 48200, 48201], (1, 0, 2)),
    ([0, 1, 0, 1, 1, 0, 1], (3, 2, 6)),
    ([0, 100, 0, 100], (200, 1, 3)),
    ([12, 24, 12, 24, 12, 24], (60, 2, 5)),
]
"""Hourly readings, with their increase, their restarts and the hours that are known."""


def test_short_series_are_bridged_restarted_or_unknown(data_lake):
    start = datetime(2026, 6, 1, tzinfo=UTC)
    rows = [
        {"device": str(values), "name": "x", "ts": start + timedelta(hours=hour), "value": float(value)}
        for values, _ in EXAMPLES
        for hour, value in enumerate(values)
        if value is not None
    ]
    data_lake.commit({"samples": pa.Table.from_pylist(rows)})

    results = data_lake.query("FROM counter_increase(samples, '1 day')").dicts()

    actual = {row["device"]: (round(row["increase"], 6), row["resets"], row["covered_s"] / 3600) for row in results}
    assert actual == {str(values): expected for values, expected in EXAMPLES}


@pytest.mark.parametrize(
    ("gap", "meters"),
    [
        ("1 hour", MANY_KINDS_OF_GLITCH),
        ("25 hours", {"logger": Meter(faults=("averaged zeros", "slow return"))}),
        *as_extended(("15 hours", MANY_KINDS_OF_GLITCH)),
    ],
    ids=["1 hour", "25 hours", "15 hours"],
)
def test_hour_depends_only_on_the_readings_within_max_gap(data_lake, seed, gap, meters):
    """A stored job computes each hour from no more than those."""
    store(data_lake, meters, seed, copies=1)
    hours = "SELECT DISTINCT time_bucket(INTERVAL 1 HOUR, ts) AS hour FROM samples"
    slices = f"""SELECT * REPLACE (hour::VARCHAR AS name) FROM samples, ({hours})
        WHERE ts >= hour - INTERVAL '{gap}' AND ts < hour + INTERVAL 1 HOUR + INTERVAL '{gap}'"""
    sql = f"""SELECT device, window_start, round(increase + 1e-9, 5), resets, covered_s
        FROM counter_increase({{}}, '1 hour', max_gap := '{gap}') WHERE {{}} ORDER BY ALL"""

    sliced = data_lake.query(sql.format(f"({slices})", "name = window_start::VARCHAR")).dicts()

    assert sliced == data_lake.query(sql.format("samples", "true")).dicts()
