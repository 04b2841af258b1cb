"""Measure the cost of evaluating alarm rules and the latency of webhook notifications.

    python benchmarks/alarms.py [--rules 1000] [--devices 10000] [--readings 1000000] [--seconds 80]
    python benchmarks/alarms.py --only rises
    python benchmarks/alarms.py --only latency
    python benchmarks/alarms.py --only standby [--kafka]
    python benchmarks/alarms.py --quick

`rules` evaluates many rules over a lake with many devices. Each rule covers a tenth of the devices, and a device's
rules are resolved at its first reading. `registry` changes and lists a large device registry.

`rises` compares the CPU time of 10 and of 100 `rises` rules, each with an amount and a period of its own, while 100
devices send a value each second. One device jumps, and must raise an alarm for each rule.

`latency` runs `edgewater up` with default settings, at 10 readings/s and with `--rate` more. It first measures the CPU
time of the whole stack while all values are normal. Then about five alarms start or end each second. The latency of
each runs from the log's append time of the reading that caused it (`received_at`) until the webhook has the request.

`standby` runs two services, with a file lock and with a consumer group. After five of ten alarms the owner is killed.
The time runs from the kill until the webhook has the next alarm. `--kafka` puts the group on Apache Kafka.

The exit status is 1 if a notification is missing or duplicated.
"""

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
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np
import pyarrow as pa

from benchmarks.support.measure import Meter, median, percentile, row
from edgewater.status.status_file import read_status
from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.tracking.table import ALARMS
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT
from lake.commits import open_commits
from lake.devices.registry import read_registry, update_registry
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS
from stream_jobs.kafka.client import ensure_topics
from tests.support.fakes.ingest_status import build_ingest_status
from tests.support.services.alarm_services import alarm_services
from tests.support.services.log_server import LogServer
from tests.support.services.servers import Kafka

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
RISE_RULE = """
[[alarms]]
name = "jump {0}"
reading = "temperature"
rises = {1}
within = "{2}s"
to = []
"""
RISE_DEVICES = 100
RISE_EVERY_S = 5
"""The time between two evaluations of a rule with `rises`."""
VALVES = 20
FUNCTION = f"""
import itertools
import os
import random

from edgewater import every

names = itertools.cycle(f"valve_{{number}}" for number in range({VALVES}))


@every(0.1)
def boiler():
    return {{next(names): random.choice([20.0, 95.0]) if os.path.exists(__file__ + ".faulty") else 20.0}}
"""
WEBHOOK_RULE = """
[[alarms]]
name = "hot {0}"
reading = "valve_{0}"
above = 80
to = "here"
"""
WEBHOOK = '[to.here]\nhttp = "http://127.0.0.1:{}/"\n'
CROSSINGS = """SELECT name, if(value > 80, 'raised', 'ended') AS event, ts, received_at FROM readings
    WHERE name LIKE 'valve%' QUALIFY value != lag(value, 1, 20) OVER (PARTITION BY name ORDER BY ts)"""
RUN_DIR = DIRECTORY_DEFAULT / "run"
START_TIMEOUT_S = 120
ROUND_S = VALVES * 0.1
"""The time in which the function reports each valve once."""


def measure_rules(rules: int, devices: int, readings: int) -> bool:
    """Print the row, and return True if exactly the devices with a reading beyond a limit have alarms."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        folder = Path(name)
        (folder / "run").mkdir()
        file = folder / "edgewater.toml"
        # Limits from 99 to 100, so that a device at 99.015 is beyond one or two of its hundred.
        file.write_text("".join(RULE.format(n, n % 10, 99 + n / rules) for n in range(rules)))
        random = np.random.default_rng(7)
        now = datetime.now(UTC)
        with open_commits(folder / "lake", create=True) as lake:
            process = AlarmService(file, folder, lake)
            process.run_once()
            cpu_s = 0.0
            first_s = 0.0
            hot_devices = set()
            for first in range(0, readings, BATCH):
                count = min(BATCH, readings - first)
                numbers = np.arange(first, first + count)
                values = np.where(random.random(count) < 0.001, 99.015, random.random(count) * 40)
                # A device's lowest limit is that of the rule whose number is its last digit.
                is_hot = values > 99 + numbers % devices % 10 / rules
                hot_devices |= {f"device-{number}" for number in numbers[is_hot] % devices}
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
    print(row(rules, devices, readings, sum(event["n"] for event in events), first_s, rate, memory_mb), flush=True)
    return {event["device"] for event in events} == hot_devices


def _rows(numbers: Any, values: Any, devices: int, now: datetime) -> pa.Table:
    count = len(numbers)
    device_numbers = numbers % devices
    times = pa.array(numbers // devices, pa.int64())
    start = int((now - timedelta(minutes=10)).timestamp() * 1e6)
    columns = {
        "ts": pa.array(start + times.to_numpy() * 1000, pa.int64()).cast(pa.timestamp("us", tz="UTC")),
        "device": pa.array([f"device-{n}" for n in device_numbers]),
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


def measure_rises(rules: int, passes: int) -> tuple[float, bool]:
    """Return the CPU seconds for each second of simulated time, and whether exactly the jump has raised alarms."""
    clock = ManualClock(time.time_ns() // 1000)
    random = np.random.default_rng(7)

    def build_rows(first_s: int, seconds: int, jump: float) -> pa.Table:
        numbers = np.arange(first_s * RISE_DEVICES, (first_s + seconds) * RISE_DEVICES)
        values = random.random(len(numbers)) + np.where(numbers % RISE_DEVICES == 0, jump, 0)
        rows = _rows(numbers, values, RISE_DEVICES, read_utc(clock))
        times = pa.array(clock.time_us() + (numbers // RISE_DEVICES - first_s - seconds + 1) * 1_000_000)
        for name in ("ts", "received_at"):
            rows = rows.set_column(rows.schema.get_field_index(name), READINGS.field(name), times.cast(rows[name].type))
        return rows

    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, open_commits(f"{name}/lake", True) as lake:
        file = Path(name, "edgewater.toml")
        file.write_text("".join(RISE_RULE.format(n, 5 + n / rules, 600 - 300 * n // rules) for n in range(rules)))
        lake.write({"readings": build_rows(0, 600, 0)})
        service = AlarmService(
            file, Path(name), lake, clock=clock, read_status=lambda _: build_ingest_status(clock.time_us() / 1e6, {})
        )
        service.run_once()

        cpu_s = 0.0
        for number in range(passes):
            clock.advance(RISE_EVERY_S)
            jump = 10 if number >= passes // 2 else 0
            lake.write({"readings": build_rows(600 + number * RISE_EVERY_S, RISE_EVERY_S, jump)})
            before_s = time.process_time()
            service.run_once()
            cpu_s += time.process_time() - before_s
        devices = lake.snapshot().query(f"SELECT device FROM {ALARMS}").arrow()["device"].to_pylist()  # noqa: S608
    return cpu_s / (passes * RISE_EVERY_S), devices == ["device-0"] * rules


def compare_rises(passes: int) -> bool:
    """Print the row, and return True if the alarms were right."""
    few_share, few_are_right = measure_rises(10, passes)
    many_share, many_are_right = measure_rises(100, passes)
    print(row("% of a core, 10 rises rules", "100 rules", "ratio"))
    print(row(*["---"] * 3))
    print(row(100 * few_share, 100 * many_share, many_share / few_share), flush=True)
    return few_are_right and many_are_right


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


class _Webhook(HTTPServer):
    """Records each message with its arrival time."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.messages: list[tuple[dict[str, str], datetime]] = []


class _Handler(BaseHTTPRequestHandler):
    server: _Webhook

    def do_POST(self) -> None:
        """Record a message."""
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.messages.append((json.loads(body), datetime.now(UTC)))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        """Log nothing."""


@contextmanager
def _run_stack(folder: Path, rate: int) -> Iterator[int]:
    """Run `edgewater up` in `folder`. Provide its process id once rows reach the lake."""
    functions = ["boiler.py", *([str(Path(__file__).parent / "support" / "bulk_function.py")] if rate else [])]
    command = [sys.executable, "-m", "edgewater.cli.main", "up", *functions, "--config", "edgewater.toml"]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).resolve().parents[1]), "BULK_RATE": str(rate)}
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, env=environment) as stack:
        try:
            deadline_s = time.monotonic() + START_TIMEOUT_S
            while not (read_status(folder / RUN_DIR, "worker") or {}).get("rows_landed"):
                if stack.poll() is not None or time.monotonic() > deadline_s:
                    raise SystemExit("the stack did not start")
                time.sleep(0.2)
            yield stack.pid
        finally:
            stack.send_signal(signal.SIGINT)
            stack.wait(60)


def _measure_cpu(folder: Path, stack_pid: int, seconds: float) -> tuple[float, float, float]:
    """Wait `seconds`. Return the readings a second, and the CPU µs a reading of the stack and of its alarm service."""

    def read(service: str, field: str) -> Any:
        return (read_status(folder / RUN_DIR, service) or {})[field]

    def wait_for_rows() -> tuple[int, float]:
        """The counter advances in steps, so a period must start and end at a step."""
        before = read("worker", "rows_landed")
        while (rows := read("worker", "rows_landed")) == before:
            time.sleep(0.05)
        return rows, time.monotonic()

    first_rows, start_s = wait_for_rows()
    meter = Meter({"stack": stack_pid, "alarms": read("alarms", "pid")})
    time.sleep(seconds)
    last_rows, end_s = wait_for_rows()
    costs = meter.stop()
    rows = last_rows - first_rows
    return rows / (end_s - start_s), 1e6 * costs["stack"].cpu_s / rows, 1e6 * costs["alarms"].cpu_s / rows


def measure_latency(seconds: float, rate: int) -> bool:
    """Print a row for each phase. Return True if the webhook got exactly one message for each crossing of the limit."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, _Webhook() as webhook:
        folder = Path(name)
        threading.Thread(target=webhook.serve_forever, daemon=True).start()
        (folder / "boiler.py").write_text(FUNCTION)
        rules = "".join(map(WEBHOOK_RULE.format, range(VALVES)))
        (folder / "edgewater.toml").write_text(rules + WEBHOOK.format(webhook.server_port))
        with _run_stack(folder, rate) as pid:
            time.sleep(2 * ROUND_S)  # The work of starting is not measured.
            print(row("none", *_measure_cpu(folder, pid, seconds / 5), *["-"] * 4), flush=True)
            (folder / "boiler.py.faulty").touch()
            cpu = _measure_cpu(folder, pid, seconds)
            (folder / "boiler.py.faulty").unlink()
            time.sleep(ROUND_S + 4)  # The last alarms end.
        webhook.shutdown()
        with open_commits(folder / DIRECTORY_DEFAULT) as lake:
            crossings = lake.snapshot().query(CROSSINGS).dicts()
    appended_at = {(item["name"], item["event"], item["ts"]): item["received_at"] for item in crossings}
    arrivals = [(_identify_crossing(message), at) for message, at in webhook.messages]
    latencies_s = [(at - appended_at[key]).total_seconds() for key, at in arrivals if key in appended_at]
    quantiles = [percentile(latencies_s, share) for share in (0.5, 0.99, 1)]
    print(row("five a second", *cpu, len(latencies_s), *quantiles), flush=True)
    # An alarm that has already ended when it is detected has only the message of its end.
    starts = {
        (message["reading"], "raised", datetime.fromisoformat(message["since"])) for message, _ in webhook.messages
    }
    notified = {key for key, _ in arrivals}
    return bool(arrivals) and len(notified) == len(arrivals) and notified | starts == appended_at.keys()


def _identify_crossing(message: dict[str, str]) -> tuple[str, str, datetime]:
    at = message["since" if message["event"] == "raised" else "until"]
    return message["reading"], message["event"], datetime.fromisoformat(at)


def measure_takeover(label: str, directory: Path, bootstrap_servers: str) -> bool:
    """Print a row, and return True if each alarm came once."""
    devices = [f"pump-{number}" for number in range(10)]
    directory.mkdir()
    with alarm_services(directory, bootstrap_servers) as alarms:
        owner = alarms.start("alarms-1", "running")
        alarms.start("alarms-2", "standby")
        for device in devices[:5]:
            alarms.raise_alarm(device)
        alarms.wait_until_stored()
        killed_s = time.monotonic()
        owner.kill()
        alarms.raise_alarm(devices[5])
        takeover_s = time.monotonic() - killed_s
        for device in devices[6:]:
            alarms.raise_alarm(device)
        alarms.wait_until_stored()
    print(row(label, len(alarms.list_notified()), takeover_s, os.getloadavg()[0]), flush=True)
    return alarms.list_notified() == devices


def measure_standby(uses_kafka: bool) -> bool:
    print(row("the owner is chosen by", "messages for 10 alarms", "seconds after a kill", "load"))
    print(row(*["---"] * 4))
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        folder = Path(name)
        is_correct = measure_takeover("a file lock", folder / "lock", "")
        with Kafka(folder / "kafka", folder / "run") if uses_kafka else LogServer(folder / "log") as log:
            address = log.bootstrap_servers if isinstance(log, Kafka) else log.bootstrap
            ensure_topics(address, 1)
            label = "a group on Kafka" if uses_kafka else "a group on the embedded log"
            return measure_takeover(label, folder / "group", address) and is_correct


def main() -> int:
    """Run the selected parts, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rules", type=int, default=1000)
    parser.add_argument("--devices", type=int, default=10_000)
    parser.add_argument("--readings", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=float, default=80, help="how long alarms start and end, at each load")
    parser.add_argument("--rate", type=int, nargs="+", default=[0, 100_000], help="the additional readings a second")
    parser.add_argument("--only", choices=("rules", "rises", "registry", "latency", "standby"))
    parser.add_argument("--kafka", action="store_true", help="use Apache Kafka for `standby`")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.rules = 10
        arguments.devices = 100
        arguments.readings = 20_000
        arguments.seconds = 3.0
        arguments.rate = [0]
    is_correct = True
    if arguments.only in (None, "rules"):
        is_correct &= measure_rules(arguments.rules, arguments.devices, arguments.readings)
        print()
    if arguments.only in (None, "rises"):
        is_correct &= compare_rises(2 if arguments.quick else 24)
        print()
    if arguments.only in (None, "registry"):
        is_correct &= register(10 * arguments.devices)
        print()
    if arguments.only in (None, "latency"):
        costs = "readings/s", "CPU µs a reading, stack", "of that, alarms"
        print(row("alarms", *costs, "messages", "log to webhook, p50 s", "p99 s", "max s"))
        print(row(*["---"] * 8))
        for rate in arguments.rate:
            is_correct &= measure_latency(arguments.seconds, rate)
        print()
    if arguments.only in (None, "standby"):
        is_correct &= measure_standby(arguments.kafka)
        print()
    print("each alarm came once" if is_correct else "WRONG: an alarm is missing, or came twice")
    return 0 if is_correct else 1


if __name__ == "__main__":
    sys.exit(main())
