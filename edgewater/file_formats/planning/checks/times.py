"""Check that a plan's times are plausible: their years, their zone, and the columns that they come from."""

from __future__ import annotations

import itertools
import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

import msgspec

from edgewater.errors import SettingsError, StopError, quote_value
from edgewater.file_formats.planning.ambiguity import Answer, apply_answer
from edgewater.file_formats.planning.assumed_zone import has_assumed_zone
from edgewater.file_formats.planning.column_names import name_words
from edgewater.file_formats.planning.column_profile import DATE_ORDERS
from edgewater.file_formats.planning.columns import AmbiguousFileError, ClassifiedColumn, FileColumns
from edgewater.file_formats.planning.plan_description import format_date_in_words
from edgewater.file_formats.planning.time_columns import plan_timestamps
from edgewater.file_formats.reading.cell_kinds import is_time_name
from edgewater.file_formats.reading.local_times import parse_timezone
from edgewater.file_formats.reading.numeric_times import MICROSECONDS_PER_UNIT
from edgewater.file_formats.reading.timestamp_parser import TimestampParser
from edgewater.text.date_formats import AMBIGUOUS_ZONES, DAY_US, parse_utc_offset

from .evidence import Evidence, option_answer

ZONE_PLACEHOLDER = Answer(option="--timezone ZONE", field="timezone", meaning="the zone, such as Europe/Paris")
_YEAR_US = 365 * DAY_US + DAY_US // 4
_PAST_US = 30 * _YEAR_US
_FUTURE_US = 5 * _YEAR_US
_MEASURED_YEARS_US = (-320 * _YEAR_US, 340 * _YEAR_US)
"""From 1650 to 2310: the oldest weather records and the longest climate projections."""
_CLOCK_NAME = re.compile(
    r"((local|start|end|obs|utc) )?(time|hour|hr|hhmm|hr ?mn|zeit|uhrzeit|stunde|heure|hora|ora|tijd|tid|czas)"
    r"( (of day|utc|gmt|lst|local|start|end|ending|beginning|hh ?mm( ?ss)?))?"
)
_EVENT_NAME = re.compile(r"\b(max\w*|min|minimum|gust|peak|high|low|sun\w*|moon\w*|duration|length|dauer)\b")
_RECORD_NAME = re.compile(r"updat|modif|creat|export|publi|revis|insert|retriev")
_ZONE_NAME = re.compile(r"\b(time ?zone|tz|zeitzone|fuseau|(utc|gmt) ?(offset|ofst))\b")
_LOCAL_NAME = re.compile(r"\b(l[sd]?t|local(e|time)?|lokal\w*|ortszeit|(standard|daylight) time)\b")
_LOCAL_PHRASE = re.compile(
    r"\b((local|standard|daylight( savings?)?|summer|winter|eastern|central|mountain|pacific|european) time"
    r"|ortszeit|(sommer|winter|normal)zeit|heure locale|hora local)\b"
)
_OFFSET_CELL = re.compile(r"[+-](0\d|1[0-4]):(00|30|45)")
_STATION = re.compile(
    r",(-?\d\d?(?:\.[05])?),-?\d\d?\.\d+,(-?\d{1,3}\.\d+),|,-?\d\d?\.\d+,(-?\d{1,3}\.\d+),(-?\d\d?(?:\.[05])?),"
)
"""Matches a station's offset before its latitude and longitude (TMY3), or after them (EPW)."""
_OFFSET = re.compile(r"([+-]?)(\d\d?)(?::?([03]0|45)|[.,](0+|50*|75))?(?: ?h(?:ours?|rs?)?)?")
_REGIONS = {
    "CET CEST MEZ MESZ": "Europe/Berlin",
    "EET EEST": "Europe/Helsinki",
    "BST": "Europe/London",
    "EST EDT": "America/New_York",
    "CST CDT": "America/Chicago",
    "MST MDT": "America/Denver",
    "PST PDT": "America/Los_Angeles",
    "AKST AKDT": "America/Anchorage",
    "HST": "Pacific/Honolulu",
    "AEST AEDT": "Australia/Sydney",
    "AWST": "Australia/Perth",
    "NZST NZDT": "Pacific/Auckland",
    "JST": "Asia/Tokyo",
    "KST": "Asia/Seoul",
    "IST": "Asia/Kolkata",
}
_REGION_BY_ABBREVIATION = {name: region for names, region in _REGIONS.items() for name in names.split()}
_ZONE = re.compile(
    r"(?<![A-Za-z])(?:(?:Africa|America|Asia|Atlantic|Australia|Europe|Pacific|US|Etc)/[A-Z][\w/+-]+"
    rf"|(?:UTC|GMT) ?[+-] ?\d\d?(?::?\d\d)?|(?:{'|'.join(_REGION_BY_ABBREVIATION)})(?![A-Za-z]))"
)
_CLOCK_WITH_ZONE = re.compile(r"\d:\d\d(?:\.\d+)? ?((?:UTC|GMT)[+-](?!00?:?00|0\b)\d\d?(?::?\d\d)?)")


def are_at_midnight(evidence: Evidence) -> bool:
    """Return True if the rows have dates but no times of day."""
    zone = parse_timezone(evidence.plan.time.zone)
    epoch = datetime(1970, 1, 1, tzinfo=UTC)
    return all(
        row.us % DAY_US == 0
        or (
            _MEASURED_YEARS_US[0] < row.us < _MEASURED_YEARS_US[1]
            and f"{(epoch + timedelta(microseconds=row.us)).astimezone(zone):%H%M%S}" == "000000"
        )
        for row in evidence.rows
    )


def _times_with(evidence: Evidence, answer: Answer) -> list[int]:
    """Return the times of the sampled rows under an answer, or nothing if it leaves many of them unreadable."""
    options = apply_answer(evidence.options, answer.field, answer.value)
    try:
        time = plan_timestamps(FileColumns(evidence.profile, options, []))
    except (AmbiguousFileError, SettingsError, StopError):
        return []
    cells = [[row.cells[index] for row in evidence.rows] for index in time.indexes]
    times = [us for us in TimestampParser(time).parse(cells) if us is not None]
    return times if len(times) >= 0.95 * len(evidence.rows) else []


def finer_time_answers(evidence: Evidence, columns: Sequence[ClassifiedColumn]) -> list[Answer]:
    """Return the answers that take other times from one of these columns, and tell at least as many rows apart."""
    names = [column.name for column in evidence.time_columns]
    answers = []
    for column in columns:
        if column.is_kind("day", "moment"):
            answers.append(option_answer("time", [column.name], f"{column.name} is the time"))
            continue
        answers.append(option_answer("time", [*names, column.name], f"{column.name} is the time of day"))
        if column.is_numeric and (count := len({row.cells[column.index] for row in evidence.rows})) in {24, 48, 96}:
            answers.append(option_answer("interval", [str(1440 // count)], f"{column.name} numbers a day's intervals"))
    before = tuple(row.us for row in evidence.rows)
    by_times: dict[tuple[int, ...], Answer] = {}
    for answer in answers:
        by_times.setdefault(tuple(_times_with(evidence, answer)), answer)
    return [answer for times, answer in by_times.items() if times != before and len(set(times)) >= len(set(before))]


def check_time_columns(evidence: Evidence) -> None:
    """Ask if a column that looks like the time is unused, or if a column that does not look like it is used."""
    if evidence.options.time:
        return

    first, *others = evidence.time_columns
    varying = [column for column in evidence.other_columns if len(column.survey.distinct - {""}) > 1]
    clocks = [column for column in varying if _CLOCK_NAME.fullmatch(name_words(column.name))]
    if clocks and are_at_midnight(evidence):
        name = quote_value(clocks[0].name)
        example = quote_value(clocks[0].examples[0])
        subject = f"all rows are at midnight, but column {name} has {example}"
        answers = finer_time_answers(evidence, clocks[:3])
        advice = "" if answers else ", which cannot be read as a time of day; write it as 18:30"
        evidence.ask("times", subject + advice, answers, "the rows have no time of day")

    # In daily rows, a time of day may say when something happened, and then is a reading itself.
    dates = {(row.cells[first.index], evidence.series(row)) for row in evidence.rows}
    if len(others) == 1 and len(dates) == len(evidence.rows) and _EVENT_NAME.search(name_words(others[0].name)):
        answers = [
            option_answer("time", [first.name], f"{others[0].name} is a reading of that day"),
            option_answer("time", [first.name, others[0].name], f"{others[0].name} is the time of the whole row"),
        ]
        subject = f"there is one row for each day: is {quote_value(others[0].name)} its time?"
        raise AmbiguousFileError(subject, answers, evidence.profile)

    dates_beside = [column for column in varying if column.is_kind("day")]
    words = name_words(first.name)
    if dates_beside and first.is_kind("moment") and (_EVENT_NAME.search(words) or _RECORD_NAME.search(words)):
        answers = [option_answer("time", [column.name], "") for column in (dates_beside[0], first)]
        subject = (
            f"which column is the time of a reading: {quote_value(dates_beside[0].name)}, {quote_value(first.name)}?"
        )
        raise AmbiguousFileError(subject, answers, evidence.profile)

    named = [column for column in varying if is_time_name(column.name) and not column.is_numeric]
    is_guess = evidence.plan.time.unit and evidence.plan.header[first.index] and not is_time_name(first.name)
    if is_guess and len(first.name) > 2 and (named or len({row.us for row in evidence.rows}) == 1 < len(evidence.rows)):
        subject = f"the numbers in column {quote_value(first.name)} are taken as times"
        if named:
            subject += f", because {quote_value(named[0].examples[0])} in {quote_value(named[0].name)} cannot be read"
        evidence.ask("times", subject, [], "they are the times")


def check_times_side_by_side(evidence: Evidence) -> None:
    """Ask if some values follow a time column of their own, as in exports with a time and a value for each tag."""
    plan = evidence.plan
    numeric = {column.index for column in plan.columns if not column.texts}
    time = plan.time.indexes[-1]
    if evidence.options.columns or time + 1 not in numeric:
        return

    stem = re.sub(r"[\W\d_]+", "", evidence.columns[time].name)
    others = []
    for column in evidence.other_columns:
        is_time = column.is_kind("moment", "clock") and not _EVENT_NAME.search(name_words(column.name))
        if not is_time or column.index + 1 not in numeric:
            continue
        # A time of day alone is weak evidence, so it must also be named like the time column.
        if not column.is_kind("moment") and re.sub(r"[\W\d_]+", "", column.name) != stem:
            continue
        if any(row.cells[column.index].strip() not in {"", row.cells[time].strip()} for row in evidence.rows):
            others.append(column.index)
    if not others:
        return

    end = min((index for index in others if index > time), default=len(evidence.columns))
    own = [column.name for column in plan.columns if time < column.index < end]
    other = quote_value(evidence.columns[others[0]].name)
    value = quote_value(evidence.columns[others[0] + 1].name)
    subject = f"column {value} seems to have its own times, in {other}; import each part with --time and --columns"
    answer = option_answer("columns", own, f"only the values that follow {evidence.columns[time].name}")
    evidence.ask("times", subject, [answer], f"all values of a row have the time in {evidence.columns[time].name}")


def check_years(evidence: Evidence) -> None:
    """Ask about times far from today, unless the file writes their years in full and they could be measurements."""
    plan = evidence.plan
    now_us = evidence.now_us
    span = f"its times run from {format_date_in_words(plan.first_us)} to {format_date_in_words(plan.last_us)}"

    def are_near(first_us: int, last_us: int) -> bool:
        return now_us - _PAST_US <= first_us and last_us <= now_us + _FUTURE_US

    if are_near(plan.first_us, plan.last_us) or plan.time.counted:
        if plan.last_us > now_us + DAY_US:
            evidence.notes.append(f"{span}, which is in the future")
        return
    text = evidence.time_text(evidence.rows[0])
    years = sorted(
        {row.us // _YEAR_US for row in evidence.rows} | {plan.first_us // _YEAR_US, plan.last_us // _YEAR_US}
    )
    is_plain = not plan.time.unit and re.search(r"\d{4}", text.partition(":")[0]) is not None
    is_possible = _MEASURED_YEARS_US[0] < plan.first_us and plan.last_us < _MEASURED_YEARS_US[1]
    # A clock that was never set starts in 1970, and a spreadsheet puts times without a date into 1899 or 1900.
    is_unset = years[0] in {-71, -70, 0} and (len(years) == 1 or years[1] - years[0] > 20)
    is_unset &= not are_at_midnight(evidence)
    if is_plain and is_possible and not is_unset:
        evidence.notes.append(span)
        return
    if plan.time.unit:
        answers = [option_answer("time_unit", [unit], "") for unit in MICROSECONDS_PER_UNIT]
    else:
        answers = [option_answer("date_order", [order], "") for order in DATE_ORDERS]
    answers = [
        msgspec.structs.replace(answer, meaning=f"{text} is {format_date_in_words(times[0])}")
        for answer in answers
        if (times := _times_with(evidence, answer)) and are_near(min(times), max(times))
    ]
    if plan.time.unit:
        answers.append(Answer(option="--start TIME", field="start", meaning="the numbers count from this time"))
    evidence.ask(
        "times", f"{span}, far from today; one of them is written {quote_value(text)}", answers, "that is right"
    )


def check_stated_zone(evidence: Evidence) -> None:
    """Ask before assuming a zone if a column, the header or a line above the table mentions another zone."""
    if not has_assumed_zone(evidence.plan) or are_at_midnight(evidence):
        return

    places = {f"column {quote_value(column.name)}": column.name for column in evidence.time_columns}
    for column in evidence.other_columns:
        cells = sorted({cell.strip() for cell in column.survey.distinct} - {""})
        if _ZONE_NAME.search(name_words(column.name)) or all(map(_ZONE.fullmatch, cells)):
            places[f"column {quote_value(column.name)}"] = f"time zone {' '.join(cells)}"
        elif beside_clocks := [match[1] for match in map(_CLOCK_WITH_ZONE.search, column.examples) if match]:
            places[f"column {quote_value(column.name)}"] = " ".join(beside_clocks)
    places |= {f"the line {quote_value(line)}": line for line in evidence.census.above if line not in _header(evidence)}

    stated = {place: names for place, text in places.items() if (names := _ZONE.findall(text))}
    offsets = {} if stated else _stated_offsets(evidence)
    local = [column for column in evidence.time_columns if _LOCAL_NAME.search(name_words(column.name))]
    mentions = [place for place, text in places.items() if _ZONE_NAME.search(name_words(text))]
    mentions += [place for place, text in places.items() if _LOCAL_PHRASE.search(name_words(text))]
    says_utc = any(re.search(r"\b(UTC|GMT|Z)\b|^time zone [+0:.]+$", text) for text in places.values())
    changing = [
        column
        for column in evidence.other_columns
        if len(column.survey.distinct - {""}) > 1
        and all(_OFFSET_CELL.fullmatch(cell.removeprefix("UTC").removeprefix("GMT")) for cell in column.examples)
    ]

    zones: list[str]
    if changing:
        # Each of the offsets would be wrong for some rows, so the user has to name the region.
        reason = f"column {quote_value(changing[0].name)} has several offsets from UTC"
        zones = []
    elif stated:
        place = next(iter(stated))
        reason = f"{place} mentions one"
        zones = [zone for name in stated[place] for zone in _zones_for(name, stated[place])]
    elif offsets:
        reason = f"it says {' and '.join(map(quote_value, list(offsets.values())[:2]))}"
        zones = list(offsets)
    elif local:
        reason = f"column {quote_value(local[0].name)} says that they are local"
        zones = []
    elif mentions and not says_utc:
        reason = f"{mentions[0]} mentions one"
        zones = []
    elif says_utc and evidence.plan.time.zone != "UTC":
        reason = "it mentions UTC, which is not the project's zone"
        zones = [evidence.plan.time.zone]
    else:
        return

    answers = [option_answer("timezone", [zone], f"local time in {zone}") for zone in list(dict.fromkeys(zones))[:4]]
    answers = [*(answers or [ZONE_PLACEHOLDER]), option_answer("timezone", ["UTC"], "UTC")]
    raise AmbiguousFileError(f"its times have no zone, but {reason}", answers, evidence.profile)


def _stated_offsets(evidence: Evidence) -> dict[str, str]:
    """Return the offsets other than 0 that stand beside or below a label such as "Time Zone", each with its text."""
    lines = [re.split(r"[;\t|=,]|:(?!\d\d\b)|(?<=[a-z)]) +(?=[+-]?\d+\s*$)", line) for line in evidence.census.above]
    labelled = [(column.name, cell) for column in evidence.other_columns for cell in sorted(column.survey.distinct)[:4]]
    for cells, below in itertools.pairwise([*lines, []]):
        labelled += itertools.pairwise(filter(str.strip, cells))
        if len(cells) > 2:
            labelled += zip(cells, below, strict=False)
    for column in evidence.other_columns:
        if all(map(_OFFSET_CELL.fullmatch, column.examples)):
            labelled += [("UTC offset", cell) for cell in sorted(column.survey.distinct)[:4]]

    # An unlabelled number is an offset only if it fits the station's longitude, at 15 degrees for each hour.
    for station in filter(None, map(_STATION.search, evidence.census.above[:2])):
        hours = station[1] or station[4]
        longitude = station[2] or station[3]
        if abs(float(longitude) / 15 - float(hours)) < 2:
            labelled.append((f"time zone at longitude {longitude}", hours))

    offsets: dict[str, str] = {}
    for raw_label, raw_value in labelled:
        label = raw_label.strip('#" ')
        value = raw_value.strip('" ')
        if _ZONE_NAME.search(name_words(label)) and (match := _OFFSET.fullmatch(value)):
            sign = match[1] or "+"
            whole_hours = int(match[2])
            minutes = int(match[3] or 60 * float(f"0.{match[4] or 0}"))
            if 0 < 60 * whole_hours + minutes <= 14 * 60:
                offsets.setdefault(f"{sign}{whole_hours:02}:{minutes:02}", f"{label}: {value}")
    return offsets


def _header(evidence: Evidence) -> list[str]:
    """Return the lines above the table that hold its column names, which are judged one by one."""
    names = [column.name for column in evidence.columns[:3]]
    return [line for line in evidence.census.above[-4:] if all(name in line for name in names)]


def _zones_for(name: str, all_names: Sequence[str]) -> list[str]:
    """Return the values of `--timezone` that a zone's name or abbreviation may stand for."""
    if "/" in name:
        return [name]
    if name.lower() in AMBIGUOUS_ZONES:
        return list(AMBIGUOUS_ZONES[name.lower()])
    zones = [_REGION_BY_ABBREVIATION[name]] if name in _REGION_BY_ABBREVIATION else []
    if not zones or len(set(all_names)) == 1:
        try:
            minutes = parse_utc_offset(name.replace(" ", "")) // 60_000_000
        except ValueError:
            return zones
        offset = f"{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}"
        # A file that says MST all year means it, while CET is also used for the region's summer time.
        zones.insert(len(zones) if name in {"CET", "EET"} else 0, offset)
    return zones
