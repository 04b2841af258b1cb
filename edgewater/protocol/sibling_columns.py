"""Name the sibling columns, which keep the values that do not fit their own column (odd cells).

    co2__text      text                      co2__time      timestamps
    co2__number    numbers, as float64       co2__bytes     bytes
    co2__integer   integers that float64     co2__array     arrays, as float64
                   cannot hold, as int64     co2__bool      booleans

If such a name is taken, the next ones are `co2__text_2`, `co2__text_3` and so on.

The server decides what fits a table (`stream_jobs/jobs/column_converter.py`). A sender uses a sibling only where the
user has declared a column's type, by an annotation or in a mapping, so that an odd first value cannot decide it.
"""

from __future__ import annotations

import itertools
import re
import zlib
from collections.abc import Collection, Iterator
from typing import Any, NamedTuple

from edgewater.limits import COLUMN_NAME_CHARACTERS_MAX

from .reading_values import exact_float

SIBLING_SUFFIXES = {
    "string": "text",
    "float64": "number",
    "int64": "integer",
    "bool": "bool",
    "timestamp": "time",
    "bytes": "bytes",
    "float64_array": "array",
}
"""The suffix of a sibling column by its type on the wire."""
_SIBLING_PATTERN = re.compile(rf".+(__(?:{'|'.join(SIBLING_SUFFIXES.values())})(?:_[0-9]+)?)", re.DOTALL)
_INT64_END = 1 << 63


class OddCell(NamedTuple):
    """A value that belongs in the sibling column of the wire type `type`."""

    type: str
    value: Any


def fit_declared_type(declared_type: str, value_type: str, value: Any) -> Any:
    """Return `value` in the wire type `declared_type` if that holds it exactly. Otherwise return an OddCell.

    >>> fit_declared_type("int64", "float64", 4711.0), fit_declared_type("int64", "float64", 0.5)
    (4711, OddCell(type='float64', value=0.5))
    """
    if value_type == declared_type:
        return value
    if value_type == "int64" and (number := exact_float(value)) is not None:
        return number if declared_type == "float64" else OddCell("float64", number)
    if (value_type, declared_type) == ("float64", "int64") and value.is_integer() and -_INT64_END <= value < _INT64_END:
        return int(value)
    return OddCell("float64_array" if value_type == "float32_array" else value_type, value)


def iterate_siblings(column: str, sibling_type: str) -> Iterator[str]:
    """Yield the names for a sibling of `column`, in the order in which they are tried."""
    suffix = f"__{SIBLING_SUFFIXES[sibling_type]}"
    yield _append_suffix(column, suffix)
    for number in itertools.count(2):
        yield _append_suffix(column, f"{suffix}_{number}")


def choose_sibling(column: str, sibling_type: str, taken: Collection[object]) -> str:
    """Return the first name for a sibling of `column` that differs from all `taken` names by more than case."""
    lowered = {str(name).lower() for name in taken}
    return next(name for name in iterate_siblings(column, sibling_type) if name.lower() not in lowered)


def find_siblings(names: Collection[str]) -> dict[str, str]:
    """Return those of `names` that are the sibling of another one, each with that column.

    >>> find_siblings(["co2", "co2__text", "note__text"])
    {'co2__text': 'co2'}
    """
    siblings = {}
    for name in names:
        if "__" not in name or (match := _SIBLING_PATTERN.fullmatch(name)) is None:
            continue
        suffix = match[1]
        column = name.removesuffix(suffix)
        if column not in names and len(name) == COLUMN_NAME_CHARACTERS_MAX:
            column = next((other for other in names if _append_suffix(other, suffix) == name), column)
        if column in names:
            siblings[name] = column
    return siblings


def _append_suffix(column: str, suffix: str) -> str:
    """Join the two. If that is too long, a checksum replaces the end of `column`."""
    if len(column) + len(suffix) <= COLUMN_NAME_CHARACTERS_MAX:
        return column + suffix
    ending = f"_{zlib.crc32(column.encode()):08x}{suffix}"
    return column[: COLUMN_NAME_CHARACTERS_MAX - len(ending)] + ending
