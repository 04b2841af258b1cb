"""Measure the cost per reading when many small devices each send single-reading messages.

    python benchmarks/small_devices.py [--devices 100 1000 10000 100000] [--readings 100000] [--runs 3]
    python benchmarks/small_devices.py --batch 1000 --readings 2000000 --devices 100 --kinds agents Telegraf
    python benchmarks/small_devices.py --quick

The same burst goes through Mosquitto, or the embedded broker if Mosquitto is missing. It is sent as third-party JSON
through a mapping, as agent batches through a bridge and, if `telegraf` is on PATH, into Telegraf's Parquet output. The
output shows medians of readings per second until a query sees them all, and each process's CPU microseconds per
reading. One client publishes for all devices. devices.py measures the cost of connections.

The exit status is 1 if a reading is missing or duplicated. At most `--window` publishes are in flight, and a run times
out after TIMEOUT_S.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import time
from array import array
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pyarrow.dataset as ds

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.measure import Meter, median, row, usage
from benchmarks.mqtt_broker import Client, packet, text
from edgewater.protocol.columns import dictionary_column, float_column, timestamp_column
from edgewater.protocol.names import new_epoch
from edgewater.protocol.topics import batch_topic
from edgewater.protocol.wire import encode_batch, encode_columns
from tests.kit.lake_rows import landed_rows
from tests.kit.mosquitto import Mosquitto
from tests.kit.processes import Product, edgewater
from tests.kit.required import mosquitto_binary
from tests.kit.services import EmbeddedLog, EmbeddedMqtt
from tests.kit.wait import until

START_MS = 1_790_000_000_000
TIMEOUT_S = 300.0
_PUBACK_BYTES = 4
CONFIG = '[[mappings]]\nname = "bench"\ntopic = "plant/+/state"\ndevice = "{1}"\ntime = "at"\n'
TELEGRAF = """
[agent]
  interval = "1s"
  flush_interval = "500ms"
  metric_batch_size = 10000
  metric_buffer_limit = 2000000
  omit_hostname = true
  quiet = true
[[inputs.mqtt_consumer]]
  servers = ["tcp://127.0.0.1:{port}"]
  topics = ["plant/+/state"]
  client_id = "telegraf"
  persistent_session = true
  qos = 1
  max_undelivered_messages = 10000
  data_format = "json"
  json_time_key = "at"
  json_time_format = "unix_ms"
  [[inputs.mqtt_consumer.topic_parsing]]
    topic = "plant/+/state"
    tags = "_/device/_"
[[outputs.parquet]]
  directory = "{directory}"
"""
Message = tuple[bytes, bytes]
"""Topic, as MQTT has it, and payload."""


def json_messages(devices: int, readings: int, batch: int) -> Iterator[Message]:
    """`batch` readings each, whose values say which they are."""
    topics = [text(f"plant/device-{number}/state") for number in range(devices)]
    for number in range(readings // batch):
        turn, device = divmod(number, devices)
        items = [
            b'{"at":%d,"temperature":%d.5}' % (START_MS + turn * batch + n, number * batch + n) for n in range(batch)
        ]
        yield topics[device], items[0] if batch == 1 else b"[%s]" % b",".join(items)


def agent_messages(devices: int, readings: int, batch: int) -> Iterator[Message]:
    """The same as batches of agents."""
    names = [f"agent-{number}" for number in range(devices)]
    topics = [text(batch_topic(name)) for name in names]
    epoch = new_epoch(time.time_ns() // 1000, 1, 0)
    for number in range(readings // batch):
        turn, device = divmod(number, devices)
        columns = [
            timestamp_column("ts", array("q", [(START_MS + turn * batch + n) * 1000 for n in range(batch)])),
            dictionary_column("name", array("B", [0] * batch), ("temperature",)),
            float_column("value", array("d", [number * batch + n + 0.5 for n in range(batch)])),
        ]
        body = encode_columns(columns)
        yield (
            topics[device],
            encode_batch(body, device=names[device], epoch=epoch, seq=turn + 1, rows=batch, stream="readings"),
        )


def publish(port: int, messages: Sequence[Message], window: int) -> None:
    """Publish with QoS 1, `window` at once, and wait for all acknowledgements. In few writes and reads: what the sender
    takes of the processors is missing for who is measured."""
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


def run(kind: str, devices: int, arguments: argparse.Namespace) -> dict[str, float]:
    """One burst through the product: readings a second, CPU microseconds a reading of each part, and `wrong`."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        folder = Path(name)
        run_dir, place = folder / "run", folder / "lake"
        with broker(folder) as mqtt, EmbeddedLog(folder / "log", run_dir) as log:
            (folder / "edgewater.toml").write_text(CONFIG)
            part = ["mapping", "run", "--config", folder / "edgewater.toml"] if kind == "JSON" else ["bridge", "run"]
            servers = ["--bootstrap-servers", log.bootstrap_servers, "--run-dir", run_dir]
            first = Product(run_dir, part[0], edgewater(*part, "--mqtt", mqtt.url, *servers), end_timeout_s=60)
            worker = Product(
                run_dir, "worker", edgewater("worker", "run", "--lake", place, *servers), end_timeout_s=60
            )  # fmt: skip
            with first, worker:
                until(lambda: (first.status() or {}).get("ready"), 60, f"{part[0]} ready")
                until(lambda: (worker.status() or {}).get("partitions"), 60, "the worker's partitions")
                messages = list(
                    (json_messages if kind == "JSON" else agent_messages)(devices, arguments.readings, arguments.batch)
                )
                pids = {"broker": mqtt.pid, part[0]: first.pid, "log": log.pid, "worker": worker.pid}
                meter, began_s = Meter(pids), time.monotonic()
                publish(mqtt.port, messages, arguments.window)
                until(lambda: there(place) >= arguments.readings, TIMEOUT_S, "all readings in the lake", poll_s=0.1)
                seconds, costs = time.monotonic() - began_s, meter.stop()
            with lake.open(place) as here:
                found = here.query("SELECT count(*) AS n, count(DISTINCT (device, value)) AS d FROM readings").dicts()
    wrong = found != [{"n": arguments.readings, "d": arguments.readings}]
    each = {part: cost.cpu_s / arguments.readings * 1e6 for part, cost in costs.items()}
    return {"rate": arguments.readings / seconds, "wrong": wrong, **each}


def there(place: Path) -> int:
    """Readings that a query sees."""
    return landed_rows(place) if (place / "lake.json").exists() else 0


def broker(folder: Path) -> EmbeddedMqtt | Mosquitto:
    """Not started."""
    if mosquitto_binary():
        return Mosquitto(folder / "mosquitto", in_flight_max=10_000, queue_messages_max=2_000_000)
    return EmbeddedMqtt(folder / "run")


def telegraf(devices: int, arguments: argparse.Namespace) -> dict[str, float]:
    """The same JSON burst into Telegraf's Parquet files, which can be read once it has ended."""
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, broker(Path(name)) as mqtt:
        files, config = Path(name) / "files", Path(name) / "telegraf.conf"
        config.write_text(TELEGRAF.format(port=mqtt.port, directory=files))
        messages = list(json_messages(devices, arguments.readings, arguments.batch))
        with subprocess.Popen(["telegraf", "--config", str(config)], stderr=subprocess.DEVNULL) as process:
            time.sleep(2)  # it says nothing when it has subscribed; its session is persistent
            meter, began_s = Meter({"broker": mqtt.pid, "telegraf": process.pid}), time.monotonic()
            publish(mqtt.port, messages, arguments.window)
            ended_s = quiet(lambda: usage(process.pid).cpu_s)
            costs, closing_s = meter.stop(), time.monotonic()
            process.send_signal(signal.SIGTERM)
            process.wait(TIMEOUT_S)
            seconds = ended_s - began_s + time.monotonic() - closing_s
        wrong = ds.dataset(files).count_rows() != arguments.readings
    each = {part: cost.cpu_s / arguments.readings * 1e6 for part, cost in costs.items()}
    return {"rate": arguments.readings / seconds, "wrong": wrong, **each}


def quiet(cpu_s: Callable[[], float]) -> float:
    """When a process stopped to work, seen a second later."""
    worked_s, last = time.monotonic(), cpu_s()
    while time.monotonic() < worked_s + 1:
        time.sleep(0.02)
        if (now := cpu_s()) > last + 0.01:
            worked_s, last = time.monotonic(), now
    return worked_s


def main() -> int:
    """Parse the command line, measure in turns, print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--devices", type=int, nargs="+", default=[100, 1000, 10_000, 100_000])
    parser.add_argument("--readings", type=int, default=100_000)
    parser.add_argument("--batch", type=int, default=1, help="readings a message")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--window", type=int, default=1000)
    parser.add_argument("--kinds", nargs="+", default=["JSON", "agents", "Telegraf"])
    parser.add_argument("--quick", action="store_true", help="a second's worth, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.devices, arguments.readings, arguments.runs = [50], 500, 1
    kinds = [kind for kind in arguments.kinds if kind != "Telegraf" or shutil.which("telegraf")]
    found: dict[tuple[int, str], list[dict[str, Any]]] = {}
    for _ in range(arguments.runs):
        for devices in arguments.devices:
            for kind in kinds:
                one = telegraf(devices, arguments) if kind == "Telegraf" else run(kind, devices, arguments)
                found.setdefault((devices, kind), []).append(one)
    print(row("devices", "sent as", "readings/s", "CPU us a reading", "of which"))
    print(row(*["---"] * 5))
    for (devices, kind), runs in found.items():
        parts = {part: median(one[part] for one in runs) for part in runs[0] if part not in ("rate", "wrong")}
        listed = ", ".join(f"{part} {us:.1f}" for part, us in parts.items())
        print(row(devices, kind, median(one["rate"] for one in runs), sum(parts.values()), listed))
    if any(one["wrong"] for runs in found.values() for one in runs):
        print("WRONG: readings are missing or there twice")
        return 1
    print(f"\n{arguments.readings:,} readings a run; each is there once")
    return 0


if __name__ == "__main__":
    sys.exit(main())
