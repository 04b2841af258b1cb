"""MQTT packets cut out of the bytes of a connection: the same however they arrive, and nothing beyond them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from edgewater.errors import DecodeError
from stream_jobs.mqtt_client.packets import PACKET_BYTES_MAX, Packets, Publish

PINGRESP = b"\xd0\x00"


def length_of(count: int) -> bytes:
    """MQTT's variable length."""
    found = bytearray()
    while True:
        count, byte = count >> 7, count & 0x7F
        found.append(byte | (0x80 if count else 0))
        if not count:
            return bytes(found)


def bytes_of(message: Publish) -> bytes:
    """The PUBLISH as a broker writes it."""
    topic = message.topic.encode()
    body = len(topic).to_bytes(2) + topic + (message.packet_id.to_bytes(2) if message.qos else b"") + message.payload
    first = 0x30 | message.duplicate << 3 | message.qos << 1 | message.retained
    return bytes([first]) + length_of(len(body)) + body


@st.composite
def publishes(draw: st.DrawFn) -> Publish:
    """Any PUBLISH of QoS 0 or 1."""
    qos = draw(st.integers(0, 1))
    return Publish(
        draw(st.text(st.characters(exclude_categories=["Cs"]), max_size=20)), draw(st.binary(max_size=300)),
        draw(st.integers(1, 65535)) if qos else 0, qos, draw(st.booleans()), draw(st.booleans()),
    )  # fmt: skip


@pytest.mark.slow
@given(st.lists(st.one_of(publishes(), st.just(PINGRESP)), max_size=8), st.data())
def test_packets_come_out_as_they_went_in_however_the_bytes_arrive(
    sent: list[Publish | bytes], data: st.DataObject
) -> None:
    """In pieces of any size; a packet comes out as soon as its last byte is there, and never before."""
    stream = b"".join(bytes_of(one) if isinstance(one, Publish) else one for one in sent)
    packets, found, at = Packets(), [], 0
    while at < len(stream):
        size = data.draw(st.integers(1, len(stream) - at))
        packets.add(stream[at : at + size])
        at += size
        while (packet := packets.next()) is not None:
            found.append(packet)
    assert found == sent
    assert len(packets) == 0


@given(st.binary(max_size=60))
def test_any_bytes_are_packets_or_an_error(data: bytes) -> None:
    """Nothing else is raised, and no byte is taken twice."""
    packets, taken = Packets(), 0
    packets.add(data)
    try:
        while (packet := packets.next()) is not None:
            taken += len(packet) if isinstance(packet, bytes) else 2
    except DecodeError:
        return
    assert taken + len(packets) <= len(data) + sum(1 for byte in data if byte & 0xF0 == 0x30) * 2


def test_a_long_message_has_its_length_in_three_bytes() -> None:
    """Above 16,383 bytes."""
    message = Publish("t", bytes(20_000), 5, 1, False, False)
    packets = Packets()
    packets.add(bytes_of(message) + PINGRESP)
    assert packets.next() == message
    assert packets.next() == PINGRESP
    assert packets.next() is None


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\x30\xff\xff\xff\xff\x01", "more than 4 bytes"),
        (b"\x32\x03\x00\x01t", "lacks a topic or packet id"),
        (b"\x30\x03\x00\x05t", "lacks a topic"),
        (b"\x34\x05\x00\x01t\x00\x01", "QoS 2"),
    ],
)
def test_what_is_no_mqtt_is_an_error(data: bytes, reason: str) -> None:
    """A length without end, a body shorter than its topic, a QoS that nobody asked for."""
    packets = Packets()
    packets.add(data)
    with pytest.raises(DecodeError, match=reason):
        packets.next()


def test_a_new_connection_begins_with_nothing() -> None:
    """Half a packet of the old one does not go on in the new one."""
    packets = Packets()
    packets.add(b"\x30\x05\x00")
    packets.clear()
    packets.add(PINGRESP)
    assert packets.next() == PINGRESP


@pytest.mark.parametrize("properties", [b"\x00", b"\x05\x02\x00\x00\x00\x3c", b"\x80\x01" + bytes(128)])
def test_a_publish_of_mqtt_5_is_read_past_its_properties(properties: bytes) -> None:
    """None, an expiry, and more than fit into one byte of length; QoS 0 has them as well."""
    for first, packet_id, number in ((0x32, b"\x00\x07", 7), (0x30, b"", 0)):
        body = b"\x00\x01t" + packet_id + properties + b"payload"
        length = bytes([len(body)]) if len(body) < 128 else bytes([len(body) & 0x7F | 0x80, len(body) >> 7])
        packets = Packets(version_5=True)
        packets.add(bytes([first]) + length + body)
        found = packets.next()
        assert isinstance(found, Publish)
        assert (found.topic, found.payload, found.packet_id) == ("t", b"payload", number)


@pytest.mark.parametrize(
    "body", [b"\x00\x01t\x00\x07", b"\x00\x01t\x00\x07\x05\x00", b"\x00\x01t\x00\x07\xff\xff\xff\xff"]
)
def test_a_publish_of_mqtt_5_with_broken_properties_is_refused(body: bytes) -> None:
    """Missing, longer than the packet, and a length that does not end."""
    packets = Packets(version_5=True)
    packets.add(bytes([0x32, len(body)]) + body)
    with pytest.raises(DecodeError, match="PUBLISH"):
        packets.next()


def test_a_message_of_any_length_takes_little_memory() -> None:
    """Of 64 MiB the beginning is kept, the topic and the id with it; the next packet is read as ever."""
    head = b"\x32" + length_of(3 + 2 + (64 << 20)) + b"\x00\x01t\x00\x07"
    packets, piece, most = Packets(), bytes(64 * 1024), 0
    packets.add(head)
    for _ in range(1023):
        packets.add(piece)
        assert packets.next() is None
        most = max(most, len(packets))
    packets.add(piece + PINGRESP)
    found = packets.next()
    assert isinstance(found, Publish)
    assert (found.topic, found.packet_id) == ("t", 7)
    assert len(found.payload) == PACKET_BYTES_MAX - 5
    assert most < PACKET_BYTES_MAX + len(piece)
    assert packets.next() == PINGRESP


def test_a_long_packet_that_is_no_message_is_refused_at_once() -> None:
    """A broker has nothing of that size to say beside PUBLISH."""
    packets = Packets()
    packets.add(b"\xd0" + length_of(PACKET_BYTES_MAX + 1))
    with pytest.raises(DecodeError, match="not a PUBLISH"):
        packets.next()
