"""A will must not mark a device as offline after it has moved to another host of a cluster."""

import asyncio
import time

import msgspec
import pytest

from edgewater_server.brokers.mqtt_broker.journal import decode_message
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOSTS_FILE, Host
from tests.support.fakes.broker_socket import FakeSocket, encode_connect, encode_publish
from tests.support.fakes.journaling_broker import mapping, run_broker


@pytest.mark.parametrize("is_cluster", [True, False])
def test_will_follows_the_last_message_and_precedes_a_move_only_in_a_cluster(tmp_path, monkeypatch, is_cluster):
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(tmp_path))

    async def scenario():
        async with run_broker(tmp_path, mapping()) as broker:
            plug = FakeSocket(broker)
            await plug.send(encode_connect("plug", will=("plant/LWT", "Offline")))
            await plug.send(encode_publish("plant/LWT", b"Online"))
            if is_cluster:
                (tmp_path / HOSTS_FILE).parent.mkdir()
                (tmp_path / HOSTS_FILE).write_bytes(msgspec.json.encode([Host("first", "a:1"), Host("b", "b:1")]))

            # The plug reaches another host after 10 s, and this broker misses it after 90 s.
            now_ns, now_s = time.time_ns(), plug._connection.now()
            monkeypatch.setattr(time, "time_ns", lambda: now_ns + 90 * 10**9)
            plug._connection.now = lambda: now_s + 90
            plug._connection.close()

            online, will = map(decode_message, broker.mappings.sessions["plant"].journal.records)
            assert (online.payload, will.payload) == (b"Online", b"Offline")
            assert online.arrived_us < will.arrived_us
            assert (will.arrived_us < now_ns // 1000 + 10_000_000) == is_cluster

    asyncio.run(scenario())
