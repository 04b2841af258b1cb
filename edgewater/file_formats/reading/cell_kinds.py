"""Classify single cells, rows and column names, to tell a table's rows from the text around them."""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence

from edgewater.text.date_formats import classify_time

from .number_formats import MISSING_MARKERS, cell_shape, is_number, split_unit

_TIME_NAME = re.compile(
    r"time|date|zeit|datum|stamp|utc|gmt|\bts\b|_ts\b|hour|stunde|uhr|horodat|fecha|hora|heure|\bdata\b|\bora\b|epoch|ticks|"
    r"jahr|year|month|monat|\bday\b|\btag\b|\bmois\b|\bjour\b|\baño\b|\bmes\b|\bann[ée]e\b|tijd|\btid\b|dato|logged|messz|"
    r"created|_at\b|\bwhen\b|moment|врем|дата|时间|時間|日期|時刻|日時|시간|날짜|aika|päivä|čas|czas|rok",
    re.IGNORECASE,
)
_OTHER_TIME_HEADING = re.compile(
    r"start|begin|\bend|\bfrom\b|\bto\b|\bvon\b|\bbis\b|\bvan\b|d[ée]but|p[ée]riod|interval|\bmtu\b|yyyy|\byy\b|年月日|일시",
    re.IGNORECASE,
)
_UNIX_TIME = re.compile(r"(1\d|2[01])\d{8}(\d{3}){0,3}([.,]\d+)?")
_ZONE_LABEL = re.compile(r"(time|zeit|tijd)[ _]?zone\W*|\W*(utc|gmt)\W*", re.IGNORECASE)


@functools.lru_cache(maxsize=65_536)
def classify_cell(cell: str) -> str:
    """Return "time", "number", "missing" or "word"."""
    text = cell.strip()
    if not text or text.lower() in MISSING_MARKERS:
        return "missing"
    if is_number(split_unit(cell_shape(text))[0]):
        return "number"
    return "time" if classify_time(text).what else "word"


def is_unix_time(cell: str) -> bool:
    """Return True if the cell could be a time from 2001 to 2039, in s, ms, us or ns since 1970."""
    return _UNIX_TIME.fullmatch(cell.strip()) is not None


def is_time_name(name: str) -> bool:
    """Return True if a column with this name is likely to hold times."""
    return _TIME_NAME.search(name) is not None


def is_time_heading(cell: str) -> bool:
    """Return True if this cell, found above a column of times, is likely to be its name and not a title or a unit."""
    text = cell.strip()
    if len(text) > 80 or _ZONE_LABEL.fullmatch(text):
        return False
    return (is_time_name(text) or _OTHER_TIME_HEADING.search(text) is not None) and classify_cell(text) == "word"


def is_comment(row: Sequence[str]) -> bool:
    """Return True for a comment such as `# station 12`, but not for a column named #."""
    first = row[0].lstrip() if row else ""
    return first.startswith(("#", "//")) and first.strip() != "#"


def count_filled(row: Sequence[str]) -> int:
    """Return the number of cells that are not blank."""
    return sum(bool(cell.strip()) for cell in row)
