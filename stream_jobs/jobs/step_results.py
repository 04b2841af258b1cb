"""Assign what a step of either kind has returned to its tables. `lake.tables.row_conversion` converts the rows."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import pyarrow as pa

from edgewater.errors import RejectError, quote_value
from lake.tables.row_conversion import (
    PLAIN_TYPES,
    Record,
    Rows,
    convert_rows,
    convert_to_records,
    is_frame,
    is_pandas_frame,
)


def collect_tables(result: Any, tables: Sequence[str], batch: pa.Table) -> dict[str, pa.Table]:
    """Return a stateless step's result for `batch` by table. Raise RejectError if it is not rows for `tables`."""
    if len(tables) == 1 and not _names_tables(result, tables[0]):
        by_table = {tables[0]: result}
    else:
        by_table = _split_by_table(result, tables)

    collected = {}
    for table, rows in by_table.items():
        converted = convert_rows(rows, drops_guesses=True)
        if converted.num_rows:
            collected[table] = _restore_integers(converted, batch) if is_pandas_frame(rows) else converted
    return collected


def _restore_integers(result: pa.Table, batch: pa.Table) -> pa.Table:
    """Undo what `to_pandas()` does to a column of integers only in a batch where it has a null: make it floats."""
    for field, column in zip(batch.schema, batch.columns, strict=True):
        index = result.schema.get_field_index(field.name)
        was_converted = field.type == pa.int64() and column.null_count > 0
        if was_converted and index >= 0 and result.field(index).type == pa.float64():
            with suppress(pa.ArrowInvalid):  # The step has computed fractions.
                result = result.set_column(index, field.name, result.column(index).cast(pa.int64()))
    return result


def collect_records(result: Any, tables: Sequence[str]) -> list[tuple[str, Record]]:
    """Return each table and row in the result of a stateful step. Raise RejectError if it is not rows for `tables`."""
    if len(tables) > 1:
        by_table = _split_by_table(result, tables)
        return [(table, record) for table, rows in by_table.items() for record in _convert_records(rows)]
    if type(result) is dict and PLAIN_TYPES.issuperset(map(type, result.values())):
        return [(tables[0], result.copy())]  # Most calls end here.
    return [(tables[0], record) for record in _convert_records(result)]


def _convert_records(rows: Rows) -> list[Record]:
    return convert_to_records(rows, drops_guesses=True)


def _names_tables(result: Any, table: str) -> bool:
    """A stateless step may name even its only table. Any other dict that it returns is a row."""
    if not isinstance(result, Mapping):
        return False
    if result.keys() == {table} and isinstance(result[table], list):
        return all(isinstance(item, Mapping) for item in result[table])
    return not result or any(hasattr(type(rows), "columns") for rows in result.values())


def _split_by_table(result: Any, tables: Sequence[str]) -> dict[str, Rows]:
    """`result` is a dict of rows by table, or a generator of such dicts."""
    if not isinstance(result, Iterator):
        return _check_tables(result, tables)
    by_table: dict[str, list[Rows]] = {}
    for part in result:
        for table, rows in _check_tables(part, tables).items():
            by_table.setdefault(table, []).extend([rows] if is_frame(rows) else _convert_records(rows))
    return by_table


def _check_tables(result: Any, tables: Sequence[str]) -> dict[str, Rows]:
    if not isinstance(result, Mapping):
        raise RejectError(
            f"it returned {type(result).__name__}; return a dict of rows for any of {', '.join(tables)}, or None"
        )
    for table in result:
        if table not in tables:
            raise RejectError(
                f"it returned rows for table {quote_value(table)}; it declares {', '.join(tables)}: "
                "return rows for those, or declare the table too"
            )
    return {table: rows for table, rows in result.items() if rows is not None}
