"""Test topic patterns and name templates."""

from __future__ import annotations

import pytest

from edgewater.errors import RejectError
from stream_jobs.mappings.definition.topic_patterns import NameTemplate, topic_matches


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
