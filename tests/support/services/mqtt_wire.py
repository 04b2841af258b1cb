"""A synchronous client for MQTT 3.1.1 and 5, with which a test decides the order of all packets.

It shares no code with the broker. Properties are encoded and decoded by paho, and have paho's names.
"""

import socket
from dataclasses import dataclass, field
from typing import Any

from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties, VariableByteIntegers

from tests.support.wait import DEADLINE_S

MQTT_311 = 4
MQTT_5 = 5
_PACKET_ID = b"\x00\x07"
"""Every request has this id, so a broker that remembers an id for too long drops a message."""


@dataclass(frozen=True)
class Message:
    """An application message, as it is published or received."""

    topic: str
    payload: bytes
    qos: int = 0
    retain: bool = False
    properties: dict[str, Any] = field(default_factory=dict)


def _with_length(data: bytes) -> bytes:
    return len(data).to_bytes(2) + data


class WireClient:
    """A connection to a local broker. Messages collect in `received` whenever the client waits for a packet."""

    def __init__(self, port: int, version: int) -> None:
        self.version = version
        self.received: list[Message] = []
        self.unacknowledged: list[bytes] = []
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=DEADLINE_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = self._socket.makefile("rb")

    def connect(self, client_id: str, will: Message | None = None, **properties: Any) -> dict[str, Any]:
        """Start a clean session, and return the properties of the CONNACK."""
        flags = 0x02
        payload = _with_length(client_id.encode())
        if will:
            flags |= 0x04 | will.qos << 3 | will.retain << 5
            payload += self._encode_properties(PacketTypes.WILLMESSAGE, will.properties)
            payload += _with_length(will.topic.encode()) + _with_length(will.payload)
        header = _with_length(b"MQTT") + bytes([self.version, flags]) + (600).to_bytes(2)
        self._send(PacketTypes.CONNECT, header + self._encode_properties(PacketTypes.CONNECT, properties) + payload)

        reply = self._expect(PacketTypes.CONNACK)
        assert reply[:2] == b"\0\0", f"{client_id} got the CONNACK {reply.hex()}"
        return self._decode_properties(PacketTypes.CONNACK, reply[2:])[0]

    def subscribe(self, topic_filter: str, options: int, **properties: Any) -> int:
        """Subscribe with a byte of subscription options, and return the granted QoS or the reason for a refusal."""
        header = _PACKET_ID + self._encode_properties(PacketTypes.SUBSCRIBE, properties)
        self._send(PacketTypes.SUBSCRIBE, header + _with_length(topic_filter.encode()) + bytes([options]), flags=2)
        return self._expect_reply(PacketTypes.SUBACK)[-1]

    def unsubscribe(self, topic_filter: str) -> int:
        """Unsubscribe, and return the reason code, which is 0 in MQTT 3.1.1."""
        header = _PACKET_ID + self._encode_properties(PacketTypes.UNSUBSCRIBE, {})
        self._send(PacketTypes.UNSUBSCRIBE, header + _with_length(topic_filter.encode()), flags=2)
        return int.from_bytes(self._expect_reply(PacketTypes.UNSUBACK)[-1:])

    def publish(self, message: Message, repeats: int = 0) -> int:
        """Publish, and return the reason code. With QoS 2, send both PUBLISH and PUBREL another `repeats` times."""
        self.send_publish(message)

        if message.qos == 0:
            self.ping()
            return 0
        if message.qos == 1:
            return self.wait_for_puback()

        reason = int.from_bytes(self._expect_reply(PacketTypes.PUBREC)[:1])
        for _ in range(repeats):
            self.send_publish(message, dup=True)
            self._expect_reply(PacketTypes.PUBREC)
        for _ in range(1 + repeats):
            self._send(PacketTypes.PUBREL, _PACKET_ID, flags=2)
            self._expect_reply(PacketTypes.PUBCOMP)
        return reason

    def send_publish(self, message: Message, *, dup: bool = False) -> None:
        """Send a PUBLISH without waiting for an answer."""
        body = _with_length(message.topic.encode()) + (_PACKET_ID if message.qos else b"")
        body += self._encode_properties(PacketTypes.PUBLISH, message.properties) + message.payload
        self._send(PacketTypes.PUBLISH, body, dup << 3 | message.qos << 1 | message.retain)

    def wait_for_puback(self) -> int:
        """Wait for the acknowledgement of a message with QoS 1, and return its reason code."""
        return int.from_bytes(self._expect_reply(PacketTypes.PUBACK)[:1])

    def ping(self) -> None:
        """Wait until the broker has handled everything that this client has sent."""
        self._send(PacketTypes.PINGREQ, b"")
        self._expect(PacketTypes.PINGRESP)

    def receive(self) -> None:
        """Wait for one more message."""
        self._expect(PacketTypes.PUBLISH)

    def acknowledge(self) -> None:
        """Acknowledge all messages that have been received with QoS 1."""
        for packet_id in self.unacknowledged:
            self._send(PacketTypes.PUBACK, packet_id)
        self.unacknowledged.clear()

    def disconnect(self, reason: int = 0) -> None:
        """Send DISCONNECT, and wait until the broker closes the connection."""
        self._send(PacketTypes.DISCONNECT, bytes([reason]) if reason else b"")
        self.wait_closed()

    def break_off(self) -> None:
        """End the connection without DISCONNECT, and wait until the broker has noticed."""
        self._socket.shutdown(socket.SHUT_WR)
        self.wait_closed()

    def wait_closed(self) -> None:
        """Discard packets until the broker closes the connection."""
        self._reader.read()
        self.close()

    def close(self) -> None:
        """Close the socket."""
        self._reader.close()
        self._socket.close()

    def _send(self, packet_type: int, body: bytes, flags: int = 0) -> None:
        self._socket.sendall(bytes([packet_type << 4 | flags]) + VariableByteIntegers.encode(len(body)) + body)

    def _read(self, count: int) -> bytes:
        data = self._reader.read(count)
        if len(data) < count:
            raise ConnectionError("the broker closed the connection")
        return data

    def _expect(self, expected_type: int) -> bytes:
        """Return the body of the next packet of this type. Only messages may come before it."""
        while True:
            packet_type, flags = divmod(self._read(1)[0], 16)
            length = self._read(1)
            while length[-1] & 0x80:
                length += self._read(1)
            body = self._read(VariableByteIntegers.decode(length)[0])

            if packet_type == PacketTypes.PUBLISH:
                self._store_message(flags, body)
            if packet_type == expected_type:
                return body
            assert packet_type == PacketTypes.PUBLISH, f"unexpected {PacketTypes.Names[packet_type]}: {body.hex()}"

    def _expect_reply(self, expected_type: int) -> bytes:
        body = self._expect(expected_type)
        assert body[:2] == _PACKET_ID, f"the reply {body.hex()} has another packet id"
        return body[2:]

    def _store_message(self, flags: int, body: bytes) -> None:
        assert not flags & 0x08, "a first delivery is marked as a duplicate"
        topic_end = 2 + int.from_bytes(body[:2])
        rest = body[topic_end:]
        qos = flags >> 1 & 3
        if qos:
            packet_id, rest = rest[:2], rest[2:]
            assert packet_id not in (b"\0\0", *self.unacknowledged), f"the packet id {packet_id.hex()} is not free"
            self.unacknowledged.append(packet_id)

        properties, payload = self._decode_properties(PacketTypes.PUBLISH, rest)
        self.received.append(Message(body[2:topic_end].decode(), payload, qos, bool(flags & 1), properties))

    def _encode_properties(self, packet_type: int, values: dict[str, Any]) -> bytes:
        if self.version == MQTT_311:
            assert not values, "MQTT 3.1.1 has no properties"
            return b""
        properties = Properties(packet_type)
        for name, value in values.items():
            setattr(properties, name, value)
        return bytes(properties.pack())

    def _decode_properties(self, packet_type: int, data: bytes) -> tuple[dict[str, Any], bytes]:
        """Return the properties at the start of `data`, and the bytes after them."""
        if self.version == MQTT_311:
            return {}, data
        properties, length = Properties(packet_type).unpack(data)
        return properties.json(), data[length:]
