"""Write a table that a query with `final=` defines: each window once, when the watermark has passed its closing time.

A row of a stream counts for a window if the log received it before that window closed. So neither a silent device nor
an engine that was down changes a result. Other tables have no history, and are read as they are. A Kafka source holds
the watermark while it is unread, and the rows of such a gap count as received at its start (see `sources/`).

Guarantees: results and the horizon are committed together, oldest first, so no window is skipped or written twice.

Limits: a transaction covers about `evaluation.ROWS_MAX` rows of the driving stream, in at most `QUERIES_MAX` queries.
While there are no results, the horizon is committed only every `IDLE_INTERVAL_S`, or as often as retention needs it.
"""

from collections.abc import Callable, Mapping
from datetime import datetime

import pyarrow as pa
from msgspec.structs import replace

from edgewater.errors import RejectError, RetryError
from edgewater.protocol.fixed_phrases import format_pause
from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.pacing import compute_period_s
from lake.derived.failing_rows import FailingRowFinder
from lake.derived.horizons import find_horizon, find_next_cutoff, read_retentions
from lake.derived.plan import sum_shifts
from lake.refresh.replacement import Replacement, commit_replacements
from lake.refresh.stored_tables import ERROR_CHARACTERS_MAX, PAUSE_S_MAX, EngineContext
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import REFRESH, Progress, Retention
from lake.tables.row_regions import format_time
from lake.transaction_log.clock_jumps import GAP_US_MAX, SKEW_US_MAX
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, Span, clip_region, merge_spans
from stream_jobs.jobs.final_definitions import find_final_refusal, find_first_open, get_final_s, plan_final_table
from stream_jobs.jobs.final_plans import FinalPlan

from .final_slicing import FinalSlicer
from .sources.reader import SourceReader

IDLE_INTERVAL_S = 3600.0
RETRY_INTERVAL_S = 5.0
QUERIES_MAX = 32
_IDLE_COMMITS_PER_AGE = 16
_REPORTED_SPANS_MAX = 4


class FinalTable:
    """Writes the closed windows of one final table.

    `watermark` returns a time such that a snapshot has every row received before it, or None.
    """

    def __init__(
        self,
        context: EngineContext,
        entry: CatalogEntry,
        watermark: Callable[[InternalSnapshot], datetime | None],
        sources: SourceReader,
    ) -> None:
        self._context = context
        self._entry = entry
        self._watermark = watermark
        self._sources = sources
        self._final_s = get_final_s(entry)
        self._due_s = float("-inf")
        self._cuts: list[int] = []
        self._failing_rows = FailingRowFinder()
        self._empty_until = (-1, BEFORE_ALL)
        """A transaction of the table's progress, and the window up to which there were no results after it."""

    def run(self, snapshot: InternalSnapshot) -> bool:
        """Write a part of the closed windows. Return True if a transaction was committed."""
        clock = self._context.clock
        started_s = clock.monotonic_s()
        if started_s < self._due_s:
            return False  # It pauses after a failure.

        stored = snapshot.progress.read_progress(self._entry.name) or Progress()
        try:
            return self._advance(snapshot, stored)
        except RejectError as error:
            period_s = compute_period_s(clock.monotonic_s() - started_s, PAUSE_S_MAX)
            self._due_s = started_s + max(RETRY_INTERVAL_S, period_s)
            return self._report(snapshot, stored, str(error))

    def _advance(self, snapshot: InternalSnapshot, stored: Progress) -> bool:
        final = plan_final_table(snapshot, self._entry)
        retentions = read_retentions(snapshot.progress, final.plan.tables, self._context.retention_s)
        if refusal := find_final_refusal(final, self._final_s, stored, retentions):
            raise RejectError(format_pause(refusal))
        if final.plan.missing:
            return self._report(snapshot, stored, "")  # Waiting for an input is no error.
        if stored.horizon == BEFORE_ALL and self._entry.name in snapshot.tables and snapshot.rows(self._entry.name):
            raise RejectError(format_pause("it has rows that this query did not write; give the table another name"))

        try:
            watermark = self._watermark(snapshot)
        except RetryError as error:
            raise RejectError(f"waiting for the log: {error}") from None
        if watermark is None:
            return False  # The lake is behind the log.

        watermark_us = datetime_to_us(watermark)
        now_us = max(watermark_us, self._context.clock.time_us())
        if self._lower_future_horizon(snapshot, stored, final, retentions, now_us):
            return True

        limited = self._sources.limit(snapshot, self._entry.reads, watermark_us)
        if limited.time_us is None:
            return self._report(snapshot, stored, limited.problem)

        end = find_first_open(final, self._final_s, limited.time_us)
        if self._empty_until[1] > end:  # The clock was set back.
            self._empty_until = (-1, BEFORE_ALL)
        progress = _skip_written_windows(self._resume(snapshot, stored, final, retentions))
        end = min([end, *(span.start for span in progress.written_ahead)])
        if end <= progress.horizon:
            return self._report(snapshot, stored, limited.problem)  # No further window has closed.

        # Stored tables are read as queries see them, because their last refresh depends on when the engine ran.
        reads_derived = any(source.is_derived for source in final.plan.sources.values())
        inputs = self._context.lake.snapshot() if reads_derived else snapshot
        slicer = FinalSlicer(
            inputs, self._entry.name, final, self._final_s, progress, retentions, self._context.limits, limited.gaps
        )
        if slicer.is_overtaken:
            present_us = max(watermark_us, self._context.read_trusted_time())
            doubtful = Span(progress.horizon, slicer.find_last_dependent(present_us))
            progress = replace(progress, incomplete=merge_spans((*progress.incomplete, doubtful), _REPORTED_SPANS_MAX))

        rows, horizon = self._compute(slicer, progress.horizon, end)
        progress = replace(
            progress,
            definition=final.plan.fingerprint,
            shape=final.shape,
            columns=tuple(rows.column_names),
            readings=final.plan.readings,
            horizon=horizon,
            invalid=(Span(horizon, end),) if horizon < end else (),
            error=limited.problem[:ERROR_CHARACTERS_MAX],
        )

        if rows.num_rows or self._needs_idle_commit(stored, progress, retentions):
            self._commit(snapshot, slicer, rows, progress, retentions)
            return True
        self._empty_until = snapshot.progress.get_transaction(self._entry.name + REFRESH), horizon
        return False

    def _lower_future_horizon(
        self,
        snapshot: InternalSnapshot,
        stored: Progress,
        final: FinalPlan,
        retentions: Mapping[str, Retention],
        now_us: int,
    ) -> bool:
        """Open the empty windows again that a clock closed while it was ahead. Return True if that was committed.

        Results need not have a time, so only the rows of the driving stream show which windows are empty.
        """
        present = find_horizon(final.plan, dict.fromkeys(final.driving.source.tables, now_us))
        soon = present + SKEW_US_MAX
        if stored.horizon <= soon or any(retention.cutoff > now_us for retention in retentions.values()):
            return False

        table = self._entry.name
        slicer = FinalSlicer(snapshot, table, final, self._final_s, stored, retentions, self._context.limits)
        later = slicer.find_used_windows(soon, stored.horizon)
        if later is not None and later.start < present + GAP_US_MAX:
            raise RejectError(format_pause(f"it is written up to {format_time(stored.horizon)}; is the clock behind?"))

        # The windows that have rows by now may have been written with only some of them.
        current = slicer.find_used_windows(find_first_open(final, self._final_s, now_us), soon)
        horizon = present if current is None else max(present, current.end)
        incomplete = [*clip_region(stored.incomplete, end=horizon), *filter(None, [current])]
        progress = replace(
            stored,
            horizon=horizon,
            invalid=(),
            written_ahead=merge_spans((*stored.written_ahead, *filter(None, [later]))),
            keep_from={name: min(start, now_us) for name, start in stored.keep_from.items()},
            incomplete=merge_spans(incomplete, _REPORTED_SPANS_MAX),
        )
        commit_replacements(self._context.lake, {}, [snapshot.progress.update_progress(table, progress)])
        return True

    def _resume(
        self, snapshot: InternalSnapshot, stored: Progress, final: FinalPlan, retentions: Mapping[str, Retention]
    ) -> Progress:
        """Return the progress to go on from: after the windows that are known to be empty, and with losses marked."""
        lost = find_horizon(final.plan, {table: retention.cutoff for table, retention in retentions.items()})
        if stored.horizon == BEFORE_ALL:
            return replace(stored, horizon=lost)  # A new table starts with the first window that is complete.

        transaction, empty_until = self._empty_until
        is_current = transaction == snapshot.progress.get_transaction(self._entry.name + REFRESH)
        horizon = max(stored.horizon, empty_until) if is_current else stored.horizon
        incomplete = merge_spans((*stored.incomplete, Span(horizon, lost)), _REPORTED_SPANS_MAX)
        return replace(stored, horizon=horizon, incomplete=incomplete)

    def _compute(self, slicer: FinalSlicer, start: int, end: int) -> tuple[pa.Table, int]:
        """Return the results of the oldest windows from `start` up to `end`, and the window at which they stop."""
        self._cuts = [cut for cut in self._cuts if start < cut < end] or slicer.find_size_cuts(start, end)
        end = min([end, *self._cuts])
        parts = []
        for stop in [*slicer.find_arrival_cuts(start, end, QUERIES_MAX), end][:QUERIES_MAX]:
            if start < stop:
                parts.append(slicer.compute(start, stop, failing_rows=self._failing_rows))
                start = stop

        try:
            return self._context.lake.check(self._entry.name, pa.concat_tables(parts)), start
        except RejectError as error:
            raise RejectError(f"{error}; a stored column keeps its type, so rename the column or the table") from None

    def _needs_idle_commit(self, stored: Progress, progress: Progress, retentions: Mapping[str, Retention]) -> bool:
        """Return True if `progress` must be committed although there are no new results."""
        ages_s = [item.age_s / _IDLE_COMMITS_PER_AGE for item in retentions.values() if item.age_s]
        is_due = abs(self._context.clock.time_us() - stored.refreshed_us) >= min([IDLE_INTERVAL_S, *ages_s]) * 1e6
        has_passed_jump = progress.horizon - stored.horizon >= GAP_US_MAX  # `jobs list` shows a wait until then.
        return is_due or has_passed_jump or replace(progress, horizon=stored.horizon) != stored

    def _commit(
        self,
        snapshot: InternalSnapshot,
        slicer: FinalSlicer,
        rows: pa.Table,
        progress: Progress,
        retentions: Mapping[str, Retention],
    ) -> None:
        table = self._entry.name
        store = snapshot.progress
        now_us = self._context.clock.time_us()
        keep_from = _find_keep_from(slicer.final, progress.horizon, retentions, self._context.read_trusted_time())
        links = [store.update_progress(table, replace(progress, keep_from=keep_from, refreshed_us=now_us))]
        if (carry := slicer.find_carry(progress.horizon, keep_from)) is not None:
            links.append(store.update_carry(table, carry))

        has_columns = {*rows.column_names} <= {column.name for column in snapshot.stored_columns(table)}
        change = Replacement(rows if rows.num_rows or not has_columns else None)
        commit_replacements(self._context.lake, {table: change}, links)

    def _report(self, snapshot: InternalSnapshot, stored: Progress, error: str) -> bool:
        """Commit a changed error, and return True if there was one."""
        progress = replace(stored, error=error[:ERROR_CHARACTERS_MAX])
        if progress == stored:
            return False

        commit_replacements(self._context.lake, {}, [snapshot.progress.update_progress(self._entry.name, progress)])
        return True


def _skip_written_windows(progress: Progress) -> Progress:
    """Move the horizon over the windows of `written_ahead` that it has reached, so that none is written twice."""
    horizon = progress.horizon
    for span in progress.written_ahead:
        if span.start <= horizon:
            horizon = max(horizon, span.end)
    return replace(progress, horizon=horizon, written_ahead=clip_region(progress.written_ahead, horizon))


def _find_keep_from(final: FinalPlan, horizon: int, retentions: Mapping[str, Retention], now_us: int) -> dict[str, int]:
    """Return the time from which retention must keep each table. One that is read without a bound is not held back."""
    keep_from: dict[str, int] = {}
    for scan in final.plan.scans:
        if scan.reach is None:
            continue

        for table in scan.source.tables:
            start = horizon + sum_shifts(scan.reach).low
            if scan.neighbors:
                # Rows that arrive below this time are not seen, so it is only just ahead of retention.
                age_s = retentions.get(table, Retention()).age_s
                start = BEFORE_ALL if age_s is None else min(start, find_next_cutoff(age_s, now_us))
            keep_from[table] = min(keep_from.get(table, AFTER_ALL), start)
    return keep_from
