"""Convert Arrow columns to PostgreSQL's text format. Nested values become JSON."""

import json
from collections.abc import Callable
from decimal import Decimal
from itertools import islice
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from .times import format_dates, format_interval, format_time, format_timestamps, to_microseconds
from .types import find_type, get_value_type

_NOT_FINITE = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}


def unwrap_column(column: pa.Array) -> pa.Array:
    """Return the plain values of a column that may have a dictionary or an extension type."""
    return column.cast(get_value_type(column.type))


def map_values(column: pa.Array, convert: Callable[[Any], object], result_type: pa.DataType) -> pa.Array:
    """Convert each value that is not NULL in Python, for the types that Arrow has no function for."""
    return pa.array([None if value is None else convert(value) for value in column.to_pylist()], result_type)


def format_column(column: pa.Array, timezone: str) -> pa.Array:
    """Return the column's values as strings. NULL stays NULL."""
    column = unwrap_column(column)
    match find_type(column.type).name:
        case "bool":
            return pc.if_else(column, "t", "f")
        case "float4" | "float8":
            return _format_floats(column)
        case "numeric" if pa.types.is_decimal(column.type) and column.type.scale > 6:
            # Arrow would write small numbers with an exponent.
            return map_values(column.cast(pa.string()), lambda text: f"{Decimal(text):f}", pa.string())
        case "timestamp" | "timestamptz":
            return format_timestamps(column, timezone)
        case "date":
            return format_dates(column)
        case "time":
            return map_values(to_microseconds(column), format_time, pa.string())
        case "interval":
            return map_values(column, _format_arrow_interval, pa.string())
        case "bytea":
            return map_values(column, lambda value: "\\x" + value.hex(), pa.string())
        case "json":
            return pa.array(_format_nested(column, timezone), pa.string())
        case _:
            return column.cast(pa.string())


def _format_arrow_interval(interval: pa.MonthDayNano) -> str:
    return format_interval(interval.months, interval.days, interval.nanoseconds // 1000)


def _format_floats(column: pa.Array) -> pa.Array:
    texts = column.cast(pa.string())
    if pc.is_finite(column).false_count:
        for arrow_text, postgres_text in _NOT_FINITE.items():
            texts = pc.if_else(pc.equal(texts, arrow_text), postgres_text, texts)
    return texts


def _format_json(column: pa.Array, timezone: str) -> list[str]:
    """Return each value as JSON. What JSON has no type for, such as NaN or a time, is a string in the text format."""
    name = find_type(column.type).name
    texts = (column.cast(pa.string()) if name == "bool" else format_column(column, timezone)).to_pylist()
    needs_quotes = name not in ("bool", "int2", "int4", "int8", "float4", "float8", "numeric", "json")
    return [
        json.dumps(text, ensure_ascii=False) if needs_quotes or text is None or text in _NOT_FINITE.values() else text
        for text in texts
    ]


def _format_nested(column: pa.Array, timezone: str) -> list[str | None]:
    kind = column.type
    if pa.types.is_union(kind):
        members = {code: _format_json(column.field(index), timezone) for index, code in enumerate(kind.type_codes)}
        texts = [members[value.type_code][row] for row, value in enumerate(column)]
    elif pa.types.is_struct(kind):
        keys = [json.dumps(field.name, ensure_ascii=False) for field in kind]
        fields = [_format_json(field, timezone) for field in column.flatten()]
        texts = []
        for row in range(len(column)):
            pairs = (f"{key}:{field[row]}" for key, field in zip(keys, fields, strict=True))
            texts.append("{" + ",".join(pairs) + "}")
    elif pa.types.is_map(kind):
        entries = column.cast(pa.list_(pa.struct([kind.key_field, kind.item_field])))
        key_column, value_column = entries.flatten().flatten()
        keys = [json.dumps(key, ensure_ascii=False) for key in format_column(key_column, timezone).to_pylist()]
        items = [f"{key}:{value}" for key, value in zip(keys, _format_json(value_column, timezone), strict=True)]
        texts = ["{" + text + "}" for text in _join_items(entries, items)]
    else:
        items = _format_json(column.flatten(), timezone)
        texts = [f"[{text}]" for text in _join_items(column, items)]

    return [text if is_valid else None for text, is_valid in zip(texts, column.is_valid().to_pylist(), strict=True)]


def _join_items(lists: pa.Array, items: list[str]) -> list[str]:
    """Join the items of each list with commas. `items` has those of all lists, in order."""
    remaining = iter(items)
    return [",".join(islice(remaining, length or 0)) for length in pc.list_value_length(lists).to_pylist()]
