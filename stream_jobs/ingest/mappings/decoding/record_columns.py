"""Turn the payloads of many Kafka records into the columns of a mapping with `columns`, in any format. No I/O.

The objects may differ in their fields, and may be nested. A function returns None if one of the records needs the
general decoder, because it gives a dead letter or no row.
"""

import itertools
from collections.abc import Callable, Sequence
from types import NoneType
from typing import Any, NamedTuple

import msgspec

from edgewater.errors import DecodeError, RejectError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.own_times import OWN_TIME_KEYS
from edgewater.protocol.sibling_columns import OddCell
from stream_jobs.ingest.mappings.definition.rules import MappingRule

from .column_values import CellValue, convert_column, measure_rows
from .decoded_items import ITEM_BYTES_MAX
from .payloads import find_field
from .record_keys import RecordKeys

_INT64_END = 1 << 63
_parse_object = msgspec.json.Decoder(dict[str, Any]).decode

type Objects = list[dict[str, Any]]


class RecordColumns(NamedTuple):
    cells: list[list[CellValue]]
    row_bytes: list[int]
    has_odd_cells: bool


def parse_json_objects(payloads: Sequence[bytes]) -> Objects | None:
    """Return what `parse_payload()` gives for each payload, if all are objects in standard JSON."""
    try:
        objects = [*map(_parse_object, payloads)]
        return None if _may_repeat_field(objects, b"".join(payloads)) else objects
    except DECODE_ERRORS:
        return None


def _may_repeat_field(objects: Objects, text: bytes) -> bool:
    """msgspec silently keeps the last of two fields with one name, so the objects then have less than their text."""
    if text.count(b":") == sum(map(len, objects)):
        return False
    # Texts or inner objects have colons too. An escaped quote could make up for one that is missing.
    return msgspec.json.encode(objects).count(b'"') != text.count(b'"') or b"\\u0022" in text


def parse_objects(parse: Callable[[bytes], Any], payloads: Sequence[bytes]) -> Objects | None:
    """Return the parsed payloads if all are objects."""
    try:
        objects = [*map(parse, payloads)]
    except DecodeError:
        return None
    return objects if {*map(type, objects)} == {dict} else None


def _read_field(objects: Objects, path: str) -> list[Any]:
    if "." in path or not path:
        return [find_field(value, path) for value in objects]
    return [value.get(path) for value in objects]


def read_device_and_time_fields(rule: MappingRule, objects: Objects) -> dict[str, list[Any]] | None:
    """Return the fields that may give a row's device or time. Each must have only texts, or only numbers and nulls."""
    paths = {rule.time, *rule.device.fields} - {""}
    if rule.finds_own_time and not rule.time:
        paths.update({*itertools.chain.from_iterable(objects)}.intersection(OWN_TIME_KEYS))

    fields = {}
    for path in paths:
        values = fields[path] = _read_field(objects, path)
        types = {*map(type, values)}
        if types == {str}:
            continue
        if not types <= {int, float, bool, NoneType} or max(map(abs, filter(None, values)), default=0) >= _INT64_END:
            return None
    return fields


def convert_objects(
    rule: MappingRule, objects: Objects, keys: RecordKeys, topics: Sequence[str], received_us: Sequence[int]
) -> RecordColumns | None:
    """Return a row for each object. `topics` stand for the records' keys."""
    cells = []
    odd_indexes = []
    try:
        key_values = keys.read_whole_columns(topics)
        for index, column in enumerate(rule.columns):
            values = key_values[index] if column.is_key else _read_field(objects, column.path)
            column_cells = convert_column(column, values, rule, received_us)
            if column_cells is not values and OddCell in map(type, column_cells):
                odd_indexes.append(index)
            cells.append(column_cells)
    except RejectError:
        return None  # `decode()` finds the record that is at fault, and the reason.

    if _has_empty_row([column for index, column in enumerate(cells) if index not in key_values]):
        return None
    row_bytes = measure_rows(rule.columns, cells, odd_indexes)
    if row_bytes is None or max(row_bytes) > ITEM_BYTES_MAX:
        return None
    return RecordColumns(cells, row_bytes, bool(odd_indexes))


def _has_empty_row(columns: list[list[CellValue]]) -> bool:
    if any(None not in column for column in columns):
        return False
    return not columns or (None,) * len(columns) in zip(*columns, strict=True)
