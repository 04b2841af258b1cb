"""The broker's list of topics that nothing stores, with real connections."""

import asyncio

from edgewater.status.brokers import MqttStatus
from edgewater.status.unread_topics import EXPIRY_S, TOPICS_MAX, UnreadTopicList
from edgewater_server.brokers.mqtt_broker.broker import EmbeddedBroker
from tests.unit.edgewater_server.brokers.mqtt_broker.test_broker import _broker, _packet, _text


async def send(broker: EmbeddedBroker, client_id: str, packet: bytes) -> asyncio.StreamWriter:
    """Connect, send the packet, and wait for the start of its acknowledgement."""
    reader, writer = await asyncio.open_connection("127.0.0.1", broker.port)
    writer.write(_packet(0x10, _text("MQTT") + b"\x04\x02\x00\x00" + _text(client_id)) + packet)
    await reader.readexactly(8)
    return writer


async def publish(broker: EmbeddedBroker, topic: str, payload: bytes = b"21.5", client_id: str = "esp") -> None:
    writer = await send(broker, client_id, _packet(0x32, _text(topic) + b"\x00\x01" + payload))
    writer.close()


def test_topic_is_a_note_with_its_sender_until_a_mapping_subscribes() -> None:
    subscribe = _packet(0x82, b"\x00\x01" + _text("garden/#") + b"\x00")

    async def scenario() -> None:
        async with _broker() as (broker, _, _writer):
            explorer = await send(broker, "mqtt-explorer", subscribe)
            await publish(broker, "garden/air")
            status = MqttStatus(unread_topics=broker.unread_topics.list_entries(broker.port))
            (note,) = status.find_warnings("mqtt")
            assert note.level == "note"
            assert "'garden/air' from client 'esp' at 127.0.0.1" in note.text
            assert f"`edgewater mapping learn --mqtt mqtt://127.0.0.1:{broker.port}`" in note.text

            mapping = await send(broker, "edgewater-mapping-garden", subscribe)
            assert broker.unread_topics.list_entries(broker.port) == []
            explorer.close()
            mapping.close()

    asyncio.run(scenario())


def test_discovery_commands_empty_messages_and_own_exports_are_not_listed() -> None:
    values = ["homeassistant/sensor/hall/state", "plug/events/rpc", "room/setpoint"]
    others = ["edgewater/a", "$SYS/a", "homeassistant/sensor/a/config", "cmnd/a/POWER", "zigbee2mqtt/a/set", "plug/rpc"]

    async def scenario() -> None:
        async with _broker() as (broker, _, _writer):
            for topic in values + others:
                await publish(broker, topic)
            await publish(broker, "cleared", b"")
            await publish(broker, "lamp", client_id="edgewater-alarms-1")
            assert [entry["topic"] for entry in broker.unread_topics.list_entries(broker.port)] == values

    asyncio.run(scenario())


def test_flood_of_long_topics_is_bounded_does_not_hide_another_sender_and_expires() -> None:
    topics = UnreadTopicList()
    entry = {"sender": "", "mapping": "", "broker": "mqtt://server"}
    topics.add(entry | {"topic": "sensor"}, "sensor", 0)
    for number in range(1000):
        topics.add(entry | {"topic": f"{number}/" * 1000}, "gateway", 1)

    (note,) = MqttStatus(unread_topics=topics.list_current(2)).find_warnings("mqtt")
    assert note.text.startswith("no mapping reads 'sensor', ")
    assert "at least 17 more topics" in note.text
    assert [len(entry["topic"]) for entry in topics.list_current(EXPIRY_S)] == [200] * (TOPICS_MAX - 1)
    assert topics.list_current(EXPIRY_S + 1) == []
