"""Record which records of a log partition each stateless step of a job has not seen.

The steps of a job share one position. An edit that removes a step opens a *gap* at that position, and the edit that
restores the step closes it. A new step gets a gap from the start of the log. `worker/positions/step_catch_up.py` fills
the gaps.

Guarantees: where a table may have a gap's results already, the gap is reported and not filled.
Limits: a partition keeps its last OMISSIONS_MAX reports.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Literal

import msgspec
from msgspec.structs import replace

from edgewater.protocol.decoding_types import prepare_type
from lake.tables.row_regions import format_time

COVERAGE = "/coverage"
"""A job's id with this suffix names the position that has its `Coverage`.

The position's offset is one more than the first record that a step still has to catch up on, or 0 if there is none.
"""
OMISSIONS_MAX = 20


class Output(msgspec.Struct, frozen=True, order=True):
    """One table of one step."""

    step: str
    stream: str
    table: str

    @property
    def route(self) -> tuple[str, str]:
        """The stream and the table, which stay the same when the function is renamed."""
        return self.stream, self.table


class LogPoint(msgspec.Struct, frozen=True):
    """A consumer position, and the time at which the log reached it. `state` is the state of deduplication."""

    offset: int
    topic_id: str
    last_record_crc: int
    time_us: int
    state: bytes = b""

    @property
    def transaction(self) -> int:
        return 0  # No commit continues from a point, but it stands in for a position when it is checked.


class Gap(msgspec.Struct, frozen=True):
    """Records that `outputs` lack. `start` is None for the log's oldest record, and `end` while they are removed."""

    outputs: frozenset[Output]
    start: LogPoint | None
    end: LogPoint | None = None


class Omission(msgspec.Struct, frozen=True):
    """Rows that a step will never get, by the time of their arrival."""

    output: Output
    cause: Literal["lost", "moved", "added"]
    start_us: int
    end_us: int
    found_us: int

    def describe(self, job: str) -> str:
        step = f"step {self.output.step} of job {job}"
        table = self.output.table
        end = format_time(self.end_us)
        if self.cause == "added":
            return f"{step} writes to table {table} only for rows that arrived after {end}, not for earlier ones"

        rows = f"the rows of {self.output.stream} that arrived from {format_time(self.start_us)} to {end}"
        if self.cause == "moved":
            return f"{step} has skipped {rows}, because a step of that name in another job has written table {table}"
        return f"table {table} may lack results: {step} has missed {rows}, and the log no longer has them"


class Coverage(msgspec.Struct, frozen=True):
    """The outputs that follow the job's position, and their gaps. `backfilled` began at the start of the log."""

    outputs: frozenset[Output]
    gaps: tuple[Gap, ...] = ()
    omissions: tuple[Omission, ...] = ()
    backfilled: frozenset[Output] = frozenset()

    @property
    def known_outputs(self) -> frozenset[Output]:
        return self.outputs.union(*(gap.outputs for gap in self.gaps))

    @property
    def pending_gaps(self) -> list[Gap]:
        """The gaps of the steps that the job has now."""
        return [gap for gap in self.gaps if gap.outputs <= self.outputs]

    def add_omissions(self, omissions: Iterable[Omission]) -> Coverage:
        return replace(self, omissions=(*self.omissions, *omissions)[-OMISSIONS_MAX:])


def decode_coverage(state: bytes) -> Coverage | None:
    return msgspec.msgpack.decode(state, type=prepare_type(Coverage)) if state else None


def merge_omissions(omissions: Iterable[Omission]) -> list[Omission]:
    """Join the reports that overlap in time, as those of one edit in several partitions do."""
    merged: list[Omission] = []
    for omission in sorted(omissions, key=lambda omission: (omission.output, omission.cause, omission.start_us)):
        last = merged[-1] if merged else None
        if last and (last.output, last.cause) == (omission.output, omission.cause) and omission.start_us <= last.end_us:
            end_us = max(last.end_us, omission.end_us)
            merged[-1] = replace(last, end_us=end_us, found_us=max(last.found_us, omission.found_us))
        else:
            merged.append(omission)
    return merged


def apply_edit(
    coverage: Coverage,
    outputs: frozenset[Output],
    position: LogPoint,
    *,
    tables: Collection[str],
    other_partitions: Sequence[Coverage],
    other_jobs: Sequence[Coverage],
    now_us: int,
) -> Coverage:
    """Return the coverage of a job that has `outputs` from `position` on. `tables` are those of the lake."""
    coverage = _follow_renames(coverage, outputs)
    foreign = {output for other in other_jobs for output in other.known_outputs}
    end = replace(position, state=b"")
    gaps = []
    omissions = []

    for gap in coverage.gaps:
        present = gap.outputs & outputs
        gaps.append(replace(gap, outputs=gap.outputs - present))
        if gap.end is not None:
            gaps.append(replace(gap, outputs=present))
        elif gap.start is not None and gap.start.state != position.state:
            # These steps are restored, and the job has consumed records without them.
            gaps.append(Gap(present - foreign, gap.start, end))
            omissions += [
                Omission(moved, "moved", gap.start.time_us, end.time_us, now_us) for moved in present & foreign
            ]
    gaps.append(Gap(coverage.outputs - outputs, position))  # These steps have just been removed.

    added = outputs - coverage.known_outputs
    backfilled = frozenset(output for output in added - foreign if _is_new(output, coverage, other_partitions, tables))
    if position.offset:
        gaps.append(Gap(backfilled, None, end))
        omissions += [Omission(output, "added", 0, end.time_us, now_us) for output in added - backfilled]

    remaining = tuple(gap for gap in gaps if gap.outputs)
    return Coverage(outputs, remaining, coverage.omissions, coverage.backfilled | backfilled).add_omissions(omissions)


def _follow_renames(coverage: Coverage, outputs: frozenset[Output]) -> Coverage:
    """Let each unknown step continue one that is gone and had the same stream and table, preferably a recent one."""
    known = coverage.known_outputs
    gone = [*sorted(coverage.outputs - outputs), *sorted(known - coverage.outputs - outputs)]
    new_names = {}
    for output in sorted(outputs - known):
        for earlier in gone:
            if earlier not in new_names and earlier.route == output.route:
                new_names[earlier] = output
                break

    def rename(earlier_outputs: frozenset[Output]) -> frozenset[Output]:
        return frozenset(new_names.get(output, output) for output in earlier_outputs)

    gaps = tuple(replace(gap, outputs=rename(gap.outputs)) for gap in coverage.gaps)
    return replace(coverage, outputs=rename(coverage.outputs), gaps=gaps)


def _is_new(output: Output, coverage: Coverage, other_partitions: Sequence[Coverage], tables: Collection[str]) -> bool:
    """Return True if the step has not had the stream's earlier rows, and the table cannot have their results."""
    if any((other.step, other.stream) == (output.step, output.stream) for other in coverage.outputs):
        return False
    if output.table not in tables:
        return True

    if streams := {other.stream for other in coverage.known_outputs if other.table == output.table}:
        return output.stream not in streams
    # Another process may have made the same edit in its partitions, and created the table since.
    return any(other.route == output.route for partition in other_partitions for other in partition.backfilled)
