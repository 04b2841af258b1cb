"""Test the main loop of `edgewater mqtt run`."""

import os
import signal
from collections import Counter
from pathlib import Path

import pytest

from edgewater.status.status_file import read_status
from edgewater_server.brokers.mqtt_broker import service
from edgewater_server.brokers.mqtt_broker.broker import EmbeddedBroker
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings


def test_service_reloads_certificates_and_passwords_and_writes_its_status_until_stopped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks: Counter[str] = Counter()

    def follow_identity(_: EmbeddedBroker) -> None:
        looks["identity"] += 1

    def follow_passwords(_: EmbeddedBroker) -> None:
        looks["passwords"] += 1
        if looks["passwords"] > 3:
            os.kill(os.getpid(), signal.SIGTERM)

    monkeypatch.setattr(service, "_STATUS_INTERVAL_S", 0.01)
    monkeypatch.setattr(EmbeddedBroker, EmbeddedBroker.reload_certificates.__name__, follow_identity)
    monkeypatch.setattr(EmbeddedBroker, EmbeddedBroker.reload_passwords.__name__, follow_passwords)
    assert service.run(tmp_path, MqttSettings(port=0)) == 0
    assert looks["identity"] >= 3
    status = read_status(tmp_path, "mqtt")
    assert status is not None
    assert status["port"] > 0
