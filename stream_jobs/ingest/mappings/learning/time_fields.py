"""Recognize times in payloads, and choose the field that says when the values were measured."""

import re
from collections.abc import Mapping as Map
from collections.abc import Sequence
from typing import Any, NamedTuple

from edgewater.text.date_formats import parse_unambiguous_datetime
from stream_jobs.ingest.mappings.decoding.time_formats import CLOCK_PATTERN, list_time_formats

from .field_kinds import is_origin_time, last_key, split_words
from .samples import Finding, Keys, LeafPath

_TIME_NAMES = re.compile(
    r"(source|measurement|sample|device|event|reading|unix|epoch|utc)?(timestamp|datetime|time|ts|tst|epoch)"
    r"(utc|ms|s|us|ns|unix|iso|inseconds|millis)?|dateutc|(measured|observed|sampled|recorded)(at|on)?|zeit(stempel)?"
)
_TIME_WORDS = frozenset(
    ("time", "timestamp", "ts", "t", "tm", "date", "datetime", "dt", "at", "utc", "epoch", "seen", "when", "clock")
) | {"created", "update", "updated", "received", "published", "reported", "stamp", "datum"}
_OTHER_MOMENT = re.compile(
    r"boot|start(ed|up)|expir|sunrise|sunset|install|next|calib|sync|since|reset|^max|^min|peak|build|activat|until|due"
    r"|billing|previous|^up$|^run|commission|manufact|^last(?!seen|update|report|time|ts$|read|meas|sample|data)"
)
_LOOKS_LIKE_TIME = re.compile(r".{0,12}\b\d{1,4}[./-]\d{1,2}[./-]\d{1,4}.{1,3}\d\d[:.-]\d\d.*|/Date\(\d+.*")
_ZONE = re.compile(r"(?:Z|UTC|GMT|:\d\d(?:[.,]\d+)? ?[+-]\d\d(?::?\d\d)?|T\d{6}[+-]\d+)\Z")
_SHORT_PARTS = {"mon": "month", "min": "minute", "minutes": "minute", "sec": "second", "seconds": "second"}
_DATE_PARTS = ("year", "month", "day", "hour", "minute", "second")


class _TimeRank(NamedTuple):
    """The drawbacks of a field as the time of the rows, the most serious first. The lowest rank wins."""

    is_date_only: bool
    is_outer: bool
    negated_count: int
    """The number of samples that have the time, negated so that more are better."""
    has_other_name: bool
    is_not_source_time: bool
    """OPC UA sends the time of the source beside that of the server."""
    has_no_zone: bool
    depth: int


def _join(path: LeafPath) -> str:
    return "".join(split_words(last_key(path)))


def is_time_name(path: LeafPath) -> bool:
    """Return True if the name alone says that the field is the time of the message."""
    return _TIME_NAMES.fullmatch(_join(path)) is not None or _join(path) in ("date", "receivedat", "createdat")


def suggests_time(path: LeafPath) -> bool:
    """Return True if the name is that of a moment, and not of a duration such as `run_time`."""
    return is_time_name(path) or _join(path).endswith("stamp") or _join(path) in ("datum", "when", "clock", "rtc")


def _has_time_word(path: LeafPath) -> bool:
    words = {word for step in path[-2:] for word in split_words(str(step))}
    own = {*split_words(last_key(path))}
    is_part = _join(path) in ("seconds", "sec", "secs", "value", "unix", "ms", "iso")
    if is_time_name(path) or _join(path).endswith(("time", "stamp")):
        return True
    # In `created.seconds`, the parent's name says that it is a time.
    return bool(_TIME_WORDS & (words if is_part else own))


def is_other_moment(path: LeafPath) -> bool:
    """Return True for a name such as `boot_time` or `sunrise`, whose time is not that of the measurement."""
    words = [split_words(str(step)) for step in path[-2:]]
    return any(_OTHER_MOMENT.search("".join(name)) or {"max", "min"} & {*name} for name in words)


def is_time(path: LeafPath, value: Any) -> bool:
    """Return True for a date in text, and for a number since 1970 whose name or position suggests a time."""
    if isinstance(value, str) and not value.replace(".", "", 1).isdecimal():
        has_date = re.search(r"\d[./ -]\w+[./ -]\d|\d{8}T\d|\d:\d\d \d{4}|\d{4} \d\d:\d|^/Date\(", value) is not None
        is_version = value.count(".") == 2 and ":" not in value and not _has_time_word(path)
        is_version &= re.fullmatch(r"\d\d\.\d\d\.20\d\d", value) is None
        return has_date and not is_version and bool(list_time_formats(value) or _LOOKS_LIKE_TIME.fullmatch(value))

    if isinstance(value, bool) or not isinstance(value, (str, int, float)) or len(str(value)) < 9:
        return False  # A time since 2000 has at least nine digits.
    is_suggested = _has_time_word(path) or path[-1:] in ((0,), ("0",)) or is_origin_time(path, value)
    return is_suggested and bool(list_time_formats(value))


def has_no_zone(value: Any) -> bool:
    """Return True for a time whose meaning depends on the mapping's `timezone`."""
    text = str(value).strip()
    if re.fullmatch(r"20\d{12}", text):
        return True  # These digits are a date and a time of day, not a count since 1970.
    if not re.search(r"\d[:/T -]\d", text) or _ZONE.search(text):
        return False
    try:
        return parse_unambiguous_datetime(text).offset_us is None
    except ValueError:
        return True  # It needs a `time_format`, which reads only the zones of _ZONE.


def choose_time(fields: Map[str, tuple[LeafPath, Sequence[Any]]], own: Sequence[str]) -> tuple[Keys, list[Finding]]:
    """Return the keys for the best time among `fields`, which maps each field to its path and its sampled values.

    The fields in `own` belong to the item itself, and come before those of the objects around it.
    """
    candidates = []
    for field, (path, values) in fields.items():
        times = [value for value in values if is_time(path, value)]
        if not times or is_other_moment(path):
            continue

        time, times = _add_clock(field, times, fields)
        if formats := _find_common_formats(times):
            rank = _TimeRank(
                is_date_only=not re.search(r"\d:\d|\d{6}", str(times[0])),
                is_outer=field not in own,
                negated_count=-len(times),
                has_other_name=not is_time_name(path),
                is_not_source_time="source" not in _join(path),
                has_no_zone=has_no_zone(times[0]),
                depth=len(path),
            )
            candidates.append((rank, time, formats, times[0]))

    if not candidates:
        return _join_date_parts(fields), []
    rank, time, formats, example = min(candidates, key=lambda candidate: candidate[0])

    findings = []
    if len(formats) > 1:
        text = f"the date in {example!r} can be read in several orders; is {formats[0]} right?"
        findings.append(Finding("question", text, tuple({"time_format": other} for other in formats[1:])))
    if rank.is_date_only:
        text = f"{time} is a date without a time of day, so every row falls on midnight; is that right?"
        findings.append(Finding("question", text, ({"time": "", "time_format": ""},)))
    return {"time": time, "time_format": formats[0]}, findings


def _find_common_formats(times: Sequence[Any]) -> list[str]:
    first, *others = (list_time_formats(value) for value in dict.fromkeys(times))
    return [candidate for candidate in first if all(candidate in formats for formats in others)] or first


def _add_clock(field: str, dates: list[Any], fields: Map[str, tuple[LeafPath, Sequence[Any]]]) -> tuple[str, list[Any]]:
    """Join a date with the field that has its time of day, if there is one."""
    if isinstance(dates[0], str) and ":" not in dates[0] and not dates[0].isdecimal():
        for other, (path, clocks) in fields.items():
            is_clock = all(re.fullmatch(CLOCK_PATTERN, str(clock)) for clock in clocks) and not is_other_moment(path)
            if is_clock and len(clocks) == len(dates):
                joined = [f"{date} {clock}" for date, clock in zip(dates, clocks, strict=True)]
                return f"{{field:{field}}} {{field:{other}}}", joined
    return field, dates


def _join_date_parts(fields: Map[str, tuple[LeafPath, Sequence[Any]]]) -> Keys:
    by_name = {_SHORT_PARTS.get(_join(path), _join(path)): field for field, (path, _) in fields.items()}
    parts = _DATE_PARTS if "second" in by_name else _DATE_PARTS[:-1]
    if not all(part in by_name for part in parts):
        return {}
    return {
        "time": " ".join(f"{{field:{by_name[part]}}}" for part in parts),
        "time_format": "%Y %m %d %H %M %S"[: 3 * len(parts) - 1],
    }
