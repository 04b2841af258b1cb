"""Propose the `time_format` for the text of a time."""

import re
from typing import Any

from .payload_times import parse_formatted_time_us, parse_time_us

CLOCK_PATTERN = r"\d{1,2}:\d\d(?P<seconds>:\d\d(?P<fraction>[.,]\d{1,6})?)?(?P<half> ?[AP]M)?"
_DATE_AND_CLOCK = re.compile(
    r"(?P<weekday>[A-Z][a-z]{2},? )?(?P<date>\d{1,4}(?P<mark>[./ -])(?:\d{1,2}|[A-Za-z]{3})(?P=mark)\d{1,4})"
    rf"(?:(?P<gap>[ T_,-]{{1,3}}){CLOCK_PATTERN}(?P<zone> ?(?:Z|[+-]\d\d:?\d\d|UTC|GMT))?)?"
)
_WORDY_FORMATS = ("%a %b %d %H:%M:%S %Y", "%b %d %Y %H:%M:%S", "%b %d, %Y %H:%M:%S", "%A, %B %d %Y %H:%M:%S")


def list_time_formats(value: Any) -> list[str]:
    """Return each `time_format` that reads the value. The empty one stands for a time that needs none."""
    text = str(value).strip()
    if re.fullmatch(r"20\d{12}", text):
        formats = ["%Y%m%d%H%M%S"]
    elif parse_time_us(value, "UTC") is not None:
        return [""]
    elif match := _DATE_AND_CLOCK.fullmatch(text):
        weekday = "%a" + match["weekday"][3:] if match["weekday"] else ""
        formats = [weekday + date + _format_clock(match) for date in _list_date_formats(match["date"], match["mark"])]
    elif re.match(r"[A-Z][a-z]{2}.* \d\d:\d\d", text):
        formats = [*_WORDY_FORMATS]
    else:
        return []

    return [candidate for candidate in formats if parse_formatted_time_us(value, candidate, "UTC") is not None]


def _list_date_formats(date: str, mark: str) -> list[str]:
    first, middle, last = date.split(mark)
    month = "%m" if middle.isdecimal() else "%b"
    year = "%Y" if len(last) == 4 else "%y"
    if len(first) == 4:
        return [mark.join(("%Y", month, "%d"))]

    orders = [("%d", month, year)]
    if month == "%m" and mark != ".":
        orders.append(("%m", "%d", year))
        if year == "%y":
            orders.append(("%y", "%m", "%d"))
    return [mark.join(order) for order in orders]


def _format_clock(match: re.Match[str]) -> str:
    if not match["gap"]:
        return ""
    clock = "%I:%M" if match["half"] else "%H:%M"
    if match["seconds"]:
        clock += ":%S"
    if match["fraction"]:
        clock += f"{match['fraction'][0]}%f"
    if match["half"]:
        clock += f"{match['half'][:-2]}%p"
    return match["gap"] + clock + re.sub(r"Z|[+-].*", "%z", match["zone"] or "")
