"""Parse a file's timestamps into microseconds since 1970 UTC, according to its plan.

`text_times.py` or `numeric_times.py` parses the cells, and `local_times.py` applies the zone.
"""

from __future__ import annotations

from collections.abc import Sequence

from edgewater.errors import quote_value
from edgewater.file_formats.plan import TimePlan
from edgewater.system.repeated_hour import SeriesState
from edgewater.system.zone_offsets import describe_skipped_time
from edgewater.text.date_formats import DAY_US

from .local_times import LocalTimes
from .numeric_times import LOCAL_UNITS, parse_numeric_times
from .text_times import TextTimeParser
from .time_components import join_time_parts

_DAY_STATE = "\nday "
"""Begins the keys in `states` that hold the last time of day and the number of days, in a file without dates."""


class TimestampParser:
    """Parses a file's timestamps in row order. `states` is saved in `FilePosition` so that reading can resume."""

    def __init__(self, plan: TimePlan, states: dict[str, SeriesState] | None = None) -> None:
        self._plan = plan
        self._texts = TextTimeParser(plan.order)
        self.local_times = LocalTimes(plan.zone, plan.series_order)
        self.states = self.local_times.repeated_hour.states
        self.states.update(states or {})

    def parse(self, columns: Sequence[Sequence[str]], keys: Sequence[str] | None = None) -> list[int | None]:
        """Return each row's timestamp, or None if it is invalid. `keys` has the device of each row."""
        return list(self.parse_compact(columns, keys))

    def parse_compact(self, columns: Sequence[Sequence[str]], keys: Sequence[str] | None) -> Sequence[int | None]:
        """Like `parse`, but the result may be an array('q'), which saves an object for each row."""
        if self._plan.unit:
            timestamps_us = parse_numeric_times(columns[0], self._plan.unit, self._plan.start_us)
            is_local = self._plan.unit in LOCAL_UNITS and not self._plan.counted
            return self.local_times.to_utc(timestamps_us, keys) if is_local else timestamps_us
        if self._plan.interval_us:
            return [self._interval_start(day, number) for day, number in zip(*columns, strict=True)]
        if self._plan.parts == ("clock",):
            return self._parse_clocks(columns[0], keys)
        if len(columns) > 2 or self._plan.parts:
            columns = join_time_parts(self._plan.parts, columns)

        uniform = self._texts.parse_uniform(columns)
        if uniform is None:
            return self._parse_each_row(columns, keys)
        return uniform.times_us if uniform.is_utc else self.local_times.to_utc(uniform.times_us, keys)

    def _parse_clocks(self, cells: Sequence[str], keys: Sequence[str] | None) -> Sequence[int | None]:
        """Parse times of day without dates. A step back by more than 12 hours begins the next day of its series."""
        days = {key: state for key, state in self.states.items() if key.startswith(_DAY_STATE)}
        local: list[int | None] = []
        for row, cell in enumerate(cells):
            try:
                clock = self._texts.parse_clock(cell)
            except ValueError:
                local.append(None)
                continue
            key = _DAY_STATE + (keys[row] if keys else "")
            last_clock, day, _ = days.get(key, (0, 0, 0))
            if last_clock - clock > DAY_US // 2:
                day += 1
            days[key] = (clock, day, 0)
            local.append(self._plan.start_us + day * DAY_US + clock)
        timestamps = self.local_times.to_utc(local, keys)
        self.states.update(days)
        return timestamps

    def _interval_start(self, day: str, number: str) -> int | None:
        """Return the start of a numbered interval. A daylight saving day has 23 or 25 hours of intervals."""
        try:
            midnight = self._texts.parse_date(day)
            elapsed_us = (int(number) - self._plan.first_interval) * self._plan.interval_us
        except ValueError:
            return None
        next_midnight = midnight + DAY_US
        day_start_us = midnight - self.local_times.offsets.compute(midnight, fold=0)
        day_end_us = next_midnight - self.local_times.offsets.compute(next_midnight, fold=0)
        start_us = day_start_us + elapsed_us
        return start_us if day_start_us <= start_us < day_end_us else None

    def _parse_each_row(self, columns: Sequence[Sequence[str]], keys: Sequence[str] | None) -> list[int | None]:
        """Parse rows of any format, which may mix times with and without a UTC offset."""
        local_times: list[int | None] = [None] * len(columns[0])
        utc_by_row: dict[int, int] = {}
        for row, cells in enumerate(zip(*columns, strict=True)):
            try:
                us, offset_us = self._texts.parse_row(cells)
            except ValueError:
                continue  # The row keeps None, and `explain_invalid()` gives the reason.
            if offset_us is None:
                local_times[row] = us
            else:
                utc_by_row[row] = us - offset_us
        timestamps = list(self.local_times.to_utc(local_times, keys))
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
            us, _ = self._texts.parse_row(cells)
        except ValueError as error:
            return f"time: {error}"
        return describe_skipped_time(us, self._plan.zone)
