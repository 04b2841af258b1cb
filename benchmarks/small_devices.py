"""Compare `edgewater up` with Telegraf on Mosquitto, on bursts of MQTT messages from 1,000 devices.

    python benchmarks/small_devices.py [--cases json-1 tasmota] [--runs 3] [--telegraf PATH] [--release COMMIT]
    python benchmarks/small_devices.py --cases thermostat --mqtt5 --tls --without-syncs
    python benchmarks/small_devices.py --cases agents-10 --devices 100000 --messages 200000
    python benchmarks/small_devices.py --quick

Most cases are named after their format and the readings in a message. In the `agents` cases each program gets its own
best format: Edgewater the agent's binary columns, and Telegraf line protocol. In all others both get the same JSON.
A `thermostat` sends five numbers and two texts, and `tasmota` is a plug that sends nine numbers and a text in a nested
object. Telegraf is left out if it is not installed. It needs Mosquitto, and the plugins mqtt_consumer and parquet.

Each run starts its program anew. Edgewater has its own broker and default settings, so it syncs a sensor's message
before acknowledging it. Mosquitto does not sync. One client publishes ready-made packets for all devices with QoS 1,
and keeps `--window` of them in flight. The time runs until a reader can have every reading: for Edgewater until a query
sees them, and for Telegraf until it has closed its Parquet file. The programs take turns, and the output shows medians.
steady_fleet.py has a connection for each device.

With `--tls`, Edgewater runs as `up --host 0.0.0.0`, and checks the publisher's password and each topic. Mosquitto
checks neither, and serves Telegraf in plain text. The `agents` cases are not available, because an agent may send only
its own batches, with its own certificate.

The exit status is 1 if a reading is missing or duplicated.
"""

import argparse
import contextlib
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.brokers import start_mosquitto
from benchmarks.support.bursts import NAMES, Case, agent_messages, has_each_reading_once, json_messages, line_messages
from benchmarks.support.default_stack import DefaultStack, measure_sync_s
from benchmarks.support.footprint import read_cpu_s
from benchmarks.support.measure import Cost, Meter, median, row, usage
from benchmarks.support.publisher import EncodedBurst, Listener, Message
from benchmarks.support.sensors import SENSORS
from benchmarks.support.site_project import THIS_CODE, UNSYNCED
from benchmarks.support.stored_rows import has_same_rows, read_lake_rows
from benchmarks.support.telegraf import LINE_PROTOCOL, TELEGRAF, TelegrafConsumer, configure_json

DEFAULT_CASES = {
    "json-1": Case("json", 1000, 500_000),
    "thermostat": Case("thermostat", 1000, 500_000, names=len(SENSORS["thermostat"].fields)),
    "tasmota": Case("tasmota", 1000, 500_000, names=len(SENSORS["tasmota"].fields)),
    "agents-5": Case("agents", 1000, 500_000, names=5),
    "agents-1000": Case("agents", 1000, 3000, times=1000),
    "json-1000": Case("json", 1000, 1000, times=1000),
}
CASES = DEFAULT_CASES | {
    "json-5": Case("json", 1000, 500_000, names=5),
    "agents-1": Case("agents", 1000, 500_000),
    "agents-10": Case("agents", 1000, 500_000, times=2, names=5),
}
COLUMNS = (
    *("case", "program", "messages/s", "range", "readings/s", "/ Telegraf"),
    *("CPU us a message", "of which", "peak MB", "publisher, % of a core"),
)


@dataclass(frozen=True, slots=True)
class Run:
    """One burst through one program: its duration, each process's cost, and whether each reading arrived once."""

    seconds: float
    costs: Mapping[str, Cost]
    publisher_cpu_s: float
    is_right: bool


class NumberBurst:
    """The messages of an `agents` or `json` case, each program's settings for them, and the checks."""

    def __init__(self, case: Case) -> None:
        self.case = case
        if case.kind == "json":
            self.mapping = SENSORS["number"].mapping
            self.topics = SENSORS["number"].topic
            self.telegraf_input = configure_json(SENSORS["number"])
        else:
            self.mapping = ""
            self.topics = ""
            self.telegraf_input = LINE_PROTOCOL

    def encode_messages(self, program: str) -> Iterator[Message]:
        if self.case.kind == "json":
            return json_messages(self.case)
        encode = line_messages if program == TELEGRAF else agent_messages
        return encode(self.case)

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
        self.topics = self._sensor.topic
        self.telegraf_input = configure_json(self._sensor)

        self._numbers = range(case.messages)
        self._expected = self._sensor.build_expected_rows(self._numbers, case.devices)

    def encode_messages(self, _program: str) -> Iterator[Message]:
        return self._sensor.encode_messages(self._numbers, self.case.devices)

    def is_in_lake(self, directory: Path) -> bool:
        return has_same_rows(read_lake_rows(directory), self._expected)

    def is_in_telegraf(self, telegraf: TelegrafConsumer) -> bool:
        return has_same_rows(telegraf.read_rows(self._sensor.fields), self._expected)


Burst = NumberBurst | SensorBurst


def send_burst(packets: EncodedBurst, listener: Listener, window: int) -> float:
    """Publish the burst, and return the CPU seconds that this took."""
    before_s = time.thread_time()
    packets.send(listener, window)
    return time.thread_time() - before_s


def run_edgewater(burst: Burst, packets: EncodedBurst, version: str, arguments: argparse.Namespace) -> Run:
    """Send the burst through `edgewater up` into the lake."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, contextlib.ExitStack() as cleanup:
        tls_topics = burst.topics if arguments.tls else ""
        stack = DefaultStack(Path(name), version, burst.mapping, cleanup, tls_topics=tls_topics)

        meter = Meter(stack.pids, usage)
        began_s = time.monotonic()
        publisher_cpu_s = send_burst(packets, stack.listener, arguments.window)
        stack.wait_for_readings(burst.case.readings)
        seconds = time.monotonic() - began_s
        costs = meter.stop()

        cleanup.close()
        return Run(seconds, costs, publisher_cpu_s, burst.is_in_lake(stack.lake))


def run_telegraf(burst: Burst, packets: EncodedBurst, arguments: argparse.Namespace) -> Run:
    """Send the burst into Telegraf's Parquet file, which can be read only after Telegraf has ended."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, contextlib.ExitStack() as cleanup:
        folder = Path(name)
        broker, listener = start_mosquitto(folder, cleanup, tls=arguments.tls)
        # Telegraf drops metrics when its buffer is full, so the buffer holds all that can be in flight.
        buffer_metrics = min(burst.case.readings, 20_000 * burst.case.times)
        telegraf = TelegrafConsumer(
            arguments.telegraf, folder, broker.port, burst.telegraf_input, cleanup, buffer_metrics=buffer_metrics
        )

        meter = Meter({"mosquitto": broker.pid, "telegraf": telegraf.pid})
        began_s = time.monotonic()
        publisher_cpu_s = send_burst(packets, listener, arguments.window)
        ended_s = wait_until_idle(telegraf.pid)
        costs = meter.stop()

        closing_s = time.monotonic()
        telegraf.stop()
        seconds = ended_s - began_s + time.monotonic() - closing_s
        return Run(seconds, costs, publisher_cpu_s, burst.is_in_telegraf(telegraf))


def wait_until_idle(pid: int) -> float:
    """Wait until a process has used next to no CPU for a second, and return when it last worked."""
    worked_s = time.monotonic()
    while time.monotonic() < worked_s + 1:
        before_s = read_cpu_s(pid)
        time.sleep(0.02)
        if read_cpu_s(pid) > before_s + 0.002:
            worked_s = time.monotonic()
    return worked_s


def measure(case: Case, arguments: argparse.Namespace) -> dict[str, list[Run]]:
    """Let the programs take turns, and return the runs of each."""
    burst = SensorBurst(case) if case.kind in SENSORS else NumberBurst(case)
    packets = EncodedBurst(burst.encode_messages(THIS_CODE), mqtt5=arguments.mqtt5)
    telegraf_packets = packets
    if arguments.telegraf and case.kind == "agents":
        telegraf_packets = EncodedBurst(burst.encode_messages(TELEGRAF), mqtt5=arguments.mqtt5)

    programs = [THIS_CODE]
    if arguments.telegraf:
        programs.append(TELEGRAF)
    if arguments.release:
        programs.append(arguments.release)
    if arguments.without_syncs:
        programs.append(UNSYNCED)

    runs: dict[str, list[Run]] = {program: [] for program in programs}
    for _ in range(arguments.runs):
        for program in programs:
            if program == TELEGRAF:
                runs[program].append(run_telegraf(burst, telegraf_packets, arguments))
            else:
                runs[program].append(run_edgewater(burst, packets, program, arguments))
        programs.reverse()
    return runs


def format_row(name: str, case: Case, program: str, runs: Mapping[str, Sequence[Run]]) -> str:
    """Return one program's medians in one case. `runs` has the runs of all programs."""
    own = runs[program]
    rates = [case.messages / run.seconds for run in own]
    spread = f"{min(rates):,.0f} to {max(rates):,.0f}"
    ratio = median(rates) / median(case.messages / run.seconds for run in runs.get(TELEGRAF, ()))

    cpu_us = {part: median(run.costs[part].cpu_s for run in own) / case.messages * 1e6 for part in own[0].costs}
    parts = ", ".join(f"{part} {cpu_us[part]:.1f}" for part in sorted(cpu_us, key=cpu_us.__getitem__, reverse=True))
    peak_mb = median(sum(cost.peak_mb for cost in run.costs.values()) for run in own)
    publisher_percent = median(run.publisher_cpu_s / run.seconds * 100 for run in own)

    speed = median(rates), spread, median(rates) * case.batch, ratio
    return row(name, program, *speed, sum(cpu_us.values()), parts, peak_mb, publisher_percent)


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cases", nargs="+", choices=list(CASES), default=list(DEFAULT_CASES))
    parser.add_argument("--devices", type=int, help="instead of 1,000")
    parser.add_argument("--messages", type=int, help="instead of 500,000, or of a few thousand batches of 1,000")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--window", type=int, default=1000, help="the publisher's messages in flight")
    parser.add_argument("--mqtt5", action="store_true", help="publish with MQTT 5 instead of 3.1.1")
    parser.add_argument("--tls", action="store_true", help="publish with TLS")
    parser.add_argument("--telegraf", default=shutil.which("telegraf"), metavar="PATH", help="default: from PATH")
    parser.add_argument("--release", metavar="COMMIT", help="also run the stack of this commit")
    parser.add_argument("--without-syncs", action="store_true", help="also run this code with sync_before_ack = false")
    parser.add_argument("--quick", action="store_true", help="a second's worth, to see that it works")
    if parser.parse_args().quick:
        parser.set_defaults(cases=["agents-5", "json-5", "tasmota"], devices=50, messages=200, runs=1, window=50)
    arguments = parser.parse_args()

    if arguments.tls and any(CASES[name].kind == "agents" for name in arguments.cases):
        parser.error("--tls does not go with the agents' cases; add for example --cases json-1 thermostat")
    return arguments


def main() -> int:
    """Measure each case, print its rows, and return the exit status."""
    arguments = parse_arguments()
    sync_s = measure_sync_s()
    print(f"MQTT {'5' if arguments.mqtt5 else '3.1.1'} {'with' if arguments.tls else 'without'} TLS.")
    print(f"Edgewater acknowledges a sensor's message after a sync, which takes this disk {sync_s * 1000:.2f} ms.")
    print(f"A window of {arguments.window:,} then allows at most {arguments.window / sync_s:,.0f} messages/s.")
    print("Mosquitto and Telegraf do not sync.\n")

    print(row(*COLUMNS))
    print(row(*["---"] * len(COLUMNS)))
    is_right = True
    for name in arguments.cases:
        case = CASES[name]
        case = replace(case, devices=arguments.devices or case.devices, messages=arguments.messages or case.messages)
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
