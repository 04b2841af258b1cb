"""The only module that speaks to DuckDB: one SELECT over a snapshot's tables, and nothing else.

Each query has a DuckDB to itself, in memory, in which every table is a view over exactly the snapshot's files; it may
have it from an earlier query over the same (see `kept`). Before the first query runs, DuckDB is closed: no file but
those may be opened, nothing may be loaded or attached, no variable of Python is a table, and no setting changed. So
reading is all that SQL can do here, whatever it says. `run_own` is for SQL that Edgewater wrote.

Ctrl-C and the time limit end a query at once. **Bounds**: `Limits.memory_bytes` for DuckDB (80 % of the machine's
memory) with at most `SPILL_MAX` of temporary files beside it, in a folder that goes with the query; one statement;
`run` holds its result in memory, of at most `Limits.result_bytes`, `answering` one batch.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any

import duckdb
import pyarrow as pa

from edgewater.errors import LimitError, RejectError, quoted
from edgewater.limits import MIB
from lake.query.connection_cache import database, leaves_nothing, own_cursor
from lake.query.deadline import Deadline
from lake.query.macros import MACROS, uses_windows
from lake.query.relations import Relation, dataset_name, pattern, rows_name, views_of
from lake.query.result import Result
from lake.tables.sql_quoting import identifier as _name
from lake.tables.sql_quoting import literal as _text

__all__ = [
    "BATCH_ROWS",
    "MEMORY_BYTES_MIN",
    "SPILL_MAX",
    "Answer",
    "Limits",
    "Parameters",
    "Relation",
    "answering",
    "asking",
    "run",
    "run_own",
    "select_sql",
    "syntax_tree",
]

BATCH_ROWS = 1_000_000
SPILL_MAX = "16GB"
MEMORY_BYTES_MIN = 64_000_000


@dataclass(frozen=True, slots=True)
class Limits:
    """What a query may take: seconds (None: any), bytes of memory (None: 80 % of the machine's), threads (None: one a
    processor)."""

    timeout_s: float | None = None
    memory_bytes: int | None = None
    threads: int | None = None

    def __post_init__(self) -> None:
        if self.timeout_s is not None and not self.timeout_s > 0:
            raise RejectError(f"a query's time limit of {self.timeout_s} s is not above 0; give more, or none")
        if self.memory_bytes is not None and self.memory_bytes < MEMORY_BYTES_MIN:
            raise RejectError(
                f"a query's memory of {self.memory_bytes} bytes is below {MEMORY_BYTES_MIN}, "
                "with which no query runs; give more, or none"
            )

    @property
    def result_bytes(self) -> int:
        """The most that a result in memory may take: the same again, or half of the machine's."""
        return self.memory_bytes or os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") // 2


_NO_LIMITS = Limits()

Parameters = Sequence[object] | Mapping[str, object]
"""For each `?` its value, or by name or number for each `$`."""


class Answer:
    """The rows of an answer as they come, a batch at a time: iterate once."""

    def __init__(self, query: _Query, reader: pa.RecordBatchReader) -> None:
        self.schema: pa.Schema = reader.schema
        self.is_over = False
        self._query = query
        self._reader = reader

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        while True:
            with self._query.guarded():
                batch = next(self._reader, None)
            if batch is None:
                self.is_over = True
                return
            yield batch


@contextmanager
def answering(
    relations: Sequence[Relation],
    sql: str,
    parameters: Parameters | None = None,
    limits: Limits = _NO_LIMITS,
    *,
    batch_rows: int = BATCH_ROWS,
    keep: bool = False,
) -> Iterator[Answer]:
    """The answer to `sql`, one SELECT over `relations`, in batches of `batch_rows`, while the context lasts.

    `keep`: others like it will come, see `kept`. RejectError with DuckDB's reason."""
    key = _key(relations, limits, sql) if keep and leaves_nothing(sql) else None
    with database(key, lambda: duckdb.connect(":memory:")) as used:
        query = _Query(used.connection, relations, sql, parameters, limits)
        with Deadline(used.connection, limits.timeout_s) as query.deadline:
            try:
                with query.guarded():
                    _register(used.connection, relations)
                    if used.is_new:
                        _set_up(used.connection, relations, str(used.spill), limits, windows=uses_windows([sql]))
                    reader = query.started(batch_rows)
                answer = Answer(query, reader)
                yield answer
                used.is_over = answer.is_over
            finally:
                # What still runs, since nobody wants the rest, must not be waited for.
                used.connection.interrupt()


def _key(relations: Sequence[Relation], limits: Limits, sql: str) -> object:
    """Queries with equal ones can have the same DuckDB. Rows, and files in an object store, may be others: they are
    registered for each query."""
    alike = [
        replace(
            relation,
            files=relation.files if relation.filesystem is None else relation.files and [""],
            filesystem=None,
            rows=None if relation.rows is None else relation.rows.slice(0, 0),
        )
        for relation in relations
    ]
    return alike, limits.memory_bytes, limits.threads, uses_windows([sql])


def run(
    relations: Sequence[Relation],
    sql: str,
    parameters: Parameters | None = None,
    limits: Limits = _NO_LIMITS,
    *,
    keep: bool = False,
) -> Result:
    """The whole answer to `sql`. RejectError with DuckDB's reason; LimitError: it is too large to be held."""
    with answering(relations, sql, parameters, limits, keep=keep) as answer:
        return Result(_whole(answer, limits))


def run_own(relation: Relation, sql: str, parameters: Parameters, limits: Limits) -> Result:
    """As `run`, for a SELECT over the rows of `relation` as they are stored (see `stored_as`) that Edgewater asks again
    and again: it is constant, and what people wrote is in `parameters` alone.

    So DuckDB need not be closed to files, and stays from one snapshot to the next. All such questions share it, with
    the memory that the first one allowed, and without temporary files."""

    def connected() -> duckdb.DuckDBPyConnection:
        connection = duckdb.connect(":memory:")
        _configure(connection, "", limits)
        return connection

    name, rows = next(iter(views_of(relation).items()))
    with own_cursor("open", connected) as connection:
        query = _Query(
            connection, [relation], f"WITH {_name(name)} AS NOT MATERIALIZED ({rows}) {sql}", parameters, limits
        )
        with Deadline(connection, limits.timeout_s) as query.deadline:
            with query.guarded():
                _register(connection, [relation])
                reader = query.started()
            return Result(_whole(Answer(query, reader), limits))


@contextmanager
def asking(relations: Sequence[Relation]) -> Iterator[Callable[[str, Parameters | None], pa.Table]]:
    """For several SELECTs over `relations`, none of which has files: a function from SQL and parameters to the whole
    answer, as `run`. All who ask so share one DuckDB, which reaches no file and has each asker's views to itself."""

    def connected() -> duckdb.DuckDBPyConnection:
        connection = duckdb.connect(":memory:")
        _set_up(connection, [], "", _NO_LIMITS, windows=True)
        return connection

    with own_cursor("closed", connected) as connection:
        _register(connection, relations)
        _create_views(connection, relations, "TEMPORARY VIEW")

        def ask(sql: str, parameters: Parameters | None = None) -> pa.Table:
            query = _Query(connection, relations, sql, parameters, _NO_LIMITS)
            with Deadline(connection, None) as query.deadline:
                with query.guarded():
                    reader = query.started()
                return _whole(Answer(query, reader), _NO_LIMITS)

        yield ask


def syntax_tree(sql: str) -> str:
    """DuckDB's syntax tree of the SELECTs in `sql`, as JSON; where there are others, the member `error` is true."""
    with own_cursor("parser", lambda: duckdb.connect(":memory:")) as connection:
        row = connection.execute("SELECT json_serialize_sql(?)", [sql]).fetchone()
    assert row is not None, "a SELECT without FROM has a row"
    return str(row[0])


def _whole(answer: Answer, limits: Limits) -> pa.Table:
    batches, size = [], 0
    for batch in answer:
        batches.append(batch)
        size += batch.nbytes
        if size > limits.result_bytes:
            raise LimitError(
                "the answer's size in bytes",
                size,
                limits.result_bytes,
                "select fewer columns or rows, aggregate, or have it written as it comes: "
                "edgewater lake query --format parquet --output FILE",
            )
    return pa.Table.from_batches(batches, answer.schema)


class _Query:
    """One SELECT on its connection, and what its errors are called."""

    def __init__(
        self,
        connection: duckdb.DuckDBPyConnection,
        relations: Sequence[Relation],
        sql: str,
        parameters: Parameters | None,
        limits: Limits,
    ) -> None:
        self.deadline = Deadline(connection, None)
        self._connection = connection
        self._relations = relations
        self._sql = sql
        self._parameters: dict[str, object] | list[object] | None = None
        if parameters:
            self._parameters = dict(parameters) if isinstance(parameters, Mapping) else list(parameters)
        self._limits = limits

    def started(self, batch_rows: int = BATCH_ROWS) -> pa.RecordBatchReader:
        """The answer's reader, when the SQL is one SELECT."""
        statements = self._connection.extract_statements(self._sql)
        if len(statements) != 1 or statements[0].type != duckdb.StatementType.SELECT:
            raise RejectError(f"a query is one SELECT statement, this is {_described(statements)}: {quoted(self._sql)}")
        relation: Any = self._connection.sql(self._sql, params=self._parameters)
        return relation.to_arrow_reader(batch_rows)

    @contextmanager
    def guarded(self) -> Iterator[None]:
        """Around what DuckDB does: its errors become ours."""
        try:
            yield
        except (duckdb.Error, OSError) as error:
            if self.deadline.stopped:
                raise KeyboardInterrupt from None
            # Errors behind the first batch come through Arrow, which makes an OSError of each.
            raise self._explained(self._placed(error)) from error
        except RuntimeError as error:
            if "Query interrupted" in str(error):
                raise KeyboardInterrupt from None  # that is how DuckDB tells a signal
            raise
        if self.deadline.stopped:
            raise KeyboardInterrupt
        if self.deadline.passed:
            raise self._explained("")

    def _placed(self, error: Exception) -> str:
        """The reason with its place in the SQL: binding for a relation does not tell it, binding for EXPLAIN does."""
        reason = str(error)
        if "\nLINE " in reason or not isinstance(error, duckdb.BinderException | duckdb.CatalogException):
            return reason
        try:
            self._connection.execute(f"EXPLAIN\n{self._sql}", self._parameters)
        except duckdb.Error as again:
            head, found, place = str(again).partition("\nLINE ")
            number, _, rest = place.partition(":")
            if found and number.isdecimal() and head.splitlines()[0] == reason.splitlines()[0]:
                return f"{reason}\n\nLINE {int(number) - 1}:{rest}"
        return reason

    def _explained(self, reason: str) -> RejectError:
        from lake.query.errors import QueryTooLargeError, explained, is_too_large  # most queries succeed

        if self.deadline.passed:
            return RejectError(
                f"the query took longer than {self._limits.timeout_s:g} s; filter by device and time, aggregate, "
                "or allow more (--timeout-s, timeout_s=)"
            )
        columns: dict[str, list[str]] = {}
        for relation in self._relations:
            columns |= {name: [column.name for column in relation.columns] for name in views_of(relation)}
        kind = QueryTooLargeError if is_too_large(reason) else RejectError
        names = next((relation.names for relation in self._relations if relation.names is not None), tuple)
        return kind(explained(reason, self._sql, columns, names))


def _described(statements: Sequence[duckdb.Statement]) -> str:
    if len(statements) == 1:
        kind = statements[0].type.name
        if kind == "MULTI":
            return "more than one (a PIVOT needs its values: PIVOT ... ON name IN ('a', 'b'))"
        return f"a statement of type {kind}"
    return f"{len(statements)} statements" if statements else "empty"


def select_sql(
    table: str, columns: Sequence[str] | None, conditions: Sequence[tuple[str, str, object]]
) -> tuple[str, list[object]]:
    """SELECT of `columns` (None: all) where all of (column, operator, value) hold, and its parameters."""
    selected = "*" if columns is None else ", ".join(map(_name, columns))
    where = " AND ".join(f"{_name(name)} {operator} ?" for name, operator, _ in conditions)
    return (
        f"SELECT {selected} FROM {_name(table)}" + (f" WHERE {where}" if where else ""),  # noqa: S608 - names are quoted
        [value for _, _, value in conditions],
    )


def _register(connection: duckdb.DuckDBPyConnection, relations: Sequence[Relation]) -> None:
    """Give DuckDB what it cannot open itself; only this connection has it."""
    for relation in relations:
        if relation.files and relation.filesystem is not None:
            from lake.query.object_store_dataset import dataset_of

            connection.register(
                dataset_name(relation), dataset_of(relation.files, relation.columns, relation.filesystem)
            )
        if relation.rows is not None:
            connection.register(rows_name(relation), relation.rows)


def _configure(connection: duckdb.DuckDBPyConnection, spill: str, limits: Limits) -> None:
    """What holds for every DuckDB of ours; `spill` is the folder for temporary files, or nothing."""
    # Globally, where it can be: a connection that comes later has it too.
    connection.execute("SET GLOBAL TimeZone = 'UTC'")
    # Queries of more than 2 s would draw it into the logs of workers, and between the rows of an answer.
    connection.execute("SET enable_progress_bar = false")
    connection.execute("SET autoinstall_known_extensions = false")
    connection.execute("SET autoload_known_extensions = false")
    connection.execute("SET allow_persistent_secrets = false")
    connection.execute("SET GLOBAL python_enable_replacements = false")
    if limits.memory_bytes is not None:
        connection.execute(f"SET memory_limit = '{limits.memory_bytes // MIB}MiB'")
    if limits.threads is not None:
        connection.execute(f"SET threads = {limits.threads}")
    connection.execute(f"SET temp_directory = {_text(spill)}")
    connection.execute(f"SET max_temp_directory_size = {_text(SPILL_MAX)}")
    # A lake's files never change.
    connection.execute("SET GLOBAL parquet_metadata_cache = true")


def _set_up(
    connection: duckdb.DuckDBPyConnection,
    relations: Sequence[Relation],
    spill: str,
    limits: Limits,
    *,
    windows: bool = False,
) -> None:
    """Views over the relations' files; then nothing but these files can be reached any more. `windows`: whether the
    query has any, as those of jobs may."""
    _configure(connection, spill, limits)
    files = [file for relation in relations if relation.filesystem is None for file in relation.files or []]
    # DuckDB asks for the pattern as well as for the file that it finds by it.
    allowed = dict.fromkeys([*files, *map(pattern, files)])
    connection.execute(f"SET allowed_paths = [{', '.join(map(_text, allowed))}]")
    own = [relation for relation in relations if not relation.job]
    _create_views(connection, own, "VIEW")
    texts = [relation.select or "" for relation in relations if relation.job]
    if windows or uses_windows(texts):
        for macro in MACROS:
            connection.execute(macro)
    connection.execute("SET enable_external_access = false")
    connection.execute("SET lock_configuration = true")
    # What people wrote can now do no more than the query that reads it.
    _create_saved(connection, [relation for relation in relations if relation.job])


def _create_saved(connection: duckdb.DuckDBPyConnection, relations: Sequence[Relation]) -> None:
    for relation in relations:
        query = relation.select or ""
        try:
            statements = connection.extract_statements(query)
            if len(statements) != 1 or statements[0].type != duckdb.StatementType.SELECT:
                raise RejectError(f"table {relation.name} of job {relation.job} is {_described(statements)}, no SELECT")
            connection.execute(f"CREATE VIEW {_name(relation.name)} AS {query}")
        except duckdb.Error as error:
            raise RejectError(f"table {relation.name} of job {relation.job} cannot be read: {error}") from None


def _create_views(connection: duckdb.DuckDBPyConnection, relations: Sequence[Relation], kind: str) -> None:
    for relation in relations:
        for name, select in views_of(relation).items():
            connection.execute(f"CREATE {kind} {_name(name)} AS {select}")
