"""Measure the disk writes, CPU use and memory of `edgewater up` under light load.

    python benchmarks/quiet.py [--rates 0 10 1000] [--seconds 300] [--after 1100]
    python benchmarks/quiet.py --json [--rates 10 200] [--seconds 300] [--after 30]
    python benchmarks/quiet.py --stacks [idle full] [--release ce631682] [--seconds 60] [--after 30]
    python benchmarks/quiet.py --quick

One function produces the given number of readings per second. At 0 it is still called but returns nothing. As root, all
data is on a 1 GiB ext4 loop device whose counters include the journal. Otherwise only the processes' own writes are
counted. Measurement starts after 1100 s, when the spool's write-ahead log has reached its full size. The output shows
GB per day, new lake files per hour, CPU use and memory.

With `--json`, the readings come through a mapping instead: 200 devices publish one-reading JSON messages with QoS 1, at
random times.

`--stacks` prints memory, CPU use and wake-ups by process instead. `idle` is `edgewater up` without arguments. `full`
has a mapping that receives 10 messages a second, three jobs (a step, a step with `key=` and a stored query), an alarm
rule, and a console whose overview is open and which has drawn a chart. Memory is the PSS that the stack would have
alone on the machine (see support/footprint.py). Use `--python` to measure an installation without the development
packages: pyarrow loads numpy if it finds it. Afterwards, further messages show how late the results of `full` are.
`--release` runs the stack of an earlier commit at the same time, and prints the ratios.

The exit status is 1 if the lake has fewer rows than were produced.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import math
import os
import random
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.flash_writes import disk
from benchmarks.support.footprint import count_wakeups, measure_memory_mb, read_cpu_s
from benchmarks.support.measure import descendants, group_usage, row
from edgewater.system.status_file import read_status
from edgewater_server.status.reader import read_status_files
from tests.support.data.lake_rows import landed_rows
from tests.support.services.released_wheels import unpacked_release
from tests.support.wait import until

ROOT = Path(__file__).resolve().parents[1]
IMAGE_BYTES = 1 << 30
FUNCTION = """
from edgewater import every

@every(1)
def boiler():
    return {{f"sensor_{{number}}": 20.5 + number for number in range({rate})}} or None
"""
MESSAGES_PER_S = 10
PROBE_INTERVAL_S = 1.618
"""This is no multiple of the services' intervals, so the probes meet them in every phase."""
DEVICES = 200
MAPPING = """
[[mappings]]
name = "sensors"
topic = "sensors/+"
device = "{1}"
"""
SETTINGS = f"""{MAPPING}
[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
to = "log"

[to.log]
file = "alarms.jsonl"
"""
JOBS = {
    "copied": 'job.step(stream="readings", table="copied")(lambda rows: rows)',
    "keyed": 'job.step(stream="readings", table="keyed", key="device")(lambda row, state: {"value": row["value"]})',
    "means": 'job.sql("means", "SELECT device, time_bucket(INTERVAL 1 MINUTE, ts) AS start, avg(value) AS mean '
    'FROM readings GROUP BY ALL", stored=True)',
}


@contextlib.contextmanager
def run_up(python: str, folder: Path, *arguments: str, source: Path = ROOT) -> Iterator[int]:
    """Run `edgewater up` on `folder`/data, and provide its pid."""
    command = [python, "-m", "edgewater.cli.main", "up", *arguments, "--dir", str(folder / "data"), "--mqtt-port", "0"]
    environment = {**os.environ, "PYTHONPATH": str(source)}
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, env=environment) as stack:
        try:
            yield stack.pid
        finally:
            stack.send_signal(signal.SIGINT)
            stack.wait(60)


@contextlib.contextmanager
def publish_json(directory: Path, rate: int) -> Iterator[None]:
    """Wait until the stack runs, then publish `rate` messages a second at random times."""
    until(lambda: (read_status(directory / "run", "up") or {}).get("state") == "running", 180, "the start")
    client = Client(CallbackAPIVersion.VERSION2)
    stopping = threading.Event()
    generator = random.Random(1)
    client.connect("127.0.0.1", read_status_files(directory)[0]["mqtt"].port)
    client.loop_start()

    def send() -> None:
        due_s = time.monotonic()
        while rate and not stopping.wait((due_s := due_s + generator.expovariate(rate)) - time.monotonic()):
            payload = json.dumps({"temperature": round(generator.gauss(20, 3), 1)})
            client.publish(f"sensors/room-{generator.randrange(DEVICES)}", payload, qos=1)

    sender = threading.Thread(target=send)
    sender.start()
    try:
        yield
    finally:
        stopping.set()
        sender.join()
        client.disconnect()


def measure(python: str, rate: int, seconds: float, after_s: float, *, as_json: bool) -> bool:
    """Print the figures for one rate, and return True if all rows reached the lake."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, disk(Path(name), IMAGE_BYTES) as volume:
        folder, written = volume
        (folder / "boiler.py").write_text(FUNCTION.format(rate=rate))
        place = folder / "data" / "lake"
        (folder / "site.toml").write_text(MAPPING)
        with (
            run_up(python, folder, *(["--config", "site.toml"] if as_json else ["boiler.py"])) as pid,
            publish_json(folder / "data", rate) if as_json else contextlib.nullcontext(),
        ):
            until(lambda: (place / "lake.json").exists() and (not rate or landed_rows(place) > 0), 60, "rows")
            time.sleep(after_s)
            rows = landed_rows(place)
            files = _files(place)
            before = written()
            usage = group_usage(pid)
            began_s = time.monotonic()
            time.sleep(seconds)
            after = written()
            used = group_usage(pid)
            took_s = time.monotonic() - began_s
            landed = landed_rows(place) - rows
            more = _files(place) - files
    gb = (after.bytes - before.bytes) / took_s * 86_400 / 1e9
    cpu = (used.cpu_s - usage.cpu_s) / took_s * 100
    print(row(rate, gb, gb * 1e9 / 86_400 / 1000, more / took_s * 3600, cpu, used.pss_mb), flush=True)
    # The number of messages at random times varies by its square root.
    return landed >= rate * (took_s - 5) - (4 * math.sqrt(rate * took_s) if as_json else 0)


def _files(place: Path) -> int:
    return sum(len(names) for _, _, names in os.walk(place))


def has_results(snapshot: lake.Snapshot) -> bool:
    """Return True if the table of each job has rows."""
    return all(table in snapshot.tables and snapshot.rows(table) for table in JOBS)


@contextlib.contextmanager
def use_stack(directory: Path) -> Iterator[None]:
    """Send messages to the mapping and look at the console. At the end, wait until all messages are in the lake."""
    files, _ = read_status_files(directory)
    client = Client(CallbackAPIVersion.VERSION2)
    stopping = threading.Event()
    sent = 0
    client.connect("127.0.0.1", files["mqtt"].port)
    client.loop_start()

    def send() -> None:
        nonlocal sent
        while not stopping.wait(1 / MESSAGES_PER_S):
            client.publish(f"sensors/room-{sent % 10}", json.dumps({"temperature": 20 + sent % 7}), qos=1)
            sent += 1

    def get(path: str) -> http.client.HTTPResponse:
        connection = http.client.HTTPConnection("127.0.0.1", files["console"].port, timeout=300)
        connection.request("GET", path, headers={"Connection": "close"})
        return connection.getresponse()

    def is_answered(path: str) -> bool:
        with get(path) as response:
            return response.status == 200  # On a busy machine, the first query may exceed the console's time limit.

    sender = threading.Thread(target=send, daemon=True)
    sender.start()
    with lake.open(directory / "lake") as opened:
        until(lambda: has_results(opened.snapshot()), 120, "results of all jobs")
    chart = f"series?device=room-0&from={time.time() - 3600}&to={time.time()}"
    for path in ("devices", "values", chart, "jobs", "alarms"):
        until(partial(is_answered, f"/api/{path}"), 300, f"an answer to /api/{path}")
    with get("/api/live"):  # The socket's buffer holds the events of several minutes.
        yield
    stopping.set()
    sender.join()
    with lake.open(directory / "lake") as opened:
        sql = "SELECT 1 FROM readings WHERE device LIKE 'room-%'"
        until(lambda: len(opened.query(sql)) == sent, 60, "all messages in the lake")
    client.disconnect()


def measure_delays(directory: Path, probes: int) -> dict[str, float]:
    """Return the mean seconds from publishing a value until each table has it, and until its alarm is sent."""
    client = Client(CallbackAPIVersion.VERSION2)
    client.connect("127.0.0.1", read_status_files(directory)[0]["mqtt"].port)
    client.loop_start()
    sent_s: dict[str, float] = {}
    delays: dict[str, dict[str, float]] = {name: {} for name in ("readings", "copied", "keyed", "alarm")}
    alarms = directory.parent / "alarms.jsonl"

    def send() -> None:
        for number in range(probes):
            time.sleep(PROBE_INTERVAL_S)
            device = f"probe-{number:03}"
            sent_s[device] = time.monotonic()
            # Workers write a value at once if it raises an alarm, so only every other one does.
            client.publish(f"sensors/{device}", json.dumps({"temperature": 90 if number % 2 else 20}), qos=1)

    def has_all_arrived(opened: lake.Lake) -> bool:
        now_s = time.monotonic()
        snapshot = opened.snapshot()
        text = alarms.read_text() if alarms.exists() else ""
        for name, by_device in delays.items():
            if name == "alarm":
                devices = re.findall(r"probe-\d+", text)
            else:
                sql = f"SELECT device FROM {name} WHERE device LIKE 'probe-%' AND value = 20"  # noqa: S608 - constants
                devices = snapshot.query(sql).arrow()["device"].to_pylist()
            for device in devices:
                by_device.setdefault(device, now_s - sent_s[device])
        time.sleep(0.1)
        return all(len(by_device) == probes // 2 for by_device in delays.values())

    sender = threading.Thread(target=send, daemon=True)
    sender.start()
    with lake.open(directory / "lake") as opened:
        until(partial(has_all_arrived, opened), probes * PROBE_INTERVAL_S + 120, "the results of all probes")
    client.disconnect()
    return {name: statistics.mean(by_device.values()) for name, by_device in delays.items()}


def measure_processes(directory: Path, pid: int, seconds: float) -> dict[str, tuple[float, ...]]:
    """Watch a stack for `seconds`, and return the figures of each process and of `all`."""
    names = {status.pid: name for name, status in read_status_files(directory)[0].items()} | {pid: "up"}
    pids = [pid, *descendants(pid)]
    before = {process: (read_cpu_s(process), count_wakeups(process)) for process in pids}
    began_s = time.monotonic()
    time.sleep(seconds)
    after = {process: (read_cpu_s(process), count_wakeups(process)) for process in pids}
    took_s = time.monotonic() - began_s
    rows: dict[str, tuple[float, ...]] = {}
    for process, (anonymous_mb, files_mb) in measure_memory_mb(pids).items():
        cpu_percent = (after[process][0] - before[process][0]) / took_s * 100
        wakeups_per_s = (after[process][1] - before[process][1]).total() / took_s
        rows[names.get(process, str(process))] = anonymous_mb + files_mb, anonymous_mb, cpu_percent, wakeups_per_s
    return rows | {"all": tuple(map(sum, zip(*rows.values(), strict=True)))}


@contextlib.contextmanager
def run_stack(python: str, kind: str, source: Path) -> Iterator[tuple[Path, int]]:
    """Run the `idle` or the `full` stack with the packages in `source`, and provide its data directory and pid."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        folder = Path(name)
        directory = Path(name, "data")
        arguments = []
        if kind == "full":
            (folder / "site.toml").write_text(SETTINGS)
            for job, line in JOBS.items():
                (folder / f"{job}.py").write_text(f"from edgewater import Job\njob = Job({job!r})\n{line}\n")
            arguments = ["--config", "site.toml", *(f"{job}.py" for job in JOBS)]
        with run_up(python, folder, *arguments, source=source) as pid:
            until(lambda: (read_status(directory / "run", "up") or {}).get("state") == "running", 180, "the start")
            yield directory, pid


def compare_stacks(python: str, kind: str, release: str | None, seconds: float, after_s: float) -> None:
    """Print the table of the `idle` or the `full` stack, and that of the `release` which runs at the same time."""
    sources = {"this code": ROOT} | ({release: unpacked_release(release)} if release else {})
    with contextlib.ExitStack() as running, ThreadPoolExecutor() as threads:
        stacks = [running.enter_context(run_stack(python, kind, source)) for source in sources.values()]
        directories = [directory for directory, _ in stacks] if kind == "full" else []
        # Both loads start together, because a stack's cost grows with the rows that it has.
        [*threads.map(lambda directory: running.enter_context(use_stack(directory)), directories)]
        time.sleep(after_s)
        tables = [*threads.map(lambda stack: measure_processes(*stack, seconds), stacks)]
        probes = 2 * math.ceil(seconds / 4)
        delays = [*threads.map(lambda directory: measure_delays(directory, probes), directories)]
    for name, table in zip(sources, tables, strict=True):
        print("\n" + row(f"{kind}, {name}", "PSS MB", "of which anonymous", "CPU, % of a core", "wake-ups/s"))
        print(row(*["---"] * 5))
        for process, figures in table.items():
            print(row(process, *figures))
    if release:
        ratios = [ours / theirs for ours, theirs in zip(tables[0]["all"], tables[1]["all"], strict=True)]
        print(row(f"this code against {release}", *ratios))
    if delays:
        print(f"\n{row('mean delay in s', *delays[0])}\n{row(*['---'] * 5)}")
        for name, by_result in zip(sources, delays, strict=True):
            print(row(name, *by_result.values()))


def main() -> int:
    """Print a row for each rate, or a table for each stack."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rates", type=int, nargs="+")
    parser.add_argument("--json", action="store_true", help="send the readings as JSON messages through a mapping")
    parser.add_argument("--stacks", nargs="*", choices=("idle", "full"), help="measure these stacks by process")
    parser.add_argument("--release", help="the commit with which the stacks are compared")
    parser.add_argument("--seconds", type=float, help="how long it is measured")
    parser.add_argument("--after", type=float, help="seconds before it is measured")
    parser.add_argument("--python", default=sys.executable, help="the interpreter that runs the stack")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        seconds = 5.0
        after_s = 5.0
    elif arguments.stacks is None:
        seconds = 300.0
        after_s = 1100.0
    else:
        seconds = 60.0
        after_s = 30.0
    after_s = min(after_s, 30.0) if arguments.json else after_s
    times = arguments.seconds or seconds, after_s if arguments.after is None else arguments.after
    if arguments.stacks is not None:
        for kind in arguments.stacks or ("idle", "full"):
            compare_stacks(arguments.python, kind, arguments.release, *times)
        return 0
    print(row("readings/s", "GB a day", "kB/s", "files an hour", "CPU, % of a core", "PSS MB"))
    print(row(*["---"] * 6))
    default_rates = [10, 200] if arguments.json else [0, 10, 1000]
    rates = [10] if arguments.quick else arguments.rates or default_rates
    landed = [measure(arguments.python, rate, *times, as_json=arguments.json) for rate in rates]
    if not all(landed):
        print("WRONG: fewer rows landed than were produced")
        return 1
    print("\nall rows landed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
