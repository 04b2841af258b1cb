"""Exchange messages between Mosquitto's clients, paho, MQTT.js and a Mosquitto bridge.

Each runs with its default settings and with MQTT 5. The extended run checks the same expectations against Mosquitto.
A publisher sends `PAYLOADS` with each QoS to TOPIC/QOS and disconnects. With MQTT 5, it adds a user property.
A subscriber writes each message to a file, as the line `topic|payload|user properties`.
"""

import itertools
import subprocess
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

import paho.mqtt.client as paho
import pytest
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import DEADLINE_S, until

HOST = "127.0.0.1"
VERSIONS = ("default", "5")
PAYLOADS = [f"{number}.5" for number in range(50)]
"""More than the 20 messages that most clients keep in flight."""


@contextmanager
def run_in_background(command: list[str], output: Path) -> Iterator[None]:
    with output.open("wb") as file, subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file) as process:
        try:
            yield
        finally:
            process.kill()


class MosquittoClients:
    def __init__(self, port: int, version: str) -> None:
        requires("mosquitto-clients")
        self.version = version
        self._options = ["-h", HOST, "-p", str(port), *(["-V", "5"] if version == "5" else [])]

    def publish(self, topic: str) -> None:
        properties = ["-D", "publish", "user-property", "unit", "bar"] if self.version == "5" else []
        lines = "".join(f"{payload}\n" for payload in PAYLOADS)
        for qos in "012":
            command = ["mosquitto_pub", *self._options, *properties, "-t", f"{topic}/{qos}", "-q", qos, "-l"]
            subprocess.run(command, input=lines, text=True, timeout=DEADLINE_S, check=True)

    def subscribe(self, topic_filter: str, output: Path) -> AbstractContextManager[None]:
        return run_in_background(["mosquitto_sub", *self._options, "-t", topic_filter, "-F", "%t|%p|%P"], output)


class MqttJs:
    def __init__(self, port: int, version: str) -> None:
        requires("mqtt-js")
        self.version = version
        self._command = ["node", str(Path(__file__).with_name("mqtt_js_client.js")), str(port), version]

    def publish(self, topic: str) -> None:
        subprocess.run([*self._command, "publish", topic, *PAYLOADS], timeout=DEADLINE_S, check=True)

    def subscribe(self, topic_filter: str, output: Path) -> AbstractContextManager[None]:
        return run_in_background([*self._command, "subscribe", topic_filter], output)


class Paho:
    def __init__(self, port: int, version: str) -> None:
        self.version = version
        self._port = port

    def publish(self, topic: str) -> None:
        properties = None
        if self.version == "5":
            properties = Properties(PacketTypes.PUBLISH)
            properties.UserProperty = ("unit", "bar")

        with self._connect() as client:
            results = [
                client.publish(f"{topic}/{qos}", payload, qos, properties=properties)
                for qos, payload in itertools.product(range(3), PAYLOADS)
            ]
            until(lambda: all(result.is_published() for result in results), what="paho's acknowledgements")

    @contextmanager
    def subscribe(self, topic_filter: str, output: Path) -> Iterator[None]:
        def write_message(_client: paho.Client, _data: object, message: paho.MQTTMessage) -> None:
            properties = " ".join(":".join(pair) for pair in getattr(message.properties, "UserProperty", []))
            print(message.topic, message.payload.decode(), properties, sep="|", file=file, flush=True)

        with output.open("w", encoding="utf-8") as file, self._connect() as client:
            client.on_message = write_message
            client.subscribe(topic_filter, qos=1)
            yield

    @contextmanager
    def _connect(self) -> Iterator[paho.Client]:
        options = {"protocol": paho.MQTTv5} if self.version == "5" else {}
        client = paho.Client(CallbackAPIVersion.VERSION2, **options)
        client.connect(HOST, self._port)
        client.loop_start()
        try:
            until(client.is_connected, what="paho's connection")
            yield client
        finally:
            client.disconnect()
            client.loop_stop()


@pytest.fixture(params=["embedded", pytest.param("mosquitto", marks=pytest.mark.extended)])
def broker(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[EmbeddedMqtt | Mosquitto]:
    if request.param == "mosquitto":
        requires("mosquitto")
    server_class = Mosquitto if request.param == "mosquitto" else EmbeddedMqtt
    with server_class(tmp_path / "broker") as server:
        yield server


def publish_marker(port: int, topic: str) -> None:
    """Publish a retained message, whose arrival shows that a subscription is in place and has caught up."""
    with MqttClient(HOST, port, "markers") as client:
        client.publish(topic, b"marker", retain=True)


def wait_for_lines(output: Path, *prefixes: str) -> None:
    for prefix in prefixes:
        until(lambda prefix=prefix: f"{prefix}|" in output.read_text("utf-8"), what=f"{prefix} in {output.name}")


def wait_for_last_messages(output: Path, topics: Iterable[str]) -> None:
    """A marker can overtake messages with another QoS, so it is sent only after these have arrived."""
    wait_for_lines(output, *(f"{topic}|{PAYLOADS[-1]}" for topic in topics))


def assert_received(output: Path, expected: dict[str, list[str]]) -> None:
    """Check the messages of each topic and their order, apart from the markers."""
    messages = defaultdict(list)
    for line in output.read_text("utf-8").splitlines():
        topic, message = line.split("|", 1)
        if message != "marker|":
            messages[topic].append(message)
    assert messages == expected, output.name


def expect_messages(topic: str, *versions: str) -> dict[str, list[str]]:
    """Return what arrives of a publisher's messages after they have passed connections of these versions."""
    properties = "unit:bar" if set(versions) == {"5"} else ""
    return {f"{topic}/{qos}": [f"{payload}|{properties}" for payload in PAYLOADS] for qos in range(3)}


def test_every_client_gets_the_messages_of_every_other_once_and_in_order(
    broker: EmbeddedMqtt | Mosquitto, tmp_path: Path
) -> None:
    clients = {
        f"{kind.__name__}-{version}": kind(broker.port, version)
        for kind, version in itertools.product((MosquittoClients, Paho, MqttJs), VERSIONS)
    }
    publish_marker(broker.port, "plant/start")
    with ExitStack() as subscriptions:
        for name, client in clients.items():
            subscriptions.enter_context(client.subscribe("plant/#", tmp_path / name))
            wait_for_lines(tmp_path / name, "plant/start")

        for name, client in clients.items():
            client.publish(f"plant/{name}")

        for name, subscriber in clients.items():
            expected = {}
            for publisher_name, publisher in clients.items():
                expected |= expect_messages(f"plant/{publisher_name}", publisher.version, subscriber.version)
            wait_for_last_messages(tmp_path / name, expected)
            publish_marker(broker.port, f"plant/end/{name}")
            wait_for_lines(tmp_path / name, f"plant/end/{name}")
            assert_received(tmp_path / name, expected)


def build_site(directory: Path, port: int, version: str, topics: str) -> Mosquitto:
    """Return a site's Mosquitto with a bridge to the broker at `port`."""
    requires("mosquitto")
    lines = f"connection server\naddress {HOST}:{port}\ntopic {topics}\n"
    if version == "5":
        lines += "bridge_protocol_version mqttv50\n"
    return Mosquitto(directory, lines=lines)


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("qos", [pytest.param(0, marks=pytest.mark.extended), 2])
def test_mosquitto_bridge_carries_messages_both_ways_without_an_echo(
    broker: EmbeddedMqtt | Mosquitto, tmp_path: Path, version: str, qos: int
) -> None:
    with build_site(tmp_path / "mosquitto", broker.port, version, f"plant/# both {qos}") as site, ExitStack() as stack:
        ports = {"site": site.port, "server": broker.port}
        for side, port in ports.items():
            stack.enter_context(Paho(port, "5").subscribe("plant/#", tmp_path / side))
            publish_marker(port, f"plant/start/{side}")
        for side in ports:
            wait_for_lines(tmp_path / side, "plant/start/site", "plant/start/server")

        for side, port in ports.items():
            Paho(port, "5").publish(f"plant/{side}")

        for side, other in itertools.permutations(ports):
            expected = expect_messages(f"plant/{side}", "5") | expect_messages(f"plant/{other}", version)
            wait_for_last_messages(tmp_path / side, expected)
            # An echo of this side's messages would arrive before the marker.
            wait_for_last_messages(tmp_path / other, expected)
            publish_marker(ports[other], f"plant/end/{other}")
            wait_for_lines(tmp_path / side, f"plant/end/{other}")
            assert_received(tmp_path / side, expected)

            with MqttClient(HOST, ports[side], "late") as late:
                late.subscribe(f"plant/end/{other}")
                assert late.wait_received(1) == [(f"plant/end/{other}", b"marker")], "a bridged message stays retained"
