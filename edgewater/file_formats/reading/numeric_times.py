"""Parse timestamps that are numbers: Unix times, a spreadsheet's serial days, or counts from a start."""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal, InvalidOperation

from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from edgewater.text.date_formats import DAY_US, SECOND_US

from .arrow_cells import ArrowCells

MICROSECONDS_PER_UNIT = {
    "s": Decimal(1_000_000),
    "ms": Decimal(1000),
    "us": Decimal(1),
    "ns": Decimal("0.001"),
    "days": Decimal(DAY_US),
    "ticks": Decimal("0.1"),
}
"""The length of each unit. A .NET tick is 100 nanoseconds."""
LOCAL_UNITS = frozenset({"days", "ticks"})
"""The units that count in local time instead of UTC."""


def parse_numeric_times(cells: Sequence[str], unit: str, start_us: int) -> list[int | None]:
    """Return the time of each cell, which counts `unit` from `start_us`, or None if it is invalid."""
    integers = cells.to_integers() if isinstance(cells, ArrowCells) else None
    if integers is None:
        return [_parse_number(cell, unit, start_us) for cell in cells]
    numerator, denominator = MICROSECONDS_PER_UNIT[unit].as_integer_ratio()
    return [
        us if TIME_US_MIN <= (us := start_us + number * numerator // denominator) <= TIME_US_MAX else None
        for number in integers
    ]


def _parse_number(cell: str, unit: str, start_us: int) -> int | None:
    try:
        number = Decimal(cell.replace(",", "."))
        if unit == "days":
            elapsed_us = _spreadsheet_days_to_us(number)
        else:
            elapsed_us = int(number * MICROSECONDS_PER_UNIT[unit] // 1)
    except (InvalidOperation, ValueError, OverflowError):
        return None
    us = start_us + elapsed_us
    return us if TIME_US_MIN <= us <= TIME_US_MAX else None


def _spreadsheet_days_to_us(days: Decimal) -> int:
    """Convert a spreadsheet's serial days to microseconds, rounded to seconds or else to milliseconds."""
    seconds = days * 86_400
    decimals = max(0, -int(days.as_tuple().exponent))
    # If a whole second is within half a unit of the last decimal, the difference is only a rounding error.
    if abs(seconds - round(seconds)) * 10**decimals <= 86_400 // 2:
        return round(seconds) * SECOND_US
    return round(seconds * 1000) * 1000
