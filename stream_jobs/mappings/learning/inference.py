"""Propose mappings for sampled messages: presets for known systems, and explicit mappings for the rest. No I/O.

Guarantees: every sampled topic is shown with its rows or listed as skipped, with the reason. Every value in a mapped
message is used or listed as left out. Doubts are written above their mapping; `learning/` finds them.
"""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from edgewater.errors import DecodeError, SettingsError
from stream_jobs.mappings.decoding.payloads import PAYLOAD_BYTES_MAX
from stream_jobs.mappings.definition.config import MAPPINGS_MAX
from stream_jobs.mappings.definition.presets import PRESETS
from stream_jobs.mappings.formats.detection import describe_binary, detect_format
from stream_jobs.mappings.formats.parsers import PARSERS

from .device_checks import check_devices
from .drafts import Draft, draft_mappings
from .known_systems import detect_preset
from .plausibility import format_time
from .records import is_measured
from .review import correct_draft, review_draft, separate_topics
from .samples import Finding, Keys, Sample, list_leaves
from .tables import format_comment, format_key, format_table, parse_table
from .tracing import Row, decode_samples

__all__ = ["MappingProposal", "SampledMessage", "parse_sample", "propose_mappings"]

SHOWN_READINGS = 4
_NOT_FROM_A_DEVICE = re.compile(r"homeassistant/.*/config|tasmota/discovery/.*|cmnd/.*|.*/(set|get|cmd|command)")
_REBIRTH_NOTE = (
    "the mapping may publish a Rebirth command to a node whose aliases it does not know; "
    "without `rebirth`, such messages are dead letters until the node's next birth"
)
_DOUBTS = ("warning", "question")
_KINDS = ("left out", "assumed", *_DOUBTS)


class SampledMessage(NamedTuple):
    topic: str
    payload: bytes


class MappingProposal(NamedTuple):
    """The text of a settings file, and the numbers of topics that it maps (`taken`) and skips (`passed_over`)."""

    text: str
    taken: int
    passed_over: int
    doubts: tuple[list[str], ...] = ()
    """The lines of each question and warning in the text, with the name of its mapping or topic."""


def parse_sample(message: SampledMessage, payload_format: str) -> Sample:
    """Return the message with its value. An unreadable one has none, and the checks report it as a dead letter."""
    try:
        # A Sparkplug message depends on earlier ones, and its format leaves nothing to guess.
        value = None if payload_format == "sparkplug" else PARSERS[payload_format](message.payload)
    except DecodeError:
        value = None
    return Sample(*message, value)


class _Topics:
    """Sorts the sampled topics into those of a preset, those that need an explicit mapping, and the skipped ones."""

    def __init__(self, messages: Sequence[SampledMessage], now_us: int) -> None:
        self.skipped: dict[str, str] = {}
        self.doubts: list[list[str]] = []
        self.formats: dict[str, str] = {}
        self.explicit: dict[str, list[Sample]] = {}
        self.presets: dict[tuple[str, str, str], set[str]] = defaultdict(set)
        self._now_us = now_us

        payloads = defaultdict(list)
        for topic, payload in messages:
            payloads[topic].append(payload)
        self.all = [*payloads]
        for topic, topic_payloads in payloads.items():
            self._add(topic, topic_payloads)

    def skip(self, topic: str, reason: str, *, is_doubt: bool) -> None:
        self.skipped[topic] = reason
        if is_doubt:
            self.doubts.append([f"{topic}: skipped: {reason}"])

    def _add(self, topic: str, payloads: list[bytes]) -> None:
        if not topic or re.search(r"[+#\0]", topic):
            self.skip(topic, "this is not a valid topic", is_doubt=True)
            return
        if min(map(len, payloads)) > PAYLOAD_BYTES_MAX:
            self.skip(topic, f"its payloads have more than {PAYLOAD_BYTES_MAX} bytes", is_doubt=True)
            return

        detected = detect_format(topic, payloads)
        if detected.format is None:
            reason = detected.problems[0]
            if "binary" in reason:
                advice = describe_binary(topic, max(payloads, key=len))
                reason += f"; {advice}; a recording of binary payloads needs --hex"
            self.skip(topic, reason, is_doubt=True)
            return

        # A preset's system sends numbers as numbers, so its texts are not split.
        is_plain = detected.format == "text" and detect_preset(topic, [""]) is not None
        self.formats[topic] = "json" if is_plain else detected.format
        samples = [parse_sample(SampledMessage(topic, payload), self.formats[topic]) for payload in payloads]

        if not any(payloads) or (detected.format != "sparkplug" and not detected.values):
            self.skip(topic, "its payloads are empty", is_doubt=False)
        elif self._try_preset(topic, samples):
            return
        elif _NOT_FROM_A_DEVICE.fullmatch(topic):
            self.skip(topic, "it seems to carry commands or discovery messages", is_doubt=False)
        else:
            self.explicit[topic] = samples

    def _try_preset(self, topic: str, samples: list[Sample]) -> bool:
        """Return False if there is no preset for the topic, or if its preset would drop all of its numbers."""
        payload_format = self.formats[topic]
        if payload_format == "influx":
            return False
        preset = detect_preset(topic, [sample.value for sample in samples])
        if preset is None:
            return False

        mapping = parse_table(_to_preset_keys(*preset, payload_format))
        if payload_format == "sparkplug" or any(decode_samples(mapping, samples, self._now_us)[0]):
            self.presets[(*preset, payload_format)].add(topic)
            return True

        has_numbers = any(is_measured(*leaf) for sample in samples for leaf in list_leaves(sample.value))
        if has_numbers and not mapping.ignores(topic) and "/$" not in topic:
            return False
        self.skip(topic, f"the preset {preset[0]} takes nothing from it", is_doubt=False)
        return True


def _to_preset_keys(name: str, topic_filter: str, payload_format: str) -> Keys:
    return {
        "preset": name,
        "topic": "" if topic_filter == PRESETS[name].topic else topic_filter,
        "format": "" if payload_format == "json" else payload_format,
    }


def _draft_presets(topics: _Topics, messages: Sequence[SampledMessage]) -> list[Draft]:
    drafts = []
    for name, topic_filter, payload_format in [*topics.presets]:
        if payload_format == "json-in-string":  # It reads plain JSON too.
            json_topics = topics.presets.pop((name, topic_filter, "json"), set())
            topics.presets[name, topic_filter, payload_format] |= json_topics

    for (name, topic_filter, payload_format), members in topics.presets.items():
        keys = _to_preset_keys(name, topic_filter, payload_format)
        mapping = parse_table(keys)
        keys["ignore_topics"] = [
            topic
            for topic in topics.all
            if topic not in members and topic not in topics.skipped and mapping.rule_for(topic)
        ]

        samples = [parse_sample(message, payload_format) for message in messages if message.topic in members]
        keys["rebirth"] = payload_format == "sparkplug"
        findings = [Finding("assumed", _REBIRTH_NOTE)] if keys["rebirth"] else []
        drafts.append(Draft([keys], samples, [findings]))
    return drafts


def propose_mappings(messages: Sequence[SampledMessage], now_us: int | None = None) -> MappingProposal:
    """Propose mappings for the messages, as a settings file whose comments show what each topic becomes."""
    now_us = now_us or time.time_ns() // 1000
    topics = _Topics(messages, now_us)

    drafts: list[Draft] = []
    for draft in [*_draft_presets(topics, messages), *draft_mappings(topics.explicit, topics.formats, topics.all)]:
        try:
            mapping_count = len(draft.tables) + sum(len(earlier.tables) for earlier in drafts)
            if mapping_count > MAPPINGS_MAX:
                raise SettingsError(f"a file has at most {MAPPINGS_MAX} mappings; learn the rest with --topic")
            correct_draft(draft, now_us)
            for table in draft.tables:
                parse_table(table)
        except SettingsError as error:
            for topic in dict.fromkeys(sample.topic for sample in draft.samples):
                topics.skip(topic, re.sub(r"^proposal:\d+: ", "", str(error)), is_doubt=True)
        else:
            drafts.append(draft)

    separate_topics(drafts, now_us)
    check_devices(drafts, topics.all, now_us)
    for draft in drafts:
        review_draft(draft, now_us)
    return _format_proposal(drafts, topics, now_us)


def _format_proposal(drafts: Sequence[Draft], topics: _Topics, now_us: int) -> MappingProposal:
    parts: list[str] = []
    doubts: list[list[str]] = []
    mapped: set[str] = set()
    names: set[str] = set()

    for draft in drafts:
        if not any(_preview_topics(table, draft.samples, now_us) for table in draft.tables):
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

    skipped = sorted({*topics.all} - mapped)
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
        changes = ", ".join(format_key(key, value) if value else f"remove {key}" for key, value in answer.items())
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
    return f"{row.name} = {row.value:g}"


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
