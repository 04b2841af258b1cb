"""Stored jobs and the energy recipe as printed must give what simulated meters have used, also with retention."""

from __future__ import annotations

import random
import runpy
from collections import defaultdict
from datetime import datetime, timedelta

import pytest

from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.maintenance.scheduler import Maintenance
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from tests.support.data.simulated_meters import AUTUMN, SPRING, ZONE, History, Meter, simulate_meter, to_table
from tests.support.pages import blocks_of
from tests.support.processes import ROOT

RECIPE = {block.title: block.text for block in blocks_of((ROOT / "docs/recipes/shifts.md").read_text("utf-8"))}
RETENTION_S = {"readings": 7 * 86_400}
STEADY = {
    "inverter": Meter("sun", ("nights of zeros", "equal times")),
    "house": Meter(faults=("long spike", "restart", "equal times")),
    "wallbox": Meter("wallbox", level=0, resets_daily=True),
}
SPARSE = {"offline": Meter(faults=("outage", "zeros", "unavailable")), "daily": Meter(every=96)}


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
            while worker.step():
                pass


def find_shift(local):
    return local.replace(tzinfo=None, minute=0) - timedelta(hours=(local.hour - 6) % 8)


@pytest.mark.parametrize("start", [AUTUMN, pytest.param(SPRING, marks=pytest.mark.extended)], ids=["autumn", "spring"])
def test_recipe_and_a_stored_counter_give_the_truth_after_late_rows_and_retention(tmp_path, monkeypatch, seed, start):
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    histories = {device: simulate_meter(meter, device, seed, start) for device, meter in (STEADY | SPARSE).items()}
    (tmp_path / "energy.py").write_text(RECIPE["energy.py"])
    job = runpy.run_path(str(tmp_path / "energy.py"))["job"]
    job.timezone = ZONE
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

        assert start.date() not in read_sums("ts::DATE, count(*)", "readings")["house"]
        days = read_sums("day, sum(kwh)", "energy_by_day")
        shifts = read_sums("shift::TIMESTAMP, sum(kwh)", "energy_by_shift")
        stored_days = read_sums("window_start::DATE, sum(increase)", "stored_hours")

    for device, history in histories.items():
        assert sum(days[device].values()) == pytest.approx(sum(history.used.values()), abs=0.01), device
    for device in STEADY:
        # The first rise after a night of zeros, at most 0.07 kWh, is spread over that night.
        assert days[device] == pytest.approx(histories[device].sum_by(datetime.date), abs=0.07), device
        assert stored_days[device] == pytest.approx(histories[device].sum_by(datetime.date), abs=0.07), device
        assert shifts[device] == pytest.approx(histories[device].sum_by(find_shift), abs=0.07), device
