"""Decode a batch into rows of Python values, for `on_stream` functions and tests. The lake does not use this slow path.

The values are exactly those that were encoded, so timestamps are integer microseconds.
"""

from __future__ import annotations

import itertools
import sys
from array import array
from typing import Any

from edgewater.errors import DecodeError

from . import wire
from .columns import Column

__all__ = ["rows_of_body", "values_of"]

_CODES = {1: "B", 2: "h", 4: "i"}


def _numbers(typecode: str, data: bytes) -> list[Any]:
    numbers: array[Any] = array(typecode)
    numbers.frombytes(data)
    if sys.byteorder == "big":
        numbers.byteswap()
    return numbers.tolist()


def _bits(data: bytes, count: int) -> list[bool]:
    return [bool(data[index >> 3] >> (index & 7) & 1) for index in range(count)]


def _texts(column: Column) -> list[str]:
    offsets, data = _numbers("i", column.buffers[0]), column.buffers[1]
    return [data[start:end].decode() for start, end in itertools.pairwise(offsets)]


def values_of(column: Column) -> list[Any]:
    """Return a column's values, with None for null. Raise IndexError or UnicodeDecodeError for invalid buffers."""
    if column.type == "float64":
        values = _numbers("d", column.buffers[0])
    elif column.type in ("timestamp", "int64"):
        values = _numbers("q", column.buffers[0])
    elif column.type == "bool":
        values = _bits(column.buffers[0], column.rows)
    elif column.type == "string":
        values = _texts(column)
    else:
        values = [column.names[code] for code in _numbers(_CODES[column.width], column.buffers[0])]
    if column.validity is None:
        return values
    validity = _bits(column.validity, column.rows)
    return [value if is_valid else None for value, is_valid in zip(values, validity, strict=True)]


def rows_of_body(body: bytes, rows: int) -> list[dict[str, Any]]:
    """Return the rows of an encoded body as dicts, with None for null. Raise DecodeError if the body is invalid."""
    columns = wire.decode_body(body, rows)
    try:
        values = [values_of(column) for column in columns]
    except (IndexError, UnicodeDecodeError) as error:
        raise DecodeError(f"body of {rows} rows: {error}") from None
    names = [column.name for column in columns]
    return [dict(zip(names, row, strict=True)) for row in zip(*values, strict=True)]
