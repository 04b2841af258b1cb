"""Decide what the time in a live message means if the mapping does not say, and describe what needs a setting. No I/O.

A bare time is a text without an offset.

Guarantees: only the message and its time of receipt decide, so a message that is delivered again gets the same times.
"""

import enum
import itertools
from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.own_times import OWN_TIME_KEYS, find_own_time, read_own_time
from stream_jobs.ingest.mappings.definition.rules import MappingRule
from stream_jobs.ingest.mappings.definition.topic_patterns import FieldGetter, NameTemplate

from .payload_times import (
    DstTime,
    ParsedTimes,
    convert_formatted_time,
    is_bare_time,
    is_readable_time,
    load_offsets,
    parse_time,
    parse_time_us,
    parse_times_us,
)
from .time_formats import list_time_formats

_LOCAL_TOLERANCE_US = 120_000_000
_ZONE_DISTANCE_MAX_US = 15 * 3_600_000_000


class TimeFault(enum.StrEnum):
    LOCAL = "local-time"
    UNREADABLE = "unreadable-time"


type NamedTime = int | DstTime | Literal[TimeFault.UNREADABLE] | None
"""With None, and for a text that is no time, the row gets the time of receipt."""


class TimeProblem(NamedTuple):
    """A time in a message that shows that the mapping lacks a setting."""

    fault: TimeFault
    rule: MappingRule
    topic: str
    text: str

    def describe(self) -> str:
        """Return the problem and its remedy. They follow the mapping's name in a sentence."""
        example = f"in {quote_value(self.rule.time)}, such as {quote_value(self.text)} on {quote_value(self.topic)}"
        if self.fault is TimeFault.LOCAL:
            return (
                f"gets local times without an offset {example}, and would store one that arrives late as UTC; "
                f'if all its senders use local time, add timezone = "{self.rule.project_zone}" to it'
            )

        lines = [f'time_format = "{text}"' if text else "no `time_format`" for text in list_time_formats(self.text)]
        remedy = f"give it {' or '.join(lines)}" if lines else "give it the `time_format` of that text"
        return (
            f"cannot read the time {example}, so those rows get the time of receipt; {remedy}, "
            'or set time = "" if that is no time'
        )


class MessageTimes:
    """The times of one message's objects.

    Attributes:
        values: Maps each time, as it reads in UTC, to the value that was sent.
    """

    __slots__ = ("_taken_texts", "values")

    def __init__(self) -> None:
        self.values: dict[int, object] = {}
        self._taken_texts: set[tuple[str, str, str]] = set()

    def take_text(self, device: str, prefix: str, text: str) -> bool:
        """Return True for the first of the objects that share an unreadable time, which then stores it."""
        is_first = (device, prefix, text) not in self._taken_texts
        self._taken_texts.add((device, prefix, text))
        return is_first

    def find_local_time(self, received_us: int, rule: MappingRule) -> str | None:
        """Return the newest time if it shows the project's local time of receipt."""
        highest_us = max(self.values)
        if not _LOCAL_TOLERANCE_US < abs(highest_us - received_us) < _ZONE_DISTANCE_MAX_US:
            return None

        # In autumn's repeated hour, the newest time need not be the highest.
        offset_before_us, offset_after_us = load_offsets(rule.project_zone).find_both(highest_us)
        candidates_us = self.values if offset_before_us > offset_after_us else (highest_us,)
        for utc_us in candidates_us:
            if is_local(self.values[utc_us], utc_us, received_us, rule):
                return str(self.values[utc_us])
        return None


def read_named_time(value: object, rule: MappingRule, timezone: str) -> NamedTime:
    """Return the time in the field that the rule names. A bare time is read in `timezone`."""
    time_value = convert_formatted_time(value, rule.time_format) if rule.time_format else value
    if rule.ignores_bare_times and is_bare_time(time_value):
        return None

    time = parse_time(time_value, timezone, rule.keeps_old_times)
    if time is None and _is_unreadable(value, rule):
        return TimeFault.UNREADABLE
    return time


def is_local(value: object, utc_us: NamedTime, received_us: int, rule: MappingRule) -> bool:
    """Return True if `value`, which is `utc_us` if it is read as UTC, shows the project's local time of receipt."""
    if type(utc_us) is not int or not _LOCAL_TOLERANCE_US < abs(utc_us - received_us) < _ZONE_DISTANCE_MAX_US:
        return False
    if rule.time_format:
        value = convert_formatted_time(value, rule.time_format)

    # A number or a text with an offset is the same in any zone, so it is still too far from the receipt.
    local_us = parse_time_us(value, rule.project_zone, received_us)
    return local_us is not None and abs(local_us - received_us) <= _LOCAL_TOLERANCE_US


def _is_unreadable(value: object, rule: MappingRule) -> bool:
    """Return True for a text that is no time at all. That of an unset clock is a time, although not a valid one."""
    if type(value) is not str or not value.strip():
        return False
    if rule.time_format:
        return convert_formatted_time(value, rule.time_format) is None
    return not is_readable_time(value)


def join_time(parts: NameTemplate, topic: str, field: FieldGetter) -> str | None:
    """Return the text of a time that is spread over several fields, or None if one of them is missing."""
    try:
        return parts.fill(topic, field)
    except RejectError:
        return None


def find_own_time_us(fields: dict[str, Any], received_us: int, has_several_samples: bool) -> int | None:
    own_time = find_own_time(fields, received_us, has_several_samples=has_several_samples)
    return None if own_time is None else own_time.time_us


def read_time_columns(
    rule: MappingRule, fields: dict[str, list[Any]], received_us: Sequence[int], *, is_one_message: bool
) -> ParsedTimes | None:
    """Return the time of each object, whose fields are in columns. Return None if only `decode()` can date them."""
    if not rule.time or rule.time not in fields:
        keys = [key for key in OWN_TIME_KEYS if key in fields] if rule.finds_own_time else []
        has_several_samples = is_one_message and len(received_us) > 1
        return _find_own_times([fields[key] for key in keys], received_us, has_several_samples=has_several_samples)

    values = fields[rule.time]
    has_texts = type(values[0]) is str
    if has_texts and rule.ignores_bare_times:
        bare_texts = {*filter(is_bare_time, {*values})}
        values = [None if text in bare_texts else text for text in values]

    parsed = parse_times_us(values, rule.timezone, received_us, rule.keeps_old_times)
    if parsed.has_repeated_time and is_one_message:
        return None  # `decode()` looks at the order of the items.
    if has_texts and _has_doubtful_text(rule, values, parsed, received_us):
        return None
    return parsed


def _find_own_times(columns: list[list[Any]], received_us: Sequence[int], *, has_several_samples: bool) -> ParsedTimes:
    """Return the time that the first such column gives for each object, or else its time of receipt."""
    times_us = [*received_us]
    untimed = [*range(len(times_us))]
    for column in columns:
        candidates, untimed = untimed, []
        for index in candidates:
            time_us = read_own_time(column[index], received_us[index], has_several_samples=has_several_samples)
            if time_us is None:
                untimed.append(index)
            else:
                times_us[index] = time_us
    return ParsedTimes(times_us, untimed)


def _has_doubtful_text(rule: MappingRule, texts: list[Any], parsed: ParsedTimes, received_us: Sequence[int]) -> bool:
    """Return True if one of the times may not mean what it reads as, so that only `decode()` can date its message."""
    if rule.project_zone and any(map(is_local, texts, parsed.times_us, received_us, itertools.repeat(rule))):
        return True
    invalid_texts = {texts[index] for index in parsed.invalid_indexes}
    return any(_is_unreadable(text, rule) for text in invalid_texts)
