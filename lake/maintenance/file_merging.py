"""Making one sorted file out of several: DuckDB reads and sorts, pyarrow writes.

Rows of several files are sorted by `device` and by the table's time column, as far as it has them, partial rows by
their other keys too. A single file's keep their order: those of a merged one are sorted, and sorting takes memory.
These are then folded `FOLD_ROWS` at a time, since DuckDB sorts in files when memory ends, and folds in memory only. So
partial rows of equal key become one. Apart stay those with a null among their first or last values, since a fold of
nulls depends on its order, and one key at the border of two such pieces: whoever reads folds them.

**Delivery**: the file is durable when `rewritten` returns, and no decision names it yet. The number of rows is held
against what the table's log says of the files; when they differ nothing is kept. **Bounds**: DuckDB has `memory_bytes`
(of partial rows a half to sort and a half to fold) and one thread, and sorts beyond that in temporary files
(`query.SPILL_MAX`); two parts of a row group's rows or `PART_BYTES` are held besides.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pyarrow as pa

from edgewater.errors import RetryError
from edgewater.limits import MIB
from edgewater.protocol.streams import UNSET_CLOCK
from lake.maintenance.compaction_plan import FileFacts
from lake.maintenance.retention_policy import RECEIVED_AT, has_marks, time_column
from lake.query.engine import Answer, Limits, Relation, answering, run
from lake.query.raw_rows import portions, stored_as
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.aggregate import fold_sql, is_mergeable
from lake.tables.parquet_writer import ROW_GROUP_ROWS, write_parts
from lake.tables.schema import arrow_schema, fitted
from lake.tables.sql_quoting import identifier as _name
from lake.tables.sql_quoting import literal as _text
from lake.transaction_log.records import Column, File

__all__ = ["FOLD_ROWS", "PART_BYTES", "Source", "counted_before", "rewritten"]

FOLD_ROWS = 131_072
"""With 128 MiB, DuckDB folds three times as many rows of `readings_1m` before it slows down."""

PART_BYTES = 32 * MIB
"""Of rows with long texts a row group has fewer: 262,144 names of 2,500 characters would be 655 MB."""

_BATCH_ROWS = 8192

_DEVICE = "device"


@dataclass(frozen=True, slots=True)
class Source:
    """Files of a table with its columns; `evolved` when files may lack some of them."""

    table: str
    columns: tuple[Column, ...]
    evolved: bool
    files: tuple[FileFacts, ...]

    @property
    def rows(self) -> int:
        """Of all files."""
        return sum(file.rows for file in self.files)


def counted_before(storage: Storage, source: Source, cutoff_us: int, memory_bytes: int) -> int:
    """How many rows of `source` have their age by a time before `cutoff_us`."""
    relation = _relation(storage, source)
    sql = f"SELECT count(*) AS rows FROM {stored_as(relation)} WHERE {_time(source)} < ?"  # noqa: S608
    result = run([relation], sql, [_moment(cutoff_us)], Limits(None, memory_bytes, 1))
    return int(result.arrow()["rows"][0].as_py())


def rewritten(
    storage: Storage,
    source: Source,
    staging: str,
    memory_bytes: int,
    rest: Callable[[], None],
    *,
    cutoff_us: int | None = None,
    expired: int = 0,
) -> File:
    """Write the rows of `source`, with `cutoff_us` without those before it (of which there are `expired`), as the one
    file of `staging`. `rest` is called between two parts of the work, and may end it with an exception.

    RejectError: DuckDB cannot, for memory or a damaged file. RetryError: storage, or rows are missing.
    """
    relation = _relation(storage, source)
    sql, parameters = _sorted_sql(source, stored_as(relation), cutoff_us)
    folds = _merges(source) and is_mergeable(source.columns)
    limits = Limits(None, memory_bytes // 2 if folds else memory_bytes, 1)
    with answering([relation], sql, parameters, limits, batch_rows=min(_BATCH_ROWS, FOLD_ROWS)) as answer:
        batches = _folded(answer, source, limits, rest) if folds else answer
        parts = _parts(batches, answer.schema, source, rest)
        file = write_parts(storage, arrow_schema(source.columns), parts, source.table, staging, 0)
    rows, wanted = int(file.stats["numRecords"]), source.rows - expired
    if rows > wanted or (rows < wanted and not folds) or not rows:
        raise RetryError(
            f"table {source.table}: {rows} rows were read of {len(source.files)} files, {wanted} are there"
        )
    storage.sync_files([paths.data_path(source.table, staging, 0)])
    return file


def _relation(storage: Storage, source: Source) -> Relation:
    folder = paths.table_folder(source.table)
    locations = [storage.location(f"{folder}/{file.path}") for file in source.files]
    return Relation(source.table, source.columns, locations, source.evolved, storage.filesystem())


def _time(source: Source) -> str:
    """What a row's age is by, in SQL."""
    column = time_column(source.columns)
    assert column is not None, "retention is for tables that have a time column"
    if not has_marks(source.columns):
        return _name(column)
    return f"CASE WHEN {_name(UNSET_CLOCK)} IS NULL THEN {_name(column)} ELSE {_name(RECEIVED_AT)} END"


def _moment(time_us: int) -> datetime:
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=time_us)


def _merges(source: Source) -> bool:
    return len(source.files) > 1


def _sorted_sql(source: Source, stored: str, cutoff_us: int | None) -> tuple[str, list[object]]:
    order = _order(source) if _merges(source) else []
    if _merges(source) and is_mergeable(source.columns):
        order += [column.name for column in source.columns if column.fold == "key" and column.name not in order]
    kept = "" if cutoff_us is None else f" WHERE {_time(source)} >= ? OR {_time(source)} IS NULL"
    sql = f"SELECT {_names(source.columns)} FROM {stored}{kept}"  # noqa: S608 - names are quoted
    return sql + _ordered(order), [] if cutoff_us is None else [_moment(cutoff_us)]


def _order(source: Source) -> list[str]:
    names = [column.name for column in source.columns]
    return [name for name in (_DEVICE, time_column(source.columns)) if name in names]


def _ordered(names: Iterable[str]) -> str:
    listed = ", ".join(map(_name, names))
    return f" ORDER BY {listed}" if listed else ""


def _names(columns: Iterable[Column]) -> str:
    return ", ".join(_name(column.name) for column in columns)


def _folded(answer: Answer, source: Source, limits: Limits, rest: Callable[[], None]) -> Iterator[pa.RecordBatch]:
    """The rows of `answer`, a piece after the other folded."""
    for piece in portions(answer, answer.schema, FOLD_ROWS, limits.result_bytes // 4):
        rest()
        relation = Relation(source.table, source.columns, None, rows=piece)
        yield from run([relation], _folded_sql(source, stored_as(relation)), None, limits).arrow().to_batches()


def _folded_sql(source: Source, stored: str) -> str:
    """A SELECT of all rows, folded but those that have a null among their first or last values."""
    ends = [name for group in _ends(source).values() for name in group]
    apart = " OR ".join(f"{_name(name)} IS NULL" for name in ends) or "false"
    rows = f"SELECT {_names(source.columns)} FROM {stored}"  # noqa: S608 - names are quoted
    folded = _packed_sql(source, f"{rows} WHERE NOT ({apart})")
    return f"SELECT * FROM ({folded} UNION ALL {rows} WHERE {apart})" + _ordered(_order(source))  # noqa: S608


def _ends(source: Source) -> dict[str, list[str]]:
    """The columns that fold to a first or last value, by how they do."""
    groups: dict[str, list[str]] = {}
    for column in source.columns:
        if column.fold and column.fold.startswith(("first(", "last(")):
            groups.setdefault(column.fold, []).append(column.name)
    return groups


def _packed_sql(source: Source, rows: str) -> str:
    """A SELECT of the partial rows of `rows`, folded. Columns that fold to the first or last value by the same order
    are folded as one structure: DuckDB then holds one state a group for all of them, a third of the memory."""
    groups = {f"edgewater ends {index}": group for index, group in enumerate(_ends(source).items())}
    packed = "".join(
        f", {{{', '.join(f'{_text(name)}: {_name(name)}' for name in names)}}} AS {_name(pack)}"
        for pack, (_, names) in groups.items()
    )
    taken = {
        name: f"struct_extract({_name(pack)}, {_text(name)})" for pack, (_, names) in groups.items() for name in names
    }
    columns = [column for column in source.columns if column.name not in taken]
    columns += [Column(pack, "struct", fold) for pack, (fold, _) in groups.items()]
    folded = fold_sql(columns, f"(SELECT *{packed} FROM ({rows}))")  # noqa: S608 - names are quoted
    selected = ", ".join(f"{taken.get(c.name, _name(c.name))} AS {_name(c.name)}" for c in source.columns)
    return f"SELECT {selected} FROM ({folded})"  # noqa: S608


def _parts(
    rows: Iterable[pa.RecordBatch], schema: pa.Schema, source: Source, rest: Callable[[], None]
) -> Iterator[pa.Table]:
    for part in portions(rows, schema, ROW_GROUP_ROWS, PART_BYTES):
        rest()
        yield fitted(part, source.columns, source.table)
