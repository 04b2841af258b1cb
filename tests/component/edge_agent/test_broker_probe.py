"""Test the probe that tells a stuck agent from an outage, against the embedded broker."""

import asyncio
import errno
import socket
import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from edge_agent import broker_probe
from edge_agent.broker_probe import could_connect_after_restart
from edge_agent.install.doctor_probes import _probe_mqtt_session
from edge_agent.settings import AgentSettings
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules
from edgewater_server.brokers.mqtt_broker.broker import EmbeddedBroker
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.operations.doctor.mqtt_probe import probe_broker
from tests.support.data.certificates import Authority


@pytest.mark.parametrize(("name", "is_accepted"), [("pump", True), ("user:anna", False), ("fan", False)])
@pytest.mark.parametrize("version", ["3.1.1", "5"])
def test_probe_passes_only_if_the_broker_accepts_the_login_and_subscription(
    tmp_path: Path, version: str, name: str, is_accepted: bool
) -> None:
    authority = Authority()
    server = authority.identity(tmp_path / "server", "service:mqtt", hosts=["127.0.0.1"])
    identity = authority.identity(tmp_path / "device", name)

    async def scenario() -> bool:
        broker = EmbeddedBroker(MqttSettings(port=0, identity=str(server)), AccessControlList(build_rules()))
        await broker.start()
        try:
            url = f"mqtts://user:{'long' * 50}@127.0.0.1:{broker.port}"
            settings = AgentSettings(mqtt=url, identity=str(identity), mqtt_version=version)
            return await asyncio.to_thread(could_connect_after_restart, settings, "pump")
        finally:
            await broker.shutdown()

    assert asyncio.run(scenario()) == is_accepted


def test_open_port_without_a_broker_is_an_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(broker_probe, "TIMEOUT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        settings = AgentSettings(mqtt=f"mqtt://127.0.0.1:{silent.getsockname()[1]}")
        assert not could_connect_after_restart(settings, "pump")


def test_process_without_file_descriptors_needs_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(broker_probe, "socket", Mock(socket=Mock(side_effect=OSError(errno.EMFILE, "too many"))))
    assert could_connect_after_restart(AgentSettings(), "pump")


class OpenMqtt5Handler(socketserver.StreamRequestHandler):
    """A broker for short packets that refuses MQTT 3.1.1, grants every subscription and echoes every message."""

    def handle(self) -> None:
        while header := self.rfile.read(2):
            body = self.rfile.read(header[1])
            if header[0] == 0x10:
                self.wfile.write(b"\x20\x03\x00\x00\x00" if body[6] == 5 else b"\x20\x02\x00\x01")
            elif header[0] == 0x82:
                self.wfile.write(b"\x90\x04" + body[:2] + b"\x00\x01")
            elif header[0] == 0x30:
                self.wfile.write(header + body)


@pytest.fixture
def mqtt_5_port() -> Iterator[int]:
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), OpenMqtt5Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server.server_address[1]
        server.shutdown()


@pytest.mark.parametrize(("version", "is_accepted"), [("3.1.1", False), ("5", True)])
def test_watchdog_and_doctor_agree_on_a_broker_with_one_version(
    mqtt_5_port: int, version: str, is_accepted: bool
) -> None:
    settings = AgentSettings(mqtt=f"mqtt://127.0.0.1:{mqtt_5_port}", mqtt_version=version)
    problem, _, _ = _probe_mqtt_session(settings.mqtt, settings, "pump", None, ask=False)

    assert (not problem) == is_accepted
    assert could_connect_after_restart(settings, "pump") == is_accepted


def test_security_audit_finds_an_open_broker_that_speaks_only_mqtt_5(mqtt_5_port: int) -> None:
    assert probe_broker("127.0.0.1", mqtt_5_port, None) == (True, True, "delivers all messages to any client")
