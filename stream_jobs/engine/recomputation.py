"""Compute the tables of jobs from scratch, with the real engines and a temporary lake. `JobKit` is built on this."""

import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta

import msgspec
import pyarrow as pa

from edgewater.errors import RejectError, StopError
from edgewater.protocol.fixed_phrases import parse_failed_step, parse_rejecting_table
from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.clock import ManualClock
from lake.commits import Commits, open_commits
from lake.derived.planner import list_views
from lake.derived.sources import describe_source
from lake.refresh.placeholders import create_placeholders
from lake.refresh.stored_tables import INTERVAL_S
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.sql_quoting import quote_identifier
from stream_jobs.jobs.arrow_columns import StreamColumns
from stream_jobs.jobs.declared_streams import build_stream_schema, create_declared_inputs
from stream_jobs.jobs.error_log import ErrorLog
from stream_jobs.jobs.job import Job

from .registration import register_job
from .sql_engine import SqlEngine
from .steps.failures import CONVERSION_ERRORS
from .steps.local_runner import LocalRunner
from .steps.step_engine import StepEngine
from .stopped_tables import find_impossible_finals
from .table_status import describe_tables

_ALL_WINDOWS_CLOSED = timedelta(days=3650)
_TIME_COLUMNS = ("ts", "received_at", "row_ts")


@dataclass(slots=True)
class Recomputation:
    """The tables of queries and stateful steps, and the step, reason and row of each failure of a stateful step."""

    tables: dict[str, pa.Table] = field(default_factory=dict)
    failures: list[tuple[str, str, pa.Table]] = field(default_factory=list)


def check_jobs(jobs: Sequence[Job], mapped_streams: Mapping[str, StreamColumns] | None = None) -> None:
    """Raise StopError if an empty lake would refuse one of the jobs, or if one of their final tables cannot work."""
    with _create_lake(jobs, {}, mapped_streams or {}) as lake:
        for reason in find_impossible_finals(lake.snapshot()).values():
            raise StopError(reason)


def recompute_tables(
    jobs: Sequence[Job],
    inputs: Mapping[str, pa.Table],
    now: datetime,
    call_rows_max: int | None = None,
    error_log: ErrorLog | None = None,
    mapped_streams: Mapping[str, StreamColumns] | None = None,
) -> Recomputation:
    """Return what the jobs derive from the tables `inputs`. Tables that wait for a missing input are left out.

    `now` is the watermark of stateful steps. Final tables get all their windows. `call_rows_max` limits the rows that
    a stored step gets in one call. The `mapped_streams` are empty unless they are in `inputs`.

    Raises:
        StopError: A job is refused.
        RejectError: A query fails, or a step cannot run.
    """
    result = Recomputation()
    with _create_lake(jobs, inputs, mapped_streams or {}) as lake:
        clock = ManualClock(datetime_to_us(now))
        runners = [LocalRunner(job, call_rows_max=call_rows_max) for job in jobs if job.stateful_steps]
        engines = [StepEngine(lake, clock, runner, lambda _: now, error_log=error_log) for runner in runners]
        steps = [engine.step for engine in engines]
        # Windows close only after the tables that they read are complete.
        _run_until_idle(clock, [*steps, SqlEngine(lake, clock, self_check=False).step])
        if any(entry.kind == "final" for entry in lake.snapshot().catalog):
            closing = SqlEngine(lake, clock, lambda _: now + _ALL_WINDOWS_CLOSED, self_check=False)
            _run_until_idle(clock, [closing.step, *steps])

        for engine in engines:
            for failing in engine.fields()["failing"]:
                if not failing["batches"]:  # Otherwise there are dead letters.
                    raise RejectError(failing["last_error"])

        snapshot = lake.snapshot()
        for job in jobs:
            result.failures += _read_failures(snapshot, job)
        for table in describe_tables(snapshot):
            if table.status.problem:
                raise RejectError(f"table {table.entry.name}: {table.status.problem}")
            if table.entry.kind != "batch" and _is_readable(snapshot, table.entry.name):
                result.tables[table.entry.name] = _read_table(snapshot, table.entry.name)
    return result


@contextmanager
def _create_lake(
    jobs: Sequence[Job], tables: Mapping[str, pa.Table], mapped_streams: Mapping[str, StreamColumns]
) -> Iterator[Commits]:
    # Windows cannot delete a file that a cached query still has open.
    temporary = tempfile.TemporaryDirectory(prefix="edgewater-kit-", ignore_cleanup_errors=True)
    with temporary as folder, open_commits(folder, create=True) as lake:
        if tables:
            lake.write(tables)
        create_placeholders(lake, {name: build_stream_schema(columns) for name, columns in mapped_streams.items()})
        for job in jobs:
            register_job(lake, job, warns=False)  # The rows of its batch steps are the job's own.
            create_declared_inputs(lake, job)
        yield lake


def _run_until_idle(clock: ManualClock, steps: Sequence[Callable[[], bool]]) -> None:
    is_busy = True
    while is_busy:
        is_busy = False
        clock.advance(INTERVAL_S)
        for step in steps:
            while step():
                is_busy = True


def _read_failures(snapshot: InternalSnapshot, job: Job) -> Iterator[tuple[str, str, pa.Table]]:
    if not job.stateful_steps or "dead_letters" not in snapshot.tables:
        return
    steps = {table: step.name for step in job.stateful_steps for table in step.tables}
    letters = snapshot.query("SELECT reason, payload FROM dead_letters WHERE job = ?", [job.name]).arrow()
    for letter in letters.to_pylist():
        reason = letter["reason"]
        yield parse_failed_step(reason) or steps[parse_rejecting_table(reason)], reason, _decode_row(letter["payload"])


def _decode_row(payload: bytes) -> pa.Table:
    """Return the row in the JSON of a dead letter, or the JSON itself if Arrow cannot hold its values."""
    row = msgspec.json.decode(payload)
    if isinstance(row, dict):
        with suppress(ValueError, *CONVERSION_ERRORS):
            times = {name: datetime.fromisoformat(row[name]) for name in _TIME_COLUMNS if row.get(name)}
            return pa.Table.from_pylist([row | times])
    return pa.table({"payload": [payload]})


def _is_readable(snapshot: InternalSnapshot, name: str) -> bool:
    if (view := snapshot.saved_queries.get(name)) is not None:
        return all(_is_readable(snapshot, source) for source in view.reads)
    return name in list_views(snapshot) or not describe_source(snapshot, name).is_missing


def _read_table(snapshot: InternalSnapshot, name: str) -> pa.Table:
    try:
        return snapshot.query(f"FROM {quote_identifier(name)}").arrow()
    except RejectError as error:
        raise RejectError(f"table {name}: {error}") from None
