"""Measure the embedded broker's CPU time for a message and its memory for a device, with TLS and in plain text.

    python benchmarks/mqtt_broker.py --mosquitto --release COMMIT
    python benchmarks/mqtt_broker.py messages --sizes 200 --windows 1
    python benchmarks/mqtt_broker.py devices --devices 10000

messages: one publisher sends a window of messages with QoS 1, and waits until one subscriber has them all. The brokers
take turns, and the output has the medians of their runs.

journal: the same in plain text, for a topic that a mapping wants and for one with an ordinary subscriber.

devices: each device connects and subscribes. Then all send a backlog at once, and each downloads as much. The output
has the growth of the broker's anonymous memory, divided by the number of devices.

With TLS, clients have certificates and the access rules apply. The clients speak MQTT 3.1.1 over raw sockets to keep
their own cost low. The benchmark fails if a message is lost.
"""

import argparse
import itertools
import os
import re
import resource
import secrets
import socket
import ssl
import statistics
import struct
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import row, usage
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules
from stream_jobs.ingest.mappings.stack_journal import JOURNAL_FOLDER, JournalAccess
from tests.support.data.certificates import Authority
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.released import released_environment, released_program
from tests.support.services.servers import EmbeddedMqtt

HOST = "127.0.0.1"
BRIDGE = "service:bridge"
BATCH_TOPIC_PREFIX = "edgewater/batch/17/"
ACK_TOPIC_PREFIX = "edgewater/ack/"
TRANSPORTS = ("TLS", "plain")
BACKLOG_MESSAGES = 4
BACKLOG_MESSAGE_BYTES = 128_000
SETTLE_S = 3.0
"""How long a broker has to release its memory after the backlog."""


def remaining_length(length: int) -> bytes:
    """MQTT's variable length: seven bits a byte."""
    encoded = bytearray()
    while True:
        encoded.append((length & 0x7F) | (0x80 if length > 0x7F else 0))
        length >>= 7
        if not length:
            return bytes(encoded)


def text(value: str) -> bytes:
    """An MQTT string."""
    return struct.pack("!H", len(value)) + value.encode()


def packet(first: int, body: bytes) -> bytes:
    """Fixed header and body."""
    return bytes([first]) + remaining_length(len(body)) + body


class Client:
    """A connected MQTT 3.1.1 client. With `journal_key` it is a mapping, which speaks MQTT 5 and only receives."""

    def __init__(self, port: int, name: str, tls: ssl.SSLContext | None = None, journal_key: str = "") -> None:
        self.socket = socket.create_connection((HOST, port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=HOST)
        self.reader = self.socket.makefile("rb", 1 << 18)

        keep_alive = struct.pack("!H", 3600)
        if journal_key:
            body = bytes([5, 0xC0]) + keep_alive + b"\0" + text(name) + text(name) + text(journal_key)
        else:
            body = bytes([4, 0x02]) + keep_alive + text(name)
        self.socket.sendall(packet(0x10, text("MQTT") + body))
        self.read()

    def read(self) -> tuple[int, bytes]:
        """First byte and body of the next packet."""
        first = self.reader.read(1)
        if not first:
            raise ConnectionError("the broker closed the connection")
        length = 0
        shift = 0
        while True:
            byte = self.reader.read(1)[0]
            length |= (byte & 0x7F) << shift
            shift += 7
            if not byte & 0x80:
                return first[0], self.reader.read(length)

    def subscribe(self, topic_filter: str) -> None:
        """Subscribe with QoS 1."""
        self.socket.sendall(packet(0x82, b"\x00\x01" + text(topic_filter) + b"\x01"))
        self.read()

    def receive(self, count: int) -> None:
        """Read `count` messages, and then acknowledge them."""
        acknowledgements = bytearray()
        for _ in range(count):
            _, body = self.read()
            at = 2 + struct.unpack_from("!H", body)[0]
            acknowledgements += b"\x40\x02" + body[at : at + 2]
        self.socket.sendall(acknowledgements)

    def publish(self, topic: str, payload: bytes, count: int) -> None:
        """Send `count` messages with QoS 1, without waiting for acknowledgements."""
        bodies = (text(topic) + struct.pack("!H", number + 1) + payload for number in range(count))
        # With separate writes, the scheduler would decide how many messages the broker gets with each read.
        self.socket.sendall(b"".join(packet(0x32, body) for body in bodies))

    def wait_acknowledged(self, count: int) -> None:
        """Read `count` acknowledgements."""
        for _ in range(count):
            self.read()

    def close(self) -> None:
        """Disconnect."""
        self.socket.sendall(packet(0xE0, b""))
        self.reader.close()
        self.socket.close()


@dataclass(frozen=True)
class Broker:
    """A running broker. It has an authority if it speaks TLS."""

    server: EmbeddedMqtt | Mosquitto
    folder: Path
    authority: Authority | None

    def connect(self, name: str) -> closing[Client]:
        """Connect a client, which with TLS has a certificate for `name`."""
        tls = None
        if self.authority:
            identity = self.authority.identity(self.folder / "client", name)
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.load_verify_locations(identity / "authorities.pem")
            tls.load_cert_chain(identity / "certificate.pem", identity / "key.pem")
        client_id = "edgewater-bridge" if name == BRIDGE else name  # Without TLS, the id gets it backpressure.
        return closing(Client(self.server.port, client_id, tls))

    def read_memory_kb(self) -> float:
        """Return the resident anonymous memory, which unlike PSS does not depend on other processes."""
        (kib,) = re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{self.server.pid}/status").read_text())
        return int(kib) * 1.024


@contextmanager
def start_broker(name: str, transport: str) -> Iterator[Broker]:
    """Run "embedded", "Mosquitto", or the embedded broker of the commit `name`."""
    with tempfile.TemporaryDirectory() as directory:
        folder = Path(directory)
        authority = Authority() if transport == "TLS" else None
        identity = ""
        if authority:
            identity = str(authority.identity(folder / "identity", "service:mqtt"))
            Path(identity, "acl").write_text(AccessControlList(build_rules()).render_acl_file())

        server: EmbeddedMqtt | Mosquitto
        if name == "Mosquitto":
            # With a smaller queue, it would drop a part of the backlog.
            server = Mosquitto(folder, identity=identity, connections_max=60_000, queue_bytes_max=1 << 30)
        else:
            server = EmbeddedMqtt(folder, "--identity", identity, "--connections-max", "60000")
            server.process.forked = False
            if name != "embedded":
                server.process.environment |= released_environment(released_program(name))
        with server:
            yield Broker(server, folder, authority)


@dataclass(frozen=True)
class Route:
    """A publisher and a subscriber of one topic."""

    broker: Broker
    topic: str
    publisher: Client
    subscriber: Client

    def measure(self, size: int, window: int, seconds: float) -> tuple[float, float]:
        """Return the broker's CPU microseconds for a message, and the messages per second."""
        payload = os.urandom(size)
        count = 0
        cpu_before_s = usage(self.broker.server.pid).cpu_s
        started_s = time.monotonic()

        while (elapsed_s := time.monotonic() - started_s) < seconds:
            self.publisher.publish(self.topic, payload, window)
            self.subscriber.receive(window)
            self.publisher.wait_acknowledged(window)
            count += window

        cpu_s = usage(self.broker.server.pid).cpu_s - cpu_before_s
        return cpu_s / count * 1e6, count / elapsed_s


@contextmanager
def open_batch_route(name: str, transport: str) -> Iterator[Route]:
    """Start a broker, and connect a device and a bridge to it."""
    with start_broker(name, transport) as broker, broker.connect("pump") as device, broker.connect(BRIDGE) as bridge:
        bridge.subscribe(BATCH_TOPIC_PREFIX + "+")
        yield Route(broker, BATCH_TOPIC_PREFIX + "pump", device, bridge)


@contextmanager
def open_sensor_routes() -> Iterator[dict[str, Route]]:
    """Start a broker with a journal, as `up` does. Connect a sensor, a mapping, and a subscriber of another topic."""
    with tempfile.TemporaryDirectory() as directory:
        folder = Path(directory)
        settings = folder / "edgewater.toml"
        settings.write_text('[[mappings]]\nname = "plant"\ntopic = "plant/+"\ndevice = "{1}"\n')
        access = JournalAccess(folder / JOURNAL_FOLDER, secrets.token_hex())
        server = EmbeddedMqtt(folder, "--config", str(settings))
        server.process.environment |= access.to_environment()
        broker = Broker(server, folder, None)

        with (
            server,
            broker.connect("pump") as sensor,
            broker.connect("panel") as subscriber,
            closing(Client(server.port, "plant", None, access.key)) as mapping,
        ):
            subscriber.subscribe("other/+")
            yield {
                "mapped": Route(broker, "plant/pump", sensor, mapping),
                "not mapped": Route(broker, "other/pump", sensor, subscriber),
            }


def compare_routes(title: str, routes: dict[str, Route], arguments: argparse.Namespace) -> None:
    """Print a table of the routes' costs, with the ratio of the first route's CPU time to that of each."""
    print(row(title, "bytes", "window", "CPU µs a message", "first / this", "messages/s"))
    for size, window in itertools.product(arguments.sizes, arguments.windows):
        runs: dict[str, list[tuple[float, float]]] = {name: [] for name in routes}
        for _, name in itertools.product(range(arguments.runs), routes):
            runs[name].append(routes[name].measure(size, window, arguments.seconds))

        first_cpu_us = statistics.median(cpu_us for cpu_us, _ in next(iter(runs.values())))
        for name, results in runs.items():
            cpu_us, rate = (statistics.median(column) for column in zip(*results, strict=True))
            print(row(name, size, window, cpu_us, first_cpu_us / cpu_us if cpu_us else "-", rate), flush=True)


def exchange_backlog(bridge: Client, devices: dict[str, Client]) -> None:
    """Let all devices send their backlog at once, and then send as much to each of them."""

    def receive_backlogs() -> None:
        for _ in devices:
            bridge.receive(BACKLOG_MESSAGES)

    payload = os.urandom(BACKLOG_MESSAGE_BYTES)
    with ThreadPoolExecutor(1) as executor:
        receiving = executor.submit(receive_backlogs)
        for name, device in devices.items():
            device.publish(BATCH_TOPIC_PREFIX + name, payload, BACKLOG_MESSAGES)
        receiving.result()

    for name, device in devices.items():
        device.wait_acknowledged(BACKLOG_MESSAGES)
        bridge.publish(ACK_TOPIC_PREFIX + name, payload, BACKLOG_MESSAGES)
        device.receive(BACKLOG_MESSAGES)
        bridge.wait_acknowledged(BACKLOG_MESSAGES)


def measure_devices(name: str, transport: str, count: int) -> tuple[float, float, float]:
    """Return the kB for a connected device, the same after a backlog, and the broker's peak in MB."""
    with start_broker(name, transport) as broker, broker.connect(BRIDGE) as bridge, ExitStack() as connections:
        bridge.subscribe(BATCH_TOPIC_PREFIX + "+")
        empty_kb = broker.read_memory_kb()

        devices = {}
        for number in range(count):
            device = f"pump-{number}"
            devices[device] = connections.enter_context(broker.connect(device))
            devices[device].subscribe(ACK_TOPIC_PREFIX + device)
        connected_kb = broker.read_memory_kb() - empty_kb

        exchange_backlog(bridge, devices)
        time.sleep(SETTLE_S)
        after_backlog_kb = broker.read_memory_kb() - empty_kb
        return connected_kb / count, after_backlog_kb / count, usage(broker.server.pid).peak_mb


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", nargs="?", choices=["all", "messages", "journal", "devices"], default="all")
    parser.add_argument("--release", metavar="COMMIT", help="also measure the broker of this release")
    parser.add_argument("--mosquitto", action="store_true", help="also measure Mosquitto")
    parser.add_argument("--sizes", type=int, nargs="+", default=[200, 8_000, 64_000])
    parser.add_argument("--windows", type=int, nargs="+", default=[1, 50])
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--devices", type=int, default=1000)
    return parser.parse_args()


def main() -> int:
    """Print the table of each part."""
    arguments = parse_arguments()
    names = ["embedded"]
    if arguments.release:
        names.append(arguments.release)
    if arguments.mosquitto:
        names.append("Mosquitto")
    _, open_files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files_max, open_files_max))

    if arguments.part in ("all", "messages"):
        for transport in TRANSPORTS:
            with ExitStack() as stack:
                routes = {name: stack.enter_context(open_batch_route(name, transport)) for name in names}
                compare_routes(transport, routes, arguments)

    if arguments.part in ("all", "journal"):
        with open_sensor_routes() as routes:
            compare_routes("journal", routes, arguments)

    if arguments.part in ("all", "devices"):
        print(row("broker", "transport", "kB a device", "after a backlog", "peak MB"))
        for transport, name in itertools.product(TRANSPORTS, names):
            print(row(name, transport, *measure_devices(name, transport, arguments.devices)), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
