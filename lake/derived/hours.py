"""The view `readings_1h`: `readings_1m` summed up by the hour, for queries over months and years.

Its rows are stored in the derived table `edgewater_readings_1h`, which maintenance refreshes (see
`lake.maintenance.hourly_rollup`). That table belongs to no job and is not in the catalog. It has a name of its own so
that a user's table can take the name of the view at any time.

Guarantees: in every snapshot the view equals a recomputation from the minutes, however much of it is stored. Only hours
whose minutes have expired differ: they stay until their own retention deletes them.
"""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from lake.derived.hours_definition import HOURS_SQL, find_expired_hours_end, hours_outlive_minutes, select_with_mean
from lake.derived.merging import Merger
from lake.derived.plan import Plan
from lake.derived.planner import plan_in_snapshot
from lake.derived.slicing import Slicer
from lake.snapshots.progress import Progress
from lake.tables.minute_view import MINUTES
from lake.tables.row_regions import region_condition
from lake.tables.schema import STORED_HOURS
from lake.transaction_log.regions import EVERYTHING, clip_region

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

HOURS_INPUTS = (STORED_HOURS, MINUTES)
"""The tables that the SQL from `select_hours()` reads."""


def plan_hours(snapshot: InternalSnapshot) -> Plan:
    return plan_in_snapshot(snapshot, STORED_HOURS, HOURS_SQL)


def select_hours(snapshot: InternalSnapshot) -> str:
    """Return the SELECT of the view: the stored hours, and those that have changed since they were stored."""
    if STORED_HOURS not in snapshot.tables:
        return select_with_mean(HOURS_SQL)

    plan = plan_hours(snapshot)
    progress = snapshot.progress.read_progress(STORED_HOURS) or Progress()
    slicer = Slicer(snapshot, STORED_HOURS, plan, progress)
    changed = EVERYTHING
    if progress.definition == plan.fingerprint:
        # The snapshot may be older than the progress.
        processed = min(progress.processed, snapshot.transaction)
        pending = replace(progress, processed=processed)
        changed = Merger(snapshot).find_changed(STORED_HOURS, slicer, pending)

    select = f"FROM {STORED_HOURS}"
    # The horizon follows the expiry of minutes only at the next refresh.
    frozen_end = find_expired_hours_end(snapshot) if hours_outlive_minutes(snapshot) else progress.horizon
    if changed := clip_region(changed, frozen_end):
        is_changed = region_condition(changed, plan.time, plan.device)
        select += f" WHERE ({is_changed}) IS NOT TRUE UNION ALL BY NAME ({slicer.select(changed)})"
    return select_with_mean(select)
