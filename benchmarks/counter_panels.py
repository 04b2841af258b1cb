"""Measure the bars and the totals of twelve meters, beside an earlier release; a state's chart and a map.

    python benchmarks/counter_panels.py [--release COMMIT] [--python PATH] [--folder KEPT] [--only NAME...]
    python benchmarks/counter_panels.py --quick

Each meter has a reading a minute, and the zone is Europe/Berlin. Each range is asked of a new console, after a request
that has loaded its libraries. The figures are the console's CPU time for the range, and its peak memory. This code is
measured with and without `restarts`. Use `--python` for an installation without pandas, which pyarrow would load.
The consoles' time limit is lifted, because a busy machine can exceed it.

`state` is the page Charts with a plug's power, of which there is a reading a minute. It is measured with `kind=state`,
beside a dashboard's chart of the same in the earlier release.

`fast-state` is that page with a reading a second. It compares `readings_1m` as a view, which a new lake starts with,
and as a table, to which a worker's maintenance switches such a lake. The other cases have the table.

`map` has a million fixes of one vehicle. It is compared with DuckDB, which only reads and sorts the same readings.

`--folder` keeps the lakes, and uses them again. The exit status is 1 if a total, a mean or a fix is not the true one.
"""

import argparse
import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import duckdb
import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.history import DAY_S, History, Sensor, Times, compute_kwh
from benchmarks.support.measure import Usage, row, usage
from benchmarks.support.site_load import find_dashboard, request
from benchmarks.support.site_project import Project
from tests.support.ports import free_port
from tests.support.processes import ROOT
from tests.support.services.released_wheels import LATEST_RELEASE, unpacked_release
from tests.support.wait import DEADLINE_S, until

END_S = int(datetime(2025, 12, 20, 10, 17, tzinfo=UTC).timestamp())
SETTINGS = '[project]\ntimezone = "Europe/Berlin"\n'
PANELS = [{"kind": "chart", "readings": ["energy"]}, {"kind": "total", "reading": "energy"}]
GLITCH_INTERVAL_MINUTES = 14_407
TOLERANCE = 0.002
"""A daily counter loses what is used between its last reading and its reset."""
CONSOLE = """
import sys
from edgewater.cli.main import main
from edgewater_server.console.reading_kinds import periods

periods.TIMEOUT_S = 600
sys.exit(main(["console", "--port", sys.argv[1]]))
"""


def compute_with_zeros(number: int, at_s: Times) -> Times:
    """Return a lifetime total that reports a zero about every ten days."""
    is_glitch = (at_s // 60 + 1000 * number) % GLITCH_INTERVAL_MINUTES == 0
    return np.where(is_glitch, 0.0, compute_kwh(number, at_s))


def compute_since_midnight(number: int, at_s: Times) -> Times:
    """Return a counter that is reset at 23:00 UTC."""
    reset_s = (at_s + 3600) // DAY_S * DAY_S - 3600
    return np.round(compute_kwh(number, at_s) - compute_kwh(number, reset_s), 6)


METERS: dict[str, tuple[Callable[[int, Times], Times], str]] = {
    "lifetime": (compute_kwh, "never"),
    "glitches": (compute_with_zeros, "never"),
    "daily": (compute_since_midnight, "daily"),
}
"""The values of each kind of meter, and its `restarts`."""
KINDS = [*METERS, "state"]


def compute_watts(at_s: Times) -> Times:
    """Return the power of a heater that is on for a part of each hour. No two readings in a row are equal."""
    return np.round(np.where(at_s % 3600 < 600, 2000, 20) + 10 * np.sin(at_s), 2)


PLUG = Sensor("plug", "power", 60, compute_watts)
FAST_PLUG = Sensor("plug", "power", 1, compute_watts)


def prepare_project(project: Project, release: Project, kind: str, meters: int, days: int) -> None:
    """Write the lake and the dashboard, unless an earlier run has."""
    marker = project.folder / "prepared"
    if marker.exists():
        return

    (project.folder / "dashboards").mkdir(parents=True)
    (project.folder / "edgewater.toml").write_text(SETTINGS)
    panels = [{"kind": "chart", "readings": ["power"]}] if kind == "state" else PANELS
    dashboard = {"version": 4, "name": "Meters", "panels": panels}
    (project.folder / "dashboards" / "meters.json").write_text(json.dumps(dashboard))

    sensors = [PLUG]
    if kind in METERS:
        compute, _ = METERS[kind]
        sensors = [Sensor(f"meter-{number:02}", "energy", 60, partial(compute, number)) for number in range(meters)]
    History(sensors, days, end_s=END_S + 3600).write(project.data / "lake")
    project.run("devices", "set", "*", "energy.kind=counter", "power.kind=state")
    release.run("dashboards", "import")  # This code would store a version that the release cannot read.
    project.run("lake", "maintain", "--once")
    marker.touch()


@contextlib.contextmanager
def run_console(project: Project) -> Iterator[tuple[int, int]]:
    """Run the project's console, and provide its process id and port."""
    port = free_port()
    command = [project.python, "-P", "-c", CONSOLE, str(port)]
    environment = {**os.environ, "PYTHONPATH": str(project.source)}
    process = subprocess.Popen(command, cwd=project.folder, env=environment, stdout=subprocess.DEVNULL)

    def is_listening() -> bool:
        assert process.poll() is None, f"the console ended with status {process.returncode}"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        until(is_listening, 3 * DEADLINE_S, "the console")
        yield process.pid, port
    finally:
        process.terminate()
        process.wait()


def query_totals(port: int, start_s: int, end_s: int) -> list[tuple[str, float]]:
    """Wait for both panels, and return each one's devices and totals."""
    route = f"/api/dashboard-data?id={find_dashboard(port, 'Meters')}&from={start_s}&to={end_s}"
    panels = {}
    while pending := [index for index in range(len(PANELS)) if index not in panels]:
        answer = request(port, f"{route}&panels={','.join(map(str, pending))}")["panels"]
        panels |= {index: answer[index] for index in pending if "pending" not in answer[index]}

    if errors := [panel["error"] for panel in panels.values() if panel.get("error")]:
        sys.exit(f"a panel failed: {errors[0]}")
    totals = [(item["device"], item["total"]) for item in panels[0]["counters"]]
    return totals + [(item["device"], item["use"]["total"]) for item in panels[1]["values"]]


def measure(project: Project, meters: int, days: int) -> Usage:
    """Return what the last `days` cost a new console, and check their totals."""
    start_s = END_S - days * DAY_S
    with run_console(project) as (pid, port):
        query_totals(port, 1_000_000_000, 1_000_003_600)
        before = usage(pid)
        totals = query_totals(port, start_s, END_S)
        after = usage(pid)

    if len(totals) != len(PANELS) * meters:
        sys.exit(f"some meters are missing: {totals}")
    for device, total in totals:
        first, last = compute_kwh(int(device.removeprefix("meter-")), np.array([start_s, END_S], float))
        if abs(total - (last - first)) > TOLERANCE * (last - first):
            sys.exit(f"{device} has used {last - first} in {days} days, but {project.source} shows {total}")
    return Usage(after.cpu_s - before.cpu_s, after.peak_mb)


def compare(project: Project, release: Project, kind: str, meters: int, ranges: list[int]) -> None:
    """Print a row for each range of days."""
    _, restarts = METERS[kind]
    project.run("devices", "set", "*", f"energy.restarts={restarts}")
    declared = [measure(project, meters, days) for days in ranges]
    project.run("devices", "set", "*", "energy.restarts=")

    for days, cost in zip(ranges, declared, strict=True):
        guessed = measure(project, meters, days)
        earlier = measure(release, meters, days)
        cpu_s = cost.cpu_s, guessed.cpu_s, earlier.cpu_s, cost.cpu_s / earlier.cpu_s
        print(row(kind, days, *cpu_s, cost.peak_mb, guessed.peak_mb, earlier.peak_mb), flush=True)


def query_charts_page(port: int, start_s: int, end_s: int) -> Any:
    return request(port, f"/api/series?device=plug&name=power&from={start_s}&to={end_s}")


def query_chart_panel(port: int, start_s: int, end_s: int) -> Any:
    route = f"/api/dashboard-data?id={find_dashboard(port, 'Meters')}&from={start_s}&to={end_s}"
    while "pending" in (panel := request(port, route)["panels"][0]):
        pass  # Each request waits for the panel for some time.
    return panel


def measure_state(project: Project, plug: Sensor, query_chart: Callable[[int, int, int], Any], days: int) -> Usage:
    """Return what the plug's chart of the last `days` costs a new console, and check its mean."""
    start_s = END_S - days * DAY_S
    with run_console(project) as (pid, port):
        query_chart(port, 1_000_000_000, 1_000_003_600)
        before = usage(pid)
        (history,) = query_chart(port, start_s, END_S)["states"]
        after = usage(pid)

    mean = sum(step["mean"] * (step["to"] - step["from"]) for step in history["steps"]) / (END_S - start_s)
    rows = plug.build_rows((start_s - 60, END_S))
    times_s = np.maximum(rows["ts"].cast("int64").to_numpy() / 1e6, start_s)
    true_mean = np.average(rows["value"].to_numpy(), weights=np.diff(times_s, append=END_S))
    # A chart spreads the readings within a minute evenly, which is exact only for up to two of them.
    tolerance = 1e-4 if plug is FAST_PLUG else 1e-6
    if abs(mean - true_mean) > tolerance * true_mean:
        sys.exit(f"the plug's mean of {days} days is {true_mean}, but {project.source} shows {mean}")
    return Usage(after.cpu_s - before.cpu_s, after.peak_mb)


def compare_state(project: Project, release: Project, ranges: list[int]) -> None:
    """Print a row for each range of days. The columns for undeclared meters stay empty."""
    for days in ranges:
        cost = measure_state(project, PLUG, query_charts_page, days)
        earlier = measure_state(release, PLUG, query_chart_panel, days)
        cpu_s = cost.cpu_s, "", earlier.cpu_s, cost.cpu_s / earlier.cpu_s
        print(row("a state's chart", days, *cpu_s, cost.peak_mb, "", earlier.peak_mb), flush=True)


def prepare_fast_state(view: Project, table: Project, days: int) -> None:
    """Write the fast plug's lake in both modes of `readings_1m`, unless an earlier run has."""
    marker = table.folder / "prepared"
    if marker.exists():
        return

    view.folder.mkdir(parents=True)
    (view.folder / "edgewater.toml").write_text(SETTINGS)
    History([FAST_PLUG], days, end_s=END_S + 3600, has_minutes=False).write(view.data / "lake")
    view.run("devices", "set", "*", "power.kind=state")
    view.run("lake", "maintain", "--once")

    shutil.copytree(view.folder, table.folder)
    table.run("lake", "minutes", "table")
    table.run("lake", "maintain", "--once")
    marker.touch()


def compare_fast_state(folder: Path, python: str, history_days: int, ranges: list[int]) -> None:
    """Print a row for each range of days."""
    view, table = Project(folder / "view", python, ROOT), Project(folder / "table", python, ROOT)
    prepare_fast_state(view, table, history_days)

    columns = "days of a state at 1 Hz", "CPU s, view", "table", "ratio", "MB, view", "table"
    print(f"{row(*columns)}\n{row(*['---'] * len(columns))}")
    for days in ranges:
        on_view = measure_state(view, FAST_PLUG, query_charts_page, days)
        on_table = measure_state(table, FAST_PLUG, query_charts_page, days)
        cpu_s = on_view.cpu_s, on_table.cpu_s, on_view.cpu_s / on_table.cpu_s
        print(row(days, *cpu_s, on_view.peak_mb, on_table.peak_mb), flush=True)
    print()


def compute_latitude(at_s: Times) -> Times:
    return np.round(48 + np.sin(at_s // 1 / 5000), 6)


def compute_longitude(at_s: Times) -> Times:
    return np.round(11 + np.cos(at_s // 1 / 7000), 6)


def measure_map(project: Project, fixes: int) -> None:
    """Print what a map of a vehicle with a fix each second costs a new console, and check its track."""
    marker = project.folder / "prepared"
    if not marker.exists():
        (project.folder / "dashboards").mkdir(parents=True)
        dashboard = {"version": 9, "name": "Map", "panels": [{"kind": "map"}]}
        (project.folder / "dashboards" / "map.json").write_text(json.dumps(dashboard))
        sensors = [Sensor("van", "latitude", 1, compute_latitude), Sensor("van", "longitude", 1, compute_longitude)]
        History(sensors, fixes // DAY_S + 1, end_s=END_S).write(project.data / "lake")
        project.run("dashboards", "import")
        marker.touch()

    with run_console(project) as (pid, port):
        route = f"/api/dashboard-data?id={find_dashboard(port, 'Map')}"
        request(port, f"{route}&device=none")  # With the van, this would cache its latest fix.
        before = usage(pid)
        (panel,) = request(port, f"{route}&from={END_S - fixes}&to={END_S}")["panels"]
        after = usage(pid)

    if not panel.get("tracks"):
        sys.exit(f"the map has no track: {panel}")
    latitudes, longitudes, at_s = np.concatenate(panel["tracks"][0]["parts"]).T
    if (latitudes != compute_latitude(at_s)).any() or (longitudes != compute_longitude(at_s)).any():
        sys.exit("a point of the track is not a fix")

    with lake.open(project.data / "lake") as opened:
        files = opened.snapshot().files("readings")
    sql = "SELECT ts, name, value FROM read_parquet(?) WHERE ts >= to_timestamp(?) ORDER BY ts"
    with duckdb.connect() as connection:
        started_s = time.process_time()
        connection.sql(sql, params=[files, END_S - fixes]).to_arrow_table()
        plain_s = time.process_time() - started_s

    cpu_s = after.cpu_s - before.cpu_s
    columns = "fixes on a map", "points", "CPU s", "DuckDB", "ratio", "MB"
    print(f"{row(*columns)}\n{row(*['---'] * len(columns))}")
    print(row(fixes, len(at_s), cpu_s, plain_s, cpu_s / plain_s, after.peak_mb), end="\n\n", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", default=LATEST_RELEASE, help="the commit with which this code is compared")
    parser.add_argument("--python", default=sys.executable, help="the interpreter that runs the consoles")
    parser.add_argument("--folder", type=Path, help="keep the lakes here, and use those that are there")
    cases = [*KINDS, "fast-state", "map"]
    parser.add_argument("--only", nargs="+", choices=cases, default=cases, help="kinds of meters, a state or the map")
    parser.add_argument("--days", type=int, nargs="+", default=[1, 30, 365], help="the ranges, of up to 365 days")
    parser.add_argument("--quick", action="store_true", help="two meters for a few days, to see that it works")
    arguments = parser.parse_args()
    meters, history_days, ranges = (2, 8, [6]) if arguments.quick else (12, 400, arguments.days)

    cpu_columns = "CPU s, declared", "undeclared", arguments.release, "ratio, declared"
    columns = "meters", "days", *cpu_columns, "MB, declared", "undeclared", arguments.release
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as temporary:
        parent = (arguments.folder or Path(temporary)).resolve()
        if "map" in arguments.only:
            fixes = 6000 if arguments.quick else 1_000_000
            measure_map(Project(parent / f"map-{fixes}", arguments.python, ROOT), fixes)

        if "fast-state" in arguments.only:
            compare_fast_state(parent / f"fast-state-{history_days}-days", arguments.python, history_days, ranges)

        kinds = [kind for kind in arguments.only if kind in KINDS]
        if not kinds:
            return
        print(f"{row(*columns)}\n{row(*['---'] * len(columns))}")
        for kind in kinds:
            folder = parent / f"{kind}-{history_days}-days"
            project = Project(folder, arguments.python, ROOT)
            release = Project(folder, arguments.python, unpacked_release(arguments.release))
            prepare_project(project, release, kind, meters, history_days)
            if kind == "state":
                compare_state(project, release, ranges)
            else:
                compare(project, release, kind, meters, ranges)
    print("each total is what its meter has used")


if __name__ == "__main__":
    main()
