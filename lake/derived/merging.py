"""Merge on read: show a stored table as it will be after its next refresh.

A query sees the stored rows outside the invalid region, and the table's definition evaluated inside it. So results are
as current as the rows under them, also while no engine runs, and nothing is written while nobody reads.

Limits: full refreshes, windows of more than a day, and tables that are paused or failing show their stored rows.
So do results that a refresh has just frozen, for the moment until that refresh is published. After an edit of the
query or of a lookup table that changes the carried rows, a table shows its stored rows until its next refresh.
A failure that no refresh has recorded yet is found by probes, after a query has failed (see `last_good_results.py`).
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from typing import TYPE_CHECKING

from edgewater.errors import RejectError
from lake.derived.frozen_results import explain_hidden_columns
from lake.derived.horizons import find_lost_horizon, find_refusal, has_outdated_carry, read_retentions
from lake.derived.plan import Plan
from lake.derived.planner import plan_in_snapshot
from lake.derived.result_types import cast_results
from lake.derived.slicing import Slicer, find_uncommitted_region
from lake.query.limits import QueryLimits
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.merged_table import MergedTable, name_stored_rows
from lake.snapshots.progress import Progress
from lake.tables.row_regions import region_condition
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.invalidations import find_device_column, find_time_axis
from lake.transaction_log.regions import EVERYTHING, Region, clip_region, merge_spans

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

__all__ = ["Merger", "plan_stored_table"]

_log = logging.getLogger("edgewater.lake")


def plan_stored_table(snapshot: InternalSnapshot, entry: CatalogEntry, progress: Progress | None) -> Plan:
    """Return the plan by which a stored table is refreshed. Raise RejectError if it has none."""
    plan = plan_in_snapshot(snapshot, entry.name, entry.query, entry.timezone)
    if progress is not None and progress.distrusted == plan.fingerprint:
        return plan.without_reach(progress.check_failure)
    return plan


class Merger:
    """Builds the merged views of one snapshot, each at most once.

    With `probe_limits`, it computes the pending results of each table first, and shows the stored rows if that fails.
    """

    def __init__(self, snapshot: InternalSnapshot, probe_limits: QueryLimits | None = None) -> None:
        self._probe_limits = probe_limits
        self._snapshot = snapshot
        self._entries = {entry.name: entry for entry in snapshot.catalog if entry.kind == "stored"}
        self._merged: dict[str, MergedTable | None] = {}

    def find_required(self, names: Collection[str]) -> list[MergedTable]:
        """Return the views for the stored tables among `names`, each after those it reads."""
        required: dict[str, MergedTable] = {}

        def require(name: str) -> None:
            if name not in required and (merged := self.get(name)) is not None:
                for table in merged.reads:
                    require(table)
                required[name] = merged

        for name in self._entries:
            if name in names:
                require(name)
        return [*required.values()]

    def get(self, table: str) -> MergedTable | None:
        """Return the view for `table`, or None if readers get the table as it is."""
        if table in self._entries and table not in self._merged:
            self._merged[table] = None  # While the view is built, and if that fails.
            entry = self._entries[table]
            progress = self._snapshot.progress.read_progress(table)
            try:
                self._merged[table] = self._merge(entry, progress)
            except RejectError as error:
                _log.warning("table %s shows the results of its last refresh: %s", table, error)
                self._merged[table] = self._show_stored(entry, progress)
        return self._merged.get(table)

    def _show_stored(self, entry: CatalogEntry, progress: Progress | None) -> MergedTable | None:
        """Return a view that hides the columns of earlier definitions, if the table has any."""
        stored = [column.name for column in self._snapshot.stored_columns(entry.name)]
        names = [name for name in (() if progress is None else progress.columns) if name in stored]
        if not names or names == stored:
            return None
        columns = ", ".join(map(quote_identifier, names))
        return MergedTable(entry, f"SELECT {columns} FROM {quote_identifier(name_stored_rows(entry.name))}")  # noqa: S608

    def _merge(self, entry: CatalogEntry, progress: Progress | None) -> MergedTable | None:
        snapshot = self._snapshot
        # A dropped table whose name is used again is as good as new.
        exists = entry.name in snapshot.tables and (progress is not None or bool(snapshot.files(entry.name)))
        if exists and progress is None:
            return None  # Nothing is known about the rows until the engine has adopted them.

        plan = plan_stored_table(snapshot, entry, progress)
        retentions = read_retentions(snapshot.progress, plan.tables)
        progress = progress or Progress()
        is_current = progress.definition == plan.fingerprint
        if problem := find_refusal(plan, progress, retentions) or (progress.error if is_current else ""):
            raise RejectError(problem)
        if (
            plan.missing
            or not plan.is_merged_on_read
            or has_outdated_carry(plan, progress, snapshot.journal, retentions)
        ):
            return self._show_stored(entry, progress)

        slicer = Slicer(snapshot, entry.name, plan, progress)
        changed = self.find_changed(entry.name, slicer, progress) if is_current and exists else EVERYTHING
        changed = clip_region(changed, max(progress.horizon, find_lost_horizon(plan, retentions)))
        if not changed:
            return self._show_stored(entry, progress)

        stored = {column.name: column for column in snapshot.stored_columns(entry.name)}
        columns = [stored[name] for name in progress.columns] if is_current and exists else slicer.find_columns()
        if problem := explain_hidden_columns(snapshot, entry.name, plan.time, progress, (c.name for c in columns)):
            raise RejectError(problem)
        select = recomputed = cast_results(slicer.select(changed), columns)
        if self._probe_limits is not None and exists:
            slicer.with_limits(self._probe_limits).probe(select)
        elif plan.unguarded_sql:  # A row without a zone must fail here, and not in the reader's query.
            slicer.probe(select)

        # The stored rows still answer for everything outside the changed region.
        if exists and changed != EVERYTHING:
            names = ", ".join(quote_identifier(column.name) for column in columns if column.name in stored)
            device = plan.device if plan.device in stored else None
            is_date = plan.time in stored and stored[plan.time].type == "date"
            is_changed = region_condition(changed, plan.time, device, is_date=is_date)
            select += f" UNION ALL BY NAME SELECT {names} FROM {quote_identifier(name_stored_rows(entry.name))}"  # noqa: S608
            select += f" WHERE ({is_changed}) IS NOT TRUE"
        return MergedTable(
            entry, select, tuple(slicer.carried.values()), tuple(plan.reads), changed, recomputed, tuple(columns)
        )

    def find_changed(self, table: str, slicer: Slicer, progress: Progress) -> Region:
        """Return the results that can differ from the stored rows of `table`, whose definition has not changed."""
        snapshot = self._snapshot

        def find_changes(source: str) -> Region:
            committed = snapshot.journal.find_changes(source, progress.processed)
            return (*committed, *find_uncommitted_region(snapshot, source), *self.find_pending(source))

        # The progress may belong to a refresh that this snapshot does not have yet.
        unpublished = snapshot.journal.find_changes(table, snapshot.transaction)
        if unpublished and not self._shares_axes(table, slicer.plan):
            return EVERYTHING
        return merge_spans(
            (*progress.invalid, *progress.provisional, *unpublished, *slicer.find_affected(find_changes))
        )

    def find_pending(self, table: str) -> Region:
        """Return where a merged table can differ from its stored rows, by the columns by which others read it."""
        merged = self.get(table)
        if merged is None or not merged.changed:
            return ()
        progress = self._snapshot.progress.read_progress(merged.entry.name)
        plan = plan_stored_table(self._snapshot, merged.entry, progress)
        return merged.changed if self._shares_axes(merged.entry.name, plan) else EVERYTHING

    def _shares_axes(self, table: str, plan: Plan) -> bool:
        """Return True if the regions of the plan and of the journal refer to the same columns of `table`."""
        columns = self._snapshot.stored_columns(table)
        return plan.time == find_time_axis(columns) and plan.device in (None, find_device_column(columns))
