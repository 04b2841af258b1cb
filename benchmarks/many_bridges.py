"""Measure what several bridges cost compared with one, and what a standby's takeover costs at two ages.

    python benchmarks/many_bridges.py [--bridges 4] [--partitions 4] [--messages 200000] [--runs 3]
    python benchmarks/many_bridges.py --release COMMIT
    python benchmarks/many_bridges.py --quick

One client publishes batches with one reading each, through Mosquitto if it is installed. The first table has the CPU
time of all bridges until the embedded log has the batches. One bridge and several take turns, and it shows medians.

Half of the batches are a burst, which the bridges read as it arrives. Several bridges are faster than the broker, so
they wake up for a few messages at a time, and the more so the busier the machine is. For the other half, the bridges
are paused until a backlog has built up. That shows their cost at full load, whatever else the machine does.

For the second table, a standby (weight 0) idles while another bridge takes a tenth of the batches, or all. That
bridge is then killed. The table has the standby's CPU time until it has stored one more batch of every device.

The exit status is 1 unless a worker then finds each reading once.
"""

import argparse
import contextlib
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.mqtt_broker import text
from benchmarks.support.brokers import create_broker
from benchmarks.support.bursts import Case, agent_messages, has_each_reading_once
from benchmarks.support.measure import Meter, median, row
from benchmarks.support.publisher import Message, publish
from benchmarks.support.stored_rows import count_landed
from edgewater.limits import SHARDS
from edgewater.protocol.acknowledgements import SpooledEpoch, encode, make_hello
from edgewater.protocol.topics import hello_topic, report_topic
from edgewater.protocol.wire import parse_message_header
from tests.support.processes import Product, edgewater
from tests.support.services.released import released_program, run_by
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import until

WINDOW = 1000
TIMEOUT_S = 300.0
BACKLOG = 10_000
PROBE_S = 5
SESSION_TIMEOUT_S = 15
"""Long enough for a bridge to stay in its group while a backlog builds up."""


class Cost(NamedTuple):
    """The cost of one message."""

    bridges_us: float
    log_us: float
    records_read_back: float


@dataclass
class Cluster:
    """A broker, a log and the bridges that are running."""

    folder: Path
    mqtt_port: int
    log: EmbeddedLog
    bridges: list[Product]

    def get_fields(self, key: str) -> list[int]:
        return [(bridge.status() or {}).get(key, 0) for bridge in self.bridges]

    def is_settled(self) -> bool:
        """Return True if all bridges are ready, and have divided the shards in the same generation."""
        generations = set(self.get_fields("generation"))
        return all(self.get_fields("ready")) and sum(self.get_fields("shards")) == SHARDS and len(generations) == 1

    def is_subscribed(self, devices: int) -> bool:
        """Publish an empty health report for each device, and return True if the bridges receive them all.

        A bridge is ready before the broker has handled its subscriptions, and nobody here resends a lost batch.
        """
        expected = sum(self.get_fields("received")) + devices
        publish(self.mqtt_port, [(text(report_topic(f"device-{n}")), b"") for n in range(devices)], WINDOW)
        deadline_s = time.monotonic() + PROBE_S
        while time.monotonic() < deadline_s:
            if sum(self.get_fields("received")) >= expected:
                return True
            time.sleep(0.1)
        return False

    def store(self, messages: Sequence[Message], *, paused: Sequence[Product] = ()) -> None:
        """Publish the messages while the bridges in `paused` do not run, and wait until the log has them all."""
        expected = sum(self.get_fields("durable_batches")) + len(messages)
        with contextlib.ExitStack() as resuming:
            for bridge in paused:
                bridge.signal(signal.SIGSTOP)
                resuming.callback(bridge.signal, signal.SIGCONT)
            publish(self.mqtt_port, messages, WINDOW)
        until(lambda: sum(self.get_fields("durable_batches")) >= expected, TIMEOUT_S, "the batches", poll_s=0.1)

    def store_as_backlogs(self, messages: Sequence[Message]) -> None:
        for first in range(0, len(messages), BACKLOG):
            self.store(messages[first : first + BACKLOG], paused=self.bridges)

    def measure(self, store: Callable[[Sequence[Message]], None], messages: Sequence[Message]) -> Cost:
        """Return what it costs to store each of the messages."""
        read_before = sum(self.get_fields("read_back"))
        meter = Meter({"log": self.log.pid} | {bridge.name: bridge.pid for bridge in self.bridges})
        store(messages)
        costs_us = {name: cost.cpu_s / len(messages) * 1e6 for name, cost in meter.stop().items()}
        log_us = costs_us.pop("log")
        read_back = sum(self.get_fields("read_back")) - read_before
        return Cost(sum(costs_us.values()), log_us, read_back / len(messages))

    def check_lake(self, readings: int) -> None:
        """Run a worker on the log, and exit unless it finds each reading once."""
        place = self.folder / "lake"
        command = edgewater("worker", "run", "--lake", place, "--bootstrap-servers", self.log.bootstrap_servers)
        with Product(self.folder / "run", "worker", command, end_timeout_s=60):
            until(lambda: count_landed(place) >= readings, TIMEOUT_S, "all readings in the lake", poll_s=0.3)
        with lake.open(place) as here:
            if not has_each_reading_once(here.query("SELECT value FROM readings").arrow()["value"], readings):
                raise SystemExit("WRONG: readings were lost or duplicated")


@contextlib.contextmanager
def start_cluster(weights: Sequence[int], arguments: argparse.Namespace) -> Iterator[Cluster]:
    """Start a bridge for each weight, and wait until they have divided the shards."""
    with contextlib.ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="edgewater-bench-")))
        run_dir = folder / "run"
        mqtt = running.enter_context(create_broker(folder))
        log = running.enter_context(EmbeddedLog(folder / "log", run_dir))
        cluster = Cluster(folder, mqtt.port, log, [])
        for number, weight in enumerate(weights):
            name = f"bridge-{number}"
            command = edgewater(
                "bridge", "run", "--mqtt", mqtt.url, "--bootstrap-servers", log.bootstrap_servers, "--run-dir", run_dir,
                "--name", name, "--weight", str(weight), "--partitions", str(arguments.partitions),
                "--session-timeout-s", str(SESSION_TIMEOUT_S),
            )  # fmt: skip
            bridge = Product(run_dir, name, command, end_timeout_s=60)
            if arguments.release:
                run_by(bridge, released_program(arguments.release))
            cluster.bridges.append(running.enter_context(bridge))
        until(cluster.is_settled, TIMEOUT_S, "the bridges to divide the shards")
        until(lambda: cluster.is_subscribed(arguments.devices), TIMEOUT_S, "the subscriptions")
        yield cluster


def measure_bridges(count: int, messages: Sequence[Message], arguments: argparse.Namespace) -> dict[str, Cost]:
    """Return the cost of a message with `count` bridges, by the way in which it arrives."""
    half = len(messages) // 2
    with start_cluster([1] * count, arguments) as cluster:
        burst = cluster.measure(cluster.store, messages[:half])
        backlog = cluster.measure(cluster.store_as_backlogs, messages[half:])
        cluster.check_lake(len(messages))
    return {"burst": burst, "backlog": backlog}


def measure_takeover(messages: Sequence[Message], arguments: argparse.Namespace) -> tuple[float, int]:
    """Return the standby's CPU seconds, and the records that it read back."""
    with start_cluster([1, 0], arguments) as cluster:
        active, standby = cluster.bridges
        cluster.store(messages[: -arguments.devices])
        meter = Meter({"standby": standby.pid})
        active.kill()
        cluster.bridges.remove(active)
        until(cluster.is_settled, TIMEOUT_S, "the standby to take over")
        until(lambda: cluster.is_subscribed(arguments.devices), TIMEOUT_S, "the subscriptions")
        # Agents send a hello after a takeover, which makes a bridge read the log to its end if it does not know them.
        publish(cluster.mqtt_port, build_hellos(messages[-arguments.devices :]), WINDOW)
        until(lambda: cluster.get_fields("hellos")[0] >= arguments.devices, TIMEOUT_S, "the hellos")
        cluster.store(messages[-arguments.devices :])
        cpu_s = meter.stop()["standby"].cpu_s
        (read_back,) = cluster.get_fields("read_back")
        cluster.check_lake(len(messages))
    return cpu_s, read_back


def build_hellos(batches: Sequence[Message]) -> list[Message]:
    """Return the hello of each device whose spool starts with one of these batches."""
    hellos = []
    for _, batch in batches:
        header = parse_message_header(batch)
        hello = make_hello(b"12345678", (SpooledEpoch(header.epoch, header.seq_first, True),))
        hellos.append((text(hello_topic(header.device)), encode(hello)))
    return hellos


def main() -> None:
    """Measure, and print both tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bridges", type=int, default=4)
    parser.add_argument("--partitions", type=int, default=4)
    parser.add_argument("--devices", type=int, default=2000)
    parser.add_argument("--messages", type=int, default=200_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--release", metavar="COMMIT", help="run the bridges of this release")
    parser.add_argument("--quick", action="store_true", help="a few messages, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.bridges = 2
        arguments.devices = 20
        arguments.messages = 400
        arguments.runs = 1
    messages = list(agent_messages(Case("agents", arguments.devices, arguments.messages + arguments.devices)))
    runs: dict[int, list[dict[str, Cost]]] = {1: [], arguments.bridges: []}
    for _ in range(arguments.runs):
        for count, results in runs.items():
            results.append(measure_bridges(count, messages, arguments))
    print(row("case", "bridges", "CPU us a message, all bridges", "the log", "records read back", "/ one bridge"))
    print(row(*["---"] * 6))
    for case in ("burst", "backlog"):
        one_us = median(result[case].bridges_us for result in runs[1])
        for count, results in runs.items():
            cost = Cost(*map(median, zip(*(result[case] for result in results), strict=True)))
            # A short run can take less than one tick of the CPU clock.
            print(row(case, count, *cost, cost.bridges_us / one_us if one_us else float("nan")), flush=True)
    print("\n" + row("standby's age in messages", "CPU s of the takeover", "records read back"))
    print(row(*["---"] * 3))
    for age in (arguments.messages // 10, arguments.messages):
        print(row(age, *measure_takeover(messages[: age + arguments.devices], arguments)), flush=True)
    print("\neach reading is in the lake once")


if __name__ == "__main__":
    main()
