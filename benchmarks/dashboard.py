"""Measure how long the console takes to answer for a dashboard of twelve panels over a year, beside plain DuckDB.

    python benchmarks/dashboard.py [--days 365] [--displays 20] [--seconds 20] [--dir DIR]
    python benchmarks/dashboard.py --quick

The lake is the reference lake (131 million readings a year) after maintenance. As in a running stack, it has one more
hour that is not in the hourly rollup yet. Writing it takes about ten minutes, so `--dir` keeps it for the next run. The
dashboard has five charts, four values, two SQL panels and the open alarms.

"Cold" is the first answer of a console that has just started, which includes loading the lake's libraries. The files
are in the operating system's cache. "Warm" requests each have another range, so no answer is shared. The times include
HTTP and parsing the JSON. "In Chromium" is a warm opening of the page, from navigation until all panels are drawn. It
is left out with `--quick`, and otherwise needs Chromium.

DuckDB computes only the five charts, in this process, from the same files: once from the raw readings, and once from
the stored hours. The exit status is 1 if a panel fails, or if a bucket differs from that of the raw readings.

Then `--displays` wall displays, each with a range of its own, refresh once a second whatever the server asks for, and
an SQL query is timed without and with them.
"""

import argparse
import itertools
import json
import math
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from pathlib import Path
from threading import Event
from typing import Any
from urllib.parse import urlencode

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.measure import median, row
from benchmarks.support.reference_lake import DEVICES, NAMES, ReferenceLake
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.dashboards.document import LINES_MAX
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.tables.aggregate import partials_from
from lake.tables.schema import STORED_HOURS
from tests.support.services.browser import Browser

_HOURS = "FROM readings_1h WHERE hour >= $from AND hour < $to AND device IN $devices GROUP BY ALL ORDER BY ALL"
PANELS = [
    *({"kind": "chart", "readings": [name]} for name in NAMES),
    *({"kind": "value", "reading": name} for name in NAMES[:4]),
    {"kind": "sql", "show": "chart", "sql": f"SELECT time_bucket($step, hour), name, sum(sum) / sum(count) {_HOURS}"},
    {"kind": "sql", "sql": f"SELECT device, name, min(min), max(max) {_HOURS}"},
    {"kind": "alarms"},
]
SITE = DEVICES[:10]
SELECTIONS = {
    "one device": ({"device": DEVICES[7]}, DEVICES[7:8]),
    f"a site of {len(SITE)} devices": ({"site": "north"}, SITE),
    f"all {len(DEVICES)} devices": ({}, DEVICES[:LINES_MAX]),
}
"""The parameters of each selection, and the devices that its charts show."""
_PEERS = {
    "readings": ("ts", "count(*), sum(value), min(value), max(value)"),
    STORED_HOURS: ("hour", "sum(count), sum(sum), min(min), max(max)"),
}


class WrongAnswerError(Exception):
    """A request or a panel failed, or a chart differs from the raw readings."""


@dataclass(frozen=True, slots=True)
class Board:
    """A saved dashboard, and the range of its lake."""

    id: str
    start_s: int
    end_s: int
    numbers: Iterator[int] = field(default_factory=itertools.count)

    def make_path(self, selection: dict[str, str], route: str = "/api/dashboard-data") -> str:
        """Return the path of a request for a range that starts a minute later than the previous one."""
        span = {"from": self.start_s + 60 * next(self.numbers), "to": self.end_s}
        return f"{route}?{urlencode({'id': self.id, **span, **selection})}"


@contextmanager
def run_console(directory: Path) -> Iterator[int]:
    """Start a console, and provide its port."""
    command = [sys.executable, "-m", "edgewater.cli.main", "console", "--dir", str(directory), "--port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            yield int(server.stdout.readline().split()[1].rpartition(":")[2])
        finally:
            server.terminate()


def send(port: int, path: str, body: object = None) -> tuple[Any, float]:
    """Return the JSON response to a request, and the milliseconds that it took."""
    started_s = time.perf_counter()
    with closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body))
        response = connection.getresponse()
        content = response.read()
    if response.status != 200:
        raise WrongAnswerError(f"{path}: {response.status} {content[:500]!r}")
    answer = json.loads(content)
    for panel in answer.get("panels", ()):
        if not any(panel.get(key) for key in ("lines", "values", "rows", "alarms")):
            raise WrongAnswerError(f"{path}: a panel has no data: {panel}")
    return answer, (time.perf_counter() - started_s) * 1000


def open_page(browser: Browser, url: str) -> float:
    """Return the milliseconds from navigation to the first frame after all panels have their content."""
    browser.open(url, width=1920, height=1080)
    browser.until(f"document.querySelectorAll('#board .content:has(*)').length === {len(PANELS)}")
    next_frame = "new Promise((done) => requestAnimationFrame(() => done(performance.now())))"
    ms = browser.ask("Runtime.evaluate", expression=next_frame, awaitPromise=True)["result"]["value"]
    if browser.errors or browser.value("document.querySelectorAll('#board canvas').length") < len(NAMES):
        raise WrongAnswerError(f"{url}: the charts were not drawn: {browser.errors}")
    return float(ms)


def measure_page(port: int, board: Board, repeats: int) -> None:
    """Print the median time in which Chromium opens each selection."""
    with tempfile.TemporaryDirectory() as profile, Browser(Path(profile)) as browser:
        for label, (selection, _) in SELECTIONS.items():
            paths = (board.make_path(selection, "/dashboard.html") for _ in range(repeats))
            ms = median(open_page(browser, f"http://127.0.0.1:{port}{path}") for path in paths)
            print(f"in Chromium, {label}: {ms:.0f} ms")


def query_duckdb(files: list[str], table: str, devices: tuple[str, ...], answer: Any) -> tuple[list[Any], float]:
    """Return the buckets of the charts of `answer` as a new DuckDB instance computes them, and the milliseconds."""
    started_s = time.perf_counter()
    column, figures = _PEERS[table]
    with duckdb.connect() as plain:
        plain.execute("SET enable_progress_bar = false")
        rows = plain.execute(
            f"SELECT device, name, epoch_us({column}) // {answer['step']}000000 * {answer['step']}, {figures} "  # noqa: S608
            f"FROM read_parquet(?) WHERE device IN {devices} "
            f"AND {column} >= to_timestamp({answer['from']}) AND {column} < to_timestamp({answer['to']}) GROUP BY ALL",
            [files],
        ).fetchall()
    return rows, (time.perf_counter() - started_s) * 1000


def check_charts(answer: Any, expected: list[Any]) -> None:
    """Raise WrongAnswerError unless the charts have exactly the `expected` buckets."""
    buckets = [
        (line["device"], line["name"], *bucket)
        for panel in answer["panels"]
        for line in panel.get("lines", ())
        for bucket in zip(*(line[key] for key in ("at", "count", "sum", "min", "max")), strict=True)
    ]
    for ours, theirs in itertools.zip_longest(sorted(buckets), sorted(expected), fillvalue=()):
        if ours[:4] != theirs[:4] or not all(map(math.isclose, ours[4:], theirs[4:], strict=True)):
            raise WrongAnswerError(f"a chart has the bucket {ours}, and the raw readings give {theirs}")


def measure_opening(directory: Path, board: Board, starts: int, repeats: int) -> None:
    """Print the times of each selection, with `repeats` warm requests after each of `starts` cold ones."""
    with lake.open(directory / "lake") as opened:
        snapshot = opened.snapshot()
        files = {table: snapshot.files(table) for table in _PEERS}
        title = f"{len(PANELS)} panels on {snapshot.rows('readings'):,} readings, ms"
    print(row(title, "cold, median", "warm, median", "warm, worst", "DuckDB on readings", "DuckDB on hours"))
    print(row(*["---"] * 6))
    for label, (selection, devices) in SELECTIONS.items():
        cold = []
        warm = []
        for _ in range(starts):
            with run_console(directory) as port:
                answer, ms = send(port, board.make_path(selection))
                cold.append(ms)
                warm += [send(port, board.make_path(selection))[1] for _ in range(repeats)]
        expected, raw_ms = query_duckdb(files["readings"], "readings", devices, answer)
        check_charts(answer, expected)
        hours_ms = median(query_duckdb(files[STORED_HOURS], STORED_HOURS, devices, answer)[1] for _ in range(starts))
        print(row(label, median(cold), median(warm), max(warm), raw_ms, hours_ms), flush=True)


def time_queries(port: int, seconds: float) -> float:
    """Send an SQL query five times a second, and return the median milliseconds."""
    end_s = time.monotonic() + seconds
    times = []
    while time.monotonic() < end_s:
        times.append(send(port, "/api/ask", {"sql": "FROM latest WHERE device = 'd07'"})[1])
        time.sleep(0.2)
    return median(times)


def measure_displays(port: int, board: Board, displays: int, seconds: float) -> None:
    """Print the time of an SQL query without and with displays."""
    alone_ms = time_queries(port, seconds)
    stop = Event()

    def refresh(path: str) -> None:
        while not stop.wait(1):
            send(port, path)

    with ThreadPoolExecutor(displays) as pool:
        running = [pool.submit(refresh, board.make_path({"site": "north"})) for _ in range(displays)]
        try:
            beside_ms = time_queries(port, seconds)
        finally:
            stop.set()
    for display in running:
        display.result()
    print(f"\nan SQL query takes {alone_ms:.0f} ms alone, and {beside_ms:.0f} ms beside {displays} displays")


def make_lake(directory: Path, shape: ReferenceLake) -> None:
    """Write and maintain the lake, with a site and an alarm for each device, and then add an hour of readings."""
    shape.write(directory)
    now = datetime.now(UTC)
    alarms = [{"alarm": n, "device": name, "state": "raised", "changed_at": now} for n, name in enumerate(DEVICES)]
    with open_commits(directory) as commits:
        update_registry(commits, {name: {"site": "north"} for name in SITE}, now)
        commits.write({ALARMS: pa.Table.from_pylist(alarms, SCHEMA)})
    with lake.open(directory) as opened:
        opened.maintain()
        rows = shape.readings(shape.days, 1)
        rows = rows.filter(pc.field("ts") < datetime.fromtimestamp(shape.end_day * 86_400, UTC) + timedelta(hours=1))
        opened.commit({"readings": rows, "readings_1m": partials_from(rows)})


def main() -> int:
    """Create the lake if there is none, save the dashboard, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--days", type=int, default=365)
    parser.add_argument("--displays", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=20)
    parser.add_argument("--dir", type=Path, help="the stack's folder, which is created if it does not exist")
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # So that the consoles are stopped too.
    starts = 3
    repeats = 4
    if arguments.quick:
        starts = 1
        repeats = 1
        arguments.days = 1
        arguments.displays = 2
        arguments.seconds = 1.2
    directory = arguments.dir or Path(tempfile.mkdtemp(prefix="edgewater-bench-"))
    try:
        if not (directory / "lake" / "lake.json").exists():
            make_lake(directory / "lake", ReferenceLake(arguments.days))
        with lake.open(directory / "lake") as opened:
            span = opened.query("SELECT floor(epoch(min(ts))), ceil(epoch(max(ts))) FROM readings").dicts()[0]
        with run_console(directory) as port:
            document = {"version": 1, "name": "Year", "panels": PANELS}
            saved, _ = send(port, "/api/do/save-dashboard", {"dashboard": document})
            board = Board(saved["id"], *map(int, span.values()))
            measure_opening(directory, board, starts, repeats)
            if not arguments.quick:
                measure_page(port, board, 5)
            measure_displays(port, board, arguments.displays, arguments.seconds)
            send(port, "/api/do/delete-dashboard", {"id": board.id, "revision": 1})
    except WrongAnswerError as error:
        print(f"WRONG: {error}")
        return 1
    finally:
        if arguments.dir is None:
            shutil.rmtree(directory, ignore_errors=True)
    print(f"at load {os.getloadavg()[0]:.0f}; every chart has the readings that were written")
    return 0


if __name__ == "__main__":
    sys.exit(main())
