"""Test which messages with DUP the broker takes for resent ones."""

import asyncio

import pytest

from tests.support.fakes.broker_socket import FakeSocket, encode_connect, encode_packet, encode_string
from tests.support.fakes.journaling_broker import list_journals, mapping, run_broker, subscribe


def encode_message(packet_id=1, topic="plant/button", payload=b"pressed", *, dup=False):
    return encode_packet(0x32 | dup << 3, encode_string(topic) + packet_id.to_bytes(2) + b"\x00" + payload)


def encode_others(count):
    return [encode_message(packet_id) for packet_id in range(2, count + 2)]


@pytest.mark.parametrize("sync_before_ack", [True, False])
@pytest.mark.parametrize(
    ("later", "is_resent"),
    [
        pytest.param([encode_message(dup=True)], True, id="resent"),
        pytest.param([*encode_others(255), encode_message(dup=True)], True, id="resent late"),
        pytest.param([*encode_others(256), encode_message(dup=True)], False, id="forgotten"),
        pytest.param([encode_message()], False, id="no DUP"),
        pytest.param([encode_message(2, dup=True)], False, id="other id"),
        pytest.param([encode_message(topic="plant/bell", dup=True)], False, id="other topic"),
        pytest.param([encode_message(payload=b"held", dup=True)], False, id="other payload"),
        pytest.param([encode_message(payload=b"held"), encode_message(dup=True)], False, id="id used since"),
    ],
)
def test_resent_message_is_only_acknowledged_again(tmp_path, later, is_resent, sync_before_ack):
    packets = [encode_message(), *later]

    async def scenario():
        async with run_broker(tmp_path, mapping(), sync_before_ack=sync_before_ack) as broker:
            panel = await subscribe(broker, "plant/#")
            sensor = FakeSocket(broker)
            await sensor.send(encode_connect("sensor"))
            sensor.received = b""
            await sensor.send(b"".join(packets))
            assert len(list_journals(broker)["plant"]) == len(panel.messages) == len(packets) - is_resent
        assert sensor.received.count(b"\x40\x02") == len(packets)

    asyncio.run(scenario())


def test_equal_message_with_dup_on_a_new_connection_is_a_new_message(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            for dup in (False, True):
                await FakeSocket(broker).send(encode_connect("button", is_clean=False) + encode_message(dup=dup))
            assert list_journals(broker)["plant"] == ["plant/button"] * 2

    asyncio.run(scenario())
