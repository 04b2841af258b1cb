"""Decode a batch into rows of Python values, for `on_stream` functions and tests. The lake does not use this slow path.

The values are exactly those that were encoded, so timestamps are integer microseconds. An array is an `array.array`.
"""

from __future__ import annotations

import itertools
import sys
from array import array
from typing import Any

from edgewater.errors import DecodeError

from . import wire
from .columns import ARRAY_TYPECODES, Column

_TYPECODE_BY_WIDTH = {1: "B", 2: "h", 4: "i"}


def _decode_array(typecode: str, data: bytes) -> array[Any]:
    numbers: array[Any] = array(typecode)
    numbers.frombytes(data)
    if sys.byteorder == "big":
        numbers.byteswap()
    return numbers


def _decode_numbers(typecode: str, data: bytes) -> list[Any]:
    return _decode_array(typecode, data).tolist()


def _decode_bits(data: bytes, count: int) -> list[bool]:
    return [bool(data[index >> 3] >> (index & 7) & 1) for index in range(count)]


def _cut_at_offsets(column: Column, items: bytes | array[float]) -> list[Any]:
    offsets = _decode_numbers("i", column.buffers[0])
    if offsets[0] < 0 or offsets[-1] > len(items) or offsets != sorted(offsets):
        raise IndexError(f"the offsets of column {column.name} do not fit its data")
    return [items[start:end] for start, end in itertools.pairwise(offsets)]


def decode_column_values(column: Column) -> list[Any]:
    """Return a column's values, with None for null. Raise IndexError or UnicodeDecodeError for invalid buffers."""
    if column.type == "float64":
        values = _decode_numbers("d", column.buffers[0])
    elif column.type in ("timestamp", "int64"):
        values = _decode_numbers("q", column.buffers[0])
    elif column.type == "bool":
        values = _decode_bits(column.buffers[0], column.rows)
    elif column.type == "string":
        values = [encoded.decode() for encoded in _cut_at_offsets(column, column.buffers[1])]
    elif column.type == "bytes":
        values = _cut_at_offsets(column, column.buffers[1])
    elif column.type in ARRAY_TYPECODES:
        values = _cut_at_offsets(column, _decode_array(ARRAY_TYPECODES[column.type], column.buffers[1]))
    else:
        codes = _decode_numbers(_TYPECODE_BY_WIDTH[column.width], column.buffers[0])
        values = [column.names[code] for code in codes]

    if column.validity is None:
        return values
    validity = _decode_bits(column.validity, column.rows)
    return [value if is_valid else None for value, is_valid in zip(values, validity, strict=True)]


def decode_rows(body: bytes, rows: int) -> list[dict[str, Any]]:
    """Return the rows of an encoded body as dicts, with None for null. Raise DecodeError if the body is invalid."""
    columns = wire.decode_body(body, rows)
    try:
        values = [decode_column_values(column) for column in columns]
    except (IndexError, UnicodeDecodeError) as error:
        raise DecodeError(f"body of {rows} rows: {error}") from None
    names = [column.name for column in columns]
    return [dict(zip(names, row, strict=True)) for row in zip(*values, strict=True)]
