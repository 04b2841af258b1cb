"""Decide which values of a stream fit the columns of its table, and move the others to sibling columns.

This runs before the steps of every job, in workers, in replays of dead letters and in `JobKit`. A column's type is the
one that the job declares, or else the one in the stream's table, or else that of its first rows.

    the rows have                                    the step and the table get
    the column's type                                the rows unchanged
    a wider number, and the table can be widened     the rows unchanged; a declared type is never widened
    another kind of number                           each number in the column if it stays exact, otherwise in a sibling
    any other type                                   nulls in the column, and the values in a sibling
    the column's name in another case                the column's name

`edgewater/protocol/sibling_columns.py` names the siblings.

Guarantees: no value changes or leaves its row. `ts` and the provenance columns are not converted.

Limits: siblings count towards a table's limit of columns, beyond which the lake rejects the batch.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.protocol.sibling_columns import SIBLING_SUFFIXES, iterate_siblings
from lake.tables.schema import COLUMNS_MAX
from lake.tables.type_promotion import common_type, is_number_type, split_exact_numbers

from .append_buffer import AppendBuffer, Rows
from .arrow_columns import PROVENANCE, StreamColumns, get_arrow_type
from .job import KNOWN_STREAMS, Job

_Types = dict[str, Any]
"""Maps column names to Arrow types."""
_Column = Any
"""A pyarrow ChunkedArray."""

_FIXED_COLUMNS = frozenset({"ts", *PROVENANCE})
_SIBLING_TYPES = {get_arrow_type(name): name for name in SIBLING_SUFFIXES} | {
    get_arrow_type("float32_array"): "float64_array"
}


class ColumnConverter:
    """Converts rows, and remembers the first type of each column until the lake has that column."""

    def __init__(self) -> None:
        self._stored_types: dict[str, _Types] = {}
        self._first_types: dict[str, _Types] = {}

    def forget_stored_types(self) -> None:
        """Read the tables' types from the lake again when they are next needed."""
        self._stored_types.clear()

    def convert(self, job: Job, stream: str, rows: Rows, appends: AppendBuffer | None = None) -> Rows:
        """Return `rows` as the steps of `job` get them. `appends` is the open transaction, if there is a lake."""
        if stream in KNOWN_STREAMS:
            return rows
        if stream in job.streams:
            return _convert_declared(rows, job.streams[stream])
        if job.is_default and any(step.stream == stream for step in job.steps):
            return rows  # Its own steps decide what the stream's table has.

        table = stream.lower()
        buffer = appends or AppendBuffer()
        if table not in self._stored_types:
            self._stored_types[table] = buffer.read_stored_types(table)
        known_types = self._stored_types[table] | buffer.get_buffered_types(table)
        first_types = self._first_types.get(table, {})
        types = first_types | known_types

        converted = _convert_rows(rows, types, lambda column: buffer.accepts(table, column))
        if converted is not rows or first_types or not known_types.keys() >= {*rows.column_names}:
            types |= {field.name: _get_value_type(field.type) for field in converted.schema}
            new_names = [name for name in types if name not in known_types]
            self._first_types[table] = {name: types[name] for name in new_names[:COLUMNS_MAX]}
        return converted


def _get_value_type(kind: Any) -> Any:
    return kind.value_type if pa.types.is_dictionary(kind) else kind


def _convert_declared(rows: Rows, declared: StreamColumns) -> Rows:
    """Return `rows` with all declared columns, in their order."""
    types = {name: get_arrow_type(type_name) for name, type_name in declared.items()}
    converted = _convert_rows(rows, {name: _get_value_type(kind) for name, kind in types.items()}, lambda _: False)

    columns = {name: pa.nulls(rows.num_rows, kind) for name, kind in types.items()}
    for name, column in zip(converted.column_names, converted.columns, strict=True):
        must_encode = name in types and pa.types.is_dictionary(types[name]) and column.type != types[name]
        columns[name] = column.dictionary_encode() if must_encode else column
    return pa.table(columns)


def _convert_rows(rows: Rows, types: _Types, can_widen: Callable[[Rows], bool]) -> Rows:
    """Return `rows` with `types`. `can_widen` says whether the table accepts a single column of a wider type."""
    if all(types.get(field.name) == _get_value_type(field.type) for field in rows.schema):
        return rows

    spellings = {name.lower(): name for name in types}
    columns: dict[str, _Column] = {}
    odd_columns: list[tuple[str, _Column]] = []
    for sent_name, column in zip(rows.column_names, rows.columns, strict=True):
        if sent_name.lower() in _FIXED_COLUMNS:
            columns[sent_name] = column
            continue

        name = spellings.setdefault(sent_name.lower(), sent_name)
        if name != sent_name and (name in columns or name in rows.column_names):
            odd_columns.append((name, column))
            continue
        columns[name], odd_values = _split_column(name, column, types.get(name), can_widen)
        if odd_values is not None:
            odd_columns.append((name, odd_values))

    for name, odd_values in odd_columns:
        for sibling_type, values in _split_by_sibling_type(odd_values):
            _fill_siblings(columns, types, name, sibling_type, values)
    return pa.table(columns)


def _split_column(
    name: str, column: _Column, kind: Any, can_widen: Callable[[Rows], bool]
) -> tuple[_Column, _Column | None]:
    """Return the values that fit a column of the type `kind`, and the others if there may be any."""
    sent_kind = _get_value_type(column.type)
    if kind is None or kind == sent_kind:
        return column, None

    common = common_type(kind, sent_kind)
    has_values = column.null_count < len(column)
    if common == sent_kind and has_values and can_widen(pa.table({name: column})):
        return column, None
    if is_number_type(kind) and is_number_type(sent_kind):
        return split_exact_numbers(column, kind)
    if common == kind:
        return column.cast(kind), None
    return pa.chunked_array([pa.nulls(len(column), kind)]), column.cast(sent_kind)


def _split_by_sibling_type(values: _Column) -> Iterator[tuple[str, _Column]]:
    """Yield the wire type and the values of each sibling column that `values` need."""
    if pa.types.is_int64(values.type):
        numbers, integers = split_exact_numbers(values, pa.float64())
        yield "float64", numbers
        yield "int64", integers
    else:
        sibling_type = _SIBLING_TYPES[_get_value_type(values.type)]
        yield sibling_type, values.cast(get_arrow_type(sibling_type))


def _fill_siblings(
    columns: dict[str, _Column], types: Mapping[str, Any], name: str, sibling_type: str, values: _Column
) -> None:
    """Put each value into the first sibling of `name` that has its type and is empty in its row."""
    taken = {other.lower(): (other, kind) for other, kind in types.items()}
    taken |= {other.lower(): (other, _get_value_type(column.type)) for other, column in columns.items()}

    for sibling in iterate_siblings(name, sibling_type):
        if values.null_count == len(values):
            return
        if taken.get(sibling.lower(), (sibling, values.type)) != (sibling, values.type):
            continue
        if sibling not in columns:
            columns[sibling] = values
            return
        present = columns[sibling].cast(values.type)
        columns[sibling] = pc.coalesce(present, values)
        values = pc.if_else(pc.is_valid(present), values, pa.scalar(None, values.type))
