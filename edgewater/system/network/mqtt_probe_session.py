"""A minimal blocking MQTT client, for probes that must not depend on a service's own client.

The agent's watchdog and `edgewater doctor --security` use it. The session is clean, and messages have QoS 0.

Limits: a timeout applies to each packet, because a response may be queued behind many retained messages. A whole step
ends after _STEP_S_MAX. Only the start of a packet is kept in memory.
"""

from __future__ import annotations

import contextlib
import socket
import time

_CONNECT, _CONNACK, _PUBLISH, _SUBSCRIBE, _SUBACK, _DISCONNECT = 0x10, 0x20, 0x30, 0x82, 0x90, 0xE0
_TYPE_MASK = 0xF0
_CLEAN_SESSION, _HAS_PASSWORD, _HAS_USER = 0x02, 0x40, 0x80
_LEVELS = {"3.1.1": 4, "5": 5}
_KEEPALIVE = b"\x00\x3c"
_PACKET_ID = b"\x00\x01"
_FIRST_FAILURE_CODE = 0x80
_STEP_S_MAX = 60.0
_CHUNK_BYTES = 1 << 16


class ProbeSession:
    """One session on a connection that the caller opens and closes. A step raises OSError if the connection ends."""

    def __init__(self, connection: socket.socket, version: str, timeout_s: float) -> None:
        self._connection = connection
        self._level = _LEVELS[version]
        self._no_properties = b"\x00" if version == "5" else b""
        self._timeout_s = timeout_s

    def log_in(self, client_id: str, user: str | None = None, password: str | None = None) -> int:
        """Return the code of the broker's CONNACK, which is 0 if it accepts the client."""
        flags = _CLEAN_SESSION
        fields = _encode_string(client_id)
        for flag, text in ((_HAS_USER, user), (_HAS_PASSWORD, password)):
            if text is not None:
                flags |= flag
                fields += _encode_string(text)

        header = _encode_string("MQTT") + bytes([self._level, flags]) + _KEEPALIVE + self._no_properties
        self._send(_CONNECT, header + fields)

        packet_type, body = self._read_packet(time.monotonic() + self._timeout_s)
        if packet_type != _CONNACK or len(body) < 2:
            raise ConnectionError("the server does not speak MQTT")
        return body[1]

    def subscribe(self, topic_filter: str) -> bool:
        """Return True if the broker grants the subscription."""
        self._send(_SUBSCRIBE, _PACKET_ID + self._no_properties + _encode_string(topic_filter) + b"\x00")
        body = self._wait_for(_SUBACK, _PACKET_ID, self._timeout_s)
        return body[-1] < _FIRST_FAILURE_CODE

    def publish(self, topic: str, payload: bytes) -> None:
        self._send(_PUBLISH, _encode_string(topic) + self._no_properties + payload)

    def wait_for_message(self, topic: str, timeout_s: float) -> None:
        self._wait_for(_PUBLISH, _encode_string(topic), timeout_s)

    def disconnect(self) -> None:
        with contextlib.suppress(OSError):  # A broker that refuses a step may have closed the connection.
            self._send(_DISCONNECT, b"")

    def _send(self, first_byte: int, body: bytes) -> None:
        header = bytearray([first_byte])
        remaining = len(body)
        while remaining >= 128:
            remaining, digit = divmod(remaining, 128)
            header.append(digit | 128)
        header.append(remaining)

        self._connection.settimeout(self._timeout_s)
        self._connection.sendall(header + body)

    def _wait_for(self, expected_type: int, prefix: bytes, timeout_s: float) -> bytes:
        deadline_s = time.monotonic() + _STEP_S_MAX
        while True:
            packet_type, body = self._read_packet(min(deadline_s, time.monotonic() + timeout_s))
            if packet_type == expected_type and body.startswith(prefix):
                return body

    def _read_packet(self, deadline_s: float) -> tuple[int, bytes]:
        (first_byte,) = self._read(1, deadline_s)
        length = 0
        for shift in (0, 7, 14, 21):
            (digit,) = self._read(1, deadline_s)
            length |= (digit & 127) << shift
            if digit < 128:
                break
        return first_byte & _TYPE_MASK, self._read(length, deadline_s)

    def _read(self, count: int, deadline_s: float) -> bytes:
        """Consume `count` bytes, and return the first _CHUNK_BYTES of them."""
        start = b""
        while count:
            remaining_s = deadline_s - time.monotonic()
            if remaining_s <= 0:
                raise TimeoutError("timed out")

            self._connection.settimeout(remaining_s)
            chunk = self._connection.recv(min(count, _CHUNK_BYTES))
            if not chunk:
                raise ConnectionError("the broker closed the connection")

            count -= len(chunk)
            start += chunk[: _CHUNK_BYTES - len(start)]
        return start


def _encode_string(text: str) -> bytes:
    encoded = text.encode()
    return len(encoded).to_bytes(2) + encoded
