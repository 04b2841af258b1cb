"""Recognize a date and a time of day that are written as plain digits in two columns, such as 240313 and 1830."""

from __future__ import annotations

import itertools
import re
from collections.abc import Sequence

from edgewater.file_formats.reading.cell_kinds import is_time_name
from edgewater.file_formats.reading.time_components import split_short_date
from edgewater.text.date_formats import parse_date_us

from .column_profile import DATE_ORDERS
from .columns import IDENTIFIER_COLUMN_NAMES, ClassifiedColumn, FileColumns

_HHMM = re.compile(r"([01]\d|2[0-3])[0-5]\d|2400")
_HHMMSS = re.compile(r"([01]\d|2[0-3])[0-5]\d[0-5]\d|240000")
_PATTERN_NAME = re.compile(r"yymm|ddmmyy|mmddyy|hhmm", re.IGNORECASE)
_DATE_NAME = re.compile(r"date(?!.?time)|datum|fecha|yymm|ddmmyy|mmddyy|^(day|jour|month|monat)$", re.IGNORECASE)
_YEAR_MONTH = re.compile(r"(1[89]|20)\d\d(0[1-9]|1[0-2])")


def is_named_as_time(column: ClassifiedColumn) -> bool:
    """Return True for a name such as DATE, UTC_TIME or HHMM."""
    return is_time_name(column.name) or _PATTERN_NAME.search(column.name) is not None


def is_named_as_date(column: ClassifiedColumn) -> bool:
    """Return True for a name such as DATE or YYMMDD, but not for TIME."""
    return _DATE_NAME.search(column.name) is not None


def name_lone_date(columns: FileColumns, column: ClassifiedColumn) -> tuple[str, ...]:
    """Return `TimePlan.parts` if this column alone has dates such as 240313 or months such as 202403."""
    options = columns.options
    if options.start or options.time_unit or not (options.date_order or is_named_as_date(column)):
        return ()
    dates = [date.replace("/", "") for date in short_dates(columns, column)]
    if dates and not options.date_order and "dd" not in column.name.lower() and all(map(_YEAR_MONTH.fullmatch, dates)):
        columns.notes.append(f"{dates[0]} is taken as a year and a month (--date-order makes it a day)")
        return ("year_month",)
    return ("short_date",) if short_date_orders(columns, column) else ()


def short_dates(columns: FileColumns, column: ClassifiedColumn) -> list[str]:
    """Return the distinct numbers of a column as dates such as 24/03/13, or nothing if they lack the six digits."""
    if not column.is_numeric or not all(re.fullmatch(r"\d{5,6}", cell) for cell in column.number_examples):
        return []
    cells = {*columns.numbers(column), *filter(str.isdecimal, map(str.strip, column.survey.distinct))}
    # Five digits alone are more likely to be the serial days of a spreadsheet.
    return sorted(map(split_short_date, cells)) if any(len(cell) == 6 for cell in cells) else []


def short_date_orders(columns: FileColumns, column: ClassifiedColumn) -> list[str]:
    """Return the date orders in which the column's numbers are all dates of six digits, with ymd first."""
    dates = short_dates(columns, column)
    orders = sorted(DATE_ORDERS, key=lambda order: order != "ymd")
    return [order for order in orders if dates and all(_is_date(date, order) for date in dates)]


def _is_date(text: str, order: str) -> bool:
    try:
        parse_date_us(text, order)
    except ValueError:
        return False
    return True


def is_compact_clock(columns: FileColumns, column: ClassifiedColumn) -> bool:
    """Return True if the numbers are valid as HHMM or HHMMSS, and mostly run in one direction as a clock does."""
    cells = columns.numbers(column) if column.is_numeric else []
    wholes = [re.split("[.,]", cell)[0] for cell in cells]
    digits = max(map(len, wholes), default=0)
    pattern, size = (_HHMMSS, 6) if digits > 4 else (_HHMM, 4)
    if digits < 3 or (size == 4 and wholes != cells) or not all(pattern.fullmatch(cell.zfill(size)) for cell in wholes):
        return False
    rises = [int(after) > int(before) for before, after in itertools.pairwise(wholes) if after != before]
    return is_named_as_time(column) or max(sum(rises), rises.count(False)) >= 0.75 * len(rises) > 0


def find_compact_pairs(columns: FileColumns, dates: Sequence[ClassifiedColumn]) -> list[list[ClassifiedColumn]]:
    """Return each of these dates with the time of day next to it, or else with one that is named as such."""
    pairs = []
    for date in dates:
        if IDENTIFIER_COLUMN_NAMES.search(date.name) and not is_named_as_time(date):
            continue
        beside = [*columns.all[date.index + 1 :][:1], *columns.all[: date.index][-1:]]
        named = [column for column in columns.all if is_named_as_time(column) and is_named_as_time(date)]
        clocks = (
            column
            for column in sorted([*beside, *named], key=lambda column: column not in named)
            if column is not date and (column.is_kind("clock") or is_compact_clock(columns, column))
        )
        if (clock := next(clocks, None)) is not None:
            pairs.append([date, clock])
    # A time of day such as 101112 is also a valid date.
    return [pair for at, pair in enumerate(pairs) if not any(pair[0] is earlier[1] for earlier in pairs[:at])]
