"""Describe the tables that a query reads, and build the SQL of DuckDB's views over them."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

import pyarrow as pa

from lake.tables.aggregate import build_merge_sql, is_mergeable
from lake.tables.minute_view import MINUTE_COLUMN, add_minute_column, build_partials_sql
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.records import Column

if TYPE_CHECKING:
    from pyarrow.fs import FileSystem

SQL_TYPES = {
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
    "array<float>": "FLOAT[]",
    "array<double>": "DOUBLE[]",
}
_GLOB_ESCAPES = str.maketrans({character: f"[{character}]" for character in "*?["})


@dataclass(frozen=True, slots=True)
class Relation:
    """A table or view that a query can read.

    Attributes:
        files: The locations of its data files. None gives a view that has columns but cannot be read.
        evolved: Whether some files may lack columns.
        filesystem: How to read the files, if they are in an object store.
        file_column: The name of an extra column that holds each row's file.
        rows: In-memory rows, in addition to the files or instead of them.
        select: The SQL that defines a view. It may read the relations listed before this one.
        job: The job that wrote `select`, or empty if Edgewater did.
        names: Returns the names of the readings, to explain the error when a user mistakes one for a column.
        reading_columns: For `readings_1m` as a view, the columns of `readings`. `files` and `rows` are then readings.
        macros: Edgewater's own CREATE MACRO statements, which run after the view is created.
        is_materialized: Whether a job's `select` is computed into a table before the query starts.
        timezone: The zone in which a job's `select` has to be computed (see `view_zones.py`).
        condition: SQL that the rows of a table must meet to be in its view (see `time_filters.py`).
    """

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
    reading_columns: tuple[Column, ...] = ()
    macros: tuple[str, ...] = ()
    is_materialized: bool = False
    timezone: str = "UTC"
    condition: str = ""


def list_view_names(relation: Relation) -> list[str]:
    """Return the keys of `build_view_definitions()`, without the cost of its SQL."""
    if relation.select is None and is_mergeable(relation.columns):
        return [_name_partials(relation), relation.name]
    return [relation.name]


def _name_partials(relation: Relation) -> str:
    return f"{relation.name}_partials"


def build_view_definitions(relation: Relation) -> dict[str, str]:
    """Return the SELECT of each view by name: the table itself and, if it is mergeable, its partial rows."""
    if relation.select is not None:
        return {relation.name: relation.select}
    rows = _build_rows_sql(relation)
    if relation.condition:
        rows = f"FROM ({rows}) WHERE {relation.condition}"
    if not is_mergeable(relation.columns):
        return {relation.name: rows}

    partials = _name_partials(relation)
    # Skip the merge for an unreadable view: binding it takes DuckDB as long as all other views together.
    is_read = relation.files is not None or relation.rows is not None
    return {
        partials: rows,
        relation.name: build_merge_sql(relation.columns, quote_identifier(partials)) if is_read else rows,
    }


def _build_rows_sql(relation: Relation, wrap: Callable[[str], str] = str) -> str:
    """Return a SELECT of the stored rows. `wrap` may replace each item of a FROM clause that reads them."""
    if relation.reading_columns:
        readings = replace(relation, columns=(*relation.reading_columns, MINUTE_COLUMN), reading_columns=())
        return build_partials_sql(_build_rows_sql(readings, add_minute_column), relation.file_column)

    columns = ", ".join(quote_identifier(column.name) for column in relation.columns)
    typed_nulls = ", ".join(
        f"NULL::{SQL_TYPES[column.type]} AS {quote_identifier(column.name)}" for column in relation.columns
    )

    if relation.rows is not None:
        rows = f"SELECT {columns} FROM {wrap(quote_identifier(rows_name(relation)))}"  # noqa: S608 - names are quoted
        if not relation.files:
            return rows
        rows_in_files = _build_rows_sql(replace(relation, rows=None), wrap)
        return f"{rows_in_files} UNION ALL {rows}"

    if relation.files is None:
        types = {column.name: SQL_TYPES[column.type] for column in relation.columns}
        return build_unreadable_view(relation.name, types)
    if not relation.files:
        return f"SELECT {typed_nulls} WHERE false"
    if relation.filesystem is not None:
        return f"SELECT {columns} FROM {wrap(quote_identifier(dataset_name(relation)))}"  # noqa: S608 - names are quoted

    # Without hive_partitioning = false, a folder such as site=a in the lake's path would become a column. Without
    # can_have_nan, DuckDB assumes that Parquet's bounds cover all values, although they omit NaN.
    options = "hive_partitioning = false, can_have_nan = true"
    if relation.evolved:
        options += ", union_by_name = true"
    if relation.file_column is not None:
        options += f", filename = {quote_literal(relation.file_column)}"
        columns += f", {quote_identifier(relation.file_column)}"
    paths = ", ".join(quote_literal(escape_glob(file)) for file in relation.files)
    files = wrap(f"read_parquet([{paths}], {options})")

    if relation.evolved:
        # The empty SELECT supplies the columns that none of these files has.
        return f"SELECT {columns} FROM (SELECT {typed_nulls} WHERE false UNION ALL BY NAME SELECT * FROM {files})"  # noqa: S608

    rows = f"SELECT {columns} FROM {files}"  # noqa: S608 - names and file names are quoted
    if len(relation.files) == 1 and any(column.type in ("float", "double") for column in relation.columns):
        # DuckDB answers min() and max() of a single file from its bounds. Those of floats are not values of rows:
        # can_have_nan makes the upper one NaN, and Parquet writes -0.0 for 0.0. A union makes DuckDB read the rows.
        if relation.file_column is not None:
            typed_nulls += ", NULL"
        return f"{rows} UNION ALL SELECT {typed_nulls} WHERE false"
    return rows


def build_unreadable_view(name: str, types: Mapping[str, str]) -> str:
    """Return a SELECT that has columns of these SQL `types`, and fails when it is read."""
    typed = ", ".join(f"NULL::{sql_type} AS {quote_identifier(column)}" for column, sql_type in types.items())
    return f"SELECT {typed} WHERE error({quote_literal(f'table {name} has to be named plainly in the query')})::BOOLEAN"


def dataset_name(relation: Relation) -> str:
    """Return the name under which the relation's object store files are registered. No table can have this name."""
    return f"{relation.name} in the store"


def rows_name(relation: Relation) -> str:
    """Return the name under which the relation's in-memory rows are registered."""
    return f"{relation.name} in memory"


def escape_glob(file: str) -> str:
    """Return a glob pattern that matches only `file`."""
    return file.translate(_GLOB_ESCAPES)
