"""Merge several data files into one sorted file. DuckDB reads and sorts, and pyarrow writes.

Rows are sorted by `device` and the time column, where the table has them, and partial rows by their other keys too. A
single file keeps its order, because a merged file is sorted already and sorting needs memory.

Partial rows with equal keys are then merged in chunks of `MERGE_CHUNK_ROWS`, because DuckDB can sort on disk but
aggregates only in memory. Rows with a null among their first or last values stay separate, since merging them depends
on the order. A key may also be split across two chunks. Queries merge whatever remains.

The new file is named after `staging`, the staging id of the transaction that will commit it.

Guarantees: when `write_merged_file()` returns, the file is durable but not committed. Its row count is checked against
the Delta log's statistics, and a mismatch fails the merge.

Limits: DuckDB gets one thread and `memory_bytes` (for partial rows, half to sort and half to merge), and spills larger
sorts to disk (`engine.SPILL_MAX`). Two parts, each of one row group or `PART_BYTES`, are held in addition.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pyarrow as pa

from edgewater.errors import RetryError
from edgewater.limits import MIB
from edgewater.protocol.streams import UNSET_CLOCK
from lake.maintenance.compaction_plan import FileStats
from lake.maintenance.retention_policy import RECEIVED_AT, find_time_column, has_unset_clock_column
from lake.query.engine import QueryLimits, Relation, ResultStream, run_query, stream_query
from lake.query.raw_rows import raw_rows_source, rechunk_batches
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.aggregate import build_merge_sql, is_mergeable
from lake.tables.parquet_writer import ROW_GROUP_ROWS, write_parts
from lake.tables.schema import arrow_schema, conform_rows
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.records import Column, File

__all__ = ["MERGE_CHUNK_ROWS", "PART_BYTES", "MergeInput", "count_expired_rows", "write_merged_file"]

MERGE_CHUNK_ROWS = 131_072
"""With 128 MiB, DuckDB can merge three times this many rows of `readings_1m` before it slows down."""

PART_BYTES = 32 * MIB
"""Limits the size of row groups with long strings: 262,144 names of 2,500 characters would take 655 MB."""

_BATCH_ROWS = 8192

_DEVICE = "device"


@dataclass(frozen=True, slots=True)
class MergeInput:
    """Files of one table, with its columns. `evolved` is True if some files may lack columns."""

    table: str
    columns: tuple[Column, ...]
    evolved: bool
    files: tuple[FileStats, ...]

    @property
    def rows(self) -> int:
        """The total number of rows in the files."""
        return sum(file.rows for file in self.files)


def count_expired_rows(storage: Storage, source: MergeInput, cutoff_us: int, memory_bytes: int) -> int:
    """Return the number of rows in `source` whose retention time is before `cutoff_us`."""
    relation = _make_relation(storage, source)
    sql = f"SELECT count(*) AS rows FROM {raw_rows_source(relation)} WHERE {_build_row_time_sql(source)} < ?"  # noqa: S608
    result = run_query([relation], sql, [_to_datetime(cutoff_us)], QueryLimits(None, memory_bytes, 1))
    return int(result.arrow()["rows"][0].as_py())


def write_merged_file(
    storage: Storage,
    source: MergeInput,
    staging: str,
    memory_bytes: int,
    throttle: Callable[[], None],
    *,
    cutoff_us: int | None = None,
    expired: int = 0,
) -> File:
    """Write the rows of `source` as the only file of `staging`.

    With `cutoff_us`, older rows are dropped; `expired` is their number. `throttle` is called between parts of the work,
    and may raise an exception to cancel it.

    Raises:
        RejectError: DuckDB ran out of memory, or a file is damaged.
        RetryError: The storage failed, or the row count is wrong.
    """
    relation = _make_relation(storage, source)
    sql, parameters = _build_sorted_sql(source, raw_rows_source(relation), cutoff_us)
    merges_partials = _has_several_files(source) and is_mergeable(source.columns)
    limits = QueryLimits(None, memory_bytes // 2 if merges_partials else memory_bytes, 1)
    with stream_query([relation], sql, parameters, limits, batch_rows=min(_BATCH_ROWS, MERGE_CHUNK_ROWS)) as result:
        batches = _merge_partial_rows(result, source, limits, throttle) if merges_partials else result
        parts = _split_into_row_groups(batches, result.schema, source, throttle)
        file = write_parts(storage, arrow_schema(source.columns), parts, source.table, staging, 0)
    rows, expected = int(file.stats["numRecords"]), source.rows - expired
    if rows > expected or (rows < expected and not merges_partials) or not rows:
        raise RetryError(
            f"table {source.table}: {rows} rows were read of {len(source.files)} files, {expected} are there"
        )
    storage.sync_files([paths.data_path(source.table, staging, 0)])
    return file


def _make_relation(storage: Storage, source: MergeInput) -> Relation:
    folder = paths.table_folder(source.table)
    locations = [storage.location(f"{folder}/{file.path}") for file in source.files]
    return Relation(source.table, source.columns, locations, source.evolved, storage.filesystem())


def _build_row_time_sql(source: MergeInput) -> str:
    """Return the SQL expression for the time that determines a row's age."""
    column = find_time_column(source.columns)
    assert column is not None, "retention is for tables that have a time column"
    if not has_unset_clock_column(source.columns):
        return quote_identifier(column)
    return (
        f"CASE WHEN {quote_identifier(UNSET_CLOCK)} IS NULL THEN {quote_identifier(column)} ELSE "
        f"{quote_identifier(RECEIVED_AT)} END"
    )


def _to_datetime(time_us: int) -> datetime:
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=time_us)


def _has_several_files(source: MergeInput) -> bool:
    return len(source.files) > 1


def _build_sorted_sql(source: MergeInput, stored: str, cutoff_us: int | None) -> tuple[str, list[object]]:
    order = _get_sort_columns(source) if _has_several_files(source) else []
    if _has_several_files(source) and is_mergeable(source.columns):
        order += [column.name for column in source.columns if column.fold == "key" and column.name not in order]
    where = (
        ""
        if cutoff_us is None
        else f" WHERE {_build_row_time_sql(source)} >= ? OR {_build_row_time_sql(source)} IS NULL"
    )
    sql = f"SELECT {_build_column_list(source.columns)} FROM {stored}{where}"  # noqa: S608 - names are quoted
    return sql + _build_order_by(order), [] if cutoff_us is None else [_to_datetime(cutoff_us)]


def _get_sort_columns(source: MergeInput) -> list[str]:
    names = [column.name for column in source.columns]
    return [name for name in (_DEVICE, find_time_column(source.columns)) if name in names]


def _build_order_by(names: Iterable[str]) -> str:
    listed = ", ".join(map(quote_identifier, names))
    return f" ORDER BY {listed}" if listed else ""


def _build_column_list(columns: Iterable[Column]) -> str:
    return ", ".join(quote_identifier(column.name) for column in columns)


def _merge_partial_rows(
    result: ResultStream, source: MergeInput, limits: QueryLimits, throttle: Callable[[], None]
) -> Iterator[pa.RecordBatch]:
    """Yield the rows of `result` with the partial rows merged, one chunk at a time."""
    for chunk in rechunk_batches(result, result.schema, MERGE_CHUNK_ROWS, limits.result_bytes // 4):
        throttle()
        relation = Relation(source.table, source.columns, None, rows=chunk)
        yield from (
            run_query([relation], _build_chunk_merge_sql(source, raw_rows_source(relation)), None, limits)
            .arrow()
            .to_batches()
        )


def _build_chunk_merge_sql(source: MergeInput, stored: str) -> str:
    """Return a SELECT that merges all partial rows, except those with a null among their first or last values."""
    boundary_columns = [name for group in _group_boundary_columns(source).values() for name in group]
    has_null = " OR ".join(f"{quote_identifier(name)} IS NULL" for name in boundary_columns) or "false"
    rows = f"SELECT {_build_column_list(source.columns)} FROM {stored}"  # noqa: S608 - names are quoted
    merged = _build_packed_merge_sql(source, f"{rows} WHERE NOT ({has_null})")
    return f"SELECT * FROM ({merged} UNION ALL {rows} WHERE {has_null})" + _build_order_by(_get_sort_columns(source))  # noqa: S608


def _group_boundary_columns(source: MergeInput) -> dict[str, list[str]]:
    """Return the columns that merge to a first or last value, grouped by their merge rule."""
    groups: dict[str, list[str]] = {}
    for column in source.columns:
        if column.fold and column.fold.startswith(("first(", "last(")):
            groups.setdefault(column.fold, []).append(column.name)
    return groups


def _build_packed_merge_sql(source: MergeInput, rows: str) -> str:
    """Return a SELECT that merges the partial rows of `rows`.

    Columns with the same first or last rule are packed into one struct. DuckDB then keeps one state per group for all
    of them, which needs a third of the memory.
    """
    groups = {f"edgewater ends {index}": group for index, group in enumerate(_group_boundary_columns(source).items())}
    packed = "".join(
        f", {{{', '.join(f'{quote_literal(name)}: {quote_identifier(name)}' for name in names)}}} AS "
        f"{quote_identifier(pack)}"
        for pack, (_, names) in groups.items()
    )
    unpacked = {
        name: f"struct_extract({quote_identifier(pack)}, {quote_literal(name)})"
        for pack, (_, names) in groups.items()
        for name in names
    }
    columns = [column for column in source.columns if column.name not in unpacked]
    columns += [Column(pack, "struct", fold) for pack, (fold, _) in groups.items()]
    merged = build_merge_sql(columns, f"(SELECT *{packed} FROM ({rows}))")  # noqa: S608 - names are quoted
    selected = ", ".join(
        f"{unpacked.get(c.name, quote_identifier(c.name))} AS {quote_identifier(c.name)}" for c in source.columns
    )
    return f"SELECT {selected} FROM ({merged})"  # noqa: S608


def _split_into_row_groups(
    rows: Iterable[pa.RecordBatch], schema: pa.Schema, source: MergeInput, throttle: Callable[[], None]
) -> Iterator[pa.Table]:
    for part in rechunk_batches(rows, schema, ROW_GROUP_ROWS, PART_BYTES):
        throttle()
        yield conform_rows(part, source.columns, source.table)
