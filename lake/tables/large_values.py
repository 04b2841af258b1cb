"""Recognize and measure the columns of arrays and bytes, in which one value may take hundreds of kilobytes.

Work that is otherwise bounded by a number of rows is bounded by bytes where a table has such a column.
"""

from collections.abc import Iterator

import pyarrow as pa
import pyarrow.compute as pc

READ_ROWS = 32
"""How many rows are read at once if their size is not known yet. The largest rows that devices send then take 14 MB."""


def is_list_type(kind: pa.DataType) -> bool:
    """Return True for each of Arrow's list types that DuckDB, Polars and NumPy produce."""
    return bool(pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind))


def is_bytes_type(kind: pa.DataType) -> bool:
    return bool(pa.types.is_binary(kind) or pa.types.is_large_binary(kind))


def is_large_type(kind: pa.DataType) -> bool:
    return is_bytes_type(kind) or is_list_type(kind)


def has_large_values(schema: pa.Schema) -> bool:
    return any(map(is_large_type, schema.types))


def split_by_value_bytes(rows: pa.Table, bytes_max: int) -> Iterator[pa.Table]:
    """Yield a table's rows in slices whose arrays and bytes take at most `bytes_max`. A larger row is a slice alone."""
    columns = [column for column in rows.columns if is_large_type(column.type)]
    if sum(column.nbytes for column in columns) <= bytes_max:
        yield rows
        return
    start = 0
    size = 0
    for row, value_sizes in enumerate(zip(*map(_measure_values, columns), strict=True)):
        row_bytes = sum(value_sizes)
        if size and size + row_bytes > bytes_max:
            yield rows.slice(start, row - start)
            start = row
            size = 0
        size += row_bytes
    yield rows.slice(start)


def _measure_values(column: pa.ChunkedArray) -> list[int]:
    if is_bytes_type(column.type):
        return list(pc.binary_length(column).fill_null(0).to_pylist())
    item_bytes = column.type.value_type.byte_width
    return [length * item_bytes for length in pc.list_value_length(column).fill_null(0).to_pylist()]
