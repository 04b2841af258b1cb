"""Say where the device is only a guess, and which identifiers a filter fixes.

Samples often cannot show which part of a topic or payload is the device, so the burden of proof is on the mapping.
Evidence is several names at one level with the same readings, a field that confirms the level, or an identifier
without a rival. The answers are not yet verified.
"""

import itertools
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from stream_jobs.ingest.mappings.definition.topic_patterns import to_device_name, topic_matches

from .drafts import Draft
from .field_kinds import is_annotation, is_label, is_value_field, rank_device_field
from .samples import Finding, Keys, Sample, format_path, list_leaves, list_some
from .tables import parse_table
from .topic_levels import (
    Likeness,
    ends_with_quantity,
    find_repeated_things,
    format_levels,
    has_serial,
    is_generic,
    rate_level,
)
from .tracing import decode_samples

_SHOWN_DEVICES = 6
_CHANGING = re.compile(r"\d\d?:\d\d(:\d\d)?|\d{4}-\d\d-\d\d.*|1\d{9}(\d{3})?|-?\d+[.;,]\d+|[0-9a-f]{8}-[0-9a-f-]{27}")
"""Levels that look like a time, a position or the identifier of a message."""
_FIRST_LEVEL = "{} is taken for the system, but may be the device"
_NO_NAME = "no level of the topic looks like a name"
_PRESETS_BY_SHAPE = ("tasmota", "shelly1", "zigbee2mqtt", "esphome", "thingsboard")
"""The presets that take any payload, so that other senders can use their topics."""


class _Topic(NamedTuple):
    """The devices and readings that one table makes of one topic."""

    levels: list[str]
    table: Keys
    sample: Sample
    devices: list[str]
    readings: set[str]

    @property
    def device_levels(self) -> list[int]:
        """The levels in the device's name."""
        return _list_levels(self.table.get("device", ""))


def _list_levels(template: str) -> list[int]:
    return [int(number) for number in re.findall(r"\{(\d+)\}", template)]


def _is_telling(name: str) -> bool:
    """Return False for a name such as `value` or `data.0`, which different quantities share."""
    return any(not (is_generic(part) or part.isdecimal() or is_value_field((part,))) for part in name.split("."))


def _list_topics(table: Keys, samples: Sequence[Sample], now_us: int) -> list[_Topic]:
    topics: dict[str, _Topic] = {}
    rows_by_sample, _ = decode_samples(parse_table(table), samples, now_us)
    for sample, rows in zip(samples, rows_by_sample, strict=True):
        if rows:
            topic = topics.setdefault(sample.topic, _Topic(sample.topic.split("/"), table, sample, [], set()))
            topic.devices[:] = dict.fromkeys([*topic.devices, *(row.device for row in rows)])
            topic.readings.update(row.name for row in rows if not isinstance(row.value, str) and _is_telling(row.name))
    return [*topics.values()]


def check_devices(drafts: Sequence[Draft], all_topics: Sequence[str], now_us: int) -> None:
    """Add the findings about devices and filters to the drafts."""
    tables = []
    for draft in drafts:
        for table, findings in zip(draft.tables, draft.findings, strict=True):
            if topics := _list_topics(table, draft.samples, now_us):
                tables.append((findings, topics))
    everything = [topic for _, topics in tables for topic in topics]
    repeated = find_repeated_things({topic.sample.topic: topic.readings for topic in everything})

    asked: set[str] = set()
    for findings, topics in tables:
        devices = [*dict.fromkeys(device for topic in topics for device in topic.devices)]
        names = f"the device{'s are' if len(devices) > 1 else ' is'} {list_some(devices, _SHOWN_DEVICES)}"
        if "preset" in topics[0].table:
            findings.extend(_check_preset(topics, names, all_topics))
            continue

        findings.extend(_check_filter(topics[0]))
        own = {topic.sample.topic for topic in topics}
        others = [topic for topic in everything if topic.sample.topic not in own]
        for topic in topics:
            if _is_established(topic, others, repeated):
                continue
            reason = (
                _explain_split(topic, others)
                or _explain_fields(topic, len(devices))
                or _explain_levels(topic, everything, repeated)
            )
            if reason:
                finding = _report_guess(topic, names, reason, all_topics, was_asked=names in asked)
                findings.append(finding)
                if finding.kind == "question":
                    asked.add(names)
                break
        else:
            if topics[0].device_levels and not any(
                _is_proven(topics[0], number, repeated) for number in topics[0].device_levels
            ):
                findings.append(Finding("assumed", f"{names}, a guess, because nothing else in the topic is a name"))


def _report_guess(topic: _Topic, names: str, reason: str, all_topics: Sequence[str], *, was_asked: bool) -> Finding:
    """Return a question about the device, or only an assumption if the doubt is weak or was raised before."""
    answers = tuple(_list_answers(topic, all_topics))
    first_level = next(filter(None, topic.levels), "")
    is_weak = reason == _FIRST_LEVEL.format(first_level) or (reason == _NO_NAME and not answers)

    text = f"{names}, which is a guess: {reason}"
    if was_asked or is_weak:
        return Finding("assumed", text, answers)
    return Finding("question", f"{text}; is that right?", answers)


def _is_established(topic: _Topic, others: Sequence[_Topic], repeated: set[tuple[str, ...]]) -> bool:
    """Return True for one of several like things, and for a remark on a device that another mapping answers for."""
    if topic.device_levels and (*topic.levels[: topic.device_levels[-1] + 1],) in repeated:
        return True
    return not topic.readings and any(other.readings and other.devices == topic.devices for other in others)


def _check_preset(topics: Sequence[_Topic], names: str, all_topics: Sequence[str]) -> Iterator[Finding]:
    """Ask where only the shape of the topics speaks for the preset's device."""
    preset = topics[0].table["preset"]
    if preset in _PRESETS_BY_SHAPE:
        for topic in topics:
            if rivals := _find_preset_rivals(topic):
                text = f"{names}, which is a guess: {list_some(rivals.values())} may be the device too; is that right?"
                yield Finding("question", text, tuple({"device": template} for template in rivals))
                break

    if any(topic.devices == ["me"] for topic in topics):
        yield Finding("assumed", "all senders on v1/devices/me are one device, because only their logins differ")
    if preset == "esphome" and not any(_confirms_esphome(topic, all_topics) for topic in topics):
        text = (
            f"{names}, which is a guess: only the shape of the topics suggests ESPHome; is that right? "
            "For Home Assistant's Statestream, use the mapping in docs/home-assistant.md"
        )
        yield Finding("question", text, ({"device": "{-2}"}, {"device": "{-4}-{-2}"}))


def _find_preset_rivals(topic: _Topic) -> dict[str, str]:
    """Return the fields and levels that may name the device instead, as templates with their values."""
    rivals = {}
    for field, (value, rank) in _list_labels(topic).items():
        if rank in (0, 1) and "." not in field and topic.readings:
            rivals[f"{{field:{field}}}"] = value

    if topic.table["preset"] in ("tasmota", "shelly1") and not any(map(has_serial, topic.devices)):
        for number, level in enumerate(topic.levels[:-1]):
            if has_serial(level):
                rivals[f"{{{number}}}"] = level

    return {template: value for template, value in rivals.items() if to_device_name(value) not in topic.devices}


def _confirms_esphome(topic: _Topic, all_topics: Sequence[str]) -> bool:
    """ESPHome sends plain values, so only its `status` and `debug` topics or a node's name can confirm it."""
    if topic.levels[-1] == "status" or rate_level(topic.levels, len(topic.levels) - 4) >= Likeness.NUMBERED:
        return True
    node_levels = topic.levels[:-3]
    return any("/".join([*node_levels, last]) in all_topics for last in ("status", "debug"))


def _check_filter(topic: _Topic) -> Iterator[Finding]:
    levels = topic.table["topic"].split("/")
    first = next((number for number, level in enumerate(levels) if level), 0)
    last_device_level = max(topic.device_levels, default=0)

    fixed = []
    for number, level in enumerate(levels):
        if level == "+" or is_generic(level):
            continue
        likeness = rate_level(levels, number)
        is_numbered_device = number in topic.device_levels and likeness >= Likeness.NUMBERED
        may_name_thing = re.search(r"\d", level) or (likeness and number <= last_device_level)
        if may_name_thing and (number > first or is_numbered_device):
            fixed.append(level)

    if fixed:
        is_changing = any(map(_CHANGING.fullmatch, fixed)) or sum(map(str.isdecimal, fixed)) > 1
        text = (
            f"the filter fixes {list_some(fixed, len(fixed))}, so topics with other values there are not read; "
            "write + for a level that changes, and add the level to `device` if it names a thing"
        )
        if is_changing:
            yield Finding("question", text, tuple(_list_open_ends(topic)))
        else:
            yield Finding("assumed", text)


def _list_open_ends(topic: _Topic) -> Iterator[Keys]:
    """Yield mappings whose device is the first serial numbers in the topic, and that read any levels after those."""
    levels = topic.table["topic"].split("/")
    start = next((number for number, level in enumerate(topic.levels) if has_serial(level)), len(levels))
    for end in range(start + 1, len(levels)):
        if not has_serial(topic.levels[end - 1]):
            return
        yield {
            "device": format_levels(range(start, end)),
            "topic": "/".join([*levels[:start], *"+" * (end - start), "#"]),
        }


def _explain_split(topic: _Topic, others: Sequence[_Topic]) -> str:
    """Return why another mapping seems to give the same thing another name, or ""."""
    for other in others:
        if {*topic.devices} & {*other.devices} or topic.levels[0] != other.levels[0]:
            continue

        end = max(other.device_levels, default=0) + 1
        is_below = end > 1 and topic.levels[:end] == other.levels[:end] and "{field" not in other.table["device"]
        own = f"-{topic.devices[0]}-"
        foreign = f"-{other.devices[0]}-"
        # Of two names, the longer one is in doubt, unless a preset gives it.
        is_part = foreign in own or (own in foreign and "preset" in other.table)
        if (is_below or is_part) and len(topic.devices) == len(other.devices) == 1:
            return f"{other.sample.topic} gives the device {other.devices[0]}, which may be the same thing"
    return ""


def _list_labels(topic: _Topic) -> dict[str, tuple[str, int | None]]:
    """Map each field that may name a device to its value and its rank."""
    labels = {}
    for path, value in list_leaves(topic.sample.value):
        is_outside_lists = bool(path) and all(isinstance(step, str) for step in path)
        if is_outside_lists and is_label(path, value) and not is_annotation(path):
            labels[format_path(path)] = (str(value), rank_device_field(path, value))
    return labels


def _explain_fields(topic: _Topic, devices: int) -> str:
    """Return why the fields in the device's name may not be the device, or ""."""
    labels = _list_labels(topic)
    fields = [field for field in re.findall(r"\{field:(.*?)\}", topic.table["device"]) if field in labels]
    if not fields or devices > 1:
        return ""  # No field is in the name, or the samples show that it tells devices apart.

    value, rank = labels[fields[0]]
    if rank is None or (rank == 2 and value not in topic.levels):
        return f"{fields[0]} has only one value, which may be a model or a kind of message"

    bare_value = re.sub(r"\W", "", value).lower()
    for number, level in enumerate(topic.levels):
        is_unused_identifier = number not in topic.device_levels and rate_level(topic.levels, number) == Likeness.UNIQUE
        repeats_field = bare_value in re.sub(r"\W", "", level).lower()
        if is_unused_identifier and not repeats_field:
            return f"{level} in the topic looks like an identifier too"
    return ""


def _is_proven(topic: _Topic, number: int, repeated: set[tuple[str, ...]]) -> bool:
    level = topic.levels[number]
    return (
        (*topic.levels[: number + 1],) in repeated
        or rate_level(topic.levels, number) >= Likeness.NUMBERED
        or any(value.lower() == level.lower() and rank is not None for value, rank in _list_labels(topic).values())
    )


def _has_unlike_sibling(topic: _Topic, everything: Sequence[_Topic]) -> bool:
    """Return True if another word in the place of the device's last level comes with entirely different readings."""
    device_levels = topic.device_levels
    last = device_levels[-1]
    if last == 0:
        return False  # Another first level is another system.

    name = topic.levels[last]
    for other in everything:
        if other.device_levels != device_levels or other.levels[:last] != topic.levels[:last]:
            continue
        other_name = other.levels[last]
        has_same_numbers = re.findall(r"\d+", other_name) == re.findall(r"\d+", name)
        if other_name != name and has_same_numbers and other.readings.isdisjoint(topic.readings):
            return True
    return False


def _explain_levels(topic: _Topic, everything: Sequence[_Topic], repeated: set[tuple[str, ...]]) -> str:
    """Return why the levels in the device's name may not be the device, or ""."""
    levels = topic.levels
    device_levels = topic.device_levels
    if not device_levels:
        return ""

    last = levels[device_levels[-1]]
    is_proven = _is_proven(topic, device_levels[-1], repeated)
    likeness = max(rate_level(levels, device_levels[-1]), Likeness.NUMBERED if is_proven else Likeness.NONE)
    has_quantities = any(map(ends_with_quantity, levels[device_levels[-1] + 1 :]))
    if (ends_with_quantity(last) and not has_quantities) or _has_unlike_sibling(topic, everything):
        return f"{last} may name a quantity or a kind of message"
    if likeness and not is_proven and len(device_levels) > 1:
        return (
            f"nothing shows that {last} is a thing, and not a part of {levels[device_levels[0]]} or a kind of message"
        )

    first = next(number for number, level in enumerate(levels) if level)
    # A plain value needs one level as its name, and a first level is more often the system than the device.
    naming_levels = [*device_levels, *_list_levels(topic.table.get("reading", ""))[-1:]]
    weak_reason = ""
    for number in range(len(levels)):
        if number in naming_levels:
            continue
        rival = rate_level(levels, number)
        if likeness == Likeness.UNIQUE or (is_proven and not first < number < device_levels[-1]):
            is_rival = rival >= likeness and (number > first or rival == Likeness.UNIQUE)
        else:
            is_rival = rival > Likeness.NONE

        if is_rival and number == first and rival == Likeness.WORD and likeness and device_levels[-1] < len(levels) - 1:
            weak_reason = _FIRST_LEVEL.format(levels[number])
        elif is_rival:
            return f"{levels[number]} in the topic may be the device too"

    fields = [field for field in _list_labels(topic) if f"{{field:{field}}}" not in str(topic.table)]
    if fields and not is_proven:
        return f"the field {fields[0]} may be the device too"
    if likeness or "{field" in topic.table["device"]:
        return weak_reason
    return _NO_NAME


def _list_answers(topic: _Topic, all_topics: Sequence[str]) -> Iterator[Keys]:
    """Yield other devices, the likeliest first."""
    candidates = _rank_other_levels(topic)
    choices = [[number] for number in candidates]
    if candidates and topic.device_levels and candidates[0] < topic.device_levels[0]:
        choices.insert(1, [candidates[0], *topic.device_levels])
    by_level = [_name_device_by_levels(topic, choice, all_topics) for choice in choices]

    by_field = []
    for field in _list_labels(topic):
        placeholder = f"{{field:{field}}}"
        if placeholder not in str(topic.table):
            by_field.append({"device": f"{topic.table['device']}-{placeholder}"})

    yield from filter(None, itertools.chain(by_level[:2], by_field[:1], by_level[2:]))


def _rank_other_levels(topic: _Topic) -> list[int]:
    """Return the levels that could name the device instead, the likeliest first."""
    levels = topic.levels
    device_levels = topic.device_levels
    last_reading_level = _list_levels(topic.table.get("reading", ""))[-1:]

    candidates = []
    for number in range(len(levels)):
        has_role = [number] == device_levels or number in last_reading_level
        if rate_level(levels, number) and not has_role:
            candidates.append(number)
    candidates.sort(key=lambda number: (-rate_level(levels, number), number not in device_levels, number == 0, number))

    if device_levels and device_levels[0] and not candidates:
        candidates = [device_levels[0] - 1]
    if any(has_serial(levels[number]) for number in device_levels):
        # The name of the system is no alternative to a serial number.
        first = next(number for number, level in enumerate(levels) if level)
        candidates = [number for number in candidates if number != first or re.search(r"\d", levels[number])]
    return candidates


def _name_device_by_levels(topic: _Topic, choice: list[int], all_topics: Sequence[str]) -> Keys:
    """Return the keys to change for this device. The levels that leave the device's name go into the readings'."""
    table = topic.table
    open_levels = [number for number in topic.device_levels if number < choice[0] and _is_open(table, number)]
    new_levels = sorted({*choice, *open_levels})
    prefix = [format_levels([number], ".") for number in topic.device_levels if number > new_levels[-1]]
    prefix.append(table.get("prefix", ""))

    answer = {
        "device": format_levels(new_levels),
        "prefix": ".".join(filter(None, prefix)),
        "reading": table.get("reading", ""),
    }
    if table.get("items"):  # Without its field, a list's elements would share one series.
        answer["device"] += "".join(re.findall(r"-\{(?:field:.*?|key)\}", table["device"]))
    for number, key in itertools.product(new_levels, ("prefix", "reading")):
        answer[key] = re.sub(rf"\{{{number}\}}\.?", "", answer[key]).rstrip(".")

    wildcards = set(new_levels) - {0}
    wider = "/".join("+" if number in wildcards else level for number, level in enumerate(table["topic"].split("/")))
    if all(topic_matches(wider, other) == topic_matches(table["topic"], other) for other in all_topics):
        answer["topic"] = wider

    return {key: value for key, value in answer.items() if value != table.get(key, "")}


def _is_open(table: Keys, number: int) -> bool:
    return bool(table["topic"].split("/")[number] == "+")
