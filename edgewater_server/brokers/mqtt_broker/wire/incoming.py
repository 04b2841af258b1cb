"""Parse the packets that clients send (MQTT 5 and 3.1.1, section 3). Invalid bytes raise PacketError."""

import re
import struct

import msgspec

from stream_jobs.ingest.mqtt_client.packets import PublishRun

from . import properties
from .fields import FieldReader, PacketError, Reason, are_topics, decode_varint
from .properties import Property, read_properties

# The first byte of each packet. Only PUBLISH has variable flags in it.
CONNECT = 0x10
_PUBLISH = 0x30
DUP_FLAG = 0x08
PUBACK = 0x40
_PUBREL = 0x62
_SUBSCRIBE = 0x82
_UNSUBSCRIBE = 0xA2
_PINGREQ = 0xC0
_DISCONNECT = 0xE0

_PROTOCOLS = (("MQTT", 4), ("MQTT", 5))
_BRIDGE_FLAG = 0x80
"""A Mosquitto bridge sets this bit of the protocol level, so that its own messages do not come back to it."""
_PACKET_BYTES_UNLIMITED = 2**32
FILTERS_PER_PACKET_MAX = 10_000
_SHORT_PUBACKS = re.compile(rb"(?:\x40\x02..)*+", re.DOTALL)
_NO_PROPERTIES = b"\x00"


class Message(msgspec.Struct, gc=False):
    """A published message or a will. `properties` are forwarded as they are. The broker sets the last seven."""

    topic: str
    payload: bytes
    qos: int = 0
    retain: bool = False
    packet_id: int = 0
    properties: bytes = b""
    expiry_s: int | None = None
    has_dup_flag: bool = False
    arrived_s: float = 0.0
    """The monotonic time of arrival, from which the expiry counts."""
    arrived_us: int = 0
    """The Unix time of arrival."""
    is_repetition: bool = False
    """Whether a Mosquitto bridge has only repeated the topic's retained message."""
    skips_mappings: bool = False
    """Whether the message is being published as a repetition that mappings have stored already."""
    is_from_last_run: bool = False
    """Whether the message was retained before the broker's restart."""
    is_denied: bool = False
    """Whether its sender may not publish it."""
    wait_s: float = 0.0
    """While the message is being published, how long it may wait for others that share its sync."""

    @property
    def size(self) -> int:
        return len(self.topic) + len(self.payload) + len(self.properties)

    def has_expired(self, now_s: float) -> bool:
        return self.expiry_s is not None and now_s - self.arrived_s >= max(1, self.expiry_s)


class Connect(msgspec.Struct, frozen=True, kw_only=True):
    client_id: str = ""
    is_version_5: bool = False
    is_bridge: bool = False
    is_clean: bool = True
    keep_alive_s: int = 0
    will: Message | None = None
    user: str | None = None
    password: str | None = None
    session_expiry_s: int = 0
    receive_maximum: int = 65_535
    packet_bytes_max: int = _PACKET_BYTES_UNLIMITED


class Subscription(msgspec.Struct, frozen=True, gc=False):
    """A topic filter with its options. `identifier` is 0 if there is none."""

    filter: str
    qos: int = 0
    no_local: bool = False
    retain_as_published: bool = False
    retain_handling: int = 0
    identifier: int = 0

    def wants_retained(self, *, is_new: bool) -> bool:
        return self.retain_handling == 0 or (self.retain_handling == 1 and is_new)


class Subscribe(msgspec.Struct, frozen=True):
    packet_id: int
    subscriptions: list[Subscription]


class Unsubscribe(msgspec.Struct, frozen=True):
    packet_id: int
    filters: list[str]


class Puback(msgspec.Struct, frozen=True, gc=False):
    packet_id: int


class Pubrel(msgspec.Struct, frozen=True, gc=False):
    packet_id: int


class Ping(msgspec.Struct, frozen=True):
    pass


class Disconnect(msgspec.Struct, frozen=True):
    keeps_will: bool


Packet = Message | Puback | Pubrel | Subscribe | Unsubscribe | Ping | Disconnect


def find_body(data: bytes | memoryview, start: int, bytes_max: int) -> tuple[int, int] | None:
    """Return the start and end of the body of the packet at `start`, or None if even its header is incomplete."""
    decoded = decode_varint(data, start + 1)
    if decoded is None:
        return None

    length, body_start = decoded
    if length > bytes_max:
        advice = "shorten its will" if data[start] == CONNECT else "raise packet_bytes_max in [mqtt]"
        raise PacketError(
            f"sent a packet of {length:,} bytes, and the limit is {bytes_max:,}; {advice}", Reason.PACKET_TOO_LARGE
        )
    return body_start, body_start + length


def is_version_5(connect_body: bytes) -> bool:
    """Return True if the answer to this CONNECT, which may be invalid, needs the format of MQTT 5."""
    return connect_body.startswith(b"\x00\x04MQTT\x05")


def parse_connect(body: bytes) -> Connect:
    packet = FieldReader(body)
    protocol = packet.read_text()
    level = packet.read_byte()
    if (protocol, level & ~_BRIDGE_FLAG) not in _PROTOCOLS:
        version = "MQTT 3.1" if protocol == "MQIsdp" else f"protocol level {level}"
        raise PacketError(f"asked for {version}; set it to MQTT 3.1.1 or 5", Reason.UNSUPPORTED_VERSION)

    has_properties = level & ~_BRIDGE_FLAG == 5
    flags = packet.read_byte()
    if flags & 0x01:
        raise PacketError("sent a CONNECT with the reserved flag")
    keep_alive_s = packet.read_uint16()
    values = read_properties(packet, properties.IN_CONNECT)[0] if has_properties else {}
    if Property.AUTHENTICATION_METHOD in values:
        raise PacketError(
            "asked for enhanced authentication; give it a password or a certificate", Reason.BAD_AUTHENTICATION_METHOD
        )

    client_id = packet.read_text()
    is_clean = bool(flags & 0x02)
    if not (client_id or is_clean or has_properties):
        raise PacketError("asked for a stored session without a client id; give it one", Reason.INVALID_CLIENT_ID)
    will = _read_will(packet, flags, has_properties) if flags & 0x04 else None
    # Some firmware sets these flags and then leaves out an empty user name or password.
    user = packet.read_text() if flags & 0x80 and packet.has_more else None
    password = packet.read_binary().decode(errors="replace") if flags & 0x40 and packet.has_more else None
    packet.check_end()

    return Connect(
        client_id=client_id,
        is_version_5=has_properties,
        is_bridge=bool(level & _BRIDGE_FLAG),
        is_clean=is_clean,
        keep_alive_s=keep_alive_s,
        will=will,
        user=user,
        password=password,
        session_expiry_s=values.get(Property.SESSION_EXPIRY, 0),
        receive_maximum=values.get(Property.RECEIVE_MAXIMUM, 65_535),
        packet_bytes_max=values.get(Property.MAXIMUM_PACKET_SIZE, _PACKET_BYTES_UNLIMITED),
    )


def _read_will(packet: FieldReader, flags: int, has_properties: bool) -> Message:
    values, forwarded = read_properties(packet, properties.IN_WILL) if has_properties else ({}, b"")
    return Message(
        topic=packet.read_topic(),
        payload=packet.read_binary(),
        qos=_check_qos(flags >> 3 & 0x03),
        retain=bool(flags & 0x20),
        properties=forwarded,
        expiry_s=values.get(Property.MESSAGE_EXPIRY),
    )


def _check_qos(qos: int) -> int:
    if qos == 3:
        raise PacketError("sent a packet with QoS 3")
    return qos


def parse_packet(first_byte: int, body: bytes, client: Connect) -> Packet:
    """Parse a packet of a client that has connected."""
    packet = FieldReader(body)
    if first_byte & 0xF0 == _PUBLISH:
        return _parse_publish(first_byte, packet, client)

    if first_byte in (PUBACK, _PUBREL):
        packet_id = packet.read_uint16()
        if len(body) > 2:
            _read_reason(packet, properties.IN_ACKNOWLEDGEMENT, client)
        return Puback(packet_id) if first_byte == PUBACK else Pubrel(packet_id)

    # Clients that were written for MQTT 3.1 set the DUP flag when they repeat these two.
    if first_byte & ~DUP_FLAG == _SUBSCRIBE:
        return _parse_subscribe(packet, client)
    if first_byte & ~DUP_FLAG == _UNSUBSCRIBE:
        return _parse_unsubscribe(packet, client)

    if first_byte == _PINGREQ:
        packet.check_end()
        return Ping()
    if first_byte == _DISCONNECT:
        return Disconnect(keeps_will=_read_reason(packet, properties.IN_DISCONNECT, client) != Reason.SUCCESS)
    raise PacketError(f"sent an unexpected packet that starts with {first_byte:#04x}", Reason.PROTOCOL_ERROR)


def _parse_publish(first_byte: int, packet: FieldReader, client: Connect) -> Message:
    qos = _check_qos(first_byte >> 1 & 0x03)
    message = Message(packet.read_topic(), b"", qos, bool(first_byte & 0x01), has_dup_flag=bool(first_byte & DUP_FLAG))
    if qos:
        message.packet_id = packet.read_packet_id()
    if client.is_version_5:
        message.properties, message.expiry_s = _read_message_properties(packet)
    message.payload = packet.data[packet.position :]
    return message


def _read_message_properties(packet: FieldReader) -> tuple[bytes, int | None]:
    values, forwarded = read_properties(packet, properties.IN_PUBLISH)
    return forwarded, values.get(Property.MESSAGE_EXPIRY)


def parse_run(run: PublishRun, client: Connect) -> list[Message] | None:
    """Return the messages of a run, or None if one of them is invalid. `parse_packet()` then finds it and says why."""
    if not are_topics(run.topics):
        return None

    retain = run.retained
    messages = [
        Message(topic, payload, 1 if packet_id else 0, retain, packet_id)
        for topic, payload, packet_id in zip(run.topics, run.payloads, run.packet_ids, strict=True)
    ]
    if not client.is_version_5 or run.properties.count(_NO_PROPERTIES) == len(messages):
        return messages

    try:
        by_block = {block: _read_message_properties(FieldReader(block)) for block in set(run.properties)}
    except PacketError:
        return None
    for message, block in zip(messages, run.properties, strict=True):
        message.properties, message.expiry_s = by_block[block]
    return messages


def split_pubacks(data: bytes, position: int) -> tuple[tuple[int, ...], int]:
    """Return the packet ids of the adjacent PUBACKs at `position` that have no reason code, and the position after."""
    match = _SHORT_PUBACKS.match(data, position)
    assert match is not None, "the pattern also matches no bytes"
    header_and_id_pairs = struct.unpack(f"!{len(match[0]) // 2}H", match[0])
    return header_and_id_pairs[1::2], match.end()


def _read_reason(packet: FieldReader, allowed: properties.Readers, client: Connect) -> int:
    """Read the optional reason code and properties with which a packet of MQTT 5 ends, and return the code."""
    code = 0
    if client.is_version_5 and packet.has_more:
        code = packet.read_byte()
        if packet.has_more:
            read_properties(packet, allowed)
    packet.check_end()
    return code


def _parse_subscribe(packet: FieldReader, client: Connect) -> Subscribe:
    packet_id = packet.read_packet_id()
    values = read_properties(packet, properties.IN_SUBSCRIBE)[0] if client.is_version_5 else {}
    options_max = 0x2F if client.is_version_5 else 0x03

    subscriptions: list[Subscription] = []
    while _expects_filter(packet, len(subscriptions)):
        topic_filter = packet.read_text()
        options = packet.read_byte()
        if options > options_max:
            raise PacketError(f"sent the invalid subscription options {options:#04x}")
        subscription = Subscription(
            filter=topic_filter,
            qos=_check_qos(options & 0x03),
            no_local=client.is_bridge or bool(options & 0x04),
            retain_as_published=client.is_bridge or bool(options & 0x08),
            retain_handling=options >> 4,
            identifier=values.get(Property.SUBSCRIPTION_ID, 0),
        )
        subscriptions.append(subscription)
    return Subscribe(packet_id, subscriptions)


def _parse_unsubscribe(packet: FieldReader, client: Connect) -> Unsubscribe:
    packet_id = packet.read_packet_id()
    if client.is_version_5:
        read_properties(packet, properties.IN_UNSUBSCRIBE)

    filters: list[str] = []
    while _expects_filter(packet, len(filters)):
        filters.append(packet.read_text())
    return Unsubscribe(packet_id, filters)


def _expects_filter(packet: FieldReader, count: int) -> bool:
    """Return True if a topic filter must follow the `count` that have been read. A packet has at least one."""
    if count > FILTERS_PER_PACKET_MAX:
        raise PacketError(f"sent more than {FILTERS_PER_PACKET_MAX:,} filters in one packet", Reason.QUOTA_EXCEEDED)
    return packet.has_more or not count
