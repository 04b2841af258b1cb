"""Load the job files of a project, and register them as their workers would.

The jobs are registered one after the other in a temporary lake, which finds the clashes between them. On the project's
own lake, the registration is only planned.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from edgewater.errors import StopError
from edgewater.text.durations import collect_duration_warnings
from lake.commits import open_commits
from lake.derived.catalog_listing import list_entries
from lake.names.references import Kind, Reference
from lake.refresh.catalog_change import CatalogChange
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.engine.registration import plan_registration, register_job
from stream_jobs.engine.stopped_tables import find_impossible_finals, predict_stopped_tables
from stream_jobs.engine.table_zones import describe_other_zones
from stream_jobs.engine.zone_change import plan_zone_change
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.loader import load_job
from stream_jobs.jobs.queries import lint_queries
from stream_jobs.jobs.step_inputs import describe_steps_without_rows
from stream_jobs.worker.reporting.job_names import list_batch_step_inputs, list_job_query_references, list_step_inputs

from .findings import Findings
from .isolation import run_isolated


@dataclass(slots=True)
class CheckedJobs:
    """What is known about the jobs that have been checked so far."""

    findings: Findings = field(default_factory=Findings)
    locations: dict[str, str] = field(default_factory=dict)
    """Where each job is defined, by its name."""
    query_locations: dict[str, str] = field(default_factory=dict)
    entries: list[CatalogEntry] = field(default_factory=list)
    """The catalog entries of the jobs that the project's lake would accept."""
    tables: set[str] = field(default_factory=set)
    references: list[tuple[Reference, str]] = field(default_factory=list)
    """The tables, streams and readings that the jobs read, each with the place that names it."""

    def will_exist(self, reference: Reference) -> bool:
        """Return True if `reference` names a table of these jobs, which the lake has only after they have run."""
        is_table = reference.kind in (Kind.TABLE, Kind.EXPIRING_TABLE, Kind.STREAM_TABLE)
        return is_table and reference.name in self.tables


def check_jobs(
    files: Sequence[Path], retention_s: Mapping[str, int], scratch_lake: str, lake: str | None, timezone: str | None
) -> CheckedJobs:
    """Check `files` in order, each in its own process, and leave their jobs registered in `scratch_lake`."""
    jobs = CheckedJobs()
    for file in files:
        arguments = {
            "jobs": jobs,
            "file": file,
            "retention_s": retention_s,
            "scratch_lake": scratch_lake,
            "lake": lake,
            "timezone": timezone,
        }
        try:
            jobs = run_isolated(f"{__name__}:check_job", arguments, CheckedJobs, file)
        except StopError as error:
            jobs.findings.errors.append(str(error))

    with open_commits(scratch_lake) as commits:
        for table, reason in find_impossible_finals(commits.snapshot()).items():
            jobs.findings.errors.append(f"{jobs.query_locations.get(table, 'a job')}: {reason}")

    if lake is not None:
        with jobs.findings.recording_error():
            jobs.findings.warnings += _describe_stopped_tables(jobs, retention_s, lake)

    jobs.findings.loaded["jobs"] = list(jobs.locations)
    return jobs


def check_job(
    jobs: CheckedJobs,
    file: Path,
    retention_s: Mapping[str, int],
    scratch_lake: str,
    lake: str | None,
    timezone: str | None,
) -> CheckedJobs:
    """Return `jobs` with the job in `file` added."""
    findings = jobs.findings
    location = _locate_job(file)
    try:
        with collect_duration_warnings() as duration_warnings:
            job = load_job(file, timezone)
    except StopError as error:
        findings.errors.append(str(error))
        return jobs
    findings.warnings += [f"{location}: {warning}" for warning in duration_warnings]

    if job.name in jobs.locations:
        findings.errors.append(f"{location}: {jobs.locations[job.name]} has a job {job.name} too; rename one of them")
        return jobs
    jobs.locations[job.name] = location
    jobs.tables.update(job.tables)

    catalog: list[CatalogEntry] = []
    snapshot: InternalSnapshot | None = None
    with findings.recording_error(location):
        with open_commits(scratch_lake) as commits:
            # An existing lake applies the rules of retention only to new and changed tables.
            register_job(commits, job, retention_s if lake is None else {}, warns=False)
        if lake is None:
            warnings = describe_steps_without_rows(job)
        else:
            change = _plan_on_lake(job, retention_s, lake)
            catalog = change.entries
            snapshot = change.snapshot
            jobs.entries += [entry for entry in catalog if entry.job_name == job.name]
            warnings = change.warnings + describe_other_zones(job, catalog)
        findings.warnings += [f"{location}: {warning}" for warning in warnings]

    jobs.references += [(reference, location) for reference in (*list_step_inputs(job), *list_batch_step_inputs(job))]
    for name, query in job.queries.items():
        query_location = f"{file}:{query.line}"
        jobs.query_locations[name] = query_location
        references = list_job_query_references(job.name, [query.text])
        jobs.references += [(reference, query_location) for reference in references]
    findings.warnings += [f"{file}:{line}: {warning}" for line, warning in lint_queries(job, catalog, snapshot)]
    return jobs


def _plan_on_lake(job: Job, retention_s: Mapping[str, int], lake: str) -> CatalogChange:
    """Return the job's registration, without committing it. Raise StopError if it would be refused."""
    with open_commits(lake) as commits:
        snapshot = commits.snapshot(merged=False)
        change = CatalogChange(snapshot, list_entries(snapshot))
        plan_zone_change(change, job.timezone, job_name=job.name)
        plan_registration(change, job, retention_s)
    return change


def _describe_stopped_tables(jobs: CheckedJobs, retention_s: Mapping[str, int], lake: str) -> list[str]:
    """Return a warning for each table that will stop, even if its job runs outside of this project."""
    accepted = {entry.job for entry in jobs.entries}
    with open_commits(lake) as commits:
        snapshot = commits.snapshot(merged=False)
        others = [entry for entry in list_entries(snapshot) if entry.job not in accepted]
        stopped = predict_stopped_tables(snapshot, [*others, *jobs.entries], retention_s)

    warnings = []
    for table in stopped:
        location = jobs.query_locations.get(table.entry.name) or jobs.locations.get(table.entry.job_name, lake)
        warnings.append(f"{location}: {table.describe()}")
    return warnings


def _locate_job(file: Path) -> str:
    """Return the place of the call of `Job`, or the first line of a file that has none, such as a SQL file."""
    lines = file.read_bytes().splitlines()
    numbers = (number for number, line in enumerate(lines, 1) if re.match(rb"[^#]*\bJob\(", line))
    return f"{file}:{next(numbers, 1)}"
