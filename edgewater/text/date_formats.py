"""Parse a single date or time of day in the many formats that people and programs write.

The argument `order` (dmy, mdy or ymd) resolves ambiguous dates such as 03/04/2024.
"""

from __future__ import annotations

import functools
import re
from datetime import date
from typing import NamedTuple

from edgewater.errors import quote_value

SECOND_US = 1_000_000
DAY_US = 86_400 * SECOND_US
_TIME_CHARACTERS_MAX = 120
_EPOCH_DAY = date(1970, 1, 1).toordinal()

_MONTH_PREFIXES = (
    "jan gen ene sty led янв",
    "feb fev fév lut úno фев",
    "mar mär mrz maa bře мар",
    "apr avr abr kwi dub апр",
    "may mai maj mei mag kvě мая май",
    "jun juin giu cze июн",
    "jul juil lug lip июл",
    "aug aoû aou ago sie srp авг",
    "sep set wrz zář сен",
    "oct okt ott out paź říj окт",
    "nov lis noy ноя",
    "dec dez déc dic gru pro дек",
)
"""The prefixes of month names in the languages of common data loggers."""
_MONTHS = {start: month for month, starts in enumerate(_MONTH_PREFIXES, start=1) for start in starts.split()}
_ZONES = {
    "z": 0,
    "utc": 0,
    "gmt": 0,
    "ut": 0,
    "wet": 0,
    "west": 60,
    "cet": 60,
    "cest": 120,
    "mez": 60,
    "mesz": 120,
    "eet": 120,
    "eest": 180,
    "msk": 180,
    "est": -300,
    "edt": -240,
    "cdt": -300,
    "mst": -420,
    "mdt": -360,
    "pst": -480,
    "pdt": -420,
    "akst": -540,
    "akdt": -480,
    "hst": -600,
    "jst": 540,
    "kst": 540,
    "aest": 600,
    "aedt": 660,
    "awst": 480,
    "nzst": 720,
    "nzdt": 780,
    "sast": 120,
    "met": 60,
    "mest": 120,
    "acst": 570,
    "acdt": 630,
    "hkt": 480,
    "sgt": 480,
    "brt": -180,
}
"""The offset of each zone abbreviation, in minutes east of UTC."""
AMBIGUOUS_ZONES = {
    "cst": ("America/Chicago", "Asia/Shanghai"),
    "ist": ("Asia/Kolkata", "Asia/Jerusalem", "Europe/Dublin"),
    "bst": ("Europe/London", "Asia/Dhaka"),
}
"""Abbreviations that stand for several zones. The user is asked which one is meant."""

_LOCAL_TIME_WORDS = frozenset({"dst", "st", "lt", "lst", "local", "uhr", "h", "hrs"})
"""Words after a time of day that leave its zone open."""

_ZONE = r"(?P<zone>.{0,60})"
_OFFSET = re.compile(
    r"(?:[A-Z]{3,5} ?(?=[+-]\d\d:?\d\d))?((?:UTC|GMT)?\s?[+-]\d{1,2}(?::?\d{2})?)(?:\s?[\[(].+[\])]| [A-Za-z][\w/]*)?"
)
"""Matches an offset with any name beside it: CEST+0200, +0000 UTC or GMT+0100 (Central European Time)."""
_ZONE_LABEL = re.compile(r"([A-Za-z]{1,5}|[A-Za-z]+/[\w/+-]+)?\s?(?:[\[(]([\w/ :+-]+)[\])])?")
_UNKNOWN_ZONE = re.compile(r"[A-Z]{1,4}T|WI[BT]A?|[A-Za-z]+/[\w/+-]+")
_CLOCK = re.compile(
    r"(?P<h>\d{1,2})(?:[:.h](?P<m>\d{2})(?:[:.](?P<s>\d{2})(?:[.,:](?P<f>\d{1,12}))?)?)?"
    r"\s?(?P<half>[AaPp]\.?\s?[Mm]\b\.?|(?<=:\d\d)\s?[AaPp]$|(?<=:\d\d\s)[AaPp]$)?" + _ZONE
)
_RANGE_CLOCK = r"\d{1,2}(?:[:.]\d{2}){1,2}(?:\s?[AaPp][Mm])?"
_RANGE = re.compile(rf"({_RANGE_CLOCK})(\s?[-\u2013~]\s?| to | bis )({_RANGE_CLOCK})(\s\(?[A-Z]{{3,4}}\)?)?")
_HOUR_RANGE = re.compile(r"(\d\d?)\s?[-\u2013]\s?(\d\d?)")
_DASHED_CLOCK = re.compile(r"\d\d([-_])\d\d\1\d\d(?!\d)")
_INTERVAL = re.compile(r"\s(?:[-\u2013~]|to|bis)\s|/(?=\d{4}-\d\d-\d\dT|P[T\d])")
"""Matches what separates the start of an interval from its end or its length."""
_CLOCK_FIRST = re.compile(r"(\d\d?:\d\d(?::\d\d(?:\.\d+)?)?(?:\s?[AaPp][Mm])?),?\s+(\S.{5,})")
_WRAPPED = re.compile(r"""="(.*)"|'(\d.*?)'?""")
"""Matches the ways to keep a spreadsheet from converting a date."""
_DOTNET_DATE = re.compile(r"/Date\((-?\d{1,14})(?:[+-]\d{4})?\)/")
_PLAIN_CLOCK = re.compile(r"(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:\.([0-9]{1,6}))?")
"""HH:MM:SS is by far the most common format, so it has a fast path."""
_CLOCK_DIGITS = re.compile(r"(\d{1,2})(\d{2})(\d{2})?(?:[.,](\d{1,9}))?" + _ZONE)
_NAME = r"[^\W\d_]{3,10}"
_WEEKDAY = r"(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun)[a-z]{0,6}|Mo|Di|Mi|Do|Fr|Sa|So)\.?,?"
_DATE = re.compile(
    rf"(?:{_NAME}\.?,\s|{_WEEKDAY}\s)?(?:"
    r"(?P<a>\d{1,4})(?P<mark>[-/.])\s?(?P<b>\d{1,2})(?P=mark)\s?(?P<c>\d{4}|\d{1,2})(?![\d])\.?"
    r"|(?P<compact>(?:19|20)\d{6})"
    rf"|(?P<d1>\d{{1,2}})(?:\.|st|nd|rd|th| de)?[-/ ]?\s?(?P<n1>{_NAME})\.?(?: de |[-/ ,]\s?|(?=\d))"
    r"(?P<y1>\d{4}|\d{2})"
    rf"|(?P<n2>{_NAME})\.?[-/ ]\s?(?P<d2>\d{{1,2}})(?:st|nd|rd|th)?,?[-/ ]\s?(?P<y2>\d{{4}})"
    rf"|(?P<y3>\d{{4}})[-/ ](?P<n3>{_NAME})[-/ ](?P<d3>\d{{1,2}}))"
)
_AFTER_DATE = re.compile(r",?\s+(?:[-@/]|at|um|à)\s+|[T_:;-]|,?\s+|,")
_UNIX_DATE = re.compile(
    rf"(?:{_NAME}\.?,?\s+)?(?P<name>{_NAME})\s+(?P<day>\d{{1,2}})\s+(?P<clock>\d\d:\d\d:\d\d)(?:\s(?P<zone>[A-Z]+))?\s(?P<year>\d{{4}})"
)
"""Matches the output of `date`: Wed Mar 13 08:00:00 CET 2024."""
_PERIOD = re.compile(rf"(\d{{4}})(?:[-/.](\d{{1,2}}))?|(\d{{1,2}})[-/.](\d{{4}})|({_NAME})\.?[-/ ](\d{{4}}|\d{{2}})")
"""Matches a year, or a month of a year."""
_ASIAN = str.maketrans(
    {"年": "-", "月": "-", "日": " ", "년": "-", "월": "-", "일": " ", "時": ":", "时": ":", "分": ":"}
)


class ParsedTime(NamedTuple):
    """A local time in microseconds (since midnight or since 1970), and its UTC offset if the text had one."""

    us: int
    offset_us: int | None


class TimeKind(NamedTuple):
    """The kind of time in a cell: "moment" (date and time), "day", "clock", "period" (month or year) or ""."""

    what: str
    open: bool = False
    """Whether the order of day, month and year is ambiguous."""


def _normalize(text: str) -> str:
    """Rewrite a time with the marks of East Asian languages, or with its date last, in the usual way."""
    text = text.strip()
    if wrapped := _WRAPPED.fullmatch(text):
        text = wrapped[1] or wrapped[2] or ""
    if (swapped := _CLOCK_FIRST.fullmatch(text)) and _DATE.fullmatch(swapped[2]):
        return f"{swapped[2]} {swapped[1]}"
    if not text.isascii() and (half := re.search("(上午|午前|오전)|下午|午後|오후", text)):
        before, after = _normalize(text[: half.start()]), text[half.end() :].strip()
        return f"{before} {after} {'AM' if half[1] else 'PM'}".strip()
    if text.isascii() or not any(mark in text for mark in "年년"):
        return text
    return re.sub(r"[-:\s]+$", "", re.sub(r"-\s", " ", text.translate(_ASIAN)).replace(" :", ":"))


@functools.lru_cache(maxsize=256)
def parse_utc_offset(zone: str) -> int:
    """Return a zone's offset in microseconds east of UTC. Raise ValueError if the zone is unknown or ambiguous."""
    text = zone.strip().lower()
    minutes = _ZONES.get(text)
    if minutes is None:
        digits = re.fullmatch(r"(?:utc|gmt)?\s?([+-])(\d{1,2}):?(\d{2})?", text)
        if digits is None:
            raise ValueError(f"zone {quote_value(zone)} is not known, or means several")
        minutes = (int(digits[2]) * 60 + int(digits[3] or 0)) * (-1 if digits[1] == "-" else 1)
        if abs(minutes) > 15 * 60:
            raise ValueError(f"zone {quote_value(zone)} is farther than 15 hours from UTC")
    return minutes * 60 * SECOND_US


def parse_time_of_day(text: str, *, iso: bool = False) -> ParsedTime:
    """Parse a time of day with an optional zone: 8:00, 08:00:15.250, 08.15, 01:00:00 PM, 24:00 or 0815.

    08:00-09:00 is a range and gives its start. In ISO 8601 (`iso`) the same text is a time with a UTC offset.
    """
    if (plain := _PLAIN_CLOCK.fullmatch(text)) is not None:
        hours, minutes, seconds = int(text[:2]), int(text[3:5]), int(text[6:8])
        return ParsedTime(
            (hours * 3600 + minutes * 60 + seconds) * SECOND_US + int((plain[1] or "0").ljust(6, "0")), None
        )
    text = _start_of_range(text.strip(), iso=iso)
    if dashed := _DASHED_CLOCK.match(text):
        text = text.replace(dashed[1], ":", 2)
    match = _CLOCK.fullmatch(text)
    if match is not None and (match["m"] is not None or match["half"] is not None or len(text) <= 2):
        hour, minute, second, fraction, half = (match[name] for name in ("h", "m", "s", "f", "half"))
    else:
        match = _CLOCK_DIGITS.fullmatch(text)
        if match is None:
            raise ValueError(f"{quote_value(text)} is not a time of day")
        hour, minute, second, fraction, half = match[1], match[2], match[3], match[4], None
    hours, minutes, seconds = int(hour), int(minute or 0), int(second or 0)
    if half is not None:
        # Some programs append AM or PM to a 24-hour time, as in 13:00 PM.
        if half[0] in "pP" and hours < 12:
            hours += 12
        elif half[0] in "aA" and hours == 12:
            hours = 0
    if hours > 24 or minutes > 59 or seconds > 60 or (hours == 24 and (minutes or seconds)):
        raise ValueError(f"{quote_value(text)} is not a time of day")
    us = (hours * 3600 + minutes * 60 + seconds) * SECOND_US + int((fraction or "0")[:6].ljust(6, "0"))
    return ParsedTime(us, _parse_zone(match["zone"].strip(), text))


def _start_of_range(text: str, *, iso: bool) -> str:
    """Return the start of a range such as 08:00 - 08:15 or 08 - 09. Return any other text unchanged."""
    if hours := _HOUR_RANGE.fullmatch(text):
        return hours[1] if (int(hours[2]) - int(hours[1])) % 24 == 1 else text
    match = _RANGE.fullmatch(text)
    if match is None:
        return text
    start, separator, end, zone = match.groups("")
    has_half = start[-1].isalpha()
    if has_half != end[-1].isalpha():
        return text
    # 08:00-05:00 and 03:00:00-05:00 are times with an offset.
    is_later = start.count(":") == end.count(":") and (end.zfill(8) > start.zfill(8) or not end.strip("0:."))
    is_range = has_half or separator.strip() != "-" or separator.endswith(" ") or (is_later and not iso)
    return start + zone if is_range else text


def _parse_zone(text: str, clock: str) -> int | None:
    """Return the offset that the text after a time of day gives, or None if it leaves the zone open."""
    if offset := _OFFSET.fullmatch(text):
        return parse_utc_offset(offset[1])
    match = _ZONE_LABEL.fullmatch(text)
    if match is None:
        raise ValueError(f"{quote_value(clock)} is not a time of day")
    label = match[1] or match[2] or ""
    if label.lower() in _ZONES or _OFFSET.fullmatch(label):
        return parse_utc_offset(label)
    if not match[1] or label.lower() in _LOCAL_TIME_WORDS or unresolved_zone(f"0 {label}"):
        return None
    return parse_utc_offset(label)


def unresolved_zone(text: str) -> str:
    """Return the zone at the end of a time if it is named but its offset is not known, as for CST or Asia/Dubai."""
    match = re.search(r"[\d\s][\[(]?([A-Za-z][A-Za-z/_+-]*)[\])]?$", text)
    if match is None or match[1].lower() in _ZONES or match[1].lower() in _LOCAL_TIME_WORDS:
        return ""
    return match[1] if match[1].lower() in AMBIGUOUS_ZONES or _UNKNOWN_ZONE.fullmatch(match[1]) else ""


def parse_year(text: str) -> int:
    """Return the year that two or four digits stand for."""
    year = int(text)
    if len(text) > 2:
        return year
    # POSIX reads 69 to 99 as years of the 20th century.
    return year + (2000 if year < 69 else 1900)


def _parse_month(name: str) -> int:
    lowered = name.lower()
    month = _MONTHS.get(lowered[:4], _MONTHS.get(lowered[:3]))
    if month is None:
        raise ValueError(f"{quote_value(name)} is not a month")
    return month


def _date_to_us(year: int, month: int, day: int, text: str) -> int:
    try:
        return (date(year, month, day).toordinal() - _EPOCH_DAY) * DAY_US
    except ValueError as error:
        raise ValueError(f"{quote_value(text)} is not a date: {error}") from None


def _is_ambiguous_date(match: re.Match[str]) -> bool:
    """Return True for a numeric date that does not start with a four-digit year."""
    return match["a"] is not None and len(match["a"]) < 4


def _match_to_us(match: re.Match[str], order: str) -> int:
    text = match[0]
    if match["a"] is not None:
        a, b, c = match["a"], match["b"], match["c"]
        if len(a) == 4 or (order == "ymd" and len(c) < 3):
            year, month, day = a, b, c
        elif order == "mdy":
            month, day, year = a, b, c
        else:
            day, month, year = a, b, c
        if not order and len(a) < 4 and match["mark"] != "." and int(a) != int(b) and max(int(a), int(b)) <= 12:
            # A file that had only dates such as 11/11/2024 when it was planned has grown.
            raise ValueError(f"{quote_value(text)} can be day first or month first; give --date-order")
        if len(year) not in {2, 4} or len(day) > 2 or len(month) > 2:
            raise ValueError(f"{quote_value(text)} is not a date")
        return _date_to_us(parse_year(year), int(month), int(day), text)
    if match["compact"] is not None:
        digits = match["compact"]
        return _date_to_us(int(digits[:4]), int(digits[4:6]), int(digits[6:]), text)
    for variant in "123":
        if match["n" + variant] is not None:
            return _date_to_us(
                parse_year(match["y" + variant]), _parse_month(match["n" + variant]), int(match["d" + variant]), text
            )
    raise ValueError(f"{quote_value(text)} is not a date")


def parse_date_us(text: str, order: str) -> int:
    """Return the start of a day, month or year in microseconds since 1970. Raise ValueError for an invalid date."""
    text = _normalize(text).rstrip(", ")
    match = _DATE.fullmatch(text)
    if match is not None:
        return _match_to_us(match, order)
    period = _PERIOD.fullmatch(text)
    if period is None:
        us, offset = parse_datetime(text, order)
        if us % DAY_US or offset is not None:
            raise ValueError(f"{quote_value(text)} is not a date")
        return us
    year = period[1] or period[4] or period[6]
    month = _parse_month(period[5]) if period[5] else int(period[2] or period[3] or 1)
    return _date_to_us(parse_year(year), month, 1, text)


def parse_datetime(text: str, order: str) -> ParsedTime:
    """Parse a date with an optional time of day (default: midnight) as local microseconds since 1970.

    An interval gives its start.
    """
    text = _normalize(text)
    if dotnet := _DOTNET_DATE.fullmatch(text):
        return ParsedTime(int(dotnet[1]) * 1000, 0)
    start, *rest_of_interval = _INTERVAL.split(text, maxsplit=1)
    if rest_of_interval and (_DATE.match(end := rest_of_interval[0]) or end.startswith("P")):
        us, offset_us = parse_datetime(start, order)
        if offset_us is None and not end.startswith("P"):
            offset_us = parse_datetime(end, order).offset_us
        return ParsedTime(us, offset_us)
    match = _DATE.match(text)
    if match is None:
        words = _UNIX_DATE.fullmatch(text)
        if words is None:
            raise ValueError(f"{quote_value(text)} is not a time")
        clock = parse_time_of_day(f"{words['clock']} {words['zone'] or ''}")
        return ParsedTime(
            _date_to_us(int(words["year"]), _parse_month(words["name"]), int(words["day"]), text) + clock.us, clock[1]
        )
    rest = text[match.end() :]
    day = _match_to_us(match, order)
    if not rest:
        return ParsedTime(day, None)
    gap = _AFTER_DATE.match(rest)
    if gap is None and match["compact"] is None:
        raise ValueError(f"{quote_value(text)} is not a time")
    clock = parse_time_of_day(rest[gap.end() :] if gap else rest, iso=rest[0] == "T")
    return ParsedTime(day + clock.us, clock.offset_us)


def parse_unambiguous_datetime(text: str) -> ParsedTime:
    """Like `parse_datetime()`, for a single time without other rows that could settle how to read it.

    Raise ValueError if the format leaves the order of day, month and year open, or names a zone such as CST without
    its offset. This includes 13/04/2024, because the same sender's 03/04/2024 could not be read.
    """
    text = _normalize(text)
    match = _DATE.match(text)
    if match is not None and (_is_ambiguous_date(match) or len(match["y1"] or "") == 2):
        raise ValueError(f"{quote_value(text)} does not show the order of day, month and year")
    time = parse_datetime(text, "")
    if time.offset_us is None and (zone := unresolved_zone(text)):
        raise ValueError(f"the offset of zone {quote_value(zone)} is not known")
    return time


def classify_time(text: str) -> TimeKind:
    """Return the kind of time that `text` holds under any date order."""
    text = _normalize(text)
    if len(text) > _TIME_CHARACTERS_MAX or text.replace(".", "", 1).replace(",", "", 1).lstrip("+-").isdigit():
        return TimeKind("")
    match = _DATE.match(text)
    is_ambiguous = match is not None and _is_ambiguous_date(match)
    for order in ("dmy", "mdy", "ymd") if is_ambiguous else ("",):
        try:
            parse_datetime(text, order)
        except ValueError:
            continue
        return TimeKind("day" if match is not None and match.end() == len(text) else "moment", is_ambiguous)
    if _PERIOD.fullmatch(text):
        try:
            parse_date_us(text, "")
        except ValueError:
            return TimeKind("")
        return TimeKind("period")
    if ":" in text or re.search(r"\d\s?[ap]\.?m", text.lower()):
        try:
            parse_time_of_day(text)
        except ValueError:
            return TimeKind("")
        return TimeKind("clock")
    return TimeKind("")
