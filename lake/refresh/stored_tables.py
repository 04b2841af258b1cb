"""Refresh a table that a query with `stored=True` defines: recompute its invalid region, and replace what differs.

Guarantees: rows, progress and carried rows are committed together, and nothing else is remembered. So a refresh can be
killed at any point, and of two engines that refresh the same table, one is fenced.

Limits: a table is refreshed at most every `INTERVAL_S`, except while it catches up or is new. Tables that are not
merged on read, and failing ones, get a tenth of the time, but pause for at most `PAUSE_S_MAX`.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import pyarrow as pa
from msgspec.structs import replace

from edgewater.errors import RejectError
from edgewater.protocol.fixed_phrases import HAD_NO_ZONE, NO_ZONE, format_pause
from edgewater.system.clock import Clock
from edgewater.system.pacing import compute_period_s
from lake.commits import Commits
from lake.derived import evaluation
from lake.derived.failing_rows import FailedQuery, FailingRowFinder
from lake.derived.first_freeze import may_be_premature, may_freeze, plan_first_freeze
from lake.derived.former_view import carry_past_switch
from lake.derived.frozen_results import (
    explain_hidden_columns,
    find_excluded_before,
    find_unapplied_changes,
    has_results,
)
from lake.derived.future_horizons import find_frozen_end, find_reopening_range, lower_horizon, remove_horizon
from lake.derived.horizons import (
    find_horizon,
    find_keep_from,
    find_lost_horizon,
    find_next_cutoff,
    find_refusal,
    has_outdated_carry,
    read_retentions,
)
from lake.derived.merging import Merger, plan_stored_table
from lake.derived.plan import HOUR_US, Plan
from lake.derived.readers import is_input_backfilling
from lake.derived.result_types import cast_results
from lake.derived.slicing import Slicer, find_uncommitted_region
from lake.query.engine import QueryLimits
from lake.query.errors import QueryValueError
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import REFRESH, Progress, Retention
from lake.tables.row_regions import format_time
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, EVERYTHING, Region, Span, clip_region, merge_spans

from .device_ranges import Part, find_device_ranges
from .replacement import Replacement, commit_replacements, plan_replacement

INTERVAL_S = 60.0
ERROR_CHARACTERS_MAX = 1000
PAUSE_S_MAX = 1200.0
_REPORTED_SPANS_MAX = 4
_UNCUT_US_MAX = 6 * HOUR_US
"""So short a time is divided only by device, which saves a pass over its rows to count them by time."""
_FIRST_INTERVAL_S = 5.0
"""The interval in a table's first minute, until it has results. On a new site, the first refresh can come before the
first readings, and then finds nothing or fails for lack of their columns."""


@dataclass(frozen=True, slots=True)
class EngineContext:
    """What all tables of an engine share. `retention_s` has the ages from the settings, by table."""

    lake: Commits
    clock: Clock
    retention_s: Mapping[str, int]
    limits: QueryLimits

    def read_trusted_time(self) -> int:
        """Return the time by which results may be frozen."""
        return self.lake.coordinator.find_trusted_time(self.clock.time_us())


class StoredTable:
    """Schedules the refreshes of one stored table."""

    def __init__(self, context: EngineContext, entry: CatalogEntry) -> None:
        self._context = context
        self._entry = entry
        self._due_s = float("-inf")
        self._new_until_s = context.clock.monotonic_s() + INTERVAL_S
        self._cuts: list[int] = []
        self._last_look: object = None
        self._failing_rows = FailingRowFinder()

    def run(self, snapshot: InternalSnapshot) -> bool:
        """Refresh a part of the table if that is due. Return True if a transaction was committed."""
        clock = self._context.clock
        started_s = clock.monotonic_s()
        # Without a change to the lake, only the horizon can move.
        look = snapshot.transaction, snapshot.uncommitted_file_names, started_s // INTERVAL_S
        if started_s < self._due_s or look == self._last_look:
            return False

        refresh = _Refresh(self._context, snapshot, self._entry, self._failing_rows)
        refresh.compute(self._cuts)
        is_committed = refresh.commit()
        self._last_look = look
        if refresh.has_results:
            self._new_until_s = started_s

        is_catching_up = bool(refresh.progress.invalid) and not refresh.has_failed
        if refresh.has_queried and not is_catching_up:
            is_costly = refresh.progress.error or not refresh.is_merged_on_read
            period_s = compute_period_s(clock.monotonic_s() - started_s, PAUSE_S_MAX) if is_costly else 0.0
            interval_s = _FIRST_INTERVAL_S if started_s < self._new_until_s else INTERVAL_S
            self._due_s = started_s + max(interval_s, period_s)
        return is_committed


def refresh_without_holding(
    context: EngineContext,
    snapshot: InternalSnapshot,
    entry: CatalogEntry,
    plan: Plan,
    retentions: Mapping[str, Retention],
    cuts: list[int],
    part: Part | None,
) -> tuple[Progress, Part | None]:
    """Refresh the next part of a table for which retention does not wait, or the next range of devices of `part`.

    Return the table's progress, and what is left of the part (see `device_ranges.py`). Results are frozen up to the
    cutoffs in `retentions`. Raise RejectError if the query cannot run at all.
    """
    refresh = _Refresh(context, snapshot, entry, FailingRowFinder(), divides_by_device=True)
    if part is not None and refresh.can_continue(plan, retentions, part):
        refresh.recompute_part(plan, part)
    else:
        refresh.compute_with_plan(plan, retentions, cuts)
    refresh.progress = replace(refresh.progress, keep_from={})
    refresh.commit()

    if refresh.rest is None:
        return refresh.progress, None
    return refresh.progress, replace(refresh.rest, transaction=refresh.transaction)


class _Refresh:
    """One refresh of one table, in one snapshot. `progress` is updated step by step, and committed at the end."""

    def __init__(
        self,
        context: EngineContext,
        snapshot: InternalSnapshot,
        entry: CatalogEntry,
        failing_rows: FailingRowFinder,
        *,
        divides_by_device: bool = False,
    ) -> None:
        self._divides_by_device = divides_by_device
        self._context = context
        self._failing_rows = failing_rows
        self._snapshot = snapshot
        self._entry = entry
        self._stored = snapshot.progress.read_progress(entry.name)
        self._replacement = Replacement()
        self._carry: dict[str, pa.Table] | None = None
        self.progress = self._stored or Progress()
        self.transaction = snapshot.progress.get_transaction(entry.name + REFRESH)
        self.rest: Part | None = None
        self.has_queried = self.has_failed = self.is_merged_on_read = False

    @property
    def has_results(self) -> bool:
        """Whether this refresh adds rows."""
        return self._replacement.appended is not None and self._replacement.appended.num_rows > 0

    def compute(self, cuts: list[int]) -> None:
        """Find the rows and the progress to commit. `cuts` is kept between refreshes (see `_choose_cut()`)."""
        try:
            plan = plan_stored_table(self._snapshot, self._entry, self._stored)
            retentions = read_retentions(self._snapshot.progress, plan.tables, self._context.retention_s)
            self.is_merged_on_read = plan.is_merged_on_read
            if refusal := find_refusal(plan, self._stored, retentions):
                self.progress = replace(self.progress, error=format_pause(refusal))
            elif not plan.missing:
                self.progress = carry_past_switch(self._snapshot, self._entry, plan, self.progress, retentions)
                self._plan_first_freeze(plan, retentions)
                self._note_unapplied_changes(plan, retentions)
                self.compute_with_plan(plan, retentions, cuts)
                if NO_ZONE in self.progress.error and not retentions:
                    self._refresh_rows_without_zone(plan, cuts)
        except RejectError as error:
            self._replacement = Replacement()
            self.has_queried = self.has_failed = True
            self.progress = replace(self.progress, error=str(error)[:ERROR_CHARACTERS_MAX])

    def commit(self) -> bool:
        """Commit what has changed, and return True if there was anything."""
        if self.progress == (self._stored or Progress()) and not self._replacement:
            return False
        table = self._entry.name
        store = self._snapshot.progress
        progress = self.progress
        if not (progress.invalid or progress.error):
            progress = replace(progress, refreshed_us=self._context.clock.time_us())
        links = [store.update_progress(table, progress)]
        links += [] if self._carry is None else [store.update_carry(table, self._carry)]
        self.transaction = commit_replacements(self._context.lake, {table: self._replacement}, links)
        return True

    def compute_with_plan(self, plan: Plan, retentions: Mapping[str, Retention], cuts: list[int]) -> None:
        self._lower_future_horizon(plan, retentions)
        if has_outdated_carry(plan, self.progress, self._snapshot.journal, retentions):
            self._choose_carry_again(plan, retentions)
        if self.progress.definition != plan.fingerprint:
            self._start_definition(plan, retentions)
            cuts.clear()

        provisional = self._collect_changes(plan)
        if (lost := find_lost_horizon(plan, retentions)) > self.progress.horizon:
            self._skip_expired(plan, retentions, lost)
        if self.progress.invalid or self.progress.failed:
            self.has_queried = True
            self.recompute_part(plan, self._choose_part(plan, cuts))
        else:
            self.progress = replace(self.progress, error="")
        if self._replacement or not self.progress.failed:  # A query that has never worked pins no column.
            self.progress = replace(self.progress, readings=plan.readings)
        self.progress = replace(self.progress, provisional=clip_region(provisional, self.progress.horizon))

        # Retention waits for the horizon, which may pass the next cutoff only when the results before it are finished.
        now_us = self._context.read_trusted_time()
        cutoffs = {table: find_next_cutoff(item.age_s, now_us) for table, item in retentions.items() if item.age_s}
        horizon = find_horizon(plan, cutoffs)
        is_due = horizon > self.progress.horizon and may_freeze(self.progress, now_us)
        if is_due and self._is_finished_before(plan, horizon):
            self._move_horizon(self._slice(plan), retentions, horizon)
        elif self._keeps_too_much(plan, retentions):
            self._move_horizon(self._slice(plan), retentions, self.progress.horizon)

    def _plan_first_freeze(self, plan: Plan, retentions: Mapping[str, Retention]) -> None:
        progress = self.progress
        now_us = self._context.read_trusted_time()
        if may_be_premature(progress, retentions):
            if find_frozen_end(self._slice(plan), self._entry.name, progress.horizon) > BEFORE_ALL:
                progress = replace(progress, first_freeze_us=now_us)
            else:
                # Rows that were left out may be the neighbors of later ones.
                end = AFTER_ALL if any(scan.neighbors for scan in plan.scans) else progress.horizon
                invalid = merge_spans((*progress.invalid, Span(BEFORE_ALL, end)))
                progress = replace(remove_horizon(plan, progress, retentions), invalid=invalid)

        deadline_us = plan_first_freeze(self._snapshot, progress, retentions, now_us)
        self.progress = replace(progress, first_freeze_us=deadline_us)

    def _lower_future_horizon(self, plan: Plan, retentions: Mapping[str, Retention]) -> None:
        allowed = find_reopening_range(plan, self.progress.horizon, retentions, self._context.clock.time_us())
        if allowed is None:
            return

        horizon = max(allowed.start, find_frozen_end(self._slice(plan), self._entry.name, self.progress.horizon))
        if horizon > allowed.end:
            return

        # New rows may belong to a window that stays frozen.
        without_carry = Slicer(self._snapshot, self._entry.name, plan, Progress(), self._context.limits)
        self.progress = replace(
            lower_horizon(plan, self.progress, retentions, horizon),
            invalid=clip_region(EVERYTHING, horizon),
            excluded_before=find_excluded_before(without_carry, horizon, retentions),
        )

    def _refresh_rows_without_zone(self, plan: Plan, cuts: list[int]) -> None:
        """Change to a full refresh, which such rows need. That is possible while no input has a retention."""
        self._replacement = Replacement()
        self.is_merged_on_read = False
        self.progress = replace(self.progress, distrusted=plan.fingerprint, check_failure=HAD_NO_ZONE)
        self.compute_with_plan(plan.without_reach(HAD_NO_ZONE), {}, cuts)

    def _keeps_too_much(self, plan: Plan, retentions: Mapping[str, Retention]) -> bool:
        """Return True if an input has got a retention since the horizon last moved."""
        needed = find_keep_from(plan, self.progress.horizon, retentions)
        return any(start == BEFORE_ALL < needed.get(table, start) for table, start in self.progress.keep_from.items())

    def _note_unapplied_changes(self, plan: Plan, retentions: Mapping[str, Retention]) -> None:
        for changed, frozen in find_unapplied_changes(self._slice(plan), self.progress, retentions).items():
            if has_results(self._snapshot, self._entry.name, frozen, plan.time, plan.device):
                applied_from = self.progress.applied_from | {changed: self.progress.horizon}
                self.progress = replace(self.progress, applied_from=applied_from)

    def _is_finished_before(self, plan: Plan, horizon: int) -> bool:
        """Return True if no result before `horizon` waits for a refresh of this table, or of one that it reads."""
        progress = self.progress
        if any(span.start < horizon for span in (*progress.invalid, *progress.failed, *progress.provisional)):
            return False
        if is_input_backfilling(self._snapshot, plan.tables, horizon):
            return False
        pending = self._slice(plan).find_affected(Merger(self._snapshot).find_pending)
        return not clip_region(pending, progress.horizon, horizon)

    def _slice(self, plan: Plan) -> Slicer:
        return Slicer(self._snapshot, self._entry.name, plan, self.progress, self._context.limits, self._carry)

    def _start_definition(self, plan: Plan, retentions: Mapping[str, Retention]) -> None:
        if plan.full_refresh_reason != self.progress.check_failure:  # The distrusted query has been edited.
            self.progress = replace(self.progress, check_failure="", distrusted="")
        self.progress = replace(
            self.progress,
            definition=plan.fingerprint,
            shape=plan.shape,
            windows=plan.windows,
            carry=plan.carry,
            processed=self._snapshot.transaction,
            invalid=clip_region(EVERYTHING, self.progress.horizon),
            failed=(),
            keep_from=find_keep_from(plan, self.progress.horizon, retentions),
        )

    def _choose_carry_again(self, plan: Plan, retentions: Mapping[str, Retention]) -> None:
        """Find the neighbors of an edited query among the rows that retention has not touched, and the carried ones.

        The horizon is ahead of the cutoff, so a series that was not silent in between gets its true neighbors.
        """
        progress = self.progress
        complete_from = {
            table: min(start, retentions.get(table, Retention()).cutoff) for table, start in progress.keep_from.items()
        }
        remaining = replace(progress, keep_from=complete_from)
        slicer = Slicer(self._snapshot, self._entry.name, plan, remaining, self._context.limits)
        self._carry = _find_carry(slicer, find_keep_from(plan, progress.horizon, retentions))
        start = max(complete_from.values(), default=BEFORE_ALL)
        if start > BEFORE_ALL:
            self.progress = replace(progress, searched=(Span(start, max(progress.keep_from.values())),))

    def _collect_changes(self, plan: Plan) -> Region:
        """Add the results that have changed to `invalid`, and return those that depend on uncommitted rows."""
        snapshot = self._snapshot
        progress = self.progress
        slicer = self._slice(plan)
        changes = {table: snapshot.journal.find_changes(table, progress.processed) for table in plan.tables}
        committed = slicer.find_affected(lambda table: changes[table])
        provisional = slicer.find_affected(lambda table: find_uncommitted_region(snapshot, table))
        invalid = merge_spans((*progress.invalid, *progress.provisional, *committed, *provisional))

        # Changes to the input of frozen results cannot be applied, so they are recorded for the status.
        too_late: list[Span] = []
        for table, region in changes.items():
            expired = clip_region(region, end=progress.keep_from.get(table, BEFORE_ALL))
            too_late += [span for span in expired if span.start > BEFORE_ALL]

        self.has_queried = bool(committed or provisional)
        self.progress = replace(
            progress,
            processed=snapshot.transaction if committed else progress.processed,
            invalid=clip_region(invalid, progress.horizon),
            ignored=merge_spans((*progress.ignored, *too_late), _REPORTED_SPANS_MAX),
        )
        return provisional

    def _skip_expired(self, plan: Plan, retentions: Mapping[str, Retention], horizon: int) -> None:
        """Freeze the results whose input retention has deleted without waiting for this table."""
        progress = self.progress
        lost = clip_region(merge_spans((*progress.invalid, *progress.failed)), progress.horizon, horizon)
        self._carry = {}  # Deleted rows may lie between the carried ones and the remaining ones.
        if progress.columns and any(scan.neighbors for scan in plan.scans):
            end = self._slice(plan).find_last_dependent(retentions, self._context.read_trusted_time())
            lost = (Span(progress.horizon, max(horizon + 1, end)),)
        if not progress.columns and not self._snapshot.progress.is_overtaken(self._entry.name):
            lost = ()  # A new table starts with the first window that retention has not touched.
            self.progress = replace(progress, excluded_before=horizon)

        self._move_horizon(self._slice(plan), retentions, horizon)
        self.progress = replace(
            self.progress,
            invalid=clip_region(progress.invalid, horizon),
            failed=clip_region(progress.failed, horizon),
            incomplete=merge_spans((*progress.incomplete, *lost), _REPORTED_SPANS_MAX),
        )

    def _move_horizon(self, slicer: Slicer, retentions: Mapping[str, Retention], horizon: int) -> None:
        keep_from = find_keep_from(slicer.plan, horizon, retentions)
        carry = _find_carry(slicer, keep_from)
        self._carry = carry if carry or slicer.carried else None
        # A warning about ignored rows lasts until the horizon moves again.
        is_reported = self._stored is not None and self._stored.ignored == self.progress.ignored
        ignored = () if is_reported else self.progress.ignored
        without_carry = Slicer(self._snapshot, self._entry.name, slicer.plan, Progress(), self._context.limits)
        excluded_before = find_excluded_before(without_carry, self.progress.excluded_before, retentions)
        self.progress = replace(
            self.progress, horizon=horizon, keep_from=keep_from, ignored=ignored, excluded_before=excluded_before
        )

    def _choose_part(self, plan: Plan, cuts: list[int]) -> Part:
        """Return the newest part of `invalid`, and all of `failed`."""
        slicer = self._slice(plan)
        failed = self.progress.failed
        invalid = _subtract_times(self.progress.invalid, failed)
        if self._divides_by_device and sum(span.end - span.start for span in invalid) <= _UNCUT_US_MAX:
            cuts.clear()
            cut = BEFORE_ALL
        else:
            cut = _choose_cut(slicer, invalid, cuts)

        newest = clip_region(invalid, cut)
        ranges = find_device_ranges(slicer, merge_spans((*newest, *failed))) if self._divides_by_device else ()
        return Part(cut, (newest, *((span,) for span in failed)), ranges)

    def can_continue(self, plan: Plan, retentions: Mapping[str, Retention], part: Part) -> bool:
        """Return False if the progress, the definition or the expiry of input has made the rest of `part` obsolete."""
        if (part.transaction, plan.fingerprint) != (self.transaction, self.progress.definition):
            return False
        return find_lost_horizon(plan, retentions) <= min(span.start for region in part.regions for span in region)

    def recompute_part(self, plan: Plan, part: Part) -> None:
        """Recompute the next range of devices of `part`. Only the last one changes the progress."""
        context = self._context
        table = self._entry.name
        progress = self.progress
        slicer = self._slice(plan)
        columns = slicer.find_columns()
        names = tuple(column.name for column in columns)
        # Registration cannot foresee every change of the columns, such as one of an input that did not exist yet.
        if refusal := explain_hidden_columns(self._snapshot, table, plan.time, progress, names):
            raise RejectError(format_pause(refusal))

        device_range = next(iter(part.device_ranges), None)
        if device_range is not None:
            slicer = slicer.with_filter(plan.sources, device_range)
        deadline_s = context.clock.monotonic_s() + (context.limits.timeout_s or INTERVAL_S)
        result = evaluation.evaluate_parts(
            slicer, columns, part.regions, lambda: context.clock.monotonic_s() < deadline_s
        )

        done = tuple(sorted(result.done, key=lambda span: span.start))
        if result.rows:
            rows = self._conform(pa.concat_tables(result.rows))
            axes = plan.time, plan.device
            self._replacement = plan_replacement(self._snapshot, table, rows, done, axes, context.limits, device_range)

        failed_times = (Span(span.start, span.end) for span in (*part.failed, *result.failed))
        failed = clip_region(merge_spans(failed_times), progress.horizon)
        error = part.error or str(result.error or "")
        if failed and isinstance(result.error, QueryValueError):
            sql = cast_results(slicer.select_unbound(failed), columns)
            error = self._failing_rows.explain(FailedQuery(slicer, sql, failed, result.error))

        if done and (later_ranges := part.device_ranges[1:]):
            self.rest = Part(part.cut, (done,), later_ranges, failed, error)
            return
        self.progress = replace(
            progress,
            columns=names if result.rows else progress.columns,
            invalid=clip_region(_subtract_times(progress.invalid, progress.failed), end=part.cut),
            failed=failed,
            error=(_describe_times(failed) + error)[:ERROR_CHARACTERS_MAX] if failed else "",
        )

    def _conform(self, rows: pa.Table) -> pa.Table:
        try:
            return self._context.lake.check(self._entry.name, rows)
        except RejectError as error:
            remedy = "rename the column or the table"
            if self.progress.horizon > BEFORE_ALL:
                remedy = "add the new values as another column, or rename the table"
            raise RejectError(f"{error}; a stored column keeps its type, so {remedy}") from None


def _find_carry(slicer: Slicer, keep_from: Mapping[str, int]) -> dict[str, pa.Table]:
    """Return the rows of each source before `keep_from` that are neighbors of later rows."""
    carry = {}
    for source in {scan.source.name: scan.source for scan in slicer.plan.scans if scan.neighbors}.values():
        if (start := max(keep_from[table] for table in source.tables)) > BEFORE_ALL:
            carry[source.name] = slicer.run(slicer.select_carry(source, start))
    return carry


def _describe_times(failed: Region) -> str:
    """Return a prefix for an error that says which results it affects, or nothing if it may affect any."""
    start, end = failed[0].start, failed[-1].end
    if end >= AFTER_ALL:
        return f"results from {format_time(start)} on: " if start > BEFORE_ALL else ""
    if start <= BEFORE_ALL:
        return f"results before {format_time(end)}: "
    return f"results from {format_time(start)} to {format_time(end)}: "


def _choose_cut(slicer: Slicer, invalid: Region, cuts: list[int]) -> int:
    """Return the start of the next part. `cuts` has the starts of the remaining parts, and last that of the previous.

    Each part starts before the previous one. Otherwise a large newest window that keeps changing would be the only part
    that is ever computed.
    """
    previous = cuts.pop() if cuts else AFTER_ALL
    if not cuts and not slicer.plan.full_refresh_reason:
        cuts += evaluation.find_cuts(slicer, clip_region(invalid, end=previous), evaluation.ROWS_MAX)
    return cuts[-1] if cuts else BEFORE_ALL


def _subtract_times(region: Region, times: Region) -> Region:
    """Return the part of `region` that is outside the times of all spans of `times`."""
    starts = [BEFORE_ALL, *(span.end for span in times)]
    ends = [*(span.start for span in times), AFTER_ALL]
    return tuple(span for start, end in zip(starts, ends, strict=True) for span in clip_region(region, start, end))
