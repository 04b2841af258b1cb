"""Jobs: named functions from Arrow tables to Arrow tables.

    job = Job("alerts")

    @job.step(stream="readings", table="alerts")
    def alerts(rows: pa.Table) -> pa.Table:
        return rows.filter(pc.greater(rows["value"], 90.0))

    @job.step(stream="doors", tables=("openings", "alarms"))
    def doors(rows: pa.Table) -> dict[str, pa.Table]:
        ...

    job.sql("means", "SELECT device, time_bucket(INTERVAL '15 min', ts) AS start, avg(value) AS mean "
                     "FROM readings GROUP BY ALL")

A step gets the rows of one micro-batch: the stream's columns and then device, epoch, seq, row, function,
function_version, received_at, trace, unset_clock (see `arrow_columns`). It returns the rows to append to its table, or
a mapping table name -> rows when it declares several; None appends nothing. How rows are cut into micro-batches is not
fixed and differs after a crash, so a step's results must be such that the cut does not matter: rows, or partial results
that are merged when read. A step is tested by calling it with a table, or with `testing.JobKit`.

A table of `sql` has no step: whoever reads it asks its query anew (see `lake/query/saved_queries.py`).

A stream need not be declared: its columns then come as they were sent, and a step runs once for each set of columns.
Those that are declared with Job(name, streams={...}) are checked before a step sees them. The job `readings` is
Edgewater's own (`default_job.py`): every stream that none of its steps reads is written to a table of the stream's
name.

**Delivery**: A step that raises, or returns what it did not declare, costs only the batches it fails for: they are
found by halving and reported with the traceback; the other steps and batches go on. **Bounds**: STEPS_MAX steps and
QUERIES_MAX queries a job; a reason has at most REASON_CHARACTERS_MAX characters (the end of the traceback).
"""

from __future__ import annotations

import inspect
import re
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from itertools import chain
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, TypeVar

import pyarrow as pa

from edgewater.errors import EdgewaterError, RejectError, quoted
from edgewater.protocol import streams
from edgewater.protocol.names import check_stream
from edgewater.text.editor_encodings import decoded
from lake.snapshot import WIDE
from lake.stores.paths import check_table_name
from lake.tables.schema import JOB_MEMORY, JOB_TABLES, KNOWN_TABLES

from .append_buffer import Appends, Check, Rows
from .arrow_columns import PROVENANCE, StreamColumns, check_stream_columns
from .keyed_state import KeyedStep, seconds_of
from .step_watchdog import watched

__all__ = [
    "DEFAULT_JOB",
    "KNOWN_STREAMS",
    "READINGS",
    "Failure",
    "Job",
    "Output",
    "Query",
    "Step",
    "failed_step",
    "run_steps",
]

DEFAULT_JOB = "readings"
"""The name of Edgewater's own job."""
READINGS: StreamColumns = streams.READINGS_COLUMNS
KNOWN_STREAMS: Mapping[str, StreamColumns] = {
    streams.READINGS: READINGS,
    streams.READINGS_TEXT: streams.READINGS_TEXT_COLUMNS,
    streams.DEAD_LETTERS: streams.DEAD_LETTER_COLUMNS,
    streams.CLOCK_CORRECTIONS: streams.CLOCK_CORRECTION_COLUMNS,
}
"""The streams that every deployment has, with their columns."""
NO_STREAM = "skipped"
"""The worker's own table; no stream may have its name."""

_OWN = (JOB_TABLES, JOB_MEMORY, WIDE)
"""Tables that are Edgewater's own, and that no stream of its own goes to."""
_AS_IT_IS = "land"
"""The name of the default job's step for a stream that no other reads."""

STEPS_MAX = 100
QUERIES_MAX = 100
REASON_CHARACTERS_MAX = 4000
_FAILED = re.compile(r"step (\S+)(?:: | raised\n)")

StepFunction = Callable[..., Any]
F = TypeVar("F", bound=StepFunction)


@dataclass(frozen=True, slots=True)
class Step:
    """One function, the stream it reads and the tables it appends to."""

    name: str
    stream: str
    tables: tuple[str, ...]
    function: StepFunction

    def run(self, rows: Rows) -> dict[str, Rows]:
        """The rows to append, by table. RejectError when the function returns anything but what it declared."""
        result = watched(self.function, rows)
        if result is None:
            return {}
        if isinstance(result, pa.Table) and len(self.tables) == 1:
            return {self.tables[0]: result}
        if not isinstance(result, Mapping):
            wanted = "a pyarrow.Table" if len(self.tables) == 1 else "a mapping table name -> pyarrow.Table"
            raise RejectError(f"it returned {type(result).__name__}; return {wanted} or None")
        for table, found in result.items():
            if table not in self.tables:
                raise RejectError(
                    f"it returned rows for table {quoted(table)}; it declares {', '.join(self.tables)}: return rows "
                    "for those, or declare the table too"
                )
            if not isinstance(found, pa.Table):
                raise RejectError(f"it returned {type(found).__name__} for {table}; return a pyarrow.Table")
        return dict(result)


class Query(NamedTuple):
    """The text of `Job.sql`, the line at which the file calls it, its `final` and `stored`."""

    text: str
    line: int
    final_s: float | None = None
    stored: bool = False

    @property
    def has_files(self) -> bool:
        """Whether its results are written, and not computed by who reads them."""
        return self.stored or self.final_s is not None


class Job:
    """A name (the identity of its offsets and state in the lake), the streams it declares, and its steps in order."""

    def __init__(self, name: str, streams: Mapping[str, StreamColumns] | None = None) -> None:
        """`streams` are those besides KNOWN_STREAMS whose columns shall be checked: name -> columns -> type of the
        contract."""
        self.name = check_stream(name)
        for stream in {*KNOWN_STREAMS} & {*(streams or {})}:
            raise RejectError(
                f"stream {stream} has the columns {', '.join(KNOWN_STREAMS[stream])} everywhere; do not declare it"
            )
        self.streams: dict[str, StreamColumns] = {**KNOWN_STREAMS, **(streams or {})}
        self.steps: list[Step] = []
        self.queries: dict[str, Query] = {}
        self.keyed: list[KeyedStep] = []
        """Steps with a memory, which read the lake and not the log."""
        self._by_stream: dict[str, list[Step]] = {}
        for stream, columns in self.streams.items():
            check_stream_columns(check_stream(stream), columns)

    @property
    def is_default(self) -> bool:
        """Whether this is Edgewater's own job, which writes what no step reads and keeps what nobody can decode."""
        return self.name == DEFAULT_JOB

    def step(
        self,
        *,
        stream: str,
        table: str = "",
        tables: Sequence[str] = (),
        key: str | Sequence[str] = (),
        state: Mapping[str, Any] | None = None,
        forget: str | timedelta | None = None,
    ) -> Callable[[F], F]:
        """Register the decorated function, which stays callable as it is; its name is the step's.

        With `key`, the names of columns, it gets one row at a time and the dict `state` that is remembered of the row's
        key (see `keyed.py`); after `forget`, like "90 days", without a row that begins anew."""
        targets = (table,) if table else tuple(tables)
        if check_stream(stream) == NO_STREAM:
            raise RejectError(f"no stream may be named {NO_STREAM}, which is a table of Edgewater's own; name another")
        if not targets:
            raise RejectError(f"a step of job {self.name} needs table=... or tables=(...)")
        for target in targets:
            check_table_name(target)
            if (target in KNOWN_TABLES or target in _OWN) and not self.is_default:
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
        if state is not None and not keys:
            raise RejectError(f'job {self.name}: state= without key=; name whose state it is: key="device"')
        if keys and stream in self.streams and (wrong := {*keys} - {*self.streams[stream], *PROVENANCE, "ts"}):
            raise RejectError(f"job {self.name}: stream {stream} has no column {quoted(min(wrong))} for a key")

        def register(function: F) -> F:
            name = getattr(function, "__name__", "step")
            _check_signature(name, function, 2 if keys else 1)
            if name in [*(step.name for step in self.steps), *(step.name for step in self.keyed)]:
                raise RejectError(f"job {self.name} has two steps {name}; rename one")
            if len(self.steps) == STEPS_MAX:
                raise RejectError(f"job {self.name} has more than {STEPS_MAX} steps; make it several jobs")
            if keys:
                forget_s = None if forget is None else seconds_of(forget)
                self.keyed.append(KeyedStep(name, stream, targets, function, keys, dict(state or {}), forget_s))
                return function
            step = Step(name, stream, targets, function)
            self.steps.append(step)
            self._by_stream.setdefault(stream, []).append(step)
            return function

        return register

    def sql(self, table: str, query: str | Path, *, final: str | timedelta | None = None, stored: bool = False) -> None:
        """Have a table that holds what `query`, one SELECT or a file with one, gives for all rows that have arrived. It
        may read streams, tables of the lake, and tables of this job that are written above it.

        With `final`, like "10 min", each result is written once, so long after the end of its window, and never
        changes; rows that come later are in `<table>_late` (see `final_queries.py`). With `stored`, results are written
        about once a minute, and late rows correct them."""
        name = check_table_name(table)
        if stored and final is not None:
            raise RejectError(f"table {name} has final=, which never changes, and stored=, which does; choose one")
        if name in KNOWN_TABLES or name in _OWN:
            raise RejectError(f"table {name} is Edgewater's own; give the query's table another name")
        if name in self.tables:
            raise RejectError(f"job {self.name} has two tables {name}; rename one")
        if len(self.queries) == QUERIES_MAX:
            raise RejectError(f"job {self.name} has more than {QUERIES_MAX} queries; make it several jobs")
        frame = inspect.currentframe()
        line = frame.f_back.f_lineno if frame is not None and frame.f_back is not None else 0
        text = decoded(query, query.read_bytes()) if isinstance(query, Path) else query
        self.queries[name] = Query(text.strip().rstrip(";"), line, None if final is None else seconds_of(final), stored)

    @property
    def follows_the_lake(self) -> bool:
        """Whether it has steps with a memory, or queries whose results are written."""
        return bool(self.keyed) or any(query.has_files for query in self.queries.values())

    def reads(self, stream: str) -> bool:
        """Whether the rows of `stream` go anywhere in this job."""
        return stream in self._by_stream or self.is_default

    def steps_of(self, stream: str) -> Sequence[Step]:
        """The steps that read `stream`; in the default job one that writes it as it is, where there is no other."""
        return self._by_stream.get(stream) or ((_unchanged(stream),) if self.is_default else ())

    def only(self, name: str) -> Job | None:
        """This job with its step `name` alone; None when it has none of that name."""
        found = next((step for step in self.steps if step.name == name), None)
        if found is None:
            return self if self.is_default and name == _AS_IT_IS else None
        job = Job(self.name, {stream: self.streams[stream] for stream in self.streams if stream not in KNOWN_STREAMS})
        job.step(stream=found.stream, tables=found.tables)(found.function)
        return job

    @property
    def tables(self) -> list[str]:
        """The tables that the job has, each once: those that its steps append to, then those that are queries."""
        written = [*(step.tables for step in self.steps), *(step.tables for step in self.keyed), tuple(self.queries)]
        return list(dict.fromkeys(chain.from_iterable(written)))


def _check_signature(name: str, function: Callable[..., Any], arguments: int) -> None:
    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise RejectError(f"step {name} is no plain function; write `def {name}(rows):` and return a table")
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):
        return  # a builtin that does not say
    try:
        signature.bind(*[None] * arguments)
    except TypeError:
        if arguments == 2:
            raise RejectError(
                f"step {name} has key=, so it gets one row and the state of its key: `def {name}(row, state):`"
            ) from None
        raise RejectError(
            f"step {name} takes {signature}; a step takes one argument, the rows: `def {name}(rows):`"
        ) from None


def _unchanged(stream: str) -> Step:
    """The step for a stream that nothing declares: its rows, as they are, in the table of its name in lower case."""
    table = stream.lower()

    def unchanged(rows: Rows) -> Rows:
        if table in KNOWN_TABLES:
            raise RejectError(
                f"stream {stream} would go to table {table}, which is written by Edgewater's own job; rename the stream"
            )
        return rows

    return Step(_AS_IT_IS, stream, (table,), unchanged)


@dataclass(frozen=True, slots=True)
class Failure:
    """A step failed for one batch, the `batch`-th of those given; `reason` ends with the exception, `text` is that in
    one line, with its place in the step's file."""

    step: str
    batch: int
    reason: str
    text: str = ""


@dataclass(slots=True)
class Output:
    """What the steps of a stream appended (table name -> tables), what failed, and the seconds each step took."""

    appends: dict[str, list[Rows]] = field(default_factory=dict)
    failures: list[Failure] = field(default_factory=list)
    seconds: dict[str, float] = field(default_factory=dict)


class _Batches(NamedTuple):
    """Rows, the row at which each batch begins (and after the last), and where results go."""

    rows: Rows
    starts: list[int]
    into: Appends


def run_steps(
    job: Job,
    stream: str,
    rows: Rows,
    batch_rows: Sequence[int],
    check: Check | None = None,
    *,
    into: Appends | None = None,
) -> Output:
    """Run every step of `stream` on `rows`, which are batches of `batch_rows` rows each, in that order.

    `check` says whether a table takes rows, and gives them back as it takes them. `into` is what the same transaction
    appended before; the output's `appends` are then all of it.
    """
    starts = [0]
    for count in batch_rows:
        starts.append(starts[-1] + count)
    into = Appends(check) if into is None else into
    batches = _Batches(rows, starts, into)
    output = Output(into.tables)
    for step in job.steps_of(stream):
        started = time.thread_time()
        _run(step, batches, 0, len(batch_rows), output)
        output.seconds[step.name] = time.thread_time() - started
    return output


def _run(step: Step, batches: _Batches, first: int, after: int, output: Output) -> None:
    """Run on batches `first` to `after`, and on each half alone when that fails."""
    failure: BaseException
    try:
        found = step.run(batches.rows.slice(batches.starts[first], batches.starts[after] - batches.starts[first]))
    except (Exception, SystemExit) as error:  # noqa: BLE001 - a user's function may raise anything: a dead letter
        failure = error
    else:
        try:
            batches.into.add(found)
        except (RejectError, pa.ArrowException) as error:
            failure = error
        else:
            return
    if after - first == 1:
        reason = _reason(step, failure)
        last_line = reason.rstrip().rpartition("\n")[2]
        output.failures.append(Failure(step.name, first, reason, last_line + _place(step, failure)))
        return
    middle = (first + after) // 2
    _run(step, batches, first, middle, output)
    _run(step, batches, middle, after, output)


def failed_step(reason: str) -> str:
    """The name of the step for which a failure has this `reason`; "" when it is no step's."""
    found = _FAILED.match(reason)
    return found[1] if found else ""


def _reason(step: Step, error: BaseException) -> str:
    if isinstance(error, EdgewaterError):
        return f"step {step.name}: {error}"[:REASON_CHARACTERS_MAX]
    lines = traceback.format_exception(type(error), error, _of_the_step(error.__traceback__))
    return f"step {step.name} raised\n{''.join(lines)[-(REASON_CHARACTERS_MAX - 100) :]}"


def _place(step: Step, error: BaseException) -> str:
    """` (file:line)`, the last one in the file of the step; nothing for a step without a file."""
    code = getattr(step.function, "__code__", None)
    if code is None or step.name == _AS_IT_IS:
        return ""
    lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == code.co_filename]
    return f" ({code.co_filename}:{lines[-1] if lines else code.co_firstlineno})"


def _of_the_step(trace: TracebackType | None) -> TracebackType | None:
    """Without this module's own calls: what the author of the step needs begins behind them."""
    inner = trace
    while inner is not None and inner.tb_frame.f_code.co_filename == __file__:
        inner = inner.tb_next
    return inner or trace
