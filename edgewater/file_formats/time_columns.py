"""Which column of a file says when its rows were, or which two or more, and in which zone."""

from __future__ import annotations

import itertools
import re
import shlex
from collections.abc import Sequence

from edgewater.errors import StopError, quoted

from .ambiguity import Answer
from .columns import Column, Columns, Doubt
from .csv_dialect import is_time_name
from .date_formats import SEVERAL_ZONES, offset_of
from .date_order import date_order
from .day_intervals import interval_of
from .numeric_timestamps import NumberTimes
from .plan import TimePlan
from .timestamp_parser import LOCAL_UNITS, Times, zone_of

__all__ = ["time_of"]

_ZONE_IN_NAME = re.compile(r"(?<![A-Za-z])(?:UTC|GMT)(?:\s*([+-]\s?\d{1,2}(?::?\d{2})?))?(?![A-Za-z])", re.IGNORECASE)
_PARTS = (
    r"#?(?i:years?|yyyy|yr|jahr|ann[ée]e|año|anno)|#?YY",
    r"(?i:months?|mon|mo|monat|mois|mes|mese)|MM",
    r"(?i:days?|dd|dy|tag|jour|d[ií]a|giorno)",
    r"(?i:hours?|hh|hr|stunde|heure|hora|ora)",
    r"(?i:minutes?|min|mn|mi)|mm",
    r"(?i:seconds?|sec|ss|sekunde)",
)
"""Names of the columns where a time is written in parts."""


def time_of(columns: Columns) -> TimePlan:
    """Where the times are, and how they are spelled. Doubt: two ways fit."""
    return _TimeColumns(columns).plan()


class _TimeColumns:
    def __init__(self, columns: Columns) -> None:
        self._columns = columns
        self._options = columns.options
        self._survey = columns.survey
        self._numbers = NumberTimes(columns)

    def plan(self) -> TimePlan:
        indexes = self._time_indexes()
        columns = [self._columns.all[index] for index in indexes]
        interval = interval_of(self._columns, columns)
        if interval.column is not None and len(columns) == 1:
            columns.append(interval.column)
        unit, start_us, counted = "", 0, False
        told = bool(self._options.time and columns[0].numbers and not columns[0].has_times)
        if len(columns) == 1 and (columns[0].is_numeric or told):
            unit, start_us, counted = self._numbers.unit_of(columns[0])
        order = ""
        if not unit:
            order = date_order(self._columns, columns, interval)
        return TimePlan(
            indexes=tuple(each.index for each in columns),
            order=order,
            unit=unit,
            start_us=start_us,
            counted=counted,
            zone=self._zone(columns[:1] if interval.us else columns, unit),
            interval_us=interval.us,
            first_interval=interval.first,
        )

    def _time_indexes(self) -> tuple[int, ...]:
        if self._options.time:
            return tuple(self._columns.index(name, "time") for name in self._options.time)
        moments = [
            each for each in self._columns.all if each.is_kind("moment") or self._numbers.is_epoch(each, named=True)
        ]
        if len(moments) > 1:
            # What says one time in all rows is no time of theirs, as _start and _stop of InfluxDB.
            moments = [each for each in moments if len(each.survey.distinct) > 1] or moments
        moments = self._distinct(moments)
        if len(moments) == 1:
            return (moments[0].index,)
        if moments:
            raise self._which([(each,) for each in moments])
        parts = self._parts()
        if parts:
            return parts
        days = [each for each in self._columns.all if each.is_kind("day") or self._numbers.is_compact_day(each)]
        clocks = [each for each in self._columns.all if each.is_kind("clock")]
        if days and not clocks:
            clocks = [each for each in self._columns.all if self._numbers.is_hour(each)]
        if days:
            ways: list[tuple[Column, ...]] = [(day, clock) for day in days for clock in clocks]
            if len(days) == len(clocks):
                ways = list(zip(days, clocks, strict=True))
            ways = ways or [(day,) for day in days]
            if len(ways) == 1:
                return tuple(each.index for each in ways[0])
            raise self._which(ways)
        periods = [each for each in self._columns.all if each.is_kind("period") or self._numbers.is_year(each)]
        if len(periods) == 1:
            return (periods[0].index,)
        if periods:
            raise self._which([(each,) for each in periods])
        return self._weak_time(clocks)

    def _parts(self) -> tuple[int, ...]:
        """Columns of year, month, day and so on, as far as there are some in a row."""
        numbers = [each for each in self._columns.all if each.numbers == each.filled > 0]
        found = []
        for pattern in _PARTS:
            part = next(
                (each for each in numbers if re.fullmatch(pattern, each.name.strip()) and each not in found), None
            )
            if part is None:
                break
            found.append(part)
        return tuple(each.index for each in found) if len(found) > 2 else ()

    def _weak_time(self, clocks: list[Column]) -> tuple[int, ...]:
        """A column of numbers that may be times."""
        numbers = [each for each in self._columns.all if each.numbers >= 0.9 * each.filled > 0]
        likely = [each for each in numbers if self._numbers.is_epoch(each, named=False)]
        if len(likely) == 1:
            return (likely[0].index,)
        if likely:
            raise self._which([(each,) for each in likely])
        named = [each for each in numbers if is_time_name(each.name)] or [
            each for each in numbers if re.search(r"elapsed|second|sekund|^t$|^s$", each.name, re.IGNORECASE)
        ]
        if named:
            return (named[0].index,)
        if clocks:
            raise StopError(
                f"column {quoted(clocks[0].name)} has times of day, and no column has their dates; add one to the file"
            )
        raise StopError(f"no column holds times; the columns are: {', '.join(map(quoted, self._columns.names[:20]))}")

    def _which(self, ways: Sequence[Sequence[Column]]) -> Doubt:
        answers = [
            Answer(
                option=" ".join(f"--time {shlex.quote(each.name)}" for each in way),
                field="time",
                value="\n".join(each.name for each in way),
                meaning="",
            )
            for way in ways
        ]
        names = ", ".join(quoted(each.name) for each in dict.fromkeys(itertools.chain(*ways)))
        return Doubt(f"which column is the time of a reading: {names}?", answers, self._survey)

    def _distinct(self, columns: list[Column]) -> list[Column]:
        """Without those that say the same instants again, as a column in UTC beside one of local time."""
        kept: list[Column] = []
        for each in sorted(columns, key=lambda column: not self._knows_zone(column)):
            if not any(self._same_instants(each, other) for other in kept):
                kept.append(each)
        return kept

    def _knows_zone(self, column: Column) -> bool:
        if column.is_numeric or _ZONE_IN_NAME.search(column.name):
            return True
        return any(re.search(r"(Z|[+-]\d\d:?\d\d|UTC|GMT)$", cell) for cell in column.examples)

    def _same_instants(self, one: Column, other: Column) -> bool:
        head = self._survey.head.columns
        if head[one.index] == head[other.index]:
            return True
        if self._knows_zone(one) == self._knows_zone(other):
            return False
        found = []
        for column in (one, other):
            unit, start_us, _ = self._numbers.unit_of(column) if column.is_numeric else ("", 0, False)
            order = (self._survey.dates[column.index].orders or [""])[0] if column.index in self._survey.dates else ""
            plan = TimePlan(indexes=(column.index,), unit=unit, start_us=start_us, order=order)
            found.append(Times(plan).read([head[column.index]]))
        apart = {a - b for a, b in zip(*found, strict=True) if a is not None and b is not None}
        return 0 < len(apart) <= 2 and all(us % 900_000_000 == 0 and abs(us) <= 14 * 3_600_000_000 for us in apart)

    def _zone(self, columns: Sequence[Column], unit: str) -> str:
        if unit and unit not in LOCAL_UNITS:
            return "UTC"
        if self._options.timezone:
            zone_of(self._options.timezone)
            return self._options.timezone
        for column in columns:
            found = _ZONE_IN_NAME.search(column.name)
            if found is not None:
                minutes = offset_of((found[1] or "+0").replace(" ", "")) // 60_000_000
                return (
                    f"{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}" if minutes else "UTC"
                )
        if not all(self._knows_zone(column) for column in columns):
            named = {each.split(" ")[-1].lower() for column in columns for each in column.examples}
            for name in sorted(named & SEVERAL_ZONES.keys()):
                raise self._which_zone(name)
            self._columns.notes.append("the file says no zone for its times: they are taken as UTC (--timezone)")
        return "UTC"

    def _which_zone(self, name: str) -> Doubt:
        answers = [
            Answer(option=f"--timezone {zone}", field="timezone", value=zone, meaning="")
            for zone in SEVERAL_ZONES[name]
        ]
        return Doubt(f"its times are of {name.upper()}, which means several zones", answers, self._survey)
