"""Split the byte stream from an MQTT broker (3.1.1 or 5) into packets, and parse PUBLISH packets. No I/O.

paho makes three system calls and several objects for each packet, which was 40 % of the cost of a third-party message.
So the socket is read in large chunks, PUBLISH packets are parsed here, and all other packets go to paho unchanged.
Adjacent PUBLISH packets become the columns of one run, so that a flood costs no object and no call for each message.

Guarantees: bytes are consumed once and in order. Invalid bytes raise DecodeError, after which the connection is
unusable.

Limits: at most PACKET_BYTES_MAX plus one chunk is buffered, whatever the broker lets through (MQTT allows 256 MiB). A
longer PUBLISH is truncated, and the rest is discarded as it arrives. The truncated payload is still longer than any
receiver accepts.
"""

import functools
from binascii import hexlify
from collections.abc import Sequence
from itertools import compress

import msgspec

from edgewater.errors import DecodeError
from edgewater.limits import LOG_RECORD_BYTES_MAX, MIB

PACKET_BYTES_MAX = MIB + 128 * 1024
_TOPIC_BYTES_MAX = 65_535
assert PACKET_BYTES_MAX > LOG_RECORD_BYTES_MAX + _TOPIC_BYTES_MAX, "receivers must reject a truncated payload"
_PUBLISH = 0x30
_RETAINED = 0x01
_QOS_1 = 0x02
_QOS_2 = 0x04
_DUPLICATE = 0x08
_LENGTH_BYTES_MAX = 4
_ARRIVAL_DIGITS = 18
_ARRIVAL_PREFIX = b"\x26\x00\x0aarrived_us" + _ARRIVAL_DIGITS.to_bytes(2)
"""The start of the user property with which the embedded broker tells a mapping when a message arrived."""
_ARRIVAL_START = 1 + len(_ARRIVAL_PREFIX)
_ARRIVAL_END = _ARRIVAL_START + _ARRIVAL_DIGITS
_ID_PART_DIGITS = 16
_ID_PREFIX = b"\x26\x00\x02id" + (2 * _ID_PART_DIGITS).to_bytes(2)
"""The start of the next user property, which has a journaled message's number and start id in hexadecimal."""
_NUMBER_START = _ARRIVAL_END + len(_ID_PREFIX)
_NUMBER_END = _NUMBER_START + _ID_PART_DIGITS


class Publish(msgspec.Struct, frozen=True, gc=False):
    """A PUBLISH packet. `packet_id` is 0 for QoS 0. Invalid UTF-8 in the topic is backslash-escaped."""

    topic: str
    payload: bytes
    packet_id: int
    qos: int
    duplicate: bool
    retained: bool
    properties: bytes = b""


class PublishRun(msgspec.Struct, gc=False):
    """Adjacent PUBLISH packets with the same two flags, as columns of equal length. A packet id is 0 for QoS 0."""

    topics: list[str]
    payloads: list[bytes]
    packet_ids: list[int]
    properties: list[bytes]
    """The MQTT 5 properties of each message, including their length. They are empty with MQTT 3.1.1."""
    duplicate: bool = False
    retained: bool = False

    @classmethod
    def of(cls, message: Publish) -> PublishRun:
        """Return a run of one message."""
        packet_id = message.packet_id if message.qos else 0
        return cls(
            [message.topic], [message.payload], [packet_id], [message.properties], message.duplicate, message.retained
        )

    def __len__(self) -> int:
        return len(self.topics)

    def get(self, index: int) -> Publish:
        packet_id = self.packet_ids[index]
        qos = 1 if packet_id else 0
        return Publish(
            self.topics[index],
            self.payloads[index],
            packet_id,
            qos,
            self.duplicate,
            self.retained,
            self.properties[index],
        )

    def select(self, is_selected: Sequence[bool]) -> PublishRun:
        """Return the messages whose element of `is_selected` is true, which may be none."""
        return PublishRun(
            list(compress(self.topics, is_selected)),
            list(compress(self.payloads, is_selected)),
            list(compress(self.packet_ids, is_selected)),
            list(compress(self.properties, is_selected)),
            self.duplicate,
            self.retained,
        )

    def read_arrivals_us(self) -> list[int | None]:
        """Return `read_arrival_us()` for each message."""
        return list(map(read_arrival_us, self.properties))

    def read_message_id(self, index: int) -> tuple[bytes, int] | None:
        """Return the start id and the number of a message from the embedded broker's journal, or None for others."""
        properties = self.properties[index]
        if not properties.startswith(_ID_PREFIX, _ARRIVAL_END):
            return None
        return properties[_NUMBER_END:], int(properties[_NUMBER_START:_NUMBER_END], 16)


def read_arrival_us(properties: bytes) -> int | None:
    """Return the Unix time that `encode_arrival()` has put into the properties, if there is one."""
    digits = properties[_ARRIVAL_START:_ARRIVAL_END]
    return int(digits) if properties.startswith(_ARRIVAL_PREFIX, 1) and digits.isdigit() else None


def encode_arrival(arrived_us: int, message_id: bytes = b"") -> bytes:
    """Return the properties of a message for a mapping. Only a journaled message has an id."""
    arrival = _ARRIVAL_PREFIX + b"%0*d" % (_ARRIVAL_DIGITS, arrived_us)
    return arrival + _ID_PREFIX + hexlify(message_id) if message_id else arrival


def encode_qos0_publish(topic: str, payload: bytes, *, version_5: bool) -> bytes:
    """Return a PUBLISH packet that is not retained and has no properties."""
    name = topic.encode()
    properties = b"\0" if version_5 else b""
    body = len(name).to_bytes(2) + name + properties + payload
    return _encode_header(_PUBLISH, len(body)) + body


def encode_qos1_publish(
    topic: bytes, payload: bytes, packet_id: int, *, version_5: bool, retain: bool = False
) -> bytes:
    """Return a PUBLISH packet with QoS 1 and no properties."""
    properties = b"\0" if version_5 else b""
    body = len(topic).to_bytes(2) + topic + packet_id.to_bytes(2) + properties + payload
    return _encode_header(_PUBLISH | _QOS_1 | (_RETAINED if retain else 0), len(body)) + body


@functools.lru_cache(maxsize=1024)
def _encode_header(first_byte: int, length: int) -> bytes:
    header = [first_byte]
    while length > 0x7F:
        header.append(length & 0x7F | 0x80)
        length >>= 7
    header.append(length)
    return bytes(header)


def split_run(
    data: bytes,
    position: int,
    count_max: int,
    *,
    version_5: bool,
    bytes_max: int = PACKET_BYTES_MAX,
    topic_errors: str = "strict",
) -> tuple[PublishRun | None, int]:
    """Return the run that starts at `position`, or None, and the position after it.

    The run ends before the first packet that is not a complete and valid PUBLISH with QoS 0 or 1 and a body of at most
    `bytes_max`. Nothing is raised, so the caller decides what such a packet means. `topic_errors` is as in `decode()`.
    """
    size = len(data)
    if position >= size or data[position] & (0xF0 | _QOS_2) != _PUBLISH:
        return None, position

    qos_0_byte = data[position] & ~_QOS_1
    qos_1_byte = qos_0_byte | _QOS_1
    topics: list[str] = []
    payloads: list[bytes] = []
    packet_ids: list[int] = []
    properties: list[bytes] = []
    try:
        for _ in range(count_max):
            # Lengths of one and two bytes are read here, because a call would add a fifth to a message's cost.
            length = data[position + 1]
            if length < 0x80:
                body_at = position + 2
            elif data[position + 2] < 0x80:
                length += (data[position + 2] - 1) * 0x80
                body_at = position + 3
            else:
                length, body_at = _read_length(data, position + 1)
            end = body_at + length
            payload_at = topic_end = body_at + 2 + data[body_at] * 256 + data[body_at + 1]

            if data[position] == qos_1_byte and (packet_id := data[topic_end] * 256 + data[topic_end + 1]):
                payload_at += 2
            elif data[position] == qos_0_byte:
                packet_id = 0
            else:
                break

            properties_at = payload_at
            if version_5 and data[properties_at] < 0x80:
                payload_at += 1 + data[properties_at]
            elif version_5:
                payload_at = sum(_read_length(data, properties_at))
            if payload_at > end or end > size or length > bytes_max:
                break

            topics.append(data[body_at + 2 : topic_end].decode("utf-8", topic_errors))
            payloads.append(data[payload_at:end])
            packet_ids.append(packet_id)
            if version_5:
                properties.append(data[properties_at:payload_at])
            position = end
    except IndexError, UnicodeDecodeError, DecodeError:
        pass  # The data ends here, or this packet is invalid.

    if not topics:
        return None, position
    flags = bool(qos_0_byte & _DUPLICATE), bool(qos_0_byte & _RETAINED)
    return PublishRun(topics, payloads, packet_ids, properties or [b""] * len(topics), *flags), position


def _read_length(data: bytes, position: int) -> tuple[int, int]:
    """Return a variable byte integer and the position after it. Raise IndexError if it is incomplete."""
    length = 0
    for index in range(_LENGTH_BYTES_MAX):
        byte = data[position + index]
        length |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return length, position + index + 1
    raise DecodeError("the length of an MQTT packet has more than 4 bytes")


class PacketBuffer:
    """The bytes that one connection has received but not parsed yet."""

    def __init__(self, version_5: bool = False) -> None:
        self._version_5 = version_5
        self._bytes = b""
        self._position = 0
        self._run_start = 0
        self._truncated_packet = b""
        """The start of an oversized packet, retained while the rest of it is discarded."""
        self._bytes_to_discard = 0

    def __len__(self) -> int:
        return len(self._bytes) - self._position

    def add(self, data: bytes) -> None:
        """Append received bytes."""
        self._bytes = self._bytes[self._position :] + data if self else data
        self._position = 0

    def clear(self) -> None:
        """Discard all buffered bytes, for a new connection."""
        self._bytes = b""
        self._position = 0
        self._truncated_packet = b""
        self._bytes_to_discard = 0

    def next_packet(self) -> Publish | bytes | None:
        """Like `next_run()`, for a reader that takes one message at a time."""
        packet = self.next_run(1)
        return packet.get(0) if isinstance(packet, PublishRun) else packet

    def next_run(self, count_max: int) -> PublishRun | bytes | None:
        """Remove and return the next run, or the raw bytes of another packet. Return None if neither is complete.

        Raise DecodeError if the bytes are not valid MQTT.
        """
        if self._truncated_packet:
            return self._discard_excess()
        data = self._bytes
        start = self._position
        if start == len(data):
            return None
        run, self._position = self._split(data, start, count_max)
        if run is not None:
            self._run_start = start
            return run

        try:
            length, body_at = _read_length(data, start + 1)
        except IndexError:
            return None
        end = body_at + length
        if length > PACKET_BYTES_MAX:
            return self._truncate_oversized(data[start], body_at, end)
        if end > len(data):
            return None
        self._position = end
        if data[start] & 0xF0 == _PUBLISH:
            raise _describe_invalid_publish(data[start], length)
        return data[start:end]

    def put_back(self, taken: int) -> None:
        """Buffer the last run again, except for its first `taken` messages. Call this before any other method."""
        _, self._position = self._split(self._bytes, self._run_start, taken)

    def _split(self, data: bytes, position: int, count_max: int) -> tuple[PublishRun | None, int]:
        # The MQTT 5 properties need no parsing, because the broker is not allowed to use topic aliases.
        return split_run(data, position, count_max, version_5=self._version_5, topic_errors="backslashreplace")

    def _truncate_oversized(self, header_byte: int, position: int, end: int) -> PublishRun | None:
        """Save the first PACKET_BYTES_MAX bytes of an oversized packet once they have arrived."""
        if header_byte & 0xF0 != _PUBLISH:
            raise DecodeError(f"an MQTT packet of {end - position} bytes that is not a PUBLISH")
        cut_at = position + PACKET_BYTES_MAX
        if cut_at > len(self._bytes):
            return None
        self._truncated_packet = _encode_header(header_byte, PACKET_BYTES_MAX) + self._bytes[position:cut_at]
        self._bytes_to_discard = end - cut_at
        self._position = cut_at
        return self._discard_excess()

    def _discard_excess(self) -> PublishRun | None:
        """Discard the buffered excess of an oversized packet. Return the truncated PUBLISH once it is complete."""
        discarded = min(self._bytes_to_discard, len(self))
        self._position += discarded
        self._bytes_to_discard -= discarded
        if self._bytes_to_discard:
            return None
        truncated, self._truncated_packet = self._truncated_packet, b""
        run, _ = self._split(truncated, 0, 1)
        if run is None:
            raise _describe_invalid_publish(truncated[0], PACKET_BYTES_MAX)
        return run


def _describe_invalid_publish(header_byte: int, length: int) -> DecodeError:
    qos = (header_byte >> 1) & 3
    return DecodeError(f"a PUBLISH of {length} bytes with QoS {qos} lacks a topic or packet id, or has QoS above 1")
