"""Detect timestamps that consist of a date and an interval number, such as 1 to 48 for half hours, as meters write
them.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import NamedTuple

from edgewater.errors import SettingsError, quote_value
from edgewater.text.date_formats import DAY_US
from edgewater.text.plurals import count_of

from .ambiguity import Answer
from .columns import IDENTIFIER_COLUMN_NAMES, AmbiguousFileError, ClassifiedColumn, FileColumns
from .numeric_timestamps import spells_dates

_INTERVALS_PER_DAY = (24, 48, 96, 144, 288, 1440)
"""The usual numbers of intervals in a day. A daylight saving change adds or removes an hour's worth."""
_INTERVAL_NAME = re.compile(
    r"period|interval|slot|block|half|quarter|viertel|hour|stunde|heure|hora|\buur|godz|hodin|tranche|zeit|time|"
    r"\b(hh|he|hr|sp|ptu?|mtu|isp|qh)\b",
    re.IGNORECASE,
)
_HOUR_NAME = re.compile(r"hour|stunde|heure|hora|\buur|godz|hodin|\b(he|hr)\b", re.IGNORECASE)
_HOUR_FRACTION_NAME = re.compile(r"half|quarter|viertel|halb|demi|media", re.IGNORECASE)


class DayInterval(NamedTuple):
    """The column that numbers the intervals (if any), the length of an interval, and the first number of a day."""

    column: ClassifiedColumn | None = None
    us: int = 0
    first: int = 1


NO_INTERVAL = DayInterval()


def detect_day_interval(columns: FileColumns, chosen: Sequence[ClassifiedColumn]) -> DayInterval:
    """Return the intervals into which another column divides the dates in `chosen`, or NO_INTERVAL.

    Raises:
        AmbiguousFileError: The column's numbers could mean something else.
    """
    minutes = columns.options.interval
    if minutes and not (re.fullmatch(r"\d{1,4}", minutes) and 0 < int(minutes) <= 1440):
        raise SettingsError(f"--interval is {quote_value(minutes)}; give minutes, as 30")

    time_option_count = len(columns.options.time)
    if len(chosen) > 2 or (time_option_count == 1 and not minutes) or not _has_repeated_dates(columns, chosen[0]):
        return NO_INTERVAL

    for column in chosen[1:] or [other for other in columns.all if other is not chosen[0]]:
        numbers = _consecutive_numbers(columns, column)
        named = _INTERVAL_NAME.search(column.name) is not None
        if not numbers:
            continue
        could_fill_day = len(numbers) >= _INTERVALS_PER_DAY[0] - 1 and not IDENTIFIER_COLUMN_NAMES.search(column.name)
        if not (minutes or named or could_fill_day):
            continue
        if minutes:
            return DayInterval(column, int(minutes) * 60_000_000, min(numbers))

        interval = _interval_from_count(column, numbers)
        is_hour = _HOUR_NAME.search(column.name) is not None and not _HOUR_FRACTION_NAME.search(column.name)
        # HH is the hour at weather stations, and the half hour at meters.
        is_hour |= column.name.strip().lower() == "hh" and len(numbers) <= 25
        if is_hour and (min(numbers) == 0 or max(numbers) < 24):
            return NO_INTERVAL  # These are ordinary hours of the day.

        if interval.us and not is_hour and (time_option_count or named):
            length = interval.us // 60_000_000
            columns.notes.append(
                f"{quote_value(column.name)} numbers the intervals of a day, {count_of(length, 'minute')} each"
            )
            return interval
        if time_option_count:
            return NO_INTERVAL
        raise _interval_ambiguity(columns, chosen[0], interval, is_hour=is_hour)

    # Numbers other than 20240313 count seconds or the like, and so include the time of day.
    if len(chosen) == 1 and all(re.fullmatch(r"\d{8}", cell) for cell in chosen[0].number_examples):
        columns.notes.append(f"{quote_value(chosen[0].name)} has no time of day: all rows of a day are at its midnight")
    return NO_INTERVAL


def _has_repeated_dates(columns: FileColumns, column: ClassifiedColumn) -> bool:
    """Return True if the column has dates without a time of day, and they repeat over several rows."""
    cells = columns.cells(column)
    if column.is_numeric:
        if not spells_dates(columns.numbers(column)):
            return False
    elif not column.is_kind("day"):
        midnight = re.compile(r".*[ T]0?0[:.]00([:.]00([.,]0+)?)?")
        if not column.is_kind("moment") or not all(map(midnight.fullmatch, cells)):
            return False
    return 2 * len(set(cells)) <= len(cells)


def _consecutive_numbers(columns: FileColumns, column: ClassifiedColumn) -> set[int]:
    """Return the column's distinct values if they are three or more consecutive integers, otherwise an empty set."""
    cells = columns.cells(column)
    texts = {*cells, *(cell.strip() for cell in column.survey.distinct)} - {""}
    if not all(re.fullmatch(r"\d{1,4}", text) for text in texts):
        return set()
    numbers = set(map(int, texts))
    return numbers if len(numbers) > 2 and numbers == set(range(min(numbers), max(numbers) + 1)) else set()


def _interval_from_count(column: ClassifiedColumn, numbers: set[int]) -> DayInterval:
    """Derive the interval's length from the number of intervals in a day. The length is 0 if the count is unusual."""
    count = next((count for count in _INTERVALS_PER_DAY if abs(len(numbers) - count) <= count // 24), 0)
    return DayInterval(column, DAY_US // count if count and min(numbers) <= 1 else 0, min(numbers))


def _interval_ambiguity(
    columns: FileColumns, day: ClassifiedColumn, interval: DayInterval, *, is_hour: bool
) -> AmbiguousFileError:
    assert interval.column is not None, "the caller detected an interval column"
    name = interval.column.name
    minutes = interval.us // 60_000_000

    start = f"{name} {interval.first} begins at 00:00"
    if minutes:
        meaning = f"{start}, each has {count_of(minutes, 'minute')}"
        as_interval = Answer(option=f"--interval {minutes}", field="interval", value=str(minutes), meaning=meaning)
    else:
        meaning = f"{start}, each has MINUTES minutes"
        as_interval = Answer(option="--interval MINUTES", field="interval", meaning=meaning)

    date_option = f"--time {shlex.quote(day.name)}"
    if is_hour:
        other = Answer(
            option=f"{date_option} --time {shlex.quote(name)}",
            field="time",
            value=f"{day.name}\n{name}",
            meaning=f"{name} 1 is 01:00, and 24 is the following midnight",
        )
    else:
        other = Answer(option=date_option, field="time", value=day.name, meaning=f"{name} says nothing about the time")

    subject = f"column {quote_value(name)} numbers the rows of a day: what does it mean?"
    return AmbiguousFileError(subject, [as_interval, other], columns.survey)
