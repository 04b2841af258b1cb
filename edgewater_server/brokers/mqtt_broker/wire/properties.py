"""Validate the properties of MQTT 5 packets (section 2.2.2). Those that subscribers get are kept as bytes.

Limits: a packet has at most PROPERTIES_MAX properties, so that reading one cannot hold up the other clients.
"""

from collections.abc import Callable, Collection
from enum import IntEnum
from typing import Any

from .fields import FieldReader, PacketError, Reason

PROPERTIES_MAX = 65_535


class Property(IntEnum):
    PAYLOAD_FORMAT = 0x01
    MESSAGE_EXPIRY = 0x02
    CONTENT_TYPE = 0x03
    RESPONSE_TOPIC = 0x08
    CORRELATION_DATA = 0x09
    SUBSCRIPTION_ID = 0x0B
    SESSION_EXPIRY = 0x11
    ASSIGNED_CLIENT_ID = 0x12
    AUTHENTICATION_METHOD = 0x15
    AUTHENTICATION_DATA = 0x16
    REQUEST_PROBLEM_INFORMATION = 0x17
    WILL_DELAY = 0x18
    REQUEST_RESPONSE_INFORMATION = 0x19
    SERVER_REFERENCE = 0x1C
    REASON_STRING = 0x1F
    RECEIVE_MAXIMUM = 0x21
    TOPIC_ALIAS_MAXIMUM = 0x22
    TOPIC_ALIAS = 0x23
    USER_PROPERTY = 0x26
    MAXIMUM_PACKET_SIZE = 0x27
    SHARED_SUBSCRIPTIONS_AVAILABLE = 0x2A

    def encode(self, value: bytes) -> bytes:
        return self.to_bytes() + value


Readers = dict[int, Callable[[FieldReader], Any]]
"""The properties that one kind of packet may have, each with the method that reads its value."""

IN_UNSUBSCRIBE: Readers = {Property.USER_PROPERTY: FieldReader.read_text_pair}
IN_SUBSCRIBE: Readers = {**IN_UNSUBSCRIBE, Property.SUBSCRIPTION_ID: FieldReader.read_varint}
IN_ACKNOWLEDGEMENT: Readers = {
    Property.REASON_STRING: FieldReader.read_text,
    Property.USER_PROPERTY: FieldReader.read_text_pair,
}
IN_DISCONNECT: Readers = {
    **IN_ACKNOWLEDGEMENT,
    Property.SESSION_EXPIRY: FieldReader.read_uint32,
    Property.SERVER_REFERENCE: FieldReader.read_text,
}
IN_CONNECT: Readers = {
    Property.SESSION_EXPIRY: FieldReader.read_uint32,
    Property.AUTHENTICATION_METHOD: FieldReader.read_text,
    Property.AUTHENTICATION_DATA: FieldReader.read_binary,
    Property.REQUEST_PROBLEM_INFORMATION: FieldReader.read_byte,
    Property.REQUEST_RESPONSE_INFORMATION: FieldReader.read_byte,
    Property.RECEIVE_MAXIMUM: FieldReader.read_uint16,
    Property.TOPIC_ALIAS_MAXIMUM: FieldReader.read_uint16,
    Property.USER_PROPERTY: FieldReader.read_text_pair,
    Property.MAXIMUM_PACKET_SIZE: FieldReader.read_uint32,
}
_FORWARDED: Readers = {
    Property.PAYLOAD_FORMAT: FieldReader.read_byte,
    Property.CONTENT_TYPE: FieldReader.read_text,
    Property.RESPONSE_TOPIC: FieldReader.read_topic,
    Property.CORRELATION_DATA: FieldReader.read_binary,
    Property.USER_PROPERTY: FieldReader.read_text_pair,
}
IN_PUBLISH: Readers = {**_FORWARDED, Property.MESSAGE_EXPIRY: FieldReader.read_uint32}
IN_WILL: Readers = {**IN_PUBLISH, Property.WILL_DELAY: FieldReader.read_uint32}

_BOOLEANS = {Property.PAYLOAD_FORMAT, Property.REQUEST_PROBLEM_INFORMATION, Property.REQUEST_RESPONSE_INFORMATION}
_NEVER_ZERO = {Property.SUBSCRIPTION_ID, Property.RECEIVE_MAXIMUM, Property.MAXIMUM_PACKET_SIZE}


def read_properties(packet: FieldReader, allowed: Readers) -> tuple[dict[int, Any], bytes]:
    """Read a block of properties. Return their values, and the bytes of those that a message carries to subscribers."""
    length = packet.read_varint()
    if not length:
        return {}, b""

    block = FieldReader(packet.read_bytes(length))
    values: dict[int, Any] = {}
    forwarded = bytearray()
    for _ in range(PROPERTIES_MAX):
        start = block.position
        identifier = block.read_byte()
        _check_identifier(identifier, allowed, values)

        values[identifier] = value = allowed[identifier](block)
        if (identifier in _BOOLEANS and value > 1) or (identifier in _NEVER_ZERO and not value):
            raise PacketError(f"sent {value} as the property {Property(identifier).name}", Reason.PROTOCOL_ERROR)
        if identifier in _FORWARDED:
            forwarded += block.data[start : block.position]
        if not block.has_more:
            return values, bytes(forwarded)
    raise PacketError(f"sent a packet with more than {PROPERTIES_MAX:,} properties", Reason.QUOTA_EXCEEDED)


def _check_identifier(identifier: int, allowed: Collection[int], earlier: Collection[int]) -> None:
    if identifier == Property.TOPIC_ALIAS:
        raise PacketError("sent a topic alias, although the broker allows none", Reason.INVALID_TOPIC_ALIAS)
    if identifier not in allowed:
        raise PacketError(f"sent the property {identifier:#04x} in a packet that cannot have it")
    if identifier in earlier and identifier != Property.USER_PROPERTY:
        raise PacketError(f"sent the property {Property(identifier).name} twice", Reason.PROTOCOL_ERROR)
