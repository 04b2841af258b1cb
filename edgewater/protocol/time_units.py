"""Convert numeric Unix timestamps in seconds, milliseconds, microseconds or nanoseconds.

If the unit is not given, the magnitude decides: below 1e11 is seconds, below 1e14 milliseconds, below 1e17
microseconds, and anything larger nanoseconds. Each unit thus covers 1973 to beyond the year 5000. Imports, mappings and
functions share these rules.
"""

from __future__ import annotations

from typing import Literal

from edgewater.errors import quote_value
from edgewater.limits import TIME_US_MAX, TIME_US_MIN

__all__ = ["TIME_UNITS", "TimeUnit", "guess_time_unit", "microseconds_since_1970"]

TimeUnit = Literal["s", "ms", "us", "ns"]
TIME_UNITS: dict[TimeUnit, str] = {"s": "seconds", "ms": "milliseconds", "us": "microseconds", "ns": "nanoseconds"}
_FACTORS: dict[TimeUnit, int] = {"s": 1_000_000, "ms": 1_000, "us": 1}
_NUMBER_MAX = 1 << 100
"""Larger than any valid time in nanoseconds, and exactly representable as a float. NaN also fails the comparison."""


def guess_time_unit(number: float) -> TimeUnit:
    """Return the unit of a numeric timestamp, judged by its magnitude."""
    size = abs(number)
    return "s" if size < 1e11 else "ms" if size < 1e14 else "us" if size < 1e17 else "ns"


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
