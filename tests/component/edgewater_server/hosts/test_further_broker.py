"""Test that a further host's broker follows the files that the host has fetched."""

from __future__ import annotations

import ssl
import time
from pathlib import Path

import pytest

from edge_agent.enrollment import client
from edgewater.tls.identity import client_context
from edgewater_server.ca import server_certificate
from edgewater_server.ca.local_certificates import CertificateFolders
from edgewater_server.ca.sensor_passwords import add_sensor, remove_sensor
from edgewater_server.hosts.host_files import PASSWORDS_FILE, fetch_host_files
from edgewater_server.hosts.host_sync import list_broker_options
from edgewater_server.mqtt_broker.enrollment_list import EnrollmentList
from edgewater_server.mqtt_broker.settings import MqttSettings
from stream_jobs.mappings.enrolled_devices import EnrollmentFile
from tests.support.fakes.first_host import serve_first_host
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import until


def test_mappings_learn_the_names_that_the_first_host_has_enrolled(tmp_path: Path) -> None:
    with serve_first_host(tmp_path) as first:
        b = first.join("b")
        enrollment = EnrollmentList(tmp_path, MqttSettings(passwords=str(b / PASSWORDS_FILE)))
        enrollment.update(["oak"])
        client.enroll(first.create_line("pump"), tmp_path / "pump")
        fetch_host_files(b, 8883)

    enrollment.update(["oak"])

    assert EnrollmentFile(tmp_path).read().find_sender("oak/x", 0).list_refused(["pump", "tag"]) == ["pump"]
    assert enrollment.problems == []


@pytest.mark.extended
def test_broker_follows_a_rotation_and_revocations_and_restarts_without_the_ca(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def connect(identity: Path) -> MqttClient:
        return MqttClient(broker.host, broker.port, identity.name, tls=client_context(identity), timeout_s=5)

    def log_in(name: str) -> MqttClient:
        tls = ssl.create_default_context(cafile=tmp_path / "fan/authorities.pem")
        return MqttClient(broker.host, broker.port, name, tls=tls, login=(name, passwords[name]), timeout_s=5)

    monkeypatch.setattr(server_certificate, "CHECK_INTERVAL_S", 0)
    with serve_first_host(tmp_path) as first:
        b = first.join("b", "127.0.0.1")
        with EmbeddedMqtt(tmp_path / "run", *list_broker_options(b)) as broker:
            passwords = {name: add_sensor(first.directory / "ca/passwords", name) for name in ("plug", "lamp")}
            for _ in range(3):
                first.authority.rotate(int(time.time()))
                CertificateFolders(first.authority).refresh(int(time.time()))
                fetch_host_files(b, broker.port)
            for name in ("pump", "fan"):
                client.enroll(first.create_line(name), tmp_path / name)

            with log_in("plug") as plug, connect(tmp_path / "pump") as pump:
                earlier_disconnects = pump.disconnects
                first.authority.revoke("pump", int(time.time()))
                remove_sensor(first.directory / "ca/passwords", "plug")
                fetch_host_files(b, broker.port)
                until(lambda: plug.disconnects and pump.disconnects > earlier_disconnects)

    with EmbeddedMqtt(tmp_path / "later-run", *list_broker_options(b)) as broker:
        with log_in("lamp"), connect(tmp_path / "fan"), connect(first.directory / "cluster/bridge"):
            pass
        for attempt in (
            lambda: log_in("plug"),
            lambda: connect(tmp_path / "pump"),
            lambda: connect(b / "cluster/host"),
        ):
            with pytest.raises(AssertionError, match="was not connected"):
                attempt()
