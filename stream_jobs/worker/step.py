"""Process one micro-batch without writing to the lake: turn records into the rows to append to each table.

The phases are timed separately: `fold` (deduplication), `decode` (bodies to columns), `arrow` (columns to tables) and
`steps` (the job's functions).

Guarantees: processing advances the deduplication states and does no I/O of its own. A batch with data that Arrow
rejects is isolated by bisection, and only that batch becomes a dead letter.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import DecodeError
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.streams import IMPORTED, REPLAYED
from edgewater.protocol.wire import Header, Kind, message_header
from edgewater.system import tracing
from stream_jobs.jobs.append_buffer import Appends, joined
from stream_jobs.jobs.arrow_columns import Batch, StreamColumns, arrow_table
from stream_jobs.jobs.job import Failure, Job, run_steps

from .dead_letter_rows import DEAD_LETTERS, SKIPPED, dead_letter_rows, skipped_rows
from .decoding import DeadLetter, Decoded, Deduplicated, Group, dead_letter, decode, deduplicate
from .multi_device_batches import by_device
from .record_buffer import Record

__all__ = ["Phases", "StepResult", "run_deduplicated", "run_step"]

_SAMPLE_ROWS = 1024
_FROM_FILES = pa.array([IMPORTED, REPLAYED])


class Phases:
    """Accumulates seconds per phase: the calling thread's CPU time, and elapsed time, which includes other threads."""

    def __init__(self) -> None:
        self.cpu_s: defaultdict[str, float] = defaultdict(float)
        self.elapsed_s: defaultdict[str, float] = defaultdict(float)

    @contextmanager
    def timed(self, phase: str) -> Iterator[None]:
        """Add the duration of the `with` block to `phase`."""
        cpu_s, elapsed_s = time.thread_time(), time.monotonic()
        try:
            yield
        finally:
            self.cpu_s[phase] += time.thread_time() - cpu_s
            self.elapsed_s[phase] += time.monotonic() - elapsed_s


@dataclass(slots=True)
class StepResult:
    """The rows that a micro-batch appends, and its statistics.

    Attributes:
        rows: The number of input rows that at least one step accepted. `batches` counts batches in the same way.
        samples: The (ts, received_at) columns of some rows, for measuring latency.
        steps: The names of the steps that received rows.
        failures: For each step that failed, the number of batches and the last error on one line.
        traced: The headers of the accepted batches, if tracing is on.
    """

    appends: dict[str, Any] = field(default_factory=dict)
    rows: int = 0
    batches: int = 0
    dead_letters: int = 0
    skipped_rows: int = 0
    outcomes: Counter[Outcome] = field(default_factory=Counter)
    samples: list[tuple[Any, Any]] = field(default_factory=list)
    steps: set[str] = field(default_factory=set)
    failures: dict[str, tuple[int, str]] = field(default_factory=dict)
    traced: list[Header] = field(default_factory=list)
    streams: set[str] = field(default_factory=set)
    """The streams of all accepted batches, including those that the job does not read."""


def run_step(
    job: Job,
    dedups: Mapping[int, PartitionDedup],
    records: Mapping[int, Sequence[Record]],
    phases: Phases,
    appends: Appends | None = None,
) -> StepResult:
    """Deduplicate and decode `records`, and run the job's steps on the accepted batches.

    `records` are grouped by partition, in offset order. If `appends` is given, the results are added to the rows that
    it already has.
    """
    deduplicated = Deduplicated()
    with phases.timed("fold"):
        for partition, items in records.items():
            deduplicate(dedups[partition], items, deduplicated)
    result = run_deduplicated(job, deduplicated, phases, appends)
    result.streams = {batch.header.stream for batch in deduplicated.accepted if batch.header.kind is Kind.BATCH}
    if tracing.ON:
        result.traced = [record.header for record in deduplicated.accepted if record.header.kind is Kind.BATCH]
    return result


def run_deduplicated(
    job: Job, deduplicated: Deduplicated, phases: Phases, appends: Appends | None = None
) -> StepResult:
    """Decode records that have passed deduplication, and run the job's steps on them."""
    with phases.timed("decode"):
        decoded = decode(deduplicated.accepted, job)
    processor = _Run(job, phases, appends or Appends(), deduplicated, decoded)
    for group in decoded.groups.values():
        processor.group(group)
    return processor.finished()


class _Run:
    """Runs a job's steps on groups of decoded batches, and collects the result of the micro-batch."""

    def __init__(
        self, job: Job, phases: Phases, appends: Appends, deduplicated: Deduplicated, decoded: Decoded
    ) -> None:
        self._job = job
        self._phases = phases
        self._decoded = decoded
        self._letters = (deduplicated.dead_letters if job.is_default else []) + decoded.dead_letters
        self._appends = appends
        self._result = StepResult(outcomes=deduplicated.outcomes)

    def group(self, group: Group) -> None:
        """Convert the group to an Arrow table and run the job's steps on it."""
        with self._phases.timed("arrow"):
            rows, batches, records, rejected = _table(group.batches, group.records, group.columns)
        if self._job.is_default:
            self._letters += rejected
        if rows is None:
            return
        with self._phases.timed("steps"):
            batch_rows = [batch.header.rows for batch in batches]
            output = run_steps(self._job, group.stream, rows, batch_rows, into=self._appends)
        names = [step.name for step in self._job.steps_of(group.stream)]
        self._result.steps.update(names)
        # For each batch, the number of its rows that each failing step rejected.
        rejections: dict[int, list[int]] = {}
        for failure in output.failures:
            batch, record = batches[failure.batch], records[failure.batch]
            if batch.devices is None:
                self._put_aside(failure, batch, record)
                rejected_rows = batch.header.rows
            else:
                rejected_rows = self._one_device_at_a_time(failure.step, group, batch, record)
            rejections.setdefault(failure.batch, []).append(rejected_rows)
        rejected_by_all = [min(counts) for counts in rejections.values() if len(counts) == len(names)]
        self._result.rows += rows.num_rows - sum(rejected_by_all)
        self._result.batches += len(batches) - len(rejected_by_all)
        if "ts" in rows.column_names and pa.types.is_timestamp(rows["ts"].type):
            self._result.samples.append(_sample(rows))

    def _put_aside(self, failure: Failure, batch: Batch, record: Record) -> None:
        self._letters.append(DeadLetter(record, failure.reason, batch.header, self._job.name))
        count, _ = self._result.failures.get(failure.step, (0, ""))
        self._result.failures[failure.step] = (count + 1, failure.text)

    def _one_device_at_a_time(self, step: str, group: Group, batch: Batch, record: Record) -> int:
        """Rerun a step on each device's rows of the batch, and return the number of rows that still fail."""
        job = self._job.only(step)
        assert job is not None, step
        parts = list(by_device(batch, group.columns))
        rows = arrow_table([part for part, _ in parts], group.columns)
        output = run_steps(job, group.stream, rows, [part.header.rows for part, _ in parts], into=self._appends)
        for failure in output.failures:
            part, message = parts[failure.batch]
            self._put_aside(failure, part, record._replace(value=message))
        return sum(parts[failure.batch][0].header.rows for failure in output.failures)

    def finished(self) -> StepResult:
        """Append the dead letters and gaps to their tables, and return the result."""
        result = self._result
        skipped = self._decoded.skipped
        if self._letters:
            self._appends.put(DEAD_LETTERS, dead_letter_rows(self._letters))
        if skipped:
            self._appends.put(SKIPPED, skipped_rows(skipped))
        result.dead_letters = len(self._letters)
        result.skipped_rows = sum(entry.rows or 0 for entry in skipped)
        result.appends = {name: joined(parts) for name, parts in self._appends.tables.items()}
        return result


def _sample(rows: Any) -> tuple[Any, Any]:
    if "function" in rows.column_names:
        # Rows that were imported from a file are as old as the file. Their age is not latency.
        rows = rows.filter(pc.invert(pc.is_in(rows["function"].cast(pa.string()), _FROM_FILES)))
    if rows["unset_clock"].null_count < rows.num_rows:
        # The age of a row from an unset clock is unknown.
        rows = rows.filter(pc.is_null(rows["unset_clock"]))
    stride = max(1, rows.num_rows // _SAMPLE_ROWS)
    sampled = rows.select(["ts", "received_at"]).take(pa.array(range(0, rows.num_rows, stride), pa.int64()))
    return sampled["ts"], sampled["received_at"]


_Table = tuple[Any, Sequence[Batch], Sequence[Record], list[DeadLetter]]


def _table(batches: Sequence[Batch], records: Sequence[Record], columns: StreamColumns) -> _Table:
    """Return the table of all valid batches, those batches, their records, and a dead letter for each other batch."""
    try:
        return arrow_table(batches, columns), batches, records, []
    except DecodeError as error:
        if len(batches) == 1:
            return None, [], [], [dead_letter(records[0], str(error), message_header(records[0].value))]
    middle = len(batches) // 2
    halves = [_table(batches[part], records[part], columns) for part in (slice(None, middle), slice(middle, None))]
    tables = [half[0] for half in halves if half[0] is not None]
    return (
        pa.concat_tables(tables).unify_dictionaries().combine_chunks() if tables else None,
        [*halves[0][1], *halves[1][1]],
        [*halves[0][2], *halves[1][2]],
        halves[0][3] + halves[1][3],
    )
