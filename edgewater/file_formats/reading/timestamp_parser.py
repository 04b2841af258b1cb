"""Parse a file's timestamps into microseconds since 1970 UTC, according to its plan.

Dates repeat across rows and times of day repeat across days, so each distinct text is parsed once and cached. If the
timestamps have seconds, the minute and the seconds are cached separately, which needs far fewer entries.

When daylight saving time ends, an hour occurs twice. The second occurrence starts where a device's timestamps step
back. When it starts, an hour is skipped, and timestamps in that hour are invalid (see `TimestampParser.gap_us`).
"""

from __future__ import annotations

import functools
import re
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal, InvalidOperation

from edgewater.errors import RejectError, SettingsError, quote_value
from edgewater.file_formats.plan import TimePlan
from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from edgewater.text.date_formats import (
    DAY_US,
    SECOND_US,
    ParsedTime,
    parse_date_us,
    parse_datetime,
    parse_time_of_day,
    parse_utc_offset,
)

from .arrow_cells import ArrowCells
from .time_components import join_time_parts

__all__ = ["MICROSECONDS_PER_UNIT", "TimestampParser", "parse_timezone"]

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
_CACHE_SIZE_MAX = 100_000
_DAY_STATE = "\nday "
"""Begins the keys in `states` that hold the last time of day and the number of days, in a file without dates."""
_MINUTE_US = 60 * SECOND_US
_HOUR_US = 60 * _MINUTE_US
_MINUTE = re.compile(r"(?:[01]?\d|2[0-3]):[0-5]\d", re.ASCII)
_SECOND = re.compile(r":([0-5]\d)(?:\.(\d{1,12}))?(Z|[+-]\d\d:?\d\d)?", re.ASCII)
"""Matches the most common format of what follows the minute: seconds, a fraction and a zone."""
_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - local times are added to it
_DstState = tuple[int, int, int]
"""A device's state on a daylight saving day: its last local time, its fold (1 in the repeated hour) and its last step.
"""


def parse_timezone(name: str) -> tzinfo:
    """Return the zone for an IANA name or an offset such as +01:00. Raise SettingsError if it is unknown."""
    from edgewater.system.zone_rules import load_zone

    if not name or name.upper() == "UTC":
        return UTC
    if name[0] in "+-":
        try:
            return timezone(timedelta(microseconds=parse_utc_offset(name)))
        except ValueError as error:
            raise SettingsError(f"timezone {quote_value(name)}: {error}; write it as +01:00 or Europe/Berlin") from None
    try:
        return load_zone(name)
    except RejectError as error:
        raise SettingsError(str(error)) from None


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
    return int(hours) * _HOUR_US + int(minutes) * _MINUTE_US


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


class TimestampParser:
    """Parses a file's timestamps in row order. `states` is saved in `FilePosition` so that reading can resume."""

    def __init__(self, plan: TimePlan, states: dict[str, _DstState] | None = None) -> None:
        self._plan = plan
        self._zone = parse_timezone(plan.zone)

        self._days = _ParseCache(lambda text: parse_date_us(text, plan.order))
        # A time is "aware" if its text has a UTC offset, and "naive" if it is in the plan's zone.
        self._naive_clocks = {iso: _ParseCache(functools.partial(_parse_naive_time, iso=iso)) for iso in (False, True)}
        self._aware_clocks = {iso: _ParseCache(functools.partial(_parse_aware_time, iso=iso)) for iso in (False, True)}
        self._minutes_of_day = _ParseCache(_parse_minute_of_day)
        self._dated_minutes = {
            separator: _ParseCache(functools.partial(self._parse_dated_minute, separator=separator))
            for separator in ("T", " ")
        }
        self._seconds = {aware: _ParseCache(functools.partial(_parse_seconds, aware=aware)) for aware in (False, True)}

        self._offsets_by_day: dict[int, int] = {}
        self._dst_days: set[int] = set()
        """The days seen so far on which the offset changes. They are not in `_offsets_by_day`."""
        self._offsets_by_minute: dict[int, tuple[int, int]] = {}
        self._has_fixed_offset = self._zone.utcoffset(None) is not None

        self.states = dict(states or {})
        self.gap_us = -1
        """How far the timestamps reach into an hour that daylight saving time skipped, or -1 if none does."""
        self.gap_text = ""
        self.winter_offset_hours = 0
        self.twice: set[int] = set()
        """The days on which the file contains the repeated hour twice."""
        self.steps_in_repeated_hour = Counter[str]()
        """For each series, its steps forward minus its steps back between two times of a repeated hour."""
        self.steps_around_repeated_hour = Counter[str]()
        """The same for its steps into and out of that hour, whose direction is certain."""
        self._opposite_series = frozenset(plan.opposite_series)

    # Timestamps as text

    def parse(self, columns: Sequence[Sequence[str]], keys: Sequence[str] | None = None) -> list[int | None]:
        """Return each row's timestamp, or None if it is invalid. `keys` has the device of each row."""
        return list(self.parse_compact(columns, keys))

    def parse_compact(self, columns: Sequence[Sequence[str]], keys: Sequence[str] | None) -> Sequence[int | None]:
        """Like `parse`, but the result may be an array('q'), which saves an object for each row."""
        if self._plan.unit:
            timestamps_us = self._parse_numbers(columns[0])
            is_local = self._plan.unit in LOCAL_UNITS and not self._plan.counted
            return self._local_to_utc(timestamps_us, keys) if is_local else timestamps_us
        if self._plan.interval_us:
            return [self._interval_start(day, number) for day, number in zip(*columns, strict=True)]
        if self._plan.parts == ("clock",):
            return self._parse_clocks(columns[0], keys)
        if len(columns) > 2 or self._plan.parts:
            columns = join_time_parts(self._plan.parts, columns)
        # A fast path raises ValueError at the first cell that does not fit its format.
        for fast_path in (self._by_minutes, self._parse_by_time_of_day):
            for aware in (False, True):
                try:
                    timestamps = fast_path(columns, aware=aware)
                except ValueError:
                    continue
                return timestamps if aware else self._local_to_utc(timestamps, keys)
        return self._parse_each_row(columns, keys)

    def _by_minutes(self, columns: Sequence[Sequence[str]], *, aware: bool) -> Sequence[int | None]:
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

    def _parse_clocks(self, cells: Sequence[str], keys: Sequence[str] | None) -> Sequence[int | None]:
        """Parse times of day without dates. A step back by more than 12 hours begins the next day of its series."""
        days = {key: state for key, state in self.states.items() if key.startswith(_DAY_STATE)}
        local: list[int | None] = []
        for row, cell in enumerate(cells):
            try:
                clock = self._naive_clocks[False][cell]
            except ValueError:
                local.append(None)
                continue
            key = _DAY_STATE + (keys[row] if keys else "")
            last_clock, day, _ = days.get(key, (0, 0, 0))
            if last_clock - clock > DAY_US // 2:
                day += 1
            days[key] = (clock, day, 0)
            local.append(self._plan.start_us + day * DAY_US + clock)
        timestamps = self._local_to_utc(local, keys)
        self.states.update(days)
        return timestamps

    def _interval_start(self, day: str, number: str) -> int | None:
        """Return the start of a numbered interval. A daylight saving day has 23 or 25 hours of intervals."""
        try:
            midnight = self._days[day]
            elapsed_us = (int(number) - self._plan.first_interval) * self._plan.interval_us
        except ValueError:
            return None
        next_midnight = midnight + DAY_US
        day_start_us = midnight - self._offset(midnight, fold=0)
        day_end_us = next_midnight - self._offset(next_midnight, fold=0)
        start_us = day_start_us + elapsed_us
        return start_us if day_start_us <= start_us < day_end_us else None

    def _parse_row(self, cells: Sequence[str]) -> ParsedTime:
        if len(cells) == 1:
            try:
                return parse_datetime(cells[0], self._plan.order)
            except ValueError:
                return ParsedTime(self._days[cells[0]], None)
        clock = parse_time_of_day(cells[1])
        return ParsedTime(self._days[cells[0]] + clock.us, clock.offset_us)

    def _parse_each_row(self, columns: Sequence[Sequence[str]], keys: Sequence[str] | None) -> list[int | None]:
        """Parse rows of any format, which may mix times with and without a UTC offset."""
        local_times: list[int | None] = [None] * len(columns[0])
        utc_by_row: dict[int, int] = {}
        for row, cells in enumerate(zip(*columns, strict=True)):
            try:
                us, offset_us = self._parse_row(cells)
            except ValueError:
                continue  # The row keeps None, and `explain_invalid()` gives the reason.
            if offset_us is None:
                local_times[row] = us
            else:
                utc_by_row[row] = us - offset_us
        timestamps = list(self._local_to_utc(local_times, keys))
        for row, utc_us in utc_by_row.items():
            timestamps[row] = utc_us
        return timestamps

    def explain_invalid(self, cells: Sequence[str]) -> str:
        """Return the reason why these cells of one row are not a valid timestamp."""
        if not any(cell.strip() for cell in cells):
            return "the time is missing"
        if self._plan.interval_us:
            return f"{quote_value(cells[1])} of {quote_value(cells[0])} is not an interval of a day"
        if self._plan.parts == ("clock",):
            return f"{quote_value(cells[0])} is not a time of day in {self._plan.zone}"
        if len(cells) > 2 or self._plan.parts:
            cells = [column[0] for column in join_time_parts(self._plan.parts, [[cell] for cell in cells])]
        if self._plan.unit:
            return f"time {quote_value(cells[0])} is not a number, or is outside the years 1 to 9999"
        try:
            us, _ = self._parse_row(cells)
        except ValueError as error:
            return f"time: {error}"
        return f"{_EPOCH + timedelta(microseconds=us)} does not exist in {self._plan.zone}: the clocks went forward"

    # Numeric timestamps

    def _parse_numbers(self, cells: Sequence[str]) -> list[int | None]:
        integers = cells.to_integers() if isinstance(cells, ArrowCells) else None
        if integers is None:
            return [self._parse_number(cell) for cell in cells]
        start_us = self._plan.start_us
        numerator, denominator = MICROSECONDS_PER_UNIT[self._plan.unit].as_integer_ratio()
        return [
            us if TIME_US_MIN <= (us := start_us + number * numerator // denominator) <= TIME_US_MAX else None
            for number in integers
        ]

    def _parse_number(self, cell: str) -> int | None:
        unit = self._plan.unit
        try:
            number = Decimal(cell.replace(",", "."))
            if unit == "days":
                elapsed_us = _spreadsheet_days_to_us(number)
            else:
                elapsed_us = int(number * MICROSECONDS_PER_UNIT[unit] // 1)
        except (InvalidOperation, ValueError, OverflowError):
            return None
        us = self._plan.start_us + elapsed_us
        return us if TIME_US_MIN <= us <= TIME_US_MAX else None

    # Local time and daylight saving time

    def _local_to_utc(self, local: Sequence[int | None], keys: Sequence[str] | None) -> Sequence[int | None]:
        """Convert local times in the plan's zone to UTC."""
        if self._has_fixed_offset:
            offset_us = self._offset(0, fold=0)
            if offset_us == 0:
                return local
            return [None if us is None else us - offset_us for us in local]
        timestamps: list[int | None] = []
        offsets_by_day = self._offsets_by_day
        for row, us in enumerate(local):
            if us is None:
                timestamps.append(None)
                continue
            day = us // DAY_US
            if day in offsets_by_day or not self._is_dst_day(day):
                timestamps.append(us - offsets_by_day[day])
            else:
                timestamps.append(self._to_utc_on_dst_day(us, keys[row] if keys else ""))
        if self.states:
            self._forget_finished_series(local, keys)
        return timestamps

    def _forget_finished_series(self, local: Sequence[int | None], keys: Sequence[str] | None) -> None:
        """Drop the state of each series that has left the daylight saving day."""
        last_times = dict(zip(keys or [""] * len(local), local, strict=True))
        for key, us in last_times.items():
            if us is not None and us // DAY_US in self._offsets_by_day:
                self.states.pop(key, None)

    def _is_dst_day(self, day: int) -> bool:
        """Return True if the UTC offset changes during a day. Otherwise put the offset into `_offsets_by_day`."""
        if day in self._dst_days:
            return True
        midnight = day * DAY_US
        times = (midnight, midnight + DAY_US // 2, midnight + DAY_US - 1)
        offsets = {self._offset(us, fold) for us in times for fold in (0, 1)}
        if len(offsets) > 1:
            self._dst_days.add(day)
            return True
        self._offsets_by_day[day] = offsets.pop()
        return False

    def _both_offsets(self, us: int) -> tuple[int, int]:
        """Return the UTC offsets for fold 0 and fold 1. They differ only in a skipped or repeated hour.

        Offsets change at whole minutes, so they are cached by minute.
        """
        minute = us // _MINUTE_US
        offsets = self._offsets_by_minute.get(minute)
        if offsets is None:
            if len(self._offsets_by_minute) >= _CACHE_SIZE_MAX:
                self._offsets_by_minute.clear()
            offsets = self._offsets_by_minute[minute] = (self._offset(us, 0), self._offset(us, 1))
        return offsets

    def _offset(self, us: int, fold: int) -> int:
        wall = (_EPOCH + timedelta(microseconds=us)).replace(tzinfo=self._zone, fold=fold)
        offset = wall.utcoffset()
        assert offset is not None, "a zone has one"
        return offset // timedelta(microseconds=1)

    def _to_utc_on_dst_day(self, us: int, key: str) -> int | None:
        """Convert a local time of the device `key`. Return None for a time in the skipped hour."""
        offset_before, offset_after = self._both_offsets(us)
        if offset_before < offset_after:
            self._note_gap(us, offset_before)
            return None
        last_us, last_fold, last_step_us = self.states.get(key, (0, 0, 0))
        is_in_repeated_hour = offset_before > offset_after
        if last_us // DAY_US == us // DAY_US:
            self._count_step(key, last_us, us)

        fold = self._resolve_fold(key, us, last_us, last_fold, last_step_us) if is_in_repeated_hour else 0
        step_us = abs(us - last_us) or last_step_us
        self.states[key] = (us, fold, step_us)
        return us - (offset_after if fold else offset_before)

    def _is_repeated(self, us: int) -> bool:
        offset_before, offset_after = self._both_offsets(us)
        return offset_before > offset_after

    def _count_step(self, key: str, last_us: int, us: int) -> None:
        direction = (us > last_us) - (us < last_us)
        was_repeated, is_repeated = self._is_repeated(last_us), self._is_repeated(us)
        if was_repeated and is_repeated:
            self.steps_in_repeated_hour[key] += direction
        elif was_repeated or is_repeated:
            self.steps_around_repeated_hour[key] += direction

    def _resolve_fold(self, key: str, us: int, last_us: int, last_fold: int, last_step_us: int) -> int:
        """Return 1 if a time in the repeated hour belongs to its second occurrence, otherwise 0."""
        day = us // DAY_US
        descending = self._plan.descending != (key in self._opposite_series)
        was_in_repeated_hour = self._is_repeated(last_us) and last_us // DAY_US == day
        if not was_in_repeated_hour:
            # A file that runs backwards meets the second occurrence first, if it has both.
            return int(descending and day in self._plan.twice)
        # Hourly rows repeat the same time, while more frequent rows step back.
        steps_back = us > last_us if descending else us < last_us
        repeats_hour = us == last_us and last_step_us >= _HOUR_US
        if steps_back or repeats_hour:
            self.twice.add(day)
            return 0 if descending else 1
        return last_fold

    def _note_gap(self, us: int, winter_offset_us: int) -> None:
        # Walk back to the start of the skipped hour.
        gap_start_us = us
        while self._offset(gap_start_us - _MINUTE_US, fold=0) < self._offset(gap_start_us - _MINUTE_US, fold=1):
            gap_start_us -= _MINUTE_US
        if us - gap_start_us > self.gap_us:
            self.gap_us = us - gap_start_us
            self.gap_text = str(_EPOCH + timedelta(microseconds=us))
            self.winter_offset_hours = winter_offset_us // _HOUR_US


def _spreadsheet_days_to_us(days: Decimal) -> int:
    """Convert a spreadsheet's serial days to microseconds, rounded to seconds or else to milliseconds."""
    seconds = days * 86_400
    decimals = max(0, -int(days.as_tuple().exponent))
    # If a whole second is within half a unit of the last decimal, the difference is only a rounding error.
    if abs(seconds - round(seconds)) * 10**decimals <= 86_400 // 2:
        return round(seconds) * SECOND_US
    return round(seconds * 1000) * 1000
