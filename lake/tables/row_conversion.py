"""Convert the rows that users' code gives to steps' tables, transactions and `JobKit`.

Rows are an Arrow table, anything with Arrow's stream interface (a pandas or Polars frame), a structured numpy array,
one record, or a list or generator of those. A record is a dict, a dataclass or a named tuple.

This module imports neither pandas, Polars nor numpy. Their values are recognized by their interfaces.
"""

import dataclasses
import sys
from array import array
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, date, datetime
from itertools import chain, groupby
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.reading_values import ABSENT_TYPES
from lake.tables.large_values import is_list_type

Rows = Any
"""Rows in any of the forms that this module accepts."""
Record = dict[str, Any]
PLAIN_TYPES = frozenset({type(None), bool, int, float, str, bytes, datetime})
"""The types of the values that a record keeps as they are."""

_TIMESTAMP = pa.timestamp("us", tz="UTC")
_STORED_TYPES = {
    pa.uint8(): pa.int16(),
    pa.uint16(): pa.int32(),
    pa.uint32(): pa.int64(),
    pa.uint64(): pa.int64(),
    pa.float16(): pa.float32(),
    pa.string_view(): pa.string(),
}
"""Types that frames often have and a lake lacks, with the type that holds their values."""
_CONFUSED_TYPES = ((bool, float), (str, bytes), (date, datetime), (int, date), (int, datetime))
"""Arrow would silently convert one to the other, so a value's meaning would depend on the rest of its batch."""
_ARROW_ERRORS = (pa.ArrowException, OverflowError, TypeError, UnicodeError)
_ADVICE = "give a pandas, Polars or Arrow table, a dict or dataclass for one row, or a list or generator of those"


def convert_rows(rows: Rows, *, naive_is_utc: bool = False, drops_guesses: bool = False) -> pa.Table:
    """Return `rows` as an Arrow table, in types that a lake stores where there are such. Raise RejectError otherwise.

    A column that has neither a type nor a value is left out. Times without a zone are refused, unless they are in a
    frame and `naive_is_utc`. `drops_guesses` also leaves out what a library may have typed without seeing a value:
    frames without rows, and the columns of pandas that have only NaN or NaT.
    """
    if is_frame(rows):
        return _convert_frame(rows, naive_is_utc, drops_guesses)
    if isinstance(rows, Mapping) and rows and all(map(_is_array, rows.values())):
        raise RejectError(
            f"the dict of {quote_value(list(rows))} could be columns or one row of arrays; "
            "write pyarrow.table(columns) or [row]"
        )
    parts = []
    for are_frames, items in groupby(_iter_items(rows), is_frame):
        if are_frames:
            parts += [_convert_frame(frame, naive_is_utc, drops_guesses) for frame in items]
        else:
            parts.append(_build_table([*map(_convert_record, items)]))
    if len(parts) > 1:
        parts = [*map(decode_dictionaries, parts)]
    try:
        return pa.concat_tables(parts, promote_options="permissive") if parts else pa.table({})
    except pa.ArrowException as error:
        raise RejectError(f"the parts of the rows have different types: {error}; give each column one type") from None


def convert_to_records(rows: Rows, *, drops_guesses: bool = False) -> list[Record]:
    """Return `rows` as new dicts that share no mutable value with `rows`. Raise RejectError if they are not rows."""
    records = []
    for item in _iter_items(rows):
        if is_frame(item):
            records += _convert_frame(item, naive_is_utc=False, drops_guesses=drops_guesses).to_pylist()
        else:
            records.append(_convert_record(item))
    return records


def build_column(name: str, values: Sequence[Any]) -> pa.Array:
    """Return the values that records have under `name` as a column. Raise RejectError if Arrow cannot hold them."""
    if not isinstance(name, str):
        raise RejectError(f"the column name {quote_value(name)} is not a string; rename it")
    kinds = {*map(type, values)}
    for first, second in _CONFUSED_TYPES:
        if first in kinds and second in kinds:
            raise RejectError(
                f"column {quote_value(name)} has both {first.__name__} and {second.__name__}; give values of one type"
            )
    kind = None
    if array in kinds:
        if all(getattr(value, "typecode", None) == "f" for value in values if value is not None):
            kind = pa.list_(pa.float32())
        values = [value.tolist() if isinstance(value, array) else value for value in values]
    try:
        column = pa.array(values, kind)
    except _ARROW_ERRORS as error:
        raise RejectError(f"column {quote_value(name)}: {error}; give values of one type") from None
    # Arrow takes the zone of the first value, and would silently read later times without a zone as UTC.
    if pa.types.is_timestamp(column.type) and any(isinstance(time, datetime) and not time.tzinfo for time in values):
        raise _describe_naive_times(name)
    return _convert_column(name, column, naive_is_utc=False)


def is_frame(rows: Any) -> bool:
    """Return True for rows that come as columns: a table of any library, or a structured numpy array."""
    return hasattr(type(rows), "__arrow_c_stream__") or (_is_numpy(rows) and bool(rows.dtype.names))


def is_pandas_frame(rows: Any) -> bool:
    pandas = sys.modules.get("pandas")
    return pandas is not None and isinstance(rows, pandas.DataFrame)


def decode_dictionaries(table: pa.Table) -> pa.Table:
    """Return `table` with plain values in place of its dictionary columns."""
    for index, field in enumerate(table.schema):
        if pa.types.is_dictionary(field.type):
            kind = field.type.value_type
            table = table.set_column(index, field.with_type(kind), table.column(index).cast(kind))
    return table


def _is_numpy(value: Any) -> bool:
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, (numpy.ndarray, numpy.generic))


def _is_array(value: Any) -> bool:
    return isinstance(value, Iterable) and not isinstance(value, (str, bytes, Mapping))


def _is_record(item: Any) -> bool:
    is_named_tuple = isinstance(item, tuple) and hasattr(item, "_fields")
    return isinstance(item, Mapping) or is_named_tuple or dataclasses.is_dataclass(type(item))


def _iter_items(rows: Rows) -> Iterator[Any]:
    """Yield the frames and records of `rows`."""
    is_several = _is_array(rows) and not (is_frame(rows) or _is_record(rows))
    for item in rows if is_several else (rows,):
        if not (_is_record(item) or is_frame(item)):
            kind = f"{type(rows).__name__} of {type(item).__name__}" if is_several else type(rows).__name__
            raise RejectError(f"the rows are of type {kind}; {_ADVICE}")
        yield item


# Records


def _convert_record(item: Any) -> Record:
    if isinstance(item, Mapping):
        fields: Iterable[tuple[str, Any]] = item.items()
    elif isinstance(item, tuple):
        fields = item._asdict().items()  # type: ignore[attr-defined]  # `_is_record` has checked it.
    else:
        fields = ((field.name, getattr(item, field.name)) for field in dataclasses.fields(item))
    return {name: value if type(value) in PLAIN_TYPES else _convert_value(value) for name, value in fields}


def _convert_value(value: Any) -> Any:
    """Return a value that Arrow understands. An array is copied, because a step may go on changing it."""
    if type(value).__name__ in ABSENT_TYPES:
        return None
    if isinstance(value, (list, tuple, deque)):
        return [item if type(item) in PLAIN_TYPES else _convert_value(item) for item in value]
    if isinstance(value, array):
        return value[:]
    if isinstance(value, (pa.Array, pa.ChunkedArray)):
        return value.to_pylist()
    if isinstance(value, pa.Scalar):
        return value.as_py()
    if hasattr(value, "to_numpy") and not isinstance(value, datetime):
        value = value.to_numpy()
    if not _is_numpy(value):
        return value
    if value.ndim:
        return value.copy() if type(value).__name__ == "ndarray" else value.tolist()
    if value.dtype.kind == "M":
        time = value.astype("datetime64[us]").item()
        return time.replace(tzinfo=UTC) if isinstance(time, datetime) else time
    if value.dtype.kind == "m":
        return value.astype("timedelta64[us]").item()  # In nanoseconds, it would pass for an integer.
    return value.item()


def _build_table(records: Sequence[Record]) -> pa.Table:
    columns = {}
    for name in dict.fromkeys(chain.from_iterable(records)):
        column = build_column(name, [record.get(name) for record in records])
        if not pa.types.is_null(column.type):
            columns[name] = column
    if not columns:
        raise RejectError("the rows have no column with a value; give at least one")
    return pa.table(columns)


# Frames


def _convert_frame(frame: Any, naive_is_utc: bool, drops_guesses: bool) -> pa.Table:
    try:
        table = _read_frame(frame)
    except (*_ARROW_ERRORS, ValueError) as error:
        reason = "; ".join(map(str, error.args))
        raise RejectError(f"the {type(frame).__name__} is not a table that Arrow can read: {reason}") from None
    if drops_guesses and not table.num_rows:
        return pa.table({})
    if table is not frame and table.schema.pandas_metadata:
        table = _convert_pandas_index(table)
    if drops_guesses and is_pandas_frame(frame):
        table = _drop_guessed_columns(table)

    for index, field in reversed([*enumerate(table.schema)]):
        kind = _find_stored_type(field.type)
        if isinstance(kind, pa.BaseExtensionType):  # In a record, a pandas Period would pass for an integer.
            raise RejectError(
                f"column {quote_value(field.name)} has type {kind.extension_name}, which a lake does not store; "
                "convert it, as with pandas' .astype(str)"
            )
        if pa.types.is_null(kind):
            table = table.remove_column(index)
        elif kind != field.type or kind == pa.timestamp("us"):
            column = _convert_column(field.name, table.column(index), naive_is_utc)
            table = table.set_column(index, field.with_type(column.type), column)
    return table


def _drop_guessed_columns(table: pa.Table) -> pa.Table:
    """Whatever a column is meant to hold, pandas makes it floats or times without a zone if all values are missing."""
    typed_indexes = []
    for index, column in enumerate(table.columns):
        may_be_guess = _find_stored_type(column.type) in (pa.float64(), pa.timestamp("us"))
        if not may_be_guess or column.null_count < table.num_rows:
            typed_indexes.append(index)
    return table.select(typed_indexes) if typed_indexes else table


def _read_frame(frame: Any) -> pa.Table:
    if isinstance(frame, pa.Table):
        return frame
    if not _is_numpy(frame):
        return pa.RecordBatchReader.from_stream(frame).read_all()
    columns = {}
    for name in frame.dtype.names:
        values = frame.reshape(-1)[name]
        is_time = values.dtype.kind == "M"
        columns[name] = pa.array(values.astype("datetime64[us]")).cast(_TIMESTAMP) if is_time else pa.array(values)
    return pa.table(columns)


def _convert_pandas_index(table: pa.Table) -> pa.Table:
    """Keep a named index as a column, and drop the row numbers that filtering a frame leaves behind."""
    metadata = table.schema.pandas_metadata
    names = {column["field_name"]: column["name"] for column in metadata["columns"]}
    for index in metadata["index_columns"]:
        if isinstance(index, dict):  # A range of integers has no column.
            if index["name"] is not None and index["name"] not in table.column_names:
                numbers = range(index["start"], index["stop"], index["step"])
                table = table.append_column(str(index["name"]), pa.array(numbers, pa.int64()))
        elif index.startswith("__index_level_"):
            is_repeated = names[index] in table.column_names
            if not is_repeated and table.num_rows and not pa.types.is_integer(table[index].type):
                raise RejectError(
                    'the index of the DataFrame has no name; keep it with .rename_axis("ts"), '
                    "or drop it with .reset_index(drop=True)"
                )
            table = table.drop_columns(index)
    return table.replace_schema_metadata()


# Types


def _find_stored_type(kind: pa.DataType) -> pa.DataType:
    if pa.types.is_timestamp(kind):
        return pa.timestamp("us") if kind.tz is None else _TIMESTAMP
    if pa.types.is_dictionary(kind) and kind != pa.dictionary(pa.int32(), pa.string()):
        return _find_stored_type(kind.value_type)
    if is_list_type(kind) and pa.types.is_integer(kind.value_type):
        return pa.list_(pa.float64())
    return _STORED_TYPES.get(kind, kind)


def _convert_column(name: str, column: Any, naive_is_utc: bool) -> Any:
    kind = _find_stored_type(column.type)
    if kind == pa.timestamp("us"):
        if not naive_is_utc:
            raise _describe_naive_times(name)
        kind = _TIMESTAMP
    if kind == column.type:
        return column
    try:
        if pa.types.is_dictionary(column.type):  # Arrow cannot decode a dictionary of string views.
            column = column.cast(pa.dictionary(pa.int32(), kind))
        # A lake stores microseconds. Every other loss is an error.
        return column.cast(options=pc.CastOptions(kind, allow_time_truncate=True))
    except pa.ArrowException as error:
        raise RejectError(f"column {quote_value(name)} does not fit into {kind}: {error}; convert it") from None


def _describe_naive_times(name: str) -> RejectError:
    return RejectError(
        f"column {quote_value(name)} has times without a zone; add one, as with .replace(tzinfo=UTC), "
        'pandas\' .dt.tz_localize("UTC") or Polars\' .dt.replace_time_zone("UTC")'
    )
