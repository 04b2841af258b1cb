"""Propose mappings for sampled messages: presets for known systems, and explicit mappings for the rest. No I/O.

Guarantees: every sampled topic is shown with its rows or listed as skipped, with the reason. Every value in a mapped
message is used or listed as left out. Doubts are written above their mapping; `learning/` finds them.
"""

import re
import time
from collections import defaultdict
from collections.abc import Mapping as Map
from collections.abc import Sequence
from typing import NamedTuple

from edgewater.errors import SettingsError
from stream_jobs.ingest.mappings.definition.config import MAPPINGS_MAX

from .clocks import check_clocks
from .device_checks import check_devices
from .drafts import Draft, draft_mappings
from .plausibility import format_time
from .review import correct_draft, review_draft, separate_topics
from .samples import Finding, Keys, Sample, SampledMessage, parse_sample
from .sorted_topics import SortedTopics
from .system_drafts import draft_statestream, draft_system
from .tables import format_comment, format_key, format_table, is_written, parse_table
from .tracing import Row, decode_samples

__all__ = ["MappingProposal", "SampledMessage", "parse_sample", "propose_mappings"]

SHOWN_READINGS = 4
_DOUBTS = ("warning", "question")
_KINDS = ("left out", "assumed", *_DOUBTS)


class MappingProposal(NamedTuple):
    """The text of a settings file, and the numbers of topics that it maps (`taken`) and skips (`passed_over`)."""

    text: str
    taken: int
    passed_over: int
    doubts: tuple[list[str], ...] = ()
    """The lines of each question and warning in the text, with the name of its mapping or topic."""


def propose_mappings(
    messages: Sequence[SampledMessage], now_us: int | None = None, arrivals_us: Map[SampledMessage, int] | None = None
) -> MappingProposal:
    """Propose mappings for the messages, as a settings file whose comments show what each topic becomes.

    `arrivals_us` has the time of receipt of each live message, by which its sender's clock is judged.
    """
    now_us = now_us or time.time_ns() // 1000
    topics = SortedTopics(messages, now_us)
    all_topics = [*topics.payloads]

    candidates = []
    for system in topics.systems.values():
        try:
            candidates.append(draft_system(system, topics, messages, now_us))
        except SettingsError as error:
            _skip_invalid(topics, [*system.filters, *system.companions], error)
    candidates += [draft_statestream(base, topics) for base in topics.statestreams]
    candidates += draft_mappings(topics.explicit, topics.formats, all_topics)

    drafts: list[Draft] = []
    for draft in candidates:
        try:
            mapping_count = len(draft.tables) + sum(len(earlier.tables) for earlier in drafts)
            if mapping_count > MAPPINGS_MAX:
                raise SettingsError(f"a file has at most {MAPPINGS_MAX} mappings; learn the rest with --topic")
            check_clocks(draft, arrivals_us or {}, now_us)
            correct_draft(draft, now_us)
            for table in draft.tables:
                parse_table(table)
        except SettingsError as error:
            _skip_invalid(topics, [sample.topic for sample in draft.samples], error)
        else:
            drafts.append(draft)

    separate_topics(drafts, now_us)
    check_devices([draft for draft in drafts if not draft.has_certain_device], all_topics, now_us)
    for draft in drafts:
        review_draft(draft, now_us)
    return _format_proposal(drafts, topics, now_us)


def _skip_invalid(topics: SortedTopics, members: Sequence[str], error: SettingsError) -> None:
    for topic in members:
        topics.skip(topic, re.sub(r"^proposal:\d+: ", "", str(error)), is_doubt=True)


def _format_proposal(drafts: Sequence[Draft], topics: SortedTopics, now_us: int) -> MappingProposal:
    parts: list[str] = []
    doubts: list[list[str]] = []
    mapped: set[str] = set()
    names: set[str] = set()

    for draft in drafts:
        # A system may have sent only repetitions so far, or only its serial number while it waits for a keep-alive.
        expects_rows = bool(draft.samples) and "keep_alive" not in draft.tables[0]
        if expects_rows and not any(_preview_topics(table, draft.samples, now_us) for table in draft.tables):
            reason = _explain_missing_rows(draft)
            for topic in dict.fromkeys(sample.topic for sample in draft.samples):
                topics.skip(topic, reason, is_doubt=True)
            continue

        for table, findings in zip(draft.tables, draft.findings, strict=True):
            name = _choose_name(table, names)
            previews = _preview_topics(table, draft.samples, now_us)
            mapped |= previews.keys()
            lines = [f"  {topic} -> {preview}" for topic, preview in previews.items()]
            for finding in sorted(findings, key=lambda finding: _KINDS.index(finding.kind)):
                described = _describe_finding(finding, table, draft.samples, now_us)
                lines += described
                if finding.kind in _DOUBTS:
                    doubts.append([f"{name}: {described[0]}", *described[1:]])
            parts.append("\n".join([*map(format_comment, lines), format_table(name, table)]))

    skipped = sorted(topics.payloads.keys() - mapped)
    if skipped:
        lines = ["skipped:"]
        for topic in skipped:
            reason = topics.skipped.get(topic, "it gives no rows; see the remarks at its mapping")
            lines.append(f"  {topic}: {reason}")
        parts.append("\n".join(map(format_comment, lines)))
    return MappingProposal("\n\n".join(parts) + "\n", len(mapped), len(skipped), (*doubts, *topics.doubts))


def _explain_missing_rows(draft: Draft) -> str:
    reasons = []
    for findings in draft.findings:
        reasons += [finding.text for finding in findings if finding.kind in _DOUBTS]
    if not reasons:
        reasons = [f"left out: {finding.text}" for finding in draft.findings[0] if finding.kind == "left out"]
    return "; ".join(reasons) or "it has no values"


def _choose_name(table: Keys, used_names: set[str]) -> str:
    base = table.get("preset") or re.sub(r"[^A-Za-z0-9_]+", "-", table["topic"]).strip("-")[:40] or "all"

    name = base
    number = 1
    while name in used_names:
        number += 1
        name = f"{base}-{number}"
    used_names.add(name)
    return name


def _describe_finding(finding: Finding, table: Keys, samples: Sequence[Sample], now_us: int) -> list[str]:
    lines = [f"{finding.kind.upper() if finding.kind in _DOUBTS else finding.kind}: {finding.text}"]
    for answer in finding.answers:
        changes = ", ".join(
            format_key(key, value) if is_written(key, table | answer) else f"remove {key}"
            for key, value in answer.items()
        )
        previews = _preview_topics(table | answer, samples, now_us)
        preview = previews.get(finding.topic) or next(iter(previews.values()), "")
        lines.append(f"  alternative: {changes}  ->  {preview}")
    return lines


def _preview_topics(table: Keys, samples: Sequence[Sample], now_us: int) -> dict[str, str]:
    """Describe the last rows that the mapping makes of each topic."""
    rows_by_sample, _ = decode_samples(parse_table(table), samples, now_us)

    last_rows = {}
    devices: dict[str, set[str]] = defaultdict(set)
    for sample, rows in zip(samples, rows_by_sample, strict=True):
        if rows:
            last_rows[sample.topic] = rows
            devices[sample.topic].update(row.device for row in rows)
    return {topic: _describe_rows(rows, len(devices[topic])) for topic, rows in last_rows.items()}


def _describe_reading(row: Row) -> str:
    if isinstance(row.value, str):
        return f"{row.name} = {row.value[:40]}"
    return f"{row.name} = {row.value:.15g}"


def _describe_rows(rows: Sequence[Row], devices: int) -> str:
    first = rows[0]
    examples = [row for row in rows if row.device == first.device and row.time_us == first.time_us][:SHOWN_READINGS]

    text = first.device
    if first.time_us:
        text += f" at {format_time(first.time_us)}"
    text += ": " + ", ".join(map(_describe_reading, examples))
    if len(rows) > len(examples):
        text += f", {len(rows) - len(examples)} more"
    if devices > 1:
        text += f" ({devices} devices)"
    return text
