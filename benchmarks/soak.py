"""Run the whole stack for a long time, and report whether its memory levels off.

    python benchmarks/soak.py [--minutes 90] [--samples soak.jsonl]
    python benchmarks/soak.py --minutes 10 --lake LAKE --memory-limit 700MB --jobs stored step
    python benchmarks/soak.py --quick

`edgewater up` runs with a mapping, an alarm rule, compaction and three jobs: a stored query, a step and a stateful
step. One client publishes JSON messages of one reading for all devices. Before each sample, somebody looks at four
pages of the console. With `--lake`, the stack starts on a copy of that lake, and the stored query and the stateful step
first work through its history.

Each minute, a line of JSON with each process's memory, CPU time and open files, and the number of files in the lake,
is appended to `--samples`. The verdict uses anonymous memory (heaps and stacks). PSS adds the libraries, as if no
other program used them.

The exit status is 1 if a reading or a job's result is missing or duplicated, a process restarted or was killed, the
console failed to answer, or compaction stopped. A failed run keeps its data directory.
"""

import argparse
import contextlib
import http.client
import itertools
import json
import os
import random
import re
import shutil
import signal
import statistics
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.mqtt_broker import Client, packet, text
from benchmarks.support.footprint import measure_memory_mb
from benchmarks.support.measure import descendants, row, usage
from benchmarks.support.memory_limit import MemoryGroup, limit_memory
from edgewater.errors import EdgewaterError
from edgewater.status.status_file import read_status
from edgewater.system.processes.own_command import edgewater_command
from edgewater_server.stack_files.data_directory import DirectoryLock, find_free_ports
from tests.support.wait import DEADLINE_S, until

LEVEL_SHARE_PER_HOUR = 0.03
"""Memory has levelled off if it grows by less than this share per hour in the last third of the run."""
VERDICT_MINUTES_MIN = 30
CATCH_UP_TIMEOUT_S = 10 * DEADLINE_S
HOT = 90
CONFIG = f"""
[[mappings]]
name = "soak"
topic = "plant/+/state"
device = "{{1}}"
time = "at"

[[alarms]]
name = "too hot"
reading = "soak_temperature"
above = {HOT}
to = "log"

[to.log]
file = "alarms.jsonl"
"""
JOBS = {
    "stored": """
job.sql("soak_stored", '''
    SELECT device, name, time_bucket(INTERVAL '15 min', ts) AS start, avg(value) AS mean, count(*) AS n
    FROM readings GROUP BY ALL''', stored=True)
""",
    "step": f"""
import pyarrow.compute as pc

@job.step(stream="readings", table="soak_step")
def hot(rows):
    return rows.filter(pc.greater(rows["value"], {HOT})).select(["ts", "device", "name", "value"])
""",
    "keyed": f"""
@job.step(stream="readings", table="soak_keyed", key=("device", "name"), state={{"times": 0}})
def hot(row, state):
    if row["name"] == "soak_temperature" and row["value"] > {HOT}:
        state["times"] += 1
        return {{"times": state["times"]}}
""",
}
Sample = dict[str, Any]


class Sender:
    """Publishes readings at random moments, and counts those that the broker has acknowledged."""

    def __init__(self, devices: int, rate: float) -> None:
        self.first_ms = time.time_ns() // 1_000_000
        self.count = self.hot = 0
        self.total = 0.0
        self.stopping = threading.Event()
        self._devices = devices
        self._rate = rate

    def run(self, port: int) -> None:
        """Publish until `stopping` is set. After a delay, the readings that are overdue are sent at once."""
        generator = random.Random(1)
        client = Client(port, "soak")
        client.socket.settimeout(DEADLINE_S)
        due_s = time.time()
        last_ms = [0] * self._devices
        with client.socket, client.reader:
            while not self.stopping.wait(max(0.0, due_s - time.time())):
                packets: list[bytes] = []
                while due_s <= time.time() and len(packets) < 100:
                    device = self.count % self._devices
                    last_ms[device] = max(last_ms[device] + 1, int(due_s * 1000))
                    packets.append(self._make_packet(device, last_ms[device], len(packets) + 1, generator))
                    due_s += generator.expovariate(self._rate)
                client.socket.sendall(b"".join(packets))
                for _ in packets:
                    client.read()

    def _make_packet(self, device: int, at_ms: int, packet_id: int, generator: random.Random) -> bytes:
        is_hot = self.count % 997 == 0
        value = HOT + 5.0 if is_hot else 20 + generator.randrange(80) / 8  # Eighths add up exactly.
        self.count += 1
        self.hot += is_hot
        self.total += value
        payload = json.dumps({"at": at_ms, "soak_temperature": value}).encode()
        return packet(0x32, text(f"plant/soak-{device}/state") + struct.pack("!H", packet_id) + payload)


class Stack:
    """A running `edgewater up`, seen from outside."""

    def __init__(self, data: Path, pid: int, mqtt_port: int, console_port: int) -> None:
        self.data = data
        self.pid = pid
        self.mqtt_port = mqtt_port
        self.console_port = console_port
        self.peak_mb = 0.0
        """The largest sum of all processes' anonymous memory that `watch` has seen."""
        self._pids_seen: dict[str, set[int]] = {}

    def read_status(self, name: str) -> dict[str, Any]:
        """Return a service's status, which is empty if it has none."""
        return read_status(self.data / "run", name) or {}

    def name_processes(self) -> dict[int, str]:
        """Map the id of each process to the name of its status file, or of its service."""
        names = {self.read_status(path.stem).get("pid"): path.stem for path in sorted(self.data.glob("run/*.json"))}
        names |= {service["pid"]: service["name"] for service in self.read_status("up").get("services", ())}
        return {pid: names.get(pid, "other") for pid in (self.pid, *descendants(self.pid))}

    def watch(self) -> None:
        """Record the memory in use, and which process each service has now."""
        names = self.name_processes()
        self.peak_mb = max(self.peak_mb, sum(map(read_anonymous_mb, names)))
        for pid, name in names.items():
            self._pids_seen.setdefault(name, set()).add(pid)

    def list_restarted(self) -> list[str]:
        """Return the services that have had more than one process, including those that `up` does not supervise."""
        changed = {name for name, pids in self._pids_seen.items() if len(pids) > 1 and name != "other"}
        return sorted(changed | {one["name"] for one in self.read_status("up")["services"] if one["restarts"]})

    def sample(self) -> Sample:
        """Measure each process, and the lake."""
        processes: dict[str, dict[str, float]] = {}
        names, memory = until(self._try_measuring_memory, what="a moment in which no process ends")
        for pid, name in names.items():
            sums = processes.setdefault(name, {})
            figures = {"anonymous_mb": memory[pid][0], "pss_mb": sum(memory[pid]), "cpu_s": usage(pid).cpu_s}
            for key, value in (figures | {"open_files": count_open_files(pid)}).items():
                sums[key] = round(sums.get(key, 0) + value, 1)
        return {
            "processes": processes,
            "peak_mb": round(self.peak_mb, 1),
            "lake_files": sum(len(names) for _, _, names in os.walk(self.data / "lake")),
            "merges": sum(self.read_status(name).get("upkeep", {}).get("merges", 0) for name in processes),
        }

    def _try_measuring_memory(self) -> tuple[dict[int, str], dict[int, tuple[float, float]]] | None:
        names = self.name_processes()
        try:
            return names, measure_memory_mb(names)
        except FileNotFoundError, ProcessLookupError:
            return None

    def look_at_console(self, device: str) -> list[str]:
        """Open the overview, the list of devices, a device and its chart. Return the failures."""
        now_s = int(time.time())
        failures = []
        chart = urlencode({"device": device, "from": now_s - 86_400, "to": now_s, "points": 600})
        for path in ("/api/overview", "/api/devices", f"/api/device?id={device}", f"/api/series?{chart}"):
            connection = http.client.HTTPConnection("127.0.0.1", self.console_port, timeout=2 * DEADLINE_S)
            try:
                connection.request("GET", path)
                response = connection.getresponse()
                body = response.read()
                if response.status != http.HTTPStatus.OK:
                    failures.append(f"the console answered {path} with {response.status} {body[:200]!r}")
            except (OSError, http.client.HTTPException) as error:
                failures.append(f"the console did not answer {path}: {error!r}")
            finally:
                connection.close()
        return failures


def read_anonymous_mb(pid: int) -> float:
    """Return a process's resident memory that no file backs, or 0 if it has ended."""
    try:
        found = re.search(r"^RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    except FileNotFoundError, ProcessLookupError:
        return 0.0
    return int(found[1]) * 1024 / 1e6 if found else 0.0


def count_open_files(pid: int) -> int:
    """Return the number of a process's file descriptors, or 0 if it has ended."""
    try:
        return len(list(Path(f"/proc/{pid}/fd").iterdir()))
    except FileNotFoundError, ProcessLookupError:
        return 0


@contextlib.contextmanager
def run_stack(folder: Path, jobs: Sequence[str], group: MemoryGroup | None) -> Iterator[Stack]:
    """Start `edgewater up` on free ports, and stop it afterwards."""
    data = folder / "data"
    port = find_free_ports("127.0.0.1", 3)
    with contextlib.closing(DirectoryLock(data)) as lock:
        lock.save_ports({"mqtt": port, "console": port + 1, "gateway": port + 2})
    (folder / "edgewater.toml").write_text(CONFIG)
    for name in jobs:
        (folder / f"{name}.py").write_text(f'from edgewater import Job\n\njob = Job("soak_{name}")\n{JOBS[name]}')
    files = [f"{name}.py" for name in jobs]
    command = edgewater_command("up", *files, "--dir", data, "--config", "edgewater.toml", "--mqtt-port", str(port))
    with (
        (folder / "up.txt").open("w") as output,
        subprocess.Popen(group.wrap(command) if group else command, cwd=folder, stdout=output) as process,
    ):
        try:
            stack = Stack(data, process.pid, port, port + 1)
            until(
                lambda: process.poll() is not None or stack.read_status("up").get("state") == "running",
                5 * DEADLINE_S,
                "the stack to start",
            )
            if process.poll() is not None:
                raise SystemExit(f"WRONG: the stack did not start; see {folder}")
            yield stack
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(2 * DEADLINE_S)


def soak(stack: Stack, sender: Sender, arguments: argparse.Namespace) -> tuple[list[Sample], list[str]]:
    """Send readings and take samples until the time is up. Return the samples and the console's failures."""
    samples: list[Sample] = []
    failures: list[str] = []
    began_s = time.monotonic()
    with ThreadPoolExecutor(2) as pool, arguments.samples.open("w") as file:
        sending = pool.submit(sender.run, stack.mqtt_port)
        try:
            for number in range(1, round(arguments.minutes * 60 / arguments.interval) + 1):
                while time.monotonic() < began_s + number * arguments.interval and not sending.done():
                    stack.watch()
                    time.sleep(1)
                if sending.done():
                    break
                looking = pool.submit(stack.look_at_console, f"soak-{(number - 1) % arguments.devices}")
                until(lambda: stack.watch() or looking.done(), CATCH_UP_TIMEOUT_S, "the console", 0.2)  # noqa: B023 - used at once
                failures += looking.result()
                minute = round((time.monotonic() - began_s) / 60, 2)
                samples.append({"minute": minute, "sent": sender.count, **stack.sample()})
                print(json.dumps(samples[-1]), file=file, flush=True)
        finally:
            sender.stopping.set()
        if error := sending.exception():
            failures.append(f"publishing failed: {error!r}")
    return samples, failures


def find_wrong_rows(place: Path, sender: Sender, jobs: Sequence[str]) -> list[str]:
    """Compare the readings and the jobs' results with what was sent, and describe the differences."""
    since = f"make_timestamptz({sender.first_ms * 1000})"
    ours = f"name = 'soak_temperature' AND ts >= {since}"
    checks = {
        "readings": ("count(*), count(DISTINCT (device, ts)), sum(value)", ours, [sender.count] * 2 + [sender.total]),
        "soak_stored": ("sum(n)", f"name = 'soak_temperature' AND start > {since} - INTERVAL '15 min'", [sender.count]),
        "soak_step": ("count(*), count(DISTINCT (device, ts))", ours, [sender.hot] * 2),
        "soak_keyed": ("count(*), count(DISTINCT (device, times))", ours, [sender.hot] * 2),
    }
    wrong = []
    with lake.open(place) as here:
        for table in ("readings", *(f"soak_{name}" for name in jobs)):
            columns, condition, expected = checks[table]
            try:
                (actual,) = here.query(f"SELECT {columns} FROM {table} WHERE {condition}").dicts()  # noqa: S608 - constants
            except EdgewaterError as error:  # A job's table exists only after its first result.
                wrong.append(f"{table}: {error}")
                continue
            if list(actual.values()) != expected:
                wrong.append(f"{table} has {actual}, expected {expected}")
    return wrong


def wait_for_rows(stack: Stack, sender: Sender, jobs: Sequence[str]) -> list[str]:
    """Give the stack time to catch up, and return what is still wrong then."""
    deadline_s = time.monotonic() + CATCH_UP_TIMEOUT_S
    for pause_s in itertools.count(1):
        wrong = find_wrong_rows(stack.data / "lake", sender, jobs)
        if not wrong or time.monotonic() > deadline_s:
            break
        for _ in range(pause_s):
            stack.watch()
            time.sleep(1)
    return wrong


def estimate_growth_per_hour(points: Sequence[tuple[float, float]]) -> float:
    """Return the growth in the last third of (minute, value) points, as the median slope, which ignores spikes."""
    pairs = itertools.combinations(points[-max(2, len(points) // 3) :], 2)
    return 60 * statistics.median([(b - a) / (end - start) for (start, a), (end, b) in pairs if end > start] or [0.0])


def judge_memory(points: Sequence[tuple[float, float]]) -> str:
    """Say whether these (minute, MB) points have levelled off."""
    minutes, last_mb = points[-1]
    if minutes < VERDICT_MINUTES_MIN:
        return f"a run of less than {VERDICT_MINUTES_MIN} minutes cannot show whether memory levels off"
    growth_mb = estimate_growth_per_hour(points)
    verdict = "has levelled off" if growth_mb < LEVEL_SHARE_PER_HOUR * last_mb else "is STILL RISING"
    return f"memory {verdict}: {last_mb:.0f} MB at the end, {growth_mb:+.1f} MB per hour in the last third"


def print_report(samples: Sequence[Sample]) -> None:
    """Print a row for each process and for their sum, and the verdict."""

    def series(names: Sequence[str], key: str) -> list[tuple[float, float]]:
        return [(one["minute"], sum(one["processes"].get(name, {}).get(key, 0) for name in names)) for one in samples]

    shown = sorted({0, len(samples) // 3, 2 * len(samples) // 3, len(samples) - 1})
    titles = [f"MB at {samples[index]['minute']:.0f} min" for index in shown]
    print(row("process", *titles, "MB per hour, last third", "PSS MB", "open files, first / last", "CPU s"))
    print(row(*["---"] * (len(shown) + 5)))
    everything = list(dict.fromkeys(name for one in samples for name in one["processes"]))
    for title, names in [*((name, [name]) for name in everything), ("all", everything)]:
        memory = series(names, "anonymous_mb")
        files = series(names, "open_files")
        pss_mb, cpu_s = (series(names, key)[-1][1] for key in ("pss_mb", "cpu_s"))
        sizes = [memory[index][1] for index in shown]
        growth = f"{estimate_growth_per_hour(memory):+.1f}"
        print(row(title, *sizes, growth, pss_mb, f"{files[0][1]} / {files[-1][1]}", cpu_s))
    counts = ", ".join(f"{samples[index]['lake_files']:,}" for index in shown)
    print(f"\nfiles in the lake at those times: {counts}; merges: {samples[-1]['merges']}")
    print(judge_memory(series(everything, "anonymous_mb")))


def parse_megabytes(value: str) -> int:
    """Convert a size such as `700MB` to bytes."""
    return int(value.removesuffix("MB")) * 1_000_000


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=90)
    parser.add_argument("--devices", type=int, default=200)
    parser.add_argument("--rate", type=float, default=200, help="readings per second, of all devices together")
    parser.add_argument("--jobs", nargs="*", choices=list(JOBS), default=list(JOBS))
    parser.add_argument("--lake", type=Path, help="start on a copy of this lake")
    parser.add_argument("--memory-limit", type=parse_megabytes, metavar="700MB", help="for the whole stack")
    parser.add_argument("--samples", type=Path, default=Path(tempfile.gettempdir()) / f"soak-{os.getpid()}.jsonl")
    parser.add_argument("--interval", type=float, default=60, help="seconds between samples")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.minutes = 0.1
        arguments.interval = 6
        arguments.devices = 10
    if arguments.minutes * 60 < arguments.interval:
        parser.error("--minutes must cover at least one --interval")
    return arguments


def main() -> int:
    """Run the soak, print the report, and return the exit status."""
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the stack and remove the control group.
    folder = Path(tempfile.mkdtemp(prefix="edgewater-bench-"))
    print(f"data in {folder}, samples in {arguments.samples}", flush=True)
    (folder / "data").mkdir()
    if arguments.lake:
        shutil.copytree(arguments.lake, folder / "data" / "lake")
        subprocess.run(["chmod", "-R", "u+w", folder / "data" / "lake"], check=True)
    with contextlib.ExitStack() as cleanup:
        group = None
        if arguments.memory_limit:
            try:
                group = cleanup.enter_context(limit_memory(arguments.memory_limit))
            except OSError as error:
                print(f"NO LIMIT applies, so compare the peak with it: cannot create a control group ({error})")
        stack = cleanup.enter_context(run_stack(folder, arguments.jobs, group))
        sender = Sender(arguments.devices, arguments.rate)
        samples, problems = soak(stack, sender, arguments)
        problems += wait_for_rows(stack, sender, arguments.jobs)
        problems += [f"{name} restarted" for name in stack.list_restarted()]
        if group and (kills := group.count_kills()):
            problems.append(f"the kernel killed {kills} processes at the memory limit")
    if not (folder / "alarms.jsonl").exists():
        problems.append("no alarm was raised")
    if len(samples) > 1 and samples[-1]["merges"] == samples[len(samples) // 2 - 1]["merges"]:
        problems.append("no files were merged in the second half")
    if samples:
        print_report(samples)
    limit = f", under a limit of {arguments.memory_limit / 1e6:.0f} MB" if group else ""
    print(f"peak of all processes' anonymous memory, read each second: {stack.peak_mb:.0f} MB{limit}")
    if problems:
        print(*(f"WRONG: {problem}" for problem in problems), f"the data and logs are kept in {folder}", sep="\n")
        return 1
    shutil.rmtree(folder)
    print(f"each of {sender.count:,} readings is there once, the jobs' results are right, and no service restarted")
    return 0


if __name__ == "__main__":
    sys.exit(main())
