"""Compare MQTT topic filters with topics and with each other (MQTT 3.1.1, section 4.7)."""

from __future__ import annotations

from itertools import zip_longest


def filter_matches(topic_filter: str, topic: str) -> bool:
    """Return True if the filter matches `topic`. A leading wildcard never matches a topic that starts with `$`."""
    if "+" not in topic_filter and "#" not in topic_filter:
        return topic_filter == topic
    if topic.startswith("$") and topic_filter[:1] in "+#":
        return False

    filter_levels = topic_filter.split("/")
    # Split off only the levels that are compared: a topic can have 65,535 and is tested against every filter.
    levels = topic.split("/", len(filter_levels))
    for index, filter_level in enumerate(filter_levels):
        if filter_level == "#":
            return True
        if index >= len(levels) or filter_level not in ("+", levels[index]):
            return False
    return len(levels) == len(filter_levels)


def filter_covers(wide: str, narrow: str) -> bool:
    """Return True if the filter `wide` matches every topic that the filter `narrow` matches."""
    # Only a `#` at the same level or an earlier one covers a `#`.
    if narrow.endswith("#") and not (wide.endswith("#") and wide.count("/") <= narrow.count("/")):
        return False
    return filter_matches(wide, narrow)


def filters_overlap(first: str, second: str) -> bool:
    """Return True if some topic matches both filters."""
    if first.startswith("$") != second.startswith("$"):
        return False
    for pair in zip_longest(first.split("/"), second.split("/")):
        if "#" in pair:
            return True
        if None in pair or (pair[0] != pair[1] and "+" not in pair):
            return False
    return True
