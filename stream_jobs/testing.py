"""Test a job without a message log or a lake: feed it rows, then inspect its tables and dead letters."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError, quote_value
from lake.tables.aggregate import partials_from
from lake.tables.schema import BUILTIN_TABLES, arrow_schema, columns_from_schema, conform_rows, extend_columns
from lake.transaction_log.records import Column
from stream_jobs.jobs.append_buffer import concat_chunks
from stream_jobs.jobs.keyed_state import KeyedStateMachine, StatefulOutput, StatefulStep, build_results_table
from stream_jobs.jobs.loader import load_job

from .jobs.arrow_columns import PROVENANCE, get_arrow_type
from .jobs.job import Job, run_steps
from .jobs.queries import evaluate_queries

__all__ = ["DeadLetter", "JobKit"]

FIRST_TS_US = 1_767_225_600_000_000
"""The default timestamp of the first row: 2026-01-01 00:00 UTC."""
_TIMESTAMP = pa.timestamp("us", tz="UTC")
_TEXT = pa.dictionary(pa.int32(), pa.string())
_PROVENANCE_TYPES = {
    "device": _TEXT,
    "epoch": pa.int64(),
    "seq": pa.int64(),
    "row": pa.int32(),
    "function": _TEXT,
    "function_version": _TEXT,
    "received_at": _TIMESTAMP,
    "trace": _TEXT,
    "unset_clock": _TEXT,
}
_SENT_TYPES = (_TIMESTAMP, pa.float64(), pa.int64(), pa.bool_(), pa.string())

InputRows = Any
"""A pyarrow Table, or a list of mappings from column name to value."""


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A batch for which a step failed.

    Attributes:
        step: The name of the step.
        reason: The reason that the dead letter would have in the lake.
        rows: The batch, as a pyarrow Table. For a stateful step, this is the single row that failed.
    """

    step: str
    reason: str
    rows: Any


class _TablesByName(dict[str, Any]):
    """Maps table names to rows. Looking up a table that has no rows yet returns an empty table."""

    def __missing__(self, key: str) -> Any:
        return pa.table({})


class JobKit:
    """Run a job in memory, for tests.

    The kit runs the same steps as a worker and checks their results against the tables' schemas as the lake does.

    Args:
        job: A `Job`, or the path of a job file.

    Attributes:
        tables: The job's output so far, as pyarrow Tables by name. A table without rows is empty.
        dead_letters: A `DeadLetter` for each batch for which a step failed.

    Raises:
        StopError: The job file is invalid. The message is the one that `edgewater jobs check` prints.

    Example:
        >>> from edgewater import Job
        >>> from edgewater.testing import JobKit
        >>> job = Job("stats")
        >>> job.sql("peaks", "SELECT device, max(value) AS peak FROM readings GROUP BY device")
        >>> kit = JobKit(job)
        >>> rows = [{"name": "temp", "value": 20.0}, {"name": "temp", "value": 95.5}]
        >>> kit.feed("readings", rows)
        >>> kit.tables["peaks"].to_pylist()
        [{'device': 'device-1', 'peak': 95.5}]
        >>> kit.dead_letters
        []
        >>> kit.assert_any_cut("readings", rows)
    """

    def __init__(self, job: Job | Path | str) -> None:
        self.job = job if isinstance(job, Job) else load_job(job)
        self.tables: dict[str, Any] = _TablesByName()
        self._input_by_stream: dict[str, list[Any]] = {}
        self.dead_letters: list[DeadLetter] = []
        self._columns_by_table: dict[str, tuple[Column, ...]] = {}
        self._seqs = itertools.count(1)

    def feed(self, stream: str, rows: InputRows) -> None:
        """Run the job on `rows`, and update `tables` and `dead_letters`.

        Columns that the test leaves out get defaults: the device is `device-1`, each call is a new batch, and `ts`
        counts seconds from 2026-01-01 UTC. Consecutive rows with the same device, epoch and seq form one batch.

        Args:
            stream: The name of the stream that the rows belong to.
            rows: A pyarrow Table, or a list of dicts from column name to value.

        Raises:
            RejectError: No device could send these rows, or they do not have the stream's declared columns.
        """
        table = self._fill_defaults(stream, rows)
        if not table.num_rows:
            return
        if self.job.queries or self.job.stateful_steps:
            self._input_by_stream.setdefault(stream.lower(), []).append(table)
        batch_starts = _find_batch_starts(table)
        batch_sizes = [after - first for first, after in itertools.pairwise([*batch_starts, table.num_rows])]
        output = run_steps(self.job, stream, table, batch_sizes, self._conform_to_table)
        for name, parts in output.appends.items():
            # Readers get plain strings, whether or not a column was stored as a dictionary.
            plain = concat_chunks(parts).cast(arrow_schema(self._columns_by_table[name]))
            before = (
                [conform_rows(self.tables[name], self._columns_by_table[name], name)] if name in self.tables else []
            )
            self.tables[name] = concat_chunks([*before, plain])
        self.dead_letters += [
            DeadLetter(
                failure.step, failure.reason, table.slice(batch_starts[failure.batch], batch_sizes[failure.batch])
            )
            for failure in output.failures
        ]
        for step in self.job.stateful_steps:
            if step.stream == stream:
                self._run_stateful_step(step)
        if self.job.queries:
            self.tables.update(evaluate_queries(self.job, self._collect_query_inputs()))

    def _run_stateful_step(self, step: StatefulStep) -> None:
        """Recompute the results of a stateful step from all rows fed so far, in time order."""
        sort_keys = [("ts", "ascending"), *((name, "ascending") for name in ("device", "epoch", "seq", "row"))]
        rows = concat_chunks(self._input_by_stream[step.stream.lower()])
        plain = rows.cast(pa.schema([(f.name, f.type.value_type if f.type == _TEXT else f.type) for f in rows.schema]))
        output = StatefulOutput()
        KeyedStateMachine(step).feed(plain.sort_by(sort_keys).to_pylist(), output)
        for table in step.tables:
            self.tables[table] = build_results_table(output.results.get(table, []))
        self.dead_letters = [letter for letter in self.dead_letters if letter.step != step.name]
        self.dead_letters += [
            DeadLetter(step.name, reason, pa.Table.from_pylist([dict(row)])) for row, reason in output.failures
        ]

    def _collect_query_inputs(self) -> dict[str, Any]:
        """Return the tables that the job's queries can read: built-in tables, streams and the output of steps."""
        tables = {name: schema.empty_table() for name, schema in BUILTIN_TABLES.items()}
        for name, parts in self._input_by_stream.items():
            tables[name] = concat_chunks(parts)
        if "readings" in self._input_by_stream:
            tables["readings_1m"] = partials_from(tables["readings"])
        return tables | {name: rows for name, rows in self.tables.items() if name not in self.job.queries}

    def assert_any_cut(self, stream: str, rows: InputRows) -> None:
        """Assert that the job's results do not depend on where `rows` are split into batches.

        The rows are fed in two batches, for every possible split, and the results are compared with those of a single
        batch. If the job has only queries and stateful steps, the two batches are also fed in reverse order, to
        simulate late data. Rows that were fed to this kit earlier play no part.

        Args:
            stream: The name of the stream that the rows belong to.
            rows: A pyarrow Table, or a list of dicts from column name to value.

        Raises:
            AssertionError: The results differ, or a step fails.
            RejectError: The rows are invalid, as for `feed()`.
        """
        table = self._fill_defaults(stream, rows)
        expected = self._run_on_batches(stream, [table])
        for split_at in range(1, table.num_rows):
            parts = [table.slice(0, split_at), table.slice(split_at)]
            actual = self._run_on_batches(stream, parts)
            assert actual == expected, f"when cut before row {split_at}, the tables are {actual}; expected {expected}"
            if not self.job.steps:  # The job has only queries and stateful steps.
                late = self._run_on_batches(stream, parts[::-1])
                assert late == expected, (
                    f"with the rows before {split_at} late the tables are {late}, in one piece {expected}"
                )

    def _run_on_batches(self, stream: str, parts: Sequence[Any]) -> dict[str, list[str]]:
        kit = JobKit(self.job)
        for part in parts:
            kit.feed(stream, part)
        assert not kit.dead_letters, kit.dead_letters[0].reason
        return {name: sorted(map(repr, table.to_pylist())) for name, table in kit.tables.items()}

    def _conform_to_table(self, table: str, rows: Any) -> Any:
        """Conform `rows` to the table's schema as the lake would, adding or widening columns where needed."""
        existing = self._columns_by_table.get(table) or (
            columns_from_schema(BUILTIN_TABLES[table], table)
            if table in BUILTIN_TABLES
            else columns_from_schema(rows.schema, table)
        )
        columns = extend_columns(existing, rows.schema, table)
        conformed = conform_rows(rows, columns, table)
        if table in self.tables and columns != existing:
            conform_rows(self.tables[table], columns, table)  # The existing rows must fit the wider types too.
        self._columns_by_table[table] = columns
        return conformed

    # Converting a test's rows to the form that a worker passes to steps

    def _fill_defaults(self, stream: str, rows: InputRows) -> Any:
        table = rows if isinstance(rows, pa.Table) else self._build_table(stream, rows)
        if not table.num_rows:
            return table
        count = table.num_rows
        types = self._get_column_types(stream, table)
        stream_columns = {name: _cast_column(stream, name, table[name], kind) for name, kind in types.items()}
        defaults: dict[str, Callable[[], list[Any]]] = {
            "ts": lambda: [FIRST_TS_US + 1_000_000 * row for row in range(count)],
            "device": lambda: ["device-1"] * count,
            "epoch": lambda: [1] * count,
            "seq": lambda: [next(self._seqs)] * count,
            "row": lambda: list(range(count)),
            "received_at": lambda: [FIRST_TS_US] * count,
        }
        arrays = {"ts": pa.nulls(count, _TIMESTAMP), **stream_columns}
        for name, kind in _PROVENANCE_TYPES.items():
            is_given = name in table.column_names
            arrays[name] = _cast_column(stream, name, table[name], kind) if is_given else pa.nulls(count, kind)
        for name, values in defaults.items():
            kind = arrays[name].type
            if arrays[name].null_count and kind in (_TIMESTAMP, _PROVENANCE_TYPES.get(name)):
                plain = kind.value_type if kind == _TEXT else kind
                arrays[name] = pc.coalesce(arrays[name].cast(plain), pa.array(values(), plain)).cast(kind)
        return pa.table(arrays)

    def _get_column_types(self, stream: str, table: Any) -> dict[str, Any]:
        """Return the Arrow type of each column of `table`, except for the provenance columns."""
        names = [name for name in table.column_names if name not in PROVENANCE]
        declared = self.job.streams.get(stream)
        if declared is None:
            return {name: _infer_wire_type(stream, name, table.schema.field(name).type) for name in names}
        if not {*names, "ts"} == {*declared, "ts"}:
            raise RejectError(
                f"rows of stream {stream} have columns {quote_value(names)}; it has {quote_value(list(declared))}"
            )
        return {name: get_arrow_type(kind) for name, kind in declared.items() if name in names}

    def _build_table(self, stream: str, rows: Sequence[Mapping[str, Any]]) -> Any:
        names = list(dict.fromkeys(name for row in rows for name in row))
        types = {
            name: get_arrow_type(kind) for name, kind in self.job.streams.get(stream, {}).items()
        } | _PROVENANCE_TYPES
        arrays = {}
        for name in names:
            kind = types.get(name, _TIMESTAMP if name == "ts" else None)
            values = [_coerce_value(row.get(name), kind) for row in rows]
            # pyarrow would silently truncate a float to an integer here. The cast that follows rejects it instead.
            kind = None if kind is None or pa.types.is_integer(kind) else kind
            try:
                arrays[name] = pa.array(values, kind.value_type if kind == _TEXT else kind)
            except (pa.ArrowException, TypeError, OverflowError) as error:
                raise RejectError(
                    f"column {quote_value(name)} of stream {stream}: {error}; give values of one type"
                ) from None
        return pa.table(arrays)


def _coerce_value(value: Any, kind: Any) -> Any:
    """Treat a naive datetime as UTC, and convert an integer to a float for a float column."""
    if isinstance(value, datetime) and value.tzinfo is None:
        return value.replace(tzinfo=UTC)
    return float(value) if kind == pa.float64() and isinstance(value, int) and not isinstance(value, bool) else value


def _infer_wire_type(stream: str, name: str, kind: Any) -> Any:
    if pa.types.is_dictionary(kind) or pa.types.is_large_string(kind) or pa.types.is_null(kind):
        return pa.string()
    if pa.types.is_timestamp(kind):
        return _TIMESTAMP
    if kind not in _SENT_TYPES:
        raise RejectError(
            f"column {quote_value(name)} of stream {stream} has type {kind}, which no device sends; use one of "
            f"{', '.join(map(str, _SENT_TYPES))}"
        )
    return kind


def _cast_column(stream: str, name: str, column: Any, kind: Any) -> Any:
    try:
        plain = column.cast(kind.value_type) if kind == _TEXT else column.cast(kind)
        return plain.combine_chunks().cast(kind)
    except pa.ArrowException as error:
        raise RejectError(f"column {quote_value(name)} of stream {stream}: {error}; give values of one type") from None


def _find_batch_starts(table: Any) -> list[int]:
    """Return the index of the first row of each batch."""
    keys = list(zip(*(table[name].to_pylist() for name in ("device", "epoch", "seq")), strict=True))
    return [row for row, key in enumerate(keys) if not row or key != keys[row - 1]]
