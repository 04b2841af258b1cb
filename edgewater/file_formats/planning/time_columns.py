"""Find the column or columns that hold each row's timestamp, and their time zone."""

from __future__ import annotations

import contextlib
import itertools
import re
import shlex
from collections.abc import Sequence

from edgewater.errors import SettingsError, StopError, quote_value
from edgewater.file_formats.plan import TimePlan
from edgewater.file_formats.reading.cell_kinds import is_time_heading, is_time_name
from edgewater.file_formats.reading.local_times import parse_timezone
from edgewater.file_formats.reading.numeric_times import LOCAL_UNITS
from edgewater.file_formats.reading.timestamp_parser import TimestampParser
from edgewater.protocol.fixed_phrases import describe_assumed_zone
from edgewater.text.date_formats import (
    AMBIGUOUS_ZONES,
    classify_time,
    parse_datetime,
    parse_time_of_day,
    parse_utc_offset,
    unresolved_zone,
)

from .ambiguity import Answer
from .columns import AmbiguousFileError, ClassifiedColumn, FileColumns
from .compact_times import find_compact_pairs, is_named_as_date, is_named_as_time, name_lone_date, short_date_orders
from .date_order import detect_date_order
from .day_intervals import NO_INTERVAL, detect_day_interval
from .numeric_timestamps import NumericTimeDetector, TimeScale
from .time_parts import TimePartFinder

_ZONE_IN_NAME = re.compile(r"(?<![A-Za-z])(?:UTC|GMT)(?:\s*([+-]\s?\d{1,2}(?::?\d{2})?))?(?![A-Za-z])", re.IGNORECASE)
_TIME_WORDS = re.compile(
    r"iso\W?8601|rfc\W?3339|h\w*:min\w*|"
    r"(?<![a-z])(?:date|time|stamp|start|begin(?:ning)?|end(?:ing)?|hour|day|[ymdhsft])+(?![a-z])"
)
"""Matches words and patterns such as yyyy-mm-dd, which say nothing about the zone."""
_ZONE_MODIFIER = re.compile(
    r"\d|\+|plus|minus|offset|local|standard|summer|daylight|\b(?:min(?:ute)?s?|[a-z]{1,2}[sd]t|cet)\b"
)
_MINUTES = re.compile(r"(?:UTC|GMT)\s*([+-]?\d{1,3})\s*min", re.IGNORECASE)
_OTHER_ZONE = Answer(option="--timezone ZONE", field="timezone", meaning="the zone, such as Europe/Paris or +04:00")


def plan_timestamps(columns: FileColumns, *, guesses_zone: bool = False) -> TimePlan:
    """Return the location and format of the timestamps. Raise AmbiguousFileError if several choices fit.

    With `guesses_zone`, a doubtful zone in a column's name gets a note instead of a question.
    """
    return _TimeColumnFinder(columns, guesses_zone).plan()


class _TimeColumnFinder:
    def __init__(self, columns: FileColumns, guesses_zone: bool) -> None:
        self._columns = columns
        self._guesses_zone = guesses_zone
        self._options = columns.options
        self._survey = columns.survey
        self._numbers = NumericTimeDetector(columns)
        self._parts = TimePartFinder(columns)

    def plan(self) -> TimePlan:
        indexes = self._time_indexes()
        columns = [self._columns.all[index] for index in indexes]
        if len(columns) == 1 and columns[0].is_kind("clock"):
            return self._plan_without_dates(columns[0])

        parts = self._parts.name_parts(columns) if len(columns) > 1 else name_lone_date(self._columns, columns[0])
        is_coded = {"year", "year_month", "short_date"} & {*parts}
        interval = NO_INTERVAL if is_coded else detect_day_interval(self._columns, columns)
        parts = () if interval.us else parts
        if interval.column is not None and len(columns) == 1:
            columns.append(interval.column)

        scale = TimeScale()
        chosen_by_user = bool(self._options.time and columns[0].numbers and not columns[0].has_times)
        if len(columns) == 1 and not parts and (columns[0].is_numeric or chosen_by_user):
            scale = self._numbers.detect_unit(columns[0])
        order = "" if scale.unit else detect_date_order(self._columns, columns, interval, parts)

        return TimePlan(
            indexes=tuple(column.index for column in columns),
            parts=parts,
            order=order,
            unit=scale.unit,
            start_us=scale.start_us,
            counted=scale.counted,
            zone=self._detect_zone(columns[:1] if interval.us else columns, scale.unit),
            interval_us=interval.us,
            first_interval=interval.first,
        )

    def _plan_without_dates(self, column: ClassifiedColumn) -> TimePlan:
        if not self._options.start:
            meaning = "the date of the first row, as --start 2024-03-13; or the time at which the column was 00:00"
            raise AmbiguousFileError(
                f"column {quote_value(column.name)} has times of day, and no column has their dates",
                [Answer(option="--start DATE", field="start", meaning=meaning)],
                self._survey,
            )
        try:
            start_us, offset_us = parse_datetime(self._options.start, "")
        except ValueError:
            raise SettingsError(f"--start is {quote_value(self._options.start)}; write it as 2024-03-13") from None
        zone = self._detect_zone([column], "") if offset_us is None else _format_offset(offset_us)
        self._columns.notes.append(f"a new day begins where {quote_value(column.name)} steps back by over 12 hours")
        return TimePlan(indexes=(column.index,), parts=("clock",), start_us=start_us, counted=True, zone=zone)

    def _time_indexes(self) -> tuple[int, ...]:
        if self._options.time:
            return tuple(self._columns.index(name, "time") for name in self._options.time)

        timestamps = [
            column
            for column in self._columns.all
            # Some programs write midnight as a date alone.
            if (column.is_kind("moment", "day") and 3 * column.kinds["moment"] > column.kinds["day"])
            or self._numbers.is_epoch(column, named=True)
        ]
        if len(timestamps) > 1:
            # A column with the same value in every row, such as InfluxDB's _start and _stop, is not the timestamp.
            timestamps = [column for column in timestamps if len(column.survey.distinct) > 1] or timestamps
        timestamps = self._drop_equivalent(timestamps)
        if len(timestamps) == 1:
            return (timestamps[0].index,)
        if timestamps:
            raise self._column_ambiguity([(column,) for column in timestamps])

        # No column has a whole timestamp, so it must be put together from a date and a time of day.
        clocks = [column for column in self._columns.all if column.is_kind("clock")]
        days = [column for column in self._columns.all if column.is_kind("day") or self._numbers.is_compact_day(column)]
        date = self._parts.find_date()
        has_epoch = any(self._numbers.is_epoch(column, named=False) for column in self._columns.all if date)
        if len(date) == 3 or (date and not days and not has_epoch):
            if self._parts.name_parts(date) == ("year", "month"):
                return self._choose([date], [])
            return self._choose([date], self._parts.find_clock(date) or self._parts.own_clocks(date, clocks))

        if days and not clocks:
            self._ask_about_compact_clocks(days)
            # A time of day such as 10.10.10 also looks like a date.
            clocks = self._parts.find_clock(days[:1])
            days = [day for day in days if day not in clocks]
            clocks = clocks or [column for column in self._columns.all if self._numbers.is_hour(column)]
        if days:
            return self._choose([[day] for day in days], clocks)

        periods = [column for column in self._columns.all if column.is_kind("period") or self._numbers.is_year(column)]
        if len(periods) == 1:
            return (periods[0].index,)
        if periods:
            raise self._column_ambiguity([(column,) for column in periods])
        return self._guess_numeric_time(clocks)

    def _choose(self, dates: list[list[ClassifiedColumn]], clocks: list[ClassifiedColumn]) -> tuple[int, ...]:
        """Return the columns of the only pair of a date and a time of day. Raise AmbiguousFileError for several."""
        pairs = zip(dates, clocks, strict=True) if len(dates) == len(clocks) else itertools.product(dates, clocks)
        candidates = [self._parts.complete([*date, clock]) for date, clock in pairs] or dates
        if len(candidates) == 1:
            return tuple(column.index for column in candidates[0])
        cells = list(zip(*map(self._columns.cells, dates[0]), strict=False))
        if clocks and len(dates) == 1 and len(set(cells)) == len(cells):
            candidates = [*candidates, *dates]  # With one row a day, they may be the times of its extremes.
        raise self._column_ambiguity(candidates)

    def _ask_about_compact_clocks(self, days: list[ClassifiedColumn]) -> None:
        """Ask if several dates each have a time of day such as 1830, or if no name says that the numbers are one."""
        repeated = [day for day in days if len(set(cells := self._columns.cells(day))) < len(cells)]
        pairs = find_compact_pairs(self._columns, repeated)
        if len({clock for _, clock in pairs}) > 1:
            raise self._column_ambiguity(pairs)
        if pairs and not self._survey.table.header[pairs[0][1].index]:
            raise self._column_ambiguity([*pairs, *([day] for day in days)])

    def _guess_numeric_time(self, clocks: list[ClassifiedColumn]) -> tuple[int, ...]:
        """As a last resort, return a numeric column that may hold timestamps."""
        numbers = [column for column in self._columns.all if column.numbers >= 0.9 * column.filled > 0]
        short = [column for column in numbers if short_date_orders(self._columns, column)]
        pairs = [] if self._options.start or self._options.time_unit else find_compact_pairs(self._columns, short)
        if len(pairs) == 1 and all(map(is_named_as_time, pairs[0])):
            return tuple(column.index for column in pairs[0])

        likely = [column for column in numbers if self._numbers.is_epoch(column, named=False)]
        if len(likely) == 1:
            return (likely[0].index,)
        if likely:
            raise self._column_ambiguity([(column,) for column in likely])

        if date := self._parts.guess_date():
            raise self._column_ambiguity([date[:size] for size in range(len(date), 2, -1)])
        if pairs:
            raise self._column_ambiguity([*pairs, *([clock] for clock in clocks)])
        if not (clocks or self._options.start or self._options.time_unit):
            self._refuse_unknown_spelling()

        # The values alone settle nothing, so the names decide, the clearest first.
        named = [column for column in numbers if is_time_name(column.name)] or [
            column for column in numbers if re.search(r"elapsed|second|sekund|^t$|^s$", column.name, re.IGNORECASE)
        ]
        named = named or [
            column for column in numbers if is_time_heading(column.name) and self._numbers.has_serial_dates(column)
        ]
        named = named or [column for column in numbers if is_named_as_time(column) and is_named_as_date(column)]
        if named:
            return (named[0].index,)

        if len(clocks) > 1:
            raise self._column_ambiguity([(column,) for column in clocks])
        if clocks:
            return (clocks[0].index,)

        names = ", ".join(map(quote_value, self._columns.names[:20]))
        more = f" and {len(self._columns.names) - 20} more" if len(self._columns.names) > 20 else ""
        advice = "" if self._options.header_line else ", or the line of the names with --header-line"
        raise StopError(f"no column holds times; the columns are: {names}{more}; name the time with --time{advice}")

    def _refuse_unknown_spelling(self) -> None:
        for column in self._columns.all:
            cells = [cell for cell in column.examples if len(re.findall(r"\d", cell)) > 3]
            if is_time_heading(column.name) and 2 * column.numbers < column.filled and cells:
                unknown = next((cell for cell in cells if not classify_time(cell).what), cells[0])
                raise StopError(
                    f"column {quote_value(column.name)} has {quote_value(unknown)}, which is not a known way to "
                    "write a time; write it as 2024-03-13 08:00:00, or name another column with --time"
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
        return any(map(_has_offset, column.examples))

    def _same_instants(self, first: ClassifiedColumn, other: ClassifiedColumn) -> bool:
        head = self._survey.head.columns
        if head[first.index] == head[other.index]:
            return True
        if self._has_zone(first) == self._has_zone(other):
            return False
        timestamps = []
        for column in (first, other):
            unit, start_us, _ = self._numbers.detect_unit(column) if column.is_numeric else TimeScale()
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
                if any(map(_has_offset, column.examples)) and _ZONE_MODIFIER.search(_text_after(match)):
                    continue  # The cells settle what the name leaves open.
                return self._zone_from_name(match)

        naive = [cell for column in columns for cell in column.examples if not _has_offset(cell)]
        if unresolved := set(map(unresolved_zone, naive)) - {""}:
            raise self._zone_ambiguity(min(unresolved))
        if not any(_has_offset(cell) for column in columns for cell in column.examples):
            self._columns.notes.append(f"the file's times have no zone: {describe_assumed_zone('UTC')}")
        elif cell := next((cell for cell in naive if classify_time(cell).what == "moment"), ""):
            self._columns.notes.append(
                f"some times have no zone, such as {quote_value(cell)}: {describe_assumed_zone('UTC')}"
            )
        return "UTC"

    def _zone_from_name(self, match: re.Match[str]) -> str:
        """Return the zone in a column's name. Ask if the text after it may change its meaning."""
        name = match.string
        rest = _text_after(match)
        try:
            zone = _format_offset(parse_utc_offset((match[1] or "+0").replace(" ", "")))
        except ValueError:
            zone = ""

        minutes = _MINUTES.search(name)
        zones = [_format_offset(int(minutes[1]) * 60_000_000)] if minutes and abs(int(minutes[1])) <= 14 * 60 else []
        if self._guesses_zone and zones:
            zone = zones[0]
        if zone and (self._guesses_zone or not _ZONE_MODIFIER.search(rest)):
            if re.search(r"[^\W_]", rest):
                self._columns.notes.append(
                    f"column {quote_value(name)} is taken to be in {zone}; --timezone changes that"
                )
            return zone

        answers = [
            Answer(option=f"--timezone{'=' if zone[0] == '-' else ' '}{zone}", field="timezone", value=zone, meaning="")
            for zone in dict.fromkeys([*zones, "UTC"])
        ]
        answers.insert(len(answers) - 1, _OTHER_ZONE)
        raise AmbiguousFileError(f"which zone does the name of column {quote_value(name)} mean?", answers, self._survey)

    def _zone_ambiguity(self, name: str) -> AmbiguousFileError:
        zones = AMBIGUOUS_ZONES.get(name.lower(), (name,) if "/" in name else ())
        answers = [Answer(option=f"--timezone {zone}", field="timezone", value=zone, meaning="") for zone in zones]
        reason = "which can mean several zones" if len(zones) > 1 else "without an offset from UTC"
        return AmbiguousFileError(f"its times are in {name}, {reason}", answers or [_OTHER_ZONE], self._survey)


def _text_after(zone: re.Match[str]) -> str:
    """Return the rest of a column's name after its zone, in lowercase and without the usual words for a time."""
    return _TIME_WORDS.sub(" ", zone.string[zone.end() :].lower())


def _has_offset(cell: str) -> bool:
    for order in ("dmy", "mdy"):
        with contextlib.suppress(ValueError):  # It may be in the other order, or a time of day.
            return parse_datetime(cell, order).offset_us is not None
    try:
        return ":" in cell and parse_time_of_day(cell).offset_us is not None
    except ValueError:
        return False


def _format_offset(offset_us: int) -> str:
    minutes = offset_us // 60_000_000
    if not minutes:
        return "UTC"
    sign = "-" if minutes < 0 else "+"
    return f"{sign}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}"
