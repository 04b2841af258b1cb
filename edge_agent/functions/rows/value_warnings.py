"""Collect warnings about the values that a function returns. Each warning is issued once; repeats are only counted.

Limits: a process issues at most WARNINGS_MAX distinct warnings.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.own_times import OWN_TIME_KEYS
from edgewater.protocol.time_units import (
    TIME_UNITS,
    TimeUnit,
    guess_time_unit,
    microseconds_since_1970,
    us_to_datetime,
)

from .plain_text import to_plain_text

WARNINGS_MAX = 100
SET_CLOCK_US = 10**14
"""A device clock that shows a time before this one (March 1973) has not been set."""
_SECONDS_MIN, _SECONDS_MAX = 1e9, 1e10
_TIME_HINT = (
    "does not set the time (for that, it must be a datetime or a text with an offset, from 2025 until now; "
    "tuples of ts, name and value take any time)"
)
_DEVICE_HINT = "does not set the device (for a device behind this one, return child(name, readings))"
_DEVICE_KEYS = ("device", "device_id")


def _is_duration(value: object) -> bool:
    """Return True for a number that is too small to be a Unix time after 2001."""
    return isinstance(value, (int, float)) and value < 1e9


def _guess_unit_from_clock(number: float, clock_us: int) -> TimeUnit:
    """Return the unit that puts `number` closest to the clock. Near 1970, the magnitude does not reveal the unit."""
    return min(TIME_UNITS, key=lambda unit: abs(microseconds_since_1970(number, unit) - clock_us))


class ValueWarnings:
    """The warnings and the count of dropped values for one function."""

    def __init__(self, function: str) -> None:
        self._function = function
        self._warned_keys: set[object] = set()
        self._known_units: set[TimeUnit] = {"us"}
        self._pending: list[str] = []
        self.dropped_count = 0
        self.last_reason = ""
        """Why the most recent value was dropped."""
        self.oversized: dict[tuple[str, str], str] = {}
        """The problem of each (child, column) whose latest value was too large for a row."""
        self.hints: dict[str, str] = {}
        """The advice for each key that is probably not meant as a reading."""
        self.seen_types: set[tuple[str, str, str]] | None = None
        """If this is a set, collectors add the stream, the name and the column type of each value that they accept."""

    def record_dropped_value(self, name: object, error: RejectError) -> None:
        self.dropped_count += 1
        # The message quotes the user's object, which may print a lone surrogate.
        self.last_reason = str(error).encode(errors="backslashreplace").decode()
        self.warn_once(to_plain_text(name) if isinstance(name, str) else None, f"{self.last_reason}; it is left out")

    def record_oversized_value(self, child: str, name: str, error: RejectError) -> None:
        """Drop a value, and keep that as a problem until the column has a value that fits."""
        self.record_dropped_value(name, error)
        if len(self.oversized) < WARNINGS_MAX:
            self.oversized[child, name] = f"a value was left out: {error}"

    @property
    def lasting_problem(self) -> str:
        """A problem that outlasts its call, because a camera may send a picture in only a few of its rows."""
        return next(reversed(self.oversized.values()), "")

    def check_device_keys(self, fields: Mapping[Any, object]) -> None:
        """Warn of keys that seem meant to say where the other readings of a mapping were taken."""
        for name in _DEVICE_KEYS:
            if name in fields:
                self._add_hint(name, _DEVICE_HINT)

    def check_time_keys(self, fields: Mapping[Any, object]) -> None:
        """Warn of keys that seem meant to date a mapping of readings, which has got the time of the call."""
        for name in OWN_TIME_KEYS:
            if name in fields and not (name == "time" and _is_duration(fields[name])):
                self._add_hint(name, _TIME_HINT)

    def _add_hint(self, name: str, hint: str) -> None:
        if name not in self.hints:
            self.hints[name] = f"the key {quote_value(name)} is taken as a reading, and {hint}"
            self.warn_once(("hint", name), self.hints[name])

    def convert_timestamp(self, number: float, clock_us: int) -> int:
        """Convert a Unix time of unknown unit to microseconds, and warn if it was in another unit.

        `clock_us` is the device's time at the call. Raise RejectError if the time is out of range.
        """
        if _SECONDS_MIN <= number < _SECONDS_MAX and "s" in self._known_units and clock_us >= SET_CLOCK_US:
            return round(number * 1_000_000)  # This is `time.time()`, which a function may return for every row.
        try:
            unit = guess_time_unit(number) if clock_us >= SET_CLOCK_US else _guess_unit_from_clock(number, clock_us)
            timestamp_us = microseconds_since_1970(number, unit)
        except ValueError:
            raise RejectError("is outside the years 1 to 9999") from None
        if unit not in self._known_units:
            self._known_units.add(unit)
            self.warn_once(
                ("unit", unit),
                f"timestamps are interpreted as {TIME_UNITS[unit]} since 1970: {quote_value(number)} is "
                f"{us_to_datetime(timestamp_us):%Y-%m-%d %H:%M:%S} UTC",
            )
        return timestamp_us

    def warn_once(self, key: object, text: str) -> None:
        """Queue a warning, unless one with this key has been issued."""
        if key not in self._warned_keys and len(self._warned_keys) < WARNINGS_MAX:
            self._warned_keys.add(key)
            self._pending.append(text)

    def pop_pending(self) -> list[str]:
        """Return the warnings that were added since the last call."""
        new, self._pending = self._pending, []
        return new
