"""Compare `counter_increase(..., restarts := 'never')` with what lifetime totals have really counted."""

import itertools
import random
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RejectError
from tests.support.cases import as_extended
from tests.support.data.simulated_meters import Meter, simulate_meter, to_table

START = datetime(2026, 6, 1, tzinfo=UTC)
NEVER = "restarts := 'never'"
GLITCHES = ("zeros", "stale totals", "spikes")
METERS = {
    "untidy house": Meter(faults=(*GLITCHES, "unavailable", "equal times", "long spike", "long dip")),
    "inverter": Meter("sun", (*GLITCHES, "nights of zeros")),
    "inverter on change": Meter("sun", (*GLITCHES, "nights of zeros", "on change")),
    "new inverter": Meter("sun", ("nights of zeros",), level=0),
    "averaging logger": Meter("sun", ("averaged zeros",), level=2e9),
    "sum of meters": Meter(faults=("slow return", "missing part")),
    "battery": Meter(faults=("steps back",), level=120),
    "wallbox": Meter("wallbox", GLITCHES),
    "new wallbox": Meter("standby", level=0, every=4),
    "offline": Meter(faults=("outage", "zeros")),
    "export": Meter(faults=("zeros", "spikes"), level=-12_000),
}


@pytest.fixture
def data_lake(tmp_path):
    with lake.open(tmp_path, create=True) as opened:
        yield opened


def store_hourly(data_lake, series):
    """Store each device's values an hour apart. None stands for a missing reading."""
    rows = [
        {"device": device, "name": "x", "ts": START + timedelta(hours=hour), "value": float(value)}
        for device, values in series.items()
        for hour, value in enumerate(values)
        if value is not None
    ]
    data_lake.commit({"samples": pa.Table.from_pylist(rows)})


def query_totals(data_lake, options=""):
    """Return each device's increase, and the hours that are known."""
    sql = f"""SELECT device, sum(increase) AS total, sum(covered_s) / 3600 AS hours, sum(resets) AS resets
        FROM counter_increase(samples, '1 day', {NEVER}{options}) GROUP BY device"""
    rows = data_lake.query(sql).dicts()
    assert not any(row["resets"] for row in rows)
    return {row["device"]: (round(row["total"], 4), round(row["hours"], 4)) for row in rows}


def simulate_section(chance, level):
    """Return one meter's hourly readings, with glitches between the first and the last few, which are good."""
    values = list(itertools.accumulate((chance.uniform(0.2, 2) for _ in range(chance.randint(40, 90))), initial=level))
    distortions = [
        lambda value: 0,
        lambda value: value * chance.uniform(0.1, 0.95),
        lambda value: value + 2**24,
    ]
    hour = chance.randint(10, 30)
    while hour < len(values) - 14:
        for offset in range(chance.randint(1, 4)):
            values[hour + offset] = chance.choice(distortions)(values[hour + offset])
        hour += chance.randint(8, 30)
    return values


@pytest.mark.parametrize("options", [", max_gap := '2 days'", *as_extended("")])
def test_periods_add_up_to_the_last_good_reading_minus_the_first_between_gaps_and_replacements(
    data_lake, seed, options
):
    series, expected = {}, {}
    for number in range(60):
        chance = random.Random(f"{seed} {number}")
        values, total, hours = [], 0, 0
        level = chance.uniform(20_000, 60_000)
        for _ in range(3):
            section = simulate_section(chance, level)
            total += section[-1] - section[0]
            hours += len(section) - 1
            values += section
            if options and chance.random() < 0.3:
                values += [None] * 48
                level = section[-1] + 50
            else:
                level = section[-1] * chance.choice([0.95, 0.4, 4])
        series[str(number)] = values
        expected[str(number)] = (pytest.approx(total, abs=0.001), hours)
    store_hourly(data_lake, series)

    assert query_totals(data_lake, options) == expected


def simulate_returning_dips(chance):
    """Return a meter's true hourly totals, and its readings. Later dips touch the level that a glitch left."""
    totals = list(itertools.accumulate((chance.uniform(50, 150) for _ in range(200)), initial=900_000))
    readings = list(totals)
    first = chance.randint(10, 30)
    factors = sorted(chance.uniform(0, 0.9) for _ in range(chance.randint(1, 3)))
    factors = chance.choice([factors, factors, [*factors, 20], [20]])
    readings[first : first + len(factors)] = [totals[first] * factor for factor in factors]

    hour = first + chance.choice([12, 20, 40, 150])
    for _ in range(chance.randint(1, 2)):
        old_level = chance.uniform(totals[first - 1], totals[first])
        dip = chance.choice([[old_level], [old_level], [0, old_level], [old_level, old_level + 10]])
        readings[hour : hour + len(dip)] = dip
        hour += chance.randint(8, 12)
    return totals, readings


@pytest.mark.parametrize("options", ["", ", max_gap := '30 days'"])
def test_dip_to_the_level_that_an_earlier_glitch_left_changes_no_good_hour(data_lake, seed, options):
    meters = {str(number): simulate_returning_dips(random.Random(f"{seed} {number}")) for number in range(80)}
    store_hourly(data_lake, {device: readings for device, (_, readings) in meters.items()})
    sql = f"""SELECT device, list(increase ORDER BY window_start) AS hours
        FROM counter_increase(samples, '1 hour', {NEVER}{options}) WHERE covered_s > 0 GROUP BY device"""

    increases = {row["device"]: row["hours"] for row in data_lake.query(sql).dicts()}

    for device, (totals, readings) in meters.items():
        billed = list(itertools.accumulate(increases[device], initial=totals[0]))
        good_hours = [hour for hour, total in enumerate(totals) if readings[hour] == total]
        assert len(billed) == len(totals), device
        assert [billed[hour] for hour in good_hours] == pytest.approx([totals[hour] for hour in good_hours], abs=0.001)


def test_days_of_simulated_meters_are_complete_and_add_up_to_their_use(data_lake, seed):
    histories = {device: simulate_meter(meter, device, seed) for device, meter in METERS.items()}
    data_lake.commit({"samples": to_table(histories.values())})
    sql = f"""SELECT device, window_start::DATE AS day, increase
        FROM counter_increase(samples, '1 day', {NEVER}) WHERE device NOT IN ('offline', 'sum of meters')"""

    assert query_totals(data_lake) == {
        device: (pytest.approx(sum(history.used.values()), abs=0.001), len(history.used) / 4)
        for device, history in histories.items()
    }
    days = {device: history.sum_by(datetime.date) for device, history in histories.items()}
    for device, day, increase in map(dict.values, data_lake.query(sql, timezone="Europe/Berlin").dicts()):
        # A bridge across midnight spreads a few steps' use.
        assert increase == pytest.approx(days[device][day], abs=2 * max(histories[device].used.values())), device


def count_up(first, hours=10):
    return list(range(first, first + hours))


EXAMPLES = {
    "a restart": ([90, 97, 2, 9], (14, 2)),
    "a used meter": ([48200, 48201, 400, 401], (2, 2)),
    "an impossible leap": ([48200, 48201, 70000, 70001], (2, 2)),
    "a step back": ([48200, 48201, 48200.9], (0.9, 2)),
    "a reading that is a little low": ([*count_up(48200), 48211, 48209.2, *count_up(48212)], (21, 21)),
    "an idle meter that flickers": ([500.2, 500.1] * 5 + [500.2], (0, 10)),
    "a stray zero": ([48200, 48201, 0, 48203], (3, 3)),
    "a stray zero of an idle meter": ([48200, 48200, 0, 48200], (0, 3)),
    "two spikes of an idle meter": ([500, 500, 900, 500, 500, 500, 900, 500], (0, 7)),
    "several glitches": ([48200, 48201, 99999, 0, 44000, 48205], (5, 5)),
    "spikes that end a dip": ([*count_up(48200), 0, 48213, 48400, *count_up(48213)], (22, 22)),
    "a second dip soon after": ([*count_up(48200), 20000, 30000, 48212, 48213, 48209.5, *count_up(48215)], (24, 24)),
    "a small spike": ([*count_up(48200), 48240, *count_up(48211)], (20, 20)),
    "a zero as the first reading": ([0, *count_up(48200)], (9, 9)),
    "a low first reading": ([44000, *count_up(48200)], (9, 9)),
    "a spike as the first reading": ([99999, *count_up(48200)], (9, 9)),
    "a spike as the newest reading": ([*count_up(48200), 99999], (9, 9)),
    "a dip as the newest reading": ([*count_up(48200), 44000], (9, 9)),
    "a higher meter": ([*count_up(48200), *count_up(70000)], (18, 18)),
    "a slightly lower meter that passes the old one": ([*count_up(480), *count_up(465, 60)], (68, 68)),
    "a used meter after two days": ([*count_up(48200), *[None] * 47, *count_up(400)], (18, 18)),
    "a used meter that first reports zero": ([*count_up(48200), 0, *count_up(400)], (18, 18)),
    "a dip before a new meter": ([*count_up(48200), 0, 48211, *count_up(5)], (20, 20)),
    "a dip after a lower meter": ([*count_up(48200), 45800, 0, *count_up(45802)], (20, 20)),
    "a dip into a higher meter": ([*count_up(48200), 0, *count_up(70000)], (18, 18)),
    "spikes after a new meter": ([*count_up(48200), *count_up(5), 99999, *count_up(16), 99999, 27], (31, 31)),
    "a dip of 17 changes": ([*count_up(48200), *count_up(30000, 16), *count_up(48226)], (35, 35)),
    "a dip of 100 changes": ([*count_up(48200), *count_up(30000, 100), *count_up(48310)], (119, 119)),
    "a long, shallow dip": ([*count_up(48200), *count_up(47910, 100), *count_up(48310)], (119, 119)),
    "a start from zero": ([0, 0, *count_up(1)], (10, 11)),
    "a step back that stays": ([*count_up(48200), 48208.9, 48208.9], (8.9, 11)),
    "a negative total": ([*count_up(-500), 0, *count_up(-489)], (20, 20)),
    "a total that passes zero": (count_up(-5), (9, 9)),
}
"""Hourly readings, with their increase and the hours that are known."""


def test_short_series_are_bridged_or_unknown(data_lake):
    store_hourly(data_lake, {name: values for name, (values, _) in EXAMPLES.items()})

    assert query_totals(data_lake) == {name: expected for name, (_, expected) in EXAMPLES.items()}


def test_rollover_is_unwrapped_before_glitches_are_judged(data_lake):
    turns = [value % 100 for value in range(70, 320)]
    series = {"clean": turns, "half a turn while offline": [*turns[:35], *[None] * 60, *turns[95:]]}
    for hour in (10, 29, 30, 32, 50):
        series[f"zero at {hour}"] = [*turns[:hour], 0, *turns[hour + 1 :]]
        series[f"other value at {hour}"] = [*turns[:hour], 60, *turns[hour + 1 :]]
    store_hourly(data_lake, series)

    assert query_totals(data_lake, ", rollover := 100") == dict.fromkeys(series, (249, 249))


def test_fall_within_the_tolerance_is_subtracted(data_lake):
    store_hourly(data_lake, {"within": [100, 101, 96, 97], "beyond": [100, 101, 95, 96]})

    assert query_totals(data_lake, ", tolerance := 5") == {"within": (-3, 3), "beyond": (2, 2)}


def test_without_glitches_every_rise_counts_and_every_fall_is_unknown(data_lake):
    store_hourly(data_lake, {"meter": [48200, 48201, 0, 48203]})

    assert query_totals(data_lake, ", glitches := false") == {"meter": (48204, 2)}


@pytest.mark.parametrize("value", ["'weekly'", *as_extended("'Never'", "false")])
def test_unknown_declaration_is_refused_even_without_rows(data_lake, value):
    store_hourly(data_lake, {"meter": [1, 2]})

    with pytest.raises(RejectError, match="restarts is 'never', 'daily' or NULL, not "):
        data_lake.query(f"FROM counter_increase((FROM samples WHERE false), '1 day', restarts := {value})").dicts()


@pytest.mark.parametrize(
    ("gap", "options"), [("2 hours", ", rollover := 655.36"), *as_extended(("1 hour", ""), ("15 hours", ""))]
)
def test_hour_depends_only_on_the_readings_within_max_gap(data_lake, seed, gap, options):
    """A stored job computes each hour from no more than those."""
    faults = (*GLITCHES, "averaged zeros", "steps back", "slow return")
    meters = {
        "house": Meter(faults=faults, level=600, modulus=655.36),
        "inverter": Meter("sun", (*faults, "nights of zeros", "on change")),
        "wallbox": Meter("wallbox", faults, level=0, resets_daily=True),
    }
    data_lake.commit({"samples": to_table(simulate_meter(meters[name], name, seed, days=6) for name in meters)})
    hours = "SELECT DISTINCT time_bucket(INTERVAL 1 HOUR, ts) AS hour FROM samples"
    slices = f"""SELECT * REPLACE (hour::VARCHAR AS name) FROM samples, ({hours})
        WHERE ts >= hour - INTERVAL '{gap}' AND ts < hour + INTERVAL 1 HOUR + INTERVAL '{gap}'"""
    sql = f"""SELECT device, window_start, round(increase + pi() / 1e7, 5), covered_s
        FROM counter_increase({{}}, '1 hour', max_gap := '{gap}', {NEVER}{options})
        WHERE window_start IN ({hours}) AND {{}} ORDER BY ALL"""

    sliced = data_lake.query(sql.format(f"({slices})", "name = window_start::VARCHAR")).dicts()

    assert sliced == data_lake.query(sql.format("samples", "true")).dicts()
