"""Test the agent's, bridge's and mapping's connections with MQTT 3.1.1 and 5 against real brokers."""

import queue
import shutil
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from edge_agent.uplink.mqtt_connection import (
    Connected,
    ConnectionEvent,
    Disconnected,
    MessageReceived,
    UplinkConnection,
)
from edgewater.protocol.topics import ack_topic, batch_topic
from edgewater.tls.server_check import create_anonymous_context
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules
from stream_jobs.ingest.mqtt_client.connection import MqttConnection
from stream_jobs.ingest.mqtt_client.packets import Publish, PublishRun
from stream_jobs.ingest.mqtt_client.persistent_session import PersistentConnection
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import DEADLINE_S, until

VERSIONS = ("3.1.1", "5")


class Agent:
    """An agent's connection with its events."""

    def __init__(self, url: str, version: str, device: str = "pump", tls: ssl.SSLContext | None = None) -> None:
        self.events: queue.Queue[ConnectionEvent] = queue.Queue()
        self.connection = UplinkConnection(
            url, client_id=f"agent-{device}", topic=ack_topic(device), deliver=self.events.put,
            queued_bytes_max=1 << 20, version=version, tls=tls,
        )  # fmt: skip
        self.connection.start()

    def event(self) -> ConnectionEvent:
        """Wait for the next event and return it."""
        return self.events.get(timeout=DEADLINE_S)

    def close(self) -> None:
        self.connection.close()


def run_until(connection: MqttConnection, done: Callable[[], bool], what: str) -> None:
    """Drive the connection like an event loop until `done()` is true."""

    def turn() -> bool:
        connection.tick(time.monotonic())
        connection.read(100)
        connection.write()
        return done()

    until(turn, what=f"{what} ({connection.state})")


@contextmanager
def bridge(url: str, version: str, filters: list[str]) -> Iterator[tuple[MqttConnection, list[tuple[str, bytes]]]]:
    """Yield a bridge connection and the list of messages it receives."""
    received: list[tuple[str, bytes]] = []

    def take(topic: str, payload: bytes) -> bool:
        received.append((topic, payload))
        return True

    with closing(MqttConnection(url, "bridge", filters, take, version=version)) as connection:
        yield connection, received


@pytest.mark.parametrize("version", VERSIONS)
def test_agent_and_bridge_exchange_messages_and_changed_filters_survive_reconnect(
    mosquitto: Mosquitto, version: str
) -> None:
    with (
        bridge(mosquitto.url, version, ["edgewater/batch/1/+"]) as (connection, received),
        closing(Agent(mosquitto.url, version)) as agent,
    ):
        run_until(connection, lambda: connection.connected, "connected")
        assert isinstance(agent.event(), Connected)
        assert connection.publish(ack_topic("pump"), b"w")
        run_until(connection, lambda: not agent.events.empty(), "the answer")
        event = agent.event()
        assert isinstance(event, MessageReceived)
        assert event.payload == b"w"
        connection.subscribe(["edgewater/batch/2/+"])
        run_until(connection, lambda: connection._subscribed == {"edgewater/batch/2/+"}, "other filters")
        for _ in range(2):
            received.clear()
            agent.connection.publish("edgewater/batch/1/x", b"gone", 60)
            agent.connection.publish("edgewater/batch/2/x", b"new", 60)
            run_until(connection, lambda: bool(received), "the message")
            assert received == [("edgewater/batch/2/x", b"new")]
            connection.abort()
            run_until(connection, lambda: connection.connected, "connected again")


@pytest.mark.parametrize("version", VERSIONS)
def test_persistent_session_delivers_missed_and_unacknowledged_messages_on_reconnect(
    mosquitto: Mosquitto, version: str
) -> None:
    arrived: list[Publish] = []
    kept: list[bool] = []

    def take(run: PublishRun) -> bool:
        arrived.extend(map(run.get, range(len(run))))
        return True

    def session() -> PersistentConnection:
        return PersistentConnection(mosquitto.url, "m", ["s/#"], take, kept.append, version=version)

    with MqttClient(mosquitto.host, mosquitto.port, "sensor") as sensor:
        with closing(session()) as connection:
            run_until(connection, lambda: connection.connected, "connected")
            sensor.publish("s/a", b"1")
            sensor.publish("s/a", b"2")
            run_until(connection, lambda: len(arrived) == 2, "two messages")
            connection.acknowledge([arrived[0].packet_id])
            run_until(connection, lambda: not connection.wants_write, "the PUBACK")
        sensor.publish("s/a", b"3")
        with closing(session()) as connection:
            run_until(connection, lambda: len(arrived) == 4, "the rest")
    assert kept == [False, True]
    again, new = sorted(arrived[2:], key=lambda one: one.payload)
    assert (again.payload, again.duplicate, new.payload) == (b"2", True, b"3")


@pytest.mark.parametrize("version", VERSIONS)
def test_embedded_broker_accepts_agents_and_bridges_of_both_versions(embedded_mqtt: EmbeddedMqtt, version: str) -> None:
    with bridge(embedded_mqtt.url, version, ["x"]) as (connection, _):
        run_until(connection, lambda: connection.connected, "the subscription")
    with closing(Agent(embedded_mqtt.url, version)) as agent:
        assert isinstance(agent.event(), Connected)


# Variants of the generated configuration


def passwords(directory: Path, **users: str) -> str:
    """Create a password file with `mosquitto_passwd` and return its path."""
    binary = shutil.which("mosquitto_passwd")
    assert binary is not None, "mosquitto_passwd comes with mosquitto"
    path = directory / "passwords"
    path.touch(0o600)
    for name, password in users.items():
        subprocess.run([binary, "-b", str(path), name, password], check=True, capture_output=True)
    return str(path)


def authority(directory: Path) -> dict[str, Path]:
    """Create a CA and certificates for the broker and the client `pump`. Return the files by name."""
    openssl = shutil.which("openssl")
    assert openssl is not None, "openssl comes with mosquitto's libssl"

    def run(*arguments: str | Path) -> None:
        subprocess.run([openssl, *map(str, arguments)], check=True, capture_output=True)

    found = {name: directory / f"{name}.pem" for name in ("ca", "ca-key", "server", "server-key", "pump", "pump-key")}
    run("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2",
        "-subj", "/CN=test authority", "-keyout", found["ca-key"], "-out", found["ca"])  # fmt: skip
    for name, subject in (("server", "127.0.0.1"), ("pump", "pump")):
        request, extensions = directory / f"{name}.csr", directory / f"{name}.ext"
        extensions.write_text("subjectAltName=IP:127.0.0.1\n" if name == "server" else "subjectAltName=DNS:pump\n")
        run("req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={subject}",
            "-keyout", found[f"{name}-key"], "-out", request)  # fmt: skip
        run("x509", "-req", "-in", request, "-CA", found["ca"], "-CAkey", found["ca-key"], "-CAcreateserial",
            "-days", "2", "-extfile", extensions, "-out", found[name])  # fmt: skip
    return found


@pytest.mark.parametrize("version", VERSIONS)
def test_mosquitto_with_passwords_and_acl_rejects_bad_logins_and_foreign_topics(tmp_path: Path, version: str) -> None:
    requires("mosquitto")
    acl = tmp_path / "acl"
    acl.write_text(AccessControlList(build_rules()).render_acl_file())
    names = passwords(tmp_path, **{"pump": "secret", "service/bridge": "river"})
    with Mosquitto(tmp_path / "m", allow_anonymous=False, password_file=names, acl_file=str(acl)) as broker:
        for user in ("", "pump:wrong@"):
            with closing(Agent(broker.url.replace("//", f"//{user}"), version)) as agent:
                event = agent.event()
                assert isinstance(event, Disconnected)
                assert "refuses the connection: Not authorized" in event.reason
        with (
            bridge(broker.url.replace("//", "//service%2Fbridge:river@"), version, ["edgewater/batch/+/+"]) as (
                ours,
                received,
            ),
            closing(Agent(broker.url.replace("//", "//pump:secret@"), version)) as agent,
        ):
            run_until(ours, lambda: ours.connected, "the bridge")
            assert isinstance(agent.event(), Connected)
            agent.connection.publish(batch_topic("somebody-else"), b"theirs")
            agent.connection.publish(batch_topic("pump"), b"own")
            run_until(ours, lambda: bool(received), "the batch")
            assert received == [(batch_topic("pump"), b"own")]
            if version == "5":
                # The broker may forward the second batch before the agent has read its refusal of the first.
                until(lambda: "Not authorized" in agent.connection.refused, what="the refusal")
            else:
                assert "Not authorized" not in agent.connection.refused


@pytest.mark.parametrize("version", VERSIONS)
def test_tls_connection_fails_with_unknown_ca_or_missing_client_certificate(
    tmp_path: Path, version: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    requires("mosquitto")
    files = authority(tmp_path)
    tls = {"cert_file": str(files["server"]), "key_file": str(files["server-key"])}
    with Mosquitto(tmp_path / "tls", **tls) as broker:
        with bridge(broker.url, version, ["x"]) as (ours, _):
            run_until(ours, lambda: "certificate" in ours.problem, "the refusal")
            assert "its certificate is not accepted (unable to get local issuer certificate)" in ours.problem
        monkeypatch.setenv("SSL_CERT_FILE", str(files["ca"]))
        with bridge(broker.url, version, ["x"]) as (ours, _), closing(Agent(broker.url, version)) as agent:
            run_until(ours, lambda: ours.connected, "TLS")
            assert isinstance(agent.event(), Connected)
    required = {**tls, "ca_file": str(files["ca"]), "require_certificate": True, "allow_anonymous": False}
    with Mosquitto(tmp_path / "required", **required) as broker:
        with closing(Agent(broker.url, version)) as agent:
            assert isinstance(agent.event(), Disconnected)
        with bridge(broker.url, version, ["x"]) as (ours, _):
            run_until(ours, lambda: "it wants a certificate and we showed none" in ours.problem, "the refusal")
        context = create_anonymous_context(None)
        context.load_cert_chain(files["pump"], files["pump-key"])
        with closing(Agent(broker.url, version, tls=context)) as agent:
            assert isinstance(agent.event(), Connected)


@pytest.mark.parametrize("version", VERSIONS)
def test_oversized_message_disconnects_the_agent_and_mqtt_5_names_the_limit(tmp_path: Path, version: str) -> None:
    requires("mosquitto")
    with Mosquitto(tmp_path / "m") as broker, closing(Agent(broker.url, version)) as agent:
        assert isinstance(agent.event(), Connected)
        agent.connection.publish(batch_topic("pump"), bytes(5 << 20))
        event = agent.event()
        assert isinstance(event, Disconnected)
        if version == "5":
            assert "max_packet_size" in event.reason
            assert str(5 << 20)[:4] in event.reason
