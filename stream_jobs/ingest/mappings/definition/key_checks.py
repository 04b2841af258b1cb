"""Find the keys of a mapping that cannot take effect. No I/O.

Such a key is no error, because a settings file that once ran must keep running.
"""

import itertools
import re
from collections.abc import Iterator, Sequence
from collections.abc import Mapping as Map
from typing import Any

from edgewater.errors import quote_value

from .rules import Mapping, MappingRule
from .topic_patterns import find_common_filter

_FORMAT_KEYS = ("time", "time_format", "value", "items")
_READING_KEYS = ("fields", "names", "reading", "value", "prefix", "texts", "units", "scale", "offset", "ends_offline")
_TEMPLATE_KEYS = ("device", "reading", "prefix", "time")
_DASHED_LEVELS = re.compile(r"\{(-?\d{1,3})-(\d{1,3})\}")
_FLAT_PRESETS = ("senml", "telegraf")
"""The presets whose values never have nested messages."""
_TWIN_TOPICS = {"tasmota": ("stat/+/RESULT", "stat/+/POWER"), "shelly": ("+/events/rpc", "+/status/+")}
"""The presets whose devices send the same values on two topics. The first `+` is the device."""


def find_useless_keys(values: Map[str, Any], preset: str, rules: Sequence[MappingRule]) -> dict[str, str]:
    """Return the keys of a mapping's table that cannot take effect, each with the reason.

    `rules` are those of the preset, before the table is applied to them.
    """
    reasons: dict[str, str] = {}
    has_columns = bool(values.get("columns"))

    if preset and not any(rule.time for rule in rules):
        reasons |= dict.fromkeys(("time", "time_format"), f"the messages of preset {preset} have no time")
    elif not preset and not values.get("time"):
        reasons["time_format"] = "the mapping has no `time`"

    if preset in _FLAT_PRESETS:
        reasons["items"] = f"preset {preset} finds the messages in a payload by itself"
    if values.get("format") in ("influx", "sparkplug"):
        reasons |= dict.fromkeys(_FORMAT_KEYS, f"format {values['format']} defines where times and values are")
    if "time_format" in reasons and not has_columns:
        reasons["timezone"] = reasons["time_format"]

    if preset != "telegraf" and values.get("format") != "influx":
        reasons |= dict.fromkeys(("tags", "tag_keys"), 'it is for format = "influx" and preset = "telegraf"')

    if not any(map(_is_key_column, values.get("columns", {}).values())) and "kafka" in values:
        reasons |= dict.fromkeys(("key_format", "key_schema", "key_message"), "no column has the record's key")

    if has_columns:
        for_columns = f"it is for readings, and stream {values['stream']} has columns"
        reasons |= dict.fromkeys(_READING_KEYS, for_columns)
        if values.get("format") != "influx" and not any(rule.unpack for rule in rules):
            reasons["ignore"] = for_columns

    return {key: reason for key, reason in reasons.items() if key in values}


def _is_key_column(declared: Any) -> bool:
    if isinstance(declared, dict):
        return declared.get("type") == "key" or bool(declared.get("key"))
    return bool(declared == "key")


def find_useless_entries(values: Map[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the key and a description for each entry that `ignore` contradicts."""
    ignored = {*values.get("ignore", ())}
    for key in ("fields", "names", "texts"):
        for entry in values.get(key, ()):
            if entry in ignored:
                yield key, f"{quote_value(entry)} in `{key}` has no effect, because `ignore` drops that field"


def find_misspelled_ranges(values: Map[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the key and a description for each `{1-2}` in a template, which has always meant `{1}`."""
    for key in _TEMPLATE_KEYS:
        for match in _DASHED_LEVELS.finditer(str(values.get(key, ""))):
            first, last = match.groups()
            advice = f"write {{{first}:{int(last) + 1}}} for the levels up to {last}"
            yield key, f"{match[0]} in `{key}` is only level {first} of the topic; {advice}"


def describe_doubled_values(mapping: Mapping) -> str:
    """Return a warning if a list of filters takes the same values of a device from two topics, or else ""."""
    if mapping.preset not in _TWIN_TOPICS or len(mapping.topics) == 1 or mapping.added_topics:
        return ""

    first, second = _TWIN_TOPICS[mapping.preset]
    device_level = first.split("/").index("+")
    for first_filter, second_filter in itertools.product(mapping.topics, repeat=2):
        topic = find_common_filter(first_filter, first)
        if not topic:
            continue
        twin = find_common_filter(second_filter, second.replace("+", topic.split("/")[device_level], 1))
        if not twin or twin.endswith("/online"):  # A filter such as barn/+/online takes no component's status.
            continue

        topic = first.replace("+", twin.split("/")[device_level], 1)  # The second filter may be for fewer devices.
        if not mapping.ignores(topic) and not mapping.ignores(twin):
            return f"values that come on both {topic} and {twin} are stored twice; add one of them to `ignore_topics`"
    return ""
