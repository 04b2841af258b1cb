"""Decide what the time in a live message means if the mapping does not say, and describe what needs a setting. No I/O.

A bare time is a text without an offset.

Guarantees: only the message and its time of receipt decide here. `clock_judge.py` adds what is known of the sender.
"""

import enum
from typing import Literal, NamedTuple

from edgewater.errors import RejectError, quote_value
from stream_jobs.ingest.mappings.definition.rules import MappingRule
from stream_jobs.ingest.mappings.definition.topic_patterns import FieldGetter, NameTemplate

from .payload_times import (
    DstTime,
    convert_formatted_time,
    is_bare_time,
    is_readable_time,
    load_offsets,
    parse_time,
    parse_time_us,
)
from .time_formats import list_time_formats

LIVE_TOLERANCE_US = 120_000_000
_ZONE_DISTANCE_MAX_US = 15 * 3_600_000_000


class TimeFault(enum.StrEnum):
    LOCAL = "local-time"
    UNREADABLE = "unreadable-time"
    WRONG = "wrong-time"


type NamedTime = int | DstTime | Literal[TimeFault.UNREADABLE] | None
"""With None, and for a text that is no time, the row gets the time of receipt."""


class TimeProblem(NamedTuple):
    """A time in a message that shows that the mapping lacks a setting."""

    fault: TimeFault
    rule: MappingRule
    topic: str
    text: str
    device: str = ""
    field: str = ""
    """The device and the unnamed field whose time is wrong."""

    def describe(self) -> str:
        """Return the problem and its remedy. They follow the mapping's name in a sentence."""
        if self.fault is TimeFault.WRONG:
            return (
                f"gives the rows of {self.device} the time of receipt, because the time in {quote_value(self.field)} "
                f'has stopped or stayed behind, and is {quote_value(self.text)}; add time = "{self.field}" to it if '
                'that is the time of the measurement, or else time = ""'
            )

        example = f"in {quote_value(self.rule.time)}, such as {quote_value(self.text)} on {quote_value(self.topic)}"
        if self.fault is TimeFault.LOCAL:
            return (
                f"gets local times without an offset {example}, and may store one that arrives late as UTC; "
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

    def find_newest(self, received_us: int, rule: MappingRule) -> int:
        """Return the key of the newest time in `values`."""
        highest_us = max(self.values)
        if not LIVE_TOLERANCE_US < abs(highest_us - received_us) < _ZONE_DISTANCE_MAX_US:
            return highest_us

        # In autumn's repeated hour, the newest time need not be the highest.
        offset_before_us, offset_after_us = load_offsets(rule.project_zone).find_both(highest_us)
        candidates_us = self.values if offset_before_us > offset_after_us else (highest_us,)
        for utc_us in candidates_us:
            if is_local(self.values[utc_us], utc_us, received_us, rule):
                return utc_us
        return highest_us


def read_named_time(value: object, rule: MappingRule, timezone: str) -> NamedTime:
    """Return the time in the field that the rule names. A bare time is read in `timezone`."""
    time_value = convert_formatted_time(value, rule.time_format) if rule.time_format else value
    if rule.ignores_bare_times and is_bare_time(time_value):
        return None

    time = parse_time(time_value, timezone, rule.keeps_old_times)
    if time is None and is_unreadable(value, rule):
        return TimeFault.UNREADABLE
    return time


def is_local(value: object, utc_us: NamedTime, received_us: int, rule: MappingRule) -> bool:
    """Return True if `value`, which is `utc_us` if it is read as UTC, shows the project's local time of receipt."""
    if type(utc_us) is not int or not LIVE_TOLERANCE_US < abs(utc_us - received_us) < _ZONE_DISTANCE_MAX_US:
        return False
    if rule.time_format:
        value = convert_formatted_time(value, rule.time_format)

    # A number or a text with an offset is the same in any zone, so it is still too far from the receipt.
    local_us = parse_time_us(value, rule.project_zone, received_us)
    return local_us is not None and abs(local_us - received_us) <= LIVE_TOLERANCE_US


def is_unreadable(value: object, rule: MappingRule) -> bool:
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
