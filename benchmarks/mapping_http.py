"""Measure the mapping process on the same payloads over HTTP and over MQTT, beside Telegraf.

    python benchmarks/mapping_http.py [--runs 3] [--telegraf PATH]
    python benchmarks/mapping_http.py --release COMMIT [--runs 3]
    python benchmarks/mapping_http.py --quick

The payloads are line protocol with 1 to 5,000 lines, and JSON with one reading. A line has one field of a known
series, unless the case says otherwise. MQTT goes through Mosquitto where that is installed, with a window of 10,000
messages. The output shows medians of rows per second, and of the CPU time per row in the mapping process, the broker
and the log together. Telegraf gets the same line protocol over HTTP. It needs the plugins influxdb_v2_listener and
file, and is left out if it is not installed.

A run over HTTP ends with the last response, which follows the log's sync. One over MQTT ends at the append time of the
log's last record, and Telegraf's with the last write to its file. The last rows of those two may wait for a flush, so
both programs flush every 0.1 s.

`--release` instead compares the CPU time of a request with one line beside that of an earlier release. Each version has
its own broker and log, and they take turns. The ratio is the median of the pairs.

The exit status is 1 unless both programs store each value exactly once. A run times out after 120 s.
"""

import argparse
import selectors
import shutil
import socket
import struct
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.mapping import PARTITIONS, TIMEOUT_S, landed_numbers
from benchmarks.mqtt_broker import Client, packet, text
from benchmarks.support.measure import Meter, median, row
from benchmarks.support.telegraf_listener import TelegrafListener
from edgewater.protocol.topics import LOG_BATCHES
from stream_jobs.kafka.client import LogClient
from tests.support.processes import ROOT, Product, edgewater
from tests.support.required import mosquitto_binary
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.released_wheels import unpacked_release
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

    @property
    def rows(self) -> int:
        return self.payloads * self.rows_per_payload


class Result(NamedTuple):
    rows_per_s: float
    cpu_us_per_row: float


CASES = (
    Case("5,000 lines", "influx", 5000, 80, 16),
    Case("1,000 lines", "influx", 1000, 400, 32),
    Case("100 lines", "influx", 100, 3000, 200),
    Case("1 line", "influx", 1, 10_000, 200),
    Case("500 lines of 10 fields", "influx", 5000, 100, 16, fields=10),
    Case("1,000 lines of new series", "influx", 1000, 30, 16, has_new_series=True),
    Case("JSON with one reading", "json", 1, 10_000, 200),
)
RELEASE_CASES = (Case("200 senders", "influx", 1, 5000, 200), Case("1 sender", "influx", 1, 200, 1))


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
    for start in range(first, first + case.rows, case.rows_per_payload):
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


class MappingStack:
    """A broker, a log and a mapping process, which run until `cleanup` closes. `sent` counts the rows of all runs."""

    def __init__(self, folder: Path, cleanup: ExitStack, source: Path = ROOT) -> None:
        """`source` has the code of the mapping process."""
        run_dir = folder / "run"
        if mosquitto_binary():
            self._broker = Mosquitto(folder / "broker", in_flight_max=10_000, queue_messages_max=100_000)
        else:
            self._broker = EmbeddedMqtt(run_dir)
        cleanup.enter_context(self._broker)
        log = cleanup.enter_context(EmbeddedLog(folder / "log", run_dir))
        self.servers = log.bootstrap_servers

        command = edgewater(
            "mapping", "run", "--config", write_config(folder), "--mqtt", self._broker.url, "--http-port", "0",
            "--bootstrap-servers", self.servers, "--run-dir", run_dir, "--flush-interval-s", "0.1",
        )  # fmt: skip
        self._process = cleanup.enter_context(
            Product(run_dir, "mapping", command, environment={"PYTHONPATH": str(source)})
        )
        until(lambda: (self._process.status() or {}).get("ready"), what="the mapping")
        self._http_port = int(self._process.ready()["http"]["url"].rpartition(":")[2])
        self._pids = {"mapping": self._process.pid, "broker": self._broker.pid, "log": log.pid}
        self.sent = 0

    def measure_http(self, case: Case) -> Result:
        requests = [encode_request(case, topic, payload) for topic, payload in make_messages(case, self.sent)]
        self.sent += case.rows

        meter = Meter(self._pids)
        start_s = time.monotonic()
        send_over_http(self._http_port, requests, case.in_flight)
        return Result(case.rows / (time.monotonic() - start_s), read_cpu_us(meter) / case.rows)

    def measure_mqtt(self, case: Case) -> Result:
        packets = [
            packet(0x32, text(topic) + struct.pack("!H", number) + payload)
            for number, (topic, payload) in enumerate(make_messages(case, self.sent), 1)
        ]
        self.sent += case.rows

        meter = Meter(self._pids)
        start_s = time.time()
        send_over_mqtt(self._broker.port, packets, case.in_flight)
        until(lambda: (self._process.status() or {}).get("durable_rows") == self.sent, TIMEOUT_S, "all rows durable")
        cpu_us = read_cpu_us(meter)

        # The status file is written on a timer, so it does not tell when the run ended.
        return Result(case.rows / (self._read_last_append_s() - start_s), cpu_us / case.rows)

    def _read_last_append_s(self) -> float:
        last_records = []
        with closing(LogClient(self.servers)) as client:
            for partition in range(PARTITIONS):
                end = client.end(LOG_BATCHES, partition)
                last_records += client.read(LOG_BATCHES, partition, max(0, end - 1), end)
        return max(record.append_time_ms for record in last_records) / 1000


def read_cpu_us(meter: Meter) -> float:
    return sum(cost.cpu_s for cost in meter.stop().values()) * 1e6


def measure_telegraf(case: Case, telegraf: TelegrafListener, first: int) -> Result:
    """Send the payloads of one run. `first` rows have been sent before."""
    requests = [encode_request(case, "api/v2/write", payload) for _, payload in make_messages(case, first)]

    meter = Meter({"telegraf": telegraf.pid})
    start_s = time.time()
    send_over_http(telegraf.port, requests, case.in_flight)
    end_s = telegraf.wait_for_lines((first + case.rows) // case.fields)
    return Result(case.rows / (end_s - start_s), read_cpu_us(meter) / case.rows)


def run_case(case: Case, runs: int, telegraf_program: str | None) -> None:
    """Let HTTP, MQTT and Telegraf take turns, and print the case's row."""
    http, mqtt, peer = [], [], []
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        stack = MappingStack(folder, cleanup)
        telegraf = None
        if telegraf_program and case.format == "influx":
            telegraf = TelegrafListener(telegraf_program, folder, make_token(case.format), case.rows, cleanup)

        for run in range(runs):
            http.append(stack.measure_http(case))
            mqtt.append(stack.measure_mqtt(case))
            if telegraf:
                peer.append(measure_telegraf(case, telegraf, run * case.rows))

        check_values("the log", landed_numbers(stack.servers), stack.sent)
        if telegraf:
            check_values("Telegraf's file", telegraf.count_values(), runs * case.rows)

    rates = [median(result.rows_per_s for result in results) for results in (http, mqtt, peer)]
    costs = [median(result.cpu_us_per_row for result in results) for results in (http, mqtt, peer)]
    print(row(case.title, *rates, rates[0] / rates[2], *costs), flush=True)


def compare_with_release(case: Case, pairs: int, release: str) -> None:
    """Let this code and the release take turns over HTTP, and print the case's row."""
    with ExitStack() as cleanup:
        stacks = []
        for source in (ROOT, unpacked_release(release)):
            folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
            stacks.append(MappingStack(folder, cleanup, source))
            stacks[-1].measure_http(case._replace(payloads=DEVICES))  # A device's first message costs more.

        costs_us: dict[MappingStack, list[float]] = {stack: [] for stack in stacks}
        for pair in range(pairs):
            for stack in reversed(stacks) if pair % 2 else stacks:
                costs_us[stack].append(stack.measure_http(case).cpu_us_per_row)
        for stack in stacks:
            check_values("the log", landed_numbers(stack.servers), stack.sent)

    current_us, released_us = costs_us.values()
    ratios = [current / released for current, released in zip(current_us, released_us, strict=True)]
    spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
    print(row(case.title, median(current_us), median(released_us), f"{median(ratios):.2f}", spread), flush=True)


def check_values(place: str, counts: Counter[float], rows: int) -> None:
    if counts.total() != rows or not all(value in counts for value in range(rows)):
        raise SystemExit(f"WRONG: {place} does not have each value once")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--telegraf", metavar="PATH", default=shutil.which("telegraf"))
    parser.add_argument("--release", metavar="COMMIT", help="compare requests of one line with this release")
    parser.add_argument("--quick", action="store_true", help="a twentieth, once, to see that it works")
    arguments = parser.parse_args()
    cases = list(RELEASE_CASES if arguments.release else CASES)
    runs = arguments.runs
    if arguments.quick:
        cases, runs = [case._replace(payloads=case.payloads // 20) for case in cases], 1

    if arguments.release:
        print(row("one line in each request", "CPU us", arguments.release, "ratio", "range"))
        print(row(*["---"] * 5))
        for case in cases:
            compare_with_release(case, runs, arguments.release)
    else:
        if not arguments.telegraf:
            print("Telegraf is not installed, and is left out")
        print(row("payload", "HTTP, rows/s", "MQTT", "Telegraf", "HTTP / Telegraf", "HTTP, CPU us", "MQTT", "Telegraf"))
        print(row(*["---"] * 8))
        for case in cases:
            run_case(case, runs, arguments.telegraf)
    print("each value is in the log exactly once")


if __name__ == "__main__":
    main()
