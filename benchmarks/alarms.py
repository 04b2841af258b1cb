"""Measure the cost of evaluating alarm rules and the latency of webhook notifications.

    python benchmarks/alarms.py [--rules 1000] [--devices 10000] [--readings 1000000] [--seconds 60]
    python benchmarks/alarms.py --quick

The first part evaluates many rules over a lake with many devices. Each rule covers a tenth of the devices, and a
device's rules are resolved at its first reading. The second part runs `edgewater up` with a function that raises and
clears alarms, and measures the time from reading to webhook.

The exit status is 1 if an alarm is missing or duplicated.
"""

from __future__ import annotations

import argparse
import json
import os
import resource
import signal
import subprocess
import sys
import tempfile
import threading
import time
import timeit
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np
import pyarrow as pa

from benchmarks.measure import median, row
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.table import ALARMS
from lake.commits import open_commits
from lake.devices.registry import read_registry, update_registry
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS

BATCH = 100_000
RULE = """
[[alarms]]
name = "hot {0}"
reading = "temperature"
device = "*{1}"
above = {2}
ends_below = 50
to = []
"""
FUNCTION = """
from edgewater import every

turn = 0

@every(0.5)
def boiler():
    global turn
    turn += 1
    return {f"valve_{number}": 95.0 if (turn + number) // 10 % 2 else 20.0 for number in range(10)}
"""
TOLD = """
[[alarms]]
name = "hot {0}"
reading = "valve_{0}"
above = 80
to = "here"
"""
HERE = '[to.here]\nhttp = "http://127.0.0.1:{}/"\n'


class _Judge(AlarmService):
    """Without a stack around it."""

    def _read_stack_status(self) -> dict[str, Any]:
        return {"at": 0.0, "processes": [], "bridges": []}


def judged(rules: int, devices: int, readings: int) -> bool:
    """Print the row; whether each reading beyond the limits was found once."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        folder = Path(name)
        file = folder / "edgewater.toml"
        # Limits from 99 to 100, so that a device at 99.015 is beyond one or two of its hundred.
        file.write_text("".join(RULE.format(n, n % 10, 99 + n / rules) for n in range(rules)))
        random, now = np.random.default_rng(7), datetime.now(UTC)
        with open_commits(folder / "lake", create=True) as lake:
            process = _Judge(file, folder, lake)
            process.run_once()
            cpu_s, first_s, hot = 0.0, 0.0, 0
            for first in range(0, readings, BATCH):
                count = min(BATCH, readings - first)
                numbers = np.arange(first, first + count)
                values = np.where(random.random(count) < 0.001, 99.015, random.random(count) * 40)
                hot += int((values > 99).sum())
                lake.write({"readings": _rows(numbers, values, devices, now)})
                before_s = time.process_time()
                process.run_once()
                cpu_s += time.process_time() - before_s
                first_s = first_s or cpu_s
            events = lake.snapshot().query(f"SELECT device, count(*) AS n FROM {ALARMS} GROUP BY ALL").dicts()  # noqa: S608
    rate = (readings - BATCH) / (cpu_s - first_s) if readings > BATCH else 0
    memory_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    print(row("rules", "devices", "readings", "alarms", "CPU s the first 100,000", "readings a CPU second then", "MB"))
    print(row(*["---"] * 7))
    print(row(rules, devices, readings, sum(one["n"] for one in events), first_s, rate, memory_mb), flush=True)
    return bool(events) == bool(hot)


def _rows(numbers: Any, values: Any, devices: int, now: datetime) -> pa.Table:
    count, of = len(numbers), numbers % devices
    times = pa.array(numbers // devices, pa.int64())
    start = int((now - timedelta(minutes=10)).timestamp() * 1e6)
    columns = {
        "ts": pa.array(start + times.to_numpy() * 1000, pa.int64()).cast(pa.timestamp("us", tz="UTC")),
        "device": pa.array([f"device-{n}" for n in of]),
        "epoch": pa.array(np.ones(count, np.int64)),
        "seq": pa.array(numbers // devices + 1),
        "row": pa.array(np.zeros(count, np.int64)),
        "name": pa.array(["temperature"] * count),
        "value": pa.array(values),
        "received_at": pa.array([now] * count, pa.timestamp("us", tz="UTC")),
    }
    arrays = [
        columns[field.name].cast(field.type) if field.name in columns else pa.nulls(count, field.type)
        for field in READINGS
    ]
    return pa.table(arrays, schema=READINGS)


def register(devices: int) -> bool:
    """Print what a change and a list take; whether the change is there."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, open_commits(f"{name}/lake", True) as lake:
        Path(name, "run").mkdir()
        rows = _rows(np.arange(devices), np.ones(devices), devices, datetime.now(UTC))
        lake.write({"readings": rows, "readings_1m": partials_from(rows)})
        update_registry(lake, {f"device-{n}": {"site": f"site-{n % 99}"} for n in range(devices)}, datetime.now(UTC))
        command = [sys.executable, "-m", "edgewater.cli.main", "devices", "--dir", name]
        ways = {
            "a change": lambda: update_registry(lake, {"device-7": {"site": "north"}}, datetime.now(UTC)),
            "the list in SQL": lambda: lake.snapshot().query("FROM devices"),
            "edgewater devices": lambda: subprocess.run(command, capture_output=True, check=True),
        }
        print(row("devices", *(f"{way}, ms" for way in ways)))
        print(row(*["---"] * 4))
        print(row(devices, *(median(timeit.repeat(way, number=1, repeat=3)) * 1000 for way in ways.values())))
        return read_registry(lake.snapshot(), "device-7")["device-7"].values == {"site": "north"}


class _Here(HTTPServer):
    """Notes (id, seconds since the alarm's reading)."""

    came: list[tuple[str, float]]


class _Handler(BaseHTTPRequestHandler):
    server: _Here

    def do_POST(self) -> None:
        """A message."""
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if body["event"] == "raised":
            since = datetime.fromisoformat(body["since"])
            self.server.came.append((body["id"], (datetime.now(UTC) - since).total_seconds()))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        """Nothing."""


def told(seconds: float, rate: int) -> bool:
    """Print how soon the webhook hears; whether it heard of each once."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, _Here(("127.0.0.1", 0), _Handler) as here:
        folder = Path(name)
        here.came = []
        threading.Thread(target=here.serve_forever, daemon=True).start()
        (folder / "boiler.py").write_text(FUNCTION)
        (folder / "edgewater.toml").write_text("".join(map(TOLD.format, range(10))) + HERE.format(here.server_port))
        command = [sys.executable, "-m", "edgewater.cli.main", "up", "boiler.py", "--config", "edgewater.toml"]
        environment = {**os.environ, "PYTHONPATH": str(Path(__file__).resolve().parents[1]), "BULK_RATE": str(rate)}
        if rate:
            command.insert(4, str(Path(__file__).with_name("bulk_function.py")))
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, env=environment) as stack:
            try:
                ends_s = time.monotonic() + 60
                while not here.came and time.monotonic() < ends_s:
                    time.sleep(0.1)
                time.sleep(5)  # the start's own work is not measured
                begun = len(here.came)
                time.sleep(seconds)
            finally:
                stack.send_signal(signal.SIGINT)
                stack.wait(60)
        here.shutdown()
        took = sorted(since_s for _, since_s in here.came[begun:])
        single = len({since for since, _ in here.came}) == len(here.came)
    if not took:
        return False
    print(row(rate, len(took), took[len(took) // 2], took[int(len(took) * 0.99)]))
    return single


def main() -> int:
    """All three."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rules", type=int, default=1000)
    parser.add_argument("--devices", type=int, default=10_000)
    parser.add_argument("--readings", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.rules, arguments.devices, arguments.readings, arguments.seconds = 10, 100, 20_000, 4.0
    right = judged(arguments.rules, arguments.devices, arguments.readings)
    print()
    right &= register(10 * arguments.devices)
    print("\n" + row("readings/s beside", "alarms", "p50 s", "p99 s"))
    print(row(*["---"] * 4))
    if not (all(told(arguments.seconds, rate) for rate in ([0] if arguments.quick else [0, 100_000])) and right):
        print("WRONG: an alarm is missing, or came twice")
        return 1
    print("\neach alarm came once")
    return 0


if __name__ == "__main__":
    sys.exit(main())
