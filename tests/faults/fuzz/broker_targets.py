"""The fuzz target for what clients send to the embedded MQTT broker."""

import asyncio
import re

from edgewater_server.brokers.mqtt_broker.acl import AccessControlList
from edgewater_server.brokers.mqtt_broker.broker import EmbeddedBroker
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from tests.support.fakes.broker_socket import FakeSocket, encode_connect, encode_packet, encode_string

from .engine import Target


async def _converse(data, chunk_bytes):
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _loop, context: errors.append(context))
    broker = EmbeddedBroker(MqttSettings(port=0), AccessControlList(()))
    await broker.start()
    try:
        bystander = FakeSocket(broker)
        await bystander.send(encode_connect("bystander") + encode_packet(0x82, b"\x00\x01\x00\x00\x01#\x00"))
        client = FakeSocket(broker)
        await client.send(data, chunk_bytes)
        await bystander.send(encode_packet(0x30, encode_string("end") + b"\x00"))

        assert not errors
        assert not bystander.is_closing()
        messages = [(message.topic, message.payload) for message in bystander.messages]
        assert messages[-1] == ("end", b"")
        reasons = [
            re.sub(r"'.*'|\".*\"|\w*\d\w*", "", alert["text"]) for alert in broker.refusals.status_fields()["alarms"]
        ]
        return messages, client.is_closing(), reasons
    finally:
        await broker.shutdown()


def conversation(data: bytes) -> object:
    """Whatever one client sends, and however it is split, another client is served and gets the same messages."""
    outcome = messages, is_closed, reasons = asyncio.run(_converse(data, 65536))
    assert asyncio.run(_converse(data, 7)) == outcome
    return min(len(messages), 5), is_closed, tuple(reasons)


_TOKENS = (b"\x34", b"\x62\x02\x00\x01", b"\xff\xff\xff\x7f", b"\xe0\x01\x04", b"\x23\x00\x01", b"\x26", b"#", b"$")
TARGETS = (Target("mqtt-broker", conversation, (), _TOKENS),)
