"""Bring answers into one form and compare them."""

import math
from collections.abc import Iterable
from typing import Any, NamedTuple

import pyarrow as pa

Row = tuple[Any, ...]


class Answer(NamedTuple):
    """The result of a query. Timestamps are microseconds and dates are days, both since 1970."""

    columns: list[str]
    rows: list[Row]


def to_answer(table: pa.Table) -> Answer:
    """Convert an Arrow table."""
    return Answer(table.column_names, list(zip(*map(_to_values, table.columns), strict=True)))


def _to_values(column: pa.ChunkedArray) -> list[Any]:
    # Python's datetime cannot hold every time that a lake can.
    if pa.types.is_timestamp(column.type):
        column = column.cast(pa.int64())
    elif pa.types.is_date(column.type):
        column = column.cast(pa.int32())
    return list(column.to_pylist())


def describe_difference(actual: Answer, expected: Answer, *, is_ordered: bool = False) -> str | None:
    """Return the first difference between two answers, or None if they are equal."""
    if actual.columns != expected.columns:
        return f"the columns are {actual.columns}, expected {expected.columns}"
    if len(actual.rows) != len(expected.rows):
        return f"{len(actual.rows)} rows, expected {len(expected.rows)}"
    pairs = (actual.rows, expected.rows) if is_ordered else (_sort(actual.rows), _sort(expected.rows))
    for actual_row, expected_row in zip(*pairs, strict=True):
        if not all(map(_is_equal, actual_row, expected_row, strict=True)):
            return f"got {actual_row!r:.300}, expected {expected_row!r:.300}"
    return None


def _sort(rows: Iterable[Row]) -> list[Row]:
    return sorted(rows, key=lambda row: [f"{value:.6g}" if type(value) is float else repr(value) for value in row])


def _is_equal(actual: object, expected: object) -> bool:
    """NaN equals NaN, -0.0 differs from 0.0, and means may differ by rounding."""
    if not (isinstance(actual, float) and isinstance(expected, float)):
        return actual == expected
    if actual == expected:
        return math.copysign(1, actual) == math.copysign(1, expected)
    return (math.isnan(actual) and math.isnan(expected)) or math.isclose(actual, expected, rel_tol=1e-9, abs_tol=1e-9)
