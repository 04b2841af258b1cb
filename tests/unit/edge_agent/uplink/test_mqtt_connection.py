"""The agent's MQTT connection, tested against a minimal fake broker."""

import contextlib
import queue
import socket
import struct
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from edge_agent.file_import.device_senders import DeviceSenderPool
from edge_agent.functions.supervision.mailbox import MESSAGE_BYTES_MAX
from edge_agent.settings import AgentSettings
from edge_agent.uplink import broker_failover, mqtt_connection
from edge_agent.uplink.idle_keepalive import KeepaliveStep
from edge_agent.uplink.mqtt_connection import (
    PACKET_BYTES_MAX,
    Connected,
    ConnectionEvent,
    Disconnected,
    MessageReceived,
    SubscriptionResult,
    UplinkConnection,
)
from edgewater.errors import DecodeError
from edgewater.protocol.acknowledgements import decode_acknowledgement
from edgewater.system.clock import SystemClock
from edgewater.tls import paho_adapter
from tests.support.data.spooled import batch
from tests.support.wait import DEADLINE_S, until

CONNACK = b"\x20\x02\x00\x00"
CONNACK_TAKES_3 = b"\x20\x06\x00\x00\x03\x21\x00\x03"
"""Of MQTT 5, with a Receive Maximum."""


class FewLines:
    """A minimal broker for one client. It sends CONNACK, denies the filters in `refused`, and publishes on demand."""

    def __init__(self, refused: set[str]) -> None:
        self.refused = refused
        self.asked: list[str] = []
        self.pings = 0
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port = self._server.getsockname()[1]
        self._client: socket.socket | None = None
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _packet(self, client: socket.socket) -> tuple[int, bytes]:
        first = client.recv(1)
        if not first:
            raise ConnectionError
        length = shift = 0
        while True:
            (byte,) = client.recv(1)
            length |= (byte & 0x7F) << shift
            shift += 7
            if not byte & 0x80:
                return first[0], client.recv(length, socket.MSG_WAITALL) if length else b""

    def _serve(self) -> None:
        client, _ = self._server.accept()
        self._client = client
        try:
            while True:
                kind, body = self._packet(client)
                if kind == 0x10:
                    client.sendall(CONNACK)
                elif kind == 0xC0:
                    self.pings += 1
                    client.sendall(b"\xd0\x00")
                elif kind == 0x82:
                    (size,) = struct.unpack_from("!H", body, 2)
                    topic = body[4 : 4 + size].decode()
                    self.asked.append(topic)
                    client.sendall(b"\x90\x03" + body[:2] + (b"\x80" if topic in self.refused else b"\x01"))
        except OSError, IndexError, ValueError:
            client.close()

    def publish(self, topic: str, payload: bytes) -> None:
        """Send a message with QoS 0."""
        assert self._client is not None
        body = struct.pack("!H", len(topic.encode())) + topic.encode() + payload
        left, length = len(body), bytearray()
        while not length or left:
            left, byte = left >> 7, left & 0x7F
            length.append(byte | (0x80 if left else 0))
        self._client.sendall(b"\x30" + length + body)

    def close(self) -> None:
        if self._client is not None:
            with contextlib.suppress(OSError):
                self._client.shutdown(socket.SHUT_RDWR)
        self._server.close()
        self._thread.join(DEADLINE_S)


class Bench:
    """A connection to the fake broker, together with the events and messages that it delivers."""

    def __init__(self, refused: set[str]) -> None:
        self.broker = FewLines(refused)
        self.events: queue.Queue[ConnectionEvent] = queue.Queue()
        self.taken: queue.Queue[tuple[str, bytes, bool, tuple[str, ...]]] = queue.Queue()
        self.connection = UplinkConnection(
            f"mqtt://127.0.0.1:{self.broker.port}", client_id="c", topic="edgewater/ack/d", queued_bytes_max=1000,
            deliver=self.events.put, take=lambda *message: self.taken.put(message),
        )  # fmt: skip
        self.connection.start()

    def event(self) -> ConnectionEvent:
        """Wait for the next event and return it."""
        return self.events.get(timeout=DEADLINE_S)


@pytest.fixture
def bench(request: Any) -> Iterator[Bench]:
    """Provide a connection to a broker that denies certain topics."""
    found = Bench(set(getattr(request, "param", ())))
    yield found
    found.connection.close()
    found.broker.close()


@pytest.mark.parametrize("bench", [["secret/#"]], indirect=True)
def test_denied_function_topic_is_reported_and_the_connection_stays_open(bench: Bench) -> None:
    assert isinstance(bench.event(), Connected)
    bench.connection.listen(("secret/#",))
    bench.connection.listen(("secret/#", "open/+"))
    bench.connection.listen(("secret/#", "open/+"))
    answers = [bench.event(), bench.event()]
    assert all(isinstance(each, SubscriptionResult) for each in answers)
    told = {each.connection.settled(each)[0]: each.refused for each in answers}  # type: ignore[arg-type, union-attr]
    assert told["open/+"] == ""
    assert "Unspecified error" in told["secret/#"] or "failure" in told["secret/#"].lower()
    assert bench.broker.asked == ["edgewater/ack/d", "secret/#", "open/+"]
    bench.broker.publish("edgewater/ack/d", b"still here")
    event = bench.event()
    assert isinstance(event, MessageReceived)
    assert event.payload == b"still here"


def test_function_messages_go_to_the_callback_and_not_the_event_queue(bench: Bench) -> None:
    assert isinstance(bench.event(), Connected)
    bench.broker.publish("open/a", b"1")
    assert bench.taken.get(timeout=DEADLINE_S) == ("open/a", b"1", False, ())
    assert bench.events.empty()


def test_huge_message_is_truncated_and_the_connection_stays_open(bench: Bench) -> None:
    assert isinstance(bench.event(), Connected)
    bench.broker.publish("open/a", bytes(32 << 20))
    topic, taken, _, _ = bench.taken.get(timeout=DEADLINE_S)
    assert topic == "open/a"
    assert MESSAGE_BYTES_MAX < len(taken) <= PACKET_BYTES_MAX + (128 << 10)
    bench.broker.publish("edgewater/ack/d", bytes(100_000))
    event = bench.event()
    assert isinstance(event, MessageReceived)
    with pytest.raises(DecodeError, match="at most 8192"):
        decode_acknowledgement(event.payload)
    bench.broker.publish("open/a", b"1")
    assert bench.taken.get(timeout=DEADLINE_S) == ("open/a", b"1", False, ())


@pytest.mark.parametrize("bench", [["edgewater/ack/d"]], indirect=True)
def test_denied_acknowledgement_topic_ends_the_connection(bench: Bench) -> None:
    event = bench.event()
    assert isinstance(event, Disconnected)
    assert "subscription to edgewater/ack/d refused" in event.reason
    assert event.connection.subscription_refused


@contextlib.contextmanager
def connected_by_mqtt_5() -> Iterator[tuple[UplinkConnection, socket.socket]]:
    """Provide an MQTT 5 connection and the broker's end of its socket."""
    events: queue.Queue[ConnectionEvent] = queue.Queue()
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(DEADLINE_S)
        url = f"mqtt://127.0.0.1:{server.getsockname()[1]}"
        connection = UplinkConnection(
            url, client_id="c", topic="t", deliver=events.put, queued_bytes_max=10_000, version="5"
        )
        connection.start()
        client, _ = server.accept()
        with client:
            client.settimeout(DEADLINE_S)
            client.recv(1000)
            client.sendall(CONNACK_TAKES_3)
            message_id = client.recv(1000)[2:4]
            client.sendall(b"\x90\x04" + message_id + b"\x00\x01")
            assert isinstance(events.get(timeout=DEADLINE_S), Connected)
            yield connection, client
        connection.close()


def test_messages_in_flight_respect_the_brokers_receive_maximum() -> None:
    with connected_by_mqtt_5() as (connection, client):
        for number in range(10):
            assert connection.publish("a", b"%d" % number)
        sent = b""
        while len(sent) < 3 * 9:
            sent += client.recv(1000)
        client.settimeout(0.2)
        with pytest.raises(TimeoutError):
            client.recv(1000)
        client.settimeout(DEADLINE_S)
        client.sendall(b"\x40\x02" + sent[5:7])
        assert client.recv(1000)[-1:] == b"3"


def test_mqtt5_subscribe_carries_a_subscription_identifier() -> None:
    with connected_by_mqtt_5() as (connection, client):
        connection.listen(("open/+",))
        assert client.recv(1000)[4:] == b"\x02\x0b\x01\x00\x06open/+\x01"


def test_abort_resets_the_connection_instead_of_sending_what_is_queued(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mqtt_connection, "_LOOP_S", 0.01)
    with connected_by_mqtt_5() as (connection, client):
        connection.publish("a", bytes(500_000))
        client.recv(1)
        connection.abort()
        with pytest.raises(ConnectionResetError):
            list(iter(lambda: client.recv(1 << 16), b""))


def test_slowly_arriving_message_counts_as_a_transfer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mqtt_connection, "_LOOP_S", 0.01)
    with connected_by_mqtt_5() as (connection, client):
        assert connection.send_queue.transfer_count == 0
        client.sendall(b"\x30\xff\xff\x0f")
        until(lambda: client.send(b"x") and connection.send_queue.transfer_count, what="a transfer")


def test_only_an_advancing_and_incomplete_upload_counts_as_a_transfer(monkeypatch: pytest.MonkeyPatch) -> None:
    client = paho_adapter.TruncatingPahoClient("c", tls=None, connect_timeout_s=1, packet_bytes_max=1000)

    def check(*, written: int = 0, undelivered: int, sacked: int = 0) -> bool:
        client._written_bytes += written
        monkeypatch.setattr(paho_adapter, "_read_tcp_queue", lambda _: (undelivered, sacked))
        return client.check_transfer()

    assert not check(written=100, undelivered=0), "a hung broker's kernel accepts this too"
    assert not check(written=9000, undelivered=9000)
    assert check(undelivered=8000)
    assert check(undelivered=8000, sacked=1), "segments arrive behind a lost one"
    assert not check(undelivered=8000, sacked=1)


def test_withheld_puback_leads_to_a_new_connection(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(broker_failover, "PUBACK_TIMEOUT_S", 0.1)
    monkeypatch.setattr(broker_failover, "KEEPALIVE_S", 1200)
    with contextlib.ExitStack() as stack:
        broker = stack.enter_context(contextlib.closing(FewLines(set())))
        settings = AgentSettings(mqtt=f"mqtt://127.0.0.1:{broker.port}")
        pool = DeviceSenderPool(tmp_path, settings, DEADLINE_S, SystemClock())
        stack.callback(pool.close_all)
        device = pool.open("d")
        device.submit([batch()], {})
        until(lambda: "has not acknowledged a message" in device.sender.status.last_error, what="the timeout")
        broker._server.settimeout(DEADLINE_S)
        second, _ = broker._server.accept()
        second.close()


@pytest.mark.parametrize(("response", "is_refusal"), [(b"\x20\x02\x00\x05", True), (b"", False)])
def test_import_tells_a_refusal_in_any_wording_from_a_lost_connection(
    tmp_path: Path, response: bytes, is_refusal: bool
) -> None:
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        server.settimeout(DEADLINE_S)
        settings = AgentSettings(mqtt=f"mqtt://127.0.0.1:{server.getsockname()[1]}")
        pool = DeviceSenderPool(tmp_path, settings, DEADLINE_S, SystemClock())
        stack.callback(pool.close_all)
        device = pool.open("d")
        device.submit([batch()], {})

        with server.accept()[0] as client:
            client.recv(1000)
            client.sendall(response)
        until(lambda: device.sender.status.last_error, what="the end of the connection")
        device.sender.status.problems.record("connect", "any text")

        assert ("cannot be reached" in pool._format_timeout_error(device)) != is_refusal


def test_long_keepalive_does_not_extend_the_wait_for_connack(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mqtt_connection, "_LOOP_S", 0.01)
    monkeypatch.setattr(mqtt_connection, "_ACCEPT_TIMEOUT_S", 0.05)
    events: queue.Queue[ConnectionEvent] = queue.Queue()
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"mqtt://127.0.0.1:{server.getsockname()[1]}"
        connection = UplinkConnection(url, client_id="c", topic="t", deliver=events.put, queued_bytes_max=1000)
        connection.keepalive_s = 1200
        connection.start()
        event = events.get(timeout=DEADLINE_S)
    assert isinstance(event, Disconnected)
    assert "has not accepted the connection" in event.reason
    assert connection.was_rejected


def test_every_write_postpones_the_next_ping() -> None:
    client = paho_adapter.TruncatingPahoClient("c", tls=None, connect_timeout_s=1, packet_bytes_max=1000)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        client._sock = ours
        client._last_msg_out = 0.0
        client.publish("t", b"x")
        assert theirs.recv(100).endswith(b"tx")
    assert client._last_msg_out > 0


def test_listen_after_disconnect_sends_nothing(bench: Bench) -> None:
    assert isinstance(bench.event(), Connected)
    bench.broker.close()
    assert isinstance(bench.event(), Disconnected)
    assert not bench.connection.was_rejected
    bench.connection.listen(("late",))
    assert bench.broker.asked == ["edgewater/ack/d"]


def test_open_connection_follows_its_keepalive_step(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mqtt_connection, "_LOOP_S", 0.02)
    assert isinstance(bench.event(), Connected)
    sock: Any = bench.connection._client.socket()

    bench.connection.keepalive_step = KeepaliveStep(probe_s=240)
    until(lambda: sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE), what="the probes")
    assert (sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE), bench.broker.pings) == (240, 0)

    bench.connection.keepalive_step = KeepaliveStep(ping_s=1)
    until(lambda: bench.broker.pings, DEADLINE_S / 6, "a ping before the keep-alive of CONNECT is due")
    assert not sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
