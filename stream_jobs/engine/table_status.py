"""Describe the tables of all jobs from the lake alone, for `jobs list`, `status` and the console."""

import time
from dataclasses import dataclass, replace
from typing import Any

from edgewater.protocol.fixed_phrases import format_pause
from edgewater.status.notices import Notice
from lake.derived.catalog_listing import list_entries
from lake.derived.planner import list_views
from lake.derived.retention_waits import describe_waits
from lake.derived.sources import describe_source
from lake.derived.status import TableStatus, list_notes, list_warnings, read_stored_status
from lake.project_zone import read_catalog_zone
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import REFUSED, Backfill, Progress
from lake.snapshots.wide_view import WIDE
from lake.transaction_log.clock_jumps import ClockHistory
from lake.transaction_log.regions import BEFORE_ALL
from stream_jobs.jobs.final_definitions import find_first_open, get_final_s, plan_final_table, read_final_status
from stream_jobs.jobs.step_coverage import COVERAGE, Omission, decode_coverage, merge_omissions

from .final_tables import IDLE_INTERVAL_S
from .steps.status import describe_dominant_key, read_step_status
from .table_zones import describe_kept_zone

VIEW_STATUS = TableStatus("on every read", "current rows", Progress())
BATCH_STATUS = TableStatus("appends for each batch of the log", "the appended rows", Progress())
_CLOCK_WAIT = (
    "its windows wait, because the clock jumped or nothing ran for days. They close once a worker runs with a "
    "synchronized clock; without a time service, check the clock and run: edgewater lake maintain --confirm-clock"
)


@dataclass(frozen=True, slots=True)
class TableDescription:
    """A table of a job, its state, why its last edit was refused, retention's waits, and its steps' missed rows."""

    entry: CatalogEntry
    status: TableStatus
    refusal: str = ""
    waits: tuple[Notice, ...] = ()
    missed_rows: tuple[str, ...] = ()
    clock_wait_s: float | None = None
    """For how long a jump of the clock has held back the next window of a final table, if it does."""
    zone_note: str = ""
    """A sentence about its time zone, if that is not the project's."""

    @property
    def warnings(self) -> list[str]:
        warnings = []
        if self.refusal:
            warnings.append(f"its edit is refused, and the previous definition runs: {self.refusal}")
        if self.clock_wait_s is not None:
            warnings.append(_CLOCK_WAIT)
        return [*warnings, *list_warnings(self.status.progress)]

    def find_lag_s(self, now_us: int) -> float | None:
        """Return for how long the stored rows have been behind: 0 if they are not, and None if that is unknown."""
        if self.clock_wait_s is not None:
            return self.clock_wait_s
        if self.entry.kind == "batch":
            return None  # Its lag is in the log, and not in the lake.
        if not self.status.is_behind:
            return 0.0

        refreshed_us = self.status.progress.refreshed_us
        if not refreshed_us:
            return None  # It has never been up to date.
        return max(0.0, (now_us - refreshed_us) / 1e6)

    def to_json(self, now_us: int) -> dict[str, Any]:
        """Return the description as JSON values. `horizon_us` is the time before which results do not change."""
        entry = self.entry
        status = self.status
        notes = [*list_notes(status.progress), *self.missed_rows]
        if self.zone_note:
            notes.append(self.zone_note)
        warnings = self.warnings
        if dominant_key := describe_dominant_key(status.progress.backfill):
            warnings.append(dominant_key)
        for wait in self.waits:
            if wait["level"] == "warning":
                warnings.append(wait["text"])
            elif wait["level"] == "note":
                notes.append(wait["text"])

        return {
            "table": entry.name,
            "job": entry.job_name,
            "job_id": entry.job,
            "kind": entry.kind,
            "reads": [*entry.reads],
            "refresh": status.refresh,
            "queries_see": status.queries_see,
            "is_behind": status.is_behind,
            "lag_s": self.find_lag_s(now_us),
            "backfill": _format_backfill(status.progress.backfill),
            "horizon_us": None if status.progress.horizon == BEFORE_ALL else status.progress.horizon,
            "waiting_for": [*status.waiting_for],
            "problem": status.problem,
            "warnings": warnings,
            "notes": notes,
        }


def _format_backfill(backfill: Backfill | None) -> dict[str, int | None] | None:
    if backfill is None:
        return None
    return {"done": backfill.done, "total": backfill.total, "left_s": backfill.left_s}


def describe_tables(snapshot: InternalSnapshot, clock: ClockHistory | None = None) -> list[TableDescription]:
    """Return every table of every job, sorted by job and table. No rows are read, and plans are cached.

    With `clock`, final tables that wait after a jump are behind.
    """
    entries = sorted(list_entries(snapshot), key=lambda entry: (entry.job_name, entry.name))
    now_us = time.time_ns() // 1000
    project_zone = read_catalog_zone(snapshot.progress)
    tables = []
    for entry in entries:
        status = _read_status(snapshot, entry)
        refusal = snapshot.progress.read_state(entry.name + REFUSED).decode()
        waits = tuple(describe_waits(snapshot, entry, now_us))
        missed_rows = _describe_missed_rows(snapshot, entry) if entry.kind == "batch" else ()
        zone_note = ""
        if entry.query and project_zone is not None and entry.timezone != project_zone:
            zone_note = describe_kept_zone([entry.name], entry.timezone, project_zone)
        tables.append(TableDescription(entry, status, refusal, waits, missed_rows, zone_note=zone_note))

    if clock is None or clock.trusted_us == clock.latest_us:
        return tables
    return [_add_clock_wait(snapshot, table, clock.latest_us) for table in tables]


def _add_clock_wait(snapshot: InternalSnapshot, table: TableDescription, now_us: int) -> TableDescription:
    """Mark a final table whose next window is overdue. Only its horizon shows whether the worker believes its clock."""
    status = table.status
    horizon = status.progress.horizon
    if table.entry.kind != "final" or status.problem or status.waiting_for or horizon == BEFORE_ALL:
        return table

    final = plan_final_table(snapshot, table.entry)
    final_s = get_final_s(table.entry)
    slack_us = round(2 * IDLE_INTERVAL_S * 1e6)  # An idle table seldom commits its horizon.
    reachable = max([horizon, *(span.end for span in status.progress.invalid)])
    if reachable >= find_first_open(final, final_s, now_us - slack_us):
        return table

    overdue_s = (now_us - horizon - final.window.length_us) / 1e6 - final_s
    return replace(table, status=replace(status, is_behind=True), clock_wait_s=max(0.0, overdue_s))


def _describe_missed_rows(snapshot: InternalSnapshot, entry: CatalogEntry) -> tuple[str, ...]:
    omissions: list[Omission] = []
    is_catching_up = False
    for partition in snapshot.progress.list_slots(entry.job + COVERAGE):
        if coverage := decode_coverage(snapshot.progress.read_state(entry.job + COVERAGE, partition)):
            omissions += [omission for omission in coverage.omissions if omission.output.table == entry.name]
            is_catching_up |= any(output.table == entry.name for gap in coverage.pending_gaps for output in gap.outputs)

    notes = [omission.describe(entry.job_name) for omission in merge_omissions(omissions)]
    if is_catching_up:
        notes.append("its step was added or restored, and has earlier rows to catch up on")
    return tuple(notes)


def _read_status(snapshot: InternalSnapshot, entry: CatalogEntry) -> TableStatus:
    if entry.kind == "batch":
        return BATCH_STATUS
    if entry.kind == "view":
        stored = [other.name for other in snapshot.catalog if other.kind == "stored"]
        defined = {*list_views(snapshot), WIDE, "devices", *stored}
        missing = [name for name in entry.reads if name not in defined and describe_source(snapshot, name).is_missing]
        return replace(VIEW_STATUS, waiting_for=tuple(missing))
    if entry.kind == "paused":
        problem = format_pause(entry.options["reason"])
        return TableStatus("none", "the last refresh", Progress(), is_behind=True, problem=problem)
    if entry.kind == "keyed":
        return read_step_status(snapshot, entry)
    if entry.kind == "final":
        return read_final_status(snapshot, entry)
    return read_stored_status(snapshot, entry)
