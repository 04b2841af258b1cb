"""Test the embedded broker's subscriber queues and subscriber cache, without a network."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

import pytest

from edgewater_server.mqtt_broker.settings import MqttSettings
from edgewater_server.mqtt_broker.subscriber_queues import (
    SubscriberCache,
    SubscriberQueue,
    encode_publish_header,
)
from tests.support.wait import DEADLINE_S

T = TypeVar("T")
TOPIC = b"\x00\x01t"


class Stream:
    """A fake connection that records packets. It reports `buffered` bytes as unsent until the test releases them."""

    def __init__(self) -> None:
        self.packets: list[bytes] = []
        self.buffered = 0
        self.drained = asyncio.Event()

    def write(self, data: bytes) -> None:
        self.packets.append(data)

    def waiting(self) -> int:
        return self.buffered

    async def drain(self) -> None:
        await self.drained.wait()


class Time:
    """A clock that the test sets."""

    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine with a timeout."""

    async def bounded() -> T:
        async with asyncio.timeout(DEADLINE_S):
            return await coroutine

    return asyncio.run(bounded())


def packet_ids(stream: Stream) -> list[int]:
    """Return the ids of the recorded packets, which must have QoS 1, a one-letter topic and a short payload."""
    return [int.from_bytes(packet[5:7], "big") for packet in stream.packets]


@pytest.mark.parametrize(
    ("payload_bytes", "expected"),
    [(0, b"\x32\x05\x00\x01t\x00\x07"), (122, b"\x32\x7f\x00\x01t\x00\x07"), (123, b"\x32\x80\x01\x00\x01t\x00\x07")],
)
def test_publish_header_uses_two_length_bytes_from_128(payload_bytes: int, expected: bytes) -> None:
    assert encode_publish_header(TOPIC, payload_bytes, 1, 7, False) == expected


def test_publish_header_for_qos_0_has_no_packet_id_and_sets_the_retain_flag() -> None:
    assert encode_publish_header(TOPIC, 1, 0, 0, True) == b"\x31\x04\x00\x01t"


def test_overlapping_filters_give_one_delivery_with_the_highest_qos() -> None:
    cache: SubscriberCache[str] = SubscriberCache()
    one, two = "one", "two"
    subscriptions = {"a/+": [(one, 0), (two, 1)], "#": [(one, 1)], "c": [(two, 1)]}
    for topic_filter in subscriptions:
        cache.on_subscription_changed(topic_filter, subscribed=True)
    assert sorted(cache.subscribers("a/b", subscriptions)) == [("one", 1), ("two", 1)]


def test_cached_subscribers_are_used_until_a_matching_subscription_changes() -> None:
    cache: SubscriberCache[str] = SubscriberCache()
    subscriptions = {"a": [("one", 1)], "#": [("two", 1)]}
    assert cache.subscribers("a", {}) == ()
    cache.on_subscription_changed("b", subscribed=True)
    assert cache.subscribers("a", subscriptions) == ()
    cache.on_subscription_changed("a", subscribed=True)
    assert cache.subscribers("a", subscriptions) == (("one", 1),)
    cache.on_subscription_changed("#", subscribed=True)
    assert cache.subscribers("a", subscriptions) == (("one", 1), ("two", 1))
    cache.on_subscription_changed("#", subscribed=False)
    assert cache.subscribers("a", subscriptions) == (("one", 1),)


def test_subscriber_that_keeps_up_gets_messages_without_queueing() -> None:

    async def scenario() -> None:
        stream = Stream()
        outbox = SubscriberQueue(stream, MqttSettings(), Time())
        for number in range(3):
            outbox.offer(TOPIC, bytes([number]), 1)
        assert packet_ids(stream) == [1, 2, 3]
        assert (outbox.bytes, outbox.sent) == (0, 3)

    run(scenario())


def test_messages_beyond_the_in_flight_limit_wait_in_order() -> None:

    async def scenario() -> None:
        stream = Stream()
        outbox = SubscriberQueue(stream, MqttSettings(in_flight_max=2), Time())
        sender = asyncio.ensure_future(outbox.run())
        for number in range(4):
            outbox.offer(TOPIC, bytes([number]), 0 if number == 3 else 1)
        await asyncio.sleep(0)
        assert [packet[-1] for packet in stream.packets] == [0, 1]
        outbox.on_puback(99)
        outbox.on_puback(1)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert [packet[-1] for packet in stream.packets] == [0, 1, 2, 3]
        outbox.close()
        await sender

    run(scenario())


def test_packet_ids_wrap_around_and_skip_those_in_flight() -> None:

    async def scenario() -> None:
        stream = Stream()
        outbox = SubscriberQueue(stream, MqttSettings(), Time())
        outbox.offer(TOPIC, b"x", 1)
        for packet_id in range(2, 65536):
            outbox.offer(TOPIC, b"x", 1)
            outbox.on_puback(packet_id)
        outbox.offer(TOPIC, b"x", 1)
        assert packet_ids(stream)[-2:] == [65535, 2]

    run(scenario())


def test_full_queue_releases_its_publisher_once_there_is_space() -> None:

    async def scenario() -> None:
        stream = Stream()
        outbox = SubscriberQueue(stream, MqttSettings(in_flight_max=1, queue_messages_max=1), Time())
        sender = asyncio.ensure_future(outbox.run())
        outbox.offer(TOPIC, b"1", 1)
        outbox.offer(TOPIC, b"2", 1)
        assert outbox.full
        publisher = asyncio.ensure_future(outbox.space())
        await asyncio.sleep(0)
        assert not publisher.done()
        outbox.on_puback(1)
        assert await publisher
        assert not outbox.full
        outbox.close()
        await sender

    run(scenario())


def test_queue_is_full_at_its_byte_limit() -> None:

    async def scenario() -> None:
        stream = Stream()
        stream.buffered = 1 << 20
        outbox = SubscriberQueue(stream, MqttSettings(queue_bytes_max=65536), Time())
        outbox.offer(TOPIC, bytes(65535 - len(TOPIC)), 1)
        assert not outbox.full
        outbox.offer(TOPIC, bytes(1), 1)
        assert outbox.full
        assert outbox.bytes == 65535 + len(TOPIC) + 1

    run(scenario())


def test_stalled_subscriber_times_out_counting_from_its_last_progress() -> None:

    async def scenario() -> None:
        stream, clock = Stream(), Time()
        outbox = SubscriberQueue(stream, MqttSettings(in_flight_max=1, queue_messages_max=1, stall_timeout_s=5), clock)
        outbox.offer(TOPIC, b"1", 1)
        clock.now = 1000.0
        outbox.offer(TOPIC, b"2", 1)
        waiting = asyncio.ensure_future(outbox.space())
        await asyncio.sleep(0)
        assert not waiting.done(), "time spent idle does not count"
        waiting.cancel()
        clock.now = 1005.0
        assert await outbox.space() is False

    run(scenario())


def test_close_discards_messages_and_releases_waiting_publishers() -> None:

    async def scenario() -> None:
        stream = Stream()
        outbox = SubscriberQueue(stream, MqttSettings(in_flight_max=1, queue_messages_max=1), Time())
        sender = asyncio.ensure_future(outbox.run())
        outbox.offer(TOPIC, b"1", 1)
        outbox.offer(TOPIC, b"2", 1)
        publisher = asyncio.ensure_future(outbox.space())
        await asyncio.sleep(0)
        outbox.close()
        assert await publisher
        await sender
        outbox.offer(TOPIC, b"3", 1)
        assert (outbox.bytes, len(stream.packets)) == (0, 1)

    run(scenario())
