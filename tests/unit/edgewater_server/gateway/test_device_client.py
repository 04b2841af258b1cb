"""The broker through which the gateway calls a device."""

from __future__ import annotations

import asyncio

from edgewater.protocol.call_messages import REPLY_TOPIC_PREFIX, Offer, encode
from edgewater_server.gateway.device_client import DeviceClient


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
