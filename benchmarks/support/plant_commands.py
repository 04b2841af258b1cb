"""Measure the commands that a plant's staff run each day, and check their answers against the history."""

import json
from datetime import UTC, date, datetime, time, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import numpy as np

import lake
from benchmarks.support.history import Period, compute_kwh
from benchmarks.support.measure import Usage, median
from benchmarks.support.plant_site import ZONE, Measurements, PlantSite, check, run_command
from benchmarks.support.site_project import Project

_RUNS = 3
_KWH_TOLERANCE = 0.05


def repeat_command(project: Project, *arguments: str) -> tuple[list[str], Usage]:
    """Run a command that changes nothing several times. Return its last output, and its median cost."""
    runs = [run_command(project, *arguments) for _ in range(_RUNS)]
    lines, _ = runs[-1]
    return lines, Usage(median(cost.cpu_s for _, cost in runs), median(cost.peak_mb for _, cost in runs))


def measure_upkeep(site: PlantSite) -> Measurements:
    """Add a day's worth of small files and let maintenance merge them, then make two backups."""
    history = site.history
    run_command(site.project, "lake", "maintain", "--once")
    appended = 0
    with lake.open(site.project.data / "lake") as opened:
        for hour in range(24):
            start_s = history.end_s + hour * 3600
            rows = history.build_rows([(start_s, start_s + 3600)])
            appended += rows.num_rows
            with opened.transaction() as change:
                change.append("readings", rows)

    lines, cost = run_command(site.project, "lake", "maintain", "--once")
    assert any("merged into" in line for line in lines), f"maintenance has merged nothing: {lines}"
    yield "maintenance of a day's rows", cost

    folder = site.project.folder / "backups"
    for action in ("backup, first", "backup, next"):
        _, cost = run_command(site.project, "backup", str(folder))
        newest = max(folder.glob("*/lake"))
        check(action, count_readings(newest), history.count_rows() + appended)
        yield action, cost


def count_readings(directory: Path) -> int:
    """Return the number of readings in a lake."""
    with lake.open(directory) as opened:
        return opened.snapshot().rows("readings")


def compute_use_kwh(site: PlantSite, period: Period) -> float:
    """Return what all meters have counted in a period of the history."""
    times = np.array(period, np.float64)
    return sum(float(np.diff(compute_kwh(meter, times))[0]) for meter in range(len(site.list_devices("energy"))))


def _find_day(day: date) -> Period:
    start, end = (datetime.combine(day + timedelta(days), time(), ZoneInfo(ZONE)) for days in (0, 1))
    return int(start.timestamp()), int(end.timestamp())


def measure_queries(site: PlantSite) -> Measurements:
    """Ask about the history's last whole day, each time with a new `edgewater query`."""
    history = site.history
    last_day = datetime.fromtimestamp(history.end_s, UTC).astimezone(ZoneInfo(ZONE)).date() - timedelta(1)
    period = start_s, end_s = _find_day(last_day)
    day = f"(current_date - {(datetime.now(ZoneInfo(ZONE)).date() - last_day).days})"

    def select_day(column: str) -> str:
        return f"{column} >= {day} AND {column} < {day} + 1"

    readings = history.count_rows(period)
    rooms = [sensor for sensor in history.sensors if sensor.name == "temperature"]
    room_messages = sum(len(room.list_messages(period)) for room in rooms)
    state_s = len(site.list_devices("state")) * (end_s - start_s)
    states = f"time_in_state(state_changes, '1 hour', since := {day}, until := {day} + 1)"
    kwh = compute_use_kwh(site, period)
    queries = {
        "`SELECT 1`": ("1", "range(1)", 1),
        "`readings`, a range of `ts`": ("count(value)", f"readings WHERE {select_day('ts')}", readings),
        "`readings`, `ts::DATE`": ("count(value)", f"readings WHERE ts::DATE = {day}", readings),
        "`readings_1m`": ("sum(count)", f"readings_1m WHERE {select_day('minute')}", readings),
        "`readings_1h`": ("sum(count)", f"readings_1h WHERE {select_day('hour')}", readings),
        "`wide`": ("count(temperature)", f"wide WHERE {select_day('ts')}", room_messages),
        "`latest`": ("count(value)", "latest WHERE name = 'temperature'", len(rooms)),
        "the view of `init`": ("sum(n)", f"means WHERE {select_day('start')}", readings),
        "a stored step": ("sum(n)", f"scores WHERE {select_day('start')}", readings),
        "`time_in_state`": ("sum(duration_s)", states, state_s),
        "a day of the energy recipe": ("sum(kwh)", f"energy_by_day WHERE day = {day}", kwh),
    }

    for name, (result, rows, expected) in queries.items():
        sql = f"SELECT {result}::DOUBLE FROM {rows}"  # noqa: S608 - constants
        (line,), cost = repeat_command(site.project, "query", "--format", "json", sql)
        (value,) = json.loads(line).values()
        check(sql, value, expected, _KWH_TOLERANCE)
        yield f"query: {name}", cost
