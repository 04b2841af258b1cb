"""Find the times, zones, scales and device numbers that a mapping takes for readings or for parts of their names."""

import itertools
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence

from edgewater.errors import quote_value
from stream_jobs.ingest.mappings.definition.rules import Mapping

from .field_kinds import is_number, is_radio_detail, is_state, last_key, split_words
from .samples import Finding, Keys, LeafPath, format_path, list_some
from .time_fields import has_no_zone, is_other_moment, is_time
from .topic_levels import ends_with_quantity
from .tracing import Trace

_ZONE_FIELD = re.compile(r"tz|tz(name|id|offset)|timezone(name|id|offset)?|(utc|gmt)offset")
_OFFSET = re.compile(r"[+-]\d\d:?\d\d")
_UTC = re.compile(r"(Etc/)?(UTC|GMT)|Z|[+-]?0+(:00)?", re.IGNORECASE)
_TIME_KEY = re.compile(r"1[4-9]\d{8}(\d{3}){0,3}|20\d\d-\d\d-\d\d([T ]\d\d.*)?")
_COMPACT_DATE = re.compile(r"20[1-9]\d(0[1-9]|1[0-2])(0[1-9]|[12]\d|3[01])")
_TIME_SHIFT = re.compile(r"(age|dt|(time|ts|t)(offset|delta))(s|ms|sec)?|(sec(ond)?s|min(ute)?s)ago")
_SCALE = re.compile(r"scal(e|er|ing)(factor)?|multiplier|divisor|exponent|.+sf")
_THING_WORDS = frozenset(("sensor", "probe", "meter", "module", "tag", "room", "source", "inverter"))
_STEADINESS = 5
"""How many times wider a reading's range must be over all messages than for one value of the suspected field."""
_NOISE = 0.01
"""The least range that is assumed for one thing's reading, as a share of its size."""


def check_stated_zone(mapping: Mapping, traces: Sequence[Trace]) -> Iterator[Finding]:
    """Ask if a local time is read as UTC although the message says that it is local."""
    for trace in traces:
        rule = mapping.rule_for(trace.sample.topic)
        times = [(path, value) for path, value, use in trace.leaves if use.is_time]
        if not (times and rule and rule.timezone == "UTC"):
            continue

        time_path, time_value = times[0]
        field = format_path(time_path, any_index=True)
        if not all(has_no_zone(value) for _, value in times):
            if "local" in field.lower() and str(time_value).replace(".", "", 1).isdecimal():
                yield Finding("warning", f"{field} is read as a count since 1970 UTC, but its name suggests local time")
            continue

        for path, value, _ in trace.leaves:
            if _ZONE_FIELD.fullmatch("".join(split_words(last_key(path)))) and not _UTC.fullmatch(str(value)):
                answer: Keys = {"timezone": str(value)}
                if _OFFSET.fullmatch(str(value)):
                    time = rule.time if rule.time_parts else f"{{field:{rule.time}}}"
                    time_format = ""
                    if rule.time_format:
                        time_format = f"{rule.time_format}%z"
                    answer = {"time": f"{time}{{field:{format_path(path)}}}", "time_format": time_format}
                text = f"{field} is read as UTC, but {format_path(path)} is {quote_value(value)}; set `timezone`?"
                yield Finding("question", text, (answer,))
                return  # One answer settles it for all messages.


def check_times_in_names(traces: Sequence[Trace]) -> Iterator[Finding]:
    """Ask about a key, a topic level or a value that is a time, because each message would start a new series."""
    for trace in traces:
        names = [name for row in trace.rows for name in (row.name, row.device)]
        steps = [(path[:end], step) for path, _, _ in trace.leaves for end, step in enumerate(path)]
        for parent, key in steps:
            if _is_time_in_name(key, names):
                answer: Keys = {"items": format_path((*parent, "*"), any_index=True), "time": "{key}"}
                yield _ask_about_time_in_name(key, answer)
                return

        for level in trace.sample.topic.split("/"):
            if _is_time_in_name(level, names):
                yield _ask_about_time_in_name(level)
                return

        for path, value, use in trace.leaves:
            if use.is_name and _is_time_in_name(str(value), names):
                yield _ask_about_time_in_name(f"{format_path(path, any_index=True)} = {value}")
                return


def _is_time_in_name(step: str | int, names: Sequence[str]) -> bool:
    return (
        bool(_TIME_KEY.fullmatch(str(step))) and is_time(("time",), step) and any(str(step) in name for name in names)
    )


def _ask_about_time_in_name(step: str | int, *answers: Keys) -> Finding:
    text = f"{step} looks like a time, but is part of a name, so each time would start a new series"
    return Finding("question", text, answers)


def check_compact_dates(traces: Sequence[Trace]) -> Iterator[Finding]:
    """Ask about a number such as 20260314 in a message whose rows have no time."""
    for trace in traces:
        if any(row.time_us for row in trace.rows):
            continue
        fields = {format_path(path): str(value) for path, value, use in trace.leaves if path and use.stored_in}
        for field, date in fields.items():
            if _COMPACT_DATE.fullmatch(date) and not is_other_moment((field,)):
                answers = tuple(
                    {"time": f"{{field:{field}}} {{field:{other}}}", "time_format": "%Y%m%d %H%M%S"}
                    for other, clock in fields.items()
                    if re.fullmatch(r"\d{6}", clock)
                )
                text = f"the rows get the time of receipt, but {field} looks like the date {date}"
                yield Finding("question", text, answers)
                return


def check_modifiers(traces: Sequence[Trace]) -> Iterator[Finding]:
    """Warn about fields that would shift the time or scale the values beside them, which a mapping cannot do."""
    shifts = []
    scales = []
    for trace in traces:
        for path, value, use in trace.leaves:
            if use.is_time or use.is_name or not is_number(value) or is_radio_detail(path):
                continue
            name = "".join(split_words(last_key(path)))
            if _TIME_SHIFT.fullmatch(name) and value and not is_time(path, value):
                shifts.append(format_path(path, any_index=True))
            elif _SCALE.fullmatch(name) and (not name.endswith("sf") or last_key(path).endswith("_SF")):
                scales.append(format_path(path, any_index=True))

    if shifts:
        yield Finding("warning", f"{list_some(shifts)} may shift the time of the values beside it, but is not applied")
    if scales:
        text = f"{list_some(scales)} may scale other values, but is not applied; `scale` sets a constant factor"
        yield Finding("warning", text)


def find_device_numbers(traces: Sequence[Trace]) -> set[LeafPath]:
    """Return the integer fields that are stored as readings, but seem to say which thing has sent the message."""
    numbers: dict[tuple[str, str, LeafPath], list[tuple[int, Trace]]] = defaultdict(list)
    for trace in traces:
        for path, value, use in trace.leaves:
            if path and use.stored_in and re.fullmatch(r"\d{1,15}", str(value)):
                numbers[trace.sample.topic, trace.rows[use.stored_in[0]].device, path].append((int(value), trace))

    # The readings of different things separate each other too, but have more values than the things' numbers.
    suspects: dict[str, LeafPath] = {}
    value_counts = {key: len({number for number, _ in occurrences}) for key, occurrences in numbers.items()}
    for key, occurrences in sorted(numbers.items(), key=lambda entry: value_counts[entry[0]]):
        topic, _, path = key
        is_varied = value_counts[key] > 1
        if is_varied and (last_key(path).lower() in _THING_WORDS or _separates_series(path, occurrences)):
            suspects.setdefault(topic, path)
    return {*suspects.values()}


def _separates_series(path: LeafPath, occurrences: Sequence[tuple[int, Trace]]) -> bool:
    """Return True if the field returns to an earlier value, and another reading jumps back and forth with it."""
    runs = [number for number, _ in itertools.groupby(number for number, _ in occurrences)]
    is_known = is_state(path) or is_radio_detail(path) or ends_with_quantity(last_key(path))
    never_returns = len(runs) == len(set(runs))
    is_switch = set(runs) == {0, 1}
    if is_known or never_returns or is_switch:
        return False

    readings: dict[LeafPath, dict[int, list[float]]] = defaultdict(lambda: defaultdict(list))
    for number, trace in occurrences:
        for other, _, use in trace.leaves:
            if other != path and use.stored_in and type(value := trace.rows[use.stored_in[0]].value) is float:
                readings[other][number].append(value)

    for groups in readings.values():
        values = [*itertools.chain(*groups.values())]
        noise = max(*(max(group) - min(group) for group in groups.values()), _NOISE * max(map(abs, values)))
        if len(values) > len(groups) and max(values) - min(values) > _STEADINESS * noise:
            return True
    return False
