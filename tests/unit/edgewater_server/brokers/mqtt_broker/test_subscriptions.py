"""Test which subscribers a topic has, and how each gets a message."""

import pytest

from edgewater_server.brokers.mqtt_broker import subscriptions
from edgewater_server.brokers.mqtt_broker.subscriptions import Delivery, SubscriptionTable, is_valid_filter
from edgewater_server.brokers.mqtt_broker.wire.incoming import Subscription


def test_overlapping_filters_give_one_delivery_with_the_highest_qos_and_all_identifiers():
    table = SubscriptionTable()
    table.add("panel", Subscription("a/+", qos=0, identifier=7))
    table.add("panel", Subscription("#", qos=2, identifier=200, no_local=True))
    table.add("other", Subscription("c"))

    (match,) = table.find_matches("a/b")

    assert match.delivery == Delivery(1, False, b"\x0b\x07\x0b\xc8\x01")
    assert match.own_delivery == Delivery(0, False, b"\x0b\x07")


def test_cached_subscribers_are_used_until_a_matching_subscription_changes():
    table = SubscriptionTable()
    cached = table.find_matches("a")
    table.add("pump", Subscription("b"))
    assert table.find_matches("a") is cached

    table.add("pump", Subscription("a"))
    assert [match.subscriber for match in table.find_matches("a")] == ["pump"]
    table.add("fan", Subscription("#"))
    assert [match.subscriber for match in table.find_matches("a")] == ["pump", "fan"]
    table.remove_subscriber("pump")
    assert [match.subscriber for match in table.find_matches("a")] == ["fan"]
    table.remove("fan", "#")
    assert (table.find_matches("a"), len(table)) == ((), 0)


@pytest.mark.parametrize("topic_filter", ["", "a#", "#/a", "a+", "a/++/b"])
def test_empty_filter_or_misplaced_wildcard_is_invalid(topic_filter):
    assert not is_valid_filter(topic_filter)


def test_subscribers_of_many_topics_are_searched_once_each(monkeypatch):
    table = SubscriptionTable(lambda _subscriber, topic: not topic.endswith("7"))
    table.add("mapping", Subscription("tele/#", 1))
    topics = [f"tele/{number}" for number in range(21_000)]
    expected = [0 if topic.endswith("7") else 1 for topic in topics]
    assert [len(table.find_matches(topic)) for topic in topics] == expected

    monkeypatch.delattr(SubscriptionTable, "_scan")
    assert [len(table.find_matches(topic)) for topic in topics] == expected


def test_full_cache_stays_bounded_and_other_topics_still_match(monkeypatch):
    monkeypatch.setattr(subscriptions, "CACHED_BYTES_MAX", 10_000)
    table = SubscriptionTable()
    table.add("mapping", Subscription("tele/#", 1))
    for number in range(1000):
        assert [match.subscriber for match in table.find_matches(f"tele/{number}")] == ["mapping"]
        assert len(table._cache) < 100
