"""Merge on read: show a stored table as it will be after its next refresh.

A query sees the stored rows outside the invalid region, and the table's definition evaluated inside it. So results are
as current as the rows under them, also while no engine runs, and nothing is written while nobody reads.

Guarantees: a table whose refresh fails never shows its old rows instead. Its failed results are computed by the reader,
so a query gets exact rows or an error. If it needs a full refresh, all its queries fail.

Limits: full refreshes, windows of more than a day, and paused tables show their stored rows.
So do results that a refresh has just frozen, for the moment until that refresh is published. After an edit of the
query or of a lookup table that changes the carried rows, a table shows its stored rows until its next refresh.
"""

from collections.abc import Collection
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from edgewater.errors import RejectError
from edgewater.protocol.fixed_phrases import NO_ZONE, is_pause
from lake.derived.frozen_results import explain_hidden_columns
from lake.derived.horizons import find_lost_horizon, find_refusal, has_outdated_carry, read_retentions
from lake.derived.plan import Plan
from lake.derived.planner import plan_in_snapshot
from lake.derived.result_types import cast_results
from lake.derived.slicing import Slicer, find_uncommitted_region
from lake.query.limits import QueryLimits
from lake.snapshots.catalog import CatalogEntry, list_upstream_names
from lake.snapshots.merged_table import MergedTable, name_stored_rows
from lake.snapshots.progress import Progress
from lake.tables.row_regions import region_condition
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.invalidations import find_device_column, find_time_axis
from lake.transaction_log.records import Column
from lake.transaction_log.regions import EVERYTHING, Region, clip_region, merge_spans

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


def plan_stored_table(snapshot: InternalSnapshot, entry: CatalogEntry, progress: Progress | None) -> Plan:
    """Return the plan by which a stored table is refreshed. Raise RejectError if it has none."""
    plan = plan_in_snapshot(snapshot, entry.name, entry.query, entry.timezone)
    if progress is not None and progress.distrusted == plan.fingerprint:
        return plan.without_reach(progress.check_failure)
    return plan


class Merger:
    """Builds the merged views of one snapshot, each at most once."""

    def __init__(self, snapshot: InternalSnapshot) -> None:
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
                self._merged[table] = self._refuse(entry, progress, _describe_failure(table, str(error)))
        return self._merged.get(table)

    def _select_stored(self, entry: CatalogEntry, progress: Progress | None) -> MergedTable:
        """Return a view of the stored rows, without the columns of earlier definitions."""
        stored = [column.name for column in self._snapshot.stored_columns(entry.name)]
        names = [name for name in (() if progress is None else progress.columns) if name in stored] or stored
        if names == stored:
            return MergedTable(entry, None)
        columns = ", ".join(map(quote_identifier, names))
        return MergedTable(entry, f"SELECT {columns} FROM {quote_identifier(name_stored_rows(entry.name))}")  # noqa: S608

    def _show_stored(self, entry: CatalogEntry, progress: Progress | None) -> MergedTable | None:
        view = self._select_stored(entry, progress)
        return view if view.select else None

    def _pause(self, entry: CatalogEntry, progress: Progress) -> MergedTable:
        return replace(self._select_stored(entry, progress), is_paused=True)

    def _refuse(self, entry: CatalogEntry, progress: Progress | None, failure: str) -> MergedTable:
        return replace(self._select_stored(entry, progress), refusal=failure)

    def _find_recorded_failure(self, names: Collection[str]) -> str:
        """Return why the last refresh of one of these stored tables has failed, or "" if none has."""
        for name in sorted(self._entries.keys() & names):
            progress = self._snapshot.progress.read_progress(name)
            if progress is not None and progress.error and not is_pause(progress.error):
                return _describe_failure(name, progress.error)
        return ""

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
        if find_refusal(plan, progress, retentions) or (is_current and is_pause(progress.error)):
            return self._pause(entry, progress)
        if plan.missing:
            return self._show_stored(entry, progress)

        # Refreshes read the stored rows of their inputs, so the failure of an input leaves this table behind too.
        failure = self._find_recorded_failure(list_upstream_names(snapshot.catalog, [entry.name]))
        if plan.full_refresh_reason or has_outdated_carry(plan, progress, snapshot.journal, retentions):
            return self._refuse(entry, progress, failure) if failure else self._show_stored(entry, progress)
        if not (plan.is_merged_on_read or failure):
            return self._show_stored(entry, progress)
        for source in plan.tables:
            if (merged := self.get(source)) is not None and merged.refusal:
                return self._refuse(entry, progress, merged.refusal)

        slicer = Slicer(snapshot, entry.name, plan, progress)
        changed = self.find_changed(entry.name, slicer, progress) if is_current and exists else EVERYTHING
        changed = clip_region(changed, max(progress.horizon, find_lost_horizon(plan, retentions)))
        if not changed:
            return self._show_stored(entry, progress)

        stored = {column.name: column for column in snapshot.stored_columns(entry.name)}
        # If an edited query has only failed so far, the progress still has the columns of the earlier one.
        has_columns = is_current and exists and not progress.error
        columns = tuple(stored[name] for name in progress.columns) if has_columns else slicer.find_columns()
        if explain_hidden_columns(snapshot, entry.name, plan.time, progress, (column.name for column in columns)):
            return self._pause(entry, progress)
        select = recomputed = cast_results(slicer.select(changed), columns)
        if plan.unguarded_sql and not (retentions or failure) and _lacks_zone(slicer, select):
            return self._pause(entry, progress)  # The next refresh changes the table to a full refresh.

        # The stored rows still answer for everything outside the changed region.
        if exists and changed != EVERYTHING:
            names = ", ".join(quote_identifier(column.name) for column in columns if column.name in stored)
            device = plan.device if plan.device in stored else None
            is_date = plan.time in stored and stored[plan.time].type == "date"
            is_changed = region_condition(changed, plan.time, device, is_date=is_date)
            select += f" UNION ALL BY NAME SELECT {names} FROM {quote_identifier(name_stored_rows(entry.name))}"  # noqa: S608
            select += f" WHERE ({is_changed}) IS NOT TRUE"

        find_failure = partial(self._find_failure, entry.name, slicer, changed, columns)
        carried = tuple(slicer.carried.values())
        return MergedTable(
            entry, select, carried, tuple(plan.reads), changed, recomputed, columns, plan.device_inputs, find_failure
        )

    def _find_failure(
        self, table: str, slicer: Slicer, changed: Region, columns: tuple[Column, ...], limits: QueryLimits
    ) -> str:
        """Return why the `changed` results of `table` fail, or "" if they work or the time in `limits` runs out."""
        from lake.derived.failing_rows import FailedQuery, FailingRowFinder  # Imported late, since most queries work.
        from lake.query.errors import QueryValueError

        if failure := self._find_recorded_failure([table]):
            return failure

        slicer = slicer.with_limits(limits)
        try:
            slicer.probe(cast_results(slicer.select(changed), columns))
        except QueryValueError as error:
            sql = cast_results(slicer.select_unbound(changed), columns)
            return _describe_failure(table, FailingRowFinder().explain(FailedQuery(slicer, sql, changed, error)))
        except RejectError:
            return ""  # The reader gets the error of its own query.
        return ""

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
        pending = (*progress.invalid, *progress.failed, *progress.provisional)
        return merge_spans((*pending, *unpublished, *slicer.find_affected(find_changes)))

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


def _describe_failure(table: str, error: str) -> str:
    return f"table {table} fails: {error}"


def _lacks_zone(slicer: Slicer, select: str) -> bool:
    """Return True if `select` fails on a row without a time zone. The reader's query meets any other error itself."""
    try:
        slicer.probe(select)
    except RejectError as error:
        return NO_ZONE in str(error)
    return False
