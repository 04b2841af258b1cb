"""Keep the results of a stored table when the minutes that it reads change from a view to a table.

The minutes stay the same, but their sums can be rounded differently. A recomputation would change the last digits of
old results, and exports would send those again.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

from lake.derived.horizons import find_keep_from, has_outdated_carry
from lake.derived.merging import plan_stored_table
from lake.derived.plan import Plan
from lake.derived.slicing import Slicer
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.progress import Progress, Retention
from lake.tables.minute_view import MINUTES, get_last_switch
from lake.transaction_log.regions import Region, clip_region, merge_spans

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


def carry_past_switch(
    snapshot: InternalSnapshot, entry: CatalogEntry, plan: Plan, progress: Progress, retentions: Mapping[str, Retention]
) -> Progress:
    """Return `progress` as that of `plan` if only the switch has changed the plan, and otherwise as it is."""
    switch = get_last_switch(snapshot.positions)
    has_switched = progress.processed < switch <= snapshot.transaction and not snapshot.minutes_are_view
    if not has_switched or MINUTES not in plan.tables:
        return progress

    earlier = snapshot.with_minute_view()
    earlier_plan = plan_stored_table(earlier, entry, progress)
    if earlier_plan.fingerprint != progress.definition:
        return progress
    if has_outdated_carry(earlier_plan, progress, snapshot.journal, retentions):
        return progress

    def find_changes(table: str) -> Region:
        # Up to the switch, the minutes have changed only with the readings.
        return () if table == MINUTES else snapshot.journal.find_changes(table, progress.processed)

    affected = Slicer(earlier, entry.name, earlier_plan, progress).find_affected(find_changes)
    return replace(
        progress,
        definition=plan.fingerprint,
        shape=plan.shape,
        windows=plan.windows,
        carry=plan.carry,
        processed=switch,
        invalid=clip_region(merge_spans((*progress.invalid, *affected)), progress.horizon),
        keep_from=find_keep_from(plan, progress.horizon, retentions),
    )
