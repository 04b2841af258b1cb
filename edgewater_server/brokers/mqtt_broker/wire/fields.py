"""The data types and reason codes of MQTT (MQTT 5, sections 1.5 and 2.4)."""

from enum import IntEnum

from edgewater.errors import DecodeError, quote_value

_VARINT_BYTES_MAX = 4


class Reason(IntEnum):
    SUCCESS = 0x00
    NO_SUBSCRIPTION = 0x11
    UNSPECIFIED_ERROR = 0x80
    MALFORMED_PACKET = 0x81
    PROTOCOL_ERROR = 0x82
    UNSUPPORTED_VERSION = 0x84
    INVALID_CLIENT_ID = 0x85
    BAD_PASSWORD = 0x86
    NOT_AUTHORIZED = 0x87
    SERVER_UNAVAILABLE = 0x88
    SHUTTING_DOWN = 0x8B
    BAD_AUTHENTICATION_METHOD = 0x8C
    KEEP_ALIVE_TIMEOUT = 0x8D
    SESSION_TAKEN_OVER = 0x8E
    INVALID_FILTER = 0x8F
    INVALID_TOPIC = 0x90
    INVALID_TOPIC_ALIAS = 0x94
    PACKET_TOO_LARGE = 0x95
    QUOTA_EXCEEDED = 0x97
    ADMINISTRATIVE_ACTION = 0x98
    NO_SHARED_SUBSCRIPTIONS = 0x9E


class PacketError(DecodeError):
    """A packet ends its connection. The message continues a sentence about the client, such as "sent ..."."""

    def __init__(self, message: str, code: Reason = Reason.MALFORMED_PACKET) -> None:
        super().__init__(message)
        self.code = code


def encode_varint(value: int) -> bytes:
    if value <= 0x7F:
        return value.to_bytes()

    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def decode_varint(data: bytes | memoryview, position: int) -> tuple[int, int] | None:
    """Return the variable byte integer at `position` and the position after it, or None if it is incomplete."""
    value = 0
    for index in range(_VARINT_BYTES_MAX):
        if position + index >= len(data):
            return None
        byte = data[position + index]
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, position + index + 1
    raise PacketError("sent a length of more than four bytes")


def encode_text(text: str) -> bytes:
    encoded = text.encode()
    return len(encoded).to_bytes(2) + encoded


def are_topics(texts: list[str]) -> bool:
    """Return True if all of these are valid topic names, which unlike filters have no wildcards."""
    joined = "".join(texts)
    return all(texts) and "+" not in joined and "#" not in joined and "\0" not in joined


class FieldReader:
    """Reads the fields of a packet in order. Each method raises PacketError if its field is invalid or cut short."""

    __slots__ = ("data", "position")

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.position = 0

    @property
    def has_more(self) -> bool:
        return self.position < len(self.data)

    def read_bytes(self, size: int) -> bytes:
        start = self.position
        self.position = end = start + size
        if end > len(self.data):
            raise PacketError("sent a packet that is shorter than its fields")
        return self.data[start:end]

    def read_byte(self) -> int:
        return self.read_bytes(1)[0]

    def read_uint16(self) -> int:
        return int.from_bytes(self.read_bytes(2))

    def read_uint32(self) -> int:
        return int.from_bytes(self.read_bytes(4))

    def read_varint(self) -> int:
        decoded = decode_varint(self.data, self.position)
        if decoded is None:
            raise PacketError("sent a packet that is shorter than its fields")
        value, self.position = decoded
        return value

    def read_binary(self) -> bytes:
        return self.read_bytes(self.read_uint16())

    def read_text(self) -> str:
        try:
            text = self.read_binary().decode()
        except UnicodeDecodeError:
            raise PacketError("sent a topic or another string that is not UTF-8") from None
        if "\0" in text:
            raise PacketError("sent a topic or another string with a NUL character")
        return text

    def read_text_pair(self) -> tuple[str, str]:
        return self.read_text(), self.read_text()

    def read_packet_id(self) -> int:
        packet_id = self.read_uint16()
        if not packet_id:
            raise PacketError("sent the packet id 0", Reason.PROTOCOL_ERROR)
        return packet_id

    def read_topic(self) -> str:
        topic = self.read_text()
        if are_topics([topic]):
            return topic
        if not topic:
            raise PacketError("sent an empty topic", Reason.PROTOCOL_ERROR)
        raise PacketError(f"sent the topic {quote_value(topic)}; only filters may have + or #", Reason.INVALID_TOPIC)

    def check_end(self) -> None:
        if self.has_more:
            raise PacketError("sent a packet that is longer than its fields")
