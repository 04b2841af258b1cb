"""Validate and match MQTT topic filters (MQTT 3.1.1, section 4.7).

A function may not subscribe below `edgewater/`, which carries the traffic between devices and bridges. Nor may it use a
filter that consists only of wildcards.
"""

from __future__ import annotations

from edge_agent.functions.rows.plain_text import to_plain_text
from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.protocol.topic_filters import filter_matches

FILTER_BYTES_MAX = 1024
_RESERVED_ROOT = "edgewater"


def _validate_string(text: object, label: str) -> str:
    if not isinstance(text, str) or not text:
        raise RejectError(f"{label} {quote_value(text)} is not allowed; use text that is not empty, as sensors/kitchen")
    try:
        size = len(text.encode())
    except UnicodeEncodeError:
        raise RejectError(f"{label} {quote_value(text)} has a lone surrogate, which is not UTF-8") from None
    if size > FILTER_BYTES_MAX:
        raise LimitError(f"{label} bytes", size, FILTER_BYTES_MAX, "shorten it")
    if "\0" in text:
        raise RejectError(f"{label} {quote_value(text)} holds a NUL character, which MQTT forbids")
    return to_plain_text(text)


def check_filter(text: object) -> str:
    """Return `text` if a function may subscribe to it. Raise RejectError otherwise."""
    checked = _validate_string(text, "topic filter")
    levels = checked.split("/")
    for index, level in enumerate(levels):
        if "#" in level and (level != "#" or index != len(levels) - 1):
            raise RejectError(f"topic filter {quote_value(checked)}: '#' must be the whole last level, as in sensors/#")
        if "+" in level and level != "+":
            raise RejectError(f"topic filter {quote_value(checked)}: '+' must be a whole level, as in sensors/+/state")

    if levels[0] == _RESERVED_ROOT:
        raise RejectError(
            f"topic filter {quote_value(checked)}: topics below {_RESERVED_ROOT}/ carry batches; use others"
        )
    if levels[0] == "$share":
        raise RejectError(
            f"topic filter {quote_value(checked)}: shared subscriptions are not for functions; drop $share/..."
        )
    if all(level in ("+", "#") for level in levels):
        raise RejectError(
            f"topic filter {quote_value(checked)} matches every message at the broker, including batches; "
            "name at least one level, as in sensors/#"
        )
    return checked


def check_topic(text: object) -> str:
    """Return `text` if it is a valid topic to publish to. Raise RejectError otherwise."""
    checked = _validate_string(text, "topic")
    if "+" in checked or "#" in checked:
        raise RejectError(f"topic {quote_value(checked)}: '+' and '#' belong in filters; name the topic in full")
    return checked


def matches(topic_filter: str, topic: str) -> bool:
    """Return True if `topic` matches `topic_filter`. Topics below `edgewater/` never match."""
    return topic.split("/", 1)[0] != _RESERVED_ROOT and filter_matches(topic_filter, topic)
