"""When something was measured, as third-party devices write it: ISO 8601, or seconds, ms, us or ns since 1970.

**Bounds**: times from 2000 to 2100; anything else (a clock that was not set yet says 1970) is no time, and the row gets
the time of receipt.
"""

from __future__ import annotations

import datetime as dt
from functools import lru_cache
from zoneinfo import ZoneInfo

from edgewater.protocol.time_units import microseconds_since_1970

__all__ = ["time_us"]

_FROM_US = 946_684_800_000_000
_UNTIL_US = 4_102_444_800_000_000
_TEXT_CHARACTERS_MAX = 64
_CLOCK_AHEAD_US = 300_000_000
"""A device's clock may be so much ahead of ours."""
_EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
_MICROSECOND = dt.timedelta(microseconds=1)


def _of_number(value: float) -> int | None:
    try:
        return microseconds_since_1970(value)
    except ValueError:
        return None


@lru_cache(maxsize=64)
def _zone(name: str) -> dt.tzinfo:
    return dt.UTC if name == "UTC" else ZoneInfo(name)


def _of_text(text: str, timezone: str, received_us: int) -> int | None:
    text = text.strip()
    if len(text) > _TEXT_CHARACTERS_MAX:
        return None
    try:
        found = dt.datetime.fromisoformat(text)
    except ValueError:
        try:
            return _of_number(float(text))
        except ValueError:
            return None
    try:
        if found.tzinfo is not None:
            return (found - _EPOCH) // _MICROSECOND
        found = found.replace(tzinfo=_zone(timezone))
        first = (found - _EPOCH) // _MICROSECOND
        second = (found.replace(fold=1) - _EPOCH) // _MICROSECOND
    except OverflowError:
        return None
    # The hour that comes twice in autumn: the second one, unless the message came before that could be.
    return second if first < second <= received_us + _CLOCK_AHEAD_US else first


def time_us(value: object, timezone: str, received_us: int = 0) -> int | None:
    """Microseconds since 1970 UTC, or None for what is no time. Text without zone is in `timezone`; of an hour that
    clocks repeat it is the last one that had begun when the message was received."""
    if type(value) is int and _FROM_US <= value * 1000 < _UNTIL_US:
        return value * 1000  # most devices count milliseconds
    found = None
    if isinstance(value, str):
        # Eight digits would be read as a date without separators: a number is meant.
        digits = value.isascii() and value.isdigit()
        found = _of_number(float(value)) if digits else _of_text(value, timezone, received_us)
    elif isinstance(value, (int, float)) and not isinstance(value, bool):
        found = _of_number(value)
    return found if found is not None and _FROM_US <= found < _UNTIL_US else None
