"""Test the probe that tells a stuck agent from an outage, against the embedded broker."""

from __future__ import annotations

import asyncio
import errno
import socket
from pathlib import Path
from unittest.mock import Mock

import pytest

from edge_agent import broker_probe
from edge_agent.broker_probe import could_connect_after_restart
from edge_agent.settings import AgentSettings
from edgewater_server.mqtt_broker.acl import AccessControlList
from edgewater_server.mqtt_broker.broker import EmbeddedBroker
from edgewater_server.mqtt_broker.settings import MqttSettings
from tests.support.data.certificates import Authority


@pytest.mark.parametrize(("name", "is_accepted"), [("pump", True), ("user:anna", False)])
def test_probe_passes_only_if_the_broker_accepts_the_login(tmp_path: Path, name: str, is_accepted: bool) -> None:
    authority = Authority()
    server = authority.identity(tmp_path / "server", "service:mqtt", hosts=["127.0.0.1"])
    identity = authority.identity(tmp_path / "device", name)

    async def scenario() -> bool:
        broker = EmbeddedBroker(MqttSettings(port=0, identity=str(server)), AccessControlList(()))
        await broker.start()
        try:
            url = f"mqtts://user:{'long' * 50}@127.0.0.1:{broker.port}"
            settings = AgentSettings(mqtt=url, identity=str(identity))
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
