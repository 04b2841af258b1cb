"""Measure the CPU time of the bridge and the log while each of 1,000 agents sends one message a second.

    python benchmarks/steady_fleet.py [--release a9dbad88] [--devices 1000] [--seconds 15] [--runs 1]
    python benchmarks/steady_fleet.py --broker-window 20
    python benchmarks/steady_fleet.py --quick

The agents are simulated (support/simulated_devices.py). Each has a connection of its own to Mosquitto, or to the
embedded broker if that is not installed. A run has three phases: no traffic, steady traffic, and the same traffic while
one more device sends a backlog. A release takes turns with this code, and the output shows medians.

The exit status is 1 unless every batch is acknowledged, and the log accepts each exactly once.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.devices import Simulators
from benchmarks.mapping import read_accepted_batches
from benchmarks.support.chain import raise_file_limit
from benchmarks.support.footprint import read_cpu_s
from benchmarks.support.measure import median, percentile, row
from benchmarks.support.simulated_devices import device_name
from tests.support.processes import Product, edgewater
from tests.support.required import mosquitto_binary
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.released import released_program, run_by
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt
from tests.support.wait import until

THIS_CODE = "this code"
TIMEOUT_S = 60
WARM_UP_S = 2
BACKLOG_S = 6
"""For how long the fleet sends in the last phase."""
BACKLOG_BATCHES = 1500
COLUMNS = ("idle bridge, % of a core", "bridge", "log", "both", "broker", "ack p50 ms", "p99", "backlog, batches/s")


class Result(NamedTuple):
    idle_percent: float
    bridge_percent: float
    log_percent: float
    both_percent: float
    broker_percent: float
    p50_ms: float
    p99_ms: float
    backlog_per_s: float


class Services:
    """A broker, and the log and the bridge of `version`. `expected` has each sent batch's device and seq."""

    def __init__(self, version: str, arguments: argparse.Namespace, cleanup: contextlib.ExitStack) -> None:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="edgewater-bench-")))
        run_dir = folder / "run"
        connections = 2 * arguments.devices + 100
        window = arguments.broker_window
        if mosquitto_binary():
            self.broker = Mosquitto(folder / "broker", connections_max=connections, in_flight_max=window)
        else:
            self.broker = EmbeddedMqtt(run_dir, "--connections-max", str(connections), "--in-flight-max", str(window))
        cleanup.enter_context(self.broker)

        log = EmbeddedLog(folder / "log", run_dir)
        self.servers = log.bootstrap_servers
        options = ("--mqtt", self.broker.url, "--bootstrap-servers", self.servers, "--run-dir", run_dir)
        self.log = Product(run_dir, "log", log.command(log.port))
        self.bridge = Product(run_dir, "bridge", edgewater("bridge", "run", *options))
        for product in (self.log, self.bridge):
            if version != THIS_CODE:
                run_by(product, released_program(version))
            product.forked = False
            cleanup.enter_context(product)
        until(lambda: (self.bridge.status() or {}).get("ready"), TIMEOUT_S, "the bridge")
        self.expected: Counter[tuple[str, int]] = Counter()

    def measure_cpu_percent(self, seconds: float) -> list[float]:
        """Return the CPU use of the bridge, the log and the broker after a warm-up."""
        time.sleep(WARM_UP_S)
        before_s = {service.pid: read_cpu_s(service.pid) for service in (self.bridge, self.log, self.broker)}
        time.sleep(seconds)
        return [(read_cpu_s(pid) - cpu_s) / seconds * 100 for pid, cpu_s in before_s.items()]

    @contextlib.contextmanager
    def connect(self, numbers: range, batches: int, interval_s: float) -> Iterator[Simulators]:
        """Connect the devices with these numbers. They start to send at the word `go`."""
        for number in numbers:
            self.expected.update((device_name(number), seq) for seq in range(1, batches + 1))

        options = argparse.Namespace(batches=batches, interval_s=interval_s, connect_s=TIMEOUT_S, drain_s=TIMEOUT_S)
        with contextlib.closing(Simulators(self.broker.port, len(numbers), options, numbers.start)) as devices:
            if sum(line["ready"] for line in devices.lines()) != len(numbers):
                raise SystemExit("WRONG: not every hello was answered")
            yield devices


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


def measure_backlog(services: Services, devices: int) -> float:
    """Return the batches a second of one device with a backlog, while the other devices send steadily."""
    with (
        services.connect(range(devices), BACKLOG_S, 1) as fleet,
        services.connect(range(devices, devices + 1), BACKLOG_BATCHES, 0) as late_device,
    ):
        fleet.say("go")
        time.sleep(WARM_UP_S)
        late_device.say("go")
        seconds = max(wait_for_acknowledgements(late_device))
        wait_for_acknowledgements(fleet)
    return BACKLOG_BATCHES / seconds


def measure(version: str, arguments: argparse.Namespace) -> Result:
    with contextlib.ExitStack() as cleanup:
        services = Services(version, arguments, cleanup)
        idle, _, _ = services.measure_cpu_percent(arguments.seconds)

        with services.connect(range(arguments.devices), WARM_UP_S + arguments.seconds, 1) as fleet:
            fleet.say("go")
            bridge, log, broker = services.measure_cpu_percent(arguments.seconds)
            latencies_s = wait_for_acknowledgements(fleet)

        backlog_per_s = measure_backlog(services, arguments.devices)
        stored = Counter((header.device, header.seq_last) for header, _ in read_accepted_batches(services.servers))
        if stored != services.expected:
            raise SystemExit("WRONG: the log does not have each batch once")

    p50_ms, p99_ms = (percentile(latencies_s, share) * 1000 for share in (0.5, 0.99))
    return Result(idle, bridge, log, bridge + log, broker, p50_ms, p99_ms, backlog_per_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", metavar="COMMIT", help="also run the bridge and the log of this release")
    parser.add_argument("--devices", type=int, default=1000)
    parser.add_argument("--seconds", type=int, default=15, help="the length of each of the first two phases")
    parser.add_argument("--broker-window", type=int, default=1000, help="the broker's messages in flight to a client")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--quick", action="store_true", help="50 devices for a second, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.devices = 50
        arguments.seconds = 1
    raise_file_limit()

    runs: dict[str, list[Result]] = {THIS_CODE: []}
    if arguments.release:
        runs[arguments.release] = []
    for _ in range(arguments.runs):
        for version, results in runs.items():
            results.append(measure(version, arguments))

    print(row("", *COLUMNS))
    print(row("---", *["---"] * len(COLUMNS)))
    medians = []
    for version, results in runs.items():
        medians.append([median(column) for column in zip(*results, strict=True)])
        print(row(version, *medians[-1]))
    if arguments.release:
        print(row("ratio", *(new / old for new, old in zip(*medians, strict=True))))
    print("\nevery batch is acknowledged, and in the log once")


if __name__ == "__main__":
    main()
