"""TLS before a connection of the log: services come in, and a handshake holds nothing for long."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from edgewater.errors import SettingsError
from edgewater.tls.identity import client_context
from edgewater_server.log_server.client_violations import Kind
from edgewater_server.log_server.connection_pool import Connections
from edgewater_server.log_server.settings import LogSettings
from edgewater_server.log_server.tls_admission import Gate
from edgewater_server.log_server.tls_transport import HANDSHAKE_S, Guard
from tests.kit.certificates import Authority

PLACES = 2


class Wire(asyncio.Transport):
    """A socket that keeps what is written until the client takes it."""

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
    """In the place of a `Connection`: answers what it is sent, and reads `room` bytes until it is given more."""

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
    """One client's end and the guard that it meets, without a network."""

    def __init__(self, gate: Gate, context: ssl.SSLContext | None) -> None:
        self.wire, self.echo = Wire(), Echo()
        self.guard = Guard(gate, lambda: cast("Any", self.echo))
        self.guard.connection_made(self.wire)
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        if context is not None:
            self.tls = context.wrap_bio(self._in, self._out, server_hostname="127.0.0.1")

    def send(self, data: bytes) -> None:
        """Bytes as they are, in the pieces that the socket reads, while it reads."""
        while data and self.wire.reads and not self.wire.closed:
            buffer = self.guard.get_buffer(-1)
            size = min(len(buffer), len(data))
            buffer[:size] = data[:size]
            data = data[size:]
            self.guard.buffer_updated(size)

    def exchange(self) -> None:
        """What either side has for the other."""
        self.send(self._out.read())
        self._in.write(self.wire.written)
        self.wire.written = b""

    def connect(self) -> None:
        """The handshake, as far as it comes; the alert of a refusal is an ssl.SSLError."""
        for _ in range(4):
            try:
                self.tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                self.exchange()
        self.exchange()

    def ask(self, data: bytes) -> bytes:
        """Send, and take what is answered."""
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
    """Whom the log trusts."""
    return Authority()


@pytest.fixture
def gate(ca: Authority, tmp_path: Path) -> Iterator[Gate]:
    """That of a log with two places."""
    loop = asyncio.new_event_loop()
    connections = Connections(LogSettings(connections_max=PLACES))
    yield Gate(ca.identity(tmp_path / "log", "service:log"), "127.0.0.1", connections, loop)
    loop.close()


def counted(gate: Gate, kind: Kind) -> int:
    """How often that was complained of."""
    return gate.connections.complaints.counts()[kind.counter]


def test_a_service_is_heard_and_answered(ca: Authority, gate: Gate, tmp_path: Path) -> None:
    """What it sends comes out as it was, in whatever pieces; a connection that stops reading loses nothing."""
    client = Client(gate, client_context(ca.identity(tmp_path / "bridge", "service:bridge")))
    client.connect()
    assert not gate.arriving
    data = bytes(range(256)) * 700
    assert client.ask(data) == data
    client.echo.room = 1500
    assert client.ask(b"x" * 5000) == b"x" * 2000
    assert not client.wire.reads
    client.echo.room = 1 << 20
    client.echo.transport.resume_reading()
    gate.loop.run_until_complete(asyncio.sleep(0))
    assert client.echo.taken == data + b"x" * 5000


def test_what_a_client_sends_before_it_leaves_counts(ca: Authority, gate: Gate, tmp_path: Path) -> None:
    """An append without acknowledgement and the end of TLS come in one piece."""
    client = Client(gate, client_context(ca.identity(tmp_path / "bridge", "service:bridge")))
    client.connect()
    client.tls.write(b"the last words")
    with pytest.raises(ssl.SSLWantReadError):
        client.tls.unwrap()
    client.exchange()
    assert client.echo.taken == b"the last words"
    assert client.echo.ended


def test_a_device_is_refused(ca: Authority, gate: Gate, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Its certificate is good, and of the same authority; the log says whose it is and where devices belong."""
    client = Client(gate, client_context(ca.identity(tmp_path / "pump", "pump")))
    client.connect()
    assert client.wire.closed
    assert client.echo.transport is None
    assert "10.0.0.7:5 closed: its certificate is that of 'pump'; the log accepts only services" in caplog.text


@pytest.mark.parametrize(
    ("who", "told", "said"),
    [
        ("expired", "CERTIFICATE_EXPIRED", "its certificate has expired; issue a new one"),
        ("stranger", "UNKNOWN_CA", "its certificate was issued by an unknown CA"),
        ("nobody", "CERTIFICATE_REQUIRED", "it showed no certificate; give it an identity"),
        ("revoked", "CERTIFICATE_REVOKED", "its certificate was revoked"),
    ],
)
def test_a_certificate_that_is_not_accepted(
    who: str, told: str, said: str, ca: Authority, gate: Gate, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The log says why, and tells the client with TLS's own alert before it closes."""
    signer = Authority("other") if who == "stranger" else ca
    identity = signer.identity(tmp_path / who, "service:bridge", expired=who == "expired", trusts=ca)
    context = client_context(identity)
    if who == "nobody":
        context = ssl.create_default_context(cafile=str(identity / "authorities.pem"))
    if who == "revoked":
        ca.revoke(tmp_path / "log", identity)
        gate.refresh()
    client = Client(gate, context)
    client.connect()
    with pytest.raises(ssl.SSLError, match=told):
        client.ask(b"hello")
    assert client.wire.closed
    assert said in caplog.text
    assert counted(gate, Kind.UNIDENTIFIED) == 1


def test_plain_text_is_refused(gate: Gate, caplog: pytest.LogCaptureFixture) -> None:
    """A client without TLS is told apart from damage by its first byte."""
    client = Client(gate, None)
    client.send(bytes.fromhex("0000000a001200000000"))
    assert client.wire.closed
    assert "is not TLS; the client needs a certificate" in caplog.text


def test_a_half_open_handshake_gives_its_place_to_who_needs_it(
    ca: Authority, gate: Gate, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """With every place taken by silent ones the longest there goes, and a service comes in at once."""
    silent = [Client(gate, None) for _ in range(PLACES)]
    client = Client(gate, client_context(ca.identity(tmp_path / "bridge", "service:bridge")))
    assert [each.wire.closed for each in silent] == [True, False]
    client.connect()
    assert client.ask(b"hello") == b"hello"
    assert "handshake was evicted" in caplog.text


def test_a_half_open_handshake_ends(gate: Gate, monkeypatch: pytest.MonkeyPatch) -> None:
    """After HANDSHAKE_S, whoever else is there."""
    due: list[tuple[float, Any]] = []
    monkeypatch.setattr(gate.loop, "call_later", lambda s, call, *words: due.append((s, lambda: call(*words))))
    client = Client(gate, None)
    ((after_s, ends),) = due
    assert after_s == HANDSHAKE_S < 10
    ends()
    assert client.wire.closed
    assert not gate.arriving
    assert counted(gate, Kind.STALLED) == 1


def test_a_renewed_identity_counts_from_the_next_connection_on(ca: Authority, gate: Gate, tmp_path: Path) -> None:
    """And one that is broken is an alarm, while the log goes on with what it had."""
    first = gate.context
    ca.identity(tmp_path / "log", "service:log")
    gate.refresh()
    renewed = gate.context
    assert renewed is not first
    (tmp_path / "log" / "certificate.pem").write_text("half a certif")
    gate.refresh()
    assert gate.context is renewed
    assert "certificate.pem" in gate.alarm
    client = Client(gate, client_context(ca.identity(tmp_path / "bridge", "service:bridge")))
    client.connect()
    assert client.ask(b"hello") == b"hello"


def test_an_identity_that_names_another_host_is_an_error_at_the_start(ca: Authority, tmp_path: Path) -> None:
    """Rather than at each client."""
    identity = ca.identity(tmp_path / "log", "service:log", hosts=["log.lan"])
    connections = Connections(LogSettings())
    with pytest.raises(SettingsError, match=r"at 127\.0\.0\.1: its certificate does not name this address"):
        Gate(identity, "127.0.0.1", connections, cast("Any", None))
