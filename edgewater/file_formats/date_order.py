"""Which of the numbers in 03/04/2024 is the day: from all dates of a file, and from how its rows go on."""

from __future__ import annotations

import re
from collections.abc import Sequence

from edgewater.errors import SettingsError, quoted

from .ambiguity import Answer
from .column_profile import ORDERS
from .columns import Column, Columns, Doubt
from .date_formats import DAY_US, day_us
from .day_intervals import NO_INTERVAL, Interval
from .plan import TimePlan
from .plan_description import day_text
from .timestamp_parser import Times

__all__ = ["date_order"]


def date_order(known: Columns, columns: Sequence[Column], interval: Interval = NO_INTERVAL) -> str:
    """dmy, mdy or ymd for the dates of these columns; "" where they say it themselves. Doubt: two orders fit."""
    dates = known.survey.dates.get(columns[0].index)
    if known.options.date_order:
        if known.options.date_order not in ORDERS:
            raise SettingsError(f"--date-order is {quoted(known.options.date_order)}; use one of {', '.join(ORDERS)}")
        return known.options.date_order
    if dates is None or not columns[0].open:
        return ""
    pattern = re.findall(r"[dmy]", re.sub(r"(.)\1+", r"\1", known.survey.table.date_pattern.lower().split(" ")[0]))
    if "".join(pattern) in ORDERS:
        return "".join(pattern)
    orders = dates.orders
    if "." in dates.example[0].strip()[:3] and "dmy" in orders:
        # With points nobody writes a month first. A year of two digits may be the first number or the last one:
        # the last one, when three days and more share it.
        ends = {text.rpartition(".")[2] for text in dates.known}
        if "ymd" not in orders or (len(ends) == 1 and len(dates.known) > 2):
            return "dmy"
        orders = ["dmy", "ymd"]
    # Other dates of the file are spelled by the same program.
    for index, other in known.survey.dates.items():
        if len(orders) > 1 and index != columns[0].index and len(other.orders) == 1 and other.orders[0] in orders:
            return other.orders[0]
    if len(orders) > 1:
        going_on = [order for order in orders if _goes_on(known, order, columns, interval)]
        orders = going_on if len(going_on) == 1 else orders
    if len(orders) == 1:
        return orders[0]
    cell, line = dates.example
    answers = [
        Answer(option=f"--date-order {order}", field="date_order", value=order, meaning=_date_meant(cell, order))
        for order in orders
    ]
    raise Doubt(
        f"line {line} has {quoted(cell.strip())}, and no row says which is day and month", answers, known.survey
    )


def _goes_on(known: Columns, order: str, columns: Sequence[Column], interval: Interval) -> bool:
    """Whether the rows go on over midnight in the very steps that they make within a day, at least twice."""
    changes = known.survey.dates[columns[0].index].changes
    times = Times(TimePlan(indexes=(0,), order=order, interval_us=interval.us, first_interval=interval.first))
    steps, midnights = [], []
    for rows in changes:
        found = times.read([[row[each.index] for row in rows] for each in columns])
        if None in found:
            return False
        before, last, after = found
        assert before is not None
        assert last is not None
        assert after is not None
        steps.append(abs(last - before))
        midnights.append(abs(after - last))
    return len(midnights) > 1 and 0 < max(midnights) <= 1.5 * max(steps) < DAY_US


def _date_meant(cell: str, order: str) -> str:
    text = re.match(r"\s*[\d./-]+", cell)
    assert text is not None, "it is a date of numbers"
    return f"{text[0].strip()} is {day_text(day_us(text[0], order))}"
