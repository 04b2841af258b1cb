"""Write columns of dates, times and intervals as PostgreSQL does with `DateStyle` ISO and `IntervalStyle` postgres.

Arrow's cast to text garbles infinities and the years before 1 and after 9999, so those are written one by one.
"""

from collections.abc import Callable
from datetime import date, timedelta
from functools import partial
from typing import Any
from zoneinfo import ZoneInfo

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.system.zone_rules import load_zone
from lake.output.time_texts import shift_to_zone

DAY_US = 86_400_000_000
EPOCH_DAYS = 10_957
"""PostgreSQL counts from 2000-01-01, which is this many days after the day from which Arrow counts."""
INFINITE_DAYS = 2**31 - 1
INFINITE_US = 2**63 - 1
"""DuckDB's infinity. Its negative infinity is the negative of this number, whereas PostgreSQL's is one less."""

_FIRST_DAY, _LAST_DAY = -719_160, 2_932_894
"""The days that are in the years 1 to 9999 in every time zone."""
_DAYS_IN_400_YEARS = 146_097


def to_microseconds(column: pa.Array) -> pa.Array:
    """Return timestamps or times of any unit as microseconds. Infinities keep their value."""
    numbers = column.view(pa.int64())
    unit = column.type.unit
    if unit == "us":
        return numbers
    if unit == "ns":
        scaled = pc.divide(numbers, 1000)
    elif unit == "ms":
        scaled = pc.multiply(numbers, 1000)
    else:
        scaled = pc.multiply(numbers, 1_000_000)
    return pc.if_else(pc.equal(pc.abs(numbers), INFINITE_US), numbers, scaled)


def format_dates(column: pa.Array) -> pa.Array:
    """Return dates as text."""

    def format_usual(days: pa.Array) -> pa.Array:
        return days.view(pa.date32()).cast(pa.string())

    return _format_by_range(column.view(pa.int32()), 1, format_usual, _format_unusual_date)


def format_timestamps(column: pa.Array, timezone: str) -> pa.Array:
    """Return timestamps as text. Those that have a zone are written in `timezone`, with their offset from UTC."""
    if column.type.tz is None:
        format_usual = _format_local_times
        offset = ""
    else:
        format_usual = partial(_format_zoned_times, zone=load_zone(timezone))
        offset = "+00"
    format_unusual = partial(_format_unusual_timestamp, offset=offset)
    return _format_by_range(to_microseconds(column), DAY_US, format_usual, format_unusual)


def format_time(time_us: int) -> str:
    """Return a time of day or a duration as `04:05:06.7`."""
    seconds, microseconds = divmod(time_us, 1_000_000)
    fraction = f".{microseconds:06}".rstrip("0") if microseconds else ""
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}{fraction}"


def format_interval(months: int, days: int, time_us: int) -> str:
    """Return an interval as `1 year 2 mons -3 days +04:05:06`. The part after a negative one always has a sign."""
    years = int(months / 12)
    parts = []
    plus = ""
    for count, unit in ((years, "year"), (months - 12 * years, "mon"), (days, "day")):
        if count:
            parts.append(f"{plus if count > 0 else ''}{count} {unit}{'' if count == 1 else 's'}")
            plus = "+" if count < 0 else ""
    if time_us or not parts:
        parts.append(("-" if time_us < 0 else plus) + format_time(abs(time_us)))
    return " ".join(parts)


def _format_by_range(
    numbers: pa.Array, units_per_day: int, format_usual: Callable[..., Any], format_unusual: Callable[[int], str]
) -> pa.Array:
    is_unusual = pc.or_(pc.less(numbers, _FIRST_DAY * units_per_day), pc.greater(numbers, _LAST_DAY * units_per_day))
    if not is_unusual.true_count:
        return format_usual(numbers)
    texts = format_usual(pc.if_else(is_unusual, pa.scalar(0, numbers.type), numbers))
    unusual = [format_unusual(number) for number in numbers.filter(is_unusual).to_pylist()]
    return pc.replace_with_mask(texts, is_unusual, pa.array(unusual, pa.string()))


def _format_local_times(times_us: pa.Array) -> pa.Array:
    texts = times_us.view(pa.timestamp("us")).cast(pa.string())
    return pc.ascii_rtrim(pc.ascii_rtrim(texts, "0"), ".")


def _format_zoned_times(times_us: pa.Array, zone: ZoneInfo) -> pa.Array:
    local_us, offsets = shift_to_zone(times_us, zone, _format_offset)
    return pc.binary_join_element_wise(_format_local_times(local_us), offsets.cast(pa.string()), "")


def _format_offset(offset: timedelta) -> str:
    offset_s = int(offset.total_seconds())
    text = format_time(abs(offset_s) * 1_000_000).removesuffix(":00").removesuffix(":00")
    return ("-" if offset_s < 0 else "+") + text


def _format_unusual_timestamp(time_us: int, offset: str) -> str:
    if abs(time_us) >= INFINITE_US:
        return "infinity" if time_us > 0 else "-infinity"
    days, time_of_day_us = divmod(time_us, DAY_US)
    return _format_unusual_date(days, f" {format_time(time_of_day_us)}{offset}")


def _format_unusual_date(days: int, time: str = "") -> str:
    if abs(days) >= INFINITE_DAYS:
        return "infinity" if days > 0 else "-infinity"
    # The calendar repeats every 400 years, and the year before 1 is 1 BC.
    cycles, days = divmod(days, _DAYS_IN_400_YEARS)
    day = date(1970, 1, 1) + timedelta(days)
    year = day.year + 400 * cycles
    return f"{year:04}-{day:%m-%d}{time}" if year > 0 else f"{1 - year:04}-{day:%m-%d}{time} BC"
