"""Test topic patterns and name templates."""

import functools
import itertools

import pytest
from paho.mqtt.client import topic_matches_sub

from edgewater.errors import RejectError
from stream_jobs.ingest.mappings.definition.topic_patterns import NameTemplate, find_common_filter, topic_matches


@pytest.mark.parametrize(
    ("pattern", "topic", "found"),
    [
        ("a/+", "a/b", True), ("a/+", "a/b/c", False), ("a/+", "a", False), ("a/+", "a/", True),
        ("a/#", "a", True), ("a/#", "a/b/c", True), ("a/#", "ab", False), ("#", "a/b", True), ("#", "$SYS/x", False),
        ("+/x", "$SYS/x", False), ("$SYS/#", "$SYS/x", True), ("#/set", "a/b/set", True), ("#/set", "set", True),
        ("#/set", "a/reset", False), ("+/+/#/v", "a/b/v", True), ("+/+/#/v", "a/v", False), ("a.b", "axb", False),
    ],
)  # fmt: skip
def test_patterns_match_as_in_mqtt_and_allow_a_leading_hash(pattern: str, topic: str, found: bool) -> None:
    assert topic_matches(pattern, topic) is found


@pytest.mark.parametrize(
    ("template", "name"),
    [("{1}", "b"), ("{-1}", "c"), ("{1:}", "b-c"), ("{:-1}", "a-b"), ("{0}_{field:x.y}", "a_7"), ("fixed", "fixed")],
)
def test_templates_fill_in_levels_fields_and_text(template: str, name: str) -> None:
    assert NameTemplate(template).fill("a/b/c", {"x.y": 7}.get) == name


@pytest.mark.parametrize("text", ["", "{}", "{-}", "{x}", "{1:2:3}", "{field:}", "{", "}", "{{1}}", "x" * 257])
def test_invalid_template_is_rejected(text: str) -> None:
    with pytest.raises(RejectError, match="template"):
        NameTemplate(text)


def test_common_filter_matches_exactly_the_topics_that_paho_matches_with_both_filters() -> None:
    def combine(levels: list[str], depth: int) -> list[str]:
        return ["/".join(parts) for count in range(1, depth + 1) for parts in itertools.product(levels, repeat=count)]

    @functools.cache
    def match(topic_filter: str) -> set[str]:
        return {topic for topic in combine(["a", "b", "c", "$d"], 3) if topic_matches_sub(topic_filter, topic)}

    filters = combine(["a", "b", "$d", "+"], 2)
    filters += ["#", *(f"{start}/#" for start in filters)]
    for first, second in itertools.product(filters, repeat=2):
        common = find_common_filter(first, second)
        assert match(common) == match(first) & match(second), (first, second)
        assert bool(common) == bool(match(common))
