"""List the tables, streams and readings that a worker's settings and its job name (see `lake.names`)."""

from collections.abc import Callable, Iterable
from typing import Any

from edgewater.protocol.streams import MARKS
from edgewater.settings.unmatched_names import RETENTION_SETTING, find_nearest
from edgewater.status.jobs import CatalogJobs
from lake.commits import Commits
from lake.derived.catalog_listing import list_entries
from lake.names.references import Kind, Reference, list_query_references, list_retention_references
from lake.names.watch import NameWatch
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.jobs.final_definitions import get_final_s
from stream_jobs.jobs.job import DEFAULT_JOB, KNOWN_STREAMS, Job


def list_job_query_references(job: str, queries: Iterable[str]) -> list[Reference]:
    """Return the names in the queries of the job called `job`."""
    return [reference for sql in queries for reference in list_query_references(f"a query of job {job}", sql, job)]


def list_declared_tables(job: Job) -> list[str]:
    """Return the tables that the job writes, as opposed to its views."""
    return [table for table in job.tables if table not in job.queries or job.queries[table].is_materialized]


def list_step_inputs(job: Job) -> list[Reference]:
    """Return the inputs of the job's stateful steps that are neither built in nor its own."""
    return [
        _refer_from_step(job, step.name, Kind.STREAM_TABLE, step.stream.lower())
        for step in job.stateful_steps
        if step.stream not in KNOWN_STREAMS and step.stream.lower() not in job.tables
    ]


def list_batch_step_inputs(job: Job) -> list[Reference]:
    """Return the streams of the job's steps without a key that are not built in."""
    steps = [step for step in job.steps if step.stream not in KNOWN_STREAMS]
    return [_refer_from_step(job, step.name, Kind.STREAM, step.stream) for step in steps]


def _refer_from_step(job: Job, step: str, kind: Kind, stream: str) -> Reference:
    return Reference(f"step {step} of job {job.name}", kind, stream, job.name)


def _list_awaited_streams(snapshot: InternalSnapshot) -> list[str]:
    from stream_jobs.jobs.source_gaps import list_input_streams  # Sites without Kafka need not load the planner.

    waiting = [entry.name for entry in snapshot.catalog if entry.kind in ("final", "keyed")]
    return sorted(list_input_streams(snapshot.catalog, waiting))


class JobNameWatch(NameWatch):
    """Checks the tables in `retention`, and the steps and queries of `job`.

    The default job also checks the queries of all other jobs, because a job that has only queries never opens the lake
    again after it has registered them.
    """

    def __init__(
        self, lake: Commits, job: Job, retention: Iterable[str], get_streams: Callable[[], frozenset[str]] = frozenset
    ) -> None:
        super().__init__(lake, self._list_job_references, get_streams)
        self._job = job
        self._tables = list_declared_tables(job)
        self._fixed = list_retention_references(RETENTION_SETTING, retention)
        self._fixed += list_job_query_references(job.name, (query.text for query in job.queries.values()))
        self._fixed += list_step_inputs(job)
        self._views: dict[tuple[str, str], list[Reference]] = {}
        self._catalog: CatalogJobs | None = None
        self.jobs_with_steps: dict[str, str] = {}
        """For the default job, the names of the lake's jobs that have Python steps, by their ids."""

    def fields(self) -> dict[str, Any]:
        """Add the tables that the job writes: other settings may name them before they have rows.

        `catalog` has the ids of the lake's jobs, from which a process without the lake learns that its job is deleted.
        It also tells the mappings what those jobs need from them.
        """
        return {**super().fields(), "declared_tables": self._tables, "catalog": self._catalog}

    def _list_job_references(self, snapshot: InternalSnapshot) -> list[Reference]:
        jobs = sorted({entry.job for entry in list_entries(snapshot)})
        catalog: CatalogJobs = {"transaction": snapshot.transaction, "jobs": jobs}
        if finals_s := [get_final_s(entry) for entry in snapshot.catalog if entry.kind == "final"]:
            catalog["shortest_final_s"] = min(finals_s)
        if self._job.is_default and MARKS in snapshot.tables:
            catalog["awaited_streams"] = _list_awaited_streams(snapshot)
        self._catalog = catalog
        if not self._job.is_default:
            return self._fixed + self._list_step_references(snapshot)
        step_tables = [entry for entry in snapshot.catalog if entry.kind in ("batch", "keyed")]
        self.jobs_with_steps = {entry.job: entry.job_name for entry in step_tables}

        names = {entry.job: entry.job_name for entry in snapshot.catalog}
        views = [(names.get(view.job, view.job), view.query) for view in snapshot.saved_queries.values()]
        views += [(entry.job_name, entry.query) for entry in snapshot.catalog if entry.kind in ("stored", "final")]
        self._views = {
            (job, sql): self._views[job, sql] if (job, sql) in self._views else list_job_query_references(job, [sql])
            for job, sql in views
        }
        # A table of a job is created with its first row.
        declared = {entry.name for entry in snapshot.catalog}
        named = [reference for references in self._views.values() for reference in references]
        return self._fixed + [one for one in named if one.kind != Kind.TABLE or one.name not in declared]

    def _list_step_references(self, snapshot: InternalSnapshot) -> list[Reference]:
        streams = self._get_streams()
        steps = [step for step in self._job.steps if step.stream not in KNOWN_STREAMS and step.stream not in streams]
        if steps and not any(job == DEFAULT_JOB for job, _ in self._lake.list_positions()):
            # Without the default job, streams have no tables. After a restart, only the results of a step show that
            # its stream exists. A similar stream in the log outweighs them, since the step may have been edited.
            steps = [
                step for step in steps if find_nearest(step.stream, streams) or not {*step.tables} & {*snapshot.tables}
            ]
        return [_refer_from_step(self._job, step.name, Kind.STREAM, step.stream) for step in steps]
