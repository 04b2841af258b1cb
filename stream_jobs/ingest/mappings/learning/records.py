"""Find the records in payloads: the payload itself, the elements of its lists, and the members of keyed objects."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from stream_jobs.ingest.mappings.decoding.items import split_items

from .field_kinds import is_encoded, is_hardware_id, is_label, is_measurement, is_number, is_reception, is_value_field
from .samples import LeafPath, Sample, format_path, list_leaves
from .time_fields import is_time, is_time_name

_NESTING_MAX = 4

Fields = dict[str, tuple[LeafPath, Any]]
"""Maps a field, as a mapping spells it, to its path and its value."""


class Record(NamedTuple):
    topic: str
    message: int
    """The index of the sample."""
    value: Any
    key: str
    """The value of `{key}`."""
    own: Fields
    outer: Fields
    """The fields of the objects around the record."""

    def get_value(self, field: str) -> Any:
        """Return the value of the record's own field, or else of that of an object around it."""
        _, value = self.own.get(field) or self.outer[field]
        return value


class RecordSet(NamedTuple):
    """The records that one mapping reads."""

    items: str
    """Their path, or "" for the payload itself."""
    records: list[Record]
    nested: list[str]
    """The fields that hold the records of other sets."""


def is_measured(path: LeafPath, value: Any) -> bool:
    return is_measurement(path, value) and not is_time(path, value) and not is_time_name(path)


def find_record_sets(samples: Sequence[Sample]) -> list[RecordSet]:
    """Return the sets of records that have measurements, or else the innermost set."""
    records = []
    is_list = False
    for number, sample in enumerate(samples):
        is_split = _is_list_of(sample.value, dict)
        is_list |= is_split
        values = sample.value if is_split else [sample.value]
        records += [Record(sample.topic, number, value, "", {}, {}) for value in values if value is not None]

    all_sets = [*_descend("", "*" if is_list else "", records, 0)]
    narrowed_sets = [_keep_measured_records(record_set) for record_set in all_sets]
    measured_sets = [record_set for record_set in narrowed_sets if record_set.records]
    return _join_batches(measured_sets) or all_sets[-1:]


def _keep_measured_records(record_set: RecordSet) -> RecordSet:
    return record_set._replace(records=[record for record in record_set.records if _has_measurement(record)])


def _join_batches(sets: list[RecordSet]) -> list[RecordSet]:
    """Return one set for a topic that sends the same records singly in some messages and as a list in others."""
    if len(sets) != 2 or sets[0].items or sets[1].items != f"{sets[0].nested[0]}.*":
        return sets

    single, batched = (record_set.records for record_set in sets)
    is_apart = not {record.message for record in single} & {record.message for record in batched}
    if is_apart and not batched[0].key and batched[0].own.keys() <= single[0].own.keys():
        return [RecordSet(sets[0].nested[0], single + batched, sets[1].nested)]
    return sets


def _has_measurement(record: Record) -> bool:
    return any(is_measured(*leaf) for leaf in record.own.values())


def _descend(items: str, base: str, records: list[Record], depth: int) -> Iterator[RecordSet]:
    """Yield the set of `records`, and those inside them. `base` is the start of the inner sets' paths."""
    collections: dict[str, set[LeafPath]] = defaultdict(set)
    if depth < _NESTING_MAX:
        for record in records:
            for pattern, paths in _find_collections(record.value, ()):
                collections[pattern].update(paths)
    nested = {path for paths in collections.values() for path in paths}

    for record in records:
        for path, value in list_leaves(record.value):
            if not any(path[:length] in nested for length in range(len(path))):
                record.own[format_path(path)] = (path, value)
    yield RecordSet(items, records, sorted(map(format_path, nested)))

    for pattern in collections:
        path_text = f"{base}.{pattern}" if base else pattern
        yield from _descend(path_text, path_text, _split_records(records, pattern), depth + 1)


def _split_records(parents: list[Record], pattern: str) -> list[Record]:
    pairs = [(parent, item) for parent in parents for item in split_items(parent.value, pattern)]
    shadowing = {key for _, item in pairs if isinstance(item.value, dict) for key in item.value}

    records = []
    for parent, item in pairs:
        outer = {}
        for field, leaf in (parent.outer | parent.own).items():
            is_shadowed = field.startswith("../") or field.partition(".")[0] in shadowing
            outer[f"../{field}" if is_shadowed else field] = leaf
        key = ".".join(part for part in (parent.key, item.key) if part)
        records.append(Record(parent.topic, parent.message, item.value, key, {}, outer))
    return records


def _is_list_of(value: Any, kind: type) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(element, kind) for element in value)


def _find_collections(value: Any, path: LeafPath) -> Iterator[tuple[str, list[LeafPath]]]:
    """Yield the `items` pattern of each collection of records in `value`, with the paths that it covers."""
    if len(path) > 2 * _NESTING_MAX or is_reception(path):
        return

    pattern = format_path((*path, "*"))
    if _is_record_list(value):
        yield pattern, [path]
    elif isinstance(value, dict):
        children = {key: child for key, child in value.items() if isinstance(child, (dict, list)) and child}
        if _is_keyed(children):
            has_only_records = bool(path) and len(children) == len(value)
            if has_only_records:
                yield pattern, [path]
            else:
                yield pattern, [(*path, key) for key in children]
            return
        for key, child in children.items():
            if key and not re.search(r"[.*]", key):
                yield from _find_collections(child, (*path, key))


def _is_timed(value: Any) -> bool:
    """Return True if the value is a record with its own time."""
    leaves = list(list_leaves(value))
    has_own_time = any(len(path) == 1 and is_time(path, leaf) for path, leaf in leaves)
    return has_own_time and any(is_measured(*leaf) for leaf in leaves)


def _is_record_list(value: Any) -> bool:
    """Return True for a list whose elements have a time or a name, and not just a position."""
    if _is_list_of(value, list):
        return all(map(_is_timed, value))
    if not _is_list_of(value, dict):
        return False

    leaves = [leaf for element in value for leaf in list_leaves(element)]
    has_values = any(is_measured(*leaf) or is_encoded(*leaf) for leaf in leaves)
    return has_values and any(_can_identify_record(*leaf) for leaf in leaves)


def _can_identify_record(path: LeafPath, value: Any) -> bool:
    if is_time(path, value) or is_label(path, value):
        return True
    return isinstance(value, str) and not is_number(value) and not is_measured(path, value)


def _is_keyed(children: dict[str, Any]) -> bool:
    """Return True if the members of an object are records of one kind, whose keys are devices or names."""
    members = [*children.values()]
    if not members or any(is_value_field((key,)) and len(key) > 1 for key in children):
        return False  # A key such as `value` is a field of one record.
    if all(map(is_hardware_id, children)):
        return True

    if all(isinstance(member, dict) for member in members):
        has_values = all(any(is_value_field((key,)) for key in member) for member in members)
        timed = sum(map(_is_timed, members))
        time_keys = {key for member in members for key, value in member.items() if is_time((key,), value)}
        return (has_values and timed > 0) or (timed == len(members) > 1 and len(time_keys) == 1)

    if len(members) > 1 and all(isinstance(member, list) and all(map(_is_timed, member)) for member in members):
        records = [record for member in members for record in member]
        shapes = {frozenset(record) if isinstance(record, dict) else len(record) for record in records}
        return len(shapes) == 1
    return False
