"""Measure the console's response times and resource use with a large fleet and several viewers.

    python benchmarks/console.py [--readings 100000000] [--devices 10000] [--viewers 5] [--seconds 60] [--dir DIR]
    python benchmarks/console.py --landing 20 [--readings 10000000] [--dir DIR]
    python benchmarks/console.py --quick

The lake comes from `support/fleet.py`, and `--dir` keeps it for the next run. Each viewer sends the pages' requests in
sequence, each time for another device, and pauses for PAUSE_S. The one-year chart shows a device with two readings per
minute. "CPU ms" is the server's CPU time for a response without concurrent requests. If Chromium is installed, the
first paint is measured too.

`--landing` instead runs `edgewater up` with a device that sends at full speed. It counts the rows written in the given
number of seconds with and without viewers, alternating TURNS times.

The exit status is 1 if a request fails or a chart lacks the written readings. The run needs 0.5 GB of disk and a few
minutes to build the lake.
"""

from __future__ import annotations

import argparse
import http.client
import json
import math
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.fleet import INTERVAL_S, OLD, OLD_NAMES, START_S, Fleet, make_fleet
from benchmarks.support.measure import median, percentile, row, usage
from edgewater.system.status_file import StatusFile, read_status
from tests.support.services.browser import Browser, chromium
from tests.support.wait import until

ALONE = 7
"""Answers of each kind that are asked one by one."""
PAUSE_S = 1.0
PAINTS = 5
TURNS = 5
_PAINTED = "performance.getEntriesByName('first-contentful-paint')"
_DAY_S = 86_400

Question = tuple[str, str, str, int | None]
"""What it is, its address, what is posted, and how many readings the chart must have."""


def questions(fleet: Fleet, random_: random.Random) -> Iterator[Question]:
    """One of each kind."""
    device = fleet.name(random_.randrange(OLD, fleet.devices))
    old = fleet.name(random_.randrange(OLD))
    end_s = START_S + fleet.each * INTERVAL_S

    def chart(kind: str, name: str, start_s: int, until_s: int, readings: int) -> Question:
        asked = urlencode({"device": name, "from": start_s, "to": until_s, "points": 600})
        return kind, f"/api/series?{asked}", "", readings

    yield "overview", "/api/overview", "", None
    yield "devices", f"/api/devices?{urlencode({'q': device[-4:-1]})}", "", None
    yield "a device", f"/api/device?{urlencode({'id': device})}", "", None
    yield "an old device", f"/api/device?{urlencode({'id': old})}", "", None
    for kind, seconds in (("its hour", 3600), ("its day", _DAY_S)):
        seconds = min(seconds, fleet.each * INTERVAL_S)  # noqa: PLW2901
        yield chart(kind, device, end_s - seconds, end_s, seconds // INTERVAL_S)
    count = fleet.days * 1440 * len(OLD_NAMES)
    yield chart("an old device's year", old, START_S - fleet.days * _DAY_S, START_S, count)
    sql = f"SELECT name, count(*), avg(value) FROM readings WHERE device = '{device}' GROUP BY name"  # noqa: S608
    yield "a question in SQL", "/api/ask", json.dumps({"sql": sql}), None


def asked(connection: http.client.HTTPConnection, question: Question) -> float:
    """The milliseconds until the whole answer is there. RuntimeError: it is wrong."""
    _, path, body, readings = question
    began_s = time.perf_counter()
    connection.request("POST" if body else "GET", path, body or None, {"Content-Type": "application/json"})
    answer = connection.getresponse()
    content = answer.read()
    took_s = time.perf_counter() - began_s
    found: dict[str, Any] = json.loads(content)
    if answer.status != 200 or "error" in found:
        raise RuntimeError(f"{path}: {answer.status} {content[:500]!r}")
    counted = sum(sum(one["count"]) for one in found["readings"]) if readings is not None else None
    if counted != readings:
        raise RuntimeError(f"{path}: the chart is of {counted} readings, {readings} are there")
    return took_s * 1000


def viewer(port: int, fleet: Fleet, number: int, end_s: float) -> list[tuple[str, float]]:
    """Ask until `end_s`; each kind with its milliseconds."""
    connection = http.client.HTTPConnection("127.0.0.1", port)
    random_ = random.Random(number)
    timings = []
    while time.time() < end_s:
        each = list(questions(fleet, random_))
        random_.shuffle(each)
        for question in each:
            timings.append((question[0], asked(connection, question)))
            time.sleep(random_.uniform(0, min(2 * PAUSE_S, max(0.0, end_s - time.time()))))
    return timings


def viewed(port: int, fleet: Fleet, viewers: int, seconds: float) -> list[tuple[str, float]]:
    """What all viewers got in so many seconds."""
    end_s = time.time() + seconds
    with ProcessPoolExecutor(viewers) as pool:
        each = [pool.submit(viewer, port, fleet, number, end_s) for number in range(viewers)]
        return [answer for one in each for answer in one.result()]


def alone(port: int, pid: int, fleet: Fleet) -> dict[str, float]:
    """The server's CPU milliseconds for one answer of each kind."""
    connection = http.client.HTTPConnection("127.0.0.1", port)
    random_ = random.Random(0)
    for question in questions(fleet, random_):
        asked(connection, question)
    taken: dict[str, list[float]] = {}
    for _ in range(ALONE):
        for question in questions(fleet, random_):
            before_ns = _cpu_ns(pid)
            asked(connection, question)
            taken.setdefault(question[0], []).append((_cpu_ns(pid) - before_ns) / 1e6)
    return {kind: median(each) for kind, each in taken.items()}


def _cpu_ns(pid: int) -> int:
    """Of all threads, by the scheduler: exact where ticks are 10 ms."""
    total = 0
    for task in Path(f"/proc/{pid}/task").iterdir():
        try:
            total += int((task / "schedstat").read_text().split()[0])
        except (FileNotFoundError, ProcessLookupError):
            continue
    return total


def first_paint(port: int) -> float:
    """Milliseconds until a browser shows the first thing of the overview; NaN without one."""
    if chromium() is None:
        return math.nan
    ms = []
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder, Browser(Path(folder)) as browser:
        for _ in range(PAINTS):
            browser.open(f"http://127.0.0.1:{port}/", width=1280, height=800)
            browser.until(f"{_PAINTED}.length > 0")
            ms.append(browser.value(f"{_PAINTED}[0].startTime"))
    return median(ms)


def measured(directory: Path, fleet: Fleet, viewers: int, seconds: float) -> None:
    """Start the console, ask, and print the table."""
    command = [sys.executable, "-m", "edgewater.cli.main", "console", "--dir", str(directory), "--port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            port = int(server.stdout.readline().split()[1].rpartition(":")[2])
            cpu_ms = alone(port, server.pid, fleet)
            paint_ms = first_paint(port)
            before = usage(server.pid)
            answers = viewed(port, fleet, viewers, seconds)
            after = usage(server.pid)
        finally:
            server.terminate()
    print(row(f"{fleet.readings:,} readings, {fleet.devices:,} devices", "CPU ms", "p50 ms", "p95 ms"))
    print(row(*["---"] * 4))
    for kind, cpu in cpu_ms.items():
        ms = [took for one, took in answers if one == kind]
        print(row(kind, cpu, percentile(ms, 0.5), percentile(ms, 0.95)))
    print(
        f"\n{viewers} viewers, {len(answers):,} answers in {seconds:.0f} s at load {os.getloadavg()[0]:.0f}; first "
        f"paint of the overview {paint_ms:.0f} ms;\nthe server's memory: {before.pss_mb:.0f} MB before, "
        f"{after.pss_mb:.0f} MB after, {after.peak_mb:.0f} MB at most"
    )


def landing(directory: Path, fleet: Fleet, viewers: int, seconds: float) -> None:
    """Print how many rows a second land without viewers and with them."""
    here = lake.open(directory / "lake")

    def rate(look: Callable[[], object]) -> float:
        before = here.snapshot().rows("readings")
        began_s = time.monotonic()
        look()
        return (here.snapshot().rows("readings") - before) / (time.monotonic() - began_s)

    function = Path(__file__).parent / "support" / "bulk_function.py"
    command = [sys.executable, "-m", "edgewater.cli.main", "up", str(function), "--dir", str(directory)]
    environment = {**os.environ, "BULK_RATE": "1000000"}
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, env=environment) as stack:
        try:
            until(lambda: here.snapshot().rows("readings") > fleet.readings, 120, "rows land")
            port = (read_status(directory / "run", "console") or {})["port"]
            viewed(port, fleet, viewers, seconds)
            turns = [
                (rate(lambda: time.sleep(seconds)), rate(lambda: viewed(port, fleet, viewers, seconds)))
                for _ in range(TURNS)
            ]
        finally:
            stack.terminate()
    without, beside = (median(each) for each in zip(*turns, strict=True))
    print(row("rows a second", "without viewers", f"with {viewers}", "ratio of each turn"))
    print(row(*["---"] * 4))
    print(row("", without, beside, ", ".join(f"{b / a:.2f}" for a, b in turns)))
    print(f"\nat load {os.getloadavg()[0]:.0f}")


def main() -> int:
    """Make the lake where there is none, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--readings", type=int, default=100_000_000)
    parser.add_argument("--devices", type=int, default=10_000)
    parser.add_argument("--viewers", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--dir", type=Path, help="the stack's folder, made where there is none")
    parser.add_argument("--landing", type=float, metavar="SECONDS", help="count the rows that land meanwhile")
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    arguments = parser.parse_args()
    before = Fleet(arguments.devices, 0).readings
    fleet = Fleet(arguments.devices, max(360, (arguments.readings - before) // arguments.devices // 6 * 6))
    if arguments.quick:
        fleet = Fleet(20, 720, 2)
        arguments.viewers = 2
        arguments.seconds = 0.5
    directory = arguments.dir or Path(tempfile.mkdtemp(prefix="edgewater-bench-"))
    try:
        if not (directory / "lake" / "lake.json").exists():
            make_fleet(directory / "lake", fleet)
            if not arguments.landing:  # which has a bridge of its own
                StatusFile(directory / "run", "bridge").write(durable_rows=fleet.readings, ready=True, state="running")
        if arguments.landing:
            landing(directory, fleet, arguments.viewers, arguments.landing)
            return 0
        measured(directory, fleet, arguments.viewers, arguments.seconds)
        print("every chart has the readings that were written")
    except RuntimeError as error:
        print(f"WRONG: {error}")
        return 1
    finally:
        if arguments.dir is None:
            shutil.rmtree(directory, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
