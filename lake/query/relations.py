"""What a query reads: tables, each with its columns and files, and the SQL of the views that DuckDB has of them."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

import pyarrow as pa

from lake.tables.aggregate import fold_sql, is_mergeable
from lake.tables.sql_quoting import identifier as _name
from lake.tables.sql_quoting import literal as _text
from lake.transaction_log.records import Column

if TYPE_CHECKING:
    from pyarrow.fs import FileSystem

__all__ = ["Relation", "dataset_name", "pattern", "rows_name", "views_of"]

_TYPES = {
    "boolean": "BOOLEAN",
    "byte": "TINYINT",
    "short": "SMALLINT",
    "integer": "INTEGER",
    "long": "BIGINT",
    "float": "FLOAT",
    "double": "DOUBLE",
    "string": "VARCHAR",
    "binary": "BLOB",
    "date": "DATE",
    "timestamp": "TIMESTAMPTZ",
}
_PLAIN = str.maketrans({character: f"[{character}]" for character in "*?["})


@dataclass(frozen=True, slots=True)
class Relation:
    """A table for a query: its columns, and its files; None for files makes a view that only tells its columns.

    Files in an object store are read through `filesystem`. `file_column` names one column more, which tells each row's
    file. `rows` are there beside the files, or in place of them; a `select` is from the relations before this one.
    `names` gives the readings' names, for the error of who takes one for a column. `job` is whose the `select` is,
    where that is not Edgewater's own."""

    name: str
    columns: tuple[Column, ...]
    files: list[str] | None
    evolved: bool = False
    filesystem: FileSystem | None = None
    file_column: str | None = None
    rows: pa.Table | None = None
    select: str | None = None
    job: str = ""
    names: Callable[[], Collection[str]] | None = field(default=None, compare=False)


def views_of(relation: Relation) -> dict[str, str]:
    """View name -> SELECT: the table, and its partial rows when it is mergeable."""
    if relation.select is not None:
        return {relation.name: relation.select}
    rows = _rows_sql(relation)
    if not is_mergeable(relation.columns):
        return {relation.name: rows}
    partials = f"{relation.name}_partials"
    # To fold what nobody may read takes DuckDB as long to understand as all other views together.
    is_read = relation.files is not None or relation.rows is not None
    return {partials: rows, relation.name: fold_sql(relation.columns, _name(partials)) if is_read else rows}


def _rows_sql(relation: Relation) -> str:
    columns = ", ".join(_name(column.name) for column in relation.columns)
    typed = ", ".join(f"NULL::{_TYPES[column.type]} AS {_name(column.name)}" for column in relation.columns)
    if relation.rows is not None:
        rows = f"SELECT {columns} FROM {_name(rows_name(relation))}"  # noqa: S608 - names are quoted
        return f"{_rows_sql(replace(relation, rows=None))} UNION ALL {rows}" if relation.files else rows
    if relation.files is None:
        message = f"table {relation.name} has to be named plainly in the query"
        return f"SELECT {typed} WHERE error({_text(message)})::BOOLEAN"
    if not relation.files:
        return f"SELECT {typed} WHERE false"
    if relation.filesystem is not None:
        return f"SELECT {columns} FROM {_name(dataset_name(relation))}"  # noqa: S608 - names are quoted
    # A folder like site=a on the way to the lake would become a column without hive_partitioning = false. Without
    # can_have_nan, DuckDB takes Parquet's bounds, which leave NaN out, for those of all values.
    options = "hive_partitioning = false, can_have_nan = true" + (", union_by_name = true" if relation.evolved else "")
    if relation.file_column is not None:
        options += f", filename = {_text(relation.file_column)}"
        columns += f", {_name(relation.file_column)}"
    files = f"read_parquet([{', '.join(_text(pattern(file)) for file in relation.files)}], {options})"
    if relation.evolved:
        return f"SELECT {columns} FROM (SELECT {typed} WHERE false UNION ALL BY NAME SELECT * FROM {files})"  # noqa: S608
    rows = f"SELECT {columns} FROM {files}"  # noqa: S608 - names and file names are quoted
    if len(relation.files) == 1 and any(column.type in ("float", "double") for column in relation.columns):
        # DuckDB answers min() and max() of a single file from its bounds. Those of floats are not values of rows:
        # can_have_nan makes the upper one NaN, and Parquet writes -0.0 for 0.0. A union makes DuckDB read the rows.
        return f"{rows} UNION ALL SELECT {typed}{'' if relation.file_column is None else ', NULL'} WHERE false"
    return rows


def dataset_name(relation: Relation) -> str:
    """What DuckDB calls the files of an object store; no table can have that name."""
    return f"{relation.name} in the store"


def rows_name(relation: Relation) -> str:
    """What DuckDB calls the rows of a relation that are in no file."""
    return f"{relation.name} in memory"


def pattern(file: str) -> str:
    """`file` as a pattern that matches only itself."""
    return file.translate(_PLAIN)
