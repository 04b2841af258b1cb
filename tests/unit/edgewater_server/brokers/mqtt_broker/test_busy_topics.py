"""Test the search for the topics that fill a journal or the space for retained messages."""

import asyncio
import random

import pytest

from edgewater_server.brokers.mqtt_broker.busy_topics import TopicCounter, find_commonest_prefix
from edgewater_server.brokers.mqtt_broker.retained_messages import RetainedMessages
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from tests.support.fakes.journaling_broker import list_journals, mapping, publish, run_broker


def test_counter_finds_a_late_busy_topic_among_more_topics_than_it_keeps():
    later = [f"later/{number}" for number in range(5000)] + ["busy"] * 200
    random.Random(1).shuffle(later)
    topics = [f"early/{number}" for number in range(5000)] + later

    counter = TopicCounter()
    for topic in topics:
        counter.add(topic)
        assert len(counter._counts) <= 256

    topic, count_min = counter.find_commonest()
    assert topic == "busy"
    assert 200 - len(topics) / 256 < count_min <= 200


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [
        ({}, None),
        ({"a/door/1": 2, "a/door/2": 2, "a/doors": 1, "b": 1}, ("a/door/#", 4)),
        ({"a/x": 1, "a/y": 1}, ("a/#", 2)),
        ({"a/x": 3, "b/x": 2, "c/x": 2}, ("a/#", 3)),
        ({"a/camera": 9, "b/1": 1, "b/2": 1}, ("a/camera/#", 9)),
        ({"/a/1": 1, "/a/2": 1, "/a": 1}, ("/a/#", 3)),
        ({"x/" * 30_000: 1}, ("x/" * 8 + "#", 1)),
    ],
)
def test_commonest_prefix_is_the_longest_with_most_of_the_size(sizes, expected):
    assert find_commonest_prefix(sizes) == expected


def test_dropped_retained_message_names_the_prefix_and_still_reaches_the_mapping(tmp_path):
    async def scenario():
        async with run_broker(tmp_path, mapping(), retained_bytes_max=20_000) as broker:
            publish(broker, "plant/lamp", *(f"plant/door/{number}/state" for number in range(50)), retain=True)
            publish(broker, "plant/meter/total/today", retain=True)

            text = broker.refusals.status_fields()["last_drop"]["text"]
            assert text.startswith("'plant/meter/total/today' is not retained")
            assert "of them under 'plant/door/#'" in text
            assert len(list_journals(broker)["plant"]) == 52

    asyncio.run(scenario())


def test_usage_of_retained_messages_is_surveyed_once_a_minute():
    retained = RetainedMessages(10_000)
    assert retained.describe_usage(0) == "0 bytes are already"

    retained.store(Message("door", b"1"))
    assert "'door/#'" in retained.describe_usage(1)
    retained.store(Message("camera", b"1" * 5000))
    assert "'door/#'" in retained.describe_usage(60)
    assert "'camera/#'" in retained.describe_usage(61)
