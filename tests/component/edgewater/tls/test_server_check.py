"""Every TLS client refuses a revoked server and the wrong service, and nothing else locks a client out.

Enrollment takes two connections, and is tested in tests/unit/edge_agent/enrollment/test_ca_service_name.py.
"""

import asyncio
import contextlib
import random
import socket
import ssl
import time
from pathlib import Path

import pytest

from edgewater.errors import DecodeError
from edgewater.tls import server_check
from edgewater.tls.certificate import is_revoked, parse_certificate_id
from edgewater.tls.handshake_errors import ServerRefusedError
from edgewater.tls.identity import client_context
from edgewater.tls.sockets import start_tls
from tests.support.data.certificates import Authority
from tests.support.fakes.identities import DAY_S, TestedAuthority
from tests.support.services.tls_clients import CLIENTS, TIMEOUT_S, serve_tls

HOST = "127.0.0.1"
AGENT = CLIENTS["agent"]
# kafka-python retries until its timeout.


@pytest.fixture(autouse=True)
def capture_kafka_errors(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("WARNING", "kafka")


@pytest.fixture
def ca(tmp_path: Path) -> TestedAuthority:
    return TestedAuthority(tmp_path, int(time.time()))


@pytest.fixture
def device(ca: TestedAuthority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "device" / "authorities.pem"))
    monkeypatch.setenv("no_proxy", HOST)
    return ca.identity(tmp_path / "device", "pump-7")


@pytest.fixture
def broker(ca: TestedAuthority, tmp_path: Path) -> Path:
    return ca.identity(tmp_path / "broker", "service:mqtt", HOST)


def revoke(ca: TestedAuthority, name: str, device: Path) -> None:
    ca.authority.revoke(name, ca.now_s)
    (device / "revoked.pem").write_text(ca.authority.revoked)


def get_warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.message for record in caplog.records if record.name == "edgewater.identity"]


@pytest.mark.parametrize("name", CLIENTS)
def test_client_a_day_behind_refuses_a_revoked_server_and_accepts_its_successor(
    name: str, ca: TestedAuthority, device: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    client = CLIENTS[name]
    service = client.service or "service:shop"
    stolen = ca.identity(tmp_path / "stolen", service, HOST)
    ca.now_s += DAY_S
    revoke(ca, service, device)
    sent, message = client.try_server(stolen, device)
    assert sent == b""
    assert "was revoked" in message + caplog.text
    sent, message = client.try_server(ca.identity(tmp_path / "new", service, HOST), device)
    assert sent, message
    assert get_warnings(caplog) == []


@pytest.mark.parametrize("name", CLIENTS)
def test_client_refuses_another_built_in_service_unless_it_is_allowed(
    name: str, ca: TestedAuthority, device: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    client = CLIENTS[name]
    server = ca.identity(tmp_path / "server", "service:bridge", HOST)
    if client.service is not None:
        sent, message = client.try_server(server, device)
        assert sent == b""
        assert f", not {client.service}" in message + caplog.text
        (device / "allowed-servers.txt").write_text("\ufeffservice:bridge\r\nservice:shop\r\n")
    sent, message = client.try_server(server, device)
    assert bool(sent) == (client.service not in ("service:ca", "service:controller")), message


def test_server_with_a_name_of_the_users_choice_is_accepted_with_one_warning(
    ca: TestedAuthority, device: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    server = ca.identity(tmp_path / "server", "service:mosquitto", HOST)
    for _ in range(2):
        assert b"MQTT" in AGENT.try_server(server, device)[0]
    (warning,) = get_warnings(caplog)
    assert "is for 'service:mosquitto', not service:mqtt" in warning


def test_broker_of_another_ca_is_accepted_silently_even_with_a_revoked_serial_number(
    ca: TestedAuthority, device: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = Authority("hosted")
    monkeypatch.setattr("cryptography.x509.random_serial_number", lambda: 200)
    ca.identity(tmp_path / "stolen", "service:mqtt", HOST)
    revoke(ca, "service:mqtt", device)
    (device / "authorities.pem").write_text(ca.authority.authorities + other.pem.decode())
    assert b"MQTT" in AGENT.try_server(other.identity(tmp_path / "hosted", "broker.example"), device)[0]
    assert get_warnings(caplog) == []


def test_both_cas_of_a_rotation_are_accepted_with_a_stale_list_and_can_revoke(
    ca: TestedAuthority, device: Path, broker: Path, tmp_path: Path
) -> None:
    ca.now_s += DAY_S
    for _ in range(2):
        ca.authority.rotate(ca.now_s, force=True)
    servers = [broker, ca.identity(tmp_path / "new", "service:mqtt", HOST)]
    (device / "authorities.pem").write_text(ca.authority.authorities)
    assert all(AGENT.try_server(server, device)[0] for server in servers)
    revoke(ca, "service:mqtt", device)
    assert all("was revoked" in AGENT.try_server(server, device)[1] for server in servers)


@pytest.mark.parametrize("content", [None, b"", b"\xff\x00", b"-----BEGIN X509 CRL-----\nMIIB"])
@pytest.mark.parametrize("name", ["agent", "renewal"])
def test_missing_or_damaged_list_only_warns(
    name: str, content: bytes | None, ca: TestedAuthority, device: Path, caplog: pytest.LogCaptureFixture
) -> None:
    client = CLIENTS[name]
    (device / "revoked.pem").unlink()
    if content is not None:
        (device / "revoked.pem").write_bytes(content)
    assert client.try_server(ca.identity(device.parent / "server", str(client.service), HOST), device)[0]
    assert "a revoked server would be accepted" in get_warnings(caplog)[-1]


def test_damaged_list_neither_revokes_a_server_nor_hides_an_intact_list(
    ca: TestedAuthority, device: Path, broker: Path, seed: int
) -> None:
    generator = random.Random(seed)
    server = parse_certificate_id(ssl.PEM_cert_to_DER_cert((broker / "certificate.pem").read_text()))
    revoke(ca, "pump-7", device)
    earlier = ca.authority.revoked
    revoke(ca, "service:mqtt", device)
    for position in range(len(earlier)):
        damaged = earlier[:position] + generator.choice(["", "A", "/", "\ufffd"]) + earlier[position + 1 :]
        assert is_revoked(server, damaged + ca.authority.revoked)
        with contextlib.suppress(DecodeError):
            assert not is_revoked(server, damaged)


def echo(connection: ssl.SSLSocket) -> None:
    while data := connection.recv(100):
        connection.sendall(data)


def test_open_socket_can_neither_send_nor_receive_once_its_server_is_revoked(
    ca: TestedAuthority, device: Path, broker: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_check, "RECHECK_INTERVAL_S", 0)
    context = client_context(device, "service:mqtt")
    ca.identity(device, "pump-7")  # The check has to survive the reloading of the context.
    with serve_tls(broker, echo) as address:
        plain = socket.create_connection((HOST, int(address.split(":")[1])))
        with start_tls(plain, context, HOST, TIMEOUT_S) as connection:
            connection.sendall(b"ab")
            assert connection.recv(1) == b"a"
            revoke(ca, "service:mqtt", device)
            with pytest.raises(ServerRefusedError):
                connection.recv(1)
            with pytest.raises(ServerRefusedError):
                connection.sendall(b"c")


def test_open_asyncio_connection_ends_once_its_server_is_revoked(
    ca: TestedAuthority, device: Path, broker: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_check, "RECHECK_INTERVAL_S", 0)
    received: list[bytes] = []

    async def converse(port: str) -> None:
        reader, writer = await asyncio.open_connection(HOST, port, ssl=client_context(device, "service:mqtt"))
        revoke(ca, "service:mqtt", device)
        writer.write(b"rows")
        with pytest.raises(ServerRefusedError):
            await reader.read(1)

    with serve_tls(broker, lambda connection: received.append(connection.recv(100))) as address:
        asyncio.run(converse(address.split(":")[1]))
    assert not any(received)


@pytest.mark.parametrize("name", ["agent", "service"])
def test_mqtt_client_says_why_it_leaves_a_broker_that_is_revoked_after_the_handshake(
    name: str, ca: TestedAuthority, device: Path, broker: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_check, "RECHECK_INTERVAL_S", 0)

    def accept_after_revocation(connection: ssl.SSLSocket) -> None:
        connection.recv(1000)
        revoke(ca, "service:mqtt", device)
        connection.sendall(b"\x20\x02\x00\x00")
        connection.recv(1000)

    with serve_tls(broker, accept_after_revocation) as address:
        assert "was revoked" in str(CLIENTS[name].connect(address, device))
