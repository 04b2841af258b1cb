"""The status of workers and engines, which also find each other by it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated, Any, NotRequired, Self, TypedDict

import msgspec

from edgewater.protocol.fixed_phrases import is_pause
from edgewater.text.plurals import count_of

from .base import Count, Number, Status, Time
from .conditions import Condition, make_warning
from .dead_letters import DeadLetterCounts

STOPPED_JOB = "stopped job"
"""The kind of notice for a job whose Python steps no process runs."""

_PartitionNumber = Annotated[str, msgspec.Meta(pattern=r"^[0-9]{1,9}\Z")]


class DerivedTableEntry(TypedDict):
    """A derived table or a broken view. `problem` says why it has stopped, `notes` how it is behind or incomplete."""

    table: str
    job: str
    job_id: str
    kind: str
    final_s: NotRequired[Number | None]
    refresh: str
    queries_see: str
    problem: str
    notes: str


class FailureEntry(TypedDict):
    """A failing step or SQL table, and the number of batches that it has sent to the dead letters."""

    step: str
    batches: Count
    last_error: str
    at: NotRequired[Time]
    table: NotRequired[str]


class StepsEntry(TypedDict, total=False):
    """The stateful steps of one job. Its worker adds these fields to its own."""

    waiting_for: str
    stalled: str
    rows_landed: Count
    dead_letters: Count
    keys: Count
    failing: list[FailureEntry]


class RunnerEntry(TypedDict):
    """A job's offer to run its stateful steps for an engine. `inputs` are pairs of a step and a table."""

    address: str
    job: dict[str, Any]
    job_id: str
    inputs: list[tuple[str, str]]
    digest: NotRequired[str]


class ProjectDifference(TypedDict):
    """The files in which a host differs from the first, and what follows. Without any, the first's are unknown."""

    host: str
    files: list[str]
    effects: list[str]


class CatalogJobs(TypedDict):
    """The ids of the jobs that the lake has as of a transaction, and their shortest `final=` if any has one.

    Once a Kafka mapping has run, `awaited_streams` has the streams for whose marks a job may wait.
    """

    transaction: Count
    jobs: list[str]
    shortest_final_s: NotRequired[float]
    awaited_streams: NotRequired[list[str]]


class PartitionEntry(TypedDict):
    offset: Count | None
    end: Count | None
    lag: Count | None


class FreshnessEntry(TypedDict, total=False):
    """The age of new rows, measured from their `ts` and from their append time."""

    p50_s: Number | None
    p99_s: Number | None
    since_log_p50_s: Number | None
    since_log_p99_s: Number | None


class MaintenanceEntry(TypedDict, total=False):
    """The keys of `upkeep` that readers use. It also has the counters of a `MaintenanceReport`."""

    elected: bool
    log_kept_from: dict[str, tuple[Count, str]]


class TableHostStatus(Status):
    """The fields of a process that may refresh derived tables."""

    slots: Sequence[int] | None = None
    tables: Sequence[DerivedTableEntry] = ()

    def find_problems(self, part: str) -> Iterator[Condition]:
        yield from super().find_problems(part)

        for table in self.tables:
            if problem := table["problem"]:
                subject = f"table {table['table']} of job {table['job']}"
                text = f"is {problem}" if is_pause(problem) else f"fails: {problem}"
                yield Condition(part, subject, text, cause="fails", kind="table", name=table["table"], at_once=True)

    def find_warnings(self, part: str) -> Iterator[Condition]:
        yield from super().find_warnings(part)

        # These are not problems, since an incomplete range stays for good.
        for table in self.tables:
            if table["notes"]:
                name, job = table["table"], table["job"]
                text = f"table {name} of job {job}: {table['notes']}"
                yield make_warning(part, "results", name, text, setting=f"job {job}", job=job)


class EngineStatus(TableHostStatus):
    """`jobs` is keyed by the address of each job's runner."""

    kind = "engine"

    jobs: dict[str, StepsEntry] = msgspec.field(default_factory=dict)


class WorkerStatus(TableHostStatus):
    """The process of a job. One without batch steps consumes no partitions, and leaves most counters at 0."""

    kind = "worker"

    job: str = ""
    processes: Count = 1
    """How many processes the job wants `up` to run."""
    partitions: dict[_PartitionNumber, PartitionEntry] = msgspec.field(default_factory=dict)
    moving: Sequence[str] = ()
    rows_landed: Count = 0
    batches_landed: Count = 0
    transactions: Count = 0
    last_transaction: Count = 0
    applied_transaction: Count = 0
    dead_letters: Count = 0
    skipped_rows: Count = 0
    rows_past_retention: Count = 0
    fenced: Count = 0
    buffer_bytes: Count = 0
    keys: Count = 0
    queries: Count = 0
    failing: Sequence[FailureEntry] = ()
    outcomes: dict[str, int] = msgspec.field(default_factory=dict)
    freshness: FreshnessEntry = msgspec.field(default_factory=FreshnessEntry)
    cpu_s: dict[str, float] = msgspec.field(default_factory=dict)
    elapsed_s: dict[str, float] = msgspec.field(default_factory=dict)
    process_cpu_s: float | None = None
    rss_bytes: Count | None = None
    retention_s: dict[str, int] | None = None
    upkeep: MaintenanceEntry | None = None
    catalog: CatalogJobs | None = None
    runner: RunnerEntry | None = None
    project: ProjectDifference | None = None
    stored_dead_letters: DeadLetterCounts | None = None
    """The default job counts those of the whole lake. `dead_letters` counts what this process has added."""

    def find_problems(self, part: str) -> Iterator[Condition]:
        yield from super().find_problems(part)

        if self.project is not None:
            host = self.project["host"]
            text = _describe_project(self.project)
            yield Condition(part, f"host {host}", text, cause="differs", kind="project", name=host, version=text)

        for failure in self.failing:
            dead_letters = failure["batches"]
            yield Condition(
                part,
                f"step {failure['step']} of job {self.job or part}",
                f"fails: {failure['last_error']}",
                cause="dead-letters" if dead_letters else "fails",
                kind="step",
                name=failure["step"],
                count=count_of(dead_letters, "dead letter") if dead_letters else "",
                at_once=True,
            )

    def shift(self, offset_s: float) -> Self:
        failing = [failure.copy() for failure in self.failing]
        for failure in failing:
            if "at" in failure:
                failure["at"] += offset_s
        return msgspec.structs.replace(super().shift(offset_s), failing=failing)


def _describe_project(difference: ProjectDifference) -> str:
    if not difference["files"]:
        return "runs no jobs and deletes no old rows until the first host has described its project; start `up` there"

    files, effects = ", ".join(difference["files"]), ", and ".join(difference["effects"])
    return f"differs from the first host in {files}, so it {effects}; pull the project on {difference['host']}"
