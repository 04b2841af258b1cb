"""Collect warnings about the values that a function returns. Each warning is issued once; repeats are only counted.

Limits: a process issues at most WARNINGS_MAX distinct warnings.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from edgewater.errors import RejectError, quoted
from edgewater.protocol.time_units import TIME_UNITS, TimeUnit, microseconds_since_1970, time_unit

__all__ = ["ValueNotes"]

TOLD_MAX = 100
SET_CLOCK_US = 10**14
"""A device clock that shows a time before this one (March 1973) has not been set."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def _nearest_unit(number: float, clock_us: int) -> TimeUnit:
    """Return the unit that puts `number` closest to the clock. Near 1970, the magnitude does not reveal the unit."""
    return min(TIME_UNITS, key=lambda unit: abs(microseconds_since_1970(number, unit) - clock_us))


class ValueNotes:
    """The warnings and the count of dropped values for one function."""

    def __init__(self, function: str) -> None:
        self._function = function
        self._told: set[object] = set()
        self._new: list[str] = []
        self.left_out = 0
        self.last = ""
        """Why the most recent value was dropped."""

    def leave_out(self, name: object, error: RejectError) -> None:
        self.left_out += 1
        self.last = str(error)
        self._tell(name if isinstance(name, str) else None, f"{self.last}; it is left out")

    def time_us(self, number: float, clock_us: int) -> int:
        """Convert a Unix time of unknown unit to microseconds, and warn if it was in another unit.

        `clock_us` is the device's time at the call. Raise RejectError if the time is out of range.
        """
        try:
            unit = time_unit(number) if clock_us >= SET_CLOCK_US else _nearest_unit(number, clock_us)
            timestamp_us = microseconds_since_1970(number, unit)
        except ValueError:
            raise RejectError("is outside the years 1 to 9999") from None
        if unit != "us":
            self._tell(
                ("unit", unit),
                f"timestamps are interpreted as {TIME_UNITS[unit]} since 1970: {quoted(number)} is "
                f"{_EPOCH + timedelta(microseconds=timestamp_us):%Y-%m-%d %H:%M:%S} UTC",
            )
        return timestamp_us

    def _tell(self, key: object, text: str) -> None:
        if key not in self._told and len(self._told) < TOLD_MAX:
            self._told.add(key)
            self._new.append(text)

    def take(self) -> list[str]:
        """Return the warnings that were added since the last call."""
        new, self._new = self._new, []
        return new
