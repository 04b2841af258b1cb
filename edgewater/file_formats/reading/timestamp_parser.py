"""Parse a file's timestamps into microseconds since 1970 UTC, according to its plan.

Dates repeat across rows and times of day repeat across days, so each distinct text is parsed once and cached. If the
timestamps have seconds, the minute and the seconds are cached separately, which needs far fewer entries.

When daylight saving time ends, an hour occurs twice. The second occurrence starts where a device's timestamps step
back. When it starts, an hour is skipped, and timestamps in that hour are invalid (see `TimestampParser.gap_us`).
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal, InvalidOperation

from edgewater.errors import RejectError, SettingsError, quote_value
from edgewater.file_formats.plan import TimePlan
from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from edgewater.system.time_zones import resolve_timezone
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
_HOUR_US = 3_600_000_000
_MINUTE = re.compile(r"(?:[01]?\d|2[0-3]):[0-5]\d", re.ASCII)
_SECOND = re.compile(r":([0-5]\d)(?:\.(\d{1,12}))?(Z|[+-]\d\d:?\d\d)?", re.ASCII)
"""Matches the most common format of what follows the minute: seconds, a fraction and a zone."""
_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - local times are added to it
_DstState = tuple[int, int, int]
"""A device's state on a daylight saving day: its last local time, its fold (1 in the repeated hour) and its last step.
"""


def parse_timezone(name: str) -> tzinfo:
    """Return the zone for an IANA name or an offset such as +01:00. Raise SettingsError if it is unknown."""
    import zoneinfo

    if not name or name.upper() == "UTC":
        return UTC
    if name[0] in "+-":
        try:
            return timezone(timedelta(microseconds=parse_utc_offset(name)))
        except ValueError as error:
            raise SettingsError(f"timezone {quote_value(name)}: {error}; write it as +01:00 or Europe/Berlin") from None
    try:
        return zoneinfo.ZoneInfo(resolve_timezone(name))
    except RejectError as error:
        raise SettingsError(str(error)) from None


class _ParseCache(dict[str, int]):
    """A cache of parsed texts. Looking up an unparsable text raises ValueError."""

    def __init__(self, read: Callable[[str], int]) -> None:
        self._read = read

    def __missing__(self, text: str) -> int:
        if len(self) >= _CACHE_SIZE_MAX:
            self.clear()
        value = self[text] = self._read(text)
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
    match = _SECOND.fullmatch(text)
    if match is None or (match[3] is not None) != aware:
        raise ValueError("it is spelled otherwise")
    offset_us = parse_utc_offset(match[3]) if aware else 0
    return int(match[1]) * SECOND_US + int((match[2] or "0")[:6].ljust(6, "0")) - offset_us


def _first_two(cells: Sequence[str]) -> list[str]:
    """Return the first two cells, or empty strings in place of those that are missing."""
    return [*(cells.head(2) if isinstance(cells, ArrowCells) else cells[:2]), "", ""][:2]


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
        self._clocks = {
            (aware, iso): _ParseCache(functools.partial(_parse_aware_time if aware else _parse_naive_time, iso=iso))
            for aware in (False, True)
            for iso in (False, True)
        }
        self._minutes = {mark: _ParseCache(functools.partial(self._parse_minute, mark=mark)) for mark in ("T", " ", "")}
        self._seconds = {aware: _ParseCache(functools.partial(_parse_seconds, aware=aware)) for aware in (False, True)}
        self._offsets: dict[int, int | None] = {}
        self._by_minute: dict[int, tuple[int, int]] = {}
        fixed = self._zone.utcoffset(None)
        self._fixed_us = None if fixed is None else fixed // timedelta(microseconds=1)
        self.states = dict(states or {})
        self.gap_us = -1
        """How far the timestamps reach into an hour that daylight saving time skipped, or -1 if none does."""
        self.gap_text = ""
        self.winter_offset_hours = 0
        self.twice: set[int] = set()
        """The days on which the file contains the repeated hour twice."""

    # Timestamps as text

    def parse(self, columns: Sequence[Sequence[str]], keys: Sequence[str] | None = None) -> list[int | None]:
        """Return each row's timestamp, or None if it is invalid. `keys` has the device of each row."""
        return list(self.parse_compact(columns, keys))

    def parse_compact(self, columns: Sequence[Sequence[str]], keys: Sequence[str] | None) -> Sequence[int | None]:
        """Like `parse`, but the result may be an array('q'), which saves an object for each row."""
        if self._plan.unit:
            local = self._parse_numbers(columns[0])
            if self._plan.unit not in LOCAL_UNITS or self._plan.counted:
                return local
            return self._local_to_utc(local, keys)
        if self._plan.interval_us:
            return [self._interval_start(day, number) for day, number in zip(*columns, strict=True)]
        if self._plan.parts == ("clock",):
            return self._parse_clocks(columns[0], keys)
        if len(columns) > 2 or self._plan.parts:
            columns = join_time_parts(self._plan.parts, columns)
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
        cut = first.find(":") + 3 - len(first)
        if len(cells) < 2 or second[:cut] != first[:cut]:
            raise ValueError("each row has a minute of its own")
        minutes = self._minutes["" if len(columns) == 2 else "T" if "T" in first else " "]
        seconds = self._seconds[aware]
        if isinstance(cells, ArrowCells) and isinstance(columns[0], ArrowCells):
            terms = [(self._days, columns[0])] if len(columns) == 2 else []
            return ArrowCells.sum_lookups(*terms, *zip((minutes, seconds), cells.cut(cut), strict=True))
        if len(columns) == 1:
            return [minutes[cell[:cut]] + seconds[cell[cut:]] for cell in cells]
        days = self._days
        return [days[day] + minutes[cell[:cut]] + seconds[cell[cut:]] for day, cell in zip(*columns, strict=True)]

    def _parse_minute(self, text: str, mark: str) -> int:
        """Parse 2024-03-13 08:00 with the separator `mark`, or just 08:00 if `mark` is empty."""
        if mark:
            day, _, clock = text.partition(mark)
            return self._minutes[""][clock] + self._days[day]
        if _MINUTE.fullmatch(text) is None:
            raise ValueError("it is spelled otherwise")
        return (int(text[:-3]) * 60 + int(text[-2:])) * 60 * SECOND_US

    def _parse_by_time_of_day(self, columns: Sequence[Sequence[str]], *, aware: bool) -> Sequence[int | None]:
        days, clocks = self._days, self._clocks[aware, False]
        if len(columns) == 2:
            return _add_lookups(days, columns[0], clocks, columns[1])
        cells = columns[0]
        first, _ = _first_two(cells)
        mark = "T" if "T" in first else " "
        if mark not in first.strip():
            if aware:
                raise ValueError("dates have no zone")
            return [days[cell] for cell in cells]
        clocks = self._clocks[aware, mark == "T"]
        if isinstance(cells, ArrowCells) and (parts := cells.partition(mark)):
            return _add_lookups(days, parts[0], clocks, parts[1])
        return [days[day] + clocks[clock] for cell in cells for day, _, clock in (cell.partition(mark),)]

    def _parse_clocks(self, cells: Sequence[str], keys: Sequence[str] | None) -> Sequence[int | None]:
        """Parse times of day without dates. A step back by more than 12 hours begins the next day of its series."""
        days = {key: state for key, state in self.states.items() if key.startswith(_DAY_STATE)}
        local: list[int | None] = []
        for row, cell in enumerate(cells):
            try:
                clock = self._clocks[False, False][cell]
            except ValueError:
                local.append(None)
                continue
            key = _DAY_STATE + (keys[row] if keys else "")
            last, day, _ = days.get(key, (0, 0, 0))
            day += last - clock > DAY_US // 2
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
        begin, end = (us - self._offset(us, 0) for us in (midnight, midnight + DAY_US))
        return begin + elapsed_us if 0 <= elapsed_us < end - begin else None

    def _parse_row(self, cells: Sequence[str]) -> ParsedTime:
        if len(cells) == 1:
            try:
                return parse_datetime(cells[0], self._plan.order)
            except ValueError:
                return ParsedTime(self._days[cells[0]], None)
        clock = parse_time_of_day(cells[1])
        return ParsedTime(self._days[cells[0]] + clock.us, clock.offset_us)

    def _parse_each_row(self, columns: Sequence[Sequence[str]], keys: Sequence[str] | None) -> list[int | None]:
        aware: list[int | None] = []
        naive: list[int | None] = []
        for cells in zip(*columns, strict=True):
            try:
                us, offset_us = self._parse_row(cells)
            except ValueError:
                us, offset_us = None, None
            aware.append(None if us is None or offset_us is None else us - offset_us)
            naive.append(us if offset_us is None else None)
        converted = self._local_to_utc(naive, keys)
        return [converted_us if us is None else us for us, converted_us in zip(aware, converted, strict=True)]

    def explain_invalid(self, cells: Sequence[str]) -> str:
        """Return the reason why these cells of one row are not a valid timestamp."""
        if not any(cell.strip() for cell in cells):
            return "the time is missing"
        if self._plan.interval_us:
            return f"{quote_value(cells[1])} of {quote_value(cells[0])} is no interval of a day"
        if self._plan.parts == ("clock",):
            return f"{quote_value(cells[0])} is no time of day in {self._plan.zone}"
        if len(cells) > 2 or self._plan.parts:
            cells = [column[0] for column in join_time_parts(self._plan.parts, [[cell] for cell in cells])]
        try:
            if self._plan.unit:
                return f"time {quote_value(cells[0])} is no number, or outside the years 1 to 9999"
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
            if unit != "days":
                us = self._plan.start_us + int(Decimal(cell.replace(",", ".")) * MICROSECONDS_PER_UNIT[unit] // 1)
            else:
                us = self._plan.start_us + _spreadsheet_days_to_us(Decimal(cell.replace(",", ".")))
        except (InvalidOperation, ValueError, OverflowError):
            return None
        return us if TIME_US_MIN <= us <= TIME_US_MAX else None

    # Local time and daylight saving time

    def _local_to_utc(self, local: Sequence[int | None], keys: Sequence[str] | None) -> Sequence[int | None]:
        """Convert local times in the plan's zone to UTC."""
        fixed = self._fixed_us
        if fixed == 0:
            return local
        if fixed is not None:
            return [None if us is None else us - fixed for us in local]
        timestamps: list[int | None] = []
        offsets = self._offsets
        for row, us in enumerate(local):
            if us is None:
                timestamps.append(None)
                continue
            day = us // DAY_US
            offset = offsets[day] if day in offsets else self._offset_of_day(day)
            if offset is not None:
                timestamps.append(us - offset)
            else:
                timestamps.append(self._to_utc_on_dst_day(us, "" if keys is None else keys[row]))
        if local and local[-1] is not None and offsets[local[-1] // DAY_US] is not None:
            self.states.clear()
        return timestamps

    def _offset_of_day(self, day: int) -> int | None:
        """Return the UTC offset of a day, or None if it changes during that day."""
        times = (day * DAY_US, day * DAY_US + DAY_US // 2, (day + 1) * DAY_US - 1)
        offsets = {self._offset(us, fold) for us in times for fold in (0, 1)}
        self._offsets[day] = offset = offsets.pop() if len(offsets) == 1 else None
        return offset

    def _both_offsets(self, us: int) -> tuple[int, int]:
        """Return the UTC offsets for fold 0 and fold 1. They differ only in a skipped or repeated hour.

        Offsets change at whole minutes, so they are cached by minute.
        """
        minute = us // 60_000_000
        offsets = self._by_minute.get(minute)
        if offsets is None:
            if len(self._by_minute) >= _CACHE_SIZE_MAX:
                self._by_minute.clear()
            offsets = self._by_minute[minute] = (self._offset(us, 0), self._offset(us, 1))
        return offsets

    def _offset(self, us: int, fold: int) -> int:
        wall = (_EPOCH + timedelta(microseconds=us)).replace(tzinfo=self._zone, fold=fold)
        offset = wall.utcoffset()
        assert offset is not None, "a zone has one"
        return offset // timedelta(microseconds=1)

    def _to_utc_on_dst_day(self, us: int, key: str) -> int | None:
        first, second = self._both_offsets(us)
        last, fold, step = self.states.get(key, (0, 0, 0))
        if first < second:
            self._note_gap(us, first)
            return None
        fold = 0 if first == second else self._resolve_fold(us, last, fold, step)
        self.states[key] = (us, fold, abs(us - last) or step)
        return us - (second if fold else first)

    def _resolve_fold(self, us: int, last: int, fold: int, step: int) -> int:
        """Return 1 if a time in the repeated hour belongs to its second occurrence, otherwise 0."""
        day = us // DAY_US
        before, after = self._both_offsets(last)
        inside = before > after and last // DAY_US == day
        forward = -1 if self._plan.descending else 1
        if not inside:
            return int(self._plan.descending and day in self._plan.twice)
        # Hourly rows repeat the same time, while more frequent rows step back.
        if (us - last) * forward < 0 or (us == last and step >= _HOUR_US):
            self.twice.add(day)
            return 0 if self._plan.descending else 1
        return fold

    def _note_gap(self, us: int, first: int) -> None:
        # Walk back to the start of the skipped hour.
        begin = us
        while self._offset(begin - 60_000_000, 0) < self._offset(begin - 60_000_000, 1):
            begin -= 60_000_000
        if us - begin > self.gap_us:
            self.gap_us = us - begin
            self.gap_text = str(_EPOCH + timedelta(microseconds=us))
            self.winter_offset_hours = first // _HOUR_US


def _spreadsheet_days_to_us(days: Decimal) -> int:
    """Convert a spreadsheet's serial days to microseconds, rounding to a whole second if the fraction's precision
    allows.
    """
    seconds = days * 86_400
    digits = max(0, -int(days.as_tuple().exponent))
    if abs(seconds - round(seconds)) * 10**digits <= 43_200:
        return round(seconds) * 1_000_000
    return round(seconds * 1000) * 1000
