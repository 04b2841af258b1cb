"""Stored jobs and the energy recipe as printed must give what simulated meters have used, also with retention."""

import random
import runpy
from collections import defaultdict
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from edgewater.system.clock import ManualClock, SystemClock
from lake.commits import open_commits
from lake.maintenance.scheduler import Maintenance
from lake.planner import time_filters
from lake.tables.schema import READINGS
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from tests.support.data.simulated_meters import AUTUMN, SPRING, ZONE, History, Meter, simulate_meter, to_table
from tests.support.pages import blocks_of
from tests.support.processes import ROOT

RECIPE = {block.title: block.text for block in blocks_of((ROOT / "docs/recipes/shifts.md").read_text("utf-8"))}
RELEASED_RECIPE = '''
from edgewater import Job

job = Job("energy")

TOTALS = """
    SELECT device, name, time_bucket(INTERVAL 15 MINUTE, ts) AS quarter,
        max(ts) AS read_at, arg_max(value, (ts, epoch, seq, row)) AS value
    FROM readings WHERE name = 'energy' AND isfinite(value) AND unset_clock IS NULL GROUP BY ALL
"""
job.sql("meter_totals", TOTALS, stored=True)

HOURS = """
    SELECT device, window_start AS hour, increase AS kwh, covered_s / 3600 AS known_h
    FROM counter_increase((SELECT device, name, read_at AS ts, value FROM meter_totals), '1 hour')
"""
job.sql("energy_by_hour", HOURS)

SUMS = "SELECT device, {}, round(sum(kwh), 3) AS kwh, sum(known_h) AS known_h FROM energy_by_hour GROUP BY ALL"
job.sql("energy_by_shift", SUMS.format("time_bucket(INTERVAL 8 HOUR, hour, INTERVAL 6 HOUR) AS shift"))
job.sql("energy_by_day", SUMS.format("hour::DATE AS day"))
'''
"""As the manual of release f47f83a9 printed it. Users have copied it."""
RETENTION_S = {"readings": 7 * 86_400}
STEADY = {
    "inverter": Meter("sun", ("nights of zeros", "equal times")),
    "house": Meter(faults=("long spike", "restart", "equal times")),
    "wallbox": Meter("wallbox", level=0, resets_daily=True),
}
SPARSE = {"offline": Meter(faults=("outage", "zeros", "unavailable")), "daily": Meter(every=96)}
LIFETIME = {"house": Meter(faults=("long spike", "equal times")), "inverter": STEADY["inverter"]}


def load_job(folder, text):
    (folder / "energy.py").write_text(text)
    job = runpy.run_path(str(folder / "energy.py"))["job"]
    job.timezone = ZONE
    return job


def run_until_idle(worker):
    while worker.step():
        pass


def deliver(data_lake, clock, start, histories, seed):
    """Let jobs and retention work every two days. A tenth of the rows arrive up to a day late."""
    chance = random.Random(seed)
    deliveries = defaultdict(History)
    for history in histories:
        for row in history.rows:
            delay = timedelta(days=chance.random() if chance.random() < 0.1 else 0)
            if "value" in row:
                deliveries[(row["ts"] + delay - start).days // 2].rows.append(row)

    engine = SqlEngine(data_lake, clock, retention_s=RETENTION_S)
    for number in sorted(deliveries):
        clock.advance(2 * 86_400)
        data_lake.write({"readings": to_table([deliveries[number]]).drop_columns("text")})
        for worker in (engine, Maintenance(data_lake, RETENTION_S)):
            run_until_idle(worker)


def find_shift(local):
    return local.replace(tzinfo=None, minute=0) - timedelta(hours=(local.hour - 6) % 8)


@pytest.mark.parametrize(
    ("recipe", "steady", "start"),
    [
        pytest.param(RECIPE["energy.py"], LIFETIME, AUTUMN, id="autumn"),
        pytest.param(RECIPE["energy.py"], LIFETIME, SPRING, id="spring", marks=pytest.mark.extended),
        pytest.param(
            RECIPE["energy.py"].replace("'never'", "'daily'"),
            {"wallbox": STEADY["wallbox"]},
            AUTUMN,
            id="daily",
            marks=pytest.mark.extended,
        ),
        pytest.param(RELEASED_RECIPE, STEADY, AUTUMN, id="released", marks=pytest.mark.extended),
    ],
)
def test_recipe_and_a_stored_counter_give_the_truth_after_late_rows_and_retention(
    tmp_path, monkeypatch, seed, recipe, steady, start
):
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    meters = steady if "'daily'" in recipe else steady | SPARSE
    histories = {device: simulate_meter(meter, device, seed, start) for device, meter in meters.items()}
    job = load_job(tmp_path, recipe)
    job.sql("stored_hours", "FROM counter_increase(readings, '1 hour', max_gap := '1 day')", stored=True)
    clock = ManualClock(round(start.timestamp() * 1e6))

    with open_commits(tmp_path / "lake", create=True, clock=clock) as data_lake:
        register_job(data_lake, job)
        deliver(data_lake, clock, start, histories.values(), seed)

        def read_sums(columns, table):
            sums = defaultdict(dict)
            result = data_lake.snapshot().query(f"SELECT device, {columns} FROM {table} GROUP BY ALL", timezone=ZONE)
            for device, key, kwh in map(dict.values, result.dicts()):
                sums[device][key] = kwh
            return sums

        assert start.date() not in read_sums("ts::DATE, count(*)", "readings")[next(iter(steady))]
        days = read_sums("day, sum(kwh)", "energy_by_day")
        shifts = read_sums("shift::TIMESTAMP, sum(kwh)", "energy_by_shift")
        stored_days = read_sums("window_start::DATE, sum(increase)", "stored_hours")

    for device, history in histories.items():
        assert sum(days[device].values()) == pytest.approx(sum(history.used.values()), abs=0.01), device
    for device in steady:
        # The first rise after a night of zeros, at most 0.07 kWh, is spread over that night.
        assert days[device] == pytest.approx(histories[device].sum_by(datetime.date), abs=0.07), device
        assert stored_days[device] == pytest.approx(histories[device].sum_by(datetime.date), abs=0.07), device
        assert shifts[device] == pytest.approx(histories[device].sum_by(find_shift), abs=0.07), device


@pytest.mark.parametrize(
    ("recipe", "last_shift"), [(RECIPE["energy.py"], (28, 3)), (RELEASED_RECIPE, (40, 4))], ids=["printed", "released"]
)
def test_only_the_released_recipe_counts_the_12_kwh_after_a_restart(tmp_path, recipe, last_shift):
    lines = [line.split(",") for line in RECIPE["meter.csv"].splitlines()[1:]]
    readings = [(datetime.fromisoformat(time), float(value)) for time, value, _ in lines if value.isdecimal()]

    with open_commits(tmp_path / "lake", create=True) as data_lake:
        register_job(data_lake, load_job(tmp_path, recipe))
        data_lake.write({"readings": to_readings(readings)})
        run_until_idle(SqlEngine(data_lake, SystemClock()))
        shifts = data_lake.snapshot().query("SELECT kwh, known_h FROM energy_by_shift ORDER BY shift").dicts()

    assert [(row["kwh"], row["known_h"]) for row in shifts] == [(80, 8), (35, 7), *[(80, 8)] * 4, last_shift]


def test_day_and_a_refresh_read_none_of_a_long_history(tmp_path, monkeypatch):
    monkeypatch.setattr(time_filters, "ROWS_MIN", 0)
    end = datetime(2026, 7, 1, 12, tzinfo=UTC)
    readings = [(end - timedelta(hours=age), 100_000.0 - 2 * age) for age in range(400 * 24, 0, -1)]
    old, recent, live = readings[: -90 * 24], readings[-90 * 24 : -1], readings[-1:]

    with open_commits(tmp_path / "lake", create=True) as data_lake:
        register_job(data_lake, load_job(tmp_path, RECIPE["energy.py"]))
        engine = SqlEngine(data_lake, SystemClock())
        for rows in (old, recent):
            data_lake.write({"readings": to_readings(rows)})
            run_until_idle(SqlEngine(data_lake, SystemClock()))

        snapshot = data_lake.snapshot()
        for table, time in (("readings", "ts"), ("meter_totals", "ts"), ("meter_hours", "ts")):
            assert destroy_files_before(snapshot, table, time, recent[0][0]) >= len(old) - 1, table

        def read_day(day):
            (row,) = data_lake.snapshot().query("SELECT kwh FROM energy_by_day WHERE day = ?", [day]).dicts()
            return row["kwh"]

        # The day of the live reading began 13 hours before it. At first, its hours are merged on read.
        data_lake.write({"readings": to_readings(live)})
        assert (read_day(date(2026, 6, 30)), read_day(end.date())) == (48, 26)
        run_until_idle(engine)
        progress = data_lake.snapshot().progress.read_progress("meter_hours")
        assert (progress.error, data_lake.snapshot().rows("meter_hours")) == ("", len(readings) - 1)

        destroy_files_before(data_lake.snapshot(), "meter_totals", "ts", end)
        assert (read_day(date(2026, 6, 30)), read_day(end.date())) == (48, 26)


def to_readings(readings):
    rows = [{"device": "meter", "name": "energy", "ts": ts, "value": value} for ts, value in readings]
    return pa.Table.from_pylist(rows, READINGS)


def destroy_files_before(snapshot, table, time, limit):
    """Overwrite the times in the files that end before `limit`, so that reading one fails. Return their rows."""
    rows = 0
    for location in snapshot.files(table):
        metadata = pq.read_metadata(location)
        times = metadata.row_group(0).column(metadata.schema.names.index(time))
        if times.statistics.max < limit:
            with Path(location).open("r+b") as file:
                file.seek(times.data_page_offset)
                file.write(b"\xff" * 100)
            rows += metadata.num_rows
    return rows
