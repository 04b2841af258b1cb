"""What one transaction appends: rows as their tables take them, and nothing that contradicts what came before.

The lake checks rows against the tables that it has. Rows of one transaction must go together as well: two batches may
bring the same new column in different types, or create a table each in its way. Numbers go together in the wider of
their types, where each has an exact place there; of all else the first that comes decides.

**Delivery**: pure but for `check`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import pyarrow as pa

from edgewater.errors import RejectError, quoted
from lake.tables.type_promotion import common_type, exactly

__all__ = ["Appends", "Check", "Rows", "joined"]

Rows = Any
"""A pyarrow Table."""
Check = Callable[[str, Rows], Rows]
"""(table name, rows) -> the rows as the table takes them; raises an EdgewaterError when it does not take them. Rows
without columns give the table's own, where there is one."""
_Types = dict[str, Any]
"""Column name -> Arrow type, a dictionary's being that of its values."""


class Appends:
    """Table name -> the parts that are appended to it, in `tables`."""

    def __init__(self, check: Check | None = None) -> None:
        self.tables: dict[str, list[Rows]] = {}
        self.check = check
        self._types: dict[str, _Types] = {}
        self._last: dict[str, Any] = {}

    def add(self, found: Mapping[str, Rows]) -> None:
        """Append to all the tables of `found`, or to none: RejectError."""
        fitted = {table: self._fitted(table, rows) for table, rows in found.items()}
        for table, (rows, before) in fitted.items():
            if rows.num_rows:
                if before is not None:
                    self.tables[table] = before
                self.put(table, rows)

    def put(self, table: str, rows: Rows) -> None:
        """Append rows that are known to fit."""
        self.tables.setdefault(table, []).append(rows)
        if self._last.get(table) != rows.schema:
            self._last[table] = rows.schema
            self._types.setdefault(table, {}).update(_types(rows.schema))

    def _fitted(self, table: str, rows: Rows) -> tuple[Rows, list[Rows] | None]:
        """`rows`, and the parts before them where these must change for it, to go together. RejectError."""
        if self.check is not None:
            rows = self.check(table, rows)
        if table not in self._last or self._last[table] == rows.schema:
            return rows, None
        wanted = _common(table, rows, self._types[table])
        if not wanted:
            return rows, None
        rows = _widened(table, rows, wanted)
        parts = self.tables[table]
        before = [_widened(table, part, wanted) for part in parts]
        return rows, None if all(new is old for new, old in zip(before, parts, strict=True)) else before


def joined(parts: list[Rows]) -> Rows:
    """The parts as one table; a column that one of them has not is null there."""
    if len(parts) == 1:
        return parts[0]
    if all(part.schema == parts[0].schema for part in parts):
        return pa.concat_tables(parts)
    # The same values may be a dictionary in one part and plain in another.
    types: _Types = {}
    for part in parts:
        for field in part.schema:
            kind = types.setdefault(field.name, field.type)
            types[field.name] = kind if kind == field.type else _value_type(field.type)
    plain = [part.cast(pa.schema([field.with_type(types[field.name]) for field in part.schema])) for part in parts]
    return pa.concat_tables(plain, promote_options="default")


def _value_type(kind: Any) -> Any:
    return kind.value_type if pa.types.is_dictionary(kind) else kind


def _types(schema: Any) -> _Types:
    return {field.name: _value_type(field.type) for field in schema}


def _common(table: str, rows: Rows, types: _Types) -> _Types:
    """Column -> the wider type, for columns of `rows` that were of another one in the parts before. RejectError."""
    wanted: _Types = {}
    spelling = {name.lower(): name for name in types}
    for field in rows.schema:
        before = spelling.get(field.name.lower())
        if before is None:
            continue
        if before != field.name:
            raise RejectError(
                f"column {quoted(field.name)} of table {table} was {quoted(before)} in rows just before, and upper and "
                "lower case do not differ; rename it"
            )
        if _value_type(field.type) != types[before]:
            common = common_type(types[before], _value_type(field.type))
            if common is None:
                raise RejectError(
                    f"column {quoted(field.name)} of table {table} was {types[before]} in rows just before, these have "
                    f"{field.type}; send one type"
                )
            wanted[before] = common
    return wanted


def _widened(table: str, rows: Rows, wanted: _Types) -> Rows:
    """`rows` with the columns of `wanted` in those types; the very rows where they have them. RejectError."""
    for name, kind in wanted.items():
        index = rows.schema.get_field_index(name)
        if index < 0 or rows.schema.field(index).type == kind:
            continue
        found = exactly(rows.column(index), kind)
        if found is None:
            raise RejectError(
                f"column {quoted(name)} of table {table} is {kind} in one of the rows that came together, and has "
                f"values of {rows.schema.field(index).type} in others that have no exact {kind}; send one type"
            )
        rows = rows.set_column(index, rows.schema.field(index).with_type(kind), found)
    return rows
