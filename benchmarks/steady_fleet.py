"""Measure all services while each of 1,000 agents sends five readings a second and waits for their acknowledgement.

    python benchmarks/steady_fleet.py [--release 1c86a67c] [--telegraf PATH] [--devices 1000] [--seconds 15] [--runs 1]
    python benchmarks/steady_fleet.py --idle --backlog --broker-window 20
    python benchmarks/steady_fleet.py --quick

The agents are simulated (support/simulated_devices.py), and their work is not counted. Each has a connection of its own
to Mosquitto, or to the embedded broker. The rows' delay runs from the creation of a reading until a query sees it.

Telegraf gets the same readings from as many connections, as line protocol. Only the broker acknowledges those, and
Telegraf's Parquet file cannot be read while it runs, so it has no delays to show. The programs take turns, and the
output shows medians.

The exit status is 1 unless every message is acknowledged, and each reading is stored exactly once.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import shutil
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.devices import Simulators
from benchmarks.support.chain import raise_file_limit
from benchmarks.support.measure import Cost, Meter, median, percentile, row
from benchmarks.support.pipeline import THIS_CODE, Pipeline, start_broker
from benchmarks.support.row_delays import compute_delays_s, watch_row_count
from benchmarks.support.simulated_devices import NAMES, device_name, value_of
from benchmarks.support.stored_rows import count_landed, read_lake_rows
from benchmarks.support.telegraf import LINE_PROTOCOL, TELEGRAF, TelegrafConsumer
from tests.support.required import mosquitto_binary
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import until

TIMEOUT_S = 60
WARM_UP_S = 2
COOL_DOWN_S = 1
"""For how long the fleet sends after the measurement, so that the last measured rows meet steady traffic too."""
BACKLOG_S = 6
"""For how long the fleet sends beside a backlog."""
BACKLOG_BATCHES = 1500
TELEGRAF_FLUSH_MS = 500
"""The worker's default commit interval."""
TELEGRAF_WINDOW = 10_000
"""Telegraf acknowledges messages only when it flushes, so a small window would slow it."""

Figures = dict[str, float]
"""The results of one run, by the title of their line in the output."""


class Measurement(NamedTuple):
    """Each service's cost between two Unix times."""

    start_s: float
    end_s: float
    costs: Mapping[str, Cost]

    @property
    def cpu_percent(self) -> float:
        return sum(cost.cpu_s for cost in self.costs.values()) / (self.end_s - self.start_s) * 100


class Fleet:
    """Connects simulated devices to the broker on `port`, and remembers their readings."""

    def __init__(self, port: int, simulator: str) -> None:
        self._port = port
        self._simulator = simulator
        self.readings: Counter[tuple[str, str, float]] = Counter()

    @contextlib.contextmanager
    def connect(self, numbers: range, batches: int, interval_s: float) -> Iterator[Simulators]:
        """Connect the devices with these numbers. They start to send at the word `go`."""
        for number in numbers:
            for seq in range(1, batches + 1):
                for index, name in enumerate(NAMES):
                    self.readings[device_name(number), name, value_of(number, seq, index)] += 1

        options = argparse.Namespace(batches=batches, interval_s=interval_s, connect_s=TIMEOUT_S, drain_s=TIMEOUT_S)
        devices = Simulators(
            self._port, len(numbers), options, numbers.start, rows=len(NAMES), simulator=self._simulator
        )
        with contextlib.closing(devices):
            if sum(line["ready"] for line in devices.lines()) != len(numbers):
                raise SystemExit("WRONG: not every device was answered")
            yield devices

    def check(self, program: str, rows: pa.Table) -> None:
        """Exit unless `rows` has each reading once."""
        columns = [rows[name].to_pylist() for name in ("device", "name", "number")]
        if Counter(zip(*columns, strict=True)) != self.readings:
            raise SystemExit(f"WRONG: {program} has not stored each reading once")


def wait_for_acknowledgements(devices: Simulators) -> list[float]:
    """Return the seconds from the creation of each batch to its acknowledgement."""
    devices.lines()
    devices.say("end")
    latencies_s = []
    for report in devices.lines():
        if report["undrained"]:
            raise SystemExit("WRONG: not every batch was acknowledged")
        latencies_s += report["latencies_s"]
    return latencies_s


def create_broker(folder: Path, arguments: argparse.Namespace, window: int) -> EmbeddedMqtt | Mosquitto:
    connections = 2 * arguments.devices + 100
    if mosquitto_binary() and not arguments.embedded_broker:
        return Mosquitto(folder / "broker", connections_max=connections, in_flight_max=window)
    return EmbeddedMqtt(folder / "run", "--connections-max", str(connections), "--in-flight-max", str(window))


def measure_costs(pids: Mapping[str, int], seconds: float) -> Measurement:
    """Measure the services for `seconds`, after a warm-up."""
    time.sleep(WARM_UP_S)
    meter = Meter(pids)
    start_s = time.time()
    time.sleep(seconds)
    return Measurement(start_s, time.time(), meter.stop())


def measure_steady(
    fleet: Fleet, pids: Mapping[str, int], arguments: argparse.Namespace
) -> tuple[Measurement, list[float]]:
    """Let the fleet send steadily. Return the services' costs, and the latencies of the acknowledgements."""
    with fleet.connect(range(arguments.devices), WARM_UP_S + arguments.seconds + COOL_DOWN_S, 1) as devices:
        devices.say("go")
        return measure_costs(pids, arguments.seconds), wait_for_acknowledgements(devices)


def measure_backlog(fleet: Fleet, count: int) -> float:
    """Return the batches a second of one device with a backlog, while `count` other devices send steadily."""
    with (
        fleet.connect(range(count), BACKLOG_S, 1) as devices,
        fleet.connect(range(count, count + 1), BACKLOG_BATCHES, 0) as late_device,
    ):
        devices.say("go")
        time.sleep(WARM_UP_S)
        late_device.say("go")
        seconds = max(wait_for_acknowledgements(late_device))
        wait_for_acknowledgements(devices)
    return BACKLOG_BATCHES / seconds


def list_creation_times_s(rows: pa.Table) -> list[float]:
    return [time_us / 1e6 for time_us in rows["time_us"].to_pylist()]


def summarize_costs(steady: Measurement, rows: pa.Table) -> Figures:
    """Divide the costs by the messages that were really created during the measurement."""
    readings = sum(steady.start_s <= time_s < steady.end_s for time_s in list_creation_times_s(rows))
    messages = readings / len(NAMES)
    cpu_us = {service: cost.cpu_s / messages * 1e6 for service, cost in steady.costs.items()}
    return {
        "messages/s": messages / (steady.end_s - steady.start_s),
        "peak MB without the broker": sum(cost.peak_mb for name, cost in steady.costs.items() if name != "broker"),
        "all services, % of a core": steady.cpu_percent,
        "all services, CPU us a message": sum(cpu_us.values()),
        **{f"{service}, CPU us a message": us for service, us in cpu_us.items()},
    }


def run_edgewater(version: str, folder: Path, arguments: argparse.Namespace, cleanup: contextlib.ExitStack) -> Figures:
    broker = create_broker(folder, arguments, arguments.broker_window)
    broker_pid = start_broker(broker, version, cleanup)
    pipeline = Pipeline(folder, version, broker.url, cleanup)
    pids = {"broker": broker_pid, **pipeline.pids}
    fleet = Fleet(broker.port, "simulated_devices.py")

    def wait_for_rows() -> None:
        rows = fleet.readings.total()
        until(lambda: count_landed(pipeline.lake) >= rows, TIMEOUT_S, "all readings in the lake", poll_s=0.2)

    optional_figures = {}
    if arguments.idle:
        optional_figures["idle, % of a core"] = measure_costs(pids, arguments.seconds).cpu_percent
    with watch_row_count(pipeline.lake) as counts:
        steady, latencies_s = measure_steady(fleet, pids, arguments)
        wait_for_rows()
    if arguments.backlog:
        optional_figures["backlog, batches/s"] = measure_backlog(fleet, arguments.devices)
        wait_for_rows()

    rows = read_lake_rows(pipeline.lake)
    fleet.check(version, rows)
    delays_s = compute_delays_s(list_creation_times_s(rows), counts, steady.start_s, steady.end_s)
    return {
        **summarize_costs(steady, rows),
        "acknowledged, median ms": percentile(latencies_s, 0.5) * 1000,
        "acknowledged, p99 ms": percentile(latencies_s, 0.99) * 1000,
        "a query sees the row, mean ms": statistics.fmean(delays_s) * 1000,
        "a query sees the row, p99 ms": percentile(delays_s, 0.99) * 1000,
        **optional_figures,
    }


def run_telegraf(folder: Path, arguments: argparse.Namespace, cleanup: contextlib.ExitStack) -> Figures:
    broker = cleanup.enter_context(create_broker(folder, arguments, TELEGRAF_WINDOW))
    telegraf = TelegrafConsumer(
        arguments.telegraf, folder, broker.port, LINE_PROTOCOL, cleanup, flush_interval_ms=TELEGRAF_FLUSH_MS
    )
    fleet = Fleet(broker.port, "line_protocol_devices.py")

    steady, _ = measure_steady(fleet, {"broker": broker.pid, TELEGRAF: telegraf.pid}, arguments)
    time.sleep(2 * TELEGRAF_FLUSH_MS / 1000)  # Nothing shows when Telegraf has the last message.
    telegraf.stop()

    rows = telegraf.read_rows(NAMES)
    fleet.check(TELEGRAF, rows)
    return summarize_costs(steady, rows)


def run_program(program: str, arguments: argparse.Namespace) -> Figures:
    """Measure THIS_CODE, TELEGRAF or the commit of a release, with new services."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, contextlib.ExitStack() as cleanup:
        if program == TELEGRAF:
            return run_telegraf(Path(name), arguments, cleanup)
        return run_edgewater(program, Path(name), arguments, cleanup)


def print_results(runs: Mapping[str, list[Figures]]) -> None:
    """Print a column of medians for each program, and this code's ratios to the others."""
    others = [program for program in runs if program != THIS_CODE]
    header = ["", *runs, *(f"ratio to {program}" for program in others)]
    print(row(*header))
    print(row(*["---"] * len(header)))

    for title in runs[THIS_CODE][0]:
        medians = {program: median(figures.get(title) for figures in own) for program, own in runs.items()}
        ratios = [medians[THIS_CODE] / (medians[program] or math.nan) for program in others]
        print(row(title, *medians.values(), *ratios))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", metavar="COMMIT", help="also run the services of this release")
    parser.add_argument("--telegraf", default=shutil.which("telegraf"), metavar="PATH", help="default: from PATH")
    parser.add_argument("--devices", type=int, default=1000)
    parser.add_argument("--seconds", type=int, default=15, help="the length of a measurement")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--embedded-broker", action="store_true", help="use it even if Mosquitto is installed")
    parser.add_argument("--broker-window", type=int, default=1000, help="the broker's messages in flight to the bridge")
    parser.add_argument("--idle", action="store_true", help="also measure Edgewater without traffic")
    parser.add_argument("--backlog", action="store_true", help="also measure an agent with a backlog beside the fleet")
    parser.add_argument("--quick", action="store_true", help="50 devices for a second, to see that it works")
    if parser.parse_args().quick:
        parser.set_defaults(devices=50, seconds=1)
    arguments = parser.parse_args()
    raise_file_limit()

    programs = [THIS_CODE]
    if arguments.release:
        programs.append(arguments.release)
    if arguments.telegraf:
        programs.append(TELEGRAF)

    runs: dict[str, list[Figures]] = {program: [] for program in programs}
    for _ in range(arguments.runs):
        for program in programs:
            runs[program].append(run_program(program, arguments))
        programs.reverse()

    print_results(runs)
    print("\nevery message is acknowledged, and each reading is stored once")


if __name__ == "__main__":
    main()
