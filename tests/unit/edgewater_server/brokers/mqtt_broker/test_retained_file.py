"""Test which retained messages a restarted broker has."""

import asyncio
import errno
import shutil
import time
from unittest import mock

import pytest

from edgewater_server.brokers.mqtt_broker.connection import Credentials
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from tests.support.data.backups import flip_bit, truncate
from tests.support.fakes.broker_socket import FakeSocket, encode_connect, encode_packet
from tests.support.fakes.journaling_broker import (
    connect_mapping,
    mapping,
    publish,
    run_broker,
    subscribe,
)


async def list_retained(broker, client_id="panel"):
    return [message.topic for message in (await subscribe(broker, "#", client_id)).messages]


def test_subscriber_gets_the_same_bytes_after_each_restart_and_no_mapping_gets_them_again(tmp_path):
    content_type = b"\x03\x00\x03raw"
    message = Message("plant/küche", b"\xff\x00", 1, retain=True, properties=content_type)

    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            broker.router.publish(message)
            before = await subscribe(broker, "#")
            expected = before.received
            assert len(before.messages) == 1

        for _ in range(2):
            async with run_broker(tmp_path, mapping()) as broker:
                assert (await subscribe(broker, "#")).received == expected
                assert broker.router.retained.get(message.topic).arrived_us == message.arrived_us
                assert len((await connect_mapping(broker)).messages) == 1
                assert await list_retained(broker, "edgewater-mapping-elsewhere") == []

    asyncio.run(scenario())


def test_crash_after_a_restart_revives_no_outdated_command(tmp_path, tmp_path_factory):
    async def scenario():
        async with run_broker(tmp_path, "") as broker:
            publish(broker, "siren/set", retain=True)
        async with run_broker(tmp_path, "") as broker:
            assert await list_retained(broker) == ["siren/set"]
            crashed = shutil.copytree(tmp_path, tmp_path_factory.mktemp("crashed") / "run")
        async with run_broker(crashed, "") as broker:
            assert await list_retained(broker) == []

    asyncio.run(scenario())


def test_restart_forgets_only_the_will_topic_of_a_connected_client_that_may_publish_there(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, "") as broker:
            publish(broker, "plug/LWT", "hall/target", retain=True)
            await FakeSocket(broker).send(encode_connect("plug", will=("plug/LWT", "Offline")))
            denied = FakeSocket(broker, Credentials(certificate_name="pump"))
            await denied.send(encode_connect("pump", will=("hall/target", "0")))
            disconnect_with_will = encode_packet(0xE0, b"\x04")
            await FakeSocket(broker).send(encode_connect("lamp", will=("lamp/LWT", "Offline")) + disconnect_with_will)
        async with run_broker(tmp_path, "") as broker:
            assert await list_retained(broker) == ["hall/target", "lamp/LWT"]

    asyncio.run(scenario())


def test_expiry_counts_the_time_in_which_the_broker_was_stopped(tmp_path, monkeypatch):
    async def scenario():
        async with run_broker(tmp_path, "") as broker:
            broker.router.publish(Message("short", b"1", retain=True, expiry_s=3000))
            broker.router.publish(Message("long", b"1", retain=True, expiry_s=7200))

        an_hour_later_ns = time.time_ns() + 3600 * 10**9
        monkeypatch.setattr(time, "time_ns", lambda: an_hour_later_ns)
        async with run_broker(tmp_path, "") as broker:
            assert await list_retained(broker) == ["long"]
            assert broker.router.retained.find("#", time.monotonic() + 3601) == []

    asyncio.run(scenario())


@pytest.mark.parametrize("damage", [flip_bit, truncate, lambda path: path.write_bytes(b"")])
def test_damaged_file_is_reported_and_the_broker_starts_without_it(tmp_path, damage):
    async def scenario():
        async with run_broker(tmp_path, "") as broker:
            broker.router.publish(Message("hall/picture", bytes(1000), retain=True))
        damage(tmp_path / "mqtt.retained")
        async with run_broker(tmp_path, "") as broker:
            assert await list_retained(broker) == []
            assert "were not loaded" in str(broker.refusals.status_fields()["alarms"])

    asyncio.run(scenario())


def test_messages_that_a_full_disk_has_cost_are_reported_by_the_next_start_only(tmp_path, monkeypatch):
    async def scenario():
        with monkeypatch.context() as patch:
            async with run_broker(tmp_path, "") as broker:
                publish(broker, "hall/target", retain=True)
                patch.setattr("os.fsync", mock.Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))

        async with run_broker(tmp_path, "") as broker:
            assert await list_retained(broker) == []
            assert "could not be saved" in str(broker.refusals.status_fields()["alarms"])
        async with run_broker(tmp_path, "") as broker:
            assert broker.refusals.status_fields()["alarms"] == []

    asyncio.run(scenario())
