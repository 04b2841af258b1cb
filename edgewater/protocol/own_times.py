"""Recognize the time that a message or a function's dict gives for itself, although no setting names the key.

A wrong guess would misdate a live sender, so these limits apply:

- A text with an offset counts at any age since 2025, which rules out an unset clock.
- A single sample from the future does not count, because local times are often marked `Z`.
- Several samples count together, also ahead. Only they may have numbers, and one of those must be within seven days,
  because an uptime such as `millis()` is a valid Unix time on most days.

Functions stop here. A mapping also judges each sender's clock over several messages.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from types import MappingProxyType
from typing import Any, NamedTuple

from edgewater.protocol.reading_values import as_integer
from edgewater.protocol.time_units import datetime_to_us, microseconds_since_1970
from edgewater.system.wall_clock.sync_check import EARLIEST_US

OWN_TIME_KEYS = ("ts", "time", "timestamp")
"""The top-level keys that may hold the time. The first one with such a time wins."""
AGE_MAX_US = 7 * 86_400_000_000
AHEAD_MAX_US = 60_000_000
_YEAR_2100_US = 4_102_444_800_000_000
_TEXT_CHARACTERS_MAX = 120


class OwnTime(NamedTuple):
    key: str
    time_us: int


class Allowance(NamedTuple):
    """What counts among several samples, although it would not in a single one."""

    numbers: bool = False
    future: bool = False


Allowances = Mapping[str, Allowance]
"""The allowance for each of OWN_TIME_KEYS."""
SINGLE_SAMPLE: Allowances = MappingProxyType({})
_NO_ALLOWANCE = Allowance()


def find_earliest_us(now_us: int) -> int:
    """Return the earliest time that counts. It is before 2025 only if the receipt is too, or nearly so."""
    return min(EARLIEST_US, now_us - AGE_MAX_US)


def survey_times(values: Iterable[object], now_us: int) -> Allowance:
    """Return what counts among the values that several samples have under one key.

    Values that are all the same instant are one sample of several things, and so no forecast.
    """
    earliest_us = find_earliest_us(now_us)
    first_us = None
    has_other_time = False
    has_near_number = False
    for value in values:
        time_us = _parse_value(value, reads_numbers=True)
        if time_us is None or not earliest_us <= time_us < _YEAR_2100_US:
            continue
        first_us = time_us if first_us is None else first_us
        has_other_time |= time_us != first_us
        is_number = not isinstance(value, (str, datetime))
        has_near_number |= is_number and abs(time_us - now_us) <= AGE_MAX_US
        if has_other_time and (has_near_number or not is_number):
            break
    return Allowance(has_near_number, has_other_time)


def survey_samples(
    samples: Sequence[Mapping[Any, object]], now_us: int, granted: Allowances = SINGLE_SAMPLE
) -> Allowances:
    """Apply `survey_times()` to each of OWN_TIME_KEYS. What other samples of the same call have `granted` stays."""
    allowances = {}
    for key in OWN_TIME_KEYS:
        found = survey_times((fields[key] for fields in samples if key in fields), now_us)
        earlier = granted.get(key, _NO_ALLOWANCE)
        allowances[key] = Allowance(found.numbers or earlier.numbers, found.future or earlier.future)
    return allowances


def find_own_time(fields: Mapping[Any, object], now_us: int, allowances: Allowances = SINGLE_SAMPLE) -> OwnTime | None:
    """Return the time that dates the sample `fields`, and its key. `now_us` is the time of the receipt or the call.

    >>> find_own_time({"time": "1970-01-02T01:00+01:00", "level": 3}, now_us=90_000_000_000)
    OwnTime(key='time', time_us=86400000000)
    """
    for key in OWN_TIME_KEYS:
        if key in fields:
            time_us = read_own_time(fields[key], now_us, allowances.get(key, _NO_ALLOWANCE))
            if time_us is not None:
                return OwnTime(key, time_us)
    return None


def read_own_time(value: object, now_us: int, allowance: Allowance = _NO_ALLOWANCE) -> int | None:
    """Return the value of one of OWN_TIME_KEYS in microseconds since 1970, or None if it does not date its sample."""
    time_us = _parse_value(value, reads_numbers=allowance.numbers)
    if time_us is None or (time_us < EARLIEST_US and time_us < find_earliest_us(now_us)):
        return None
    if time_us <= now_us + AHEAD_MAX_US or (allowance.future and time_us < _YEAR_2100_US):
        return time_us
    return None


def _parse_value(value: object, *, reads_numbers: bool) -> int | None:
    try:
        if isinstance(value, str):
            return parse_time_with_offset(value)
        if isinstance(value, datetime):
            return None if value.utcoffset() is None else datetime_to_us(value)
        if not reads_numbers:
            return None
        number = value if isinstance(value, float) else as_integer(value)
        return None if number is None else microseconds_since_1970(number)
    except ValueError:  # The methods of pandas.NaT raise ValueError too.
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
