"""Recognize the columns that each hold a part of the time: year, day of the year, hour, 1830, AM or PM and so on."""

from __future__ import annotations

import re
from collections.abc import Sequence

from edgewater.errors import quote_value
from edgewater.file_formats.reading.time_components import CALENDAR_PARTS, join_time_parts
from edgewater.text.date_formats import parse_date_us, parse_time_of_day

from .columns import ClassifiedColumn, FileColumns
from .compact_times import is_compact_clock, short_date_orders

_NAMES = {
    "year": r"years?|yyyy|yy|yr|jahr|jaar|ann[ée]e|a[ñn]o|anno|år|vuosi|rok|年",
    "month": r"months?|mon|mo|mm|monat|maand|mois|m[eê]s|mese|kk|kuukausi|月",
    "day": r"days?|day of month|dd|dy|tag|dag|jour|d[ií]a|giorno|pv|päivä|日",
    "day_of_year": r"doy|ddd|day of( the)? year|dayofyear|yday|j ?day|jd|jul(ian)?( ?day)?",
    "hour": r"hours?|hh|hr|stunde|uur|heure|hora|ora|時",
    "minute": r"minutes?|min|mn|mi|mm|minut[oi]|分",
    "second": r"seconds?|sec|ss|sekunde",
    "millisecond": r"ms|msec|millitm|milli(sec(ond)?)?s?",
    "clock": r"(local |utc |obs )?(time|zeit|uhrzeit|heure|hora|ora|tijd|tid|klo|czas|hours?|hh ?mm( ?ss)?|hr ?mn)"
    r"( (utc|gmt|lst|local|of day))?|[ecmp]st|lst",
}
_LETTERS = {"month": "m", "day": "d", "hour": "h", "minute": "m", "second": "s"}
"""Names that are too short to mean anything, unless the column follows that of the next larger part."""
_RANGES = {"month": (1, 12), "day": (1, 31), "day_of_year": (1, 366), "hour": (0, 24), "minute": (0, 59)}
_DOTTED_CLOCK = re.compile(r"\d\d?\.[0-5]\d(\.[0-5]\d([.,]\d+)?)?|\d\d?\s?[-\u2013]\s?\d\d?")
_NUMBER = re.compile(r"\d+([.,]\d*)?")


def _is_named(column: ClassifiedColumn, part: str) -> bool:
    words = " ".join(re.sub(r"[(\[].*[)\]]|[#_./-]", " ", column.name).lower().split())
    return re.fullmatch(_NAMES[part], words) is not None


class TimePartFinder:
    """Finds the parts of a file's time, and tells what each of the chosen columns means."""

    def __init__(self, columns: FileColumns) -> None:
        self._columns = columns

    def find_date(self) -> list[ClassifiedColumn]:
        """Return the columns for the year and the month, the month and day, or the day of the year, or nothing."""
        year = next((column for column in self._columns.all if _is_named(column, "year") and column.is_numeric), None)
        if year is None:
            return []
        if (month := self._find("month", [year])) is not None:
            day = self._find("day", [year, month])
            if day is not None:
                return [year, month, day]
        ordinal = self._find("day_of_year", [year])
        if ordinal is None and month is None:
            # Without a month, the days can only be those of the year.
            named = [column for column in self._columns.all if _is_named(column, "day")]
            ordinal = next((column for column in named if self._fits(column, "day_of_year")), None)
        second = ordinal or month
        return [] if second is None else [year, second]

    def guess_date(self) -> list[ClassifiedColumn]:
        """Return adjacent columns whose numbers could be a year, month, day, hour and minute, whatever their names."""
        columns = self._columns.all
        for year in columns:
            if self._is_within(year, 1800, 2200):
                part_columns = [year]
                following = columns[year.index + 1 :]
                if len(following) > 1 and self._is_within(following[0], 13, 366):
                    # This is the day of the year. Either the time of day or the month and its day follow.
                    if is_compact_clock(self._columns, following[1]):
                        return [year, *following[:2]]
                    following = following[1:]
                for part, column in zip(CALENDAR_PARTS[1:5], following, strict=False):
                    if not self._is_within(column, *_RANGES[part]):
                        break
                    part_columns.append(column)
                if len(part_columns) > 2:
                    return part_columns
        return []

    def find_clock(self, date: Sequence[ClassifiedColumn]) -> list[ClassifiedColumn]:
        """Return the columns that give the time of day as 18 and 30, 1830, 18.30.00 or 18.5, or nothing."""
        others = [column for column in self._columns.all if column not in date]
        hour = self._find("hour", date)
        has_repeats = self._has_repeats(date)
        is_hour = hour is not None and (has_repeats or (len(date) > 1 and self._is_within(hour, *_RANGES["hour"])))
        if hour is not None and is_hour and self._clock_part(hour) == "hour":
            return [hour]
        if not has_repeats:
            others = [column for column in others if not column.is_numeric]
        named = [column for column in others if _is_named(column, "clock") or _is_named(column, "hour")]
        return [column for column in named if self._is_coded_clock(column)][:1]

    def own_clocks(self, date: Sequence[ClassifiedColumn], clocks: list[ClassifiedColumn]) -> list[ClassifiedColumn]:
        """Return the columns that may be the row's time of day. With one row a day, their names must say so."""
        return clocks if self._has_repeats(date) else [column for column in clocks if _is_named(column, "clock")]

    def complete(self, chosen: Sequence[ClassifiedColumn]) -> list[ClassifiedColumn]:
        """Return the columns of a date and a time of day, and those that refine it: minutes, AM or PM and so on."""
        found = list(chosen)
        parts = self._name_parts(found)
        if parts[-1] == "hour":
            for part in ("minute", "second"):
                column = self._find(part, found)
                # Beside a date and an hour, a distant column named min is a minimum.
                if column is None or (parts[0] == "date" and column.index != found[-1].index + 1):
                    break
                found.append(column)
        for column in self._columns.all[found[-1].index + 1 :][:1]:
            has_seconds = all(re.fullmatch(r"\d\d?:\d\d:\d\d", cell) for cell in found[-1].examples)
            has_values = any(other.is_numeric for other in self._columns.all[column.index + 1 :])
            if self._is_half(column):
                found.append(column)
            elif has_seconds and has_values and _is_named(column, "millisecond") and self._is_within(column, 0, 999):
                self._columns.notes.append(f"column {quote_value(column.name)} is taken as part of the time (--time)")
                found.append(column)
        return found

    def name_parts(self, chosen: Sequence[ClassifiedColumn]) -> tuple[str, ...]:
        """Return what each column means, for `TimePlan.parts`, or nothing if the columns need no explanation."""
        parts = self._name_parts(chosen) if len(chosen) > 1 else ()
        is_plain_hour = parts == ("date", "hour") and all(cell.isdigit() for cell in chosen[1].number_examples)
        is_plain = (
            is_plain_hour or parts == ("date", "clock") or (len(parts) > 2 and parts == CALENDAR_PARTS[: len(parts)])
        )
        return () if is_plain else parts

    def _name_parts(self, chosen: Sequence[ClassifiedColumn]) -> tuple[str, ...]:
        parts = ["short_date" if short_date_orders(self._columns, chosen[0]) else "date"]
        if len(chosen) > 1 and self._is_within(chosen[0], 0, 2200):
            is_ordinal = _is_named(chosen[1], "day_of_year") or _is_named(chosen[1], "day")
            is_ordinal |= chosen[1].is_numeric and not self._fits(chosen[1], "month")
            parts = ["year", "day_of_year"] if is_ordinal else ["year", "month", "day"][: len(chosen)]
        for column in chosen[len(parts) :]:
            if self._is_half(column):
                parts.append("half")
            elif parts[-1] in {"date", "short_date", "day", "day_of_year"}:
                parts.append(self._clock_part(column))
            else:
                parts.append({"hour": "minute", "minute": "second"}.get(parts[-1], "millisecond"))
        return tuple(parts)

    def _clock_part(self, column: ClassifiedColumn) -> str:
        if not column.is_numeric:
            return "clock"
        cells = self._columns.numbers(column)
        if all(map(_DOTTED_CLOCK.fullmatch, cells)) and not {cell[-2:] for cell in cells} <= {"00", "25", "50"}:
            return "clock"
        digits = max(len(re.split("[.,]", cell)[0]) for cell in column.number_examples)
        if digits > 4:
            return "hhmmss"
        return "hhmm" if digits > 2 else "hour"

    def _is_coded_clock(self, column: ClassifiedColumn) -> bool:
        """Return True if the cells are times of day without a colon, and not plain hours, which may count intervals."""
        cells = self._columns.cells(column)
        part = self._clock_part(column)
        if not cells or (part == "hour" and all(map(str.isdigit, cells))):
            return False
        if not all(map((_DOTTED_CLOCK if part == "clock" else _NUMBER).fullmatch, cells)):
            return False
        try:
            for clock in set(join_time_parts(("date", part), [cells, cells])[1]):
                parse_time_of_day(clock)
        except ValueError:
            return False
        return True

    def _find(self, part: str, before: Sequence[ClassifiedColumn]) -> ClassifiedColumn | None:
        for column in self._columns.all:
            is_next = column.index == before[-1].index + 1
            name = column.name.strip().lower()
            # mm is also a unit of rain.
            is_named = _is_named(column, part) and (name != "mm" or is_next or column.name.strip() == "MM")
            is_named |= is_next and name == _LETTERS.get(part) and len(before) + (part == "month") > 1
            if is_named and column not in before and self._fits(column, part):
                return column
        return None

    def _fits(self, column: ClassifiedColumn, part: str) -> bool:
        if part == "month" and column.filled and not column.numbers:
            return all(_is_month_name(cell) for cell in self._columns.cells(column))
        if part in {"hour", "second"}:
            return column.is_numeric
        return self._is_within(column, *_RANGES[part])

    def _is_within(self, column: ClassifiedColumn, low: int, high: int) -> bool:
        """Return True if the first cells are whole numbers in this range, allowing for a few damaged ones."""
        cells = self._columns.numbers(column) if column.is_numeric else []
        wholes = [re.fullmatch(r"(\d{1,4})(?:[.,]0*)?", cell) for cell in cells]
        return sum(whole is not None and low <= int(whole[1]) <= high for whole in wholes) >= 0.9 * len(cells) > 0

    def _is_half(self, column: ClassifiedColumn) -> bool:
        cells = {cell.lower().replace(".", "") for cell in self._columns.cells(column)}
        return bool(cells) and cells <= {"am", "pm"}

    def _has_repeats(self, date: Sequence[ClassifiedColumn]) -> bool:
        days = list(zip(*(self._columns.cells(column) for column in date), strict=False))
        return len(set(days)) < len(days)


def _is_month_name(cell: str) -> bool:
    try:
        parse_date_us(f"2000-{cell}-1", "")
    except ValueError:
        return False
    return True
