"""Measure the mapping process on single-reading JSON messages from many third-party devices.

    python benchmarks/mapping.py                       # Mosquitto where installed, else the embedded broker
    python benchmarks/mapping.py --broker embedded --messages 20000 --devices 100
    python benchmarks/mapping.py --gmqtt DIRECTORY     # where `pip install --target DIRECTORY gmqtt` put it
    python benchmarks/mapping.py --decoding-only --release COMMIT

The baseline copies each message into one Kafka record (support/bare_mapping.py), using paho and, with `--gmqtt`, gmqtt.
The output shows medians of messages per second until all are durable and acknowledged, CPU microseconds per message for
each process and peak memory. A second table has the CPU time of decoding alone, also for messages with texts and nested
objects, such as Zigbee2MQTT's and Tasmota's (support/json_decoding.py).

The exit status is 1 unless Kafka holds each published value exactly once. At most `--window` publishes are in flight,
and a run times out after 120 s.
"""

import argparse
import json
import os
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.log_beside_kafka import Confluent, made_topic
from benchmarks.mqtt_broker import Client, packet, text
from benchmarks.support.measure import Meter, median, row
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import decode_columns
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.jobs.arrow_columns import build_arrow_table, build_batch
from stream_jobs.kafka.client import LogClient
from tests.support.processes import ROOT, Product, edgewater
from tests.support.required import mosquitto_binary
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.released_wheels import unpacked_release
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt
from tests.support.wait import until

CONFIG = '[[mappings]]\nname = "bench"\ntopic = "plant/+/state"\ndevice = "{1}"\ntime = "at"\n'
PARTITIONS = 4
TIMEOUT_S = 120.0
DECODED_MESSAGES_MAX = 3000
"""Short turns see the same load on the machine."""


def payload_of(number: int) -> bytes:
    """One reading that says which it is."""
    return b'{"at":1790000000000,"temperature":%d.5}' % number


def publish(port: int, root: str, numbers: range, devices: int, window: int) -> None:
    """Publish with QoS 1, `window` at once, and wait for all acknowledgements."""
    client = Client(port, f"bench-{root}")
    room = threading.Semaphore(window)
    left = threading.Event()

    def acknowledged() -> None:
        for _ in numbers:
            client.read()
            room.release()
        left.set()

    threading.Thread(target=acknowledged, daemon=True).start()
    topics = [text(f"{root}/device-{number}/state") for number in range(devices)]
    for number in numbers:
        room.acquire()
        body = topics[number % devices] + struct.pack("!H", number % 65535 + 1) + payload_of(number)
        client.socket.sendall(packet(0x32, body))
    left.wait(TIMEOUT_S)
    client.socket.close()


def measure_decoding(source: Path, messages: int, devices: int) -> dict[str, float]:
    """Return the CPU microseconds in which the packages in `source` decode each kind of message."""
    script = Path(__file__).parent / "support" / "json_decoding.py"
    command = [sys.executable, "-P", str(script), str(messages), str(devices)]
    output = subprocess.check_output(command, env={**os.environ, "PYTHONPATH": str(source)})
    return json.loads(output)


def report_decoding(arguments: argparse.Namespace) -> None:
    """Print the medians of decoding alone. This code and the release take turns."""
    messages = min(arguments.messages, DECODED_MESSAGES_MAX)
    own_runs = []
    release_runs = []
    for _ in range(arguments.runs):
        own_runs.append(measure_decoding(ROOT, messages, arguments.devices))
        if arguments.release:
            release_runs.append(measure_decoding(unpacked_release(arguments.release), messages, arguments.devices))

    titles = ["decoding alone", "CPU us"]
    if release_runs:
        titles += [f"{arguments.release}, CPU us", "ratio"]
    print(row(*titles))
    print(row(*["---"] * len(titles)))

    for kind in own_runs[0]:
        cells = [median(run[kind] for run in own_runs)]
        if release_runs:
            ratios = [own[kind] / released[kind] for own, released in zip(own_runs, release_runs, strict=True)]
            cells += [median(run[kind] for run in release_runs), median(ratios)]
        print(row(kind, *cells))


def read_accepted_batches(servers: str) -> Iterator[tuple[Any, Any]]:
    """Yield the header and the body of each record of the log that deduplication accepts."""
    with closing(LogClient(servers, client_id="bench-check")) as client:
        tables = client.tables()
        assert tables is not None
        for partition in range(PARTITIONS):
            dedup = PartitionDedup(partition, tables[0].partitions)
            for record in client.read(LOG_BATCHES, partition, *client.offsets(LOG_BATCHES, partition)):
                header, body = try_decode_header(record.value)
                verdict = dedup.apply(record.offset, record.append_time_ms, header)
                if verdict.outcome is Outcome.ACCEPTED and header is not None:
                    yield header, body


def landed_numbers(servers: str) -> Counter[float]:
    """Return how often each value is in the accepted batches."""
    counts: Counter[float] = Counter()
    for header, body in read_accepted_batches(servers):
        batch = build_batch(header, decode_columns(header, body), 1)
        types = {column.name: column.type for column in batch.columns}
        counts.update(build_arrow_table([batch], types).column("value").to_pylist())
    return counts


def mapping_run(process: Product, port: int, pids: dict[str, int], numbers: range, arguments: Any) -> dict[str, Any]:
    """One run through the mapping process."""

    def status() -> dict[str, Any]:
        return process.status() or {}

    durable = status()["durable_rows"] + len(numbers)
    meter = Meter({"process": process.pid, **pids})
    start = time.monotonic()
    publish(port, "plant", numbers, arguments.devices, arguments.window)
    published_s = time.monotonic() - start

    def finished() -> bool:
        found = status()
        return found["durable_rows"] >= durable and not found["mappings"][0]["unacknowledged"]

    until(finished, TIMEOUT_S, "all rows durable", poll_s=0.002)
    return {"seconds": time.monotonic() - start, "published_s": published_s, "costs": meter.stop()}


def bare_run(
    kind: str, port: int, pids: dict[str, int], servers: str, numbers: range, arguments: Any
) -> dict[str, Any]:
    """One run of an alternative; `problem` when its topic has not each message once."""
    with made_topic(servers) as topic:
        script = Path(__file__).parent / "support" / "bare_mapping.py"
        command = [sys.executable, str(script), kind, str(port), servers, topic, str(len(numbers))]
        places = os.pathsep.join(filter(None, [arguments.gmqtt, os.environ.get("PYTHONPATH", "")]))
        environment = {**os.environ, "PYTHONPATH": places}
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
        ) as process:
            try:
                assert process.stdout is not None
                if process.stdout.readline() != "ready\n":
                    raise SystemExit(f"{kind} did not start")
                meter = Meter({"process": process.pid, **pids})
                start = time.monotonic()
                publish(port, kind, numbers, arguments.devices, arguments.window)
                process.stdout.readline()
                found = {"seconds": time.monotonic() - start, "costs": meter.stop()}
                process.communicate("end\n", timeout=20)
            finally:
                process.kill()
        records = Confluent(servers, topic).read(len(numbers))
    right = sorted(records) == sorted(payload_of(number) for number in numbers)
    return found | {"problem": "" if right else f"{kind}: {len(records)} records, not each of {len(numbers)} once"}


@contextmanager
def running(folder: Path, kind: str, in_flight_max: int) -> Iterator[tuple[Any, EmbeddedLog, Product]]:
    """(broker, log, mapping process), ready."""
    config = folder / "edgewater.toml"
    run_dir = folder / "run"
    config.write_text(CONFIG)
    broker: EmbeddedMqtt | Mosquitto
    if kind == "embedded":
        broker = EmbeddedMqtt(run_dir)
    else:
        broker = Mosquitto(folder / "mosquitto", in_flight_max=in_flight_max, queue_messages_max=1_000_000)
    with broker, EmbeddedLog(folder / "log", run_dir) as log:
        command = edgewater(
            "mapping", "run", "--config", config, "--mqtt", broker.url,
            "--bootstrap-servers", log.bootstrap_servers, "--run-dir", run_dir,
        )  # fmt: skip
        with Product(run_dir, "mapping", command, end_timeout_s=60) as process:
            until(lambda: (process.status() or {}).get("ready"), 40, "mapping ready")
            yield broker, log, process


def report(found: dict[str, list[dict[str, Any]]], messages: int) -> None:
    """Markdown."""
    print(row("messages/s durable and acknowledged", "ratio", "process us", "broker us", "log us", "peak MB"))
    print(row(*["---"] * 6))
    rates = {name: median(messages / run["seconds"] for run in runs) for name, runs in found.items()}
    for name, runs in found.items():
        each = [
            median(run["costs"][part].cpu_s / messages * 1e6 for run in runs) for part in ("process", "broker", "log")
        ]
        peak = max(run["costs"]["process"].peak_mb for run in runs)
        print(row(f"{name}: {rates[name]:,.0f}", rates["mapping"] / rates[name], *each, peak))


def main() -> int:
    """Parse the command line, start everything, print the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--broker", choices=["embedded", "mosquitto"])
    parser.add_argument("--messages", type=int, default=50_000)
    parser.add_argument("--devices", type=int, default=100)
    parser.add_argument("--window", type=int, default=500)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--broker-in-flight-max", type=int, default=10_000, help="Mosquitto's max_inflight_messages")
    parser.add_argument("--gmqtt", default="", metavar="DIRECTORY", help="where gmqtt is installed: measure it too")
    parser.add_argument("--release", metavar="COMMIT", help="also measure the decoding of this release")
    parser.add_argument("--decoding-only", action="store_true", help="start no services")
    parser.add_argument("--quick", action="store_true", help="a second's worth, embedded, to see that it works")
    arguments = parser.parse_args()
    kind = arguments.broker or ("mosquitto" if mosquitto_binary() else "embedded")
    if arguments.quick:
        arguments.messages = 500
        arguments.runs = 1
        kind = "embedded"
    if arguments.decoding_only:
        report_decoding(arguments)
        return 0

    found: dict[str, list[dict[str, Any]]] = {"mapping": []}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with running(folder, kind, arguments.broker_in_flight_max) as (broker, log, process):
            pids = {"broker": broker.pid, "log": log.pid}
            servers = log.bootstrap_servers
            for number in range(arguments.runs):
                numbers = range(number * arguments.messages, (number + 1) * arguments.messages)
                found["mapping"].append(mapping_run(process, broker.port, pids, numbers, arguments))
                for other in ("paho", "gmqtt") if arguments.gmqtt else ("paho",):
                    title = f"{other} and confluent-kafka, no rows"
                    found.setdefault(title, []).append(bare_run(other, broker.port, pids, servers, numbers, arguments))
            status = process.status() or {}
            landed = landed_numbers(servers)
    expected = {number + 0.5: 1 for number in range(arguments.runs * arguments.messages)}
    problems = [run["problem"] for runs in found.values() for run in runs if run.get("problem")]
    if landed != expected:
        problems.append(f"{len(expected)} values were published; the log has {len(landed)}, {landed.total()} in all")
    print(f"{kind} broker, {arguments.messages} messages of {arguments.devices} devices, {arguments.runs} runs\n")
    report(found, arguments.messages)
    published = median(arguments.messages / run["published_s"] for run in found["mapping"])
    print()
    report_decoding(arguments)
    print(f"\npublished at {published:,.0f}/s")
    print(
        f"rows a batch {status['durable_rows'] / status['durable_batches']:.1f}; dead letters {status['dead_letters']}"
    )
    print("WRONG: " + "; ".join(problems) if problems else "each value published is in the log exactly once")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
