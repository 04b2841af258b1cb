"""Move the tables and views of all jobs to the project's time zone after it has been changed.

The lake records the zone that the catalog follows. Only entries in that zone move, so one that had another zone before
the record existed keeps it. The engines treat a new zone like an edited query.

Guarantees: the entries and the record change in one transaction, so a crash loses no change. Frozen and final results
stay as they are.
"""

import logging
from functools import partial

import msgspec

from edgewater.errors import RejectError
from lake.commits import Commits
from lake.derived.frozen_results import has_results
from lake.derived.horizons import find_lost_horizon, find_refusal, read_retentions
from lake.derived.planner import plan_in_snapshot
from lake.project_zone import CATALOG_ZONE_POSITION, read_catalog_zone
from lake.refresh.catalog_change import CatalogChange, change_catalog
from lake.refresh.release import fence_table, forget_table
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import REFRESH, SLOTS, Progress
from lake.transaction_log.regions import BEFORE_ALL, EVERYTHING, clip_region
from stream_jobs.jobs.job import DEFAULT_JOB, Job
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN
from stream_jobs.jobs.queries import LATE_SUFFIX, QueryChecker

from .step_edits import mark_edited_steps
from .steps.state_entries import StateTable
from .table_zones import list_read_views

_log = logging.getLogger("edgewater.worker")


def follow_project_zone(lake: Commits, timezone: str) -> None:
    """Move the catalog to `timezone`, which is the project's. Raise RetryError if the lake is unavailable."""
    for warning in change_catalog(lake, partial(plan_zone_change, timezone=timezone)).warnings:
        _log.warning("%s", warning)


def plan_zone_change(change: CatalogChange, timezone: str, *, job_name: str | None = None) -> None:
    """Fill in the change that moves the catalog to `timezone`. With `job_name`, warn only of that job's entries."""
    previous_zone = read_catalog_zone(change.snapshot.progress)
    if previous_zone in (None, timezone):
        return

    candidates = {entry.name for entry in change.entries if _is_movable(entry) and entry.timezone == previous_zone}
    moving = candidates - _list_kept_names(change, timezone)
    _keep_readers_and_views_together(change, moving, timezone)

    old = {entry.name: entry for entry in change.entries}
    moved = [entry for entry in change.entries if _is_movable(entry) and entry.name in moving]
    change.entries = [entry.with_timezone(timezone) if entry in moved else entry for entry in change.entries]
    for entry in moved:
        fence_table(change, entry)
        progress = change.read_progress(entry.name) if entry.kind == "stored" else None
        if progress is not None and progress.horizon > BEFORE_ALL:
            # The horizon is that of the old windows, and no result lies before it, so the table starts afresh.
            forget_table(change, entry.name)
            change.states[entry.name + REFRESH, 0] = msgspec.json.encode(Progress(readings=progress.readings))
    mark_edited_steps(change, old, {entry.name: entry for entry in change.entries}, ())
    change.states[CATALOG_ZONE_POSITION] = timezone.encode()

    if names := [entry.name for entry in moved if job_name in (None, entry.job_name)]:
        change.warnings.append(
            f"the time zone of {', '.join(names)} changes from {previous_zone} to {timezone}, so the results are "
            "computed and exported again"
        )


def _is_movable(entry: CatalogEntry) -> bool:
    return entry.kind in ("view", "stored")


def _list_kept_names(change: CatalogChange, timezone: str) -> set[str]:
    """Return the tables whose results cannot be computed again, and the views that they read."""
    views = {entry.name: entry for entry in change.entries if entry.kind == "view"}
    kept = set()
    for entry in change.entries:
        if entry.kind == "final":
            kept.add(entry.name + LATE_SUFFIX)
        if entry.kind == "final" or _is_frozen(change, entry, timezone):
            kept.add(entry.name)
            kept.update(view.name for view in list_read_views(entry, views, set()))
    return kept


def _is_frozen(change: CatalogChange, entry: CatalogEntry, timezone: str) -> bool:
    if entry.kind == "stored":
        return _is_query_frozen(change.snapshot, entry, change.read_progress(entry.name) or Progress(), timezone)
    if entry.kind == "keyed":
        slots = [change.read_progress(entry.progress_name, slot) or Progress() for slot in range(SLOTS)]
        return _is_step_frozen(change.snapshot, entry, max(slots, key=lambda progress: progress.horizon))
    return False


def _is_query_frozen(snapshot: InternalSnapshot, entry: CatalogEntry, progress: Progress, timezone: str) -> bool:
    """Return True if retention keeps a stored table from being computed again in `timezone`."""
    try:
        plans = [plan_in_snapshot(snapshot, entry.name, entry.query, zone) for zone in (entry.timezone, timezone)]
    except RejectError:
        return progress.horizon > BEFORE_ALL  # The engine reports a query that has no plan.

    old_plan, new_plan = plans
    retentions = read_retentions(snapshot.progress, old_plan.tables)
    if find_refusal(old_plan, progress, retentions) or find_refusal(new_plan, None, retentions):
        return True  # The margins of local windows can be too long for the retention.

    horizon = max(progress.horizon, *(find_lost_horizon(plan, retentions) for plan in plans))
    return has_results(snapshot, entry.name, clip_region(EVERYTHING, end=horizon), old_plan.time)


def _is_step_frozen(snapshot: InternalSnapshot, entry: CatalogEntry, progress: Progress) -> bool:
    retentions = read_retentions(snapshot.progress, progress.keep_from)
    horizon = max([progress.horizon, *(retention.cutoff for retention in retentions.values())])
    if horizon == BEFORE_ALL:
        return False
    if has_results(snapshot, entry.name, clip_region(EVERYTHING, end=horizon), ROW_TS_COLUMN):
        return True
    return StateTable(entry.job, entry.progress_name).has_state_before(snapshot, horizon)


def _keep_readers_and_views_together(change: CatalogChange, moving: set[str], timezone: str) -> None:
    """Remove names from `moving` until no query would read a view of another zone and get other rows than it has."""
    checker = QueryChecker(Job(DEFAULT_JOB), change.snapshot)
    views = {entry.name: entry for entry in change.entries if entry.kind == "view"}
    pairs = [
        (reader, view) for reader in change.entries if reader.query for view in list_read_views(reader, views, set())
    ]

    is_settled = False
    while not is_settled:
        is_settled = True
        for reader, view in pairs:
            if (reader.name in moving) == (view.name in moving):
                continue
            reader_zone = timezone if reader.name in moving else reader.timezone
            view_zone = timezone if view.name in moving else view.timezone
            if reader_zone != view_zone and checker.differs_in_zone(view.with_timezone(view_zone), reader_zone):
                moving -= {reader.name, view.name}
                is_settled = False
