"""Test that a further host's broker follows the files that the host has fetched."""

import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from edge_agent.enrollment import client
from edgewater.tls.identity import client_context
from edgewater_server.brokers.mqtt_broker.enrollment_list import EnrollmentList
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from edgewater_server.fleet.ca import server_certificate
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from edgewater_server.fleet.ca.sensor_passwords import add_sensor, remove_sensor
from edgewater_server.stack.hosts.host_files import PASSWORDS_FILE, fetch_host_files
from edgewater_server.stack.hosts.host_sync import list_broker_options
from stream_jobs.ingest.mappings.enrolled_devices import EnrollmentFile
from tests.support.fakes.first_host import serve_first_host
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import DEADLINE_S, until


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


@contextmanager
def connect(port: int, tls: ssl.SSLContext, *login: str) -> Iterator[ssl.SSLSocket | None]:
    """Yield the connection if the broker accepts a CONNECT, and otherwise None."""
    body = b"\x00\x04MQTT\x04" + (b"\xc2" if login else b"\x02") + b"\x00\x00"
    body += b"".join(len(text).to_bytes(2, "big") + text.encode() for text in ("test", *login))
    with ExitStack() as stack:
        plain = stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=DEADLINE_S))
        try:
            secure = stack.enter_context(tls.wrap_socket(plain, server_hostname="127.0.0.1"))
            secure.sendall(bytes([0x10, len(body)]) + body)
            is_accepted = secure.recv(4) == b"\x20\x02\x00\x00"
        except ssl.SSLError, ConnectionError:
            is_accepted = False
        yield secure if is_accepted else None


def is_admitted(port: int, tls: ssl.SSLContext, *login: str) -> bool:
    with connect(port, tls, *login) as connection:
        return connection is not None


@pytest.mark.extended
def test_broker_follows_a_rotation_and_revocations_and_restarts_without_the_ca(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_certificate, "CHECK_INTERVAL_S", 0)
    with serve_first_host(tmp_path) as first:
        b = first.join("b", "127.0.0.1")
        with EmbeddedMqtt(tmp_path / "run", *list_broker_options(b)) as broker:
            for _ in range(3):
                first.authority.rotate(int(time.time()))
                CertificateFolders(first.authority).refresh(int(time.time()))
                fetch_host_files(b, broker.port)
            for name in ("pump", "fan"):
                client.enroll(first.create_line(name), tmp_path / name)
            plug, lamp = ((name, add_sensor(first.directory / "ca/passwords", name)) for name in ("plug", "lamp"))
            fetch_host_files(b, broker.port)
            sensor = ssl.create_default_context(cadata=first.authority.authorities)
            pump = client_context(tmp_path / "pump")
            until(lambda: is_admitted(broker.port, pump))

            with connect(broker.port, sensor, *plug) as by_password, connect(broker.port, pump) as by_certificate:
                first.authority.revoke("pump", int(time.time()))
                remove_sensor(first.directory / "ca/passwords", "plug")
                fetch_host_files(b, broker.port)
                assert by_password.recv(1) == by_certificate.recv(1) == b""

    with EmbeddedMqtt(tmp_path / "later-run", *list_broker_options(b)) as broker:
        assert is_admitted(broker.port, sensor, *lamp)
        assert is_admitted(broker.port, client_context(tmp_path / "fan"))
        assert is_admitted(broker.port, client_context(first.directory / "cluster/bridge"))
        assert not is_admitted(broker.port, sensor, *plug)
        assert not is_admitted(broker.port, pump)
        assert not is_admitted(broker.port, client_context(b / "cluster/host"))
