"""Compare Edgewater with Telegraf on bursts of MQTT messages, from single readings to batches of 1,000.

    python benchmarks/small_devices.py [--cases agents-1000 tasmota] [--runs 3] [--telegraf PATH] [--release 1c86a67c]
    python benchmarks/small_devices.py --cases agents-10 --devices 100000 --readings 2000000 --bridges 2
    python benchmarks/small_devices.py --quick

Most cases are named after their format and the readings in a message. In the `agents` cases each program gets its own
best format: Edgewater the agent's binary columns, and Telegraf line protocol. In all others both get the same JSON.
A `thermostat` sends five numbers and two texts, and `tasmota` is a plug that sends nine numbers and a text in a nested
object. Telegraf is left out if it is not installed. It needs the plugins mqtt_consumer and parquet.

One client publishes ready-made messages for all devices through Mosquitto, or through the embedded broker if Mosquitto
is missing, and is not counted. The time runs until a reader can have every reading: for Edgewater until a query sees
them, and for Telegraf until it has closed its Parquet file. The programs take turns, and the output shows medians.
devices.py measures the cost of connections.

The exit status is 1 if a reading is missing or duplicated. At most `--window` publishes are in flight, and a run times
out after TIMEOUT_S.
"""

from __future__ import annotations

import argparse
import contextlib
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.bursts import (
    NAMES,
    TIMEOUT_S,
    Case,
    Message,
    agent_messages,
    has_each_reading_once,
    json_messages,
    line_messages,
    publish,
)
from benchmarks.support.measure import Cost, Meter, median, row, usage
from benchmarks.support.pipeline import THIS_CODE, Pipeline, create_broker, start_broker
from benchmarks.support.sensors import SENSORS
from benchmarks.support.stored_rows import count_landed, has_same_rows, read_lake_rows
from benchmarks.support.telegraf import LINE_PROTOCOL, TELEGRAF, TelegrafConsumer, configure_json
from tests.support.wait import until

CASES = {
    "agents-1000": Case("agents", 100, 3_000_000, times=1000),
    "agents-10": Case("agents", 10_000, 600_000, times=2, names=5),
    "agents-5": Case("agents", 1000, 300_000, names=5),
    "agents-1": Case("agents", 10_000, 60_000),
    "json-1000": Case("json", 100, 1_000_000, times=1000),
    "json-5": Case("json", 1000, 400_000, names=5),
    "json-1": Case("json", 100, 80_000),
    "json-1-many": Case("json", 10_000, 80_000),
    "thermostat": Case("thermostat", 1000, 420_000, names=len(SENSORS["thermostat"].fields)),
    "tasmota": Case("tasmota", 1000, 500_000, names=len(SENSORS["tasmota"].fields)),
}


@dataclass(frozen=True, slots=True)
class Run:
    """One burst through one program: its duration, each process's cost, and whether each reading arrived once."""

    seconds: float
    costs: Mapping[str, Cost]
    is_right: bool


class NumberBurst:
    """The messages of an `agents` or `json` case, each program's settings for them, and the checks."""

    def __init__(self, case: Case) -> None:
        self.case = case
        if case.kind == "json":
            self.mapping = SENSORS["number"].mapping
            self.telegraf_input = configure_json(SENSORS["number"])
        else:
            self.mapping = None
            self.telegraf_input = LINE_PROTOCOL

    def encode_messages(self, program: str) -> list[Message]:
        if self.case.kind == "json":
            return list(json_messages(self.case))
        encode = line_messages if program == TELEGRAF else agent_messages
        return list(encode(self.case))

    def is_in_lake(self, directory: Path) -> bool:
        with lake.open(directory) as opened:
            values = opened.query("SELECT value FROM readings").arrow()["value"]
        return has_each_reading_once(values, self.case.readings)

    def is_in_telegraf(self, telegraf: TelegrafConsumer) -> bool:
        columns = telegraf.read_table().select(NAMES[: self.case.names]).columns
        values = pa.chunked_array([chunk for column in columns for chunk in column.chunks], pa.float64())
        return has_each_reading_once(values, self.case.readings)


class SensorBurst:
    """Like NumberBurst, for the JSON of a sensor. Its values repeat, so the checks compare whole rows."""

    def __init__(self, case: Case) -> None:
        self.case = case
        self._sensor = SENSORS[case.kind]
        self.mapping = self._sensor.mapping
        self.telegraf_input = configure_json(self._sensor)

        self._numbers = range(case.readings // case.batch)
        self._expected = self._sensor.build_expected_rows(self._numbers, case.devices)

    def encode_messages(self, _program: str) -> list[Message]:
        return list(self._sensor.encode_messages(self._numbers, self.case.devices))

    def is_in_lake(self, directory: Path) -> bool:
        return has_same_rows(read_lake_rows(directory), self._expected)

    def is_in_telegraf(self, telegraf: TelegrafConsumer) -> bool:
        return has_same_rows(telegraf.read_rows(self._sensor.fields), self._expected)


Burst = NumberBurst | SensorBurst


def run_edgewater(burst: Burst, messages: Sequence[Message], window: int, version: str) -> Run:
    """Send the burst through a mapping or a bridge, the embedded log and a worker into the lake."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, contextlib.ExitStack() as cleanup:
        folder = Path(name)
        broker = create_broker(folder)
        broker_pid = start_broker(broker, version, cleanup)
        pipeline = Pipeline(folder, version, broker.url, cleanup, mapping=burst.mapping, bridges=burst.case.bridges)

        meter = Meter({"broker": broker_pid, **pipeline.pids})
        began_s = time.monotonic()
        publish(broker.port, messages, window)
        until(lambda: count_landed(pipeline.lake) >= burst.case.readings, TIMEOUT_S, "all readings", poll_s=0.1)
        seconds = time.monotonic() - began_s
        costs = meter.stop()

        cleanup.close()
        return Run(seconds, costs, burst.is_in_lake(pipeline.lake))


def run_telegraf(burst: Burst, messages: Sequence[Message], window: int, program: str) -> Run:
    """Send the burst into Telegraf's Parquet file, which can be read only after Telegraf has ended."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, contextlib.ExitStack() as cleanup:
        folder = Path(name)
        broker = cleanup.enter_context(create_broker(folder))
        # Telegraf drops metrics when its buffer is full, so the buffer holds all that can be in flight.
        buffer_metrics = min(burst.case.readings, 20_000 * burst.case.times)
        telegraf = TelegrafConsumer(
            program, folder, broker.port, burst.telegraf_input, cleanup, buffer_metrics=buffer_metrics
        )

        meter = Meter({"broker": broker.pid, "telegraf": telegraf.pid})
        began_s = time.monotonic()
        publish(broker.port, messages, window)
        ended_s = wait_until_idle(lambda: usage(telegraf.pid).cpu_s)
        costs = meter.stop()

        closing_s = time.monotonic()
        telegraf.stop()
        seconds = ended_s - began_s + time.monotonic() - closing_s
        return Run(seconds, costs, burst.is_in_telegraf(telegraf))


def wait_until_idle(cpu_s: Callable[[], float]) -> float:
    """Wait until a process has used next to no CPU for a second, and return when it last worked."""
    worked_s = time.monotonic()
    last = cpu_s()
    while time.monotonic() < worked_s + 1:
        time.sleep(0.02)
        if (now := cpu_s()) > last + 0.015:
            worked_s = time.monotonic()
            last = now
    return worked_s


def measure(case: Case, arguments: argparse.Namespace) -> dict[str, list[Run]]:
    """Let the programs take turns, and return the runs of each."""
    burst = SensorBurst(case) if case.kind in SENSORS else NumberBurst(case)
    versions = [THIS_CODE, arguments.release] if arguments.release else [THIS_CODE]
    messages = burst.encode_messages(THIS_CODE)
    telegraf_messages = burst.encode_messages(TELEGRAF) if arguments.telegraf else []

    runs: dict[str, list[Run]] = {}
    for _ in range(arguments.runs):
        for version in versions:
            runs.setdefault(version, []).append(run_edgewater(burst, messages, arguments.window, version))
        if arguments.telegraf:
            run = run_telegraf(burst, telegraf_messages, arguments.window, arguments.telegraf)
            runs.setdefault(TELEGRAF, []).append(run)
        versions.reverse()
    return runs


def format_row(name: str, case: Case, program: str, runs: Mapping[str, Sequence[Run]]) -> str:
    """Return one program's medians in one case. `runs` has the runs of all programs."""
    own = runs[program]
    rates = [case.readings / run.seconds for run in own]
    ratio = median(run.seconds for run in runs.get(TELEGRAF, ())) / median(run.seconds for run in own)
    parts = {part: median(run.costs[part].cpu_s for run in own) / case.readings * 1e6 for part in own[0].costs}
    peak_mb = median(sum(cost.peak_mb for part, cost in run.costs.items() if part != "broker") for run in own)
    peaks = ", ".join(f"{part} {median(run.costs[part].peak_mb for run in own):.0f}" for part in parts)
    spread = f"{min(rates):,.0f} to {max(rates):,.0f}"
    listed = ", ".join(f"{p} {us:.2f}" for p, us in parts.items())
    return row(name, case.devices, program, median(rates), spread, ratio, sum(parts.values()), listed, peak_mb, peaks)


def main() -> int:
    """Measure each case, print its rows, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cases", nargs="+", choices=list(CASES), default=list(CASES))
    parser.add_argument("--devices", type=int, help="instead of each case's own number")
    parser.add_argument("--readings", type=int, help="instead of each case's own number")
    parser.add_argument("--bridges", type=int, default=1, help="in the `agents` cases")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--window", type=int, default=1000)
    parser.add_argument("--telegraf", default=shutil.which("telegraf"), metavar="PATH", help="default: from PATH")
    parser.add_argument("--release", metavar="COMMIT", help="also run the services of this release")
    parser.add_argument("--quick", action="store_true", help="a second's worth, to see that it works")
    if parser.parse_args().quick:
        parser.set_defaults(cases=["agents-5", "json-5", "tasmota"], devices=50, readings=500, runs=1)
    arguments = parser.parse_args()

    costs = "CPU us each", "of which", "peak MB", "of which"
    print(row("case", "devices", "program", "readings/s", "range", "/ Telegraf", *costs))
    print(row(*["---"] * 10))
    is_right = True
    for name in arguments.cases:
        case = CASES[name]
        readings = max(1, (arguments.readings or case.readings) // case.batch) * case.batch
        case = replace(case, devices=arguments.devices or case.devices, readings=readings)
        if case.kind == "agents":
            case = replace(case, bridges=arguments.bridges)
        runs = measure(case, arguments)
        for program, own in runs.items():
            print(format_row(name, case, program, runs), flush=True)
            if not all(run.is_right for run in own):
                print(f"WRONG: {program} has lost or duplicated readings in {name}")
                is_right = False
    if is_right:
        print("\nthe readings were compared by value, and each is there once")
    return 0 if is_right else 1


if __name__ == "__main__":
    sys.exit(main())
