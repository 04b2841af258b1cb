"""Define jobs (`Job`), and run their stateless steps on micro-batches of rows.

The job named `readings` is built in (`default_job.py`). It writes each stream that none of its steps reads to a table
of the same name.

Guarantees: if a step raises an exception or returns something that it did not declare, only the batches that it fails
for are affected. They are found by bisection and reported with the traceback. Other steps and batches continue.

Limits: a job has at most STEPS_MAX steps and QUERIES_MAX queries. The reason for a failure has at most
REASON_CHARACTERS_MAX characters, taken from the end of the traceback.
"""

import inspect
import time
import traceback
from annotationlib import Format
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa

from edgewater.errors import EdgewaterError, RejectError, quote_value
from edgewater.protocol import streams
from edgewater.protocol.fixed_phrases import format_step_prefix, format_traceback_prefix
from edgewater.protocol.names import check_stream
from edgewater.text.durations import parse_duration_seconds
from edgewater.text.editor_encodings import decode_edited_file
from lake.snapshots.wide_view import WIDE
from lake.stores.paths import check_table_name
from lake.tables.own_tables import OWN_TABLES
from lake.tables.row_conversion import decode_dictionaries
from stream_jobs.source_marks import are_marks

from .append_buffer import AppendBuffer, Rows, SchemaCheck
from .arrow_columns import PROVENANCE, StreamColumns, check_stream_columns
from .keyed_state import Codec, StatefulStep
from .outages import OutageWait
from .step_results import collect_tables
from .step_watchdog import call_with_watchdog
from .tracebacks import format_step_traceback

DEFAULT_JOB = "readings"
"""The name of the built-in job."""
READINGS: StreamColumns = streams.READINGS_COLUMNS
KNOWN_STREAMS: Mapping[str, StreamColumns] = {
    streams.READINGS: READINGS,
    streams.READINGS_TEXT: streams.READINGS_TEXT_COLUMNS,
    streams.DEAD_LETTERS: streams.DEAD_LETTER_COLUMNS,
    streams.CLOCK_CORRECTIONS: streams.CLOCK_CORRECTION_COLUMNS,
}
"""The streams that every deployment has, with their columns."""
RESERVED_STREAM_NAME = "skipped"
"""The worker writes gap records to a table of this name, so no stream may use it."""

_RESERVED_NAMES = OWN_TABLES | {WIDE}
"""The names that neither a user's job nor a stream can give to a table."""
_PASSTHROUGH_STEP = "land"
"""The name of the default job's step for a stream that none of its other steps reads."""

STEPS_MAX = 100
QUERIES_MAX = 100
PROCESSES_MAX = 16
REASON_CHARACTERS_MAX = 4000

StepFunction = Callable[..., Any]


@dataclass(frozen=True, slots=True)
class Step:
    """A stateless step: a function, the stream that it reads and the tables that it appends to."""

    name: str
    stream: str
    tables: tuple[str, ...]
    function: StepFunction
    wait: OutageWait | None = None
    ignored_tables: frozenset[str] = frozenset()
    """Results for these tables are dropped, because they have them already."""

    def run(self, rows: Rows) -> dict[str, Rows]:
        """Call the function and return its rows by table. Raise RejectError if it returns anything undeclared."""
        attempt = partial(call_with_watchdog, self._call, rows)
        tables: dict[str, Rows] = attempt() if self.wait is None else self.wait.call(attempt)
        return {table: results for table, results in tables.items() if table not in self.ignored_tables}

    def _call(self, rows: Rows) -> dict[str, Rows]:
        result = self.function(rows)
        return {} if result is None else collect_tables(result, self.tables, rows)


class JobQuery(NamedTuple):
    """The arguments of one call of `Job.sql()`, and the line of that call in the job file."""

    text: str
    line: int
    final_s: float | None = None
    stored: bool = False

    @property
    def is_materialized(self) -> bool:
        """Whether the results are stored in the lake instead of being computed on every read."""
        return self.stored or self.final_s is not None


class Job:
    """A stream processing job: Python steps and SQL views that derive tables from streams.

    A job file defines one `Job` at module level. List it in your `edgewater.toml`, and test it with
    `edgewater.testing.JobKit`.

    Args:
        name: Identifies the job's offsets and state in the lake. Under a new name, the job starts again from the
            first record of the message log.
        streams: Optional schemas, as `{stream: {column: type}}`. The types are `timestamp`, `float64`, `int64`,
            `bool`, `string`, `dictionary`, `bytes`, `float32_array` and `float64_array`. Batches of a declared stream
            are validated before a step sees them. An undeclared stream arrives with the columns that were sent, and a
            step runs once for each set of columns.
        processes: How many processes `edgewater up` starts for the job's steps, so that they use several cores. The
            work is divided by device, or by a key that has no device. Each process loads the job file.

    Raises:
        RejectError: An argument is invalid, or `streams` declares a built-in stream such as `readings`.

    Example:
        >>> import pyarrow.compute as pc
        >>> from edgewater import Job
        >>> from edgewater.testing import JobKit
        >>> job = Job("alerts")
        >>> @job.step(stream="readings", table="too_hot")
        ... def too_hot(rows):
        ...     return rows.filter(pc.greater(rows["value"], 90.0)).select(["device", "value"])
        >>> kit = JobKit(job)
        >>> kit.feed("readings", [{"name": "temp", "value": 20.0}, {"name": "temp", "value": 95.5}])
        >>> kit.tables["too_hot"].to_pylist()
        [{'device': 'device-1', 'value': 95.5}]
    """

    def __init__(self, name: str, streams: Mapping[str, StreamColumns] | None = None, *, processes: int = 1) -> None:
        self.name = check_stream(name)
        if type(processes) is not int or not 1 <= processes <= PROCESSES_MAX:
            raise RejectError(f"job {name} has processes={processes!r}; give an integer from 1 to {PROCESSES_MAX}")
        self.processes = processes

        for stream in {*KNOWN_STREAMS} & {*(streams or {})}:
            raise RejectError(
                f"stream {stream} has the columns {', '.join(KNOWN_STREAMS[stream])} everywhere; do not declare it"
            )
        self.streams: dict[str, StreamColumns] = {**KNOWN_STREAMS, **(streams or {})}
        self.timezone = "UTC"  # The zone of new tables and views. Loading the job sets it to the project's.
        self.version = ""  # A digest of its code and data files, if the loader was asked for one.
        self.steps: list[Step] = []
        self.queries: dict[str, JobQuery] = {}
        self.stateful_steps: list[StatefulStep] = []
        """The steps with `key=` or `stored=True`. They read their rows from the lake, not from the message log."""
        self._steps_by_stream: dict[str, list[Step]] = {}
        for stream, columns in self.streams.items():
            check_stream_columns(check_stream(stream), columns)

    @property
    def is_default(self) -> bool:
        """Whether this is the built-in job, which stores every stream and dead-letters undecodable records."""
        return self.name == DEFAULT_JOB

    def step[F: StepFunction](
        self,
        *,
        stream: str,
        table: str = "",
        tables: Sequence[str] = (),
        key: str | Sequence[str] = (),
        state: Any = None,
        forget: str | timedelta | None = None,
        idle: str | timedelta | None = None,
        on_idle: StepFunction | None = None,
        codec: Codec | None = None,
        wait: str | timedelta | None = None,
        stored: bool = False,
    ) -> Callable[[F], F]:
        """Return a decorator that registers a function as a step. The function is unchanged and names the step.

        A stateless step, `def step(rows)`, gets one micro-batch as a pyarrow Table. The table has the stream's columns,
        followed by device, epoch, seq, row, function, function_version, received_at, trace and unset_clock. The
        boundaries of micro-batches vary and differ after a crash, so the results must not depend on them: return rows,
        or partial aggregates that are merged when read.

        With `stored=True`, such a step reads the lake instead of the message log. Its table then covers all history,
        follows late, corrected and erased rows, and can be rerun. Each result must keep the time and the `device` of
        its row, and depend on no other row.

        With `key`, the step is stateful: `def step(row, state)` gets one row at a time as a dict, in time order, and
        the mutable state of that row's key. When a row arrives late, the later results of its key are recomputed.

        A step of any kind returns or yields the rows to append: a pyarrow, pandas or Polars table, a dict or
        dataclass for one row, a list of those, or None. With several tables, it returns a dict of rows by table name.

        If a step raises an exception, the batch (for a stateful or stored step, the row) becomes a dead letter.

        Args:
            stream: The stream to read. With `key` or `stored`, it can also be a table or a view that has a time column.
            table: The table to append to.
            tables: Several tables to append to, instead of `table`.
            key: The column or columns by which state is kept.
            state: The fields of a key's state, with their initial values. Requires `key`. A field holds JSON values,
                times with a zone, sets, Counters, deques and numpy values.
            forget: The state's time to live, such as "90 days". A key's state is reset after this long without a row.
            idle: How long after a key's last row `on_idle` is called, such as "5 min". This is event time.
            on_idle: A function like the step's own, whose row has only `ts` and the key. It is called once the
                watermark or the key's next row has passed that time. A late row takes its results back.
            codec: Two functions, `(dump, load)`, that convert a state to at most 4 MiB of bytes and back. `state` can
                then be or contain any object. It is converted only for checkpoints.
            wait: How long to repeat a call that fails because a service is down, such as "1 hour". That covers
                connection errors, timeouts and the HTTP statuses 429, 502, 503 and 504. Only a running job waits.
            stored: Make the table of a step without `key` a derived table. The function must have no side effects.

        Raises:
            RejectError: A name or duration is invalid, no table is given, a table or step name is taken, `state` is
                given without `key` or `stored` with it, the function has the wrong signature, or the job has too many
                steps.

        Example:
            >>> from edgewater.testing import JobKit
            >>> job = Job("records")
            >>> @job.step(stream="readings", table="peaks", key=("device", "name"), state={"highest": None})
            ... def peaks(row, state):
            ...     if state["highest"] is None or row["value"] > state["highest"]:
            ...         state["highest"] = row["value"]
            ...         return {"value": row["value"]}
            >>> kit = JobKit(job)
            >>> kit.feed("readings", [{"name": "temp", "value": value} for value in (20.0, 18.0, 25.0)])
            >>> kit.tables["peaks"]["value"].to_pylist()
            [20.0, 25.0]
        """
        targets = (table,) if table else tuple(tables)
        if check_stream(stream) == RESERVED_STREAM_NAME:
            raise RejectError(
                f"no stream may be named {RESERVED_STREAM_NAME}, which is a built-in table; choose another name"
            )
        if not targets:
            raise RejectError(f"a step of job {self.name} needs table=... or tables=(...)")
        for target in targets:
            check_table_name(target)
            if target in _RESERVED_NAMES and not self.is_default:
                raise RejectError(
                    f"table {target} is written by Edgewater's own job; give the rows of job {self.name} a table of "
                    f"another name, as {self.name.lower()}_{target}"
                )
            if target == stream.lower() and not self.is_default:
                raise RejectError(
                    f"table {target} has every row of stream {stream} already, Edgewater's own job writes it there; "
                    f"give the rows of job {self.name} a table of another name, as {self.name.lower()}_{target}"
                )

        keys = (key,) if isinstance(key, str) else tuple(key)
        if stored and (keys or any(option is not None for option in (state, forget, idle, on_idle, codec))):
            raise RejectError(
                f"job {self.name}: stored=True is for a step that gets batches and has no key or state; remove it, "
                "because the table of a step with key= covers all history anyway"
            )
        _check_state_options(self.name, keys, state, idle, on_idle, codec)
        if (
            keys
            and stream in self.streams
            and (unknown_columns := {*keys} - {*self.streams[stream], *PROVENANCE, "ts"})
        ):
            raise RejectError(
                f"job {self.name}: stream {stream} has no column {quote_value(min(unknown_columns))} for a key"
            )

        def register(function: F) -> F:
            name = getattr(function, "__name__", "step")
            _check_signature(name, function, 2 if keys else 1)
            if name in [*(step.name for step in self.steps), *(step.name for step in self.stateful_steps)]:
                raise RejectError(f"job {self.name} has two steps {name}; rename one")
            if len(self.steps) == STEPS_MAX:
                raise RejectError(f"job {self.name} has more than {STEPS_MAX} steps; make it several jobs")
            outage_wait = None if wait is None else OutageWait(name, parse_duration_seconds(wait, f"step {name}: wait"))
            if keys:
                forget_s = None if forget is None else parse_duration_seconds(forget, f"step {name}: forget")
                idle_s = None if idle is None else parse_duration_seconds(idle, f"step {name}: idle")
                idle_us = None if idle_s is None else max(1, round(idle_s * 1e6))
                initial = dict(state or {}) if state is None or isinstance(state, Mapping) else state
                self.stateful_steps.append(
                    StatefulStep(
                        name, stream, targets, function, keys, initial, forget_s, idle_us, on_idle, codec, outage_wait
                    )
                )
            elif stored:
                self.stateful_steps.append(
                    StatefulStep(name, stream, targets, function, ("device",), {}, wait=outage_wait, is_batch=True)
                )
            else:
                self._add_step(Step(name, stream, targets, function, outage_wait))
            return function

        return register

    def _add_step(self, step: Step) -> None:
        self.steps.append(step)
        self._steps_by_stream.setdefault(step.stream, []).append(step)

    def sql(self, table: str, query: str | Path, *, final: str | timedelta | None = None, stored: bool = False) -> None:
        """Define a table as the result of a SQL query over all rows that have arrived.

        By default the table is a view, which is evaluated on every read. `stored` and `final` make it a materialized
        view over time windows.

        Args:
            table: The name of the table.
            query: One SELECT in DuckDB's SQL, or the Path of a file that contains one. It can read streams, tables of
                the lake, and the tables that this job defines above it.
            final: A grace period, such as "10 min". Each result is written once, when the watermark is this far past
                the end of its window, and never changes. Rows that arrive later are in `<table>_late`.
            stored: Write the results about once a minute, and correct them when late rows arrive.

        Raises:
            RejectError: The table's name is invalid or taken, `final` is not a duration, both `final` and `stored` are
                given, or the job has too many queries. The SQL itself is checked when the job file is loaded.

        Example:
            >>> from edgewater.testing import JobKit
            >>> job = Job("averages")
            >>> job.sql("means", "SELECT name, avg(value) AS mean FROM readings GROUP BY name")
            >>> kit = JobKit(job)
            >>> kit.feed("readings", [{"name": "temp", "value": 20.0}, {"name": "temp", "value": 22.0}])
            >>> kit.tables["means"].to_pylist()
            [{'name': 'temp', 'mean': 21.0}]
        """
        name = check_table_name(table)
        if stored and final is not None:
            raise RejectError(f"table {name} has final=, which never changes, and stored=, which does; choose one")
        if name in _RESERVED_NAMES:
            raise RejectError(f"table {name} is Edgewater's own; give the query's table another name")
        if name in self.tables:
            raise RejectError(f"job {self.name} has two tables {name}; rename one")
        if len(self.queries) == QUERIES_MAX:
            raise RejectError(f"job {self.name} has more than {QUERIES_MAX} queries; make it several jobs")
        frame = inspect.currentframe()
        line = frame.f_back.f_lineno if frame is not None and frame.f_back is not None else 0
        text = decode_edited_file(query, query.read_bytes()) if isinstance(query, Path) else query
        final_s = None if final is None else parse_duration_seconds(final, f"table {name}: final")
        self.queries[name] = JobQuery(text.strip().rstrip(";"), line, final_s, stored)

    @property
    def reads_from_lake(self) -> bool:
        """Whether the job has stateful steps or materialized views, which get their rows from the lake."""
        return bool(self.stateful_steps) or any(query.is_materialized for query in self.queries.values())

    def reads_stream(self, stream: str) -> bool:
        """Return True if this job consumes `stream` from the message log."""
        return stream in self._steps_by_stream or self.is_default

    def get_steps(self, stream: str) -> Sequence[Step]:
        """Return the stateless steps that read `stream`. The default job falls back to a passthrough step."""
        return self._steps_by_stream.get(stream) or ((_build_passthrough_step(stream),) if self.is_default else ())

    def isolate_step(self, name: str) -> Job | None:
        """Return a job that runs only the step called `name`, or None if there is no such step."""
        match = next((step for step in self.steps if step.name == name), None)
        if match is None:
            return self if self.is_default and name == _PASSTHROUGH_STEP else None
        return self._copy_with_steps([match])

    def select_outputs(self, outputs: Collection[tuple[str, str]]) -> Job:
        """Return a job that writes only `outputs`, which are pairs of a stateless step's name and one of its tables."""
        steps = []
        for step in self.steps:
            ignored_tables = frozenset(table for table in step.tables if (step.name, table) not in outputs)
            if not ignored_tables.issuperset(step.tables):
                steps.append(replace(step, ignored_tables=ignored_tables))
        return self._copy_with_steps(steps)

    def _copy_with_steps(self, steps: Sequence[Step]) -> Job:
        job = Job(self.name, {stream: self.streams[stream] for stream in self.streams if stream not in KNOWN_STREAMS})
        for step in steps:
            job._add_step(step)
        return job

    @property
    def tables(self) -> list[str]:
        """The names of the job's tables, without duplicates: first those of its steps, then those of its queries."""
        written = [
            *(step.tables for step in self.steps),
            *(step.tables for step in self.stateful_steps),
            tuple(self.queries),
        ]
        return list(dict.fromkeys(chain.from_iterable(written)))


def _check_state_options(
    job: str, keys: Sequence[str], state: Any, idle: object, on_idle: StepFunction | None, codec: object
) -> None:
    for option, value in {"state": state, "idle": idle, "on_idle": on_idle, "codec": codec}.items():
        if value is not None and not keys:
            raise RejectError(f'job {job}: {option}= without key=; name the column to keep state by: key="device"')
    if (idle is None) != (on_idle is None) or not (on_idle is None or callable(on_idle)):
        raise RejectError(f'job {job}: idle= and on_idle= go together, as in idle="5 min", on_idle=close_session')
    if on_idle is not None:
        _check_signature(getattr(on_idle, "__name__", "on_idle"), on_idle, 2)
    if codec is not None and not (isinstance(codec, Sequence) and len(codec) == 2 and all(map(callable, codec))):
        raise RejectError(f"job {job}: codec= takes two functions, as in codec=(dump, load)")
    if codec is None and not (state is None or isinstance(state, Mapping)):
        raise RejectError(f"job {job}: state= is a {type(state).__name__}; give a dict of fields, or add codec=")


def _check_signature(name: str, function: Callable[..., Any], arguments: int) -> None:
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise RejectError(f"step {name} is not a plain function; write `def {name}(rows):` and return a table")
    try:
        # Type hints may name what only a type checker imports, so they are not evaluated.
        signature = inspect.signature(function, annotation_format=Format.STRING)
    except TypeError, ValueError:
        return  # Some builtins have no signature.
    try:
        signature.bind(*[None] * arguments)
    except TypeError:
        if arguments == 2:
            raise RejectError(
                f"step {name} has key=, so it gets one row and the state of its key: `def {name}(row, state):`"
            ) from None
        parameters = signature.format(quote_annotation_strings=False)
        raise RejectError(
            f"step {name} takes {parameters}; a step takes one argument, the rows: `def {name}(rows):`"
        ) from None


def _build_passthrough_step(stream: str) -> Step:
    """Return a step that writes the rows of `stream` unchanged to the table of the same name in lower case."""
    table = stream.lower()

    def pass_through(rows: Rows) -> Rows:
        if table in _RESERVED_NAMES and not are_marks(stream, rows):
            raise RejectError(f"stream {stream} would go to table {table}, which is Edgewater's own; rename the stream")
        return rows

    return Step(_PASSTHROUGH_STEP, stream, (table,), pass_through)


@dataclass(frozen=True, slots=True)
class StepFailure:
    """The failure of a step for one batch.

    `batch` is the batch's index in the input. `reason` is the full message, which ends with the exception. `text` is
    the exception on one line, with its location in the step's file.
    """

    step: str
    batch: int
    reason: str
    text: str = ""


@dataclass(slots=True)
class StepsOutput:
    """The outcome of `run_steps()`: the appended chunks by table, the failures, and the CPU seconds of each step."""

    appends: dict[str, list[Rows]] = field(default_factory=dict)
    failures: list[StepFailure] = field(default_factory=list)
    seconds: dict[str, float] = field(default_factory=dict)


class _MicroBatch(NamedTuple):
    """The input rows and the buffer for results. `starts` has each batch's first row, then the total row count."""

    rows: Rows
    starts: list[int]
    into: AppendBuffer


def run_steps(
    job: Job,
    stream: str,
    rows: Rows,
    batch_rows: Sequence[int],
    check: SchemaCheck | None = None,
    *,
    into: AppendBuffer | None = None,
) -> StepsOutput:
    """Run every stateless step of `stream` on `rows`, which consist of batches with the sizes in `batch_rows`.

    `check` conforms results to their table or rejects them. If `into` is given, results are added to that buffer, and
    the output's `appends` include what it already contained.
    """
    if not job.is_default:
        # pandas and Polars would make categoricals, whose behavior depends on the values in the batch.
        rows = decode_dictionaries(rows)
    starts = [0]
    for count in batch_rows:
        starts.append(starts[-1] + count)
    into = AppendBuffer(check) if into is None else into
    batches = _MicroBatch(rows, starts, into)
    output = StepsOutput(into.tables)
    for step in job.get_steps(stream):
        started = time.thread_time()
        _run_with_bisection(step, batches, 0, len(batch_rows), output)
        output.seconds[step.name] = time.thread_time() - started
    return output


def _run_with_bisection(step: Step, batches: _MicroBatch, first: int, after: int, output: StepsOutput) -> None:
    """Run `step` on the batches in `range(first, after)`. If it fails, run it on each half separately."""
    failure: BaseException
    try:
        results = step.run(batches.rows.slice(batches.starts[first], batches.starts[after] - batches.starts[first]))
    except (Exception, SystemExit) as error:  # noqa: BLE001 - a user's function may raise anything: a dead letter
        failure = error
    else:
        try:
            batches.into.add(results)
        except (RejectError, pa.ArrowException) as error:
            failure = error
        else:
            return
    if after - first == 1 or (step.wait is not None and step.wait.is_hopeless):
        reason = _format_failure_reason(step, failure)
        lines = reason.rstrip().split("\n")
        text = lines[0] if isinstance(failure, EdgewaterError) else lines[-1]
        text += _format_error_location(step, failure)
        output.failures += [StepFailure(step.name, batch, reason, text) for batch in range(first, after)]
        return
    middle = (first + after) // 2
    _run_with_bisection(step, batches, first, middle, output)
    _run_with_bisection(step, batches, middle, after, output)


def _format_failure_reason(step: Step, error: BaseException) -> str:
    trace = format_step_traceback(error)
    if isinstance(error, EdgewaterError):
        return f"{format_step_prefix(step.name)}{error}\n{trace}".rstrip()[:REASON_CHARACTERS_MAX]
    return format_traceback_prefix(step.name) + trace


def _format_error_location(step: Step, error: BaseException) -> str:
    """Return ` (file:line)` for the innermost frame in the step's file, or "" if the step has no file."""
    code = getattr(step.function, "__code__", None)
    if code is None or step.name == _PASSTHROUGH_STEP:
        return ""
    lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == code.co_filename]
    return f" ({code.co_filename}:{lines[-1] if lines else code.co_firstlineno})"
