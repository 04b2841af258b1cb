"""Say where the device is only a guess, and which identifiers a filter fixes.

Samples often cannot show which part of a topic or payload is the device, so the burden of proof is on the mapping.
Evidence is several names at one level with the same readings, a field that confirms the level, or an identifier
without a rival. The answers are not yet verified.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from stream_jobs.mappings.definition.topic_patterns import to_device_name, topic_matches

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

__all__ = ["check_devices"]

_SHOWN_DEVICES = 6
_CHANGING = re.compile(r"\d\d?:\d\d(:\d\d)?|\d{4}-\d\d-\d\d.*|1\d{9}(\d{3})?|-?\d+[.;,]\d+|[0-9a-f]{8}-[0-9a-f-]{27}")
"""Levels that look like a time, a position or the identifier of a message."""
_FIRST_LEVEL = "{} is taken for the system, but may be the device"
_NO_NAME = "no level of the topic looks like a name"
_PRESETS_BY_SHAPE = ("tasmota", "shelly1", "zigbee2mqtt", "esphome", "thingsboard")
"""The presets that take any payload, so that other senders can use their topics."""
_OWNER_BY_PRESET = {"owntracks": ("user", "{1:}"), "victron": ("installation", "{1:4}")}
"""For presets that leave level 1 out of the device's name: what that level is, and the `device` that includes it."""


class _Topic(NamedTuple):
    """What one table makes of one topic."""

    levels: list[str]
    table: Keys
    sample: Sample
    devices: list[str]
    readings: set[str]

    @property
    def used(self) -> list[int]:
        """The levels in the device's name."""
        return _list_levels(self.table.get("device", ""))


def _list_levels(template: str) -> list[int]:
    return [int(number) for number in re.findall(r"\{(\d+)\}", template)]


def _is_telling(name: str) -> bool:
    """Return False for a name such as `value` or `data.0`, which different quantities share."""
    return any(not (is_generic(part) or part.isdecimal() or is_value_field((part,))) for part in name.split("."))


def _list_topics(table: Keys, samples: Sequence[Sample], now_us: int) -> list[_Topic]:
    topics: dict[str, _Topic] = {}
    for sample, rows in zip(samples, decode_samples(parse_table(table), samples, now_us)[0], strict=True):
        if rows:
            topic = topics.setdefault(sample.topic, _Topic(sample.topic.split("/"), table, sample, [], set()))
            topic.devices[:] = dict.fromkeys([*topic.devices, *(row.device for row in rows)])
            topic.readings.update(row.name for row in rows if not isinstance(row.value, str) and _is_telling(row.name))
    return [*topics.values()]


def check_devices(drafts: Sequence[Draft], all_topics: Sequence[str], now_us: int) -> None:
    """Add the findings about devices and filters to the drafts."""
    tables = [
        (findings, topics)
        for draft in drafts
        for table, findings in zip(draft.tables, draft.findings, strict=True)
        if (topics := _list_topics(table, draft.samples, now_us))
    ]
    everything = [topic for _, topics in tables for topic in topics]
    repeated = find_repeated_things({topic.sample.topic: topic.readings for topic in everything})
    asked = set()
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
            reason = _explain_split(topic, others) or _explain_fields(topic, len(devices))
            if reason := reason or _explain_levels(topic, everything, repeated):
                is_minor = names in asked or reason == _FIRST_LEVEL.format(next(filter(None, topic.levels), ""))
                answers = (*_list_answers(topic, all_topics),)
                is_minor |= reason == _NO_NAME and not answers
                text = f"{names}, which is a guess: {reason}" + ("" if is_minor else "; is that right?")
                findings.append(Finding("assumed" if is_minor else "question", text, answers))
                asked |= set() if is_minor else {names}
                break
        else:
            if topics[0].used and not any(_is_proven(topics[0], number, repeated) for number in topics[0].used):
                findings.append(Finding("assumed", f"{names}, a guess, because nothing else in the topic is a name"))


def _is_established(topic: _Topic, others: Sequence[_Topic], repeated: set[tuple[str, ...]]) -> bool:
    """Return True for one of several like things, and for a remark on a device that another mapping answers for."""
    if topic.used and (*topic.levels[: topic.used[-1] + 1],) in repeated:
        return True
    return not topic.readings and any(other.readings and other.devices == topic.devices for other in others)


def _check_preset(topics: Sequence[_Topic], names: str, all_topics: Sequence[str]) -> Iterator[Finding]:
    """Ask where only the shape of the topics speaks for the preset's device."""
    for topic in topics if topics[0].table["preset"] in _PRESETS_BY_SHAPE else ():
        rivals = {
            f"{{field:{field}}}": value
            for field, (value, rank) in _list_labels(topic).items()
            if rank in (0, 1) and "." not in field and topic.readings
        }
        if topic.table["preset"] in ("tasmota", "shelly1") and not any(map(has_serial, topic.devices)):
            rivals |= {f"{{{number}}}": level for number, level in enumerate(topic.levels[:-1]) if has_serial(level)}
        if rivals := {key: value for key, value in rivals.items() if to_device_name(value) not in topic.devices}:
            text = f"{names}, which is a guess: {list_some(rivals.values())} may be the device too; is that right?"
            yield Finding("question", text, tuple({"device": template} for template in rivals))
            break
    if "device" not in topics[0].table and topics[0].table["preset"] in _OWNER_BY_PRESET:
        owner, device = _OWNER_BY_PRESET[topics[0].table["preset"]]
        text = (
            f"{names}, without the {owner} {list_some([*dict.fromkeys(topic.levels[1] for topic in topics)])}; "
            f'set device = "{device}" if another {owner} may use the same names'
        )
        yield Finding("assumed", text)
    if any(topic.devices == ["me"] for topic in topics):
        yield Finding("assumed", "all senders on v1/devices/me are one device, because only their logins differ")
    # ESPHome sends plain values, so only its `status` and `debug` topics or a node's name can confirm it.
    if topics[0].table["preset"] == "esphome" and not any(
        rate_level(topic.levels, len(topic.levels) - 4) >= Likeness.NUMBERED
        or any("/".join([*topic.levels[:-3], last]) in all_topics for last in ("status", "debug"))
        for topic in topics
    ):
        text = f"{names}, which is a guess: only the shape of the topics suggests ESPHome; is that right?"
        yield Finding("question", text, ({"device": "{-2}"}, {"device": "{-4}-{-2}"}))


def _check_filter(topic: _Topic) -> Iterator[Finding]:
    levels = topic.table["topic"].split("/")
    first = next((number for number, level in enumerate(levels) if level), 0)
    fixed = [
        level
        for number, level in enumerate(levels)
        if (number > first or (number in topic.used and rate_level(levels, number) >= Likeness.NUMBERED))
        and level != "+"
        and not is_generic(level)
        and (re.search(r"\d", level) or (rate_level(levels, number) and number <= max(topic.used, default=0)))
    ]
    if fixed:
        is_changing = any(map(_CHANGING.fullmatch, fixed)) or sum(map(str.isdecimal, fixed)) > 1
        text = (
            f"the filter fixes {list_some(fixed, len(fixed))}, so topics with other values there are not read; "
            "write + for a level that changes, and add the level to `device` if it names a thing"
        )
        answers = (*_list_open_ends(topic),) if is_changing else ()
        yield Finding("question" if is_changing else "assumed", text, answers)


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
        end = max(other.used, default=0) + 1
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
    return {
        format_path(path): (str(value), rank_device_field(path, value))
        for path, value in list_leaves(topic.sample.value)
        if path and all(isinstance(step, str) for step in path) and is_label(path, value) and not is_annotation(path)
    }


def _explain_fields(topic: _Topic, devices: int) -> str:
    """Return why the fields in the device's name may not be the device, or ""."""
    labels = _list_labels(topic)
    fields = [field for field in re.findall(r"\{field:(.*?)\}", topic.table["device"]) if field in labels]
    if not fields or devices > 1:
        return ""
    value, rank = labels[fields[0]]
    if rank is None or (rank == 2 and value not in topic.levels):
        return f"{fields[0]} has only one value, which may be a model or a kind of message"
    rivals = [
        level
        for number, level in enumerate(topic.levels)
        if number not in topic.used
        and rate_level(topic.levels, number) == Likeness.UNIQUE
        and re.sub(r"\W", "", value).lower() not in re.sub(r"\W", "", level).lower()
    ]
    return f"{rivals[0]} in the topic looks like an identifier too" if rivals else ""


def _is_proven(topic: _Topic, number: int, repeated: set[tuple[str, ...]]) -> bool:
    level = topic.levels[number]
    return (
        (*topic.levels[: number + 1],) in repeated
        or rate_level(topic.levels, number) >= Likeness.NUMBERED
        or any(value.lower() == level.lower() and rank is not None for value, rank in _list_labels(topic).values())
    )


def _explain_levels(topic: _Topic, everything: Sequence[_Topic], repeated: set[tuple[str, ...]]) -> str:
    """Return why the levels in the device's name may not be the device, or ""."""
    levels = topic.levels
    used = topic.used
    if not used:
        return ""
    last = levels[used[-1]]
    is_proven = _is_proven(topic, used[-1], repeated)
    likeness = max(rate_level(levels, used[-1]), Likeness.NUMBERED if is_proven else Likeness.NONE)
    kinds = {
        other.levels[used[-1]]
        for other in everything
        if other.used == used
        and other.levels[: used[-1]] == levels[: used[-1]]
        and used[-1]
        and re.findall(r"\d+", other.levels[used[-1]]) == re.findall(r"\d+", last)
        and not other.readings & topic.readings
    }
    has_quantities = any(map(ends_with_quantity, levels[used[-1] + 1 :]))
    if (ends_with_quantity(last) and not has_quantities) or kinds - {last}:
        return f"{last} may name a quantity or a kind of message"
    if likeness and not is_proven and len(used) > 1:
        return f"nothing shows that {last} is a thing, and not a part of {levels[used[0]]} or a kind of message"
    first = next(number for number, level in enumerate(levels) if level)
    # A plain value needs one level as its name, and a first level is more often the system than the device.
    taken = [*used, *_list_levels(topic.table.get("reading", ""))[-1:]]
    weak_reason = ""
    for number in (number for number in range(len(levels)) if number not in taken):
        rival = rate_level(levels, number)
        if likeness == Likeness.UNIQUE or (is_proven and not first < number < used[-1]):
            is_rival = rival >= likeness and (number > first or rival == Likeness.UNIQUE)
        else:
            is_rival = rival > Likeness.NONE
        if is_rival and number == first and rival == Likeness.WORD and likeness and used[-1] < len(levels) - 1:
            weak_reason = _FIRST_LEVEL.format(levels[number])
        elif is_rival:
            return f"{levels[number]} in the topic may be the device too"
    fields = [field for field in _list_labels(topic) if f"{{field:{field}}}" not in str(topic.table)]
    if fields and not is_proven:
        return f"the field {fields[0]} may be the device too"
    return weak_reason if likeness or "{field" in topic.table["device"] else _NO_NAME


def _list_answers(topic: _Topic, all_topics: Sequence[str]) -> Iterator[Keys]:
    """Yield other devices, the likeliest first. The levels that leave the device's name go into the readings'."""
    table = topic.table
    levels = topic.levels
    used = topic.used
    candidates = sorted(
        (number for number in range(len(levels)) if rate_level(levels, number) and [number] != used),
        key=lambda number: (-rate_level(levels, number), number not in used, not number, number),
    )
    candidates = [number for number in candidates if number not in _list_levels(table.get("reading", ""))[-1:]]
    if used and used[0] and not candidates:
        candidates = [used[0] - 1]
    if any(has_serial(levels[number]) for number in used):
        # The name of the system is no alternative to a serial number.
        first = next(number for number, level in enumerate(levels) if level)
        candidates = [number for number in candidates if number != first or re.search(r"\d", levels[number])]
    choices = [[number] for number in candidates]
    choices[1:1] = [[number, *used] for number in candidates[:1] if used and number < used[0]]
    by_level = []
    for choice in choices:
        kept = sorted({*choice, *(number for number in used if number < choice[0] and _is_open(table, number))})
        prefix = [format_levels([number], ".") for number in used if number > kept[-1]]
        prefix += [table.get("prefix", "")]
        # Without its field, a list's elements would share one series.
        parts = re.findall(r"-\{(?:field:.*?|key)\}", table["device"]) if table.get("items") else []
        answer = {"device": format_levels(kept) + "".join(parts), "prefix": ".".join(filter(None, prefix))}
        answer["reading"] = table.get("reading", "")
        for number, key in itertools.product(kept, ("prefix", "reading")):
            answer[key] = re.sub(rf"\{{{number}\}}\.?", "", answer[key]).rstrip(".")
        wider = "/".join("+" if n in kept and n else level for n, level in enumerate(table["topic"].split("/")))
        if all(topic_matches(wider, other) == topic_matches(table["topic"], other) for other in all_topics):
            answer["topic"] = wider
        by_level.append({key: value for key, value in answer.items() if value != table.get(key, "")})
    by_field = [
        {"device": f"{table['device']}-{{field:{field}}}"}
        for field in _list_labels(topic)
        if f"{{field:{field}}}" not in str(table)
    ]
    yield from filter(None, itertools.chain(by_level[:2], by_field[:1], by_level[2:]))


def _is_open(table: Keys, number: int) -> bool:
    return bool(table["topic"].split("/")[number] == "+")
