"""Collect the rows that one transaction appends, and keep their schemas compatible with each other.

The lake checks rows against its existing tables. The rows of one transaction must also agree among themselves: two
batches may add the same new column with different types, or create the same table with different schemas. Numeric
columns are promoted to the wider type if every value is exactly representable in it. In all other conflicts, the rows
that were added first win, and the others are rejected. This concerns only the results of steps, because a stream's rows
are converted before (`column_converter.py`).

Limits: a table's COLUMNS_MAX counts its stored columns together with those of all rows in the buffer.
"""

from collections.abc import Callable, Mapping
from typing import Any

import pyarrow as pa

from edgewater.errors import LimitError, RejectError, quote_value
from lake.tables.schema import COLUMNS_MAX
from lake.tables.type_promotion import cast_exactly, common_type

Rows = Any
"""A pyarrow Table."""
SchemaCheck = Callable[[str, Rows], Rows]
"""A function that takes a table name and rows, and returns the rows conformed to the table's schema.

It raises an EdgewaterError if the table does not accept the rows. For rows without columns it returns the table's own
columns, if the table exists.
"""
_Types = dict[str, Any]
"""Maps column names to Arrow types. A dictionary column has the type of its values."""
_CHUNKS_MAX = 8


class AppendBuffer:
    """The rows to append in one transaction. `tables` maps each table name to a list of chunks."""

    def __init__(self, check: SchemaCheck | None = None) -> None:
        self.tables: dict[str, list[Rows]] = {}
        self.check = check
        self._types: dict[str, _Types] = {}
        self._last_schemas: dict[str, Any] = {}

    def add(self, rows_by_table: Mapping[str, Rows]) -> None:
        """Append to all the given tables. If any of them rejects its rows, raise RejectError and append nothing."""
        conformed = {table: self._conform(table, rows) for table, rows in rows_by_table.items()}
        for table, (rows, earlier_parts) in conformed.items():
            if rows.num_rows:
                if earlier_parts is not None:
                    self.tables[table] = earlier_parts
                self.add_unchecked(table, rows)

    def add_unchecked(self, table: str, rows: Rows) -> None:
        """Append rows that are already known to match the table."""
        self.tables.setdefault(table, []).append(rows)
        if self._last_schemas.get(table) != rows.schema:
            self._last_schemas[table] = rows.schema
            self._types.setdefault(table, {}).update(_get_value_types(rows.schema))

    def read_stored_types(self, table: str) -> _Types:
        """Return the types of the columns that `table` has in the lake. There are none if it cannot be appended to."""
        if self.check is None:
            return {}
        try:
            return _get_value_types(self.check(table, pa.table({})).schema)
        except RejectError:
            return {}  # The table does not exist yet, or adding rows to it will report the reason.

    def get_buffered_types(self, table: str) -> _Types:
        """Return the types of the columns that `table` has in this buffer."""
        return self._types.get(table, {})

    def accepts(self, table: str, rows: Rows) -> bool:
        """Return True if `add()` would append these rows to `table`."""
        try:
            self._conform(table, rows)
        except RejectError:
            return False
        return True

    def join_chunks(self) -> None:
        """Copy the chunks of each table into one, if there are many. Each chunk adds to the cost of every use."""
        for table, parts in self.tables.items():
            if len(parts) > _CHUNKS_MAX:
                self.tables[table] = [concat_chunks(parts).unify_dictionaries().combine_chunks()]

    def _conform(self, table: str, rows: Rows) -> tuple[Rows, list[Rows] | None]:
        """Return `rows` in types that agree with the earlier chunks, and those chunks if they had to be widened.

        Raise RejectError if there are no such types, or if the table would have too many columns.
        """
        if self.check is not None:
            rows = self.check(table, rows)
        if table not in self._last_schemas or self._last_schemas[table] == rows.schema:
            return rows, None

        column_count = len({*self._types[table], *rows.column_names})
        if column_count > COLUMNS_MAX:
            raise LimitError(
                f"columns of table {table}", column_count, COLUMNS_MAX, "store fewer columns, or several tables"
            )

        wider_types = _find_wider_types(table, rows, self._types[table])
        if not wider_types:
            return rows, None
        rows = _widen_columns(table, rows, wider_types)
        parts = self.tables[table]
        earlier_parts = [_widen_columns(table, part, wider_types) for part in parts]
        return rows, None if all(new is old for new, old in zip(earlier_parts, parts, strict=True)) else earlier_parts


def concat_chunks(parts: list[Rows]) -> Rows:
    """Concatenate tables. A column that one of them lacks is filled with nulls."""
    if len(parts) == 1:
        return parts[0]
    if all(part.schema == parts[0].schema for part in parts):
        return pa.concat_tables(parts)
    # The same values may be a dictionary in one part and plain in another.
    types: _Types = {}
    for part in parts:
        for field in part.schema:
            kind = types.setdefault(field.name, field.type)
            types[field.name] = kind if kind == field.type else _get_value_type(field.type)
    plain = [part.cast(pa.schema([field.with_type(types[field.name]) for field in part.schema])) for part in parts]
    return pa.concat_tables(plain, promote_options="default")


def _get_value_type(kind: Any) -> Any:
    return kind.value_type if pa.types.is_dictionary(kind) else kind


def _get_value_types(schema: Any) -> _Types:
    return {field.name: _get_value_type(field.type) for field in schema}


def _find_wider_types(table: str, rows: Rows, types: _Types) -> _Types:
    """Return the common type of each column whose type in `rows` differs from its type in `types`.

    Raise RejectError if there is no common type, or if two column names differ only in case.
    """
    wider_types: _Types = {}
    names_by_lowercase = {name.lower(): name for name in types}
    for field in rows.schema:
        earlier_name = names_by_lowercase.get(field.name.lower())
        if earlier_name is None:
            continue
        if earlier_name != field.name:
            raise RejectError(
                f"column {quote_value(field.name)} of table {table} was {quote_value(earlier_name)} in "
                "rows just before, "
                "and upper and lower case do not differ; rename it"
            )
        if _get_value_type(field.type) != types[earlier_name]:
            common = common_type(types[earlier_name], _get_value_type(field.type))
            if common is None:
                raise RejectError(
                    f"column {quote_value(field.name)} of table {table} was {types[earlier_name]} in rows just before, "
                    f"these have {field.type}; send one type"
                )
            wider_types[earlier_name] = common
    return wider_types


def _widen_columns(table: str, rows: Rows, types: _Types) -> Rows:
    """Cast columns to `types`, and return the same object if no cast is needed.

    Raise RejectError if a value is not exactly representable in its new type.
    """
    for name, kind in types.items():
        index = rows.schema.get_field_index(name)
        if index < 0 or rows.schema.field(index).type == kind:
            continue
        widened = cast_exactly(rows.column(index), kind)
        if widened is None:
            raise RejectError(
                f"column {quote_value(name)} of table {table} is {kind} in one of the rows that came together, and has "
                f"values of {rows.schema.field(index).type} in others that have no exact {kind}; send one type"
            )
        rows = rows.set_column(index, rows.schema.field(index).with_type(kind), widened)
    return rows
