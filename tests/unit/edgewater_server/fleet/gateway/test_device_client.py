"""The broker through which the gateway calls a device."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from edgewater.protocol.call_messages import REPLY_TOPIC_PREFIX, Offer, encode
from edgewater_server.fleet.gateway.device_client import DeviceClient
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, FIRST_HOST, HOSTS_FILE, Host
from tests.support.data.certificates import Authority


def test_delayed_offer_from_the_broker_that_a_device_has_left_is_ignored() -> None:
    async def list_chosen_brokers(offers: list[tuple[int, float]]) -> list[int]:
        devices = DeviceClient(["mqtt://127.0.0.1:1", "mqtt://127.0.0.1:2"], "")  # Without a tick, nothing connects.
        chosen = []
        for broker, asked_s in offers:
            offer = Offer(asked_s, "5e55", 0.0, 1.0, ["valve"])
            devices._on_message(broker, f"{REPLY_TOPIC_PREFIX}gateway/rover", encode(offer))
            chosen.append(devices.offers["rover"].broker)
        return chosen

    assert asyncio.run(list_chosen_brokers([(1, 2.0), (0, 1.0), (0, 3.0)])) == [1, 1, 0]


def test_start_need_not_wait_for_another_hosts_broker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    Authority().identity(tmp_path / "cluster" / "gateway", "service:gateway")
    (tmp_path / HOSTS_FILE).write_bytes(msgspec.json.encode([Host(FIRST_HOST, "a:8883"), Host("b", "b:8883")]))
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(tmp_path))

    async def check() -> None:
        devices = DeviceClient(["mqtt://127.0.0.1:1", "mqtts://b:8883"], "")
        assert [broker.name for broker in devices.brokers] == ["127.0.0.1:1", "b:8883"]
        assert devices.is_connecting(with_other_hosts=False)

        devices.brokers[0].state = "connected"
        assert devices.is_connecting(with_other_hosts=True)
        assert not devices.is_connecting(with_other_hosts=False)

    asyncio.run(check())
