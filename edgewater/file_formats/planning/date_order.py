"""Decide whether a date such as 03/04/2024 is day first or month first, from all dates and the spacing of the rows."""

from __future__ import annotations

import re
from collections.abc import Sequence

from edgewater.errors import SettingsError, quote_value
from edgewater.file_formats.plan import TimePlan
from edgewater.file_formats.reading.timestamp_parser import TimestampParser
from edgewater.text.date_formats import DAY_US, parse_date_us

from .ambiguity import Answer
from .column_profile import AMBIGUOUS_DATE, DATE_ORDERS
from .columns import AmbiguousFileError, ClassifiedColumn, FileColumns
from .compact_times import short_date_orders, short_dates
from .day_intervals import NO_INTERVAL, DayInterval
from .plan_description import format_date_in_words

_PATTERN = re.compile("[-/.]".join([r"(d+|m+|y+|t+|j+|a+|g+)"] * 3))
_WORD_PATTERN = re.compile(r"(?<![a-z])(dd?|mm?|yy|yyyy)[_ ]?(dd?|mm?)[_ ]?(dd?|yy|yyyy)(?![a-z])")
"""Matches M_D_YYYY and DDMMYYYY. It is stricter, because underscores and spaces also separate ordinary words."""


def detect_date_order(
    file_columns: FileColumns,
    columns: Sequence[ClassifiedColumn],
    interval: DayInterval = NO_INTERVAL,
    parts: tuple[str, ...] = (),
) -> str:
    """Return dmy, mdy or ymd for these columns, or "" if it makes no difference and no order was given.

    `columns` together form the timestamp, and the first of them holds the date. The first of these that settles the
    order wins: `--date-order`, a pattern in the header, dots as separators, another date column, the rows' spacing.

    Raises:
        AmbiguousFileError: Several orders fit.
        SettingsError: `--date-order` is invalid.
    """
    if requested := file_columns.options.date_order:
        if requested not in DATE_ORDERS:
            raise SettingsError(f"--date-order is {quote_value(requested)}; use one of {', '.join(DATE_ORDERS)}")
        return requested

    if "short_date" in parts:
        return _detect_short_date_order(file_columns, columns[0])
    dates = file_columns.survey.dates.get(columns[0].index)
    if dates is None or not columns[0].open:
        return ""

    orders = dates.orders
    table = file_columns.survey.table
    index = columns[0].index
    if declared := _declared_order(table.date_pattern):
        return declared
    heading = " ".join([columns[0].name, *table.units[index : index + 1]])
    if (named := _declared_order(heading)) in orders:
        return named

    if "." in _date_text(dates.example[0]) and "dmy" in orders:
        # Dates with dots are never month first. A two-digit year may be first or last; it is last if three or more
        # dates all end in the same number.
        ends = {text.rpartition(".")[2] for text in dates.known}
        if "ymd" not in orders or (len(ends) == 1 and len(dates.known) > 2):
            return "dmy"
        orders = ["dmy", "ymd"]
    if len(orders) > 1 and not dates.failures[orders[0]] and _are_same_in_all(dates.known, orders):
        return ""

    # The file's other date columns were written by the same program, so they use the same order.
    for position, other in file_columns.survey.dates.items():
        if len(orders) > 1 and position != index and len(other.orders) == 1 and other.orders[0] in orders:
            return other.orders[0]

    if len(orders) > 1:
        continuous = [order for order in orders if _is_continuous(file_columns, order, columns, interval, parts)]
        orders = continuous if len(continuous) == 1 else orders
    if len(orders) == 1:
        return orders[0]

    cell, line = dates.example
    answers = [
        Answer(option=f"--date-order {order}", field="date_order", value=order, meaning=_describe_date(cell, order))
        for order in orders
    ]
    raise AmbiguousFileError(
        f"line {line} has {quote_value(cell.strip())}, and no row says which is day and month",
        answers,
        file_columns.survey,
    )


def _detect_short_date_order(file_columns: FileColumns, column: ClassifiedColumn) -> str:
    """Return the order of dates such as 240313, if only one fits or the column's name gives it. Otherwise ask."""
    orders = short_date_orders(file_columns, column)
    named = re.search(r"(yy|dd|mm)(mm|dd)(yy|dd)", column.name.lower())
    if named and (order := named[0][::2]) in orders:
        return order
    if len(orders) == 1:
        return orders[0]
    text = max(short_dates(file_columns, column), key=lambda date: len(set(date.split("/"))))
    cell = text.replace("/", "")
    answers = [
        Answer(
            option=f"--date-order {order}",
            field="date_order",
            value=order,
            meaning=f"{cell} is {format_date_in_words(parse_date_us(text, order))}",
        )
        for order in orders
    ]
    subject = f"column {quote_value(column.name)} has {quote_value(cell)}, and no row says which is year, month and day"
    raise AmbiguousFileError(subject, answers, file_columns.survey)


def _declared_order(text: str) -> str:
    """Return the order in a pattern such as dd/MM/yyyy or TT.MM.JJJJ that is part of `text`, or ""."""
    match = _PATTERN.search(text.lower()) or _WORD_PATTERN.search(text.lower())
    if match is None:
        return ""
    letters = "".join(group[0] for group in match.groups())
    # J stands for the day in French and for the year in German and Dutch.
    order = letters.translate(str.maketrans("tgaj", "ddyd" if "a" in letters else "ddyy"))
    return order if order in DATE_ORDERS else ""


def _are_same_in_all(dates: set[str], orders: Sequence[str]) -> bool:
    return all(len({parse_date_us(text, order) for order in orders}) == 1 for text in dates)


def _date_text(cell: str) -> str:
    match = AMBIGUOUS_DATE.match(cell)
    assert match is not None, "the profile has only such cells as examples"
    return match[1]


def _is_continuous(
    file_columns: FileColumns,
    order: str,
    columns: Sequence[ClassifiedColumn],
    interval: DayInterval,
    parts: tuple[str, ...],
) -> bool:
    """Return True if, under `order`, the rows cross midnight at least twice in about the same steps as within a day."""
    changes = file_columns.survey.dates[columns[0].index].changes
    times = TimestampParser(
        TimePlan(indexes=(0,), parts=parts, order=order, interval_us=interval.us, first_interval=interval.first)
    )
    steps_within_day = []
    steps_over_midnight = []
    for rows in changes:
        timestamps = times.parse([[row[column.index] for row in rows] for column in columns])
        if None in timestamps:
            return False
        before, last, after = timestamps  # The last two rows of one date, and the first row of the next.
        assert before is not None
        assert last is not None
        assert after is not None
        steps_within_day.append(abs(last - before))
        steps_over_midnight.append(abs(after - last))
    return len(steps_over_midnight) > 1 and 0 < max(steps_over_midnight) <= 1.5 * max(steps_within_day) < DAY_US


def _describe_date(cell: str, order: str) -> str:
    text = _date_text(cell)
    return f"{text} is {format_date_in_words(parse_date_us(text, order))}"
