"""Draft explicit mappings for the topics that no preset reads.

Every level that a draft's filter leaves open is part of the device's or the reading's name, so topics that were not
sampled cannot merge either. The exception is a device that a field names, which may be heard through several topics.
"""

import dataclasses
import re
from collections import defaultdict
from collections.abc import Mapping as Map
from collections.abc import Sequence
from typing import Any, NamedTuple

from .field_kinds import is_hardware_id, is_value_field
from .layouts import Layout, guess_layout
from .records import Record, RecordSet, find_record_sets, is_measured
from .samples import Finding, Keys, Sample, format_path, list_leaves, list_some
from .topic_levels import (
    LevelRoles,
    Likeness,
    build_filters,
    find_repeated_things,
    format_levels,
    guess_levels,
    is_generic,
    list_varying_levels,
    rate_level,
)

_BOOLEAN_WORDS = (("online", "offline"), ("open", "closed"))
"""Pairs of strings that stand for 1 and 0."""
_HOST_TAGS = ("device", "device_id", "host", "sensor_id", "node", "station")


@dataclasses.dataclass
class Draft:
    """The mappings that read one group of topics. There are several if a payload has several kinds of records."""

    tables: list[Keys]
    samples: list[Sample]
    findings: list[list[Finding]]
    """The findings for each table."""
    has_certain_device: bool = False
    """Whether the device's name follows from a recognized system that has no preset."""


class _Family(NamedTuple):
    """The traits that the topics of one draft have in common."""

    format: str
    skeleton: tuple[str | None, ...]
    """The first level and the generic levels, with None for each other level."""
    roles: LevelRoles
    device_in_topic: bool
    """Whether the topic repeats the field that names the device."""
    needs_reading: bool = False
    """Whether the topic has to say what is measured."""
    shape: tuple[object, ...] = ()


def draft_mappings(by_topic: Map[str, list[Sample]], formats: Map[str, str], all_topics: Sequence[str]) -> list[Draft]:
    """Return drafts for the topics of `by_topic`, whose filters match no other topic of `all_topics`."""
    families = defaultdict(list)
    guessed = {topic: _find_family(topic, samples, formats[topic]) for topic, samples in by_topic.items()}
    for topic, family in _align_siblings(guessed, by_topic).items():
        families[family].append(topic)

    drafts = []
    for family, topics in families.items():
        members = {*topics}
        others = [topic for topic in all_topics if topic not in members]
        roles = _settle_roles(family, topics)
        for selection, matched in build_filters(topics, roles, others):
            samples = [sample for topic in matched for sample in by_topic[topic]]
            start = {**selection, "format": "" if family.format == "json" else family.format}
            tables, findings = zip(*_draft_tables(family, roles, samples), strict=True)
            drafts.append(Draft([start | table for table in tables], samples, [*findings]))
    return drafts


def _list_readings(topic: str, roles: LevelRoles, samples: Sequence[Sample]) -> set[str]:
    """Return the names of what the samples of one topic measure."""
    levels = topic.split("/")
    prefix = [levels[number] for number in roles.reading]

    names = set()
    for sample in samples:
        for path, value in list_leaves(sample.value):
            if is_measured(path, value):
                names.add(".".join([*prefix, format_path(path)]))
    return names


def _align_siblings(families: Map[str, _Family], by_topic: Map[str, list[Sample]]) -> dict[str, _Family]:
    """Give the topics below a device to that device, unless their own levels are evidently other things."""
    readings = {topic: _list_readings(topic, families[topic].roles, samples) for topic, samples in by_topic.items()}
    repeated = find_repeated_things(readings)

    parents = {}
    for topic, family in families.items():
        levels = tuple(topic.split("/"))
        device_levels = family.roles.device
        if device_levels and readings[topic] and rate_level(levels, device_levels[-1]):
            parents[levels[: device_levels[-1] + 1]] = device_levels

    aligned = {**families}
    for topic, family in families.items():
        levels = tuple(topic.split("/"))
        last = max(family.roles.device, default=0)
        if family.device_in_topic or levels[: last + 1] in repeated or rate_level(levels, last) >= Likeness.NUMBERED:
            continue

        end = next((end for end in range(last, 0, -1) if levels[:end] in parents), 0)
        # In `bridge/kitchen/state`, the first level is a system that also reports on itself.
        if end > 1 or (end == 1 and (len(levels) == 2 or is_generic(levels[1]) or levels[-1] in ("unit", "units"))):
            reading = tuple(number for number in range(end, len(levels)) if not is_generic(levels[number]))
            aligned[topic] = family._replace(roles=LevelRoles(parents[levels[:end]], reading))
    return aligned


def _find_family(topic: str, samples: Sequence[Sample], payload_format: str) -> _Family:
    levels = topic.split("/")
    # Azure appends a message's properties to the topic, so that level is not the same twice.
    skeleton = tuple(
        level if not number or (is_generic(level) and "=" not in level) else None for number, level in enumerate(levels)
    )
    if payload_format == "influx":
        return _Family(payload_format, skeleton, guess_levels(levels, needs_reading=False), False)

    record_sets = find_record_sets(samples)
    layouts = [guess_layout(record_set) for record_set in record_sets]
    first = layouts[0]
    records = record_sets[0].records
    needs_reading = not record_sets[0].items and not first.names and _has_unnamed_value(first, record_sets[0])

    name = _find_repeated_level(topic, first, records)
    roles = guess_levels(levels, needs_reading=needs_reading, device_name=name)
    in_topic = any(levels[number].lower() == name for number in roles.device)

    shape = tuple(
        (record_set.items, layout.time.get("time"), layout.device, layout.value, bool(layout.value and layout.names))
        for record_set, layout in zip(record_sets, layouts, strict=True)
    )
    return _Family(payload_format, skeleton, roles, in_topic, needs_reading, shape)


def _list_values(field: str, records: Sequence[Record]) -> list[Any]:
    return [record.get_value(field) for record in records]


def _find_repeated_level(topic: str, layout: Layout, records: Sequence[Record]) -> str:
    """Return the level of the topic that a field repeats as the name of its device, in lower case, or ""."""
    fields = [layout.device, *layout.device_parts, *layout.unused_labels]
    # A field that is called just `device` or `meter` may hold a model, so any other label is as good.
    if layout.device and not layout.is_device_vague:
        fields = [layout.device]
    for field in filter(None, fields):
        names = {str(value).lower() for value in _list_values(field, records)}
        if len(names) == 1 and names <= {*topic.lower().split("/")}:
            return names.pop()
    return ""


def _has_unnamed_value(layout: Layout, record_set: RecordSet) -> bool:
    records = record_set.records
    if any(not isinstance(record.value, dict) or "0" in record.value for record in records):
        return True
    has_value = any(len(path) == 1 and is_value_field(path) for record in records for path, _ in record.own.values())
    return bool(layout.value) or has_value


def _settle_roles(family: _Family, topics: Sequence[str]) -> LevelRoles:
    """Give a role to each level in which the topics differ. A constant level names no field of an object."""
    levels = topics[0].split("/")
    varying = {number for number in list_varying_levels(topics) if "=" not in levels[number]}
    reading = tuple(number for number in family.roles.reading if family.needs_reading or number in varying)
    device = set(family.roles.device) | varying.difference(reading)
    return LevelRoles(tuple(sorted(device)), reading)


def _draft_tables(family: _Family, roles: LevelRoles, samples: list[Sample]) -> list[tuple[Keys, list[Finding]]]:
    levels = samples[0].topic.split("/")
    if family.format == "influx":
        return [_draft_line_protocol(levels, roles, samples)]

    record_sets = find_record_sets(samples)
    is_alone = len(record_sets) == 1
    tables = []
    for record_set in record_sets:
        layout = guess_layout(record_set)
        keys, findings = _draft_device(levels, roles, record_set, layout, in_topic=family.device_in_topic)
        keys |= _draft_names(levels, roles, record_set, layout, is_alone=is_alone)
        is_in_every_message = len({record.message for record in record_set.records}) == len(samples)
        keys["items"] = _draft_items(record_set, is_always_alone=is_alone and is_in_every_message)
        if keys["items"] and not is_in_every_message:
            keys["skip_unmatched"] = True  # The topic's other messages would become dead letters.
        keys |= layout.time
        keys["ignore"] = _list_ignored_fields(keys, record_set, layout)
        keys["values"] = _draft_boolean_values(samples)
        findings += [_ask_about_doubtful_field(field, keys) for field in layout.doubtful]
        tables.append((keys, layout.findings + findings))
    return tables


def _draft_items(record_set: RecordSet, *, is_always_alone: bool) -> str:
    """Return the `items` key. It needs no `.*` if it is the only list, and every message has it."""
    items = record_set.items
    is_plain_list = items.count("*") == 1 and len(items) > 1 and not any(record.key for record in record_set.records)
    if is_plain_list and is_always_alone:
        return items.removesuffix(".*")
    return items


def _list_ignored_fields(keys: Keys, record_set: RecordSet, layout: Layout) -> list[str]:
    """Return the fields that must not become readings, because they are part of a name or belong to another set."""
    reads_one_field = keys["value"] or (layout.value and keys["reading"])
    if reads_one_field:
        return [*record_set.nested]
    own_fields = {field for record in record_set.records for field in record.own}
    return [field for field in layout.used_fields if field in own_fields] + record_set.nested


def _draft_boolean_values(samples: Sequence[Sample]) -> dict[str, int]:
    words = {sample.value for sample in samples if isinstance(sample.value, str)}
    values = {}
    for true_word, false_word in _BOOLEAN_WORDS:
        if true_word in words or false_word in words:
            values[true_word] = 1
            values[false_word] = 0
    return values


def _ask_about_doubtful_field(field: str, keys: Keys) -> Finding:
    """Return a question whose answer removes `field` from the names."""
    placeholder = re.compile(rf"[-.]?{re.escape(_to_placeholder(field))}")
    answer = {}
    for key in ("device", "prefix", "reading"):
        if placeholder.search(keys[key]):
            answer[key] = placeholder.sub("", keys[key])
    text = f"{field} is different in every message; does it name a thing, as assumed, or only the message?"
    return Finding("question", text, (answer,))


def _to_placeholder(field: str) -> str:
    return f"{{field:{field}}}"


def _is_word(record: Record, field: str) -> bool:
    """Return True if the field is text that is neither a number nor as long as a UUID."""
    value = record.get_value(field)
    return isinstance(value, str) and not value.isdecimal() and len(value) < 32


def _name_after_topic(levels: Sequence[str], roles: LevelRoles) -> str:
    """Return a device template for a topic in which no level names a device."""
    numbers = [number for number, level in enumerate(levels) if level and "=" not in level]
    return format_levels([number for number in numbers if number not in roles.reading] or numbers) or "device"


def _draft_device(
    levels: Sequence[str], roles: LevelRoles, record_set: RecordSet, layout: Layout, *, in_topic: bool
) -> tuple[Keys, list[Finding]]:
    records = record_set.records
    from_topic = format_levels(roles.device)

    def repeats_topic(field: str) -> bool:
        return in_topic and all(
            str(record.get_value(field)).lower() in record.topic.lower().split("/") for record in records
        )

    parts = [_to_placeholder(field) for field in layout.device_parts if not repeats_topic(field)]
    findings = []
    if all(is_hardware_id(record.key) for record in records):
        base = "{key}"
    elif layout.device and not (in_topic and (layout.is_device_vague or repeats_topic(layout.device))):
        base = _to_placeholder(layout.device)
        if from_topic and len({*_list_values(layout.device, records)}) == 1:
            other = {"device": "-".join([from_topic, *parts])}
            findings.append(Finding("assumed", f"the field {layout.device} names the device, not the topic", (other,)))
    elif from_topic or not parts:
        base = from_topic or _name_after_topic(levels, roles)
    else:
        is_number = any(isinstance(value, int) for value in _list_values(layout.device_parts[0], records))
        base = _name_after_topic(levels, roles) if is_number else ""
    device = "-".join(part for part in (base, *parts) if part)

    labels = [field for field in layout.unused_labels if not repeats_topic(field)]
    is_unnamed = not from_topic and "{field:" not in device and base != "{key}"
    # A level without a digit may be a kind of message, and then a textual `id` is more likely to be the device.
    is_vague = base == from_topic and not parts and not any(re.search(r"\d", levels[number]) for number in roles.device)
    ids = [field for field in labels if field.lower().removeprefix("../") == "id" and _is_word(records[0], field)]
    chosen = []
    if is_unnamed:
        chosen = labels
    elif is_vague:
        chosen = ids

    if chosen:
        findings.append(Finding("assumed", f"{chosen[0]} names a device", ({"device": device},)))
        device += f"-{_to_placeholder(chosen[0])}"
        layout.device_parts.append(chosen[0])
    elif is_unnamed:
        text = "neither the topic nor a field names a device, so everything on the topic is taken for one device"
        findings.append(Finding("assumed", text))
    elif labels and not layout.device:
        answers = tuple({"device": f"{device}-{_to_placeholder(field)}"} for field in labels[:2])
        findings.append(Finding("assumed", f"each topic is one device, with a constant {list_some(labels)}", answers))
    return {"device": device}, findings


def _draft_names(
    levels: Sequence[str], roles: LevelRoles, record_set: RecordSet, layout: Layout, *, is_alone: bool
) -> Keys:
    records = record_set.records
    is_keyed = any(record.key and not is_hardware_id(record.key) for record in records)
    names = [_to_placeholder(name) for name in layout.names]
    if is_keyed:
        names.insert(0, "{key}")
    from_topic = format_levels(roles.reading, ".")

    steps = [step for step in record_set.items.split(".") if step not in ("", "*")]
    is_numbered = bool(layout.names) and str(records[0].get_value(layout.names[0])).isdecimal()
    is_plain = any(not isinstance(record.value, dict) for record in records)
    list_name = re.sub("[{}]", "", steps[-1]) if steps else ""
    if is_numbered and not is_keyed and (list_name or not layout.value):
        names.insert(0, list_name or re.sub(r".*[./]", "", layout.names[0]))
    elif list_name and not names and (is_plain or (layout.value and not is_alone)):
        names = [list_name]

    has_one_named_value = layout.value and (names or from_topic)
    if not (is_plain or has_one_named_value):
        return {"prefix": ".".join(part for part in (from_topic, *names) if part), "reading": "", "value": ""}

    last = len(levels) - 1
    default_name = "value" if last in roles.device else f"{{{last}}}"
    reading = ".".join(names) or from_topic or default_name
    value = "" if layout.value == "value" else layout.value
    return {"prefix": from_topic if names else "", "reading": reading, "value": value}


def _draft_line_protocol(levels: Sequence[str], roles: LevelRoles, samples: list[Sample]) -> tuple[Keys, list[Finding]]:
    """The format puts every tag into the readings' names, except for the one that names the device."""
    points = [point for sample in samples for point in sample.value or ()]
    tag = next((tag for tag in _HOST_TAGS if all(tag in point["tags"] for point in points)), "")
    from_topic = format_levels(roles.device) or _name_after_topic(levels, roles)

    measured: set[int] = set()
    for sample in samples:
        sample_levels = sample.topic.split("/")
        for point in sample.value or ():
            # A level that only repeats the measurement is in the name already.
            measured.update(number for number in roles.reading if sample_levels[number] != point["name"])
    prefix = format_levels(measured, ".")
    return {"device": _to_placeholder(f"tags.{tag}") if tag else from_topic, "prefix": prefix}, []
