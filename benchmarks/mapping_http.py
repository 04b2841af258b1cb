"""Measure the mapping process on the same payloads over HTTP and over MQTT.

    python benchmarks/mapping_http.py
    python benchmarks/mapping_http.py --quick

The payloads are line protocol with 1 to 5,000 lines, and JSON with one reading. A line has one field of a known
series, unless the case says otherwise. MQTT goes through Mosquitto where that is installed, with a window of 10,000
messages. The output shows medians of rows per second until all are durable, and of the CPU time per row in the mapping
process, the broker and the log together.

The exit status is 1 unless the log holds each value exactly once. A run times out after 120 s.
"""

from __future__ import annotations

import argparse
import selectors
import socket
import struct
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.mapping import TIMEOUT_S, landed_numbers
from benchmarks.mqtt_broker import Client, packet, text
from benchmarks.support.measure import Meter, median, row
from tests.support.processes import Product, edgewater
from tests.support.required import mosquitto_binary
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt
from tests.support.wait import until

DEVICES = 100
MAPPING_KEYS = {
    "influx": 'format = "influx"\ndevice = "{field:tags.host}"',
    "json": 'device = "{1}"\ntime = "at"',
}


class Case(NamedTuple):
    title: str
    format: str
    rows_per_payload: int
    payloads: int
    in_flight: int
    fields: int = 1
    has_new_series: bool = False


class Result(NamedTuple):
    rows_per_s: float
    cpu_us_per_row: float


CASES = (
    Case("5,000 lines", "influx", 5000, 20, 16),
    Case("1,000 lines", "influx", 1000, 100, 32),
    Case("100 lines", "influx", 100, 1000, 200),
    Case("1 line", "influx", 1, 5000, 200),
    Case("500 lines of 10 fields", "influx", 5000, 20, 16, fields=10),
    Case("1,000 lines of new series", "influx", 1000, 20, 16, has_new_series=True),
    Case("JSON with one reading", "json", 1, 5000, 200),
)


def make_token(payload_format: str) -> str:
    return f"token-of-the-benchmark-{payload_format}"


def write_config(folder: Path) -> Path:
    tables = []
    for name, keys in MAPPING_KEYS.items():
        (folder / name).write_text(make_token(name))
        tables.append(f'[[mappings]]\nname = "mqtt-{name}"\ntopic = "{name}/+"\n{keys}\n')
        tables.append(f'[[mappings]]\nname = "http-{name}"\nhttp_token = "file:{folder / name}"\n{keys}\n')
    (folder / "edgewater.toml").write_text("".join(tables))
    return folder / "edgewater.toml"


def make_line(case: Case, first: int) -> bytes:
    room = b"%d" % first if case.has_new_series else b"lab"
    fields = b",".join(b"temperature%d=%d" % (index, first + index) for index in range(case.fields))
    return b"air,host=device-%d,room=%b %b %d" % (first % DEVICES, room, fields, 1_790_000_000_000_000_000 + first)


def make_messages(case: Case, first: int) -> Iterator[tuple[str, bytes]]:
    """Yield topics and payloads, whose values count up from `first`."""
    for start in range(first, first + case.payloads * case.rows_per_payload, case.rows_per_payload):
        if case.format == "json":
            yield f"json/device-{start % DEVICES}", b'{"at":1790000000000,"temperature":%d}' % start
        else:
            values = range(start, start + case.rows_per_payload, case.fields)
            yield "influx/all", b"\n".join(make_line(case, value) for value in values)


def encode_request(case: Case, topic: str, payload: bytes) -> bytes:
    head = f"POST /{topic} HTTP/1.1\r\nHost: x\r\nAuthorization: Token {make_token(case.format)}\r\n"
    return f"{head}Content-Length: {len(payload)}\r\n\r\n".encode() + payload


def send_over_http(port: int, requests: list[bytes], in_flight: int) -> None:
    """Send the requests over `in_flight` connections, each of which waits for its answer."""
    remaining = iter(requests)
    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for _, request in zip(range(in_flight), remaining, strict=False):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT_S))
            selector.register(connection, selectors.EVENT_READ, connection)
            connection.sendall(request)
        while selector.get_map():
            events = selector.select(TIMEOUT_S)
            if not events:
                raise SystemExit("no request was answered")
            for key, _ in events:
                if not (answer := key.data.recv(4096)).startswith(b"HTTP/1.1 204"):
                    raise SystemExit(f"a request was answered with {answer!r}")
                if next_request := next(remaining, None):
                    key.data.sendall(next_request)
                else:
                    selector.unregister(key.data)


def send_over_mqtt(port: int, packets: list[bytes], in_flight: int) -> None:
    """Publish with QoS 1. The broker acknowledges at once, so it may queue any number for the mapping."""
    client = Client(port, "bench")
    for number, publish in enumerate(packets):
        if number >= in_flight:
            client.read()
        client.socket.sendall(publish)
    for _ in packets[:in_flight]:
        client.read()
    client.socket.close()


def measure(case: Case, transport: str, first: int, process: Product, port: int, pids: dict[str, int]) -> Result:
    """Send the payloads of one run. `first` rows have been sent before."""
    messages = make_messages(case, first)
    if transport == "HTTP":
        send = send_over_http
        encoded = [encode_request(case, topic, payload) for topic, payload in messages]
    else:
        send = send_over_mqtt
        encoded = [
            packet(0x32, text(topic) + struct.pack("!H", number) + payload)
            for number, (topic, payload) in enumerate(messages, 1)
        ]
    rows = case.payloads * case.rows_per_payload

    def is_durable() -> bool:
        return (process.status() or {}).get("durable_rows") == first + rows

    meter = Meter(pids)
    start_s = time.monotonic()
    send(port, encoded, case.in_flight)
    # The status file is up to half a second late. Both transports are timed by it, so that neither has an advantage.
    until(is_durable, TIMEOUT_S, "all rows durable", poll_s=0.01)
    seconds = time.monotonic() - start_s
    return Result(rows / seconds, sum(cost.cpu_s for cost in meter.stop().values()) / rows * 1e6)


def report(case: Case, http: list[Result], mqtt: list[Result]) -> None:
    http_rate, http_cpu_us = map(median, zip(*http, strict=True))
    mqtt_rate, mqtt_cpu_us = map(median, zip(*mqtt, strict=True))
    print(row(case.title, f"{http_rate:,.0f}", f"{mqtt_rate:,.0f}", http_rate / mqtt_rate, http_cpu_us, mqtt_cpu_us))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--quick", action="store_true", help="a twentieth, once, to see that it works")
    arguments = parser.parse_args()
    cases = [case._replace(payloads=case.payloads // 20) for case in CASES] if arguments.quick else CASES
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        run_dir = folder / "run"
        if mosquitto_binary():
            broker = stack.enter_context(Mosquitto(folder / "broker", in_flight_max=10_000, queue_messages_max=100_000))
        else:
            broker = stack.enter_context(EmbeddedMqtt(run_dir))
        log = stack.enter_context(EmbeddedLog(folder / "log", run_dir))
        command = edgewater(
            "mapping", "run", "--config", write_config(folder), "--mqtt", broker.url, "--http-port", "0",
            "--bootstrap-servers", log.bootstrap_servers, "--run-dir", run_dir,
        )  # fmt: skip
        process = stack.enter_context(Product(run_dir, "mapping", command))
        until(lambda: (process.status() or {}).get("ready"), what="the mapping")
        ports = {"HTTP": int(process.ready()["http"]["url"].rpartition(":")[2]), "MQTT": broker.port}
        pids = {"mapping": process.pid, "broker": broker.pid, "log": log.pid}
        print(row("payload", "HTTP rows/s", "MQTT rows/s", "ratio", "HTTP CPU us a row", "MQTT CPU us a row"))
        print(row(*["---"] * 6))
        sent = 0
        for case in cases:
            results: dict[str, list[Result]] = {"HTTP": [], "MQTT": []}
            for _ in range(1 if arguments.quick else arguments.runs):
                for transport, port in ports.items():
                    results[transport].append(measure(case, transport, sent, process, port, pids))
                    sent += case.payloads * case.rows_per_payload
            report(case, results["HTTP"], results["MQTT"])
        is_right = landed_numbers(log.bootstrap_servers) == Counter(range(sent))
    print("each value is in the log exactly once" if is_right else "WRONG: the log does not have each value once")
    return 0 if is_right else 1


if __name__ == "__main__":
    sys.exit(main())
