"""Guess which fields of a set of records are the time, the device, the name and the value."""

import dataclasses
import re
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from .field_kinds import (
    NOUN_RANK,
    PART_RANK,
    is_annotation,
    is_encoded,
    is_hardware_id,
    is_label,
    is_number,
    is_reception,
    is_sequence_number,
    is_state,
    is_value_field,
    last_key,
    rank_device_field,
    split_words,
)
from .records import Record, RecordSet, is_measured
from .samples import Finding, Keys, LeafPath
from .time_fields import choose_time, is_time

_NAMED_THINGS = "tag|metric|point|variable|signal|display|browse|parameter|property|item|register|resource"
_NAME_FIELDS = tuple(
    map(
        re.compile,
        (
            rf"name|n|({_NAMED_THINGS})name|tag|metric",
            r"key|k|variable|signal|point|datapoint|label|(property)?alias|obis(code)?|code|path|sensor|resource",
            r"(tag|node|point|item|property|variable|measurement|register|dp)id|register|address|addr",
        ),
    )
)
_KIND_FIELD = re.compile(
    r"(sensor|measurement|reading)?type|kind|measurement|measurand|parameter|param|property|quantity|channel|phase"
)
_DATA_TYPE = re.compile(
    r"u?(int|integer|float|double|real|bool|boolean|string|number|numeric|long|short|d?word|dint|byte)\d*",
    re.IGNORECASE,
)
_PART_FIELD = re.compile(r"channel|chan|ch|phase|port|index|idx|axis|string|tariff|unit|register|type|kind")
_UUID = re.compile(r"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}", re.IGNORECASE)


@dataclasses.dataclass
class Layout:
    """The roles of the fields in a set of records."""

    time: Keys
    findings: list[Finding]
    device: str = ""
    """The field that names the device without help from the topic."""
    is_device_vague: bool = False
    """Whether that field has a name such as `device` and only one value."""
    device_parts: list[str] = dataclasses.field(default_factory=list)
    """The fields that tell apart the things within that device or topic."""
    names: list[str] = dataclasses.field(default_factory=list)
    """The fields that go into the readings' names."""
    value: str = ""
    """The only field with a value, if it has a name such as `value`."""
    doubtful: list[str] = dataclasses.field(default_factory=list)
    """The fields in use that never repeat, and so may identify a message and not a thing."""
    unused_labels: list[str] = dataclasses.field(default_factory=list)
    """The fields that never change in the samples, but might tell things apart."""

    @property
    def used_fields(self) -> list[str]:
        return [field for field in (self.device, *self.device_parts, *self.names) if field]


class _Columns:
    """The values of each field over a set of records."""

    def __init__(self, records: Sequence[Record]) -> None:
        self.own = [*dict.fromkeys(field for record in records for field in record.own)]
        self.fields: dict[str, tuple[LeafPath, list[Any]]] = {}
        for record in records:
            for field, (path, value) in (*record.own.items(), *record.outer.items()):
                indexes = [step for step in path if isinstance(step, int)]
                is_fixed = not indexes or len(path) == 1 or (indexes == [0] and is_reception(path))
                if is_fixed and field and not re.search(r"[{}]", field):
                    self.fields.setdefault(field, (path, []))[1].append(value)

        self.naming: dict[str, tuple[LeafPath, Any]] = {}
        """The fields that could be part of a name, each with its path and its first value."""
        for field, (path, values) in self.fields.items():
            if len(values) != len(records) or any(type(value) not in (str, int) for value in values):
                continue  # A name needs text or an integer in every record.
            if not (is_time(path, values[0]) or is_sequence_number(path, values[0]) or is_reception(path)):
                self.naming[field] = (path, values[0])

    def name_of(self, field: str) -> str:
        return "".join(split_words(last_key(self.fields[field][0])))


def guess_layout(record_set: RecordSet) -> Layout:
    records = record_set.records
    columns = _Columns(records)
    layout = Layout(*choose_time(columns.fields, columns.own))

    measured = {field: leaf[0] for record in records for field, leaf in record.own.items() if is_measured(*leaf)}
    are_objects = all(isinstance(record.value, dict) for record in records)
    has_values = are_objects and any(is_value_field(path[:1]) for path in measured.values())
    is_keyed = any(record.key for record in records)
    in_list = bool(record_set.items) or len({record.message for record in records}) < len(records)

    if has_values and not is_keyed:
        layout.names = _choose_name_fields(columns)
    _choose_device_fields(layout, columns)
    _add_separating_fields(layout, columns, records, has_values=has_values)

    labels = []
    for field, (path, value) in columns.naming.items():
        if field not in layout.used_fields and is_label(path, value) and not is_annotation(path):
            labels.append(field)
    own_labels = [field for field in labels if field in columns.own and not _is_counter(field, columns)]
    uses_own_field = not set(layout.used_fields).isdisjoint(columns.own)
    if in_list and own_labels and not uses_own_field and not is_keyed:
        # The samples may have one element where later messages have several.
        _use_field(layout, own_labels[0], columns, has_values=has_values)
    layout.unused_labels = [
        field for field in labels if field not in layout.used_fields and len({*columns.fields[field][1]}) == 1
    ]

    remaining = [field for field in measured if field not in layout.used_fields]
    if has_values and len(remaining) == 1:
        (field,) = remaining
        if field in columns.fields and is_value_field(measured[field]):
            layout.value = field
    return layout


def _choose_name_fields(columns: _Columns) -> list[str]:
    """Return the fields that say what a field such as `value` measures."""
    names = []
    for pattern in _NAME_FIELDS:
        for field, (path, value) in columns.naming.items():
            if not pattern.fullmatch(columns.name_of(field)):
                continue
            names_device = rank_device_field(path, value) is not None
            if not names_device and (isinstance(value, str) or is_label(path, value)):
                names.append(field)

    kinds = []
    for field, (path, value) in columns.naming.items():
        if not _KIND_FIELD.fullmatch(columns.name_of(field)) or is_value_field(path[:1]):
            continue
        may_be_data_type = is_number(value) or _DATA_TYPE.fullmatch(str(value))
        if is_label(path, value) or not may_be_data_type:
            kinds.append(field)

    if kinds:
        names = [field for field in names if columns.name_of(field) != "sensor"]
    own = [field for field in names if field in columns.own][:1] + [field for field in kinds if field in columns.own]
    has_own_label = any(is_label(*columns.naming[field]) for field in columns.own if field in columns.naming)
    if own or has_own_label:
        return own
    return names[:1] + kinds


def _choose_device_fields(layout: Layout, columns: _Columns) -> None:
    ranked = []
    for field, (path, value) in columns.naming.items():
        rank = rank_device_field(path, value)
        if rank is not None and field not in layout.names:
            is_outer = field not in columns.own
            is_display_name = "name" in columns.name_of(field)
            ranked.append((is_outer, rank, len(path), is_display_name, field))
    ranked.sort()

    for is_outer, rank, *_, field in ranked:
        values = columns.fields[field][1]
        # A short value such as 7 is unique only within its topic or gateway.
        has_long_values = any(len(str(value)) >= 4 for value in values)
        if all(map(is_hardware_id, values)) or (rank < PART_RANK and has_long_values):
            layout.device = field
            layout.is_device_vague = rank == NOUN_RANK and len({*values}) == 1
            return
        if not any((other not in columns.own) == is_outer for other in layout.device_parts):
            layout.device_parts.insert(0, field)


def _is_counter(field: str, columns: _Columns) -> bool:
    """Return True if a field such as `id` has a new value in each record, in the way that message ids have."""
    values = columns.fields[field][1]
    if not columns.name_of(field).endswith(("id", "index", "no")) or not 1 < len(values) == len({*values}):
        return False
    is_rising = {*map(type, values)} == {int} and values == sorted(values)
    return is_rising or all(_UUID.fullmatch(str(value)) for value in values)


def _use_field(layout: Layout, field: str, columns: _Columns, *, has_values: bool) -> None:
    names_the_value = has_values and field in columns.own and not layout.names
    if names_the_value or _PART_FIELD.fullmatch(columns.name_of(field)):
        layout.names.append(field)
    else:
        layout.device_parts.append(field)


def _may_separate(path: LeafPath, value: Any) -> bool:
    """Return True for a label, and for text that has no other known role."""
    if is_label(path, value):
        return True
    return isinstance(value, str) and not (is_measured(path, value) or is_state(path) or is_encoded(path, value))


def _add_separating_fields(layout: Layout, columns: _Columns, records: Sequence[Record], *, has_values: bool) -> None:
    """Use each field that differs between records which would otherwise be one series, if it is a label."""
    candidates = [field for field, leaf in columns.naming.items() if _may_separate(*leaf)]
    candidates.sort(key=lambda field: (is_annotation(columns.naming[field][0]), not is_label(*columns.naming[field])))

    time = layout.time.get("time", "")
    time_fields = re.findall(r"\{field:(.*?)\}", time) or [time]
    for field in candidates:
        if field in layout.used_fields or field in time_fields or len({*columns.fields[field][1]}) == 1:
            continue

        by_series = defaultdict(set)
        by_moment = defaultdict(set)
        for record in records:
            values = {name: value for name, (_, value) in (record.outer | record.own).items()}
            thing = (record.topic, record.key, *(values[name] for name in layout.used_fields))
            moment = (record.message, *(values.get(name) for name in time_fields))
            for name, leaf in record.own.items():
                if is_measured(*leaf):
                    by_series[thing, name].add(values[field])
                    by_moment[thing, name, moment].add(values[field])

        if any(len(labels) > 1 for labels in by_moment.values()):
            _use_field(layout, field, columns, has_values=has_values)
        elif any(len(labels) > 1 for labels in by_series.values()) and _is_lasting_label(field, columns):
            _use_field(layout, field, columns, has_values=has_values)
            names = columns.fields[field][1]
            never_repeats = len({*names}) == len(records) == len({record.message for record in records})
            if never_repeats and columns.name_of(field).endswith("id") and not is_hardware_id(names[0]):
                layout.doubtful.append(field)


def _is_lasting_label(field: str, columns: _Columns) -> bool:
    return is_label(*columns.naming[field]) and not _is_counter(field, columns)
