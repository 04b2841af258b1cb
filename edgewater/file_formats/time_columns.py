"""Find the column or columns that hold each row's timestamp, and their time zone."""

from __future__ import annotations

import itertools
import re
import shlex
from collections.abc import Sequence

from edgewater.errors import StopError, quote_value

from .ambiguity import Answer
from .columns import AmbiguousFileError, ClassifiedColumn, FileColumns
from .csv_dialect import is_time_name
from .date_formats import AMBIGUOUS_ZONES, parse_utc_offset
from .date_order import detect_date_order
from .day_intervals import detect_day_interval
from .numeric_timestamps import NumericTimeDetector
from .plan import TimePlan
from .timestamp_parser import LOCAL_UNITS, TimestampParser, parse_timezone

__all__ = ["plan_timestamps"]

_ZONE_IN_NAME = re.compile(r"(?<![A-Za-z])(?:UTC|GMT)(?:\s*([+-]\s?\d{1,2}(?::?\d{2})?))?(?![A-Za-z])", re.IGNORECASE)
_COMPONENT_NAMES = (
    r"#?(?i:years?|yyyy|yr|jahr|ann[ée]e|año|anno)|#?YY",
    r"(?i:months?|mon|mo|monat|mois|mes|mese)|MM",
    r"(?i:days?|dd|dy|tag|jour|d[ií]a|giorno)",
    r"(?i:hours?|hh|hr|stunde|heure|hora|ora)",
    r"(?i:minutes?|min|mn|mi)|mm",
    r"(?i:seconds?|sec|ss|sekunde)",
)
"""Patterns for the column names of year, month, day, hour, minute and second."""


def plan_timestamps(columns: FileColumns) -> TimePlan:
    """Return the location and format of the timestamps. Raise AmbiguousFileError if several choices fit."""
    return _TimeColumnFinder(columns).plan()


class _TimeColumnFinder:
    def __init__(self, columns: FileColumns) -> None:
        self._columns = columns
        self._options = columns.options
        self._survey = columns.survey
        self._numbers = NumericTimeDetector(columns)

    def plan(self) -> TimePlan:
        indexes = self._time_indexes()
        columns = [self._columns.all[index] for index in indexes]
        interval = detect_day_interval(self._columns, columns)
        if interval.column is not None and len(columns) == 1:
            columns.append(interval.column)
        unit, start_us, counted = "", 0, False
        chosen_by_user = bool(self._options.time and columns[0].numbers and not columns[0].has_times)
        if len(columns) == 1 and (columns[0].is_numeric or chosen_by_user):
            unit, start_us, counted = self._numbers.detect_unit(columns[0])
        order = ""
        if not unit:
            order = detect_date_order(self._columns, columns, interval)
        return TimePlan(
            indexes=tuple(column.index for column in columns),
            order=order,
            unit=unit,
            start_us=start_us,
            counted=counted,
            zone=self._detect_zone(columns[:1] if interval.us else columns, unit),
            interval_us=interval.us,
            first_interval=interval.first,
        )

    def _time_indexes(self) -> tuple[int, ...]:
        if self._options.time:
            return tuple(self._columns.index(name, "time") for name in self._options.time)
        timestamps = [
            column
            for column in self._columns.all
            if column.is_kind("moment") or self._numbers.is_epoch(column, named=True)
        ]
        if len(timestamps) > 1:
            # A column with the same value in every row, such as InfluxDB's _start and _stop, is not the timestamp.
            timestamps = [column for column in timestamps if len(column.survey.distinct) > 1] or timestamps
        timestamps = self._drop_equivalent(timestamps)
        if len(timestamps) == 1:
            return (timestamps[0].index,)
        if timestamps:
            raise self._column_ambiguity([(column,) for column in timestamps])
        parts = self._component_indexes()
        if parts:
            return parts
        days = [column for column in self._columns.all if column.is_kind("day") or self._numbers.is_compact_day(column)]
        clocks = [column for column in self._columns.all if column.is_kind("clock")]
        if days and not clocks:
            clocks = [column for column in self._columns.all if self._numbers.is_hour(column)]
        if days:
            candidates: list[tuple[ClassifiedColumn, ...]] = [(day, clock) for day in days for clock in clocks]
            if len(days) == len(clocks):
                candidates = list(zip(days, clocks, strict=True))
            candidates = candidates or [(day,) for day in days]
            if len(candidates) == 1:
                return tuple(column.index for column in candidates[0])
            raise self._column_ambiguity(candidates)
        periods = [column for column in self._columns.all if column.is_kind("period") or self._numbers.is_year(column)]
        if len(periods) == 1:
            return (periods[0].index,)
        if periods:
            raise self._column_ambiguity([(column,) for column in periods])
        return self._guess_numeric_time(clocks)

    def _component_indexes(self) -> tuple[int, ...]:
        """Return the columns for year, month, day and so on, up to the first missing one. At least three are needed."""
        numbers = [column for column in self._columns.all if column.numbers == column.filled > 0]
        components = []
        for pattern in _COMPONENT_NAMES:
            part = next(
                (
                    column
                    for column in numbers
                    if re.fullmatch(pattern, column.name.strip()) and column not in components
                ),
                None,
            )
            if part is None:
                break
            components.append(part)
        return tuple(column.index for column in components) if len(components) > 2 else ()

    def _guess_numeric_time(self, clocks: list[ClassifiedColumn]) -> tuple[int, ...]:
        """As a last resort, return a numeric column that may hold timestamps."""
        numbers = [column for column in self._columns.all if column.numbers >= 0.9 * column.filled > 0]
        likely = [column for column in numbers if self._numbers.is_epoch(column, named=False)]
        if len(likely) == 1:
            return (likely[0].index,)
        if likely:
            raise self._column_ambiguity([(column,) for column in likely])
        named = [column for column in numbers if is_time_name(column.name)] or [
            column for column in numbers if re.search(r"elapsed|second|sekund|^t$|^s$", column.name, re.IGNORECASE)
        ]
        if named:
            return (named[0].index,)
        if clocks:
            raise StopError(
                f"column {quote_value(clocks[0].name)} has times of day, and no column has their dates; "
                "add one to the file"
            )
        raise StopError(
            f"no column holds times; the columns are: {', '.join(map(quote_value, self._columns.names[:20]))}"
        )

    def _column_ambiguity(self, candidates: Sequence[Sequence[ClassifiedColumn]]) -> AmbiguousFileError:
        answers = [
            Answer(
                option=" ".join(f"--time {shlex.quote(column.name)}" for column in candidate),
                field="time",
                value="\n".join(column.name for column in candidate),
                meaning="",
            )
            for candidate in candidates
        ]
        names = ", ".join(quote_value(column.name) for column in dict.fromkeys(itertools.chain(*candidates)))
        return AmbiguousFileError(f"which column is the time of a reading: {names}?", answers, self._survey)

    def _drop_equivalent(self, columns: list[ClassifiedColumn]) -> list[ClassifiedColumn]:
        """Drop columns that repeat the instants of another column, such as local time next to UTC."""
        distinct: list[ClassifiedColumn] = []
        for candidate in sorted(columns, key=lambda column: not self._has_zone(column)):
            if not any(self._same_instants(candidate, other) for other in distinct):
                distinct.append(candidate)
        return distinct

    def _has_zone(self, column: ClassifiedColumn) -> bool:
        if column.is_numeric or _ZONE_IN_NAME.search(column.name):
            return True
        return any(re.search(r"(Z|[+-]\d\d:?\d\d|UTC|GMT)$", cell) for cell in column.examples)

    def _same_instants(self, first: ClassifiedColumn, other: ClassifiedColumn) -> bool:
        head = self._survey.head.columns
        if head[first.index] == head[other.index]:
            return True
        if self._has_zone(first) == self._has_zone(other):
            return False
        timestamps = []
        for column in (first, other):
            unit, start_us, _ = self._numbers.detect_unit(column) if column.is_numeric else ("", 0, False)
            order = (self._survey.dates[column.index].orders or [""])[0] if column.index in self._survey.dates else ""
            plan = TimePlan(indexes=(column.index,), unit=unit, start_us=start_us, order=order)
            timestamps.append(TimestampParser(plan).parse([head[column.index]]))
        differences = {a - b for a, b in zip(*timestamps, strict=True) if a is not None and b is not None}
        return 0 < len(differences) <= 2 and all(
            us % 900_000_000 == 0 and abs(us) <= 14 * 3_600_000_000 for us in differences
        )

    def _detect_zone(self, columns: Sequence[ClassifiedColumn], unit: str) -> str:
        if unit and unit not in LOCAL_UNITS:
            return "UTC"
        if self._options.timezone:
            parse_timezone(self._options.timezone)
            return self._options.timezone
        for column in columns:
            match = _ZONE_IN_NAME.search(column.name)
            if match is not None:
                minutes = parse_utc_offset((match[1] or "+0").replace(" ", "")) // 60_000_000
                return (
                    f"{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}" if minutes else "UTC"
                )
        if not all(self._has_zone(column) for column in columns):
            suffixes = {cell.split(" ")[-1].lower() for column in columns for cell in column.examples}
            for name in sorted(suffixes & AMBIGUOUS_ZONES.keys()):
                raise self._zone_ambiguity(name)
            self._columns.notes.append("the file's times have no zone: they are taken as UTC (--timezone)")
        return "UTC"

    def _zone_ambiguity(self, name: str) -> AmbiguousFileError:
        answers = [
            Answer(option=f"--timezone {zone}", field="timezone", value=zone, meaning="")
            for zone in AMBIGUOUS_ZONES[name]
        ]
        return AmbiguousFileError(
            f"its times are in {name.upper()}, which can mean several zones", answers, self._survey
        )
