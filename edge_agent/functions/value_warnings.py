"""What the author of a function is told of the values that it returned: each thing once, then counted.

**Bounds**: TOLD_MAX texts in the life of a process; what comes beyond them is only counted.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from edgewater.errors import RejectError, quoted
from edgewater.protocol.time_units import TIME_UNITS, TimeUnit, microseconds_since_1970, time_unit

__all__ = ["ValueNotes"]

TOLD_MAX = 100
SET_CLOCK_US = 10**14
"""March 1973: before that, the device's clock is not set."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def _nearest_unit(number: float, clock_us: int) -> TimeUnit:
    """The unit with which `number` is nearest to a clock that begins in 1970, where magnitudes tell nothing."""
    return min(TIME_UNITS, key=lambda unit: abs(microseconds_since_1970(number, unit) - clock_us))


class ValueNotes:
    """Of one function."""

    def __init__(self, function: str) -> None:
        self._function = function
        self._told: set[object] = set()
        self._new: list[str] = []
        self.left_out = 0
        """Values that could not be taken, so far."""
        self.last = ""
        """Why the last of them could not."""

    def leave_out(self, name: object, error: RejectError) -> None:
        """The value of `name` is left out."""
        self.left_out += 1
        self.last = str(error)
        self._tell(name if isinstance(name, str) else None, f"{self.last}; it is left out")

    def time_us(self, number: float, clock_us: int) -> int:
        """A time that a function gave as a number since 1970, when the device's clock said `clock_us`, in microseconds.
        Another unit than that is told. RejectError."""
        try:
            unit = time_unit(number) if clock_us >= SET_CLOCK_US else _nearest_unit(number, clock_us)
            found = microseconds_since_1970(number, unit)
        except ValueError:
            raise RejectError("is outside the years 1 to 9999") from None
        if unit != "us":
            self._tell(
                ("unit", unit),
                f"times in {TIME_UNITS[unit]} since 1970 are taken for what they are: {quoted(number)} is "
                f"{_EPOCH + timedelta(microseconds=found):%Y-%m-%d %H:%M:%S} UTC",
            )
        return found

    def _tell(self, key: object, text: str) -> None:
        if key not in self._told and len(self._told) < TOLD_MAX:
            self._told.add(key)
            self._new.append(text)

    def take(self) -> list[str]:
        """What is to be told since the last time."""
        new, self._new = self._new, []
        return new
