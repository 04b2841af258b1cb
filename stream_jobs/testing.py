"""Test a job without any service: feed it rows, then inspect its tables and dead letters."""

import copy
import itertools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.fixed_phrases import format_step_prefix
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.settings.project import SETTINGS_FILE, find_settings_file, has_project_table, read_project_timezone
from edgewater.settings.toml_file import TomlFile
from edgewater.system.time_zones import check_timezone
from edgewater.text.durations import parse_duration_seconds
from lake.output.output_formats import is_number
from lake.snapshots.wide_view import WIDE
from lake.stores.paths import check_table_name
from lake.tables.aggregate import add_minutes
from lake.tables.large_values import is_list_type
from lake.tables.row_conversion import build_column, convert_rows, convert_to_records, is_frame
from lake.tables.schema import BUILTIN_TABLES, arrow_schema, columns_from_schema, conform_rows, extend_columns
from lake.transaction_log.records import Column
from stream_jobs.jobs.append_buffer import concat_chunks
from stream_jobs.jobs.loader import load_job

from .engine.recomputation import check_jobs, recompute_tables
from .jobs import default_job
from .jobs.arrow_columns import PROVENANCE, StreamColumns, get_arrow_type
from .jobs.column_converter import ColumnConverter
from .jobs.error_log import DetailedErrorLog, ErrorLog, StepError
from .jobs.job import KNOWN_STREAMS, Job, StepFailure, run_steps
from .jobs.step_inputs import check_step_streams
from .mapped_columns import list_mapped_columns, read_mappings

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
_SENT_TYPES = (_TIMESTAMP, pa.float64(), pa.int64(), pa.bool_(), pa.string(), pa.binary())

InputRows = Any
"""Rows in any form that `convert_rows()` accepts."""


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A batch for which a step failed.

    Attributes:
        step: The name of the step.
        reason: The reason that the dead letter would have in the lake.
        rows: The batch, as a pyarrow Table. For a stateful or stored step, this is the single row that failed.
    """

    step: str
    reason: str
    rows: Any


class _TablesByName(dict[str, Any]):
    """Maps table names to rows. Looking up a table that has no rows yet returns an empty table."""

    def __missing__(self, key: str) -> Any:
        return pa.table({})


class _AppendedTables:
    """The tables that batch steps append to, in memory and in the order of their rows."""

    def __init__(self, error_log: ErrorLog) -> None:
        self._error_log = error_log
        self.rows: dict[str, Any] = {}
        self._columns_by_table: dict[str, tuple[Column, ...]] = {}

    def run_steps(self, job: Job, stream: str, table: Any) -> list[DeadLetter]:
        """Append the results of the job's batch steps for `table`, and return the batches that failed."""
        starts = _find_batch_starts(table)
        sizes = [after - first for first, after in itertools.pairwise([*starts, table.num_rows])]
        output = run_steps(job, stream, table, sizes, self._conform_to_table)
        self._error_log.write([_describe_failed_batch(failure) for failure in output.failures])

        for name, parts in output.appends.items():
            columns = self._columns_by_table[name]
            # Readers get plain strings, whether or not a column was stored as a dictionary.
            plain = concat_chunks(parts).cast(arrow_schema(columns))
            before = [conform_rows(self.rows[name], columns, name)] if name in self.rows else []
            self.rows[name] = concat_chunks([*before, plain])
        return [
            DeadLetter(failure.step, failure.reason, table.slice(starts[failure.batch], sizes[failure.batch]))
            for failure in output.failures
        ]

    def _conform_to_table(self, table: str, rows: Any) -> Any:
        """Conform `rows` to the table's schema as the lake would, adding or widening columns where needed."""
        existing = self._columns_by_table.get(table) or (
            columns_from_schema(BUILTIN_TABLES[table], table)
            if table in BUILTIN_TABLES
            else columns_from_schema(rows.schema, table)
        )
        columns = extend_columns(existing, rows.schema, table)
        conformed = conform_rows(rows, columns, table)
        if table in self.rows and columns != existing:
            conform_rows(self.rows[table], columns, table)  # The existing rows must fit the wider types too.
        self._columns_by_table[table] = columns
        return conformed


def _describe_failed_batch(failure: StepFailure) -> StepError:
    prefix = format_step_prefix(failure.step)
    _, _, traceback = failure.reason.partition("\n")
    return StepError(prefix + failure.text.removeprefix(prefix), traceback)


class _Run:
    """The input of some jobs so far. Batch steps run at once, and everything else when the output is asked for."""

    def __init__(
        self,
        jobs: Sequence[Job],
        mapped_streams: Mapping[str, StreamColumns],
        loaded: Mapping[str, Any],
        call_rows_max: int | None = None,
    ) -> None:
        self.needs_lake = any(job.queries or job.stateful_steps for job in jobs)
        self.loaded = dict(loaded)
        self._error_log = DetailedErrorLog()
        self.step_tables = _AppendedTables(self._error_log)
        self.failed_batches: list[DeadLetter] = []
        self._jobs = jobs
        self._mapped_streams = mapped_streams
        self._call_rows_max = call_rows_max
        self._stream_tables = _AppendedTables(self._error_log)
        self._converter = ColumnConverter()
        self._now = datetime.fromtimestamp(0, UTC)
        self._output: tuple[dict[str, Any], list[DeadLetter]] | None = None

    def feed(self, stream: str, table: Any) -> None:
        if stream == WIDE and not any(WIDE in job.streams for job in self._jobs):
            for readings_stream, readings in _unpivot(table).items():
                self.feed(readings_stream, readings)
            return

        self._output = None
        self._now = max(self._now, pc.max(table["ts"]).as_py(), pc.max(table["received_at"]).as_py())
        for job in self._jobs:
            rows = self._converter.convert(job, stream, table)
            self.failed_batches += self.step_tables.run_steps(job, stream, rows)
        if self.needs_lake and not any(job.is_default for job in self._jobs):
            rows = self._converter.convert(default_job.job, stream, table)
            self.failed_batches += self._stream_tables.run_steps(default_job.job, stream, rows)

    def load(self, name: str, table: Any) -> None:
        self._output = None
        self.loaded[name] = table

    def advance(self, seconds: float) -> None:
        self._output = None
        self._now += timedelta(seconds=seconds)

    def compute_output(self) -> tuple[dict[str, Any], list[DeadLetter]]:
        if self._output is None:
            tables = _TablesByName(add_minutes(self.step_tables.rows))
            letters = [*self.failed_batches]
            if self.needs_lake:
                inputs = {**add_minutes(self._stream_tables.rows), **self.loaded, **tables}
                result = recompute_tables(
                    self._jobs, inputs, self._now, self._call_rows_max, self._error_log, self._mapped_streams
                )
                tables.update(result.tables)
                letters += [DeadLetter(*failure) for failure in result.failures]
            self._output = tables, letters
        return self._output

    def describe_output(self) -> dict[str, list[str]]:
        """Return the tables in a form that can be compared. Raise AssertionError if a step has failed."""
        tables, letters = self.compute_output()
        assert not letters, letters[0].reason
        # A column is added with its first value, so the order of the columns may depend on the cut.
        ordered = {name: table.select(sorted(table.column_names)) for name, table in tables.items()}
        return {name: sorted(map(repr, table.to_pylist())) for name, table in ordered.items()}


def _unpivot(wide: Any) -> dict[str, Any]:
    """Return the rows of `readings` and `readings_text` that give these rows of `wide`. A null is no reading."""
    names = [name for name in wide.column_names if name != "ts" and name not in _PROVENANCE_TYPES]
    parts: dict[str, list[Any]] = {}
    for position, name in enumerate(names):
        values = wide[name]
        if pa.types.is_string(values.type):
            stream = READINGS_TEXT
        elif is_number(values.type) or pa.types.is_boolean(values.type):
            stream = READINGS
            values = _cast_column(WIDE, name, values, pa.float64())
        else:
            raise RejectError(f"column {quote_value(name)} of wide has type {values.type}; give numbers or strings")

        columns = {"ts": wide["ts"], "name": pa.repeat(name, wide.num_rows), "value": values}
        columns |= {column: wide[column] for column in _PROVENANCE_TYPES}
        columns["row"] = pc.add(pc.multiply(wide["row"], len(names)), position).cast(pa.int32())
        columns["order"] = pa.array(range(wide.num_rows))
        if values.null_count < wide.num_rows:
            parts.setdefault(stream, []).append(pa.table(columns).filter(pc.is_valid(values)))
    return {stream: pa.concat_tables(tables).sort_by("order").drop_columns("order") for stream, tables in parts.items()}


def _find_project_file(job: Job | Path | str) -> Path | None:
    if not isinstance(job, Job) and has_project_table(beside := Path(job).parent / SETTINGS_FILE):
        return beside
    return find_settings_file()


def _load_in_zone(job: Job | Path | str, timezone: str) -> Job:
    if not isinstance(job, Job):
        return load_job(job, timezone)
    if job.timezone != timezone:
        job = copy.copy(job)  # Other kits may have the same job.
        job.timezone = timezone
    return job


class JobKit:
    """Run a job without any service, for tests.

    The kit runs the same steps as a worker and checks their results against the tables' schemas as the lake does.
    Queries, stored steps and `key=` steps are computed by the real engine, in a temporary lake, when `tables` or
    `dead_letters` is read. A final table shows every window as it will be once it has closed.

    The streams whose `columns` the project's mappings declare have those columns and types, and are empty until they
    are fed. The project is the `edgewater.toml` beside the job's file or in the current folder.

    A row that fails becomes a dead letter, and `tables` raises its error. A test that expects failures reads
    `dead_letters` first. Each distinct error is also logged, so pytest shows it if the test fails.

    Args:
        job: A `Job`, or the path of a job file.
        others: Further jobs that run beside it, such as those whose tables it reads.
        timezone: The zone in which queries begin their days. The default is `[project] timezone` of the
            `edgewater.toml` beside the job's file or in the current folder, or else UTC.

    Raises:
        StopError: A job is invalid or refused. The message is the one that `edgewater jobs check` or `up` prints.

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

    def __init__(self, job: Job | Path | str, *others: Job | Path | str, timezone: str | None = None) -> None:
        file = _find_project_file(job)
        timezone = (read_project_timezone(file) or "UTC") if timezone is None else check_timezone(timezone)
        self._mapped_streams = {} if file is None else list_mapped_columns(read_mappings(TomlFile.read(file)))
        self._jobs = [_load_in_zone(source, timezone) for source in (job, *others)]
        self.job = self._jobs[0]
        self._run = _Run(self._jobs, self._mapped_streams, {})
        self._seqs = itertools.count(1)
        self._seen_reasons: set[str] = set()
        if self._run.needs_lake or others:
            check_jobs(self._jobs, self._mapped_streams)
        check_step_streams(self._jobs)

        # An earlier test may have run the same job, and pytest shows only the log of the test that fails.
        for loaded in self._jobs:
            for step in loaded.stateful_steps:
                if step.fields is not None:
                    step.fields.reset_warnings()

    @property
    def tables(self) -> dict[str, Any]:
        """The output of the jobs so far, as pyarrow Tables by name. A table without rows is empty.

        Raises:
            RejectError: A step has failed with an error that the test has not read from `dead_letters`. Or a query
                fails on the rows that were fed, or a stored step fails for all of 32 or more.
            StopError: A job is refused because of the tables that were fed or loaded.
        """
        tables, letters = self._run.compute_output()
        for letter in letters:
            if letter.reason not in self._seen_reasons:
                advice = "If the test expects this failure, read kit.dead_letters before kit.tables."
                raise RejectError(f"{letter.reason.rstrip()}\n{advice}")
        return tables

    @property
    def dead_letters(self) -> list[DeadLetter]:
        """A `DeadLetter` for each batch for which a step failed. It raises the other errors of `tables`."""
        letters = self._run.compute_output()[1]
        self._seen_reasons.update(letter.reason for letter in letters)
        return letters

    def feed(self, stream: str, rows: InputRows) -> None:
        """Run the job on `rows`, and update `tables` and `dead_letters`.

        Columns that the test leaves out get defaults: the device is `device-1`, each call is a new batch, and `ts`
        counts seconds from 2026-01-01 UTC. Consecutive rows with the same device, epoch and seq form one batch.

        Args:
            stream: The name of the stream that the rows belong to. With "wide", each value is fed as a reading that is
                named after its column.
            rows: A pyarrow, pandas or Polars table, or a list of dicts or dataclasses.

        Raises:
            RejectError: No device could send these rows, or their columns do not match the stream's.
        """
        table = self._fill_defaults(stream, rows)
        if table.num_rows:
            self._run.feed(stream, table)

    def load(self, table: str, rows: InputRows) -> None:
        """Create or replace a table of your own, such as a lookup table, as `edgewater lake load` does.

        Args:
            table: The name of the table.
            rows: A pyarrow, pandas or Polars table, or a list of dicts or dataclasses. No columns are added.

        Raises:
            RejectError: The name is invalid, or the lake cannot store these columns.
        """
        loaded = self._build_table(table, rows)
        columns = columns_from_schema(loaded.schema, check_table_name(table))
        self._run.load(table, conform_rows(loaded, columns, table))

    def advance(self, duration: str | timedelta) -> None:
        """Let time pass after the newest row, so that steps with `idle=` call `on_idle` when that is due.

        Args:
            duration: A length of time, such as "5 min".

        Raises:
            RejectError: `duration` is not a duration.
        """
        self._run.advance(parse_duration_seconds(duration))

    def assert_any_cut(self, stream: str, rows: InputRows) -> None:
        """Assert that the job's results do not depend on where `rows` are split into batches.

        The rows are fed in two batches, for every possible split, and the results are compared with those of a single
        batch. If the job has only queries and stateful steps, the two batches are also fed in reverse order, to
        simulate late data. Stored steps are also given one row in each call. Rows that were fed to this kit earlier
        play no part, but loaded tables do.

        Args:
            stream: The name of the stream that the rows belong to.
            rows: A pyarrow, pandas or Polars table, or a list of dicts or dataclasses.

        Raises:
            AssertionError: The results differ, or a step fails.
            RejectError: The rows are invalid, as for `feed()`.
        """
        table = self._fill_defaults(stream, rows)
        whole = self._start_run(stream, [table])
        expected = whole.describe_output()
        if any(step.is_batch for job in self._jobs for step in job.stateful_steps):
            # A stored step reads the lake, where it would find the two batches joined again.
            actual = self._start_run(stream, [table], call_rows_max=1).describe_output()
            assert actual == expected, f"with one row in each call, the tables are {actual}; expected {expected}"

        for split_at in range(1, table.num_rows):
            parts = [table.slice(0, split_at), table.slice(split_at)]
            run = self._start_run(stream, parts)
            # The engine gets the same input unless a batch step has noticed the cut, so one repetition is enough.
            if split_at == 1 or run.failed_batches or run.step_tables.rows != whole.step_tables.rows:
                actual = run.describe_output()
                assert actual == expected, (
                    f"when cut before row {split_at}, the tables are {actual}; expected {expected}"
                )
            if not any(job.steps for job in self._jobs):  # There are only queries and stateful steps.
                late = self._start_run(stream, parts[::-1]).describe_output()
                assert late == expected, (
                    f"with the rows before {split_at} late the tables are {late}, in one piece {expected}"
                )

    def _start_run(self, stream: str, parts: Sequence[Any], call_rows_max: int | None = None) -> _Run:
        run = _Run(self._jobs, self._mapped_streams, self._run.loaded, call_rows_max)
        for part in parts:
            if part.num_rows:
                run.feed(stream, part)
        return run

    # Converting a test's rows to the form that a worker passes to steps

    def _fill_defaults(self, stream: str, rows: InputRows) -> Any:
        table = rows if isinstance(rows, pa.Table) else self._build_table(stream, rows)
        if not table.num_rows:
            return table
        count = table.num_rows
        for name in self._mapped_streams.get(stream.lower(), {}).keys() - {*table.column_names}:
            if self._find_declaration(stream) is None:
                table = table.append_column(name, pa.nulls(count))  # A mapping sends NULL for a missing field.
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

    def _find_declaration(self, stream: str) -> StreamColumns | None:
        return next((job.streams[stream] for job in self._jobs if stream in job.streams), None)

    def _get_column_types(self, stream: str, table: Any) -> dict[str, Any]:
        """Return the Arrow type of each column of `table`, except for the provenance columns."""
        names = [name for name in table.column_names if name not in PROVENANCE]
        declared = self._find_declaration(stream)
        if declared is None:
            mapped = {name: get_arrow_type(kind) for name, kind in self._mapped_streams.get(stream.lower(), {}).items()}
            # A device does not send a column that has only None, so such a column must not decide a type.
            sent = [name for name in names if not pa.types.is_null(table[name].type)]
            others = [name for name in sent if name not in mapped]
            return mapped | {name: _infer_wire_type(stream, name, table[name].type) for name in others}

        has_unknown = not {*names} <= {*declared, "ts"}
        lacks_builtin = stream in KNOWN_STREAMS and not {*declared} <= {*names, "ts"}
        if has_unknown or lacks_builtin:
            raise RejectError(
                f"rows of stream {stream} have columns {quote_value(names)}; it has {quote_value(list(declared))}"
            )
        return {name: get_arrow_type(kind) for name, kind in declared.items() if name in names}

    def _build_table(self, stream: str, rows: InputRows) -> Any:
        if is_frame(rows):
            return convert_rows(rows, naive_is_utc=True)
        rows = convert_to_records(rows)
        names = list(dict.fromkeys(name for row in rows for name in row))
        declared = self._find_declaration(stream) or self._mapped_streams.get(stream.lower(), {})
        types = {name: get_arrow_type(kind) for name, kind in declared.items()} | _PROVENANCE_TYPES
        arrays = {}
        for name in names:
            kind = types.get(name, _TIMESTAMP if name == "ts" else None)
            values = [_coerce_value(row.get(name), kind) for row in rows]
            try:
                # pyarrow would silently truncate a float to an integer here. The cast that follows rejects it instead.
                if kind is None or pa.types.is_integer(kind):
                    arrays[name] = build_column(name, values)
                else:
                    arrays[name] = pa.array(values, kind.value_type if kind == _TEXT else kind)
            except RejectError as error:
                raise RejectError(f"stream {stream}: {error}") from None
            except (pa.ArrowException, TypeError, OverflowError) as error:
                raise RejectError(
                    f"column {quote_value(name)} of stream {stream}: {error}; give values of one type"
                ) from None
        return pa.table(arrays)


def _coerce_value(value: Any, kind: Any) -> Any:
    """Treat a naive datetime as UTC, and convert an integer to a float for a float column."""
    if kind is not None and hasattr(value, "tolist"):  # An array must take the declared type.
        return value.tolist()
    if isinstance(value, datetime) and value.tzinfo is None:
        return value.replace(tzinfo=UTC)
    return float(value) if kind == pa.float64() and isinstance(value, int) and not isinstance(value, bool) else value


def _infer_wire_type(stream: str, name: str, kind: Any) -> Any:
    if pa.types.is_dictionary(kind) or pa.types.is_large_string(kind):
        return pa.string()
    if pa.types.is_timestamp(kind):
        return _TIMESTAMP
    if is_list_type(kind) and (is_number(kind.value_type) or pa.types.is_null(kind.value_type)):
        return get_arrow_type("float32_array" if pa.types.is_float32(kind.value_type) else "float64_array")
    if kind not in _SENT_TYPES:
        raise RejectError(
            f"column {quote_value(name)} of stream {stream} has type {kind}, which no device sends; use one of "
            f"{', '.join(map(str, _SENT_TYPES))}, or a list of numbers"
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
