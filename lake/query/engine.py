"""Run one read-only SELECT on a snapshot's tables. This is the only module that imports DuckDB.

Each query has an in-memory DuckDB instance to itself, in which every table is a view over exactly the snapshot's files.
The instance may come from an earlier query on the same files (see `connection_cache.py`). It is locked down before the
first query: no other file can be opened, nothing can be loaded or attached, Python variables are not visible as tables,
and settings cannot change. So any SQL can only read these tables. `run_internal_query()` is for SQL that Edgewater
wrote.

Ctrl-C, the time limit and `QueryLimits.cancel` stop a query immediately.

Limits: DuckDB gets `QueryLimits.memory_bytes` (by default 80 % of the machine's memory) and `SPILL_MAX` of temporary
files, which are deleted after the query. `run_query()` holds a result of up to `QueryLimits.result_bytes` in memory,
and `stream_query()` holds one batch.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Protocol

import pyarrow as pa

from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.limits import MIB
from lake.lazy_imports.lazy_module import LazyModule
from lake.query.connection_cache import BorrowedDatabase, borrow_database, is_stateless_query, open_shared_cursor
from lake.query.deadline import QueryDeadline
from lake.query.exact_types import build_exact_projection
from lake.query.limits import MEMORY_BYTES_MIN, QueryLimits
from lake.query.local_buckets import CREATE_LOCAL_BUCKETS, USE_LOCAL_BUCKETS, needs_local_buckets
from lake.query.macros import MACROS, uses_macros
from lake.query.relations import Relation, build_view_definitions, dataset_name, escape_glob, rows_name
from lake.query.result import Result
from lake.tables.sql_quoting import quote_identifier, quote_literal

if TYPE_CHECKING:
    import duckdb
else:
    duckdb = LazyModule("duckdb")  # It takes 15 MB, and a worker without jobs rarely runs a query.

__all__ = [
    "BATCH_ROWS",
    "MEMORY_BYTES_MIN",
    "SPILL_MAX",
    "BatchStream",
    "QueryLimits",
    "QueryParameters",
    "Relation",
    "ResultStream",
    "build_select",
    "evaluate_interval",
    "format_sql_from_json",
    "list_reserved_words",
    "make_fixed_interval",
    "open_in_memory_session",
    "parse_sql_to_json",
    "read_all",
    "read_small_table",
    "run_internal_query",
    "run_query",
    "stream_query",
]

BATCH_ROWS = 1_000_000
SPILL_MAX = "16GB"


_NO_LIMITS = QueryLimits()

QueryParameters = Sequence[object] | Mapping[str, object]
"""A value for each `?`, or values by name or number for `$` parameters."""


@dataclass(frozen=True, slots=True)
class _CheckedKey:
    """Identifies an instance for checked SQL, which may open the files in the folders `roots`."""

    roots: tuple[str, ...]
    memory_bytes: int | None
    threads: int | None

    def accepts(self, other: object) -> bool:
        """Return True if the instance `other` can run this key's queries. One that reads no file needs no `roots`."""
        return isinstance(other, _CheckedKey) and self in (other, replace(other, roots=()))


class BatchStream(Protocol):
    """Record batches with their schema, from a local query or a remote one."""

    schema: pa.Schema

    def __iter__(self) -> Iterator[pa.RecordBatch]: ...


class ResultStream:
    """The result of a query as a stream of record batches. It can be iterated only once."""

    def __init__(self, query: _Query, reader: pa.RecordBatchReader) -> None:
        self.schema: pa.Schema = reader.schema
        self.is_exhausted = False
        self._query = query
        self._reader = reader

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        while True:
            with self._query.translate_errors():
                batch = next(self._reader, None)
            if batch is None:
                self.is_exhausted = True
                return
            yield batch


@contextmanager
def stream_query(
    relations: Sequence[Relation],
    sql: str,
    parameters: QueryParameters | None = None,
    limits: QueryLimits = _NO_LIMITS,
    *,
    batch_rows: int = BATCH_ROWS,
    keep: bool = False,
    is_checked: bool = False,
    schema_only: bool = False,
) -> Iterator[ResultStream]:
    """Run the SELECT `sql` on `relations`, and provide its result in batches of `batch_rows` while the context is open.

    With `keep`, the DuckDB instance is cached for similar queries. `is_checked` says that Edgewater has verified that
    the SQL names no file. Its instance then may open any file of the lake's tables, and so serves every snapshot.
    With `schema_only`, the query is not run, and the result has no rows.

    Raise RejectError with DuckDB's reason on failure.
    """
    key: object = None
    if is_checked:
        key = _CheckedKey(_list_table_roots(relations), limits.memory_bytes, limits.threads)
    elif keep and is_stateless_query(sql) and not any(relation.is_materialized for relation in relations):
        key = _build_cache_key(relations, limits, sql)
    accepts = key.accepts if isinstance(key, _CheckedKey) else None
    with borrow_database(key, lambda: duckdb.connect(":memory:"), accepts) as instance:
        query = _Query(instance.connection, relations, sql, parameters, limits)
        with QueryDeadline(instance.connection, limits.remaining_s, limits.cancel) as query.deadline:
            try:
                with query.translate_errors():
                    _register_arrow_sources(instance.connection, relations)
                    if is_checked:
                        _create_temporary_views(instance, relations, limits)
                    elif instance.is_new:
                        _create_views_and_lock_down(
                            instance.connection, relations, str(instance.spill), limits, windows=uses_macros([sql])
                        )
                    _set_timezone(instance, sql, limits.timezone)
                    reader = query.start(batch_rows, schema_only=schema_only)
                result = ResultStream(query, reader)
                yield result
                instance.is_reusable = result.is_exhausted
            finally:
                # Do not wait for work on rows that the caller no longer wants.
                instance.connection.interrupt()


def _set_timezone(instance: BorrowedDatabase, sql: str, timezone: str) -> None:
    """Give this query's connection the reader's zone. The instance, and so its next connection, stays in UTC."""
    if timezone != "UTC":
        instance.connection.execute(f"SET SESSION TimeZone = {quote_literal(timezone)}")
    if needs_local_buckets(sql, timezone):
        if instance.is_new:
            instance.connection.execute(CREATE_LOCAL_BUCKETS)
        instance.connection.execute(USE_LOCAL_BUCKETS)


def _list_table_roots(relations: Sequence[Relation]) -> tuple[str, ...]:
    """Return the folders that contain the folders of the relations' local files."""
    files = [relation.files[0] for relation in relations if relation.files and relation.filesystem is None]
    return tuple(sorted({os.path.dirname(os.path.dirname(file)) for file in files}))


def _create_temporary_views(instance: BorrowedDatabase, relations: Sequence[Relation], limits: QueryLimits) -> None:
    """Create views that only this query's connection sees. A new instance is locked down first."""
    connection = instance.connection
    if instance.is_new:
        roots = _list_table_roots(relations)
        allowed = dict.fromkeys([*roots, *map(escape_glob, roots)])
        connection.execute(f"SET allowed_directories = [{', '.join(map(quote_literal, allowed))}]")
        # The instance outlives the files that it reads.
        connection.execute("SET enable_external_file_cache = false")
        _create_views_and_lock_down(connection, [], str(instance.spill), limits, windows=True)
    readable = [item for item in relations if item.files is not None or item.rows is not None or item.select]
    _create_views(connection, readable, "TEMPORARY VIEW")


def _build_cache_key(relations: Sequence[Relation], limits: QueryLimits, sql: str) -> object:
    """Return a key that is equal for queries that can share a DuckDB instance.

    In-memory rows and files in an object store may differ, because they are registered for each query.
    """
    normalized = [
        replace(
            relation,
            files=relation.files if relation.filesystem is None else relation.files and [""],
            filesystem=None,
            rows=None if relation.rows is None else relation.rows.slice(0, 0),
        )
        for relation in relations
    ]
    return (
        normalized,
        limits.memory_bytes,
        limits.threads,
        uses_macros([sql]),
        needs_local_buckets(sql, limits.timezone),
    )


def run_query(
    relations: Sequence[Relation],
    sql: str,
    parameters: QueryParameters | None = None,
    limits: QueryLimits = _NO_LIMITS,
    *,
    keep: bool = False,
    is_checked: bool = False,
) -> Result:
    """Run the SELECT `sql` on `relations`, and return its complete result.

    Raises:
        RejectError: The query failed. The message has DuckDB's reason.
        LimitError: The result is too large to hold in memory.
    """
    with stream_query(relations, sql, parameters, limits, keep=keep, is_checked=is_checked) as result:
        return Result(read_all(result, limits))


def run_internal_query(relation: Relation, sql: str, parameters: QueryParameters, limits: QueryLimits) -> Result:
    """Run a SELECT that Edgewater issues repeatedly on the stored rows of `relation` (see `raw_rows_source()`).

    The SQL must be constant, with user input only in `parameters`. DuckDB then needs no restriction on files, so one
    instance can serve every snapshot. All internal queries share that instance. It has the memory limit of the first
    query, and no temporary files.
    """

    def connect() -> duckdb.DuckDBPyConnection:
        connection = duckdb.connect(":memory:")
        _configure(connection, "", limits)
        return connection

    name, rows = next(iter(build_view_definitions(relation).items()))
    with open_shared_cursor("open", connect) as connection:
        query = _Query(
            connection,
            [relation],
            f"WITH {quote_identifier(name)} AS NOT MATERIALIZED ({rows}) {sql}",
            parameters,
            limits,
        )
        with QueryDeadline(connection, limits.remaining_s) as query.deadline:
            with query.translate_errors():
                _register_arrow_sources(connection, [relation])
                reader = query.start()
            return Result(read_all(ResultStream(query, reader), limits))


@contextmanager
def open_in_memory_session(
    relations: Sequence[Relation],
) -> Iterator[Callable[[str, QueryParameters | None], pa.Table]]:
    """Provide a function that runs a SELECT with parameters on `relations`, none of which may have files.

    All sessions share one DuckDB instance that cannot access files. Each session sees only its own views.
    """

    def connect() -> duckdb.DuckDBPyConnection:
        connection = duckdb.connect(":memory:")
        _create_views_and_lock_down(connection, [], "", _NO_LIMITS, windows=True)
        return connection

    with open_shared_cursor("closed", connect) as connection:
        _register_arrow_sources(connection, relations)
        _create_views(connection, relations, "TEMPORARY VIEW")

        def run_select(sql: str, parameters: QueryParameters | None = None) -> pa.Table:
            query = _Query(connection, relations, sql, parameters, _NO_LIMITS)
            with QueryDeadline(connection, None) as query.deadline:
                with query.translate_errors():
                    reader = query.start()
                return read_all(ResultStream(query, reader), _NO_LIMITS)

        yield run_select


def parse_sql_to_json(sql: str) -> str:
    """Return DuckDB's syntax tree of the SELECTs in `sql` as JSON. For other statements, its member `error` is true."""
    return str(_ask_parser("SELECT json_serialize_sql(?)", [sql])[0])


def list_reserved_words() -> list[str]:
    """Return the words, in lower case, that need quotes to be the name of a table or a column."""
    sql = "SELECT list(keyword_name) FROM duckdb_keywords() WHERE keyword_category IN ('reserved', 'type_function')"
    return list(_ask_parser(sql, [])[0])


def format_sql_from_json(tree: str) -> str:
    """Return the SQL of a syntax tree from `parse_sql_to_json()`. Raise RejectError if it is not valid."""
    try:
        return str(_ask_parser("SELECT json_deserialize_sql(?)", [tree])[0])
    except duckdb.Error as error:
        raise RejectError(f"the query cannot be rewritten: {error}") from None


def evaluate_interval(select: str) -> tuple[int, int, int] | None:
    """Return the months, days and microseconds of a SELECT of one constant interval, or None if it gives none.

    The caller must have checked that it only does arithmetic, because it runs without restrictions.
    """
    microseconds = "(hour(i) * 60 + minute(i)) * 60000000 + microsecond(i)"
    try:
        row = _ask_parser(f"SELECT year(i) * 12 + month(i), day(i), {microseconds} FROM ({select}) t(i)", [])  # noqa: S608
    except duckdb.Error:
        return None
    return None if row[0] is None else (row[0], row[1], row[2])


def make_fixed_interval(seconds: int) -> object:
    """Return an INTERVAL parameter without days. With a `timedelta` of days, `time_bucket()` is five times slower."""
    return duckdb.IntervalValue(f"{seconds} seconds")


def read_small_table(relation: Relation) -> pa.Table:
    """Return all rows of one of Edgewater's small tables, without the cost of a new DuckDB instance."""
    if relation.filesystem is not None:
        return run_query([relation], f"FROM {quote_identifier(relation.name)}", is_checked=True).arrow()
    with open_shared_cursor("parser", lambda: duckdb.connect(":memory:")) as connection:
        query = _Query(connection, [relation], build_view_definitions(relation)[relation.name], None, _NO_LIMITS)
        with query.translate_errors():
            _register_arrow_sources(connection, [relation])
            reader = query.start()
        return read_all(ResultStream(query, reader), _NO_LIMITS)


def _ask_parser(sql: str, parameters: list[str]) -> tuple[Any, ...]:
    with open_shared_cursor("parser", lambda: duckdb.connect(":memory:")) as connection:
        row: tuple[Any, ...] | None = connection.execute(sql, parameters).fetchone()
    assert row is not None, "a SELECT without FROM has a row"
    return row


def read_all(result: BatchStream, limits: QueryLimits) -> pa.Table:
    """Return the rest of a result. Raise LimitError if it is too large to hold in memory."""
    batches = []
    size = 0
    for batch in result:
        batches.append(batch)
        size += batch.nbytes
        if size > limits.result_bytes:
            remedy = "stream it to a file: edgewater lake query --format parquet --output FILE"
            if limits.memory_option:
                remedy = f"allow more ({limits.memory_option})"
            advice = f"select fewer columns or rows, aggregate, or {remedy}"
            raise LimitError("the answer's size in bytes", size, limits.result_bytes, advice)
    return pa.Table.from_batches(batches, result.schema)


class _Query:
    """One SELECT on its connection. Translates DuckDB's errors into Edgewater's."""

    def __init__(
        self,
        connection: duckdb.DuckDBPyConnection,
        relations: Sequence[Relation],
        sql: str,
        parameters: QueryParameters | None,
        limits: QueryLimits,
    ) -> None:
        self.deadline = QueryDeadline(connection, None)
        self._connection = connection
        self._relations = relations
        self._sql = sql
        self._parameters: dict[str, object] | list[object] | None = None
        if parameters:
            self._parameters = dict(parameters) if isinstance(parameters, Mapping) else list(parameters)
        self._limits = limits

    def start(self, batch_rows: int = BATCH_ROWS, *, schema_only: bool = False) -> pa.RecordBatchReader:
        """Start the query and return a reader of its result. Raise RejectError unless the SQL is exactly one SELECT."""
        statements = self._connection.extract_statements(self._sql)
        if len(statements) != 1 or statements[0].type != duckdb.StatementType.SELECT:
            raise RejectError(
                f"a query is one SELECT statement, this is {_describe_statements(statements)}: {quote_value(self._sql)}"
            )
        sql = _remove_semicolons(self._sql) if schema_only else self._sql
        relation: Any = self._connection.sql(sql, params=self._parameters)
        if projection := build_exact_projection(relation.columns, [str(sql_type) for sql_type in relation.types]):
            relation = self._connection.sql(_remove_semicolons(sql), params=self._parameters).project(projection)
        if not schema_only:
            return relation.to_arrow_reader(batch_rows)
        # LIMIT 0 renames columns that have the same name.
        fields = zip(relation.limit(0).to_arrow_table().schema, relation.columns, strict=True)
        return pa.RecordBatchReader.from_batches(pa.schema(field.with_name(name) for field, name in fields), [])

    @contextmanager
    def translate_errors(self) -> Iterator[None]:
        """Turn DuckDB's errors inside the context into RejectError or KeyboardInterrupt."""
        try:
            yield
        except (duckdb.Error, OSError) as error:
            if self.deadline.interrupted_by_user:
                raise KeyboardInterrupt from None
            # After the first batch, errors pass through Arrow, which turns them into OSError.
            raise self._build_error(self._add_error_position(error)) from error
        except RuntimeError as error:
            if "Query interrupted" in str(error):
                raise KeyboardInterrupt from None  # This is how DuckDB reports a signal.
            raise
        if self.deadline.interrupted_by_user:
            raise KeyboardInterrupt
        if self.deadline.timed_out or self.deadline.is_cancelled:
            raise self._build_error("")

    def _add_error_position(self, error: Exception) -> str:
        """Return the error's text with its position in the SQL. DuckDB omits that for a relation, but reports it for
        EXPLAIN.
        """
        reason = str(error)
        if "\nLINE " in reason or not isinstance(error, duckdb.BinderException | duckdb.CatalogException):
            return reason
        try:
            self._connection.execute(f"EXPLAIN\n{self._sql}", self._parameters)
        except duckdb.Error as explain_error:
            head, separator, position = str(explain_error).partition("\nLINE ")
            number, _, rest = position.partition(":")
            if separator and number.isdecimal() and head.splitlines()[0] == reason.splitlines()[0]:
                return f"{reason}\n\nLINE {int(number) - 1}:{rest}"
        return reason

    def _build_error(self, reason: str) -> RejectError:
        # imported late, since most queries succeed
        from lake.query.errors import (
            QueryCancelledError,
            QueryTimeoutError,
            QueryTooLargeError,
            explain_query_error,
            is_out_of_memory,
        )

        if self.deadline.is_cancelled:
            return QueryCancelledError("the query was cancelled")
        if self.deadline.timed_out:
            return QueryTimeoutError(
                f"the query took longer than {self._limits.timeout_s:g} s; filter by device and time, aggregate, "
                f"or allow more ({self._limits.timeout_option})"
            )
        columns: dict[str, list[str]] = {}
        for relation in self._relations:
            columns |= {name: [column.name for column in relation.columns] for name in build_view_definitions(relation)}
        kind = QueryTooLargeError if is_out_of_memory(reason) else RejectError
        names = next((relation.names for relation in self._relations if relation.names is not None), tuple)
        return kind(explain_query_error(reason, self._sql, columns, names, self._limits.memory_option))


def _remove_semicolons(statement: str) -> str:
    """Replace the semicolons around one statement by spaces, so that it can be a subquery."""
    text = bytearray(statement.encode())
    for offset, _ in duckdb.tokenize(statement):
        if text[offset] == ord(";"):
            text[offset] = ord(" ")
    return text.decode()


def _describe_statements(statements: Sequence[duckdb.Statement]) -> str:
    if len(statements) == 1:
        kind = statements[0].type.name
        if kind == "MULTI":
            return "more than one (a PIVOT needs its values: PIVOT ... ON name IN ('a', 'b'))"
        return f"a statement of type {kind}"
    return f"{len(statements)} statements" if statements else "empty"


def build_select(
    table: str, columns: Sequence[str] | None, conditions: Sequence[tuple[str, str, object]]
) -> tuple[str, list[object]]:
    """Return a SELECT of `columns` (None for all) that applies every (column, operator, value), and its parameters."""
    selected = "*" if columns is None else ", ".join(map(quote_identifier, columns))
    where = " AND ".join(f"{quote_identifier(name)} {operator} ?" for name, operator, _ in conditions)
    return (
        f"SELECT {selected} FROM {quote_identifier(table)}" + (f" WHERE {where}" if where else ""),  # noqa: S608 - names are quoted
        [value for _, _, value in conditions],
    )


def _register_arrow_sources(connection: duckdb.DuckDBPyConnection, relations: Sequence[Relation]) -> None:
    """Register in-memory rows and object store files, which DuckDB cannot open itself, on this connection only."""
    for relation in relations:
        if relation.files and relation.filesystem is not None:
            from lake.query.object_store_dataset import open_dataset

            columns = relation.reading_columns or relation.columns
            connection.register(dataset_name(relation), open_dataset(relation.files, columns, relation.filesystem))
        if relation.rows is not None:
            connection.register(rows_name(relation), relation.rows)


def _configure(connection: duckdb.DuckDBPyConnection, spill: str, limits: QueryLimits) -> None:
    """Apply the settings that every instance has. `spill` is the folder for temporary files, or empty for none."""
    # Use GLOBAL where possible, so that later connections inherit the setting.
    connection.execute("SET GLOBAL TimeZone = 'UTC'")
    # Queries that take over 2 s would draw a progress bar into workers' logs and between the rows of a result.
    connection.execute("SET enable_progress_bar = false")
    connection.execute("SET autoinstall_known_extensions = false")
    connection.execute("SET autoload_known_extensions = false")
    connection.execute("SET allow_persistent_secrets = false")
    connection.execute("SET GLOBAL python_enable_replacements = false")
    if limits.memory_bytes is not None:
        connection.execute(f"SET memory_limit = '{limits.memory_bytes // MIB}MiB'")
    if limits.threads is not None:
        connection.execute(f"SET threads = {limits.threads}")
    connection.execute(f"SET temp_directory = {quote_literal(spill)}")
    connection.execute(f"SET max_temp_directory_size = {quote_literal(SPILL_MAX)}")
    # DuckDB estimates a table's size from one file. If that is tiny, an ASOF join would compare all pairs of rows.
    connection.execute("SET GLOBAL asof_loop_join_threshold = 0")
    # A lake's files never change.
    connection.execute("SET GLOBAL parquet_metadata_cache = true")


def _create_views_and_lock_down(
    connection: duckdb.DuckDBPyConnection,
    relations: Sequence[Relation],
    spill: str,
    limits: QueryLimits,
    *,
    windows: bool = False,
) -> None:
    """Create views over the relations' files, and then forbid access to everything else.

    `windows` says whether the query itself uses Edgewater's macros. They are also created if a job's view uses them.
    """
    _configure(connection, spill, limits)
    files = [file for relation in relations if relation.filesystem is None for file in relation.files or []]
    # DuckDB checks both the glob pattern and the file that it matches.
    allowed = dict.fromkeys([*files, *map(escape_glob, files)])
    connection.execute(f"SET allowed_paths = [{', '.join(map(quote_literal, allowed))}]")
    builtin = [relation for relation in relations if not relation.job]
    _create_views(connection, builtin, "VIEW")
    texts = [relation.select or "" for relation in relations if relation.job]
    if windows or uses_macros(texts):
        for macro in MACROS:
            connection.execute(macro)
    connection.execute("SET enable_external_access = false")
    connection.execute("SET allowed_configs = ['TimeZone', 'search_path']")  # See _set_timezone().
    connection.execute("SET lock_configuration = true")
    # Users' SQL runs only now, so it has no more rights than the query that reads it.
    _create_saved_views(connection, [relation for relation in relations if relation.job])


def _create_saved_views(connection: duckdb.DuckDBPyConnection, relations: Sequence[Relation]) -> None:
    for relation in relations:
        query = relation.select or ""
        try:
            statements = connection.extract_statements(query)
            if len(statements) != 1 or statements[0].type != duckdb.StatementType.SELECT:
                raise RejectError(
                    f"table {relation.name} of job {relation.job} is {_describe_statements(statements)}, no SELECT"
                )
            kind = "TABLE" if relation.is_materialized else "VIEW"
            connection.execute(f"CREATE {kind} {quote_identifier(relation.name)} AS {query}")
        except (duckdb.InterruptException, duckdb.OutOfMemoryException):
            raise  # These are the limits of the query.
        except duckdb.Error as error:
            raise RejectError(f"table {relation.name} of job {relation.job} cannot be read: {error}") from None


def _create_views(connection: duckdb.DuckDBPyConnection, relations: Sequence[Relation], kind: str) -> None:
    for relation in relations:
        for name, select in build_view_definitions(relation).items():
            connection.execute(f"CREATE {kind} {quote_identifier(name)} AS {select}")
        for macro in relation.macros:
            connection.execute(macro)
