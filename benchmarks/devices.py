"""Measure the cost per device and the acknowledgement latency with many devices that each send 10 rows every 10 s.

    python benchmarks/devices.py [--devices 1000 10000] [--embedded-devices 1000] [--batches 3] [--interval-s 10]
    python benchmarks/devices.py --quick

Each combination of stack and device count uses a fresh stack. All devices connect and send hello at once, and the time
to the last reply is measured. Each then sends its batches, starting at a random point of the interval. The output shows
PSS growth per device and CPU use for the broker, Kafka server, bridge and worker, and the time from creating a batch to
its acknowledgement. The devices (support/simulated_devices.py) run in two processes on the same CPUs.

The exit status is 1 unless every row is in the lake exactly once with its value and was acknowledged. If not all
devices connect within `--connect-s`, the benchmark reports how many did and continues with the next stack.
Acknowledgements must arrive within `--drain-s`. The broker needs one file descriptor per device.
"""

import argparse
import json
import math
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.chain import KINDS, Chain, available, chain, raise_file_limit
from benchmarks.support.measure import Cost, Meter, percentile, row
from benchmarks.support.simulated_devices import ROWS
from tests.support.wait import until

PROCESSES = 2
RIGHT = """
    SELECT count(*), coalesce(sum(rows), 0) FROM (
        SELECT device, count(*) AS rows, count(DISTINCT (epoch, seq, "row")) AS different,
            count(DISTINCT epoch) AS epochs, max(seq) AS last, max("row") + 1 AS rows_a_batch,
            count(*) FILTER (value <> substr(device, 5)::BIGINT * 1000000 + seq * 100 + "row") AS wrong
        FROM readings GROUP BY device
    ) WHERE rows = $rows * $batches AND different = rows AND epochs = 1 AND last = $batches AND rows_a_batch = $rows
        AND wrong = 0
"""
"""How many devices have each of their rows once and right, and the rows of those."""


class Simulators:
    """The processes of the devices."""

    def __init__(
        self,
        port: int,
        devices: int,
        arguments: argparse.Namespace,
        first: int = 0,
        *,
        rows: int = ROWS,
        simulator: str = "simulated_devices.py",
    ) -> None:
        script = Path(__file__).parent / "support" / simulator
        self._each = []
        for number in range(min(PROCESSES, devices)):
            count = devices // PROCESSES + (number < devices % PROCESSES)
            command = [
                sys.executable, str(script), "--port", str(port), "--first", str(first), "--count", str(count),
                "--batches", str(arguments.batches), "--interval-s", str(arguments.interval_s), "--rows", str(rows),
                "--connect-s", str(arguments.connect_s), "--drain-s", str(arguments.drain_s),
            ]  # fmt: skip
            first += count
            self._each.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))

    def lines(self) -> list[dict[str, Any]]:
        """The next line of each."""
        found = []
        for process in self._each:
            assert process.stdout is not None
            line = process.stdout.readline()
            if not line:
                raise SystemExit(f"a process of simulated devices ended with {process.wait()}")
            found.append(json.loads(line))
        return found

    def pids(self) -> dict[str, int]:
        """As parts of the whole."""
        return {f"devices {number}": process.pid for number, process in enumerate(self._each, 1)}

    def say(self, word: str) -> None:
        """A line to each."""
        for process in self._each:
            assert process.stdin is not None
            process.stdin.write(word + "\n")
            process.stdin.flush()

    def close(self) -> None:
        """End those that did not end by themselves."""
        for process in self._each:
            if process.poll() is None:
                process.terminate()
            process.communicate()


def measure(running: Chain, devices: int, arguments: argparse.Namespace) -> dict[str, Any]:
    """One number of devices on one stack. `problem` says what was not right."""
    memory = Meter(running.pids())
    simulators = Simulators(running.mqtt.port, devices, arguments)
    try:
        ready = simulators.lines()
        welcome = sum(one["ready"] for one in ready)
        found: dict[str, Any] = {"welcome": welcome, "connected_s": max(one["connected_s"] for one in ready)}
        found["connecting"] = memory.stop()
        if welcome < devices:
            simulators.say("end")
            return found | {"problem": "", "given_up": f"{welcome} of {devices} devices were answered in time"}
        meter = Meter({**running.pids(), **simulators.pids()})
        began = time.monotonic()
        simulators.say("go")
        simulators.lines()  # the batches are covered
        took_s = time.monotonic() - began
        costs = meter.stop()
        simulators.say("end")
        done = simulators.lines()
    finally:
        simulators.close()
    latencies_s = [each for one in done for each in one["latencies_s"]]
    undrained = sum(one["undrained"] for one in done)
    expected = devices * arguments.batches * ROWS
    landed = running.wait_landed(expected, arguments.drain_s)
    right, rows = running.sql(RIGHT.replace("$batches", str(arguments.batches)).replace("$rows", str(ROWS)))[0]
    problems = [
        f"{undrained} devices were not told of all their batches" if undrained else "",
        f"{expected} rows were made, {landed} landed" if landed != expected else "",
        f"{right} of {devices} devices have each row once and right" if right != devices or rows != expected else "",
    ]
    return found | {
        "problem": "; ".join(filter(None, problems)),
        "seconds": took_s,
        "costs": costs,
        "grown_mb": {part: cost.grown_mb for part, cost in memory.stop().items()},
        "p50_ms": percentile(latencies_s, 0.5) * 1000,
        "p99_ms": percentile(latencies_s, 0.99) * 1000,
        "sent_again": sum(one["sent_again"] for one in done),
        "connects": sum(one["connects"] for one in done),
        "late_s": max(one["late_s"] for one in done),
        "alarms": running.status("bridge").get("alarm_count", 0),
    }


def print_costs(kind: str, devices: int, found: dict[str, Any]) -> None:
    """The rows of one stack with so many devices."""
    costs: dict[str, Cost] = found["costs"]
    for part, cost in costs.items():
        cpu = cost.cpu_s / found["seconds"] * 100
        print(
            row(
                KINDS[kind], devices, part, cpu, cpu / devices * 1000,
                found["grown_mb"].get(part, math.nan) / devices * 1000, cost.pss_mb,
            )
        )  # fmt: skip
    print(
        f"{KINDS[kind]}, {devices:,} devices: all answered after {found['connected_s']:.1f} s; batch to watermark p50 "
        f"{found['p50_ms']:.0f} ms, p99 {found['p99_ms']:.0f} ms (the devices' own processes were late by at most "
        f"{found['late_s'] * 1000:.0f} ms); sent again {found['sent_again']}, connections "
        f"{found['connects']}, alarms {found['alarms']}; "
        + (f"WRONG: {found['problem']}" if found["problem"] else "each row of each device once, with its value"),
        file=sys.stderr,
        flush=True,
    )


def main() -> int:
    """Parse the command line, run each stack with each number of devices, print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--devices", type=int, nargs="+", default=[1000, 10_000], help="on Mosquitto + Kafka")
    parser.add_argument("--embedded-devices", type=int, nargs="+", default=[1000], help="on the embedded stack")
    parser.add_argument("--kinds", nargs="+", choices=list(KINDS), default=["real", "embedded"])
    parser.add_argument("--batches", type=int, default=3)
    parser.add_argument("--interval-s", type=float, default=10.0)
    parser.add_argument("--connect-s", type=float, default=60.0)
    parser.add_argument("--drain-s", type=float, default=30.0)
    parser.add_argument("--quick", action="store_true", help="50 devices for a second, embedded, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.embedded_devices = [50]
        arguments.kinds = ["embedded"]
        arguments.batches = 2
        arguments.interval_s = 0.5
    limit = raise_file_limit()
    wrong = False
    print(row("stack", "devices", "part", "CPU, % of a core", "a device, 0.001 %", "KB a device", "PSS MB"))
    print(row(*["---"] * 7))
    for kind in arguments.kinds:
        if missing := available(kind):
            print(f"without {KINDS[kind]}: missing is {missing}", file=sys.stderr)
            continue
        for devices in arguments.embedded_devices if kind == "embedded" else arguments.devices:
            if devices + 100 > limit:
                print(f"{devices} devices need more than {limit} open files (ulimit -n)", file=sys.stderr)
                continue
            with (
                tempfile.TemporaryDirectory() as name,
                chain(kind, Path(name), connections_max=devices + 100) as running,
            ):
                until(lambda running=running: running.status("worker"), 60, "the worker")
                found = measure(running, devices, arguments)
            if "given_up" in found:
                print(f"{KINDS[kind]}: {found['given_up']} ({arguments.connect_s:.0f} s)", file=sys.stderr)
                continue
            print_costs(kind, devices, found)
            wrong |= bool(found["problem"])
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
