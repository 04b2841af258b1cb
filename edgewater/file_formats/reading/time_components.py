"""Join the columns that together give a row's time into a date and a time of day, both as text."""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence
from datetime import date, timedelta

from edgewater.text.date_formats import parse_year

CALENDAR_PARTS = ("year", "month", "day", "hour", "minute", "second")
"""The meanings of three or more time columns if the plan names none."""
_WHOLE_NUMBER = re.compile(r"(\d+)[.,]0*")


def join_time_parts(parts: Sequence[str], columns: Sequence[Sequence[str]]) -> list[list[str]]:
    """Return a column of dates and one of times of day. Cells that make no sense give texts that cannot be parsed."""
    cells = dict(zip(parts or CALENDAR_PARTS, columns, strict=False))
    rows = len(columns[0])

    def part(name: str, default: str) -> Sequence[str]:
        return list(map(_clean, cells[name])) if name in cells else [default] * rows

    if "date" in cells:
        days = list(cells["date"])
    elif "short_date" in cells:
        days = list(map(split_short_date, part("short_date", "")))
    elif "year_month" in cells:
        days = [f"{cell[:4]}-{cell[4:]}-1" for cell in part("year_month", "")]
    elif "day_of_year" in cells:
        days = list(map(_ordinal_date, part("year", ""), part("day_of_year", "")))
    else:
        days = list(map(_calendar_date, part("year", ""), part("month", "1"), part("day", "1")))
    if "clock" in cells:
        clocks = [cell.strip() for cell in cells["clock"]]
    elif "hhmm" in cells or "hhmmss" in cells:
        name = "hhmm" if "hhmm" in cells else "hhmmss"
        clocks = [_split_clock(cell, len(name)) if cell else "" for cell in part(name, "")]
    else:
        clocks = list(map(_clock, part("hour", "0"), part("minute", "0"), part("second", "0")))
    if "millisecond" in cells:
        clocks = [f"{clock}.{ms.zfill(3)}" for clock, ms in zip(clocks, part("millisecond", ""), strict=True)]
    if "half" in cells:
        clocks = [f"{clock} {half}" for clock, half in zip(clocks, part("half", ""), strict=True)]
    return [days, clocks]


@functools.lru_cache(maxsize=4096)
def _clean(cell: str) -> str:
    """Return the cell without spaces, and 2024.0 as 2024."""
    whole = _WHOLE_NUMBER.fullmatch(cell.strip())
    return whole[1] if whole else cell.strip()


@functools.lru_cache(maxsize=4096)
def split_short_date(cell: str) -> str:
    """Return 240313 as 24/03/13, which is then read in the plan's date order."""
    return "/".join(re.findall("..?", cell.zfill(6))) if cell.isdecimal() else cell


def _split_clock(cell: str, digits: int) -> str:
    whole, *fraction = re.split("[.,]", cell) if digits == 6 else [cell]
    return ".".join([":".join(re.findall("..?", whole.zfill(digits))), *fraction])


def _full_year(year: str) -> str:
    return str(parse_year(year)) if year.isdecimal() and len(year) <= 4 else year


@functools.lru_cache(maxsize=4096)
def _calendar_date(year: str, month: str, day: str) -> str:
    return f"{_full_year(year)}-{month}-{day}"


@functools.lru_cache(maxsize=4096)
def _ordinal_date(year: str, number: str) -> str:
    try:
        first = date(int(_full_year(year)), 1, 1)
        day = first + timedelta(days=int(number) - 1)
    except (ValueError, OverflowError):
        return f"day {number} of {year}"
    return day.isoformat() if day.year == first.year else f"day {number} of {year}"


@functools.lru_cache(maxsize=4096)
def _clock(hour: str, minute: str, second: str) -> str:
    if (minute, second) == ("0", "0") and re.fullmatch(r"\d\d?[.,]\d+", hour):
        # Fractions such as 8.33 are rounded, so they stand for a whole minute.
        seconds = float(hour.replace(",", ".")) * 3600
        is_minute = abs(seconds - round(seconds / 60) * 60) <= 1800 / 10 ** len(re.split("[.,]", hour)[1])
        total = round(seconds / 60) * 60 if is_minute else round(seconds)
        return f"{total // 3600:02}:{total // 60 % 60:02}:{total % 60:02}"
    whole, *fraction = re.split("[.,]", second)
    return f"{hour}:{minute and minute.zfill(2)}:{'.'.join([whole and whole.zfill(2), *fraction])}"
