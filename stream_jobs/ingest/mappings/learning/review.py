"""Correct drafts by what the real decoder makes of their samples, and keep only the answers that work."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence

from edgewater.errors import SettingsError
from stream_jobs.ingest.mappings.definition.config import ENTRIES_MAX

from .checks import check_mappings, explain_unwanted
from .drafts import Draft
from .field_kinds import find_unit, is_hardware_id, is_reception
from .samples import Finding, Keys, Sample, list_some
from .tables import is_written, parse_table
from .topic_levels import format_levels, is_generic
from .tracing import Row, Tracer, decode_samples

_ANSWERS_MAX = 3


def _find_reception(name: str) -> str:
    """Return the list of receiving gateways that the reading is in. Its positions mean another gateway each time."""
    for match in re.finditer(r"\.\d", name):
        list_name = name[: match.start()]
        if is_reception(tuple(list_name.split("."))):
            return list_name
    return ""


def correct_draft(draft: Draft, now_us: int) -> None:
    """Make the tables ignore identifiers, times and encoded data, and read the numbers that have a constant unit."""
    for table in draft.tables:
        # `ignore` applies before the prefix does.
        tracer = Tracer(parse_table(table | {"prefix": ""}), now_us)
        unwanted: dict[str, None] = {}
        measured_names = set()
        units = defaultdict(set)

        for trace in filter(None, map(tracer.trace, draft.samples)):
            for path, value, use in trace.leaves:
                if use.is_time and isinstance(path[-1], int):
                    unwanted |= {row.name: None for row in trace.rows if row.value == value}
                for number in use.stored_in:
                    row = trace.rows[number]
                    if reception := _find_reception(row.name):
                        unwanted[reception] = None
                    elif explain_unwanted(path or (trace.sample.topic.rpartition("/")[2],), value):
                        unwanted[row.name] = None
                    elif unit := find_unit(value):
                        units[row.device, row.name].add(unit)
                    elif not isinstance(row.value, str):
                        measured_names.add(row.name)

        ignored = [*table.get("ignore", ()), *(name for name in unwanted if name not in measured_names)]
        table["ignore"] = [*dict.fromkeys(ignored)][:ENTRIES_MAX]
        table["units"] = _list_constant_units(units)


def _list_constant_units(units_by_series: dict[tuple[str, str], set[str]]) -> list[str]:
    """Return the units that can be dropped, because no series changes between them and another."""
    constant: set[str] = set()
    changing: set[str] = set()
    for units in units_by_series.values():
        if len(units) == 1:
            constant |= units
        else:
            changing |= units
    return sorted(constant - changing)


def _find_merges(drafts: Sequence[Draft], now_us: int) -> Iterator[tuple[Row, dict[tuple[int, int, str], None]]]:
    """Yield a row of each series that has several sources. A source is a draft, one of its tables, and a topic."""
    sources: dict[tuple[str, str], dict[tuple[int, int, str], None]] = defaultdict(dict)
    examples = {}
    for draft_number, draft in enumerate(drafts):
        for table_number, table in enumerate(draft.tables):
            rows, _ = decode_samples(parse_table(table), draft.samples, now_us)
            for sample, sample_rows in zip(draft.samples, rows, strict=True):
                topic = re.sub(r"/[^/]*=[^/]*\Z", "/", sample.topic)
                for row in sample_rows:
                    sources[row.device, row.name][draft_number, table_number, topic] = None
                    examples[row.device, row.name] = row

    for series, series_sources in sources.items():
        if len(series_sources) > 1:
            yield examples[series], series_sources


def _list_differing_levels(topics: Sequence[str], topic: str) -> list[int]:
    levels = topic.split("/")
    others = [other.split("/") for other in topics]
    return [
        number for number, level in enumerate(levels) if any(other[number : number + 1] != [level] for other in others)
    ]


def _widen(table: Keys, topic: str, topics: Sequence[str]) -> Keys:
    """Return the changes that put the levels in which `topic` differs from `topics` into the table's names."""
    levels = topic.split("/")
    device = table.get("device")
    if not device:
        mapping = parse_table(table)
        rule = mapping.rule_for(topic) or mapping.rules[0]
        device = rule.device.text

    templates = device + table.get("prefix", "") + table.get("reading", "")
    differing = [number for number in _list_differing_levels(topics, topic) if f"{{{number}}}" not in templates]

    last = max(map(int, re.findall(r"\{(\d+)\}", device)), default=len(levels))
    before = [number for number in differing if number < last and levels[number] and not is_generic(levels[number])]
    if before:
        return {"device": f"{format_levels(before)}-{device}"}
    prefix = format_levels([number for number in differing if levels[number]], ".")
    return {"prefix": ".".join(part for part in (prefix, table.get("prefix")) if part)}


def separate_topics(drafts: Sequence[Draft], now_us: int) -> None:
    """Rename the series that several topics or tables would share. Report those that remain shared."""
    widened = set()
    for row, sources in [*_find_merges(drafts, now_us)]:
        topics = [topic for _, _, topic in sources]
        for draft_number, table_number, topic in sources:
            table = drafts[draft_number].tables[table_number]
            is_heard_twice = is_hardware_id(row.device) and re.match(r"\{field|\{key", table.get("device", ""))
            if "preset" in table or is_heard_twice or (draft_number, table_number) in widened:
                continue

            widened.add((draft_number, table_number))
            if len({*topics}) > 1:
                table |= _widen(table, topic, topics)
            elif list_name := re.sub(r"\.?\*|[{}]", "", table.get("items", "")).strip("."):
                table["prefix"] = ".".join(part for part in (list_name, table.get("prefix")) if part)

    reported = set()
    for row, sources in _find_merges(drafts, now_us):
        topics = [topic for _, _, topic in sources]
        draft_number, table_number, topic = next(iter(sources))
        table = drafts[draft_number].tables[table_number]

        # The topics of one Sparkplug device or one Tasmota plug differ only in the kind of message.
        kinds = {
            re.sub(r"/[ND](BIRTH|DATA|DEATH)/|^(tele|stat)/|/(STATE|RESULT|POWER\d?)$", "/", source_topic)
            for source_topic in topics
        }
        kind = "assumed" if "preset" in table and len(kinds) == 1 else "question"

        if (draft_number, table_number, kind) not in reported:
            reported.add((draft_number, table_number, kind))
            text = f"{list_some(topics)} all give {row.name} of {row.device}"
            if kind == "question":
                finding = Finding("question", f"{text}; is it the same thing?", (_widen(table, topic, topics),))
            else:
                finding = Finding("assumed", f"{text}, which is one series")
            drafts[draft_number].findings[table_number].append(finding)


def review_draft(draft: Draft, now_us: int) -> None:
    """Add the findings of the checks to the draft. A question without an answer that works becomes a warning."""
    checked = check_mappings([parse_table(table) for table in draft.tables], draft.samples, now_us)
    for table, findings, more in zip(draft.tables, draft.findings, checked, strict=True):
        findings[:] = [_verify_answers(table, finding, draft.samples, now_us) for finding in (*findings, *more)]


def _verify_answers(table: Keys, finding: Finding, samples: Sequence[Sample], now_us: int) -> Finding:
    answers = _list_working_answers(table, finding, samples, now_us)
    if finding.kind == "question" and not answers:
        return finding._replace(kind="warning", answers=())
    return finding._replace(answers=tuple(answers))


def _list_working_answers(table: Keys, finding: Finding, samples: Sequence[Sample], now_us: int) -> list[Keys]:
    """Return the answers that give other rows, lose no message and resolve the finding."""
    if not finding.answers:
        return []

    rows, errors = decode_samples(parse_table(table), samples, now_us)
    outcomes = [rows]
    affected_samples = [sample for sample in samples if sample.topic == finding.topic]

    answers = []
    for answer in finding.answers:
        try:
            mapping = parse_table(table | answer)
        except SettingsError:
            continue  # A field's name cannot be written in a template, or the format forbids the key.

        new_rows, new_errors = decode_samples(mapping, samples, now_us)
        is_timed = not answer.get("time") or any(row.time_us for sample_rows in new_rows for row in sample_rows)
        loses_messages = bool(new_errors.keys() - errors.keys())
        if new_rows in outcomes or loses_messages or not is_timed:
            continue
        if affected_samples:
            (remaining_findings,) = check_mappings([mapping], affected_samples, now_us)
            if any(other.subject == finding.subject for other in remaining_findings):
                continue

        outcomes.append(new_rows)
        changed = table | answer
        answers.append({key: value for key, value in answer.items() if is_written(key, changed) or table.get(key)})
        if len(answers) == _ANSWERS_MAX:
            break
    return answers
