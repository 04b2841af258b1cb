"""Queries, stored jobs and the OEE recipe must give the times that simulated machines really spent in each state."""

import random
import runpy
from collections import Counter, defaultdict
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.maintenance.scheduler import Maintenance
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from tests.support.data.simulated_machines import MINUTE, POWER_KW, build_tables, simulate_machine
from tests.support.pages import blocks_of
from tests.support.processes import ROOT

ZONE = "Europe/Berlin"
DAY = timedelta(days=1)
ROUNDING = 0.00501
"""The recipe's report has two decimals."""
STARTS = {"spring": datetime(2026, 3, 27, tzinfo=UTC), "autumn": datetime(2026, 10, 23, tzinfo=UTC)}
RECIPE = {block.title: block.text for block in blocks_of((ROOT / "docs/recipes/shifts.md").read_text("utf-8"))}
STATE = "(FROM readings_all WHERE name = 'state')"
POWER = "(FROM readings_all WHERE name = 'power')"
HOURS = "SELECT device, epoch(window_start), state, duration_s / 3600 FROM {}"
ENERGY = "SELECT device, epoch(window_start), mean * covered_s / 3600 FROM {}"


class Plant:
    """Four machines during the nine days around a change of the clocks, and a lake whose clock is at their start."""

    def __init__(self, folder, season, seed):
        self.start = STARTS[season]
        self.end = self.start + 9 * DAY
        self.machines = [simulate_machine(f"{season}-{number}", self.start, self.end, seed) for number in range(4)]
        self.rows = [row for machine in self.machines for row in machine.rows]
        self.clock = ManualClock(round(self.start.timestamp() * 1e6))
        self.lake = open_commits(folder, create=True, clock=self.clock)

    def query(self, sql, *, merged=True):
        return self.lake.snapshot(merged=merged).query(sql, timezone=ZONE).dicts()

    def check(self, sql, expected, *, merged=True):
        """Compare the last column of a result with `expected`, whose keys are the other columns."""
        rows = [tuple(row.values()) for row in self.query(sql, merged=merged)]
        assert {row[:-1]: row[-1] for row in rows} == pytest.approx(dict(expected)), sql
        assert len(rows) == len(expected)

    def list_minutes(self, since, until):
        for machine in self.machines:
            for minute in machine.minutes:
                if since <= minute.start < until:
                    yield machine.device, minute

    def count_days(self, since, until):
        """Return the true hours in each state, and the true energy, by device and local day."""
        hours = Counter()
        energy = Counter()
        for device, minute in self.list_minutes(since, until):
            if minute.state is not None:
                hours[device, find_day(minute), minute.state] += 1 / 60
                energy[device, find_day(minute)] += POWER_KW[minute.state] / 60
        return hours, energy

    def run_jobs(self, retention_s):
        """Deliver the rows as they arrive, and let jobs and retention work every two days."""
        engine = SqlEngine(self.lake, self.clock, retention_s=retention_s)
        for days in range(2, 12, 2):
            now = self.start + days * DAY
            self.clock.advance(2 * DAY.total_seconds())
            self.lake.write(build_tables([row for row in self.rows if now - 2 * DAY <= row["received_at"] < now]))
            for worker in (engine, Maintenance(self.lake, retention_s)):
                while worker.step():
                    pass


@pytest.fixture
def plant(request, tmp_path, seed, monkeypatch):
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    season, number = request.param
    plant = Plant(tmp_path / "lake", season, seed + number)
    with plant.lake:
        yield plant


def find_day(minute):
    return minute.start.astimezone(ZoneInfo(ZONE)).replace(hour=0, minute=0).timestamp()


def find_shift(minute):
    local = minute.start.astimezone(ZoneInfo(ZONE)).replace(tzinfo=None)
    return f"{local - timedelta(hours=(local.hour - 6) % 8):%Y-%m-%d %H}:00"


FURTHER_PLANTS = [pytest.param((season, number), marks=pytest.mark.extended) for season in STARTS for number in (1, 2)]


@pytest.mark.parametrize(
    "plant",
    [("spring", 0), *FURTHER_PLANTS, pytest.param(("autumn", 0), marks=pytest.mark.extended)],
    indirect=True,
    ids=str,
)
def test_queries_of_a_period_give_the_truth(plant, seed):
    plant.lake.write(build_tables(plant.rows))
    chance = random.Random(seed)
    start = plant.start + chance.randrange(1, 48) * 30 * MINUTE
    periods = [(start, start + 3 * DAY), (plant.start - DAY, plant.end), (plant.end - 77 * MINUTE, plant.end)]

    for since, until in periods:
        period = f"since := '{since}', until := '{until}'"
        hours, energy = plant.count_days(since, until)
        plant.check(HOURS.format(f"time_in_state({STATE}, '1 day', {period})"), hours)
        plant.check(ENERGY.format(f"time_weighted_avg({POWER}, '1 day', {period})"), energy)

        samples = {}
        for device, minute in plant.list_minutes(since, until):
            if minute.state is not None and minute.start.minute % 20 == 0:
                samples[device, minute.start.timestamp()] = POWER_KW[minute.state]
        plant.check(f"SELECT device, epoch(ts), value FROM resample({POWER}, '20 min', {period})", samples)


@pytest.mark.parametrize(
    ("plant", "retention_days"),
    [
        (("autumn", 0), 6),
        pytest.param(("spring", 0), 6, marks=pytest.mark.extended),
        pytest.param(("spring", 1), None, marks=pytest.mark.extended),
    ],
    indirect=["plant"],
    ids=str,
)
def test_stored_jobs_and_the_recipe_give_the_truth(plant, retention_days, tmp_path):
    job = load_recipe_job(tmp_path)
    options = f"'1 day', max_gap := '36 hours', timezone := '{ZONE}'"
    job.sql("hours", f"FROM time_in_state({STATE}, {options})", stored=True)
    job.sql("energy", f"FROM time_weighted_avg({POWER}, {options}, until := '{plant.end}')", stored=True)
    register_job(plant.lake, job)

    expiring = ("readings", "readings_text") if retention_days else ()
    plant.run_jobs(dict.fromkeys(expiring, (retention_days or 0) * 86400))
    for table in expiring:
        assert plant.query(f"FROM {table} WHERE ts < '{plant.start + DAY}'") == []

    last_message = max(row["ts"] for row in plant.rows)
    plant.check(HOURS.format("hours"), plant.count_days(plant.start, last_message)[0], merged=False)
    plant.check(ENERGY.format("energy"), plant.count_days(plant.start, plant.end)[1], merged=False)
    for reported, minutes in run_recipe(plant, plant.start + DAY / 2 + 200 * MINUTE, plant.end):
        assert reported == pytest.approx(count_shift(minutes), abs=ROUNDING)

    downtime = Counter()
    for device, minute in plant.list_minutes(plant.start + DAY, plant.end):
        if device == plant.machines[0].device and minute.state not in ("RUN", "BREAK"):
            downtime[device, minute.state or "NO DATA"] += 1
    sql = RECIPE["downtime.sql"].replace("$from", f"'{plant.start + DAY}'").replace("now()", "$to")
    sql = sql.replace("$to", f"TIMESTAMPTZ '{plant.end}'").replace("$devices", str([plant.machines[0].device]))
    plant.check(sql, downtime)


@pytest.mark.parametrize("plant", [("spring", 0)], indirect=True, ids=str)
def test_recipe_gives_no_oee_while_the_counters_are_offline(plant, tmp_path):
    since = plant.start + DAY
    until = since + 2 * DAY
    rows = [row for row in plant.rows if row["name"] == "state" or not since < row["ts"] < until]
    plant.lake.write(build_tables(rows))
    register_job(plant.lake, load_recipe_job(tmp_path))

    # The outer shifts reach into the time in which the counters worked.
    shifts = run_recipe(plant, since + DAY / 3, until - DAY / 3)
    assert any(reported["oee"] is None for reported, _ in shifts)
    for reported, minutes in shifts:
        assert reported["availability"] == pytest.approx(count_shift(minutes)["availability"], abs=ROUNDING)
        assert reported["oee"] is None or sum(minute.state == "RUN" for minute in minutes) < 6


@pytest.mark.parametrize("plant", [("autumn", 0)], indirect=True, ids=str)
def test_recipe_follows_the_running_shift_when_counters_are_sent_on_change(plant, tmp_path):
    start = plant.start + timedelta(hours=4)  # The early shift begins.
    values = [(start, "state", "RUN"), (start, "rejects", 7.0), (start + 20 * MINUTE, "rejects", 8.0)]
    values += [(start + number * MINUTE, "parts", float(number)) for number in range(81)]
    values.append((start + 80 * MINUTE, "state", "FAULT"))
    rows = [
        {"device": "press", "ts": ts, "received_at": ts, "name": name, "value": value} for ts, name, value in values
    ]
    plant.lake.write(build_tables(rows))
    register_job(plant.lake, load_recipe_job(tmp_path))

    for minutes in (81, 100, 119):
        now = start + minutes * MINUTE
        (row,) = plant.query(format_report(now - 5 * MINUTE, now, now))
        shares = [row[name] for name in ("oee", "availability", "performance", "quality")]
        assert shares == pytest.approx([79 / (2 * minutes), 80 / minutes, 0.5, 79 / 80], abs=ROUNDING)


def load_recipe_job(folder):
    (folder / "machines.py").write_text(RECIPE["machines.py"])
    return runpy.run_path(str(folder / "machines.py"))["job"]


def format_report(since, until, now):
    sql = RECIPE["oee.sql"].replace("2026-10-24 14:00", "{0}").replace("2026-10-25 14:00", "{1}")
    return sql.format(since, until).replace("now()", f"TIMESTAMPTZ '{now}'")


def run_recipe(plant, since, until):
    """Return the report's row and all true minutes for each machine and shift that overlaps the period."""
    shifts = defaultdict(list)
    for device, minute in plant.list_minutes(plant.start, plant.end):
        shifts[device, find_shift(minute)].append(minute)

    report = {(row.pop("device"), row.pop("shift")): row for row in plant.query(format_report(since, until, plant.end))}
    assert report.keys() == {(device, find_shift(minute)) for device, minute in plant.list_minutes(since, until)}
    return [(row, shifts[key]) for key, row in report.items()]


def count_shift(minutes):
    states = Counter(minute.state for minute in minutes)
    planned = len(minutes) - states["BREAK"]
    parts = sum(minute.parts for minute in minutes)
    good = parts - sum(minute.rejects for minute in minutes)
    return {
        "oee": divide(good, 2 * planned),
        "availability": divide(states["RUN"], planned),
        "performance": divide(parts, 2 * states["RUN"]),
        "quality": divide(good, parts),
    }


def divide(part, whole):
    return part / whole if whole else None
