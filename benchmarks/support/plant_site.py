"""The project of a small plant with a history: its files, its truth, and the commands and services that run in it."""

import json
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks.support.history import DAY_S, History, build_production_lines
from benchmarks.support.measure import Usage, run_measured
from benchmarks.support.site_project import Project

ZONE = "Europe/Berlin"
LATE_DEVICE = "press-00"
LATE_S = 7 * DAY_S
"""The history lacks this device's last week."""

Measurements = Iterator[tuple[str, Usage]]
"""A phase of the benchmark yields the name and the cost of each action."""

_HISTORY_FILE = "history.json"
_SETTINGS = f"""
[project]
timezone = "{ZONE}"
jobs = ["plant.py"]

[[mappings]]
name = "sensors"
topic = "sensors/+"
device = "{{1}}"
time = "at"
"""
_JOB = '''
from edgewater import Job

job = Job("plant")

# This is the view of `edgewater init`, with a count.
job.sql("means", """
    SELECT device, name, time_bucket(INTERVAL '15 min', ts) AS start, avg(value) AS mean, count(*) AS n
    FROM readings GROUP BY ALL""")

# These jobs resemble docs/recipes/shifts.md.
job.sql("meter_totals", """
    SELECT device, name, ts, value FROM readings WHERE name = 'energy' AND isfinite(value) AND unset_clock IS NULL
    QUALIFY row_number() OVER (
        PARTITION BY device, time_bucket(INTERVAL 15 MINUTE, ts) ORDER BY (ts, epoch, seq, row) DESC) = 1""",
    stored=True)
job.sql("energy_by_hour", """
    SELECT device, window_start AS hour, increase AS kwh, covered_s / 3600 AS known_h
    FROM counter_increase(meter_totals, '1 hour', max_gap := '30 days')""", stored=True)
job.sql("energy_by_day", """
    SELECT device, hour::DATE AS day, round(sum(kwh), 3) AS kwh, sum(known_h) AS known_h
    FROM energy_by_hour GROUP BY ALL""")
job.sql("state_changes", """
    SELECT device, name, ts, value, text, epoch, seq, row FROM readings_all WHERE name = 'state'
    QUALIFY (value, text) IS DISTINCT FROM lag((value, text)) OVER (
        PARTITION BY device, time_bucket(INTERVAL 1 HOUR, ts) ORDER BY ts, epoch, seq, row)""", stored=True)
job.sql("hourly_parts", """
    SELECT device, window_start AS hour, min(covered_s) / 3600 AS counted_h,
        sum(increase) FILTER (name = 'parts') AS parts, sum(increase) FILTER (name = 'rejects') AS rejects
    FROM counter_increase((FROM readings WHERE name IN ('parts', 'rejects')), '1 hour', max_gap := '1 day')
    GROUP BY ALL""", stored=True)

# A new row changes the result of the row before it, however old that is.
job.sql("pump_runs", """
    SELECT device, ts, value, lead(ts) OVER (PARTITION BY device, name ORDER BY ts) AS until
    FROM readings WHERE name = 'running'""", stored=True)


@job.step(stream="means", table="scores", stored=True)
def score(rows):
    return rows.select(["start", "device", "name", "mean", "n"])


@job.step(stream="readings_text", table="counted", key="device", state={"n": 0})
def count(row, state):
    state["n"] += 1
    return {"n": state["n"]}
'''


def check(what: str, actual: float, expected: float, tolerance: float = 0) -> None:
    """Raise AssertionError unless a result is the true one."""
    assert actual is not None, f"{what}: there is no result, but the history gives {expected}"
    assert abs(actual - expected) <= tolerance, f"{what}: the result is {actual}, but the history gives {expected}"


def run_command(project: Project, *arguments: str) -> tuple[list[str], Usage]:
    """Run an `edgewater` command, which must succeed. Return the lines of its output, and its cost."""
    command = [project.python, "-P", "-m", "edgewater.cli.main", *arguments]
    return run_measured(command, project.folder, {**os.environ, "PYTHONPATH": str(project.source)})


def _describe_history(days: int, lines: int, end_s: int) -> History:
    sensors = [
        replace(sensor, offline_from_s=end_s - LATE_S) if sensor.device == LATE_DEVICE else sensor
        for sensor in build_production_lines(lines)
    ]
    return History(sensors, days, end_s)


@dataclass(frozen=True, slots=True)
class PlantSite:
    """A project's folder, and the history that its lake began with."""

    project: Project
    history: History

    @classmethod
    def write(cls, folder: Path, days: int, lines: int) -> None:
        """Create a project whose history ends now. Nothing has run in it yet."""
        shape = {"days": days, "lines": lines, "end_s": int(time.time())}
        _describe_history(**shape).write(folder / "edgewater-data" / "lake")
        (folder / "edgewater.toml").write_text(_SETTINGS)
        (folder / "plant.py").write_text(_JOB)
        (folder / _HISTORY_FILE).write_text(json.dumps(shape))

    @classmethod
    def load(cls, project: Project) -> PlantSite:
        """Return the site that `write()` has created in the project's folder, or in the one that it is a copy of."""
        return cls(project, _describe_history(**json.loads((project.folder / _HISTORY_FILE).read_text())))

    def list_devices(self, name: str) -> list[str]:
        """Return the devices that have a reading."""
        return [sensor.device for sensor in self.history.sensors if sensor.name == name]
