"""Publish a burst from one connection, with so little work that the broker sets the rate."""

import contextlib
import itertools
import select
import socket
import ssl
import struct
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from benchmarks.mqtt_broker import HOST, packet, text

STALL_TIMEOUT_S = 120.0
_PAUSE_S = 0.002
"""Mosquitto writes each PUBACK by itself, and waking up for each would take CPU time from the measured programs."""
_PACKET_IDS = 65_535
_PUBACK_BYTES = 4

Message = tuple[bytes, bytes]
"""The topic as MQTT encodes it, and the payload."""


@dataclass(frozen=True, slots=True)
class Listener:
    """A broker's port on this machine. It speaks TLS if `authorities` names the file that verifies its certificate."""

    port: int
    authorities: Path | None = None
    user: str = ""
    password: str = ""


class EncodedBurst:
    """The packets of messages with QoS 1, which are encoded in advance and can be sent to several brokers."""

    def __init__(self, messages: Iterable[Message], *, mqtt5: bool = False) -> None:
        self._level = 5 if mqtt5 else 4
        self._properties = b"\0" if mqtt5 else b""

        packets = []
        acknowledgements = []
        for number, (topic, payload) in enumerate(messages):
            packet_id = struct.pack("!H", number % _PACKET_IDS + 1)
            packets.append(packet(0x32, topic + packet_id + self._properties + payload))
            acknowledgements.append(b"\x40\x02" + packet_id)

        self._count = len(packets)
        self._offsets = [0, *itertools.accumulate(map(len, packets))]
        self._packets = memoryview(b"".join(packets))
        self._acknowledgements = b"".join(acknowledgements)

    def send(self, listener: Listener, window: int) -> None:
        """Keep `window` messages in flight until all are acknowledged. Raise ConnectionError at any other answer."""
        with self._connect(listener) as connection:
            sent = 0
            received_bytes = 0
            while received_bytes < len(self._acknowledgements):
                end = min(self._count, received_bytes // _PUBACK_BYTES + window)
                connection.sendall(self._packets[self._offsets[sent] : self._offsets[end]])
                sent = end

                time.sleep(_PAUSE_S)
                received = _receive_all_waiting(connection)
                if not self._acknowledgements.startswith(received, received_bytes):
                    raise ConnectionError(f"the broker has not accepted each message in order: {received[:20]!r}")
                received_bytes += len(received)

    def _connect(self, listener: Listener) -> socket.socket:
        connection = socket.create_connection((HOST, listener.port), STALL_TIMEOUT_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if listener.authorities:
            context = ssl.create_default_context(cafile=listener.authorities)
            connection = context.wrap_socket(connection, server_hostname="localhost")

        flags, login = (0xC2, text(listener.user) + text(listener.password)) if listener.user else (0x02, b"")
        header = text("MQTT") + struct.pack("!BBH", self._level, flags, 3600) + self._properties
        connection.sendall(packet(0x10, header + text(listener.user or "bench") + login))
        connack = connection.recv(4096)
        if connack[:1] != b"\x20" or connack[3:4] != b"\0":
            connection.close()
            raise ConnectionError(f"the broker has refused the connection: {connack!r}")
        return connection


def _receive_all_waiting(connection: socket.socket) -> bytes:
    """Wait for the broker, and return all that it has sent. With TLS, one read returns only one of its writes."""
    if not select.select([connection], [], [], STALL_TIMEOUT_S)[0]:
        raise TimeoutError(f"the broker has acknowledged nothing for {STALL_TIMEOUT_S:.0f} s")

    reads = []
    connection.setblocking(False)
    with contextlib.suppress(BlockingIOError, ssl.SSLWantReadError):
        while read := connection.recv(65_536):
            reads.append(read)
        raise ConnectionError("the broker has closed the connection")
    connection.settimeout(STALL_TIMEOUT_S)
    return b"".join(reads)


def publish(port: int, messages: Iterable[Message], window: int) -> None:
    """Publish once, with MQTT 3.1.1 and in plain text."""
    EncodedBurst(messages).send(Listener(port), window)
