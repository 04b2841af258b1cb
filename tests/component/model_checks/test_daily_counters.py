"""Compare `counter_increase(restarts := 'daily')` with what simulated daily counters have really counted."""

import itertools
import random
from collections import defaultdict
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

import lake
from edgewater import Job
from edgewater.errors import RejectError
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.derived.planner import plan_in_snapshot
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from tests.support.cases import as_extended
from tests.support.data.daily_meters import DailyMeter, simulate_daily_meter
from tests.support.data.simulated_meters import AUTUMN, SPRING, ZONE, History, Meter, simulate_meter, to_table

START = datetime(2026, 6, 1, tzinfo=UTC)
DAILY = "restarts := 'daily'"
FAULTS = ("resets in steps", "yesterday at dawn", "dips", "hours of zeros", "spikes", "steps back", "reboots")
TOLERANCE_KWH = 0.3


@pytest.fixture
def data_lake(tmp_path):
    with lake.open(tmp_path, create=True) as opened:
        yield opened


def store_histories(data_lake, histories):
    data_lake.commit({"samples": to_table(histories.values())})
    return histories


def store_meters(data_lake, meters, seed, start=AUTUMN):
    histories = {device: simulate_daily_meter(meter, device, seed, start, days=9) for device, meter in meters.items()}
    return store_histories(data_lake, histories)


def store_series(data_lake, series):
    """Store the (minute, value) pairs of each device."""
    rows = [
        {"device": device, "name": "x", "ts": START + timedelta(minutes=minute), "value": float(value)}
        for device, readings in series.items()
        for minute, value in readings
    ]
    data_lake.commit({"samples": pa.Table.from_pylist(rows)})


def find_wrong_days(data_lake, histories, options=DAILY, tolerance_kwh=TOLERANCE_KWH):
    sql = f"SELECT device, window_start::DATE, increase FROM counter_increase(samples, '1 day', {options})"
    rows = map(dict.values, data_lake.query(sql, timezone=ZONE).dicts())
    results = {(device, day): increase for device, day, increase in rows}

    errors = {}
    for device, history in histories.items():
        for day, used in history.sum_by(datetime.date).items():
            error = results.get((device, day), 0) - used
            if abs(error) > tolerance_kwh:
                errors[device, day] = error
    return errors


def sum_up(data_lake, options=DAILY):
    """Return each device's increase, resets and known hours."""
    sql = f"""SELECT device, round(sum(increase), 6), sum(resets), sum(covered_s) / 3600
        FROM counter_increase(samples, '1 day', {options}) GROUP BY device"""
    return {device: tuple(sums) for device, *sums in map(dict.values, data_lake.query(sql).dicts())}


def draw_clean_counter(chance):
    """Return the readings of a counter that is reset every 23 to 25 hours, and what it had counted by each of them.

    Its use comes in bursts, often just before or after a reset. Each reset shows as a fall to below half.
    """
    step_minutes = chance.choice([15, 30, 60])
    burst_chance = chance.choice([0.02, 0.1, 0.5])
    readings, totals = [(0, 0)], [0]
    for day in range(4):
        steps = chance.choice([23, 24, 25]) * 60 // step_minutes
        yesterday, value = readings[-1][1], 0
        for step in range(steps):
            is_near_reset = day > 0 and (step < 4 or step > steps - 4)
            used = chance.choice([0, 1, 2])
            if chance.random() < (0.4 if is_near_reset else burst_chance):
                used += chance.randrange(150)
            if step == 0:
                used = min(used, max(yesterday - 1, 0) // 2)
            if abs(value + used - yesterday) <= yesterday / 100:
                used += 1 + yesterday // 50

            value += used
            readings.append((readings[-1][0] + step_minutes, value))
            totals.append(totals[-1] + used)
    return readings, totals


@pytest.mark.parametrize("options", [DAILY, *as_extended(f"{DAILY}, max_gap := '25 hours'")])
def test_reset_neither_adds_use_nor_takes_yesterdays_away_whenever_it_is_asked(data_lake, seed, options):
    chance = random.Random(seed)
    series, expected = {}, {}
    for number in range(60):
        readings, totals = draw_clean_counter(chance)
        resets = [index for index in range(1, len(readings)) if readings[index][1] < readings[index - 1][1]]
        for last in (resets[1] - 1, resets[1], resets[1] + chance.randint(1, 5), len(readings) - 1):
            series[f"{number} until {last}"] = readings[: last + 1]
            seen_resets = sum(index <= last for index in resets)
            expected[f"{number} until {last}"] = (totals[last], seen_resets, readings[last][0] / 60)
    store_series(data_lake, series)

    assert sum_up(data_lake, options) == expected


@pytest.mark.parametrize("start", [SPRING, AUTUMN], ids=["23 hours", "25 hours"])
def test_clean_counters_are_exact_for_any_hour_and_zone_of_the_reset(data_lake, seed, start):
    meters = {
        f"{load} {hour} {zone}": DailyMeter(load, reset_hour=hour, zone=zone)
        for load in ("sun", "house")
        for hour, zone in [(0, ZONE), (5.5, ZONE), (9, ZONE), (19, ZONE), (0, "America/Chicago"), (0, "Asia/Kolkata")]
    }
    histories = store_meters(data_lake, meters | {"baths": DailyMeter("baths")}, seed, start)

    assert find_wrong_days(data_lake, histories, tolerance_kwh=1e-6) == {}


@pytest.mark.parametrize(("start", "options"), [(SPRING, DAILY), (AUTUMN, f"{DAILY}, max_gap := '25 hours'")])
def test_days_are_right_with_the_faults_of_real_daily_counters(data_lake, seed, start, options):
    meters = {f"{load} {fault}": DailyMeter(load, (fault,)) for load in ("sun", "house") for fault in FAULTS}
    meters["untidy house"] = DailyMeter("house", ("resets in steps", "dips", "spikes", "steps back"))
    meters["inverter on change"] = DailyMeter("sun", ("dips", "on change"))
    histories = store_meters(data_lake, meters, seed, start)

    assert len(find_wrong_days(data_lake, histories, "restarts := NULL")) > 20
    assert find_wrong_days(data_lake, histories, options) == {}


def test_dip_in_the_afternoon_does_not_discredit_a_reset_with_much_use_after_it(data_lake, seed):
    meters = {fault: DailyMeter("baths", (fault,)) for fault in ("dips", "spikes", "steps back")}

    assert find_wrong_days(data_lake, store_meters(data_lake, meters, seed)) == {}


def test_lifetime_totals_that_are_wrongly_declared_are_still_right(data_lake, seed):
    meters = {
        "clean": Meter(),
        "zeros": Meter(faults=("zeros",)),
        "stale totals": Meter(faults=("stale totals",)),
        "long spike": Meter(faults=("long spike",)),
        "long dip": Meter(faults=("long dip",)),
        "restart": Meter(faults=("restart",)),
        "inverter": Meter("sun", ("nights of zeros",)),
        "once a day": Meter(every=96),
    }
    histories = {device: simulate_meter(meter, device, seed, SPRING + timedelta(8)) for device, meter in meters.items()}
    store_histories(data_lake, histories)

    totals = {device: sums[0] for device, sums in sum_up(data_lake).items()}

    assert totals == pytest.approx({device: sum(history.used.values()) for device, history in histories.items()})


YESTERDAY = [2 * hour for hour in range(24)]
EXAMPLES = {
    "a reset": ([1, 3], (3, 1, 0)),
    "a reset in two steps": ([30, 0, 2], (2, 1, 0)),
    "a reset whose first step is small": ([43, 0, 2], (2, 1, 0)),
    "the first step of a reset as the newest reading": ([30], (0, 0, 1)),
    "a reset that has not come yet": ([46, 46, 46, 46, 46], (0, 0, 0)),
    "more than yesterday's use just after the reset": ([0, 60, 61], (61, 1, 0)),
    "a reset that only falls by a quarter": ([35, 36, 37], (37, 1, 0)),
    "a dip": ([0, 2, 4, 6, 8, 0, 12], (12, 1, 0)),
    "a dip in steps": ([0, 2, 4, 6, 8, 3, 4, 14], (14, 1, 0)),
    "a dip of hours": ([0, 2, 4, 6, 8, 0, 0, 0, 0, 0, 20], (20, 2, 0)),
    "yesterday's value at dawn, soon passed": ([0, 0, 0, 0, 0, 0, 46, 18, 34, 50, 66], (66, 1, 0)),
    "a step back": ([0, 2, 4, 6, 8, 7.9], (7.9, 1, 0)),
    "a spike": ([0, 2, 4, 99, 8], (8, 1, 0)),
    "a small spike": ([0, 2, 4, 6, 8, 15, 10], (10, 1, 0)),
    "a spike just before the reset": ([65535, 0, 2], (2, 1, 1)),
    "a spike just after the reset": ([0, 65535, 2, 3], (3, 1, 0)),
    "a spike as the newest reading": ([0, 2, 4, 6, 8, 10, 65535], (10, 1, 1)),
    "a reboot": ([0, 2, 4, 6, 8, 10, 1, 3, 5, 7, 9, 11], (21, 2, 0)),
}
"""Hourly readings that follow YESTERDAY, with what they add: the increase, the resets and the unknown hours."""


def test_short_series_are_restarted_bridged_or_unknown(data_lake):
    series = {case: list(zip(itertools.count(0, 60), YESTERDAY + values)) for case, (values, _) in EXAMPLES.items()}
    store_series(data_lake, series)

    actual = {
        case: (round(increase - YESTERDAY[-1], 6), resets, len(series[case]) - 1 - known_hours)
        for case, (increase, resets, known_hours) in sum_up(data_lake).items()
    }

    assert actual == {case: expected for case, (_, expected) in EXAMPLES.items()}


def test_total_that_is_replaced_or_starts_at_night_adds_no_lifetime(data_lake):
    series = {
        "replaced": [48200, 48201, 44000, 44001],
        "starts at night": [0, 0, 48200, 48201],
        "steps back": [48200, 48201, 48200.9, 48202],
    }
    store_series(data_lake, {case: list(zip(itertools.count(0, 60), values)) for case, values in series.items()})

    assert sum_up(data_lake) == {"replaced": (2, 0, 2), "starts at night": (1, 0, 2), "steps back": (2, 0, 3)}


def test_same_use_in_one_step_counts_on_each_day(data_lake):
    series = {f"at {hour}": [(60 * n, 100 * (n % 24 >= hour)) for n in range(72)] for hour in (1, 6, 22)}
    store_series(data_lake, series)

    assert sum_up(data_lake) == dict.fromkeys(series, (300, 2, 71))


def test_tolerance_excuses_a_step_back_but_no_reset(data_lake):
    store_series(data_lake, {"idle": [(0, 0), (600, 0.1), (1440, 0)], "back": [(0, 0), (600, 0.5), (1500, 0.4)]})

    assert sum_up(data_lake, f"{DAILY}, tolerance := 0.1") == {"idle": (0.1, 1, 24), "back": (0.4, 0, 25)}


def test_without_glitches_every_fall_is_a_restart_as_it_is_without_a_declaration(data_lake, seed):
    store_meters(data_lake, {fault: DailyMeter("house", (fault,)) for fault in FAULTS}, seed)

    assert sum_up(data_lake, f"{DAILY}, glitches := false") == sum_up(data_lake, "glitches := false")


def test_overflow_loses_nothing_and_a_reset_from_above_half_the_modulus_is_no_overflow(data_lake):
    series = {f"{step} an hour": [(60 * n, n % 24 * step % 1000) for n in range(49)] for step in (25, 70)}
    store_series(data_lake, series)

    sums = sum_up(data_lake, f"{DAILY}, rollover := 1000")

    assert sums == {"25 an hour": (2 * 23 * 25, 2, 48), "70 an hour": (2 * 23 * 70, 2, 48)}


@pytest.mark.parametrize("gap", ["1499 minutes", *as_extended("1 hour", "1 day")])
def test_max_gap_that_is_shorter_than_the_longest_day_is_refused_even_without_rows(data_lake, gap):
    store_series(data_lake, {"meter": [(0, 0)]})

    with pytest.raises(RejectError, match="a daily counter needs a max_gap of at least 25 hours"):
        data_lake.query(f"FROM counter_increase((FROM samples LIMIT 0), '1 day', max_gap := '{gap}', {DAILY})").dicts()


def draw_erratic_counter(chance):
    """Return four days of readings at irregular times, in which any step can be a fall, a leap or a return."""
    pauses = chance.choice([[30, 60], [60, 60, 120, 200], [60, 60, 60, 300, 800, 1400]])
    calm = chance.choice([1, 5, 20])
    readings, minute, level = [], 0, 10
    while minute < 4 * 1440:
        level = chance.choices([level + 1, level, 0, level * 3 + 1], [calm, calm, 0.3, 0.2])[0]
        glitches = [0, level * 0.4, level * 0.7, level * 0.95, level * 1.5, level + 65_535]
        repeats = chance.choice([1, 1, 1, 6])
        value = chance.choice(glitches) if chance.random() < 1 / (1 + calm) else level
        for _ in range(repeats):
            readings.append((minute, value))
            minute += chance.choice(pauses)
    return readings


@pytest.mark.parametrize("gap", ["25 hours", "40 hours"])
def test_hour_depends_only_on_the_readings_within_max_gap(data_lake, seed, gap):
    """A stored job computes each hour from no more than those."""
    chance = random.Random(seed)
    store_series(data_lake, {str(number): draw_erratic_counter(chance) for number in range(12)})
    hours = "SELECT DISTINCT time_bucket(INTERVAL 1 HOUR, ts) AS hour FROM samples"
    slices = f"""SELECT * REPLACE (hour::VARCHAR AS name) FROM samples, ({hours})
        WHERE ts >= hour - INTERVAL '{gap}' AND ts < hour + INTERVAL 1 HOUR + INTERVAL '{gap}'"""
    sql = f"""SELECT device, window_start, round(increase + 1e-7, 4), resets, covered_s
        FROM counter_increase({{}}, '1 hour', max_gap := '{gap}', {DAILY}) WHERE {{}} ORDER BY ALL"""

    sliced = data_lake.query(sql.format(f"({slices})", "name = window_start::VARCHAR")).dicts()

    assert sliced == data_lake.query(sql.format("samples", f"window_start IN ({hours})")).dicts()


def test_incremental_table_equals_a_recomputation_after_late_rows(tmp_path, monkeypatch, seed):
    """A late row can turn a reset into a dip, or a dip into a reset, most of a day away from it."""
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    chance = random.Random(seed)
    meters = {
        "inverter": DailyMeter("sun", ("resets in steps", "hours of zeros")),
        "house": DailyMeter("baths", ("dips", "spikes")),
    }
    deliveries = defaultdict(History)
    for device, meter in meters.items():
        for row in simulate_daily_meter(meter, device, seed, days=8).rows:
            day = (row["ts"] - AUTUMN).days
            is_late = (day == 4 and row["value"] < 1) or (day == 3 and chance.random() < 0.2)
            deliveries[day if is_late else 0].rows.append(row)

    sql = f"FROM counter_increase(readings, '1 hour', max_gap := '25 hours', {DAILY})"
    job = Job("energy")
    job.sql("hours", sql, stored=True)
    clock = ManualClock(round((AUTUMN + timedelta(9)).timestamp() * 1e6))
    select = "SELECT device, window_start, round(increase + 1e-7, 4), resets, covered_s FROM ({}) ORDER BY ALL".format

    with open_commits(tmp_path / "lake", create=True, clock=clock) as data_lake:
        register_job(data_lake, job)
        engine = SqlEngine(data_lake, clock)
        for number in sorted(deliveries):
            data_lake.write({"readings": to_table([deliveries[number]]).drop_columns("text")})
            clock.advance(60)
            while engine.step():
                pass

            snapshot = data_lake.snapshot()
            assert snapshot.query(select("FROM hours")).dicts() == snapshot.query(select(sql)).dicts()
        assert not plan_in_snapshot(snapshot, "hours", sql).full_refresh_reason
