"""Delete rows by copy-on-write: find the files that have matching rows, and stream the rows that remain.

A file in which every row matches is simply removed. A file in which some rows match is replaced by new files with the
other rows. Files are first pruned by their statistics, and then DuckDB counts the matches. The number of remaining rows
is checked against that count before the new files can be committed.

This module only reads. `staging.stage()` writes the rows that `Removal.rest` yields.

Limits: memory holds the table's file list and one new file, of about `ROWS_MAX` rows or `BYTES_MAX`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError, RetryError
from edgewater.limits import MIB
from lake.query.engine import Relation, answering, run
from lake.query.raw_rows import portions, stored_as
from lake.snapshot import Snapshot
from lake.tables.aggregate import is_mergeable
from lake.tables.schema import fitted
from lake.tables.sql_quoting import identifier
from lake.tables.staging import Removal
from lake.transaction_log.records import Column, RemovedFile
from lake.user_transactions.predicates import Condition, matchable

__all__ = ["BYTES_MAX", "ROWS_MAX", "Removed", "choosing_columns", "removed"]

ROWS_MAX = 1_048_576
BYTES_MAX = 64 * MIB

_BATCH_ROWS = 8192

_FILE = "file it is in"


@dataclass(frozen=True, slots=True)
class Removed:
    """The change that deletes rows from a table, and the number of rows deleted."""

    removal: Removal
    rows: int


def choosing_columns(columns: tuple[Column, ...]) -> tuple[Column, ...]:
    """Return the columns that a condition may use. For partial rows these are the keys, since merging changes the
    others.
    """
    if not is_mergeable(columns):
        return columns
    return tuple(Column(column.name, column.type) for column in columns if column.fold == "key")


def removed(snapshot: Snapshot, table: str, conditions: Sequence[Condition] | None) -> Removed | None:
    """Plan the deletion of the rows that match any of `conditions` (None means all rows). Return None if no row
    matches.

    Raise RejectError if a condition fails on a value in the table, or if the snapshot has expired.
    """
    if table not in snapshot.tables:
        return None
    files = snapshot.file_list(table)
    if conditions is None:
        rows = int(pc.sum(files["num_records"], min_count=0).as_py()) if files.num_rows else 0
        return Removed(Removal(_records(files)), rows) if files.num_rows else None
    matches = _matches(snapshot, table, files, conditions)
    files = files.filter(pc.is_in(files["path"].cast(pa.string()), pa.array(list(matches), pa.string())))
    if not files.num_rows:
        return None
    counts = [matches[path] for path in files["path"].to_pylist()]
    partly_matched = files.filter(pc.less(pa.array(counts, pa.int64()), files["num_records"].cast(pa.int64())))
    total = sum(matches.values())
    remaining_count = int(pc.sum(files["num_records"]).as_py()) - total
    remaining = _rest(snapshot, table, partly_matched, conditions, remaining_count) if partly_matched.num_rows else ()
    return Removed(Removal(_records(files), remaining), total)


def _records(files: pa.Table) -> tuple[RemovedFile, ...]:
    pairs = zip(files["path"].to_pylist(), files["size_bytes"].to_pylist(), strict=True)
    return tuple(RemovedFile(str(path), int(size)) for path, size in pairs)


def _matches(snapshot: Snapshot, table: str, files: pa.Table, conditions: Sequence[Condition]) -> dict[str, int]:
    """Return the number of matching rows by file path, for the files that have any."""
    if not files.num_rows:
        return {}
    columns = choosing_columns(snapshot.stored_columns(table))
    paths = {path for predicate in conditions for path in matchable(predicate, columns, files)["path"].to_pylist()}
    candidates = files.filter(pc.is_in(files["path"].cast(pa.string()), pa.array(sorted(paths), pa.string())))
    if not candidates.num_rows:
        return {}
    where = " OR ".join(f"(\n{predicate.sql}\n)" for predicate in conditions)
    if any("://" in file for file in snapshot.files(table)[:1]):
        return _matches_one_by_one(snapshot, table, candidates, where, conditions)
    relation = snapshot.stored(table, candidates, _FILE)
    sql = f'SELECT "{_FILE}" AS file, count(*) AS rows FROM {stored_as(relation)} WHERE {where} GROUP BY ALL'  # noqa: S608
    counts = _asked(relation, sql, conditions).to_pylist()
    return {str(row["file"]).replace("\\", "/").rpartition("/")[2]: int(row["rows"]) for row in counts}


def _matches_one_by_one(
    snapshot: Snapshot, table: str, files: pa.Table, where: str, conditions: Sequence[Condition]
) -> dict[str, int]:
    """Count matches with one query per file. For an object store, DuckDB cannot report which file a row came from."""
    counts = {}
    for index, path in enumerate(files["path"].to_pylist()):
        relation = snapshot.stored(table, files.slice(index, 1))
        sql = f"SELECT count(*) AS rows FROM {stored_as(relation)} WHERE {where}"  # noqa: S608
        if rows := _asked(relation, sql, conditions)["rows"][0].as_py():
            counts[str(path)] = int(rows)
    return counts


def _asked(relation: Relation, sql: str, conditions: Sequence[Condition]) -> pa.Table:
    try:
        return run([relation], sql, _parameters(conditions)).arrow()
    except RejectError as error:
        raise conditions[0].explained(error) from error


def _parameters(conditions: Sequence[Condition]) -> list[object]:
    return [value for predicate in conditions for value in predicate.parameters]


def _rest(
    snapshot: Snapshot, table: str, files: pa.Table, conditions: Sequence[Condition], rows: int
) -> Iterator[pa.Table]:
    """Yield the rows of `files` that match no condition, in order, in one chunk per new file."""
    relation = snapshot.stored(table, files)
    columns = ", ".join(identifier(column.name) for column in relation.columns)
    where = " AND ".join(f"(\n{predicate.sql}\n) IS NOT TRUE" for predicate in conditions)
    sql = f"SELECT {columns} FROM {stored_as(relation)} WHERE {where}"  # noqa: S608 - checked conditions, quoted names
    row_count = 0
    with answering([relation], sql, _parameters(conditions), batch_rows=_BATCH_ROWS) as result:
        for chunk in portions(result, result.schema, ROWS_MAX, BYTES_MAX):
            row_count += chunk.num_rows
            yield fitted(chunk, relation.columns, table)
    if row_count != rows:
        raise RetryError(
            f"table {table}: {row_count} rows would stay of {files.num_rows} files, {rows} were counted before"
        )
