"""Check the order of the rows for signs that a date or a time of day does not mean what it says."""

from __future__ import annotations

import itertools
import re
from collections import defaultdict
from datetime import datetime, timedelta

from edgewater.errors import quote_value
from edgewater.file_formats.reading.local_times import parse_timezone
from edgewater.protocol.time_units import us_to_datetime
from edgewater.text.date_formats import DAY_US

from .evidence import Evidence
from .row_sample import HOUR_US, Row

_AS_WRITTEN = "take the times as they are written"
_BELOW_MICROSECONDS = re.compile(r"\d[.,:]\d{6}0*[1-9]")
_SHORT_FRACTION = re.compile(r"(?<![\d:/.-])\d\d?:\d\d:\d\d:(?!0+\b)(\d\d?)(?!\d)")


def _series_oldest_first(evidence: Evidence) -> list[list[Row]]:
    """Return the first rows of each series, reversed if most of their steps go back in time."""
    series: defaultdict[tuple[str, ...], list[Row]] = defaultdict(list)
    for row in evidence.first_rows:
        series[evidence.series(row)].append(row)
    for rows in series.values():
        if sum((b.us > a.us) - (b.us < a.us) for a, b in itertools.pairwise(rows)) < 0:
            rows.reverse()
    return list(series.values())


def check_end_of_day(evidence: Evidence) -> None:
    """Ask if a row would continue the steps of its neighbours a day later, as when 00:00 ends the day of its date."""
    for rows in _series_oldest_first(evidence):
        for at in range(2, len(rows)):
            row = rows[at]
            step = rows[at - 1].us - rows[at - 2].us
            if not 0 < step < DAY_US // 2 or row.us + DAY_US != rows[at - 1].us + step:
                continue
            if all(after.us == row.us + DAY_US + step for after in rows[at + 1 : at + 2]):
                subject = (
                    f"line {row.line} has {quote_value(evidence.time_text(row))} next to "
                    f"{quote_value(evidence.time_text(rows[at - 1]))}, so it would be stored a day too early; "
                    "write the end of a day as 24:00, or with the next date"
                )
                evidence.ask("times", subject, [], _AS_WRITTEN)
                return


def check_twelve_hour_clock(evidence: Evidence) -> None:
    """Ask if the hours only run from 1 to 12, and step back from 12 to 1 within a day."""
    if evidence.plan.time.unit:
        return
    for rows in _series_oldest_first(evidence):
        for before, after in itertools.pairwise(rows):
            if 10 * HOUR_US < before.us - after.us < 12 * HOUR_US and _local_time(evidence, after).hour == 1:
                if all(1 <= _local_time(evidence, row).hour <= 12 for row in evidence.rows):
                    subject = (
                        f"line {after.line} has {quote_value(evidence.time_text(after))} next to "
                        f"{quote_value(evidence.time_text(before))}, and no hour is above 12: the clock seems to "
                        "lack AM and PM; export the file with a 24-hour clock"
                    )
                    evidence.ask("times", subject, [], _AS_WRITTEN)
                return


def check_swapped_dates(evidence: Evidence) -> None:
    """Ask if a jump back in time vanishes when the day and month of one row are swapped, as spreadsheets do."""
    if evidence.plan.time.unit:
        return
    for rows in _series_oldest_first(evidence):
        for before, after in itertools.pairwise(rows):
            if before.us - after.us < 20 * DAY_US:
                continue
            first, second = _local_time(evidence, before), _local_time(evidence, after)
            steps = (second - _swap_day_and_month(first), _swap_day_and_month(second) - first)
            if any(timedelta(0) < step <= timedelta(days=1) for step in steps):
                subject = (
                    f"line {after.line} has {quote_value(evidence.time_text(after))} next to "
                    f"{quote_value(evidence.time_text(before))}: day and month seem to be swapped in some rows, "
                    "as a spreadsheet does; export the file again"
                )
                evidence.ask("times", subject, [], _AS_WRITTEN)
                return


def _swap_day_and_month(time: datetime) -> datetime:
    return time.replace(month=time.day, day=time.month) if time.day <= 12 else time


def _local_time(evidence: Evidence, row: Row) -> datetime:
    # Times within a day of the years 1 and 9999 would overflow in another zone.
    us = min(max(row.us, -700_000 * DAY_US), 2_900_000 * DAY_US)
    utc = us_to_datetime(us)
    return utc.astimezone(parse_timezone(evidence.plan.time.zone))


def check_fractions_of_seconds(evidence: Evidence) -> None:
    """Note digits that are finer than a microsecond, and a fraction such as the 5 of 08:00:00:5."""
    unit = evidence.plan.time.unit
    texts = [evidence.time_text(row) for row in evidence.first_rows]
    if unit == "ns":
        cut = (text for text in texts if text.isdecimal() and not text.endswith("000"))
    else:
        cut = (text for text in texts if not unit and _BELOW_MICROSECONDS.search(text))
    if text := next(cut, ""):
        evidence.notes.append(f"times such as {quote_value(text)} are cut to whole microseconds")
    if match := next(filter(None, map(_SHORT_FRACTION.search, texts)), None):
        evidence.notes.append(
            f"the end of {quote_value(match[0])} is taken as {int(match[1].ljust(3, '0'))} ms; "
            f"if it means {int(match[1])} ms, write it with three digits"
        )
