"""Match MQTT topic filters against topics and against each other."""

from itertools import product

import pytest
from paho.mqtt.client import topic_matches_sub

from edgewater.protocol.topic_filters import filter_covers, filter_matches


@pytest.mark.parametrize(
    ("topic", "topic_filter", "expected"),
    [
        ("a/b", "a/b", True),
        ("a/b", "a/+", True),
        ("a", "a/+", False),
        ("a/", "a/+", True),
        ("a/b/c", "a/+", False),
        ("a", "a/#", True),
        ("a/b/c", "a/#", True),
        ("ab", "a/#", False),
        ("/a", "+/a", True),
        ("$SYS/x", "#", False),
        ("$SYS/x", "+/x", False),
        ("$SYS/x", "$SYS/#", True),
        ("a/b", "b/a", False),
    ],
)
def test_topic_matching_follows_mqtt_3_1_1_section_4_7(topic: str, topic_filter: str, expected: bool) -> None:
    assert filter_matches(topic_filter, topic) is expected


def test_matching_agrees_with_paho_for_all_short_filters_and_topics() -> None:
    def join_levels(*levels: str) -> list[str]:
        return ["/".join(chosen) for count in (1, 2, 3) for chosen in product(levels, repeat=count)]

    filters = [text for text in join_levels("a", "$s", "", "+", "#") if text and "#" not in text[:-1]]
    for topic_filter, topic in product(filters, filter(None, join_levels("a", "b", "$s", ""))):
        assert filter_matches(topic_filter, topic) == topic_matches_sub(topic_filter, topic), (topic_filter, topic)


def test_matching_a_topic_with_many_levels_against_many_filters_is_fast() -> None:
    levels = []

    class Topic(str):
        __slots__ = ()

        def split(self, *arguments):
            parts = super().split(*arguments)
            levels.append(len(parts))
            return parts

    topic = Topic("/" * 65_535)
    assert not any(filter_matches(f"edgewater/batch/{shard}/+", topic) for shard in range(1000))
    assert not any(filter_matches(f"+/+/{shard}", topic) for shard in range(1000))
    assert filter_matches("+/+/#", topic)
    assert max(levels) <= 5


@pytest.mark.parametrize(
    ("wide", "narrow", "covered"),
    [
        ("a/#", "a/+/c", True), ("a/#", "a", True), ("a/+", "a/b", True), ("a/+", "a/+", True), ("+/b", "a/b", True),
        ("a/+", "a/#", False), ("a/b", "a/+", False), ("a/+/c", "a/b/+", False), ("a/+", "a/b/c", False),
        ("+/b", "$SYS/b", False), ("#", "$SYS/b", False), ("$SYS/#", "$SYS/b", True),
        ("a/#", "a/#", True), ("a/#", "a/b/#", True), ("a/+/#", "a/#", False),
    ],
)  # fmt: skip
def test_covers_is_true_only_if_a_filter_matches_all_topics_of_the_other(wide: str, narrow: str, covered: bool) -> None:
    assert filter_covers(wide, narrow) is covered
