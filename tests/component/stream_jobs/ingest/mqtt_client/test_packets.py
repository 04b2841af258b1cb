"""Test that MQTT packets are split correctly, however their bytes arrive."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from edgewater.errors import DecodeError
from stream_jobs.ingest.mqtt_client.packets import PACKET_BYTES_MAX, PacketBuffer, Publish, PublishRun, split_run

PINGRESP = b"\xd0\x00"


def length_of(count: int) -> bytes:
    """Encode a length as an MQTT variable byte integer."""
    found = bytearray()
    while True:
        count, byte = count >> 7, count & 0x7F
        found.append(byte | (0x80 if count else 0))
        if not count:
            return bytes(found)


def bytes_of(message: Publish) -> bytes:
    """Encode a PUBLISH as a broker would."""
    topic = message.topic.encode()
    body = len(topic).to_bytes(2) + topic + (message.packet_id.to_bytes(2) if message.qos else b"")
    body += message.properties + message.payload
    first = 0x30 | message.duplicate << 3 | message.qos << 1 | message.retained
    return bytes([first]) + length_of(len(body)) + body


@st.composite
def publishes(draw: st.DrawFn) -> Publish:
    """Generate any PUBLISH with QoS 0 or 1."""
    qos = draw(st.integers(0, 1))
    return Publish(
        draw(st.text(st.characters(exclude_categories=["Cs"]), max_size=20)), draw(st.binary(max_size=300)),
        draw(st.integers(1, 65535)) if qos else 0, qos, draw(st.booleans()), draw(st.booleans()),
    )  # fmt: skip


@given(st.lists(st.one_of(publishes(), st.just(PINGRESP)), max_size=8), st.data())
def test_packets_round_trip_however_the_bytes_are_split(sent: list[Publish | bytes], data: st.DataObject) -> None:
    stream = b"".join(bytes_of(one) if isinstance(one, Publish) else one for one in sent)
    packets, found, at = PacketBuffer(), [], 0
    while at < len(stream):
        size = data.draw(st.integers(1, len(stream) - at))
        packets.add(stream[at : at + size])
        at += size
        while (packet := packets.next_packet()) is not None:
            found.append(packet)
    assert found == sent
    assert len(packets) == 0


@given(st.lists(st.one_of(publishes(), st.just(PINGRESP)), max_size=12), st.booleans(), st.integers(1, 12), st.data())
def test_runs_hold_the_messages_that_were_sent(
    sent: list[Publish | bytes], version_5: bool, count_max: int, data: st.DataObject
) -> None:
    properties = st.sampled_from([b"\0", b"\x02\x01\x01", b"\x80\x01" + bytes(128)] if version_5 else [b""])
    sent = [replace(one, properties=data.draw(properties)) if isinstance(one, Publish) else one for one in sent]
    stream = b"".join(bytes_of(one) if isinstance(one, Publish) else one for one in sent)
    cut = data.draw(st.integers(0, len(stream)))

    packets, received = PacketBuffer(version_5), []
    for chunk in (stream[:cut], stream[cut:]):
        packets.add(chunk)
        while (run := packets.next_run(count_max)) is not None:
            assert isinstance(run, bytes) or 1 <= len(run) <= count_max
            received += [run] if isinstance(run, bytes) else map(run.get, range(len(run)))

    assert received == sent


@pytest.mark.parametrize(
    "following",
    [
        pytest.param(b"", id="nothing"),
        pytest.param(PINGRESP + bytes(8), id="another type"),
        pytest.param(b"\x30\x05\x00\x01t1", id="incomplete"),
        pytest.param(b"\x31\x04\x00\x01t1", id="retained"),
        pytest.param(b"\x3a\x05\x00\x01t\x00\x01", id="duplicate"),
        pytest.param(b"\x34\x05\x00\x01t\x00\x01", id="QoS 2"),
        pytest.param(b"\x32\x05\x00\x01t\x00\x00", id="packet id 0"),
        pytest.param(b"\x30\x04\x00\x01\xff1", id="not UTF-8"),
        pytest.param(b"\x30\x03\x00\x02tt", id="topic beyond the packet"),
        pytest.param(bytes_of(Publish("t", bytes(20_000), 0, 0, False, False)), id="too long"),
    ],
)
def test_run_mixes_qos_and_lengths_and_ends_before_a_packet_that_does_not_belong(following: bytes) -> None:
    messages = [Publish("a", b"1", 0, 0, False, False), Publish("b" * 300, bytes(17_000), 258, 1, False, False)]
    stream = b"".join(map(bytes_of, messages))

    run, end = split_run(stream + following, 0, 10, version_5=False, bytes_max=20_000)

    assert run == PublishRun(["a", "b" * 300], [b"1", bytes(17_000)], [0, 258], [b"", b""])
    assert end == len(stream)


@given(st.binary(max_size=60))
def test_arbitrary_bytes_give_packets_or_a_decode_error(data: bytes) -> None:
    packets, taken = PacketBuffer(), 0
    packets.add(data)
    try:
        while (packet := packets.next_packet()) is not None:
            taken += len(packet) if isinstance(packet, bytes) else 2
    except DecodeError:
        return
    assert taken + len(packets) <= len(data) + sum(1 for byte in data if byte & 0xF0 == 0x30) * 2


def test_message_with_a_three_byte_length_is_parsed() -> None:
    message = Publish("t", bytes(20_000), 5, 1, False, False)
    packets = PacketBuffer()
    packets.add(bytes_of(message) + PINGRESP)
    assert packets.next_packet() == message
    assert packets.next_packet() == PINGRESP
    assert packets.next_packet() is None


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\x30\xff\xff\xff\xff\x01", "more than 4 bytes"),
        (b"\x32\x03\x00\x01t", "lacks a topic or packet id"),
        (b"\x30\x03\x00\x05t", "lacks a topic"),
        (b"\x34\x05\x00\x01t\x00\x01", "QoS 2"),
    ],
)
def test_invalid_packet_raises_decode_error(data: bytes, reason: str) -> None:
    packets = PacketBuffer()
    packets.add(data)
    with pytest.raises(DecodeError, match=reason):
        packets.next_packet()


def test_clear_discards_a_partial_packet() -> None:
    packets = PacketBuffer()
    packets.add(b"\x30\x05\x00")
    packets.clear()
    packets.add(PINGRESP)
    assert packets.next_packet() == PINGRESP


@pytest.mark.parametrize("properties", [b"\x00", b"\x05\x02\x00\x00\x00\x3c", b"\x80\x01" + bytes(128)])
def test_mqtt_5_properties_are_skipped(properties: bytes) -> None:
    for first, packet_id, number in ((0x32, b"\x00\x07", 7), (0x30, b"", 0)):
        body = b"\x00\x01t" + packet_id + properties + b"payload"
        length = bytes([len(body)]) if len(body) < 128 else bytes([len(body) & 0x7F | 0x80, len(body) >> 7])
        packets = PacketBuffer(version_5=True)
        packets.add(bytes([first]) + length + body)
        found = packets.next_packet()
        assert isinstance(found, Publish)
        assert (found.topic, found.payload, found.packet_id) == ("t", b"payload", number)


@pytest.mark.parametrize(
    "body", [b"\x00\x01t\x00\x07", b"\x00\x01t\x00\x07\x05\x00", b"\x00\x01t\x00\x07\xff\xff\xff\xff"]
)
def test_mqtt_5_publish_with_invalid_properties_is_rejected(body: bytes) -> None:
    packets = PacketBuffer(version_5=True)
    packets.add(bytes([0x32, len(body)]) + body)
    with pytest.raises(DecodeError, match="PUBLISH"):
        packets.next_packet()


def test_oversized_publish_is_truncated_in_bounded_memory() -> None:
    head = b"\x32" + length_of(3 + 2 + (64 << 20)) + b"\x00\x01t\x00\x07"
    packets, piece, most = PacketBuffer(), bytes(64 * 1024), 0
    packets.add(head)
    for _ in range(1023):
        packets.add(piece)
        assert packets.next_packet() is None
        most = max(most, len(packets))
    packets.add(piece + PINGRESP)
    found = packets.next_packet()
    assert isinstance(found, Publish)
    assert (found.topic, found.packet_id) == ("t", 7)
    assert len(found.payload) == PACKET_BYTES_MAX - 5
    assert most < PACKET_BYTES_MAX + len(piece)
    assert packets.next_packet() == PINGRESP


def test_oversized_packet_other_than_publish_is_rejected_at_once() -> None:
    packets = PacketBuffer()
    packets.add(b"\xd0" + length_of(PACKET_BYTES_MAX + 1))
    with pytest.raises(DecodeError, match="not a PUBLISH"):
        packets.next_packet()
