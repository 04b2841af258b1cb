"""Predict which tables will stop after a change of the retention, or of the tables and views that they read.

Registration accepts an unchanged definition, so that the rest of its job still starts. Only the commands that check a
project or a job look at those definitions again.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from edgewater.errors import RejectError
from lake.derived.catalog_listing import list_entries
from lake.derived.horizons import find_refusal, read_retentions
from lake.derived.plan import Plan
from lake.snapshots.catalog import CatalogEntry, find_view_zone
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import Retention
from stream_jobs.jobs.final_definitions import find_final_refusal, get_final_s
from stream_jobs.jobs.job import DEFAULT_JOB, Job, JobQuery
from stream_jobs.jobs.queries import CheckedQuery, QueryChecker

from .steps.protocol import StepDescription
from .steps.step_input import check_step_input


class StoppedTable(NamedTuple):
    entry: CatalogEntry
    reason: str

    def describe(self) -> str:
        noun = "view" if self.entry.kind == "view" else "table"
        return f"{noun} {self.entry.name} of job {self.entry.job_name} will stop: {self.reason}"


def predict_stopped_tables(
    snapshot: InternalSnapshot, catalog: Sequence[CatalogEntry], retention_s: Mapping[str, int] | None = None
) -> list[StoppedTable]:
    """Return the tables and views that get no new results once the lake has `catalog`. Nothing is written.

    The ages in `retention_s` replace all those that the lake has recorded, as they do after a restart.
    """
    prediction = _Prediction(snapshot, catalog, retention_s)
    return [StoppedTable(entry, reason) for entry in catalog if (reason := prediction.find_reason(entry))]


def find_impossible_finals(snapshot: InternalSnapshot) -> dict[str, str]:
    """Return why final tables of the lake's jobs can get no results from the tables of those jobs, by name."""
    catalog = snapshot.catalog
    if not any(entry.kind == "final" for entry in catalog):
        return {}
    step_tables = {entry.name for entry in catalog if entry.kind == "keyed"}
    return _check_catalog(snapshot, catalog).find_impossible_finals(step_tables)


class _Prediction:
    def __init__(
        self, snapshot: InternalSnapshot, catalog: Sequence[CatalogEntry], retention_s: Mapping[str, int] | None
    ) -> None:
        self._store = snapshot.progress
        self._catalog = catalog
        self._retention_s = retention_s
        self._current = list_entries(snapshot)
        self._removed = {entry.name for entry in self._current} - {entry.name for entry in catalog}

        self._checker = _check_catalog(snapshot, catalog)
        # A query that fails already may only be waiting for a column that no device has sent yet.
        self._earlier_faults = _check_catalog(snapshot, self._current).faults if self._checker.faults else {}

    def find_reason(self, entry: CatalogEntry) -> str:
        """Return why the table will stop, or an empty string."""
        if entry.kind in ("batch", "paused"):
            return ""
        if removed := self._removed.intersection(entry.reads):
            return f"it reads {min(removed)}, which its job no longer defines; restore that, or read another table"
        return self._find_step_reason(entry) if entry.kind == "keyed" else self._find_query_reason(entry)

    def _find_query_reason(self, entry: CatalogEntry) -> str:
        is_unchanged = entry in self._current
        fault = self._checker.faults.get(entry.name)
        if fault and is_unchanged and entry.name not in self._earlier_faults:
            return f"its query fails on its changed input: {fault}"

        checked = self._checker.checked[entry.name]
        if checked.plan is None or checked.plan.missing:
            return ""

        # Registration has compared a changed definition with its progress, which it may reset.
        progress = self._store.read_progress(entry.name) if is_unchanged else None
        retentions = self._read_retentions(checked.plan)
        if checked.final is None:
            return find_refusal(checked.plan, progress, retentions)
        return find_final_refusal(checked.final, get_final_s(entry), progress, retentions)

    def _find_step_reason(self, entry: CatalogEntry) -> str:
        step = StepDescription(entry.progress_name, entry.reads[0], (entry.progress_name,), tuple(entry.options["key"]))
        try:
            plan = self._checker.plan(step.id, entry.select, find_view_zone(self._catalog, step.input))
            check_step_input(step, plan, self._read_retentions(plan))
        except RejectError as error:
            return str(error)

        schema = self._checker.checked.get(step.input, CheckedQuery()).schema
        if schema is not None and not entry.options.get("batch"):
            for name in step.key:
                if name not in schema.names:
                    return f"{step.input} has no column {name}; add it to that query, or change key="
        return ""

    def _read_retentions(self, plan: Plan) -> dict[str, Retention]:
        has_settings = self._retention_s is not None
        return read_retentions(self._store, plan.tables, self._retention_s, ignores_recorded_ages=has_settings)


def _check_catalog(snapshot: InternalSnapshot, catalog: Sequence[CatalogEntry]) -> QueryChecker:
    """Check the queries of all jobs as if they were one job, so that each sees the edits of the others."""
    job = Job(DEFAULT_JOB)
    remaining = {entry.name: entry for entry in catalog if entry.kind in ("view", "stored", "final")}

    def add_after_inputs(name: str) -> None:
        if (entry := remaining.pop(name, None)) is None:
            return
        for source in entry.reads:
            add_after_inputs(source)
        final_s = get_final_s(entry) if entry.kind == "final" else None
        job.queries[name] = JobQuery(entry.query, line=0, final_s=final_s, stored=entry.kind == "stored")

    for entry in catalog:
        add_after_inputs(entry.name)

    checker = QueryChecker(job, snapshot, catalog)
    checker.check_all(accepted=job.queries)
    return checker
