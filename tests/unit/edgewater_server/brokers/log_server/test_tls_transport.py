"""Tests for the log's mutual TLS: who is accepted, and the limits on handshakes."""

import asyncio
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from edgewater.errors import SettingsError
from edgewater.tls.identity import client_context
from edgewater_server.brokers.log_server.client_violations import ViolationKind
from edgewater_server.brokers.log_server.connection_pool import ConnectionPool
from edgewater_server.brokers.log_server.settings import LogSettings
from edgewater_server.brokers.log_server.tls_admission import TlsAdmission
from edgewater_server.brokers.log_server.tls_transport import HANDSHAKE_S, TlsServerProtocol
from tests.support.data.certificates import Authority

PLACES = 2


class Wire(asyncio.Transport):
    """A fake socket that buffers written bytes until the client reads them."""

    def __init__(self) -> None:
        super().__init__({"peername": ("10.0.0.7", 5)})
        self.written = b""
        self.closed = False
        self.reads = True

    def write(self, data: Any) -> None:
        self.written += bytes(data)

    def close(self) -> None:
        self.closed = True

    def is_closing(self) -> bool:
        return self.closed

    def pause_reading(self) -> None:
        self.reads = False

    def resume_reading(self) -> None:
        self.reads = True


class Echo:
    """A fake connection that echoes its input, and pauses reading after `room` bytes."""

    def __init__(self) -> None:
        self.room = 1 << 20
        self.taken = b""
        self.ended = False
        self.transport: Any = None
        self._buffer = memoryview(bytearray(1000))

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def eof_received(self) -> None:
        self.ended = True

    def get_buffer(self, _: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, size: int) -> None:
        data = bytes(self._buffer[:size])
        self.taken += data
        self.room -= size
        self.transport.write(memoryview(data))
        if self.room <= 0:
            self.transport.pause_reading()


class Client:
    """A TLS client wired directly to the server's protocol object, without a network."""

    def __init__(self, gate: TlsAdmission, context: ssl.SSLContext | None) -> None:
        self.wire, self.echo = Wire(), Echo()
        self.guard = TlsServerProtocol(gate, lambda: cast("Any", self.echo))
        self.guard.connection_made(self.wire)
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        if context is not None:
            self.tls = context.wrap_bio(self._in, self._out, server_hostname="127.0.0.1")

    def send(self, data: bytes) -> None:
        """Deliver raw bytes to the server in socket-sized chunks, for as long as it reads."""
        while data and self.wire.reads and not self.wire.closed:
            buffer = self.guard.get_buffer(-1)
            size = min(len(buffer), len(data))
            buffer[:size] = data[:size]
            data = data[size:]
            self.guard.buffer_updated(size)

    def exchange(self) -> None:
        """Deliver the pending bytes in both directions."""
        self.send(self._out.read())
        self._in.write(self.wire.written)
        self.wire.written = b""

    def connect(self) -> None:
        """Run the handshake as far as possible. A rejection alert raises ssl.SSLError."""
        for _ in range(4):
            try:
                self.tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                self.exchange()
        self.exchange()

    def ask(self, data: bytes) -> bytes:
        """Send data, and return the response."""
        self.tls.write(data)
        self.exchange()
        found = b""
        while True:
            try:
                found += self.tls.read(1 << 20)
            except ssl.SSLWantReadError:
                return found


@pytest.fixture(scope="module")
def ca() -> Authority:
    """The CA that the log trusts."""
    return Authority()


@pytest.fixture
def gate(ca: Authority, tmp_path: Path) -> Iterator[TlsAdmission]:
    """The TLS admission of a log that allows two connections."""
    loop = asyncio.new_event_loop()
    connections = ConnectionPool(LogSettings(connections_max=PLACES))
    yield TlsAdmission(ca.identity(tmp_path / "log", "service:log"), "127.0.0.1", connections, loop)
    loop.close()


def counted(gate: TlsAdmission, kind: ViolationKind) -> int:
    """Return the number of violations of this kind."""
    return gate.connections.violations.counts()[kind.counter]


def test_service_data_passes_through_unchanged_across_pauses(ca: Authority, gate: TlsAdmission, tmp_path: Path) -> None:
    client = Client(gate, client_context(ca.identity(tmp_path / "bridge", "service:bridge")))
    client.connect()
    assert not gate.handshakes
    data = bytes(range(256)) * 700
    assert client.ask(data) == data
    client.echo.room = 1500
    assert client.ask(b"x" * 5000) == b"x" * 2000
    assert not client.wire.reads
    client.echo.room = 1 << 20
    client.echo.transport.resume_reading()
    gate.loop.run_until_complete(asyncio.sleep(0))
    assert client.echo.taken == data + b"x" * 5000


def test_data_that_arrives_with_the_tls_close_is_delivered(ca: Authority, gate: TlsAdmission, tmp_path: Path) -> None:
    """A producer with acks=0 may send its last batch and close in one packet."""
    client = Client(gate, client_context(ca.identity(tmp_path / "bridge", "service:bridge")))
    client.connect()
    client.tls.write(b"the last words")
    with pytest.raises(ssl.SSLWantReadError):
        client.tls.unwrap()
    client.exchange()
    assert client.echo.taken == b"the last words"
    assert client.echo.ended


@pytest.mark.parametrize("name", ["pump", "host:b"])
def test_certificate_of_a_device_or_host_is_rejected_with_its_name(
    ca: Authority, gate: TlsAdmission, tmp_path: Path, caplog: pytest.LogCaptureFixture, name: str
) -> None:
    client = Client(gate, client_context(ca.identity(tmp_path / "pump", name)))
    client.connect()
    assert client.wire.closed
    assert client.echo.transport is None
    assert f"10.0.0.7:5 closed: its certificate is that of '{name}'; the log accepts only services" in caplog.text


@pytest.mark.parametrize(
    ("who", "told", "expected"),
    [
        ("expired", "CERTIFICATE_EXPIRED", "its certificate has expired; issue a new one"),
        ("stranger", "UNKNOWN_CA", "its certificate was issued by an unknown CA"),
        ("nobody", "CERTIFICATE_REQUIRED", "it showed no certificate; give it an identity"),
        ("revoked", "CERTIFICATE_REVOKED", "its certificate was revoked"),
    ],
)
def test_invalid_certificate_is_logged_and_gets_a_tls_alert(
    who: str,
    told: str,
    expected: str,
    ca: Authority,
    gate: TlsAdmission,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
) -> None:
    signer = Authority("other") if who == "stranger" else ca
    identity = signer.identity(tmp_path / who, "service:bridge", expired=who == "expired", trusts=ca)
    context = client_context(identity)
    if who == "nobody":
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(identity / "authorities.pem")
    if who == "revoked":
        ca.revoke(tmp_path / "log", identity)
        gate.refresh()
    client = Client(gate, context)
    client.connect()
    with pytest.raises(ssl.SSLError, match=told):
        client.ask(b"hello")
    assert client.wire.closed
    assert expected in caplog.text
    assert counted(gate, ViolationKind.UNIDENTIFIED) == 1


def test_plain_text_client_is_rejected_with_a_hint(gate: TlsAdmission, caplog: pytest.LogCaptureFixture) -> None:
    client = Client(gate, None)
    client.send(bytes.fromhex("0000000a001200000000"))
    assert client.wire.closed
    assert "is not TLS; the client needs a certificate" in caplog.text


def test_oldest_handshake_is_evicted_at_the_connection_limit(
    ca: Authority, gate: TlsAdmission, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    silent = [Client(gate, None) for _ in range(PLACES)]
    client = Client(gate, client_context(ca.identity(tmp_path / "bridge", "service:bridge")))
    assert [each.wire.closed for each in silent] == [True, False]
    client.connect()
    assert client.ask(b"hello") == b"hello"
    assert "handshake was evicted" in caplog.text


def test_unfinished_handshake_times_out(gate: TlsAdmission, monkeypatch: pytest.MonkeyPatch) -> None:
    due: list[tuple[float, Any]] = []
    monkeypatch.setattr(gate.loop, "call_later", lambda s, call, *words: due.append((s, lambda: call(*words))))
    client = Client(gate, None)
    ((after_s, ends),) = due
    assert after_s == HANDSHAKE_S < 10
    ends()
    assert client.wire.closed
    assert not gate.handshakes
    assert counted(gate, ViolationKind.STALLED) == 1


def test_renewed_certificate_is_reloaded_and_a_broken_one_raises_an_alert(
    ca: Authority, gate: TlsAdmission, tmp_path: Path
) -> None:
    first = gate.context
    ca.identity(tmp_path / "log", "service:log")
    gate.refresh()
    renewed = gate.context
    assert renewed is not first
    (tmp_path / "log" / "certificate.pem").write_text("half a certif")
    gate.refresh()
    assert gate.context is renewed
    assert "certificate.pem" in gate.alert
    client = Client(gate, client_context(ca.identity(tmp_path / "bridge", "service:bridge")))
    client.connect()
    assert client.ask(b"hello") == b"hello"


def test_certificate_for_another_host_is_rejected_at_startup(ca: Authority, tmp_path: Path) -> None:
    identity = ca.identity(tmp_path / "log", "service:log", hosts=["log.lan"])
    connections = ConnectionPool(LogSettings())
    with pytest.raises(SettingsError, match=r"at 127\.0\.0\.1: its certificate does not name this address"):
        TlsAdmission(identity, "127.0.0.1", connections, cast("Any", None))
