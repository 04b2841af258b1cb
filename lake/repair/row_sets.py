"""Sets of one table's stored rows, in which equal rows count separately. Results of SQL go to temporary files.

Limits: memory holds what DuckDB needs for one query, and one chunk of its result.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path

import pyarrow as pa

from lake.query.engine import Relation, run_query, stream_query
from lake.query.raw_rows import rechunk_batches
from lake.staging.row_deletion import BYTES_MAX, ROWS_MAX
from lake.stores import paths
from lake.stores.storage import DirectoryStorage
from lake.tables.parquet_writer import write_parts
from lake.tables.schema import arrow_schema, conform_rows
from lake.transaction_log.records import Column


@dataclass(frozen=True, slots=True)
class RowSet:
    """The rows in some local Parquet files."""

    files: tuple[str, ...] = ()
    row_count: int = 0

    def __add__(self, other: RowSet) -> RowSet:
        return RowSet(self.files + other.files, self.row_count + other.row_count)


class RowWorkspace:
    """Runs SQL on row sets of `table`, without merging partial rows. The results last as long as `folder`."""

    def __init__(self, folder: Path, table: str, columns: Sequence[Column]) -> None:
        self.folder = folder
        self.unmerged_columns = tuple(Column(column.name, column.type) for column in columns)
        self._table = table
        self._columns = tuple(columns)
        self._storage = DirectoryStorage(folder)
        self._staging = paths.new_staging(0)
        self._numbers = count()
        (folder / paths.table_folder(table)).mkdir(parents=True, exist_ok=True)

    def select(self, sql: str, **inputs: RowSet | Relation) -> RowSet:
        """Return the result of `sql`, in one file. It reads `inputs` by their names, and has the table's columns."""
        schema = arrow_schema(self._columns)
        chunks = self.stream(sql, **inputs)
        file = write_parts(self._storage, schema, chunks, self._table, self._staging, next(self._numbers))
        location = self._storage.location(paths.table_file(self._table, file.path))
        return RowSet((location,), file.stats["numRecords"])

    def filter(self, rows: RowSet, where: str) -> RowSet:
        return self.select(f"FROM given WHERE {where}", given=rows) if rows.row_count else rows

    def subtract(self, rows: RowSet, others: RowSet) -> RowSet:
        if not rows.row_count or not others.row_count:
            return rows
        return self.select("FROM given EXCEPT ALL FROM subtracted", given=rows, subtracted=others)

    def count_matches(self, rows: RowSet, where: str) -> int:
        sql = f"SELECT count(*) FROM given WHERE {where}"  # noqa: S608 - quoted
        return int(run_query([self._to_relation("given", rows)], sql).arrow()[0][0].as_py())

    def stream(self, sql: str, **inputs: RowSet | Relation) -> Iterator[pa.Table]:
        """Like `select()`, but yield the result in chunks of the size of a data file."""
        relations = [self._to_relation(name, rows) for name, rows in inputs.items()]
        with stream_query(relations, sql) as result:
            for chunk in rechunk_batches(result, result.schema, ROWS_MAX, BYTES_MAX):
                yield conform_rows(chunk, self._columns, self._table)

    def _to_relation(self, name: str, rows: RowSet | Relation) -> Relation:
        if isinstance(rows, Relation):
            return replace(rows, name=name)
        return Relation(name, self.unmerged_columns, [*rows.files], evolved=True)
