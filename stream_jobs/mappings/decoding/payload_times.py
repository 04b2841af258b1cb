"""Parse the timestamps of third-party devices: ISO 8601, or seconds, ms, us or ns since 1970.

Any other text goes to the importer's date parser, which is slower. A date such as 03/04/2024 needs a `time_format`.

Only times from 2000 to 2100 are valid; an unset clock typically reports 1970. A row without a valid time gets the time
of receipt. An import keeps earlier times too.
"""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Sequence
from typing import Any

from edgewater.errors import RejectError, quote_value
from edgewater.limits import TIME_US_MIN
from edgewater.protocol.time_units import datetime_to_us, guess_time_unit, microseconds_since_1970, us_to_datetime
from edgewater.system.zone_rules import load_zone
from edgewater.text.date_formats import parse_unambiguous_datetime

__all__ = [
    "VALID_FROM_US",
    "VALID_UNTIL_US",
    "check_time_format",
    "parse_formatted_time_us",
    "parse_time_us",
    "parse_times_us",
]

VALID_FROM_US = 946_684_800_000_000
VALID_UNTIL_US = 4_102_444_800_000_000
_TEXT_CHARACTERS_MAX = 120
_CLOCK_AHEAD_US = 300_000_000
"""How far a device's clock may be ahead of the server's."""
_UNIT_US = {"s": 1_000_000, "ms": 1000, "us": 1}


def _parse_number(value: float) -> int | None:
    try:
        return microseconds_since_1970(value)
    except ValueError:
        return None


def _get_timezone(name: str) -> dt.tzinfo:
    return dt.UTC if name == "UTC" else load_zone(name)


def _parse_text(text: str, timezone: str, received_us: int) -> int | None:
    text = text.strip()
    if len(text) > _TEXT_CHARACTERS_MAX:
        return None
    try:
        parsed_time = dt.datetime.fromisoformat(text)
    except ValueError:
        return _parse_other_text(text, timezone, received_us)
    if parsed_time.tzinfo is not None:
        return datetime_to_us(parsed_time)
    return _local_to_utc(parsed_time, timezone, received_us)


def _parse_other_text(text: str, timezone: str, received_us: int) -> int | None:
    """Parse a text that is not ISO 8601: a number, or a time in one of the importer's formats."""
    try:
        return _parse_number(float(text))
    except ValueError:
        pass
    try:
        local_us, offset_us = parse_unambiguous_datetime(text)
        if offset_us is not None:
            return local_us - offset_us
        return _local_to_utc(us_to_datetime(local_us), timezone, received_us)
    except (ValueError, OverflowError):
        return None


def _local_to_utc(wall_time: dt.datetime, timezone: str, received_us: int) -> int:
    zoned_time = wall_time.replace(tzinfo=_get_timezone(timezone))
    first = datetime_to_us(zoned_time)
    second = datetime_to_us(zoned_time.replace(fold=1))
    # When daylight saving time ends, an hour repeats. Use its second occurrence unless the message arrived before that.
    return second if first < second <= received_us + _CLOCK_AHEAD_US else first


def parse_time_us(value: object, timezone: str, received_us: int = 0, keeps_old_times: bool = False) -> int | None:
    """Return the time in microseconds since 1970 UTC, or None if `value` is not a valid time.

    A string without an offset is interpreted in `timezone`. In the hour that repeats when daylight saving time ends,
    the result is the latest occurrence that had started when the message was received.
    """
    if type(value) is int:  # Most devices count milliseconds or seconds.
        if VALID_FROM_US <= value * 1000 < VALID_UNTIL_US:
            return value * 1000
        if VALID_FROM_US <= value * 1_000_000 < VALID_UNTIL_US:
            return value * 1_000_000

    parsed_us = None
    if isinstance(value, str):
        # Treat digits as a number. Eight of them would otherwise be parsed as a date without separators.
        is_digits = value.isascii() and value.isdigit()
        parsed_us = _parse_number(float(value)) if is_digits else _parse_text(value, timezone, received_us)
    elif isinstance(value, (int, float)) and not isinstance(value, bool):
        parsed_us = _parse_number(value)

    earliest_us = TIME_US_MIN if keeps_old_times else VALID_FROM_US
    if parsed_us is not None and earliest_us <= parsed_us < VALID_UNTIL_US:
        return parsed_us
    return None


def check_time_format(time_format: str) -> str:
    """Return `time_format`. Raise RejectError if `strptime` cannot read a date with it."""
    example = dt.datetime(2026, 3, 14, tzinfo=dt.UTC)
    try:
        if dt.datetime.strptime(example.strftime(time_format), time_format).date() == example.date():  # noqa: DTZ007 - only the date counts
            return time_format
    except (ValueError, re.error):
        pass
    raise RejectError(f"time_format {quote_value(time_format)} gives no date; write one such as %d.%m.%Y %H:%M:%S")


def parse_formatted_time_us(
    value: object, time_format: str, timezone: str, received_us: int = 0, keeps_old_times: bool = False
) -> int | None:
    """Like `parse_time_us()`, for a time in the `strptime` format `time_format`, unless that is empty."""
    if not time_format:
        return parse_time_us(value, timezone, received_us, keeps_old_times)
    if not isinstance(value, (str, int)):
        return None
    try:
        parsed_time = dt.datetime.strptime(str(value).strip(), time_format)  # noqa: DTZ007 - the zone is added below
    except ValueError:
        return None
    return parse_time_us(parsed_time.isoformat(), timezone, received_us, keeps_old_times)


def parse_times_us(
    values: Sequence[Any], timezone: str, received_us: Sequence[int], keeps_old_times: bool = False
) -> tuple[list[int], list[int]]:
    """Apply `parse_time_us()` to each value, and use the time of receipt for an invalid one.

    Return the times, and the indexes of the invalid values.
    """
    types = {*map(type, values)}
    if types <= {int, float}:
        low, high = min(values), max(values)
        unit = guess_time_unit(low)
        # If both ends are valid in one unit, so is everything between them.
        if unit == guess_time_unit(high) and parse_time_us(low, timezone) and parse_time_us(high, timezone):
            if unit == "ns":
                return [int(value // 1000) for value in values], []
            factor = _UNIT_US[unit]
            times_us = [value * factor for value in values]
            if float in types:
                times_us = [*map(round, times_us)]
            return times_us, []

    pairs = zip(values, received_us, strict=True)
    parsed = [parse_time_us(value, timezone, at_us, keeps_old_times) for value, at_us in pairs]
    times_us = [at_us if time_us is None else time_us for time_us, at_us in zip(parsed, received_us, strict=True)]
    invalid_indexes = [index for index, time_us in enumerate(parsed) if time_us is None]
    return times_us, invalid_indexes
