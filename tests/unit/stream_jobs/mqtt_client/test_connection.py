"""The bridge's MQTT connection against a broker of a few lines: pieces, no room, the end, and what is no MQTT."""

from __future__ import annotations

import contextlib
import math
import select
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from stream_jobs.mqtt_client.connection import MqttConnection
from stream_jobs.mqtt_client.paho_client import ConnectAttempt
from tests.kit.wait import DEADLINE_S, until

CONNACK = b"\x20\x02\x00\x00"


def publish(number: int) -> bytes:
    """`number` as the payload and the packet id, topic `t`, QoS 1."""
    return b"\x32\x06\x00\x01t" + number.to_bytes(2) + bytes([number])


class Broker:
    """Its one client is the connection under test; `socket` is the broker's end."""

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

    def connect(self) -> None:
        """CONNECT, SUBSCRIBE, and their answers."""
        self.connection.tick(math.inf)
        until(lambda: self.connection.tick(math.inf) or self.connection.fileno() >= 0, what="the socket to be made")
        self.socket, _ = self._server.accept()
        self.socket.sendall(CONNACK)
        self.turn()
        while b"\x82" not in (asked := self.socket.recv(1000)):
            pass
        at = asked.index(b"\x82")
        self.socket.sendall(b"\x90\x03" + asked[at + 2 : at + 4] + b"\x01")
        self.turn()
        assert self.connection.connected

    def turn(self, messages_max: int = 128) -> int:
        """Wait for bytes unless some are left, and read."""
        if not self.connection.unread:
            assert select.select([self.connection.fileno()], [], [], DEADLINE_S)[0]
        found = self.connection.read(messages_max)
        if self.connection.wants_write:
            self.connection.write()
        return found

    def close(self) -> None:
        """Both ends."""
        self.connection.close()
        self.socket.close()
        self._server.close()


@pytest.fixture
def broker() -> Iterator[Broker]:
    """A connected one."""
    made = Broker()
    made.connect()
    with contextlib.closing(made):
        yield made


def acknowledged(broker: Broker, count: int) -> list[int]:
    """The packet ids of the next so many PUBACKs."""
    found = broker.socket.recv(4 * count, socket.MSG_WAITALL)
    assert found[::4] == b"\x40" * count
    return [int.from_bytes(found[at + 2 : at + 4]) for at in range(0, len(found), 4)]


def test_messages_in_one_piece_and_in_single_bytes(broker: Broker) -> None:
    """Each is handed over once, in order, and acknowledged; half a message waits without keeping anybody busy."""
    broker.socket.sendall(publish(1) + b"\xd0\x00" + publish(2) + publish(3)[:-1])
    assert broker.turn() == 2
    assert not broker.connection.unread
    assert acknowledged(broker, 2) == [1, 2]
    broker.socket.sendall(publish(3)[-1:])
    assert broker.turn() == 1
    assert broker.received == [1, 2, 3]
    assert acknowledged(broker, 1) == [3]


def test_the_brokers_receive_maximum_is_kept(broker: Broker) -> None:
    """More answers than it takes at once wait for their turn."""
    broker.connection._client.keep_to(3)
    for number in range(10):
        assert broker.connection.publish("a", bytes([number]))
    broker.connection.write()
    broker.socket.setblocking(False)
    sent = broker.socket.recv(1000)
    assert (sent.count(b"\x32\x06\x00\x01a"), sent[-1]) == (3, 2)


def test_a_turn_has_its_limit_and_the_rest_comes_in_the_next(broker: Broker) -> None:
    """What was taken from the socket but not handed over is said to be unread."""
    broker.socket.sendall(b"".join(publish(number) for number in range(10)))
    until(lambda: len(select.select([broker.connection.fileno()], [], [], 0)[0]) == 1, what="bytes")
    turns = [broker.turn(4)]
    while broker.connection.unread:
        turns.append(broker.turn(4))
    assert (sum(turns), max(turns)) == (10, 4)
    assert broker.received == list(range(10))
    assert acknowledged(broker, 10) == list(range(10))


def test_a_receiver_without_room_gets_nothing_more(broker: Broker) -> None:
    """Until it is asked again."""
    broker.room = 2
    broker.socket.sendall(b"".join(publish(number) for number in range(5)))
    broker.turn()
    assert broker.received == [0, 1]
    assert broker.connection.unread
    assert acknowledged(broker, 2) == [0, 1]
    broker.room = 100
    broker.turn()
    assert broker.received == [0, 1, 2, 3, 4]


def test_an_acknowledgement_among_the_messages_takes_none_of_them(broker: Broker) -> None:
    """While many publications of our own wait for theirs, paho would read that many packets at once."""
    for _ in range(5):
        assert broker.connection.publish("ack", b"x")
    broker.socket.sendall(b"\x40\x02\x00\x02" + b"".join(publish(number) for number in range(5)))
    broker.turn()
    assert broker.received == [0, 1, 2, 3, 4]


def test_the_end_of_the_connection_is_seen_and_half_a_message_is_forgotten(broker: Broker) -> None:
    """The next connection begins with its own bytes."""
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


def test_what_is_no_mqtt_ends_the_connection(broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    """With a warning that says so; what came before it is handed over."""
    broker.socket.sendall(publish(1) + b"\x30\xff\xff\xff\xff\x01")
    broker.turn()
    assert broker.received == [1]
    assert broker.connection.state == "disconnected"
    assert broker.connection.fileno() == -1
    assert "not MQTT 3.1.1" in caplog.text


def test_nothing_unread_is_left_when_the_connection_is_given_up(broker: Broker) -> None:
    """Else the loop would never sleep again."""
    broker.socket.sendall(publish(1) + publish(2))
    broker.turn(1)
    broker.connection.give_up()
    assert not broker.connection.unread
    assert broker.connection.fileno() == -1


def test_a_socket_that_nobody_wants_is_closed_when_it_was_made_before() -> None:
    """The attempt had ended when it was abandoned."""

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
