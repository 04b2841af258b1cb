"""Start one SELECT on a DuckDB connection, and translate DuckDB's errors into Edgewater's."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import pyarrow as pa

from edgewater.errors import EdgewaterError, RejectError, RetryError, quote_value
from lake.query.checked_duckdb import duckdb
from lake.query.deadline import QueryDeadline
from lake.query.exact_types import build_exact_projection
from lake.query.fixed_interval import FixedInterval
from lake.query.limits import QueryLimits
from lake.query.numpy_times import convert_numpy_times
from lake.query.relations import Relation, build_view_definitions
from lake.query.syntax.hidden_writes import reject_hidden_writes
from lake.stores.retries import pace_attempts, to_outage_error
from lake.tables.large_values import READ_ROWS

BATCH_ROWS = 1_000_000
_LARGE_BATCH_BYTES = 8_000_000
"""A batch with arrays or bytes ends at this size, because even a few thousand pictures take a gigabyte."""
_CHANGES = ("CREATE", "DELETE", "INSERT", "MERGE_INTO", "UPDATE")
_CHANGE_ADVICE = "; to change a table, use `lake.transaction()` in Python, as docs/tables.md shows"

QueryParameters = Sequence[object] | Mapping[str, object]
"""A value for each `?`, or values by name or number for `$` parameters."""


class Statement:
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
        if isinstance(parameters, Mapping):
            self._parameters = {name: _convert_parameter(value) for name, value in parameters.items()} or None
        elif parameters:
            self._parameters = [_convert_parameter(value) for value in parameters]
        self._limits = limits

    def start(self, batch_rows: int = BATCH_ROWS, *, schema_only: bool = False) -> pa.RecordBatchReader:
        """Start the query and return a reader of its result. Raise RejectError unless the SQL is exactly one SELECT.

        While an object store is unavailable, the query is started again, because no row has been returned yet.
        """
        attempts = pace_attempts()
        next(attempts)  # The first attempt. Each further `next()` waits for the backoff.
        while True:
            try:
                return self._start_once(batch_rows, schema_only=schema_only)
            except duckdb.Error as error:
                if self._find_outage(str(error)) is None or self.deadline.has_ended or not next(attempts, 0):
                    raise

    def _start_once(self, batch_rows: int, *, schema_only: bool) -> pa.RecordBatchReader:
        statements = self._connection.extract_statements(self._sql)
        if len(statements) != 1 or statements[0].type != duckdb.StatementType.SELECT:
            # imported late, since most queries succeed
            from lake.query.errors import NotOneSelectError

            kind = describe_statements(statements)
            advice = _CHANGE_ADVICE if any(statement.type.name in _CHANGES for statement in statements) else ""
            raise NotOneSelectError(
                f"a query is one SELECT statement, this is {kind}: {quote_value(self._sql)}{advice}"
            )
        self._reject_writes()

        # `limit()` and `project()` make the statement a subquery, which cannot have a semicolon.
        sql = remove_semicolons(self._sql) if schema_only else self._sql
        relation: Any = self._connection.sql(sql, params=self._parameters)
        if projection := build_exact_projection(relation.columns, [str(sql_type) for sql_type in relation.types]):
            relation = self._connection.sql(remove_semicolons(sql), params=self._parameters).project(projection)

        if schema_only:
            # LIMIT 0 renames columns that have the same name.
            fields = zip(relation.limit(0).to_arrow_table().schema, relation.columns, strict=True)
            schema = pa.schema(field.with_name(name) for field, name in fields)
            return pa.RecordBatchReader.from_batches(schema, [])

        if batch_rows > READ_ROWS and any(map(_is_large_sql_type, relation.types)):
            # DuckDB limits a batch only by its rows, so read small ones and join them up to a number of bytes.
            reader = relation.to_arrow_reader(READ_ROWS)
            return pa.RecordBatchReader.from_batches(reader.schema, _join_batches(reader, batch_rows))
        return relation.to_arrow_reader(batch_rows)

    def _reject_writes(self) -> None:
        reject_hidden_writes(self._sql)

    @contextmanager
    def translate_errors(self) -> Iterator[None]:
        """Turn DuckDB's errors inside the context into RejectError, RetryError or KeyboardInterrupt."""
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
        """Return the error's text with its position in the SQL, which DuckDB gives for EXPLAIN but not a relation."""
        reason = str(error)
        if "\nLINE " in reason or not isinstance(error, duckdb.BinderException | duckdb.CatalogException):
            return reason

        try:
            self._connection.execute(f"EXPLAIN\n{self._sql}", self._parameters)
        except duckdb.Error as explain_error:
            head, separator, position = str(explain_error).partition("\nLINE ")
            number, _, rest = position.partition(":")
            if separator and number.isdecimal() and head.splitlines()[0] == reason.splitlines()[0]:
                # The word EXPLAIN took the first line.
                return f"{reason}\n\nLINE {int(number) - 1}:{rest}"
        return reason

    def _find_outage(self, reason: str) -> RetryError | None:
        """Return an error if the query failed because an object store is unavailable. Other errors may quote rows."""
        is_read_error = "IOError: " in reason and any(relation.filesystem for relation in self._relations)
        return to_outage_error(reason) if is_read_error else None

    def _build_error(self, reason: str) -> EdgewaterError:
        # imported late, since most queries succeed
        from lake.query.errors import QueryCancelledError, build_query_error, build_timeout_error, explain_query_error

        if self.deadline.is_cancelled:
            return QueryCancelledError("the query was cancelled")
        if outage := self._find_outage(reason):
            return outage
        if self.deadline.timed_out:
            return build_timeout_error(self._limits)

        columns: dict[str, list[str]] = {}
        for relation in self._relations:
            for view in build_view_definitions(relation):
                columns[view] = [column.name for column in relation.columns]
        list_readings = next((relation.names for relation in self._relations if relation.names is not None), tuple)
        message = explain_query_error(reason, self._sql, columns, list_readings, self._limits.memory_option)
        return build_query_error(reason, message)


class FileStatement(Statement):
    """A SELECT on files. Advice about the lake's tables would mislead, so its errors have DuckDB's own words."""

    def _build_error(self, reason: str) -> RejectError:
        return RejectError(f"the query failed: {reason.strip()}")


class InternalStatement(Statement):
    """A SELECT that has no SQL of users."""

    def _reject_writes(self) -> None:
        """Do nothing, which saves parsing the list of files once more."""


def _convert_parameter(value: object) -> object:
    if isinstance(value, FixedInterval):
        return duckdb.IntervalValue(f"{value.seconds} seconds")
    return convert_numpy_times(value)


def remove_semicolons(statement: str) -> str:
    """Replace the semicolons around one statement by spaces, so that it can be a subquery."""
    text = bytearray(statement.encode())
    for offset, _ in duckdb.tokenize(statement):
        if text[offset] == ord(";"):
            text[offset] = ord(" ")
    return text.decode()


def describe_statements(statements: Sequence[duckdb.Statement]) -> str:
    if len(statements) == 1:
        kind = statements[0].type.name
        if kind == "MULTI":
            return "more than one (a PIVOT needs its values: PIVOT ... ON name IN ('a', 'b'))"
        return f"a statement of type {kind}"
    return f"{len(statements)} statements" if statements else "empty"


def _is_large_sql_type(sql_type: Any) -> bool:
    return sql_type.id in ("blob", "list", "array")


def _join_batches(batches: Iterable[pa.RecordBatch], batch_rows: int) -> Iterator[pa.RecordBatch]:
    """Join small batches until they have `batch_rows` rows or `_LARGE_BATCH_BYTES`."""
    parts: list[pa.RecordBatch] = []
    rows = 0
    size = 0
    for batch in batches:
        parts.append(batch)
        rows += batch.num_rows
        size += batch.get_total_buffer_size()
        if rows >= batch_rows or size >= _LARGE_BATCH_BYTES:
            joined = pa.concat_batches(parts)
            yield joined.slice(0, batch_rows)
            parts = [joined.slice(batch_rows)] if rows > batch_rows else []
            rows = max(0, rows - batch_rows)
            size = 0
    if parts:
        yield pa.concat_batches(parts)
