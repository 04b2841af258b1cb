"""Test what mappings get from a real Mosquitto bridge that connects again."""

from __future__ import annotations

import asyncio

import pytest

from edgewater_server.mqtt_broker.journal import decode_message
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
def test_value_that_a_bridge_repeats_after_the_brokers_restart_is_journaled_as_retained(tmp_path, version):
    requires("mosquitto")
    port = free_port()
    lines = (
        f"connection site\naddress 127.0.0.1:{port}\nbridge_protocol_version {version}\n"
        "restart_timeout 1\ncleansession true\ntopic plant/# out 1\n"
    )

    async def receive_retain_flags():
        async with run_broker(tmp_path, mapping(), port=port) as broker:
            records = broker.mappings.sessions["plant"].journal.records
            earlier_count = len(records)
            await until_async(lambda: len(records) > earlier_count, what="the bridge's message")
        return [decode_message(record).retain for record in records][earlier_count:]

    with Mosquitto(tmp_path / "site", lines=lines) as site:
        with MqttClient(site.host, site.port, "freezer") as freezer:
            freezer.publish("plant/freezer", b"-18.5", retain=True)
        assert not asyncio.run(receive_retain_flags())[0]
        assert all(asyncio.run(receive_retain_flags()))
