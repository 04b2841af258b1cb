"""Check mappings against samples: nothing is lost unreported, no two things share a series, and the rows are plausible.

The checks look only at what the real decoder does. The answers that they suggest are not yet verified.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Any

from edgewater.errors import quote_value
from edgewater.protocol.streams import READINGS
from edgewater.text.plurals import count_of
from stream_jobs.ingest.mappings.definition.rules import Mapping

from .field_kinds import (
    is_annotation,
    is_bad_quality,
    is_encoded,
    is_identifier,
    is_label,
    is_number,
    is_payload_field,
    is_radio_detail,
    is_reception,
    is_sequence_number,
    is_state,
    is_value_field,
    last_key,
    split_words,
)
from .lost_spellings import check_spellings
from .missed_roles import (
    check_compact_dates,
    check_modifiers,
    check_stated_zone,
    check_times_in_names,
    find_device_numbers,
)
from .plausibility import check_stored_values, check_times, list_field_names
from .records import is_measured
from .samples import Finding, Keys, LeafPath, Sample, format_path, list_some
from .time_fields import is_time, is_time_name
from .topic_levels import ends_with_quantity
from .tracing import Row, Trace, Tracer, Use, decode_samples

_ENCODED = "encoded as hexadecimal, base64 or bytes"
_IDENTIFIER = "an identifier"
_SHOWN_FIELDS = 200
_DECODED_VALUES_MIN = 6
"""With this many measurements beside it, encoded data is taken for the raw form of those."""
_ANSWERED_FIELDS_MAX = 4
_SENDER_ADDRESS = re.compile(r"ip(_?addr(ess)?)?|(gateway|gw|hub|router)_?(id|name|mac|sn)?", re.IGNORECASE)


def check_mappings(
    mappings: Sequence[Mapping], samples: Sequence[Sample], now_us: int, *, report_errors: bool = True
) -> list[list[Finding]]:
    """Return the findings for each of the mappings, which all read the same samples."""
    tracers = [Tracer(mapping, now_us) for mapping in mappings]
    parsed = [sample for sample in samples if sample.value is not None]
    traces = [[*filter(None, map(tracer.trace, parsed))] for tracer in tracers]
    all_traces = [trace for mapping_traces in traces for trace in mapping_traces]
    times = _find_time_paths(all_traces)

    results = []
    for mapping, tracer, own_traces in zip(mappings, tracers, traces, strict=True):
        rows, errors = decode_samples(mapping, samples, now_us)
        findings = [*_report_errors(samples, errors)] if report_errors else []
        if tracer.untraced:
            findings.append(Finding("warning", f"{count_of(tracer.untraced, 'message')} had too many fields to check"))

        if mapping.stream == READINGS:
            findings += [*_check_merges(mapping, own_traces)] or _check_collisions(samples, rows)
            own_times = _find_time_paths(own_traces)
            findings += check_times(mapping, own_traces, rows, times - own_times, now_us)
            findings += check_stated_zone(mapping, own_traces)
            findings += check_times_in_names(own_traces)
            findings += check_compact_dates(own_traces)
            findings += check_modifiers(own_traces)
            findings += check_stored_values(mapping, own_traces)
            findings += check_spellings(mapping, own_traces)
        results.append(findings)

    results[0] += _check_conservation(all_traces)
    return [_remove_duplicates(findings) for findings in results]


def _find_time_paths(traces: Sequence[Trace]) -> set[LeafPath]:
    return {path for trace in traces for path, _, use in trace.leaves if use.is_time}


def _remove_duplicates(findings: list[Finding]) -> list[Finding]:
    by_text = {finding.text: finding for finding in findings}
    return list(by_text.values())


def _report_errors(samples: Sequence[Sample], errors: dict[int, str]) -> Iterator[Finding]:
    by_kind = defaultdict(list)
    for number, error in errors.items():
        by_kind[error.partition(":")[0]].append(number)
    for numbers in by_kind.values():
        more = f" (and so are {len(numbers) - 1} more)" if len(numbers) > 1 else ""
        yield Finding("warning", f"a message on {samples[numbers[0]].topic} is {errors[numbers[0]]}{more}")


def explain_unwanted(path: LeafPath, value: Any) -> str:
    """Return why the value should not be a reading, or ""."""
    if is_sequence_number(path, value):
        return "numbers the messages"
    is_fraction = len(path) > 1 and is_time_name(path[:-1]) and "nano" in str(path[-1]).lower()
    if is_time(path, value) or is_fraction or (is_time_name(path) and not isinstance(value, bool)):
        return "a time, not used for the rows"
    if is_identifier(path, value):
        return _IDENTIFIER
    if is_encoded(path, value):
        return _ENCODED
    return ""


def _check_conservation(traces: Sequence[Trace]) -> Iterator[Finding]:
    """Report the values that no mapping uses. Warn where they seem to be what the message is about."""
    used = set()
    measurements: Counter[int] = Counter()
    for trace in traces:
        for path, value, use in trace.leaves:
            if use != Use():
                used.add((id(trace.sample), path))
            if use.stored_in and is_measured(path, value) and not is_radio_detail(path):
                measurements[id(trace.sample)] += 1

    encoded = []
    by_reason: dict[str, list[str]] = defaultdict(list)
    for trace in traces:
        for path, value, _ in trace.leaves:
            if (id(trace.sample), path) in used:
                continue

            field = format_path(path, any_index=True) or f"the payload of {trace.sample.topic}"
            topic_path = (trace.sample.topic.rpartition("/")[2],)
            is_named_by_topic = not path or (path == ("value",) and is_identifier(topic_path, value))
            reason = explain_unwanted(topic_path if is_named_by_topic else path, value)
            by_reason[reason or _explain_unused(path)].append(field)
            if reason == _ENCODED and _hides_measurements(trace, path, measurements[id(trace.sample)]):
                encoded.append(field)
            elif is_bad_quality(path, value):
                yield Finding("warning", f"{field} marks a value as bad, but the value is stored like any other")

    if encoded:
        yield Finding(
            "warning", f"the values encoded in {list_some(encoded)} are not stored; the sender must decode them"
        )
    for reason, fields in by_reason.items():
        yield Finding("left out", f"{list_some(fields, _SHOWN_FIELDS)} ({reason})")


def _explain_unused(path: LeafPath) -> str:
    if is_reception(path):
        return "details of the reception"
    if is_annotation(path):
        return "describes a value"
    return "not read by the mapping"


def _hides_measurements(trace: Trace, path: LeafPath, stored: int) -> bool:
    """Return True unless the `stored` measurements seem to be what the encoded field contains."""
    if is_reception(path) or re.search("key|session", format_path(path), re.IGNORECASE):
        return False  # Keys and the tokens of gateways are encoded too, but measure nothing.
    is_decoded = stored >= _DECODED_VALUES_MIN or any(
        use.stored_in and re.search("decoded|object|parsed|payload", format_path(other[:-1]), re.IGNORECASE)
        for other, _, use in trace.leaves
    )
    return not stored or is_value_field(path) or (is_payload_field(path) and not is_decoded)


def _check_collisions(samples: Sequence[Sample], rows: Sequence[Sequence[Row]]) -> Iterator[Finding]:
    """Report a device and name that get two values for one time from one topic."""
    seen: dict[object, tuple[int, Any]] = {}
    for number, sample in enumerate(samples):
        for row in rows[number]:
            key = (sample.topic, row.device, row.name, row.time_us or -number, isinstance(row.value, str))
            first, value = seen.setdefault(key, (number, row.value))
            if value != row.value:
                text = (
                    f"{row.name} of {row.device} is both {quote_value(value)} and {quote_value(row.value)} at one "
                    f"time, and no field of {sample.topic} is known to tell them apart"
                )
                answers = () if first == number else ({"time": "", "time_format": ""},)
                yield Finding("question", text, answers, sample.topic, row.name)
                return


def _may_separate(path: LeafPath, value: Any) -> bool:
    """Return True if a change of this field suggests that the values beside it belong to another thing."""
    if is_label(path, value):
        return True
    if not isinstance(value, str) or is_measured(path, value) or is_number(value) or is_radio_detail(path):
        return False
    return not (is_state(path) or explain_unwanted(path, value) or re.match(r"[-+]?\d+[,:. ]\d", value))


def _may_name_value(row: Row, path: LeafPath, value: Any) -> bool:
    """Return True if the row is a field such as `value`, and this field may say what it measures."""
    is_remark = re.search("stat|qual|^q|rssi|snr|batt|count|uptime|^old|^prev|raw|^lc$", last_key(path), re.IGNORECASE)
    is_code = type(value) is int or not (is_number(value) or is_measured(path, value))
    is_code &= not ends_with_quantity(last_key(path))
    is_unnamed = is_value_field((row.name,)) and len(split_words(row.name)) == 1
    return is_unnamed and is_code and not (is_remark or is_value_field(path) or explain_unwanted(path, value))


def _find_scope(path: LeafPath) -> LeafPath:
    """Return the path of the innermost list element that contains the value."""
    while path and not isinstance(path[-1], int):
        path = path[:-1]
    return path


def _list_contexts(trace: Trace) -> Iterator[tuple[Row, list[tuple[LeafPath, Any]]]]:
    """Yield each stored number's row with the fields around it that are part of neither a name nor the time."""
    by_scope = defaultdict(list)
    for path, value, use in trace.leaves:
        is_named_field = bool(path) and isinstance(path[-1], str)
        if is_named_field and type(value) in (str, int) and not (use.is_name or use.is_time):
            by_scope[_find_scope(path)].append((path, value))

    for path, _, use in trace.leaves:
        around = [leaf for end in range(len(path)) for leaf in by_scope.get(path[:end], ()) if leaf[0] != path]
        for number in use.stored_in:
            if not isinstance(trace.rows[number].value, str):
                yield trace.rows[number], around


def _check_merges(mapping: Mapping, traces: Sequence[Trace]) -> Iterator[Finding]:
    """Ask about each field that changes within a series, if it is a label or it separates values of one time."""
    labels: dict[object, Any] = {}
    moments: dict[object, tuple[Any, dict[str, Any]]] = {}
    varying_fields: dict[str, tuple[LeafPath, str, str]] = {}
    device_numbers = find_device_numbers(traces)

    for number, trace in enumerate(traces):
        suspects = {path for path, value, _ in trace.leaves if _may_separate(path, value)} | device_numbers
        if (rule := mapping.rule_for(trace.sample.topic)) and not rule.device.fields:
            # Without another identifier, a gateway or an address may be the sender itself.
            suspects |= {path for path, _, _ in trace.leaves if _SENDER_ADDRESS.fullmatch(format_path(path))}

        names = {path: format_path(path, any_index=True) for path, _, _ in trace.leaves}
        for row, around in _list_contexts(trace):
            series = (trace.sample.topic, row.device, row.name)
            context = {names[path]: value for path, value in around}
            first_value, first_context = moments.setdefault((series, row.time_us or -number), (row.value, context))
            for path, value in around:
                field = names[path]
                if path in suspects or _may_name_value(row, path, value):
                    first = labels.setdefault((series, field), value)
                elif first_value != row.value and not is_measured(path, value) and not explain_unwanted(path, value):
                    first = first_context.get(field, value)
                else:
                    continue

                if first != value and field not in varying_fields:
                    text = (
                        f"{field} is {quote_value(first)} and {quote_value(value)} for the same reading {row.name} of "
                        f"{row.device}; does it tell different things apart?"
                    )
                    varying_fields[field] = (path, text, trace.sample.topic)

    for path, text, topic in [*varying_fields.values()][:_ANSWERED_FIELDS_MAX]:
        yield Finding(
            "question", text, _list_separations(mapping, path, topic), topic, format_path(path, any_index=True)
        )


def _list_separations(mapping: Mapping, path: LeafPath, topic: str) -> tuple[Keys, ...]:
    rule = mapping.rule_for(topic) or mapping.rules[0]
    prefix = f"{rule.prefix.text}." if rule.prefix else ""

    answers = []
    for field in list_field_names(path):
        answers.append({"device": f"{rule.device.text}-{{field:{field}}}"})
        answers.append({"prefix": f"{prefix}{{field:{field}}}"})
    return tuple(answers)
