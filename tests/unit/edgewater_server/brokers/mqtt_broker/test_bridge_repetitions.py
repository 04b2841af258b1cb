"""Test which messages count as a Mosquitto bridge's repetitions."""

import asyncio

import pytest

from edgewater_server.brokers.mqtt_broker import bridge_repetitions
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from tests.support.fakes.broker_socket import FakeSocket, encode_connect, encode_publish
from tests.support.fakes.journaling_broker import (
    connect_mapping,
    list_journals,
    mapping,
    run_broker,
    save,
    subscribe,
    tick,
)


@pytest.mark.parametrize(
    ("retained_at_s", "now_s", "expected"),
    [(-5, 1, True), (1, 2, True), (-5, 50, True), (1, 15, False), (-5, 70, False)],
)
def test_unchanged_payload_is_a_repetition_only_soon_after_the_connection(retained_at_s, now_s, expected):
    retained = Message("t", b"1", arrived_s=retained_at_s)
    assert bridge_repetitions.is_repetition(Message("t", b"1"), retained, 0, now_s) == expected


@pytest.mark.parametrize("is_bridge", [True, False])
def test_mapping_gets_the_retain_flag_only_for_an_unchanged_retained_payload_of_a_bridge(tmp_path, is_bridge):
    will = ("$SYS/broker/connection/site/state" if is_bridge else "freezer/LWT", "0")

    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            panel = await subscribe(broker, "plant/#")
            sender = FakeSocket(broker)
            await sender.send(encode_connect("site", will=will))
            for payload, retain in [(b"1", True), (b"1", True), (b"1", False), (b"2", True)]:
                await sender.send(encode_publish("plant/a", payload, retain))

            messages = (await connect_mapping(broker)).messages
            assert [message.retained for message in messages] == [False, is_bridge, False, False]
            assert [message.retained for message in panel.messages] == [False] * 4

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        pytest.param("1", "", id="repetition"),
        pytest.param("1111", "111", id="three tips"),
        pytest.param("12", "2", id="repetition and a new value"),
        pytest.param("211", "211", id="value that changes back"),
        pytest.param("122", "212", id="queued tip before another value"),
    ],
)
def test_mapping_is_spared_at_most_the_first_message_of_a_bridge_that_connects_again(tmp_path, sent, expected):
    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            panel = await subscribe(broker, "plant/#")
            for payloads in ("1", sent):
                bridge = FakeSocket(broker)
                await bridge.send(encode_connect("site", will=("$SYS/broker/connection/site/state", "0")))
                for payload in payloads:
                    await bridge.send(encode_publish("plant/rain", payload.encode(), retain=True))

            messages = (await connect_mapping(broker)).messages
            assert b"".join(message.payload for message in messages).decode() == "1" + expected
            assert b"".join(message.payload for message in panel.messages).decode() == "1" + sent

            save(tmp_path, mapping() + mapping("later"))
            await tick(broker)
            assert list_journals(broker)["later"] == ["plant/rain"]

    asyncio.run(scenario())
