"""Test what mappings get from a real Mosquitto bridge that connects again."""

import asyncio
from collections import Counter

import pytest

from edgewater_server.brokers.mqtt_broker.journal import decode_message
from tests.support.fakes.journaling_broker import (
    mapping,
    run_broker,
)
from tests.support.ports import free_port
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.wait import until_async


@pytest.mark.parametrize("version", ["mqttv311", pytest.param("mqttv50", marks=pytest.mark.extended)])
def test_repetition_after_the_brokers_restart_is_not_journaled_and_every_tip_is(tmp_path, version):
    requires("mosquitto")
    port = free_port()
    lines = (
        f"connection site\naddress 127.0.0.1:{port}\nbridge_protocol_version {version}\n"
        "restart_timeout 1\ncleansession true\ntopic plant/# out 1\n"
    )

    async def receive_until(sensor, last_topic, tips):
        """Run the broker while the gauge tips. The messages of a bridge keep their order, so `last_topic` is last."""
        async with run_broker(tmp_path, mapping(), port=port) as broker:
            records = broker.mappings.sessions["plant"].journal.records
            await until_async(lambda: broker.router.received >= 2, what="the bridge's retained messages")
            for _ in range(tips):
                sensor.publish("plant/rain", b"0.2", retain=True)
            sensor.publish(last_topic, b"1")
            await until_async(lambda: decode_message(records[-1]).topic == last_topic, what="the last message")
        return Counter(decode_message(record).topic for record in records)

    with Mosquitto(tmp_path / "site", lines=lines) as site, MqttClient(site.host, site.port, "sensor") as sensor:
        sensor.publish("plant/freezer", b"-18.5", retain=True)
        sensor.publish("plant/rain", b"0.2", retain=True)
        before = asyncio.run(receive_until(sensor, "plant/first", tips=0))
        after = asyncio.run(receive_until(sensor, "plant/second", tips=3))

    assert (after["plant/freezer"], after["plant/rain"]) == (before["plant/freezer"], before["plant/rain"] + 3)
