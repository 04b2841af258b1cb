"""Convert datetimes and numeric Unix timestamps (in s, ms, us or ns) to microseconds since 1970, and back.

If the unit is not given, the magnitude decides: below 1e11 is seconds, below 1e14 milliseconds, below 1e17
microseconds, and anything larger nanoseconds. Each unit thus covers 1973 to beyond the year 5000. Imports, mappings and
functions share these rules.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Literal

from edgewater.errors import quote_value
from edgewater.limits import TIME_US_MAX, TIME_US_MIN

TimeUnit = Literal["s", "ms", "us", "ns"]
TIME_UNITS: dict[TimeUnit, str] = {"s": "seconds", "ms": "milliseconds", "us": "microseconds", "ns": "nanoseconds"}
_FACTORS: dict[TimeUnit, int] = {"s": 1_000_000, "ms": 1_000, "us": 1}
_NUMBER_MAX = 1 << 100
"""Larger than any valid time in nanoseconds, and exactly representable as a float. NaN also fails the comparison."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)


def us_to_datetime(time_us: int) -> datetime:
    """Return the UTC datetime for microseconds since 1970. Raise OverflowError outside the years 1 to 9999.

    Unlike `datetime.fromtimestamp()`, this is exact in every year, because it uses no float.

    >>> us_to_datetime(-1).isoformat()
    '1969-12-31T23:59:59.999999+00:00'
    """
    return _EPOCH + timedelta(0, 0, time_us)  # Keyword arguments are slower, and jobs call this for each row.


def datetime_to_us(time: datetime) -> int:
    """Return the microseconds since 1970 for a datetime that has a time zone.

    >>> datetime_to_us(datetime.fromisoformat("1970-01-01T01:00:01+01:00"))
    1000000
    """
    return (time - _EPOCH) // _MICROSECOND


def guess_time_unit(number: float) -> TimeUnit:
    """Return the unit of a numeric timestamp, judged by its magnitude."""
    size = abs(number)
    if size < 1e11:
        return "s"
    if size < 1e14:
        return "ms"
    if size < 1e17:
        return "us"
    return "ns"


def microseconds_since_1970(number: float, unit: TimeUnit | None = None) -> int:
    """Convert a timestamp in `unit` (None: guess) to microseconds. Raise ValueError outside the years 1 to 9999.

    >>> microseconds_since_1970(1_700_000_000), microseconds_since_1970(1_700_000_000_000)
    (1700000000000000, 1700000000000000)
    """
    if abs(number) < _NUMBER_MAX:
        unit = unit or guess_time_unit(number)
        us = int(number // 1000) if unit == "ns" else round(number * _FACTORS[unit])
        if TIME_US_MIN <= us <= TIME_US_MAX:
            return us
    raise ValueError(f"time {quote_value(number)} is not finite, or outside the years 1 to 9999")
