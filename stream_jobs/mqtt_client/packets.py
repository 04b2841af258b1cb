"""Bytes from an MQTT broker (3.1.1 or 5) cut into packets, and a PUBLISH read from one. Pure.

paho asks the system for each packet in three calls and makes several objects of it: 40 % of what a message of a
third-party device cost. So the bytes come in big pieces, PUBLISH packets are read here, and every other packet is given
to paho as it is.

**Delivery**: bytes are taken out once, in order; bytes that are no MQTT are a DecodeError, after which the connection
cannot be used. **Bounds**: PACKET_BYTES_MAX and one piece read, whatever the broker lets through (MQTT's own limit is
256 MiB): of a longer PUBLISH the payload's beginning is kept, longer than any reader takes, and the rest is thrown away
as it comes.
"""

from __future__ import annotations

import msgspec

from edgewater.errors import DecodeError
from edgewater.limits import LOG_RECORD_BYTES_MAX, MIB

__all__ = ["PACKET_BYTES_MAX", "Packets", "Publish"]

PACKET_BYTES_MAX = MIB + 128 * 1024
_TOPIC_BYTES_MAX = 65_535
assert PACKET_BYTES_MAX > LOG_RECORD_BYTES_MAX + _TOPIC_BYTES_MAX, "what is cut has to be refused by who reads it"
_PUBLISH = 0x30
_LENGTH_BYTES_MAX = 4


class Publish(msgspec.Struct, frozen=True, gc=False):
    """One PUBLISH. `packet_id` is 0 for QoS 0. A topic that is no UTF-8 has its bytes escaped."""

    topic: str
    payload: bytes
    packet_id: int
    qos: int
    duplicate: bool
    retained: bool


class Packets:
    """The bytes of one connection that have come and were not taken."""

    def __init__(self, version_5: bool = False) -> None:
        self._properties = version_5
        self._bytes = b""
        self._at = 0
        self._cut = b""
        """The beginning of a packet that is too long, while its rest comes."""
        self._rest = 0

    def __len__(self) -> int:
        return len(self._bytes) - self._at

    def add(self, data: bytes) -> None:
        """What came after all that was added before."""
        self._bytes = self._bytes[self._at :] + data if self else data
        self._at = 0

    def clear(self) -> None:
        """Forget everything: another connection begins."""
        self._bytes, self._at = b"", 0
        self._cut, self._rest = b"", 0

    def next(self) -> Publish | bytes | None:
        """Take the packet at the head: a PUBLISH read, another one as it is; None: more bytes have to come first.

        DecodeError for what cannot be MQTT.
        """
        if self._cut:
            return self._passed()
        data, start = self._bytes, self._at
        try:
            first = data[start]
            length, at, shift = data[start + 1], start + 2, 7
            if length & 0x80:
                length &= 0x7F
                while True:
                    if shift == 7 * _LENGTH_BYTES_MAX:
                        raise DecodeError("the length of an MQTT packet has more than 4 bytes")
                    byte = data[at]
                    length |= (byte & 0x7F) << shift
                    at, shift = at + 1, shift + 7
                    if not byte & 0x80:
                        break
        except IndexError:
            return None
        end = at + length
        if length > PACKET_BYTES_MAX:
            return self._long(first, at, end)
        if end > len(data):
            return None
        self._at = end
        return _publish(data, first, at, end, self._properties) if first & 0xF0 == _PUBLISH else data[start:end]

    def _long(self, first: int, at: int, end: int) -> Publish | None:
        """Keep the beginning of a packet over PACKET_BYTES_MAX once it is there."""
        if first & 0xF0 != _PUBLISH:
            raise DecodeError(f"an MQTT packet of {end - at} bytes that is no PUBLISH")
        kept = at + PACKET_BYTES_MAX
        if kept > len(self._bytes):
            return None
        self._cut, self._rest, self._at = bytes([first]) + self._bytes[at:kept], end - kept, kept
        return self._passed()

    def _passed(self) -> Publish | None:
        """Throw away what has come of the packet's rest; the PUBLISH when that was all."""
        passed = min(self._rest, len(self))
        self._at, self._rest = self._at + passed, self._rest - passed
        if self._rest:
            return None
        cut, self._cut = self._cut, b""
        return _publish(cut, cut[0], 1, len(cut), self._properties)


def _publish(data: bytes, first: int, at: int, end: int, properties: bool) -> Publish:
    qos = (first >> 1) & 3
    topic_at = at + 2
    topic_end = topic_at + int.from_bytes(data[at:topic_at])
    id_end = payload_at = topic_end + 2 if qos else topic_end
    if properties:
        # MQTT 5: their length and they themselves, of which nothing is needed: no alias was allowed to the broker.
        payload_at = _after_properties(data, id_end, end)
    if payload_at > end or qos > 1:
        raise DecodeError(
            f"a PUBLISH of {end - at} bytes with QoS {qos} that holds no topic and packet id, or QoS above 1"
        )
    return Publish(
        str(data[topic_at:topic_end], "utf-8", "backslashreplace"),
        data[payload_at:end],
        int.from_bytes(data[topic_end:id_end]),
        qos,
        first & 8 != 0,
        first & 1 != 0,
    )


def _after_properties(data: bytes, at: int, end: int) -> int:
    """Where the payload begins; beyond `end` where that cannot be read."""
    length = shift = 0
    while at < end and shift < 7 * _LENGTH_BYTES_MAX:
        byte = data[at]
        length |= (byte & 0x7F) << shift
        at, shift = at + 1, shift + 7
        if not byte & 0x80:
            return at + length
    return end + 1
