"""Parse the durations that users write in settings, alarm rules, jobs and command-line options."""

from __future__ import annotations

import re
from datetime import timedelta
from fractions import Fraction

from edgewater.errors import RejectError, quote_value

__all__ = ["match_duration", "parse_duration_seconds", "seconds_per_unit"]

_DURATION = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,15})?)\s*([A-Za-z]+)")
_SECONDS_BY_UNIT = {
    name: Fraction(seconds)
    for names, seconds in (
        ("ms", Fraction(1, 1000)),
        ("s sec second", 1),
        ("m min minute", 60),
        ("h hour", 3600),
        ("d day", 86_400),
        ("w week", 7 * 86_400),
        ("y year", 365 * 86_400),
    )
    for name in names.split()
}


def seconds_per_unit(unit: str) -> Fraction | None:
    """Return the length of a unit such as `min` or `Days`, or None if it is unknown."""
    unit = unit.lower()
    return _SECONDS_BY_UNIT.get(unit) or _SECONDS_BY_UNIT.get(unit.removesuffix("s"))


def match_duration(text: str) -> float | None:
    """Return the seconds of a duration such as `30d` or `1.5 hours`, or None if `text` is not one."""
    match = _DURATION.fullmatch(text.strip())
    if match is None or (unit_s := seconds_per_unit(match[2])) is None:
        return None
    return float(Fraction(match[1]) * unit_s)


def parse_duration_seconds(duration: str | timedelta) -> float:
    """Convert a timedelta or a string like "90 days" to seconds. Raise RejectError if the string is invalid."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else match_duration(str(duration))
    if seconds is None:
        raise RejectError(f"{quote_value(duration)} is not a duration; write it like '90 days' or '10 min'")
    return seconds
