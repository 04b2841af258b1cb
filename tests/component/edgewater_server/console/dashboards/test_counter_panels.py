"""Counters' panels read few rows. They are compared with `counter_increase` over all raw rows."""

import random
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

import lake
from edgewater.system.clock import ManualClock
from edgewater_server.console.reading_kinds import counters, periods
from edgewater_server.console.reading_kinds.counter_events import RULE_NEEDS
from edgewater_server.console.reading_kinds.counter_hours import query_needed_hours
from edgewater_server.console.reading_kinds.counters import query_use
from edgewater_server.console.reading_kinds.macro_input import Series
from edgewater_server.console.reading_kinds.periods import Period
from lake.commits import open_commits
from lake.devices.reading_settings import CounterRestarts
from tests.component.edgewater_server.console.dashboards.test_reading_kinds import (
    DAY_S,
    HOUR_S,
    START_S,
    make_rows,
    write,
)
from tests.support.cases import extended_except

NEVER, DAILY = CounterRestarts.NEVER, CounterRestarts.DAILY
DAYS = 12
FAULTS = ("zeros", "spike", "stale", "step back", "outage", "idle", "new meter", "higher meter")


@pytest.fixture(autouse=True)
def no_time_limit(monkeypatch):
    """Let a query take as long as a busy machine needs."""
    monkeypatch.setattr(periods, "TIMEOUT_S", None)


def simulate(chance, restarts, interval_s):
    """Return the times and values of a meter with a few faults, each of which lasts from one reading to two days."""
    length_s = DAYS * DAY_S
    faults = []
    for _ in range(chance.randint(2, 6)):
        start_s = chance.uniform(0, length_s)
        faults.append((chance.choice(FAULTS), start_s, start_s + max(interval_s, 2 * DAY_S * chance.random() ** 6)))

    reset_s = chance.choice([0, 9 * HOUR_S, 19 * HOUR_S + 1200])
    level = 0.0 if restarts == DAILY else chance.choice([0.0, 400.0, 80_000.0])
    digits = chance.choice([0, 2, 2])
    points = []
    for at_s in range(chance.randrange(interval_s), length_s, interval_s):
        active = {kind for kind, start_s, end_s in faults if start_s <= at_s < end_s}
        beginning = {kind for kind, start_s, _ in faults if start_s <= at_s < start_s + interval_s}
        if "new meter" in beginning or (restarts == DAILY and (at_s - reset_s) % DAY_S < interval_s):
            level = 0.0
        if "higher meter" in beginning:
            level += 500_000
        if "idle" not in active:
            level += chance.expovariate(HOUR_S / interval_s)

        wrong = {"zeros": 0.0, "spike": level + 65_535, "stale": level * 0.91, "step back": max(0.0, level - 0.05)}
        if "outage" not in active:
            points.append((at_s, round(next((wrong[kind] for kind in wrong if kind in active), level), digits)))
    return points


def query(directory, restarts, start_s, end_s, width="day", zone="UTC"):
    """Return the use of each device in `restarts`. The times count from START_S."""
    declared = {(device, "energy"): rule for device, rule in restarts.items()}
    period = Period(START_S + start_s, START_S + end_s, is_open=False)
    with open_commits(directory) as commits:
        snapshot = commits.snapshot().with_timezone(zone)
        uses = query_use(snapshot, Series(list(declared), restarts=declared), period, width)
    return {device: use for (device, _), use in uses.items()}


def count_up(days, interval_s=HOUR_S):
    """Return the points of a meter that uses 1 an hour."""
    return [(at_s, 5000 + at_s / HOUR_S) for at_s in range(0, days * DAY_S + 1, interval_s)]


@pytest.mark.parametrize("restarts", extended_except([NEVER, DAILY], DAILY))
def test_declared_meters_have_the_bars_and_total_of_sql_over_the_raw_rows(tmp_path, seed, restarts) -> None:
    chance = random.Random(f"{seed} {restarts}")
    intervals_s = {f"meter-{number}": every_s for number, every_s in enumerate([45, 170, *[900, 900, 4000] * 3])}
    rows = []
    for device, interval_s in intervals_s.items():
        rows += make_rows(device, "energy", simulate(chance, restarts, interval_s))
    write(tmp_path, rows[1::2], rows[::2])  # Every other row is late.

    for width, zone in (("day", "Asia/Kolkata"), ("month", "Europe/Berlin")):
        start_s = chance.randrange(0, 5 * DAY_S, 60)
        end_s = start_s + chance.randrange(DAY_S, 7 * DAY_S, 60)
        sql = f"""SELECT device, epoch(window_start) AS start_s, increase, covered_s
            FROM counter_increase(readings, '1 {width}', restarts := '{restarts}', timezone := '{zone}',
                since := to_timestamp({START_S + start_s}), until := to_timestamp({START_S + end_s}))
            ORDER BY start_s"""
        with lake.open(tmp_path) as opened:
            all_windows = opened.query(sql).dicts()

        uses = query(tmp_path, dict.fromkeys(intervals_s, restarts), start_s, end_s, width, zone)
        for device, use in uses.items():
            windows = [window for window in all_windows if window["device"] == device]
            increases = [window["increase"] for window in windows]
            assert [bar["use"] for bar in use["bars"] if bar["use"] is not None] == pytest.approx(increases), device
            assert (use["total"] or 0) == pytest.approx(sum(increases)), device
            assert use["unknown_s"] == end_s - start_s - sum(window["covered_s"] for window in windows), device
            assert not use["is_guessed"]


def test_return_from_a_dip_of_a_daily_counter_is_read_although_it_does_not_double(tmp_path) -> None:
    def report(at_s):
        is_in_dip = 12.2 * HOUR_S <= at_s - 2 * DAY_S < 15.6 * HOUR_S
        return 0.92 * (at_s % DAY_S / HOUR_S - 6.15 * is_in_dip)  # No hour near the return is a sample.

    write(tmp_path, make_rows("meter", "energy", [(at_s, report(at_s)) for at_s in range(0, 4 * DAY_S, 60)]))
    use = query(tmp_path, {"meter": DAILY}, 2 * DAY_S, 3 * DAY_S)["meter"]
    assert use["total"] == pytest.approx(0.92 * (24 - 1 / 60))


@pytest.mark.parametrize("restarts", extended_except([None, NEVER, DAILY], None))
def test_meter_has_its_use_after_its_clock_is_set_back(tmp_path, restarts) -> None:
    # Each has a reporting interval, and the lead of its clock until a time.
    meters = {
        "zone": (20, 2 * HOUR_S, 30 * HOUR_S),
        "sparse": (300, HOUR_S + 10, 30 * HOUR_S),
        "minutes": (10, 300, 30 * HOUR_S + 600),
        "just now": (60, 9 * HOUR_S, 47 * HOUR_S),
        "still fast": (60, HOUR_S, 99 * HOUR_S),
    }
    rows = []
    for device, (interval_s, lead_s, corrected_s) in meters.items():
        points = [(at_s, 5 + at_s / HOUR_S) for at_s in range(12 * HOUR_S, 48 * HOUR_S + 1, interval_s)]
        for (at_s, _), row in zip(points, make_rows(device, "energy", points), strict=True):
            lead = timedelta(seconds=lead_s if at_s < corrected_s else 0)
            rows.append(row | {"ts": row["ts"] + lead, "received_at": row["ts"]})
    write(tmp_path, rows)

    uses = query(tmp_path, dict.fromkeys(meters, restarts), 0, 3 * DAY_S, "hour")
    assert {device: use["total"] for device, use in uses.items()} == pytest.approx(dict.fromkeys(meters, 36))
    assert not any(use["is_guessed"] for use in uses.values())
    assert uses["just now"]["last_at"] == START_S + 48 * HOUR_S


def test_meter_that_is_read_monthly_has_a_use_in_a_long_month(tmp_path) -> None:
    write(tmp_path, make_rows("flat", "energy", [(day * DAY_S, 500 + day) for day in (0, 31, 65, 101)]))

    use = query(tmp_path, {"flat": NEVER}, 33 * DAY_S, 70 * DAY_S)["flat"]
    assert (use["total"], use["unknown_s"]) == (32, 5 * DAY_S)


def test_counters_that_need_many_hours_are_queried_in_batches(tmp_path, monkeypatch) -> None:
    rates = {"a": 1, "b": 2, "c": 3}
    for device, rate in rates.items():
        write(tmp_path, make_rows(device, "energy", [(at_s, rate * value) for at_s, value in count_up(5)]))
    devices_by_query = []

    def record_devices(snapshot, sql):
        rows = periods.query_rows(snapshot, sql)
        devices_by_query.append({row["device"] for row in rows})
        return rows

    monkeypatch.setattr(counters, "query_rows", record_devices)
    monkeypatch.setattr(counters, "BATCH_HOURS_MAX", 10)  # Each meter needs two hours at each of two edges.
    uses = query(tmp_path, dict.fromkeys(["c", "silent", "a", "b"], NEVER), 3 * DAY_S, 4 * DAY_S)

    assert devices_by_query == [{"a", "b"}, {"c"}]
    assert {device: use["total"] for device, use in uses.items()} == {"a": 24, "b": 48, "c": 72, "silent": None}


def test_only_bars_with_a_verdict_about_an_undeclared_meter_are_guessed(tmp_path) -> None:
    def change(wrong):
        return [(at_s, wrong(at_s / DAY_S, value)) for at_s, value in count_up(5)]

    meters = {
        "clean": count_up(5),
        "restart": change(lambda day, value: value - 5036 * (day >= 1.5)),
        "dip": change(lambda day, value: 0 if 1.9 < day < 3.1 else value),
        "leap": change(lambda day, value: value + 1e7 * (day >= 3.5)),
        "declared": change(lambda day, value: 0 if 1.9 < day < 3.1 else value),
    }
    write(tmp_path, [row for device, points in meters.items() for row in make_rows(device, "energy", points)])
    uses = query(tmp_path, dict.fromkeys(meters) | {"declared": NEVER}, 0, 5 * DAY_S, zone="Europe/Berlin")

    days = {device: [day for day, bar in enumerate(use["bars"]) if bar["is_guessed"]] for device, use in uses.items()}
    assert days == {"clean": [], "restart": [1], "dip": [1, 2, 3], "leap": [3], "declared": []}
    assert [device for device, use in uses.items() if use["is_guessed"]] == ["restart", "dip", "leap"]
    assert {bar["quality"] for bar in uses["restart"]["bars"]} == {"measured"}


@pytest.mark.parametrize("restarts", [None, NEVER])
def test_long_range_of_a_rising_meter_reads_only_a_few_hours_and_has_no_gap(tmp_path, restarts) -> None:
    write(tmp_path, make_rows("meter", "energy", count_up(100, 1800)))
    period = Period(START_S + 35 * DAY_S, START_S + 95 * DAY_S, is_open=False)
    with open_commits(tmp_path) as commits:
        series, edges_s = Series([("meter", "energy")]), [period.start_s, period.end_s]
        (hours,) = query_needed_hours(commits.snapshot(), series, period, edges_s, RULE_NEEDS[restarts]).values()
    assert len(hours.detailed) == 10

    use = query(tmp_path, {"meter": restarts}, 35 * DAY_S, 95 * DAY_S, "month")["meter"]
    assert (use["total"], use["unknown_s"], use["is_guessed"]) == (60 * 24, 0, False)
    assert use["last_at"] == period.end_s
    assert use["needed"][1] <= period.end_s + 3 * HOUR_S


def test_answer_depends_on_later_rows_until_a_dip_at_its_end_is_over(tmp_path) -> None:
    points = [(at_s, 0 if 2 * DAY_S < at_s < 3.9 * DAY_S else value) for at_s, value in count_up(12)]
    rows = make_rows("meter", "energy", points)
    write(tmp_path, rows[:90])
    during = query(tmp_path, {"meter": NEVER}, 0, 3 * DAY_S)["meter"]
    assert during["needed"][1] == START_S + 38 * DAY_S

    write(tmp_path, rows[90:])
    after = query(tmp_path, {"meter": NEVER}, 0, 3 * DAY_S)["meter"]
    assert (during["total"], after["total"]) == (48, 72)
    assert START_S + 4 * DAY_S < after["needed"][1] < START_S + 6 * DAY_S


@pytest.mark.parametrize("obstacle", ["the hours have expired", "a table has their name"])
def test_minutes_stand_in_for_hours_that_cannot_be_read(tmp_path, monkeypatch, obstacle) -> None:
    points = [(at_s, value - 5036 * (at_s >= 1.5 * DAY_S)) for at_s, value in count_up(5)]
    write(tmp_path, make_rows("meter", "energy", points))
    with lake.open(tmp_path, clock=ManualClock((START_S + 5 * DAY_S) * 1_000_000)) as opened:
        if obstacle == "the hours have expired":
            monkeypatch.setattr("lake.maintenance.hourly_rollup.SOURCE_ROWS_MIN", 1)
            opened.maintain()
            opened.maintain({"readings_1h": DAY_S})
            assert opened.query("SELECT count(*) AS hours FROM readings_1h").dicts()[0]["hours"] < 72
        else:
            opened.commit({"readings_1h": pa.table({"ts": [datetime.now(UTC)], "note": ["mine"]})})

    use = query(tmp_path, {"meter": NEVER}, 0, 5 * DAY_S)["meter"]
    assert (use["total"], use["unknown_s"]) == (119, HOUR_S)
