"""Removing rows: which files of a snapshot have them, and what of these files stays.

A file whose rows all match goes as it is; of a file where some do, the others are written to new files; a file without
a match is not touched. Files are chosen by their statistics first, then DuckDB counts the matches, then what stays is
streamed; before a decision can name the new files, their rows are held against the count.

**Delivery**: reads only; `staging.stage` writes what `Removal.rest` yields. **Bounds**: memory is that of one new file,
of about `ROWS_MAX` rows or `BYTES_MAX`, and of the list of the table's files."""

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
    """What conditions take out of a table: for `stage`, and the number of rows."""

    removal: Removal
    rows: int


def choosing_columns(columns: tuple[Column, ...]) -> tuple[Column, ...]:
    """The columns by which rows may be chosen: of partial rows the keys, since only they stay when rows are folded."""
    if not is_mergeable(columns):
        return columns
    return tuple(Column(column.name, column.type) for column in columns if column.fold == "key")


def removed(snapshot: Snapshot, table: str, conditions: Sequence[Condition] | None) -> Removed | None:
    """What is removed from `table` when rows that fulfil any of `conditions` (None: all rows) go; None: nothing.

    RejectError: a condition fails on a value in the table, or the snapshot is not kept any more."""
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
    partly = files.filter(pc.less(pa.array(counts, pa.int64()), files["num_records"].cast(pa.int64())))
    total = sum(matches.values())
    rest_rows = int(pc.sum(files["num_records"]).as_py()) - total
    rest = _rest(snapshot, table, partly, conditions, rest_rows) if partly.num_rows else ()
    return Removed(Removal(_records(files), rest), total)


def _records(files: pa.Table) -> tuple[RemovedFile, ...]:
    pairs = zip(files["path"].to_pylist(), files["size_bytes"].to_pylist(), strict=True)
    return tuple(RemovedFile(str(path), int(size)) for path, size in pairs)


def _matches(snapshot: Snapshot, table: str, files: pa.Table, conditions: Sequence[Condition]) -> dict[str, int]:
    """Path -> rows that fulfil one of the conditions, of the files that have such rows."""
    if not files.num_rows:
        return {}
    columns = choosing_columns(snapshot.stored_columns(table))
    paths = {path for each in conditions for path in matchable(each, columns, files)["path"].to_pylist()}
    chosen = files.filter(pc.is_in(files["path"].cast(pa.string()), pa.array(sorted(paths), pa.string())))
    if not chosen.num_rows:
        return {}
    where = " OR ".join(f"(\n{each.sql}\n)" for each in conditions)
    if any("://" in file for file in snapshot.files(table)[:1]):
        return _matches_one_by_one(snapshot, table, chosen, where, conditions)
    relation = snapshot.stored(table, chosen, _FILE)
    sql = f'SELECT "{_FILE}" AS file, count(*) AS rows FROM {stored_as(relation)} WHERE {where} GROUP BY ALL'  # noqa: S608
    found = _asked(relation, sql, conditions).to_pylist()
    return {str(row["file"]).replace("\\", "/").rpartition("/")[2]: int(row["rows"]) for row in found}


def _matches_one_by_one(
    snapshot: Snapshot, table: str, files: pa.Table, where: str, conditions: Sequence[Condition]
) -> dict[str, int]:
    """The same where files are not read by DuckDB itself, which then cannot tell each row's file."""
    found = {}
    for at, path in enumerate(files["path"].to_pylist()):
        relation = snapshot.stored(table, files.slice(at, 1))
        sql = f"SELECT count(*) AS rows FROM {stored_as(relation)} WHERE {where}"  # noqa: S608
        if rows := _asked(relation, sql, conditions)["rows"][0].as_py():
            found[str(path)] = int(rows)
    return found


def _asked(relation: Relation, sql: str, conditions: Sequence[Condition]) -> pa.Table:
    try:
        return run([relation], sql, _parameters(conditions)).arrow()
    except RejectError as error:
        raise conditions[0].explained(error) from error


def _parameters(conditions: Sequence[Condition]) -> list[object]:
    return [value for each in conditions for value in each.parameters]


def _rest(
    snapshot: Snapshot, table: str, files: pa.Table, conditions: Sequence[Condition], rows: int
) -> Iterator[pa.Table]:
    """The rows of `files` that fulfil none of the conditions, in order, a new file's rows at a time."""
    relation = snapshot.stored(table, files)
    columns = ", ".join(identifier(column.name) for column in relation.columns)
    where = " AND ".join(f"(\n{each.sql}\n) IS NOT TRUE" for each in conditions)
    sql = f"SELECT {columns} FROM {stored_as(relation)} WHERE {where}"  # noqa: S608 - checked conditions, quoted names
    seen = 0
    with answering([relation], sql, _parameters(conditions), batch_rows=_BATCH_ROWS) as answer:
        for held in portions(answer, answer.schema, ROWS_MAX, BYTES_MAX):
            seen += held.num_rows
            yield fitted(held, relation.columns, table)
    if seen != rows:
        raise RetryError(f"table {table}: {seen} rows would stay of {files.num_rows} files, {rows} were counted before")
