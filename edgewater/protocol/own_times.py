"""Recognize the time that a message or a function's dict gives for itself, although no setting names the key.

The rule is narrow, because a wrong guess would misdate a live sender. The time must be recent, which rules out an unset
clock, and must name its instant, which rules out a local time and an uptime.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any, NamedTuple

from edgewater.protocol.reading_values import as_integer
from edgewater.protocol.time_units import datetime_to_us, microseconds_since_1970

OWN_TIME_KEYS = ("ts", "time", "timestamp")
"""The top-level keys that may hold the time. The first one with such a time wins."""
_AGE_MAX_US = 7 * 86_400_000_000
_AHEAD_MAX_US = 60_000_000
_TEXT_CHARACTERS_MAX = 120


class OwnTime(NamedTuple):
    key: str
    time_us: int


def find_own_time(fields: Mapping[Any, object], now_us: int, *, has_several_samples: bool = False) -> OwnTime | None:
    """Return the time that dates the sample `fields`, and its key. `now_us` is the time of the receipt or the call.

    >>> find_own_time({"time": "1970-01-02T01:00+01:00", "level": 3}, now_us=90_000_000_000)
    OwnTime(key='time', time_us=86400000000)
    """
    for key in OWN_TIME_KEYS:
        if key in fields:
            time_us = read_own_time(fields[key], now_us, has_several_samples=has_several_samples)
            if time_us is not None:
                return OwnTime(key, time_us)
    return None


def read_own_time(value: object, now_us: int, *, has_several_samples: bool = False) -> int | None:
    """Return the value of one of OWN_TIME_KEYS in microseconds since 1970, or None if it does not date its sample.

    A number counts only among several samples, because a single one may be an uptime, such as `millis()`.
    """
    time_us = None
    try:
        if isinstance(value, str):
            time_us = parse_time_with_offset(value)
        elif isinstance(value, datetime):
            time_us = None if value.utcoffset() is None else datetime_to_us(value)
        elif has_several_samples:
            number = value if isinstance(value, float) else as_integer(value)
            time_us = None if number is None else microseconds_since_1970(number)
    except ValueError:  # The methods of pandas.NaT raise ValueError too.
        return None

    if time_us is not None and now_us - _AGE_MAX_US <= time_us <= now_us + _AHEAD_MAX_US:
        return time_us
    return None


def parse_time_with_offset(text: str) -> int | None:
    """Return microseconds since 1970 for a time of any age, or None if `text` is not a time with an offset."""
    if len(text) > _TEXT_CHARACTERS_MAX:
        return None
    try:
        time = datetime.fromisoformat(text)
    except ValueError:
        return _parse_other_format(text)
    return None if time.tzinfo is None else datetime_to_us(time)


def _parse_other_format(text: str) -> int | None:
    from edgewater.text.date_formats import parse_unambiguous_datetime  # Few functions' processes need its patterns.

    try:
        local_us, offset_us = parse_unambiguous_datetime(text)
    except (ValueError, OverflowError):
        return None
    return None if offset_us is None else local_us - offset_us
