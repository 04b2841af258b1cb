"""Test the MQTT connection against a minimal fake broker: partial reads, backpressure, disconnects, invalid data."""

import contextlib
import math
import select
import socket
import ssl
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from edgewater.system.operating_system import POLL_PEER_CLOSED
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.identity import server_context
from edgewater.tls.service_context import get_service_context
from stream_jobs.ingest.mqtt_client.connection import MqttConnection
from stream_jobs.ingest.mqtt_client.paho_client import PUBLISHES_MAX, ConnectAttempt, PahoClient
from stream_jobs.ingest.mqtt_client.persistent_session import PersistentConnection
from stream_jobs.ingest.mqtt_client.pinging_connection import PingingConnection
from tests.support.data.certificates import Authority
from tests.support.wait import DEADLINE_S, until

CONNACK = b"\x20\x02\x00\x00"


def publish(number: int) -> bytes:
    """Return a QoS 1 PUBLISH to topic `t`, with `number` as its payload and packet id."""
    return b"\x32\x06\x00\x01t" + number.to_bytes(2) + bytes([number])


class Broker:
    """A fake broker whose only client is the connection under test. `socket` is the broker's end."""

    def __init__(self, room: int = 1 << 20) -> None:
        self._server = socket.create_server(("127.0.0.1", 0))
        self.received: list[int] = []
        self.room = room
        self.connection = MqttConnection(
            f"mqtt://127.0.0.1:{self._server.getsockname()[1]}", "bridge", ["t"], self._take
        )

    def _take(self, topic: str, payload: bytes) -> bool:
        assert topic == "t"
        self.received.append(payload[0])
        return len(self.received) < self.room

    def receive_whole_reads(self) -> None:
        """Replace the connection with that of a bridge."""
        self.connection = PingingConnection(f"mqtt://{self.connection.name}", "bridge", self._take_read)
        self.connection.subscribe(["t"])

    def _take_read(self, messages: Iterable[tuple[str, bytes]]) -> bool:
        return all(self._take(topic, payload) for topic, payload in messages)

    def accept(self, connack: bytes = CONNACK) -> None:
        """Accept the client's CONNECT."""
        self.connection.tick(math.inf)
        until(lambda: self.connection.tick(math.inf) or self.connection.fileno() >= 0, what="the socket to be made")
        self.socket, _ = self._server.accept()
        self.socket.sendall(connack)
        self.turn()

    def connect(self) -> None:
        """Accept the client's CONNECT and SUBSCRIBE."""
        self.accept()
        while b"\x82" not in (asked := self.socket.recv(1000)):
            pass
        at = asked.index(b"\x82")
        self.socket.sendall(b"\x90\x03" + asked[at + 2 : at + 4] + b"\x01")
        self.turn()
        assert self.connection.connected

    def turn(self, messages_max: int = 128) -> int:
        """Wait for data unless some is buffered, then let the connection read."""
        if not self.connection.unread:
            assert select.select([self.connection.fileno()], [], [], DEADLINE_S)[0]
        found = self.connection.read(messages_max)
        if self.connection.wants_write:
            self.connection.write()
        return found

    def close(self) -> None:
        """Close both ends."""
        self.connection.close()
        self.socket.close()
        self._server.close()


@pytest.fixture
def broker() -> Iterator[Broker]:
    """A fake broker with a connected client."""
    made = Broker()
    made.connect()
    with contextlib.closing(made):
        yield made


def acknowledged(broker: Broker, count: int) -> list[int]:
    """Read this many PUBACKs and return their packet ids."""
    found = broker.socket.recv(4 * count, socket.MSG_WAITALL)
    assert found[::4] == b"\x40" * count
    return [int.from_bytes(found[at + 2 : at + 4]) for at in range(0, len(found), 4)]


def test_messages_are_delivered_once_and_in_order_however_the_bytes_arrive(broker: Broker) -> None:
    broker.socket.sendall(publish(1) + b"\xd0\x00" + publish(2) + publish(3)[:-1])
    assert broker.turn() == 2
    assert not broker.connection.unread
    assert acknowledged(broker, 2) == [1, 2]
    broker.socket.sendall(publish(3)[-1:])
    assert broker.turn() == 1
    assert broker.received == [1, 2, 3]
    assert acknowledged(broker, 1) == [3]


def test_publishes_respect_the_brokers_receive_maximum(broker: Broker) -> None:
    broker.connection._client.limit_in_flight(3)
    for number in range(10):
        assert broker.connection.publish("a", bytes([number]))
    broker.connection.write()
    broker.socket.setblocking(False)
    sent = broker.socket.recv(1000)
    assert (sent.count(b"\x32\x06\x00\x01a"), sent[-1]) == (3, 2)


def test_only_the_first_collected_message_has_qos_1(broker: Broker) -> None:
    for _ in range(2):
        for payload in (b"x", b"y", bytes(200)):
            assert broker.connection.collect("a", payload)
        broker.connection.send_collected()

        sent = broker.socket.recv(220, socket.MSG_WAITALL)
        assert sent[:5] == b"\x32\x06\x00\x01a"
        assert sent[7:] == b"x" + b"\x30\x04\x00\x01ay" + b"\x30\xcb\x01\x00\x01a" + bytes(200)


def test_broker_that_reads_no_collected_messages_gets_a_bounded_queue_and_is_dropped(broker: Broker) -> None:
    connection = broker.connection
    connection._client.socket().setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    for _ in range(2000):
        assert connection.collect("a", bytes(1000))
    connection.send_collected()
    assert connection.wants_write

    assert sum(connection.collect("a", b"x") for _ in range(1000)) < PUBLISHES_MAX
    connection.tick(math.inf)
    assert "has acknowledged nothing" in connection.problem


def test_window_may_be_full_unless_the_broker_has_sent_twice_as_much_before(broker: Broker) -> None:
    for count, expected in ((1, True), (1, True), (20, True), (20, True), (10, False), (11, True)):
        broker.socket.sendall(b"".join(publish(number + 1) for number in range(count)))
        assert broker.turn() == count
        assert broker.connection.window_may_be_full is expected


def test_read_stops_at_its_limit_and_reports_unread_messages(broker: Broker) -> None:
    broker.socket.sendall(b"".join(publish(number) for number in range(1, 11)))
    until(lambda: len(select.select([broker.connection.fileno()], [], [], 0)[0]) == 1, what="bytes")
    turns = [broker.turn(4)]
    while broker.connection.unread:
        turns.append(broker.turn(4))
    assert (sum(turns), max(turns)) == (10, 4)
    assert broker.received == list(range(1, 11))
    assert acknowledged(broker, 10) == list(range(1, 11))


def test_read_stops_when_the_receiver_is_full(broker: Broker) -> None:
    broker.room = 2
    broker.socket.sendall(b"".join(publish(number) for number in range(1, 6)))
    broker.turn()
    assert broker.received == [1, 2]
    assert broker.connection.unread
    assert acknowledged(broker, 2) == [1, 2]
    broker.room = 100
    broker.turn()
    assert broker.received == [1, 2, 3, 4, 5]


def test_bridge_acknowledges_only_the_messages_that_its_receiver_has_taken() -> None:
    with contextlib.closing(Broker(room=2)) as broker:
        broker.receive_whole_reads()
        broker.connect()
        broker.socket.sendall(b"".join(publish(number) for number in range(1, 6)))
        assert (broker.turn(), broker.received, broker.connection.unread) == (2, [1, 2], True)
        assert acknowledged(broker, 2) == [1, 2]

        broker.room = 100
        assert (broker.turn(), broker.received, broker.connection.unread) == (3, [1, 2, 3, 4, 5], False)
        assert acknowledged(broker, 3) == [3, 4, 5]


def test_puback_between_messages_does_not_swallow_any(broker: Broker) -> None:
    """With many publishes in flight, paho would read that many packets at once."""
    for _ in range(5):
        assert broker.connection.publish("ack", b"x")
    broker.socket.sendall(b"\x40\x02\x00\x02" + b"".join(publish(number) for number in range(1, 6)))
    broker.turn()
    assert broker.received == [1, 2, 3, 4, 5]


def test_disconnect_is_detected_and_discards_a_partial_message(broker: Broker) -> None:
    broker.socket.sendall(publish(1)[:3])
    broker.turn()
    broker.socket.close()
    broker.turn()
    assert broker.connection.state == "disconnected"
    assert broker.connection.fileno() == -1
    broker.connect()
    broker.socket.sendall(publish(2))
    broker.turn()
    assert broker.received == [2]


def read_subscribe(broker: Broker) -> bytes:
    """Read one short SUBSCRIBE and return its packet id."""
    kind, length = broker.socket.recv(2, socket.MSG_WAITALL)
    assert kind == 0x82
    return broker.socket.recv(length, socket.MSG_WAITALL)[:2]


def test_one_refused_subscribe_of_several_ends_the_connection(broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    broker.connection._subscribe_filters_max = 1
    broker.connection.subscribe(["t", "edgewater/batch/7/+", "v"])
    first, second = read_subscribe(broker), read_subscribe(broker)
    broker.socket.sendall(b"\x90\x03" + first + b"\x80" + b"\x90\x03" + second + b"\x01")
    broker.turn()
    assert (broker.connection.state, broker.connection.fileno()) == ("subscription refused", -1)
    assert broker.connection.subscription_refused
    (message,) = caplog.messages
    assert "subscription to edgewater/{batch,hello,report}/SHARD/+; allow it to the user in the setting mqtt" in message


def test_later_subscribe_without_an_answer_ends_the_connection(broker: Broker) -> None:
    broker.connection.subscribe(["t", "u"])
    broker.connection.tick(1000.0)
    broker.connection.tick(1025.0)
    assert broker.connection.connected
    broker.connection.tick(1031.0)
    assert not broker.connection.connected
    assert broker.connection.problem.startswith("does not answer the subscription to u;")


def test_persistent_session_subscribes_again_if_its_last_subscribe_was_not_confirmed(broker: Broker) -> None:
    broker.connection.close()
    broker.socket.close()
    url = f"mqtt://{broker.connection.name}"
    broker.connection = PersistentConnection(url, "mapping", ["t"], lambda _: True, lambda _: None)
    broker.connect()
    for connack in (CONNACK, b"\x20\x02\x01\x00"):  # The broker has lost the session, and then has an empty one.
        broker.socket.close()
        broker.turn()
        broker.accept(connack)
        assert broker.connection.state == "subscribing"


def test_invalid_data_closes_the_connection_with_a_warning(broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    broker.socket.sendall(publish(1) + b"\x30\xff\xff\xff\xff\x01")
    broker.turn()
    assert broker.received == [1]
    assert broker.connection.state == "disconnected"
    assert broker.connection.fileno() == -1
    assert "not MQTT 3.1.1" in caplog.text


def test_aborting_the_connection_clears_the_unread_flag(broker: Broker) -> None:
    """Otherwise the event loop would never sleep again."""
    broker.socket.sendall(publish(1) + publish(2))
    broker.turn(1)
    broker.connection.abort()
    assert not broker.connection.unread
    assert broker.connection.fileno() == -1


def test_abandoning_a_finished_connect_attempt_closes_its_socket() -> None:

    class Client:
        prepared: socket.socket | None = None

        def prepare(self) -> None:
            self.prepared = made

    made = socket.socket()
    client: Any = Client()
    attempt = ConnectAttempt(client)
    attempt.run()
    attempt.abandon()
    assert (made.fileno(), client.prepared) == (-1, None)


def test_connection_sends_small_packets_without_delay(broker: Broker) -> None:
    with socket.fromfd(broker.connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as own_end:
        assert own_end.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


def test_certificate_rejected_after_the_handshake_is_explained(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """With TLS 1.3, the client's handshake succeeds, and the broker's alert arrives instead of CONNACK."""
    authority = Authority()
    broker_identity = authority.identity(tmp_path / "broker", "service:mqtt")
    identity = authority.identity(tmp_path / "bridge", "service:bridge")
    authority.revoke(broker_identity, identity)
    context = server_context(broker_identity)
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as thread:
        server.settimeout(DEADLINE_S)
        handshake = thread.submit(lambda: context.wrap_socket(server.accept()[0], server_side=True))
        url = f"mqtts://127.0.0.1:{server.getsockname()[1]}"
        connection = MqttConnection(url, "bridge", ["t"], lambda *_: True, identity=str(identity))
        with contextlib.closing(connection):
            connection.tick(math.inf)
            assert isinstance(handshake.exception(DEADLINE_S), ssl.SSLCertVerificationError)

            def poll_log() -> str:
                if connection.fileno() >= 0:
                    connection.read(1)
                else:
                    connection.tick(math.inf)
                return caplog.text

            logged = until(poll_log, what="the problem to be logged")
    assert "closed the connection: " in logged
    assert "revoked" in logged.partition("closed the connection: ")[2]


def test_messages_in_separate_tls_records_become_one_run_before_the_end_is_noticed(tmp_path: Path) -> None:
    authority = Authority()
    context = server_context(authority.identity(tmp_path / "broker", "service:mqtt"))
    tls = get_service_context(str(authority.identity(tmp_path / "bridge", "service:bridge")), MQTT_SERVICE)
    client = PahoClient("bridge", version="3.1.1", persistent=False, tls=tls)
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(DEADLINE_S)
        attempt = client.start_connect(*server.getsockname())
        with context.wrap_socket(server.accept()[0], server_side=True) as brokers_end:
            attempt.join(DEADLINE_S)
            client.reconnect()
            brokers_end.recv(1000)
            for number in range(1, 6):
                brokers_end.sendall(publish(number))

    with client.socket() as own_end:
        poll = select.poll()
        poll.register(own_end, POLL_PEER_CLOSED)
        assert poll.poll(DEADLINE_S * 1000)

        assert client.fill_buffer()
        assert client.incoming.next_run(100).packet_ids == [1, 2, 3, 4, 5]
        with pytest.raises(OSError, match=r"closed|EOF"):
            client.fill_buffer()
