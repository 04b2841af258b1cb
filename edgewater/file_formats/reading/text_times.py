"""Parse columns of dates and times that are written as text. No zone is applied here.

Dates repeat across rows and times of day repeat across days, so each distinct text is parsed once and cached. If the
timestamps have seconds, the minute and the seconds are cached separately, which needs far fewer entries.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Sequence
from typing import NamedTuple

from edgewater.system.zone_offsets import HOUR_US, MINUTE_US
from edgewater.text.date_formats import (
    SECOND_US,
    ParsedTime,
    parse_date_us,
    parse_datetime,
    parse_time_of_day,
    parse_utc_offset,
)

from .arrow_cells import ArrowCells

_CACHE_SIZE_MAX = 100_000
_MINUTE = re.compile(r"(?:[01]?\d|2[0-3]):[0-5]\d", re.ASCII)
_SECOND = re.compile(r":([0-5]\d)(?:\.(\d{1,12}))?(Z|[+-]\d\d:?\d\d)?", re.ASCII)
"""Matches the most common format of what follows the minute: seconds, a fraction and a zone."""


class UniformTimes(NamedTuple):
    """The times of rows in one format. They are in UTC if the texts have an offset, and otherwise local."""

    times_us: Sequence[int | None]
    is_utc: bool


class _ParseCache(dict[str, int]):
    """A cache of parsed texts. Looking up an unparsable text raises ValueError."""

    def __init__(self, parse: Callable[[str], int]) -> None:
        self._parse = parse

    def __missing__(self, text: str) -> int:
        if len(self) >= _CACHE_SIZE_MAX:
            self.clear()
        value = self[text] = self._parse(text)
        return value


def _parse_naive_time(text: str, *, iso: bool) -> int:
    clock = parse_time_of_day(text, iso=iso)
    if clock.offset_us is not None:
        raise ValueError("it has a zone")
    return clock.us


def _parse_aware_time(text: str, *, iso: bool) -> int:
    clock = parse_time_of_day(text, iso=iso)
    if clock.offset_us is None:
        raise ValueError("it has no zone")
    return clock.us - clock.offset_us


def _parse_seconds(text: str, *, aware: bool) -> int:
    """Parse what follows the minute, such as :15 or :15.250Z. The result of an `aware` text includes its UTC offset."""
    match = _SECOND.fullmatch(text)
    if match is None:
        raise ValueError("it is spelled otherwise")
    seconds, fraction, zone = match.groups("")
    if bool(zone) != aware:
        raise ValueError("it is spelled otherwise")
    fraction_us = int(fraction[:6].ljust(6, "0"))
    offset_us = parse_utc_offset(zone) if aware else 0
    return int(seconds) * SECOND_US + fraction_us - offset_us


def _parse_minute_of_day(text: str) -> int:
    if _MINUTE.fullmatch(text) is None:
        raise ValueError("it is spelled otherwise")
    hours, _, minutes = text.partition(":")
    return int(hours) * HOUR_US + int(minutes) * MINUTE_US


def _find_separator(timestamp: str) -> str:
    """Return the character that is expected between the date and the time of day."""
    return "T" if "T" in timestamp else " "


def _first_two(cells: Sequence[str]) -> list[str]:
    """Return the first two cells, or empty strings in place of those that are missing."""
    head = cells.head(2) if isinstance(cells, ArrowCells) else cells[:2]
    return [*head, "", ""][:2]


def _add_lookups(
    days: _ParseCache, day_cells: Sequence[str], clocks: _ParseCache, clock_cells: Sequence[str]
) -> Sequence[int | None]:
    if isinstance(day_cells, ArrowCells) and isinstance(clock_cells, ArrowCells):
        return ArrowCells.sum_lookups((days, day_cells), (clocks, clock_cells))
    return [days[day] + clocks[clock] for day, clock in zip(day_cells, clock_cells, strict=True)]


class TextTimeParser:
    """Parses one column of timestamps, or a column of dates and one of times of day. `order` is as in `TimePlan`."""

    def __init__(self, order: str) -> None:
        self._order = order
        self._days = _ParseCache(lambda text: parse_date_us(text, order))
        # A time is "aware" if its text has a UTC offset, and "naive" if it is in the plan's zone.
        self._naive_clocks = {iso: _ParseCache(functools.partial(_parse_naive_time, iso=iso)) for iso in (False, True)}
        self._aware_clocks = {iso: _ParseCache(functools.partial(_parse_aware_time, iso=iso)) for iso in (False, True)}
        self._minutes_of_day = _ParseCache(_parse_minute_of_day)
        self._dated_minutes = {
            separator: _ParseCache(functools.partial(self._parse_dated_minute, separator=separator))
            for separator in ("T", " ")
        }
        self._seconds = {aware: _ParseCache(functools.partial(_parse_seconds, aware=aware)) for aware in (False, True)}

    def parse_date(self, text: str) -> int:
        """Return the local midnight of a date. Raise ValueError if it is invalid."""
        return self._days[text]

    def parse_clock(self, text: str) -> int:
        """Return the microseconds since midnight. Raise ValueError if the time is invalid or has a zone."""
        return self._naive_clocks[False][text]

    def parse_row(self, cells: Sequence[str]) -> ParsedTime:
        """Parse one row of any format. Raise ValueError with the reason if it is invalid."""
        if len(cells) == 1:
            try:
                return parse_datetime(cells[0], self._order)
            except ValueError:
                return ParsedTime(self._days[cells[0]], None)
        clock = parse_time_of_day(cells[1])
        return ParsedTime(self._days[cells[0]] + clock.us, clock.offset_us)

    def parse_uniform(self, columns: Sequence[Sequence[str]]) -> UniformTimes | None:
        """Parse all rows at once, or return None unless they are valid and have the same common format."""
        # A fast path raises ValueError at the first cell that does not fit its format.
        for fast_path in (self._parse_by_minute, self._parse_by_time_of_day):
            for aware in (False, True):
                try:
                    return UniformTimes(fast_path(columns, aware=aware), is_utc=aware)
                except ValueError:
                    continue
        return None

    def _parse_by_minute(self, columns: Sequence[Sequence[str]], *, aware: bool) -> Sequence[int | None]:
        """Parse rows that share minutes and end alike (:15 or :15.250Z). Raise ValueError for other rows."""
        cells = columns[-1]
        first, second = _first_two(cells)
        # The position counts from the end, because the hour and the day may have one digit or two.
        cut = first.find(":") + len(":MM") - len(first)
        if len(cells) < 2 or second[:cut] != first[:cut]:
            raise ValueError("each row has a minute of its own")
        has_date_column = len(columns) == 2
        minutes = self._minutes_of_day if has_date_column else self._dated_minutes[_find_separator(first)]
        seconds = self._seconds[aware]
        days = self._days
        if isinstance(cells, ArrowCells) and isinstance(columns[0], ArrowCells):
            minute_cells, second_cells = cells.cut(cut)
            date_lookups = [(days, columns[0])] if has_date_column else []
            return ArrowCells.sum_lookups(*date_lookups, (minutes, minute_cells), (seconds, second_cells))
        if has_date_column:
            return [days[day] + minutes[cell[:cut]] + seconds[cell[cut:]] for day, cell in zip(*columns, strict=True)]
        return [minutes[cell[:cut]] + seconds[cell[cut:]] for cell in cells]

    def _parse_dated_minute(self, text: str, separator: str) -> int:
        """Parse a date with an hour and a minute, such as 2024-03-13 08:00."""
        day, _, clock = text.partition(separator)
        return self._minutes_of_day[clock] + self._days[day]

    def _parse_by_time_of_day(self, columns: Sequence[Sequence[str]], *, aware: bool) -> Sequence[int | None]:
        """Parse rows by looking up the date and the time of day. Raise ValueError if a row has another format."""
        days = self._days
        clocks_by_iso = self._aware_clocks if aware else self._naive_clocks
        if len(columns) == 2:
            return _add_lookups(days, columns[0], clocks_by_iso[False], columns[1])
        cells = columns[0]
        first, _ = _first_two(cells)
        separator = _find_separator(first)
        if separator not in first.strip():
            if aware:
                raise ValueError("dates have no zone")
            return [days[cell] for cell in cells]
        clocks = clocks_by_iso[separator == "T"]
        if isinstance(cells, ArrowCells) and (parts := cells.partition(separator)):
            return _add_lookups(days, parts[0], clocks, parts[1])
        return [days[day] + clocks[clock] for cell in cells for day, _, clock in (cell.partition(separator),)]
