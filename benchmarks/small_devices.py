"""Compare Edgewater with Telegraf on bursts of MQTT messages, from single readings to batches of 1,000.

    python benchmarks/small_devices.py [--cases agents-1000 json-1] [--runs 3] [--telegraf PATH]
    python benchmarks/small_devices.py --cases agents-10 --devices 100000 --readings 2000000 --bridges 2
    python benchmarks/small_devices.py --quick

A case is named after its format and the readings in a message. In the `json` cases both programs get the same JSON. In
the `agents` cases each gets its own best format: Edgewater the agent's binary columns, and Telegraf line protocol.
Telegraf is left out if it is not installed. It needs the plugins mqtt_consumer and parquet.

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
import os
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import time
from array import array
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.mqtt_broker import Client, packet, text
from benchmarks.support.measure import Cost, Meter, median, row, usage
from edgewater.limits import SHARDS
from edgewater.protocol.columns import dictionary_column, float_column, timestamp_column
from edgewater.protocol.names import new_epoch
from edgewater.protocol.topics import batch_topic
from edgewater.protocol.wire import encode_batch, encode_columns
from tests.support.data.lake_rows import landed_rows
from tests.support.processes import Product, edgewater
from tests.support.required import mosquitto_binary
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt
from tests.support.wait import until

START_MS = 1_790_000_000_000
TIMEOUT_S = 300.0
_PUBACK_BYTES = 4
CONFIG = '[[mappings]]\nname = "bench"\ntopic = "plant/+/state"\ndevice = "{1}"\ntime = "at"\n'
NAMES = ("temperature", "humidity", "pressure", "power", "battery")
TELEGRAF = """
[agent]
  flush_interval = "100ms"
  metric_batch_size = 5000
  metric_buffer_limit = {buffer}
  omit_hostname = true
[[outputs.parquet]]
  directory = "{directory}"
[[inputs.mqtt_consumer]]
  servers = ["tcp://127.0.0.1:{port}"]
  topics = ["plant/+/state"]
  topic_tag = ""
  client_id = "edgewater-mapping-telegraf"  # The embedded broker waits only for such an id.
  persistent_session = true
  qos = 1
  max_undelivered_messages = 10000
"""
TELEGRAF_FORMATS = {
    "agents": 'data_format = "influx"',
    "json": """
  data_format = "json"
  json_time_key = "at"
  json_time_format = "unix_ms"
  [[inputs.mqtt_consumer.topic_parsing]]
    topic = "plant/+/state"
    tags = "_/device/_"
""",
}
TELEGRAF_ENVIRONMENT = {"GOGC": "400"}
"""Fewer garbage collections make Telegraf faster, and cost it memory."""
Message = tuple[bytes, bytes]
"""The topic as MQTT encodes it, and the payload."""
Point = tuple[int, range]
"""A time in milliseconds, and the numbers of the readings taken then. Reading n has the value n + 0.5."""


@dataclass(frozen=True, slots=True)
class Case:
    """A burst. Each message has `times` timestamps, with `names` readings at each."""

    kind: str
    devices: int
    readings: int
    times: int = 1
    names: int = 1
    bridges: int = 1

    @property
    def batch(self) -> int:
        """The number of readings in a message."""
        return self.times * self.names

    def plan_messages(self) -> Iterator[tuple[int, int, list[Point]]]:
        """Yield each message's device, its number among that device's messages, and its content."""
        for number in range(self.readings // self.batch):
            turn, device = divmod(number, self.devices)
            firsts = enumerate(range(number * self.batch, (number + 1) * self.batch, self.names), turn * self.times)
            yield device, turn, [(START_MS + tick, range(first, first + self.names)) for tick, first in firsts]


CASES = {
    "agents-1000": Case("agents", 100, 3_000_000, times=1000),
    "agents-10": Case("agents", 10_000, 600_000, times=2, names=5),
    "agents-5": Case("agents", 1000, 300_000, names=5),
    "agents-1": Case("agents", 10_000, 60_000),
    "json-1000": Case("json", 100, 1_000_000, times=1000),
    "json-5": Case("json", 1000, 400_000, names=5),
    "json-1": Case("json", 100, 80_000),
    "json-1-many": Case("json", 10_000, 80_000),
}


@dataclass(frozen=True, slots=True)
class Run:
    """One burst through one program: its duration, each process's cost, and whether each reading arrived once."""

    seconds: float
    costs: Mapping[str, Cost]
    is_right: bool


def json_messages(case: Case) -> Iterator[Message]:
    """Encode a burst as JSON: an object for each time, in an array if a message has several."""
    for device, _, points in case.plan_messages():
        items = [
            f'{{"at":{at_ms},' + ",".join(f'"{name}":{n}.5' for name, n in zip(NAMES, numbers, strict=False)) + "}"
            for at_ms, numbers in points
        ]
        yield text(f"plant/device-{device}/state"), (items[0] if len(items) == 1 else f"[{','.join(items)}]").encode()


def line_messages(case: Case) -> Iterator[Message]:
    """Encode a burst in InfluxDB's line protocol, with a line for each time."""
    for device, _, points in case.plan_messages():
        lines = [
            f"r,device=device-{device} "
            + ",".join(f"{name}={n}.5" for name, n in zip(NAMES, numbers, strict=False))
            + f" {at_ms}000000"
            for at_ms, numbers in points
        ]
        yield text(f"plant/device-{device}/state"), "\n".join(lines).encode()


def agent_messages(case: Case) -> Iterator[Message]:
    """Encode a burst as the batches that agents send."""
    epoch = new_epoch(time.time_ns() // 1000, 1, 0)
    for device, turn, points in case.plan_messages():
        columns = [
            timestamp_column("ts", array("q", [at_ms * 1000 for at_ms, numbers in points for _ in numbers])),
            dictionary_column("name", array("B", [*range(case.names)] * case.times), NAMES[: case.names]),
            float_column("value", array("d", [n + 0.5 for _, numbers in points for n in numbers])),
        ]
        name = f"device-{device}"
        body = encode_columns(columns)
        batch = encode_batch(body, device=name, epoch=epoch, seq=turn + 1, rows=case.batch, stream="readings")
        yield text(batch_topic(name)), batch


def has_each_reading_once(values: pa.ChunkedArray, readings: int) -> bool:
    """Return True if `values` are those of the readings 0 to `readings` - 1, in any order."""
    expected = pc.add(pa.array(range(readings), pa.int64()), 0.5)
    return bool(values.combine_chunks().sort().equals(expected))


def publish(port: int, messages: Sequence[Message], window: int) -> None:
    """Publish with QoS 1, `window` at once, in few writes and reads so that the sender takes little CPU."""
    with Client(port, "bench").socket as connection:
        connection.settimeout(TIMEOUT_S)
        for first in range(0, len(messages), window):
            some = list(enumerate(messages[first : first + window], start=1))
            connection.sendall(b"".join(packet(0x32, topic + struct.pack("!H", n) + body) for n, (topic, body) in some))
            left = _PUBACK_BYTES * len(some)
            while left:
                time.sleep(0.002)
                if not (read := connection.recv(left)):
                    raise ConnectionError("the broker has closed the connection")
                left -= len(read)


def run_edgewater(case: Case, window: int) -> Run:
    """Send the burst through a mapping or a bridge, the embedded log and a worker into the lake."""
    messages = list((json_messages if case.kind == "json" else agent_messages)(case))
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        folder = Path(name)
        run_dir = folder / "run"
        place = folder / "lake"
        config = folder / "edgewater.toml"
        with create_broker(folder) as mqtt, EmbeddedLog(folder / "log", run_dir) as log:
            config.write_text(CONFIG)
            part = ["mapping", "run", "--config", str(config)] if case.kind == "json" else ["bridge", "run"]
            servers = ["--bootstrap-servers", log.bootstrap_servers, "--run-dir", run_dir]
            names = [f"bridge-{n}" for n in range(case.bridges)] if case.bridges > 1 else [part[0]]
            command = [*part, "--mqtt", mqtt.url, *servers]
            firsts = {
                name: Product(run_dir, name, edgewater(*command, "--name", name), end_timeout_s=60) for name in names
            }
            worker = Product(run_dir, "worker", edgewater("worker", "run", "--lake", place, *servers), end_timeout_s=60)
            with contextlib.ExitStack() as running:
                for product in (*firsts.values(), worker):
                    running.enter_context(product)
                until(lambda: are_ready([first.status() or {} for first in firsts.values()]), 60, f"{part[0]} ready")
                until(lambda: (worker.status() or {}).get("partitions"), 60, "the worker's partitions")
                pids = {name: first.pid for name, first in firsts.items()}
                pids = {"broker": mqtt.pid, **pids, "log": log.pid, "worker": worker.pid}
                meter = Meter(pids)
                began_s = time.monotonic()
                publish(mqtt.port, messages, window)
                until(lambda: count_landed(place) >= case.readings, TIMEOUT_S, "all readings in the lake", poll_s=0.1)
                seconds = time.monotonic() - began_s
                costs = meter.stop()
            with lake.open(place) as here:
                values = here.query("SELECT value FROM readings").arrow()["value"]
    return Run(seconds, costs, has_each_reading_once(values, case.readings))


def are_ready(statuses: Sequence[Mapping[str, Any]]) -> bool:
    """Return True if all services are ready, and several bridges have divided the shards among them."""
    shards = [status.get("shards", 0) for status in statuses]
    is_divided = len(statuses) == 1 or (all(shards) and sum(shards) == SHARDS)
    return is_divided and all(status.get("ready") for status in statuses)


def count_landed(place: Path) -> int:
    """Return the number of readings that a query sees."""
    return landed_rows(place) if (place / "lake.json").exists() else 0


def create_broker(folder: Path) -> EmbeddedMqtt | Mosquitto:
    """Return a broker that is not started yet."""
    if mosquitto_binary():
        return Mosquitto(folder / "mosquitto", in_flight_max=10_000, queue_messages_max=2_000_000)
    return EmbeddedMqtt(folder / "run")


def run_telegraf(case: Case, window: int, program: str) -> Run:
    """Send the burst into Telegraf's Parquet file, which can be read only after Telegraf has ended."""
    messages = list((json_messages if case.kind == "json" else line_messages)(case))
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, create_broker(Path(name)) as mqtt:
        files, config, log = (Path(name) / file for file in ("files", "telegraf.conf", "telegraf.log"))
        # Telegraf drops metrics when its buffer is full, so the buffer holds all that can be in flight.
        settings = TELEGRAF.format(port=mqtt.port, directory=files, buffer=min(case.readings, 20_000 * case.times))
        config.write_text(settings + TELEGRAF_FORMATS[case.kind])
        command = [program, "--config", str(config)]
        environment = os.environ | TELEGRAF_ENVIRONMENT
        with log.open("w") as output, subprocess.Popen(command, stderr=output, env=environment) as process:
            try:
                until(lambda: "Connected" in log.read_text() or process.poll() is not None, 60, "Telegraf to connect")
                if process.poll() is not None:
                    raise SystemExit(f"Telegraf did not start:\n{log.read_text()}")
                time.sleep(1)  # It subscribes after connecting, and does not log that.
                meter = Meter({"broker": mqtt.pid, "telegraf": process.pid})
                began_s = time.monotonic()
                publish(mqtt.port, messages, window)
                ended_s = wait_until_idle(lambda: usage(process.pid).cpu_s)
                costs = meter.stop()
                closing_s = time.monotonic()
            finally:
                process.send_signal(signal.SIGTERM)
                process.wait(TIMEOUT_S)
            seconds = ended_s - began_s + time.monotonic() - closing_s
        columns = ds.dataset(files).to_table([*NAMES[: case.names]]).columns
    values = pa.chunked_array([chunk for column in columns for chunk in column.chunks], pa.float64())
    return Run(seconds, costs, has_each_reading_once(values, case.readings))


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


def format_row(name: str, case: Case, program: str, runs: Mapping[str, Sequence[Run]]) -> str:
    """Return one program's medians in one case. `runs` has the runs of both programs."""
    own = runs[program]
    rates = [case.readings / run.seconds for run in own]
    ratio = median(run.seconds for run in runs.get("Telegraf", ())) / median(run.seconds for run in own)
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
    parser.add_argument("--quick", action="store_true", help="a second's worth, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.cases = ["agents-5", "json-5"]
        arguments.devices = 50
        arguments.readings = 500
        arguments.runs = 1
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
        runs: dict[str, list[Run]] = {}
        for _ in range(arguments.runs):
            runs.setdefault("Edgewater", []).append(run_edgewater(case, arguments.window))
            if arguments.telegraf:
                runs.setdefault("Telegraf", []).append(run_telegraf(case, arguments.window, arguments.telegraf))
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
