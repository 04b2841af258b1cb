"""Sort and compare Arrow rows by key columns, in the order of DuckDB's ORDER BY.

Values ascend, followed by NaN and then null. Text is compared by its bytes, and -0.0 equals 0.0. Sorting is stable.
"""

import math
from collections.abc import Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

RowKey = tuple[tuple[int, Any], ...]
"""A row's keys as Python values that compare like the rows."""

_VALUE, _NAN, _NULL = range(3)
_TIME_SCALARS = (pa.TimestampScalar, pa.Date32Scalar)


def get_row_key(keys: Sequence[pa.Array | pa.ChunkedArray], index: int) -> RowKey:
    """Return the key of row `index`, given the key columns."""
    return tuple([_to_comparable_value(column[index]) for column in keys])


def is_sorted(rows: pa.Table, keys: Sequence[str]) -> bool:
    """Return True if no row has a smaller key than the row before it."""
    if rows.num_rows < 2:
        return True
    in_order = None
    for key in reversed(keys):
        column = _to_comparable_column(rows[key])
        before = column[:-1]
        after = column[1:]
        if in_order is None:
            in_order = pc.less_equal(before, after)
        else:
            in_order = pc.or_(pc.less(before, after), pc.and_(in_order, pc.equal(before, after)))
    return in_order is None or bool(pc.all(in_order).as_py())


def sort_rows(rows: pa.Table, keys: Sequence[str]) -> pa.Table:
    """Return `rows` sorted by `keys`."""
    if is_sorted(rows, keys):
        return rows
    ranks = pa.table({key: _to_sortable_column(rows[key]) for key in keys})
    # The rows of each device are usually in order already. Arrow sorts the few ranks of devices by counting.
    order = pc.sort_indices(ranks.column(0).chunk(0))
    if not is_sorted(ranks.take(order), keys):
        order = pc.sort_indices(ranks, sort_keys=[(pc.field(index), "ascending") for index in range(len(keys))])
    return rows.take(order)


def find_key_starts(rows: pa.Table, keys: Sequence[str]) -> pa.BooleanArray:
    """Return for each of the sorted `rows`, of which there is at least one, whether it is the first with its key."""
    equals_next = pa.repeat(True, rows.num_rows - 1)
    for key in keys:
        column = _to_comparable_column(rows[key])
        equals_next = pc.and_(equals_next, pc.equal(column[:-1], column[1:]))
    return pa.concat_arrays([pa.array([True]), pc.invert(equals_next)])


def find_repeated_keys(rows: pa.Table, keys: Sequence[str]) -> pa.BooleanArray:
    """Return for each of the sorted `rows`, of which there is at least one, whether another row has the same key."""
    is_start = find_key_starts(rows, keys)
    is_end = pa.concat_arrays([is_start[1:], pa.array([True])])
    return pc.invert(pc.and_(is_start, is_end))


def _to_comparable_value(scalar: pa.Scalar) -> tuple[int, Any]:
    if not scalar.is_valid:
        return _NULL, 0
    # Python's dates end with the year 9999, and Arrow's do not.
    value = scalar.value if type(scalar) in _TIME_SCALARS else scalar.as_py()
    return (_NAN, 0) if isinstance(value, float) and math.isnan(value) else (_VALUE, value)


def _to_comparable_column(column: pa.ChunkedArray) -> pa.Array:
    """Return an array without nulls and NaN, whose values compare like those of `column`."""
    values = column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
    if isinstance(values, pa.DictionaryArray):
        return _rank(values.dictionary).take(values.indices).fill_null(len(values.dictionary))
    return _rank(values) if values.null_count or pa.types.is_floating(values.type) else values


def _to_sortable_column(column: pa.ChunkedArray) -> pa.Array:
    """Like `_to_comparable_column()`, but also replace text with numbers, which are faster to sort."""
    values = _to_comparable_column(column)
    return _rank(values) if values.type in (pa.string(), pa.binary()) else values


def _rank(values: pa.Array) -> pa.Array:
    """Return the position of each value among the sorted distinct values."""
    if pa.types.is_floating(values.type):
        # A dictionary distinguishes -0.0 from 0.0, and NaNs by their bits.
        values = pc.if_else(pc.is_nan(values), math.nan, pc.add(values.cast(pa.float64()), 0.0))
    encoded = values.dictionary_encode(null_encoding="encode")
    ranks = pc.inverse_permutation(pc.sort_indices(encoded.dictionary).cast(pa.int32()))
    return ranks.take(encoded.indices)
