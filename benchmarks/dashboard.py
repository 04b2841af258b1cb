"""Measure how long the console takes to answer for a dashboard of twelve panels over a year.

    python benchmarks/dashboard.py [--devices 1000] [--displays 20] [--seconds 30] [--dir DIR]
    python benchmarks/dashboard.py --quick

The lake comes from `fleet.py` and is maintained once. Five devices, which form a site, have two readings per minute for
a year, and all devices have one hour. `--dir` keeps the lake for the next run. The dashboard has five charts, four
values, two SQL panels and the alarms. Each request has another range, so no answer is shared. The times do not include
drawing in a browser.

Then `--displays` wall displays, each with a range of its own, refresh once a second whatever the server asks for, and
an SQL query is timed without and with them. The exit status is 1 if a panel fails or lacks the written readings.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from http.client import HTTPConnection
from pathlib import Path
from threading import Event
from typing import Any
from urllib.parse import urlencode

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.fleet import OLD, OLD_NAMES, START_S, Fleet, make_fleet
from benchmarks.measure import median, percentile, row
from lake.commits import open_commits
from lake.devices.registry import update_registry

_DAY_S = 86_400
_HOURS = "FROM readings_1h WHERE hour >= $from AND hour < $to AND device IN $devices GROUP BY ALL ORDER BY ALL"
PANELS = [
    {"kind": "chart", "readings": OLD_NAMES},
    *({"kind": "chart", "readings": [name], "device": d} for name in OLD_NAMES for d in ("", Fleet.name(1))),
    *({"kind": "value", "reading": name, "device": d} for name in OLD_NAMES for d in ("", Fleet.name(1))),
    {"kind": "sql", "show": "chart", "sql": f"SELECT time_bucket($step, hour), name, sum(sum) / sum(count) {_HOURS}"},
    {"kind": "sql", "sql": f"SELECT device, name, min(min), max(max) {_HOURS}"},
    {"kind": "alarms"},
]


class WrongAnswerError(Exception):
    """A request failed, or a chart lacks readings."""


def send(port: int, path: str, body: object = None) -> tuple[Any, float]:
    """Return the JSON response to a request, and the milliseconds that it took."""
    started_s = time.perf_counter()
    with closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body))
        response = connection.getresponse()
        content = response.read()
    if response.status != 200:
        raise WrongAnswerError(f"{path}: {response.status} {content[:500]!r}")
    return json.loads(content), (time.perf_counter() - started_s) * 1000


def open_dashboard(port: int, dashboard_id: str, fleet: Fleet, selection: dict[str, str], number: int) -> float:
    """Request the year without its last `number` minutes, check the first chart, and return the milliseconds."""
    year = {"from": START_S - fleet.days * _DAY_S, "to": START_S - 60 * number}
    data, ms = send(port, f"/api/dashboard-data?{urlencode({'id': dashboard_id, **year, **selection})}")
    if errors := [panel["error"] for panel in data["panels"] if "error" in panel]:
        raise WrongAnswerError(errors[0])
    counts = [sum(line["count"]) for line in data["panels"][0]["lines"]]
    if counts != [fleet.days * 1440 - number] * len(OLD_NAMES) * (1 if "device" in selection else OLD):
        raise WrongAnswerError(f"the lines of {selection} have {counts} readings")
    return ms


def time_queries(port: int, seconds: float) -> list[float]:
    """Send an SQL query five times a second, and return the milliseconds of each."""
    query = {"sql": f"SELECT name, avg(value) FROM readings WHERE device = '{Fleet.name(OLD)}' GROUP BY name"}  # noqa: S608
    end_s, times = time.monotonic() + seconds, []
    while time.monotonic() < end_s:
        times.append(send(port, "/api/ask", query)[1])
        time.sleep(0.2)
    return times


def measure(port: int, fleet: Fleet, repeats: int, displays: int, seconds: float) -> None:
    """Save the dashboard, print the table, and delete the dashboard."""
    saved, _ = send(port, "/api/do/save-dashboard", {"dashboard": {"version": 1, "name": "Year", "panels": PANELS}})
    numbers, site, stop = itertools.count(1), {"site": "old"}, Event()

    def print_times(label: str, times: list[float]) -> None:
        print(row(label, times[0], median(times), percentile(times, 0.95)))

    def refresh(number: int) -> None:
        while not stop.wait(1):
            open_dashboard(port, saved["id"], fleet, site, number)

    print(row(f"{len(PANELS)} panels, {fleet.days} days, {fleet.readings:,} readings", "first ms", "p50 ms", "p95 ms"))
    print(row(*["---"] * 4))
    for label, selection in (("a site of five devices", site), ("one device", {"device": fleet.name(0)})):
        print_times(label, [open_dashboard(port, saved["id"], fleet, selection, next(numbers)) for _ in range(repeats)])
    print_times("an SQL query", time_queries(port, seconds))
    with ThreadPoolExecutor(displays) as pool:
        running = [pool.submit(refresh, next(numbers)) for _ in range(displays)]
        try:
            print_times(f"an SQL query beside {displays} displays", time_queries(port, seconds))
        finally:
            stop.set()
    for display in running:
        display.result()
    send(port, "/api/do/delete-dashboard", {"id": saved["id"], "revision": 1})
    print(f"\nat load {os.getloadavg()[0]:.0f}; every chart has the readings that were written")


def make_lake(directory: Path, fleet: Fleet) -> None:
    """Write the fleet's readings and its site, and maintain the lake."""
    make_fleet(directory, fleet)
    with open_commits(directory) as commits:
        update_registry(commits, {fleet.name(number): {"site": "old"} for number in range(OLD)}, datetime.now(UTC))
    with lake.open(directory) as opened:
        opened.maintain()


def main() -> int:
    """Create the lake if there is none, start the console, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--devices", type=int, default=1000)
    parser.add_argument("--displays", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument("--dir", type=Path, help="the stack's folder, which is created if it does not exist")
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    arguments = parser.parse_args()
    fleet, repeats = Fleet(arguments.devices, 360), 10
    if arguments.quick:
        fleet, repeats, arguments.displays, arguments.seconds = Fleet(20, 360, 2), 2, 2, 1.5
    directory = arguments.dir or Path(tempfile.mkdtemp(prefix="edgewater-bench-"))
    command = [sys.executable, "-m", "edgewater.cli.main", "console", "--dir", str(directory), "--port", "0"]
    try:
        if not (directory / "lake" / "lake.json").exists():
            make_lake(directory / "lake", fleet)
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
            try:
                assert server.stdout is not None
                port = int(server.stdout.readline().split()[1].rpartition(":")[2])
                measure(port, fleet, repeats, arguments.displays, arguments.seconds)
            finally:
                server.terminate()
    except WrongAnswerError as error:
        print(f"WRONG: {error}")
        return 1
    finally:
        if arguments.dir is None:
            shutil.rmtree(directory, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
