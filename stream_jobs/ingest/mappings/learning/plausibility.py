"""Check that the times and the stored values of traced samples are plausible."""

import datetime as dt
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence

from edgewater.errors import quote_value
from edgewater.protocol.reading_values import needs_decimal_mark
from stream_jobs.ingest.mappings.decoding.payload_times import parse_formatted_time_us, parse_time_us
from stream_jobs.ingest.mappings.decoding.time_formats import list_time_formats
from stream_jobs.ingest.mappings.definition.presets import PRESETS
from stream_jobs.ingest.mappings.definition.rules import Mapping

from .field_kinds import (
    find_unit,
    is_encoded,
    is_identifier,
    is_label,
    is_number,
    is_radio_detail,
    is_reception,
    is_sequence_number,
    last_key,
)
from .samples import Finding, Keys, LeafPath, format_path, list_some
from .time_fields import has_no_zone, is_other_moment, is_time, suggests_time
from .tracing import Row, Trace

_DAY_US = 86_400_000_000
_PAST_MAX_US = 15 * 365 * _DAY_US
_FUTURE_MAX_US = 365 * _DAY_US
_RECENT_US = 10 * 365 * _DAY_US
"""A number without a name that suggests a time is suspected of being one only if it is this recent."""
_TIME_FINDINGS_MAX = 4
_SAME_TIME_US = 60_000_000
_ZONE_STEP_US = 1_800_000_000
_ENVELOPE = re.compile(r"meta|head|time|date|clock|^ts$|context|envelope|properties|^sys", re.IGNORECASE)
"""Names of objects that describe the whole message."""
_NOT_A_LIST = re.compile(r"\d+:[0-5]\d(:[0-5]\d(\.\d+)?)?( ?[AP]M)?|(\w\w:){5,7}\w\w")
_NUMBER_IN_TEXT = re.compile(r"(?<![\w.:/-])[-+]?\d+(?:[.,]\d+)?(?![\d.:/-])|(?<=[A-Za-z]:)[-+]?\d+")
_SEPARATED_NUMBER = re.compile(r"(?<![^\s:;,|/=])[-+]?\d+(?:\.\d+)?(?![^\s:;,|/])")
_HEX_NUMBER = re.compile(r"0x[0-9A-Fa-f]+")
_JOINED_NUMBERS = re.compile(r"(?=.*\.)(?:[A-Za-z]+[-+]?\d+(?:\.\d+)?){2,}")
_FREE_TEXT = re.compile(r"^tz|timezone|desc|model|firmware|version|title|comment|ssid|uptime|downtime", re.IGNORECASE)
_SERIES_HINT = re.compile(r"interval|period|rate$|step|delta|offset|^fs$|^dt$", re.IGNORECASE)


def format_time(time_us: int) -> str:
    return f"{dt.datetime.fromtimestamp(time_us // 1_000_000, dt.UTC):%Y-%m-%dT%H:%M:%SZ}"


def list_field_names(path: LeafPath) -> list[str]:
    """Return the ways in which a mapping might refer to the value, depending on what its items are."""
    starts = [number + 1 for number, step in enumerate(path[:-1]) if isinstance(step, int)]
    inner = format_path(path[starts[-1] :] if starts else path)
    # A path through a list would give all elements the field of one, which suits only the gateways of a reception.
    whole = [format_path(path)] if is_reception(path) else []
    return [*dict.fromkeys((inner, f"../{inner}", *whole, format_path(path[-1:])))]


def _list_time_answers(path: LeafPath, value: object) -> tuple[Keys, ...]:
    return tuple(
        {"time": field, "time_format": time_format}
        for time_format in list_time_formats(value)
        for field in list_field_names(path)
    )


def check_times(
    mapping: Mapping, traces: Sequence[Trace], rows: Sequence[Sequence[Row]], taken: set[LeafPath], now_us: int
) -> list[Finding]:
    """Report times that are far from today, have no zone, or are unused. Other mappings use the times in `taken`."""
    if _has_time_switched_off(mapping):
        return []

    findings: dict[object, Finding] = {}
    times_us = [row.time_us for sample_rows in rows for row in sample_rows if row.time_us is not None]
    if not times_us and any(rule.ignores_bare_times for rule in mapping.rules):
        return []  # The preset means to use the time of receipt.
    if far_us := [time_us for time_us in times_us if not -_PAST_MAX_US < time_us - now_us < _FUTURE_MAX_US]:
        text = f"a row has the time {format_time(far_us[0])}; is the clock wrong, or does it count from another start?"
        findings["far"] = Finding("question", text, ({"time": "", "time_format": ""},))

    for trace in traces:
        rule = mapping.rule_for(trace.sample.topic)
        if nested := _check_nested_time(trace):
            findings.setdefault("nested", nested)
        if rule is None or not trace.rows:
            continue

        for path, value, use in trace.leaves:
            field = format_path(path, any_index=True)
            if use.is_time and has_no_zone(value) and rule.timezone == "UTC" and "utc" not in field.lower():
                text = (
                    f'{field} has no zone and is read as UTC; for local time, add timezone = "Europe/Vienna" or yours'
                )
                findings.setdefault("zone", Finding("assumed", text))
            is_unused = path and not (use.is_time or use.is_name or path in taken or is_other_moment(path))
            if is_unused and field not in findings and (finding := _check_unused_time(trace, path, value, now_us)):
                findings[field] = finding

    if any(finding.subject and finding.answers for finding in findings.values()):
        findings.pop("nested", None)  # The question about the other time covers it.
    untimed = sum(any(row.time_us is None for row in sample_rows) for sample_rows in rows)
    if untimed and not any(finding.kind != "assumed" for finding in findings.values()):
        which = f"{untimed} of the messages" if times_us else "the messages"
        findings["receipt"] = Finding("assumed", f"{which} have no time, so the time of receipt is used")
    return sorted(findings.values(), key=lambda finding: finding.kind != "assumed")[:_TIME_FINDINGS_MAX]


def _has_time_switched_off(mapping: Mapping) -> bool:
    """Return True if `time = ""` deliberately replaces the messages' times."""
    if any(rule.time or rule.finds_own_time for rule in mapping.rules):
        return False
    return not mapping.preset or any(rule.time for rule in PRESETS[mapping.preset].rules(""))


def _check_nested_time(trace: Trace) -> Finding | None:
    """Ask if the only time is in an inner object, but also dates values outside that object."""
    times = [path for path, _, use in trace.leaves if use.is_time]
    if len({path[:-1] for path in times}) != 1 or any(isinstance(step, int) for step in times[0]):
        return None

    parent = times[0][:-1]
    outside = [
        format_path(path)
        for path, value, use in trace.leaves
        if use.stored_in and path[: len(parent)] != parent and is_number(value) and not is_radio_detail(path)
    ]
    if not outside or _ENVELOPE.search(last_key(parent)):
        return None

    answers: list[Keys] = []
    for path, value, use in trace.leaves:
        if is_time(path, value) and not use.is_time:
            answers += _list_time_answers(path, value)
    text = (
        f"{format_path(times[0])} also dates {list_some(outside)}, outside {format_path(parent)}; is that their time?"
    )
    return Finding("question", text, (*answers, {"time": "", "time_format": ""}))


def _check_unused_time(trace: Trace, path: LeafPath, value: object, now_us: int) -> Finding | None:
    if any(row.time_us is None for row in trace.rows):
        return _check_missed_time(trace, path, value, now_us)
    if is_reception(path) or "settings" in path:
        return None  # A LoRaWAN gateway's `timestamp` is a counter.
    return _check_rival_time(trace, path, value)


def _check_missed_time(trace: Trace, path: LeafPath, value: object, now_us: int) -> Finding | None:
    """Report a value that may be the time of rows which get the time of receipt."""
    is_recent = -_RECENT_US < (parse_time_us(value, "UTC") or 0) - now_us < _FUTURE_MAX_US
    is_id = is_identifier(path, value) or is_sequence_number(path, value) or is_label(path, value)
    has_time_name = suggests_time(path) and not isinstance(value, bool)
    if not (is_time(path, value) or (is_recent and not is_id) or has_time_name):
        return None

    field = format_path(path, any_index=True)
    if isinstance(path[-1], int):
        times_in_list = sum(other[:-1] == path[:-1] and is_time(other, element) for other, element, _ in trace.leaves)
        if times_in_list > 1:
            text = f"the rows get the time of receipt, because a mapping cannot pair the times in {field} with values"
            return Finding("warning", f"{text}; have the sender publish an object for each time")

    answers = _list_time_answers(path, value)
    text = f"the rows get the time of receipt, but {field} is {quote_value(value)}"
    ending = "; is that their time?" if answers else ", which cannot be read as a time since 2000"
    return Finding("question", text + ending, answers, trace.sample.topic, field)


def _check_rival_time(trace: Trace, path: LeafPath, value: object) -> Finding | None:
    """Ask about a time that differs from the one which the rows have."""
    if not is_time(path, value) or not (formats := list_time_formats(value)):
        return None

    other_us = parse_formatted_time_us(value, formats[0], "UTC") or 0
    gap_us = min(abs(other_us - (row.time_us or 0)) for row in trace.rows)
    is_zoned = any(use.is_time and not has_no_zone(used) for _, used, use in trace.leaves)
    if is_zoned == has_no_zone(value) and gap_us < _DAY_US:
        # A local time beside a universal one may be the same moment.
        gap_us = min(gap_us % _ZONE_STEP_US, -gap_us % _ZONE_STEP_US)
    is_same_date = has_no_zone(value) and ":" not in str(value) and gap_us < _DAY_US
    if gap_us <= _SAME_TIME_US or is_same_date:
        return None

    field = format_path(path, any_index=True)
    text = f"the rows are at {format_time(trace.rows[0].time_us or 0)}, but {field} is {format_time(other_us)}"
    return Finding(
        "question", f"{text}; is that their time?", _list_time_answers(path, value), trace.sample.topic, field
    )


def check_stored_values(mapping: Mapping, traces: Sequence[Trace]) -> Iterator[Finding]:
    """Report texts that hold numbers or encoded data, and values that only their position in a list names."""
    texts: dict[str, list[str]] = defaultdict(list)
    units: dict[tuple[str, str], set[str]] = defaultdict(set)
    positional: dict[str, bool] = {}
    listed = mapping.rules[0].texts

    for trace in traces:
        numbers = {(row.device, row.name, row.time_us) for row in trace.rows if not isinstance(row.value, str)}
        for path, value, use in trace.leaves:
            for number in use.stored_in:
                row = trace.rows[number]
                if unit := find_unit(value):
                    units[row.device, row.name].add(unit)
                is_listed = listed is not None and listed.covers(row.name, [format_path(path), *list_field_names(path)])
                has_number = (row.device, row.name, row.time_us) in numbers
                if isinstance(row.value, str) and not (is_listed or has_number) and _hides_numbers(path, row.value):
                    texts[row.name].append(row.value)

                is_position = len(path) == 1 and str(path[0]).isdecimal()
                is_json = trace.sample.payload[:1] in b"{["
                if is_position and not is_json and is_number(value):
                    positional.setdefault("the text", False)
                if is_number(value) and (list_path := _find_positional_list(path, row.name)) is not None:
                    field = format_path(list_path, any_index=True) or "the payload"
                    if field not in positional:
                        positional[field] = _may_be_labelled(trace, list_path)

    if texts:
        first_text = next(iter(texts.values()))[0]
        example = quote_value(first_text)
        remedy = "have the sender publish JSON or one number on each topic, or split the text in SQL"
        if needs_decimal_mark(first_text):
            remedy = 'if that is one number, name its decimal mark with decimal = "." or decimal = ","'
        yield Finding("warning", f"the numbers in {list_some(texts)} are stored as text, such as {example}; {remedy}")
    if mixed := {name: reading_units for (_, name), reading_units in units.items() if len(reading_units) > 1}:
        example = " and ".join(sorted(next(iter(mixed.values()))))
        yield Finding("warning", f"the unit of {list_some(mixed)} changes, as between {example}")

    for field, is_doubtful in positional.items():
        text = f"the values in {field} are named by their position"
        if is_doubtful:
            yield Finding("warning", f"{text} in the list, although other fields seem to name or date them")
        else:
            yield Finding("assumed", f"{text}, so each position must always mean the same")


def _hides_numbers(path: LeafPath, text: str) -> bool:
    if is_encoded(path, text) or find_unit(text) or (_HEX_NUMBER.fullmatch(text) and not is_label(path, text)):
        return True
    if is_label(path, text) or is_time(path, text) or _FREE_TEXT.search(last_key(path)):
        return False  # Digits are expected in these texts.
    if _JOINED_NUMBERS.fullmatch(text):
        return True  # An example is `T21.5H40`.
    if len(_SEPARATED_NUMBER.findall(text)) > 1 and not _NOT_A_LIST.fullmatch(text):
        return True  # An example is `21.5;40`.

    numbers = _NUMBER_IN_TEXT.findall(text)
    if len(numbers) == 1:
        # A single number counts in a plain payload, at the start of the text, or in text with a structure.
        return not path or re.search(r"^[-+<>]?\d+[., ]|[=:{\[]", text) is not None
    return len(numbers) > 1


def _find_positional_list(path: LeafPath, name: str) -> LeafPath | None:
    """Return the path of the list whose index is part of the reading's name, if there is one."""
    indexes = [number for number, step in enumerate(path) if isinstance(step, int)]
    if indexes and f".{name}".endswith(f".{format_path(path[indexes[-1] :])}"):
        return path[: indexes[-1]]
    return None


def _may_be_labelled(trace: Trace, list_path: LeafPath) -> bool:
    """Return True if the payload has names, times or an interval that may belong to the elements of the list."""
    for path, value, use in trace.leaves:
        is_sibling = path[: len(list_path) - 1] == list_path[:-1] or len(path) == 1
        in_list = any(isinstance(step, int) for step in path[max(len(list_path) - 1, 0) :])
        is_text = isinstance(value, str) and not is_number(value)
        if (is_sibling or (is_text and isinstance(path[-1], int))) and not (use.is_time or use.is_name):
            in_list |= isinstance(path[-1], int)
            may_label_element = in_list and (is_text or is_time(path, value) or is_label(path, value))
            if may_label_element or _SERIES_HINT.search(last_key(path)):
                return True
    return False
