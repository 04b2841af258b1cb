"""Encode the packets that the broker sends, in the client's version of MQTT."""

import functools
import struct
from collections.abc import Sequence

from .fields import Reason, encode_text, encode_varint
from .incoming import Connect
from .properties import Property

_CONNACK = 0x20
_PUBLISH = 0x30
PUBACK = 0x40
PUBREC = 0x50
PUBCOMP = 0x70
_SUBACK = 0x90
_UNSUBACK = 0xB0
_DISCONNECT = 0xE0
PINGRESP = b"\xd0\x00"
_NO_PROPERTIES = b"\x00"
_UINT16 = struct.Struct("!H")
_SHORT_ACKNOWLEDGEMENT = struct.Struct("!BBH")
_VERSION_3_REFUSALS = {
    Reason.UNSUPPORTED_VERSION: 1,
    Reason.INVALID_CLIENT_ID: 2,
    Reason.SERVER_UNAVAILABLE: 3,
    Reason.BAD_PASSWORD: 4,
    Reason.NOT_AUTHORIZED: 5,
}


@functools.lru_cache(maxsize=1024)
def _encode_header(first_byte: int, length: int) -> bytes:
    return first_byte.to_bytes() + encode_varint(length)


def _encode_packet(first_byte: int, body: bytes) -> bytes:
    return _encode_header(first_byte, len(body)) + body


def encode_connack(client: Connect, client_id: str, packet_bytes_max: int, *, has_stored_session: bool) -> bytes:
    """Accept a client, and announce what the broker lacks.

    Topic aliases are off unless they are announced. A Maximum QoS of 1 would also forbid publishing with QoS 2.
    """
    body = bytes((has_stored_session, Reason.SUCCESS))
    if not client.is_version_5:
        return _encode_packet(_CONNACK, body)

    properties = Property.MAXIMUM_PACKET_SIZE.encode(packet_bytes_max.to_bytes(4))
    properties += Property.SHARED_SUBSCRIPTIONS_AVAILABLE.encode(b"\x00")
    if client.session_expiry_s and not has_stored_session:
        properties += Property.SESSION_EXPIRY.encode(bytes(4))
    if not client.client_id:
        properties += Property.ASSIGNED_CLIENT_ID.encode(encode_text(client_id))
    return _encode_packet(_CONNACK, body + encode_varint(len(properties)) + properties)


def encode_refusal(client: Connect, code: Reason) -> bytes:
    """Return the CONNACK that refuses a client, or no bytes if its version has no such code."""
    if client.is_version_5:
        return _encode_packet(_CONNACK, bytes((0, code)) + _NO_PROPERTIES)
    if code in _VERSION_3_REFUSALS:
        return _encode_packet(_CONNACK, bytes((0, _VERSION_3_REFUSALS[code])))
    return b""


def encode_disconnect(client: Connect, code: Reason) -> bytes:
    """Return no bytes for MQTT 3.1.1, where a broker just closes the connection."""
    return _encode_packet(_DISCONNECT, code.to_bytes() + _NO_PROPERTIES) if client.is_version_5 else b""


def encode_acknowledgement(client: Connect, kind: int, packet_id: int, code: int = 0) -> bytes:
    """Return a PUBACK, PUBREC or PUBCOMP."""
    if code and client.is_version_5:
        return _encode_packet(kind, packet_id.to_bytes(2) + code.to_bytes())
    return _SHORT_ACKNOWLEDGEMENT.pack(kind, 2, packet_id)


def encode_suback(client: Connect, packet_id: int, codes: Sequence[int]) -> bytes:
    if client.is_version_5:
        return _encode_packet(_SUBACK, packet_id.to_bytes(2) + _NO_PROPERTIES + bytes(codes))
    return _encode_packet(_SUBACK, packet_id.to_bytes(2) + bytes(min(code, Reason.UNSPECIFIED_ERROR) for code in codes))


def encode_unsuback(client: Connect, packet_id: int, codes: Sequence[int]) -> bytes:
    results = _NO_PROPERTIES + bytes(codes) if client.is_version_5 else b""
    return _encode_packet(_UNSUBACK, packet_id.to_bytes(2) + results)


def encode_publish(
    topic: bytes, payload: bytes, packet_id: int, properties: bytes | None, *, retain: bool, duplicate: bool = False
) -> bytes:
    """Return a PUBLISH with QoS 1, or with QoS 0 if `packet_id` is 0. `properties` is None for MQTT 3.1.1."""
    first_byte = _PUBLISH | duplicate << 3 | retain
    header = _UINT16.pack(len(topic)) + topic
    if packet_id:
        first_byte |= 0x02
        header += _UINT16.pack(packet_id)
    if properties is not None:
        header += encode_varint(len(properties)) + properties
    return b"".join((_encode_header(first_byte, len(header) + len(payload)), header, payload))
