"""Copy each row as a generator yields it, because the generator may fill the same object again for its next row."""

from __future__ import annotations

import copy
import dataclasses
import itertools
from array import array, typecodes
from collections.abc import Iterator, Mapping
from typing import Any

_SCALAR_TYPES = frozenset((float, int, str, bool, bytes, type(None)))


def snapshot_rows(rows: Iterator[object], rows_max: int) -> Iterator[object]:
    """Yield copies of the rows. One row more than `rows_max` lets the collector reject the call."""
    return map(snapshot_row, itertools.islice(rows, rows_max + 1))


def snapshot_row(row: Any) -> object:
    """Return a copy of a row and of its arrays. Anything that is no row is left for the collector to judge."""
    if type(row) is tuple:
        return row  # A reading has no arrays.
    if isinstance(row, Mapping):
        return {name: _snapshot_value(value) for name, value in row.items()}
    if isinstance(row, tuple) and hasattr(row, "_fields"):
        return tuple.__new__(type(row), map(_snapshot_value, row))

    if dataclasses.is_dataclass(row) and not isinstance(row, type):
        snapshot = copy.copy(row)
        for field in dataclasses.fields(row):
            object.__setattr__(snapshot, field.name, _snapshot_value(getattr(row, field.name)))  # It may be frozen.
        return snapshot
    return _snapshot_value(row)


def _snapshot_value(value: Any) -> object:
    if type(value) in _SCALAR_TYPES:
        return value
    if isinstance(value, (list, array, bytearray)) or hasattr(type(value), "__array__"):
        return copy.copy(value)
    if isinstance(value, memoryview) and value.ndim == 1 and value.format in typecodes:
        return memoryview(array(value.format, value.tobytes()))
    return value
