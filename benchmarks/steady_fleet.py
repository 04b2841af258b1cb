"""Compare `edgewater up` with Telegraf on Mosquitto, while 1,000 devices each send five readings a second.

    python benchmarks/steady_fleet.py [--fleets sensors agents] [--release COMMIT] [--telegraf PATH] [--runs 1]
    python benchmarks/steady_fleet.py --fleets agents --idle --backlog
    python benchmarks/steady_fleet.py --quick

Each device has a connection of its own. The devices are simulated, and their work is not counted. Edgewater has its own
broker and default settings. The rows' delay runs from the creation of a reading until a query sees it.

`sensors` send the same JSON to both programs. Edgewater's broker acknowledges it after a sync, and Mosquitto does not
sync. `agents` wait until the bridge has acknowledged their batches, and Telegraf gets their readings as line protocol,
which only Mosquitto acknowledges. Telegraf's Parquet file cannot be read while it runs, so its rows have no delay to
show. The programs take turns, and the output shows medians.

The exit status is 1 unless every message is acknowledged, and each reading is stored exactly once.
"""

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
from benchmarks.support.brokers import start_mosquitto
from benchmarks.support.chain import raise_file_limit
from benchmarks.support.default_stack import DefaultStack, measure_sync_s
from benchmarks.support.measure import Cost, Meter, median, percentile, print_table, usage
from benchmarks.support.row_delays import compute_delays_s, watch_row_count
from benchmarks.support.sensors import SENSORS
from benchmarks.support.simulated_devices import NAMES, device_name, value_of
from benchmarks.support.site_project import THIS_CODE
from benchmarks.support.stored_rows import read_lake_rows
from benchmarks.support.telegraf import LINE_PROTOCOL, TELEGRAF, TelegrafConsumer, configure_json

TIMEOUT_S = 60
WARM_UP_S = 2
COOL_DOWN_S = 1
"""For how long the fleet sends after the measurement, so that the last measured rows meet steady traffic too."""
BACKLOG_S = 6
"""For how long the fleet sends beside a backlog."""
BACKLOG_BATCHES = 1500
TELEGRAF_FLUSH_MS = 500
"""The worker's default commit interval."""

Figures = dict[str, float]
"""The results of one run, by the title of their line in the output."""


class FleetKind(NamedTuple):
    """Each program's simulator, which is a script in support/, and its settings for those devices."""

    simulator: str
    mapping: str
    telegraf_simulator: str
    telegraf_input: str


FLEETS = {
    "sensors": FleetKind(
        "json_devices.py", SENSORS["number"].mapping, "json_devices.py", configure_json(SENSORS["number"])
    ),
    "agents": FleetKind("simulated_devices.py", "", "line_protocol_devices.py", LINE_PROTOCOL),
}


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


def measure_costs(pids: Mapping[str, int], seconds: float) -> Measurement:
    """Measure the services for `seconds`, after a warm-up."""
    time.sleep(WARM_UP_S)
    meter = Meter(pids, usage)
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


def summarize(steady: Measurement, latencies_s: list[float], rows: pa.Table) -> Figures:
    """Divide the costs by the messages that were really created during the measurement."""
    readings = sum(steady.start_s <= time_s < steady.end_s for time_s in list_creation_times_s(rows))
    messages = readings / len(NAMES)
    cpu_us = {service: cost.cpu_s / messages * 1e6 for service, cost in steady.costs.items()}
    return {
        "messages/s": messages / (steady.end_s - steady.start_s),
        "peak MB": sum(cost.peak_mb for cost in steady.costs.values()),
        "all services, % of a core": steady.cpu_percent,
        "all services, CPU us a message": sum(cpu_us.values()),
        **{f"{service}, CPU us a message": us for service, us in cpu_us.items()},
        "acknowledged, median ms": percentile(latencies_s, 0.5) * 1000,
        "acknowledged, p99 ms": percentile(latencies_s, 0.99) * 1000,
    }


def run_edgewater(
    version: str, kind: FleetKind, folder: Path, arguments: argparse.Namespace, cleanup: contextlib.ExitStack
) -> Figures:
    stack = DefaultStack(folder, version, kind.mapping, cleanup)
    fleet = Fleet(stack.listener.port, kind.simulator)

    optional_figures = {}
    if arguments.idle:
        optional_figures["idle, % of a core"] = measure_costs(stack.pids, arguments.seconds).cpu_percent
    with watch_row_count(stack.lake) as counts:
        steady, latencies_s = measure_steady(fleet, stack.pids, arguments)
        stack.wait_for_readings(fleet.readings.total())
    if arguments.backlog:
        optional_figures["backlog, batches/s"] = measure_backlog(fleet, arguments.devices)
        stack.wait_for_readings(fleet.readings.total())

    rows = read_lake_rows(stack.lake)
    fleet.check(version, rows)
    delays_s = compute_delays_s(list_creation_times_s(rows), counts, steady.start_s, steady.end_s)
    return {
        **summarize(steady, latencies_s, rows),
        "a query sees the row, mean ms": statistics.fmean(delays_s) * 1000,
        "a query sees the row, p99 ms": percentile(delays_s, 0.99) * 1000,
        **optional_figures,
    }


def run_telegraf(
    kind: FleetKind, folder: Path, arguments: argparse.Namespace, cleanup: contextlib.ExitStack
) -> Figures:
    broker, listener = start_mosquitto(folder, cleanup)
    telegraf = TelegrafConsumer(
        arguments.telegraf, folder, broker.port, kind.telegraf_input, cleanup, flush_interval_ms=TELEGRAF_FLUSH_MS
    )
    fleet = Fleet(listener.port, kind.telegraf_simulator)

    steady, latencies_s = measure_steady(fleet, {"mosquitto": broker.pid, "telegraf": telegraf.pid}, arguments)
    time.sleep(2 * TELEGRAF_FLUSH_MS / 1000)  # Nothing shows when Telegraf has the last message.
    telegraf.stop()

    rows = telegraf.read_rows(NAMES)
    fleet.check(TELEGRAF, rows)
    return summarize(steady, latencies_s, rows)


def run_program(program: str, kind: FleetKind, arguments: argparse.Namespace) -> Figures:
    """Measure THIS_CODE, TELEGRAF or the commit of a release, with new services."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, contextlib.ExitStack() as cleanup:
        if program == TELEGRAF:
            return run_telegraf(kind, Path(name), arguments, cleanup)
        return run_edgewater(program, kind, Path(name), arguments, cleanup)


def print_results(fleet_name: str, runs: Mapping[str, list[Figures]]) -> None:
    """Print a column of medians for each program, and this code's ratios to the others."""
    others = [program for program in runs if program != THIS_CODE]
    rows = []
    for title in dict.fromkeys(title for own in runs.values() for title in own[0]):
        medians = {program: median(figures.get(title) for figures in own) for program, own in runs.items()}
        ratios = [medians[THIS_CODE] / (medians[program] or math.nan) for program in others]
        rows.append([title, *medians.values(), *ratios])
    print_table([fleet_name, *runs, *(f"ratio to {program}" for program in others)], rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--fleets", nargs="+", choices=list(FLEETS), default=list(FLEETS))
    parser.add_argument("--release", metavar="COMMIT", help="also run the stack of this commit")
    parser.add_argument("--telegraf", default=shutil.which("telegraf"), metavar="PATH", help="default: from PATH")
    parser.add_argument("--devices", type=int, default=1000)
    parser.add_argument("--seconds", type=int, default=15, help="the length of a measurement")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--idle", action="store_true", help="also measure Edgewater without traffic")
    parser.add_argument("--backlog", action="store_true", help="also measure a device with a backlog beside the fleet")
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

    print(f"A sync takes this disk {measure_sync_s() * 1000:.2f} ms. Mosquitto and Telegraf do not sync.\n")
    for name in arguments.fleets:
        runs: dict[str, list[Figures]] = {program: [] for program in programs}
        for number in range(arguments.runs):
            for program in reversed(programs) if number % 2 else programs:
                runs[program].append(run_program(program, FLEETS[name], arguments))
        print_results(name, runs)
    print("every message is acknowledged, and each reading is stored once")


if __name__ == "__main__":
    main()
