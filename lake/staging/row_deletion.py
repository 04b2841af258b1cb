"""Delete rows by copy-on-write: find the files that have matching rows, and stream the rows that remain.

A file in which every row matches is simply removed. A file in which some rows match is replaced by new files with the
other rows. Files are first pruned by their statistics, and then DuckDB counts the matches. The number of remaining rows
is checked against that count before the new files can be committed.

This module only reads. `staging.stage()` writes the rows that `Removal.rest` yields.

Limits: memory holds the table's file list and one new file, of about `ROWS_MAX` rows or `BYTES_MAX`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError, RetryError
from edgewater.limits import MIB
from lake.query.engine import Relation, run_query, stream_query
from lake.query.raw_rows import convert_to_utc, raw_rows_source, rechunk_batches
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import RowPredicate, find_candidate_files, get_query_limits
from lake.tables.aggregate import is_mergeable
from lake.tables.row_regions import find_row_region
from lake.tables.schema import conform_rows
from lake.tables.sql_quoting import quote_identifier
from lake.tables.staging import Removal
from lake.transaction_log.invalidations import find_device_column, find_time_axis
from lake.transaction_log.records import Column, RemovedFile
from lake.transaction_log.regions import EVERYTHING, Region, merge_spans

ROWS_MAX = 1_048_576
BYTES_MAX = 64 * MIB

_BATCH_ROWS = 8192

_FILE_COLUMN = "file it is in"


@dataclass(frozen=True, slots=True)
class RowDeletion:
    """The change that deletes rows from a table, and the number of rows deleted."""

    removal: Removal
    rows: int


def get_filterable_columns(columns: tuple[Column, ...]) -> tuple[Column, ...]:
    """Return the columns that a condition may use. For partial rows these are the keys, since merging changes the
    others.
    """
    if not is_mergeable(columns):
        return columns
    return tuple(Column(column.name, column.type) for column in columns if column.fold == "key")


def plan_deletion(
    snapshot: InternalSnapshot, table: str, conditions: Sequence[RowPredicate] | None
) -> RowDeletion | None:
    """Plan the deletion of the rows that match any of `conditions` (None means all rows). Return None if no row
    matches.

    Raise RejectError if a condition fails on a value in the table, a file is damaged, or the snapshot has expired.
    """
    if table not in snapshot.tables:
        return None
    files = snapshot.file_list(table)
    if conditions is None:
        rows = int(pc.sum(files["num_records"], min_count=0).as_py()) if files.num_rows else 0
        return RowDeletion(Removal(_to_removed_files(files)), rows) if files.num_rows else None
    matches = _count_matches(snapshot, table, files, conditions)
    files = files.filter(pc.is_in(files["path"].cast(pa.string()), pa.array(list(matches), pa.string())))
    if not files.num_rows:
        return None
    counts = [matches[path] for path in files["path"].to_pylist()]
    partly_matched = files.filter(pc.less(pa.array(counts, pa.int64()), files["num_records"].cast(pa.int64())))
    total = sum(matches.values())
    remaining_count = int(pc.sum(files["num_records"]).as_py()) - total
    remaining = (
        _read_remaining_rows(snapshot, table, partly_matched, conditions, remaining_count)
        if partly_matched.num_rows
        else ()
    )
    deleted = _find_deleted_region(snapshot, table, files, conditions)
    return RowDeletion(Removal(_to_removed_files(files), remaining, deleted), total)


def _find_deleted_region(
    snapshot: InternalSnapshot, table: str, files: pa.Table, conditions: Sequence[RowPredicate]
) -> Region:
    """Return a region that contains the matching rows, which are read in batches."""
    relation = snapshot.stored_relation(table, files)
    time = find_time_axis(relation.columns)
    device = find_device_column(relation.columns)
    if time is None and device is None:
        return EVERYTHING
    columns = ", ".join(quote_identifier(name) for name in (time, device) if name is not None)
    where = " OR ".join(f"(\n{predicate.sql}\n)" for predicate in conditions)
    sql = f"SELECT {columns} FROM {raw_rows_source(relation)} WHERE {where}"  # noqa: S608 - checked conditions
    limits = get_query_limits(conditions)
    with stream_query([relation], sql, _collect_parameters(conditions), limits, is_checked=True) as result:
        return merge_spans(span for batch in result for span in find_row_region(pa.table(batch), time, device))


def _to_removed_files(files: pa.Table) -> tuple[RemovedFile, ...]:
    pairs = zip(files["path"].to_pylist(), files["size_bytes"].to_pylist(), strict=True)
    return tuple(RemovedFile(str(path), int(size)) for path, size in pairs)


def _count_matches(
    snapshot: InternalSnapshot, table: str, files: pa.Table, conditions: Sequence[RowPredicate]
) -> dict[str, int]:
    """Return the number of matching rows by file path, for the files that have any."""
    if not files.num_rows:
        return {}
    columns = get_filterable_columns(snapshot.stored_columns(table))
    paths = {
        path for predicate in conditions for path in find_candidate_files(predicate, columns, files)["path"].to_pylist()
    }
    candidates = files.filter(pc.is_in(files["path"].cast(pa.string()), pa.array(sorted(paths), pa.string())))
    if not candidates.num_rows:
        return {}

    # Damage could hide a matching row, and a rewrite would give the other rows a valid checksum.
    snapshot.verify_files(table, candidates)
    where = " OR ".join(f"(\n{predicate.sql}\n)" for predicate in conditions)
    if any("://" in file for file in snapshot.files(table)[:1]):
        return _count_matches_per_file(snapshot, table, candidates, where, conditions)
    relation = snapshot.stored_relation(table, candidates, _FILE_COLUMN)
    sql = (
        f'SELECT "{_FILE_COLUMN}" AS file, count(*) AS rows FROM {raw_rows_source(relation)} WHERE {where} GROUP BY ALL'  # noqa: S608
    )
    counts = _run_with_predicates(relation, sql, conditions).to_pylist()
    return {str(row["file"]).replace("\\", "/").rpartition("/")[2]: int(row["rows"]) for row in counts}


def _count_matches_per_file(
    snapshot: InternalSnapshot, table: str, files: pa.Table, where: str, conditions: Sequence[RowPredicate]
) -> dict[str, int]:
    """Count matches with one query per file. For an object store, DuckDB cannot report which file a row came from."""
    counts = {}
    for index, path in enumerate(files["path"].to_pylist()):
        relation = snapshot.stored_relation(table, files.slice(index, 1))
        sql = f"SELECT count(*) AS rows FROM {raw_rows_source(relation)} WHERE {where}"  # noqa: S608
        if rows := _run_with_predicates(relation, sql, conditions)["rows"][0].as_py():
            counts[str(path)] = int(rows)
    return counts


def _run_with_predicates(relation: Relation, sql: str, conditions: Sequence[RowPredicate]) -> pa.Table:
    limits = get_query_limits(conditions)
    try:
        return run_query([relation], sql, _collect_parameters(conditions), limits, is_checked=True).arrow()
    except RejectError as error:
        raise conditions[0].wrap_error(error) from error


def _collect_parameters(conditions: Sequence[RowPredicate]) -> list[object]:
    return [value for predicate in conditions for value in predicate.parameters]


def _read_remaining_rows(
    snapshot: InternalSnapshot, table: str, files: pa.Table, conditions: Sequence[RowPredicate], rows: int
) -> Iterator[pa.Table]:
    """Yield the rows of `files` that match no condition, in order, in one chunk per new file."""
    relation = snapshot.stored_relation(table, files)
    columns = ", ".join(quote_identifier(column.name) for column in relation.columns)
    where = " AND ".join(f"(\n{predicate.sql}\n) IS NOT TRUE" for predicate in conditions)
    sql = f"SELECT {columns} FROM {raw_rows_source(relation)} WHERE {where}"  # noqa: S608 - checked conditions, quoted names
    row_count = 0
    with stream_query(
        [relation],
        sql,
        _collect_parameters(conditions),
        get_query_limits(conditions),
        batch_rows=_BATCH_ROWS,
        is_checked=True,
    ) as result:
        for chunk in rechunk_batches(result, result.schema, ROWS_MAX, BYTES_MAX):
            row_count += chunk.num_rows
            yield conform_rows(convert_to_utc(chunk), relation.columns, table)
    if row_count != rows:
        raise RetryError(
            f"table {table}: {row_count} rows would stay of {files.num_rows} files, {rows} were counted before"
        )
