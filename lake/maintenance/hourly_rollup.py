"""Store the hours of `readings_1h` (see `lake.derived.hours`), and decide how long they are kept.

The table is refreshed like a job's stored table, but rarely, because readers compute the hours that have changed. Hours
expire with their minutes and never delay retention, unless they were given a longer age. In that case they are frozen
when their minutes expire, and the minutes wait until their hours are stored.

Limits: a step reads about `evaluation.ROWS_MAX` rows with one thread, or else a few hours. Hours with more than
`device_ranges.RANGE_ROWS_MAX` rows take several steps. A source of fewer than `SOURCE_ROWS_MIN` rows is not worth a
table. Refreshes that fail get a tenth of the time, and retention waits for a quarter of the age, as it does for any
derived table.
"""

from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError, FencedError, RejectError
from edgewater.protocol.streams import READINGS
from edgewater.system.pacing import compute_period_s
from lake.derived.hours_definition import find_minutes_cutoff, find_pending_hours
from lake.derived.plan import HOUR_US
from lake.maintenance.file_replacement import MaintenanceContext
from lake.snapshots.progress import REFRESH, Progress, Retention
from lake.tables.minute_view import MINUTES, is_view
from lake.tables.own_tables import DEFAULT_AGES_S, is_usurped
from lake.tables.row_regions import format_time
from lake.tables.schema import HOURS, STORED_HOURS
from lake.transaction_log.regions import BEFORE_ALL

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.refresh.device_ranges import Part
    from lake.snapshots.internal_snapshot import InternalSnapshot

SOURCE_ROWS_MIN = 100_000
REFRESH_INTERVAL_S = 3600.0
CHECK_INTERVAL_S = 300.0

_PENDING_US_MAX = 6 * HOUR_US
"""Changes to more time than this, as by an import, are stored at the next check, because they slow down readers."""


class HourlyRollup:
    """Schedules the refreshes of the stored hours. It is not thread-safe."""

    def __init__(self, context: MaintenanceContext, lake: Commits) -> None:
        self._context = context
        self._lake = lake
        self._check_s = float("-inf")
        self._refreshed_s: float | None = None
        self._source = ""
        self._cuts: list[int] = []
        self._part: Part | None = None
        self._has_failed = False

    def find_age(self, table: str) -> int | None:
        """Return the maximum age of the rows of any table in seconds, or None if they are kept."""
        context = self._context
        ages = context.read_ages()
        if table in DEFAULT_AGES_S and table not in ages:
            cached = context.tables.get_table(table)
            is_foreign = cached is not None and is_usurped(table, cached.columns)
            return None if is_foreign else DEFAULT_AGES_S[table]
        if table != STORED_HOURS or table in ages:
            return ages.get(table)
        if HOURS in ages:
            # The age is meant for a user's table of that name, unless it has already made hours outlive their minutes.
            is_taken = context.tables.get_table(HOURS) is not None
            if not is_taken or (context.read_progress().read_progress(table) or Progress()).horizon > BEFORE_ALL:
                return ages[HOURS]
        return ages.get(self._find_source()) if ages else None

    def limit_cutoff(self, table: str, cutoff_us: int) -> int | None:
        """Return the time before which retention may delete rows of `table`, or None if it must ask again later."""
        if not self._outlives(table):
            return cutoff_us
        pending = find_pending_hours(self._lake.snapshot(held=False))
        if not pending or pending[0].start // HOUR_US * HOUR_US >= cutoff_us:
            return cutoff_us
        if self._has_failed:
            age_us = (self.find_age(table) or 0) * 1_000_000
            now_us = self._context.coordinator.find_trusted_time(self._context.clock.time_us())
            return min(cutoff_us, now_us - age_us - age_us // 4)
        self.request_refresh()
        return None

    def request_refresh(self) -> None:
        self._check_s = float("-inf")
        self._refreshed_s = None

    def notice_expiry(self, table: str) -> None:
        """Freeze the hours at once if retention has deleted their input, so that no refresh can compute them again."""
        if self._outlives(table) and not self._has_failed:
            self.request_refresh()

    def step(self) -> str | None:
        """Refresh a part of the table if that is due, and describe it. Raise RejectError or RetryError on failure."""
        now_s = self._context.clock.monotonic_s()
        if now_s < self._check_s:
            return None
        snapshot = self._lake.snapshot(held=False)
        if snapshot.progress.get_transaction(STORED_HOURS + REFRESH) > snapshot.transaction:
            self._lake.publish()  # The process that committed last may have died.
            return None
        self._check_s = now_s + CHECK_INTERVAL_S
        if not self._is_due(snapshot, now_s):
            return None
        if not self._context.coordinator.try_acquire_lease():
            self._check_s = now_s  # Another process may hold the lease for only a moment.
            return None
        try:
            progress = self._refresh(snapshot)
        except FencedError:
            self._check_s = now_s
            return f"{HOURS}: the refresh starts again, because another transaction changed its table"
        except EdgewaterError:
            self._has_failed = True
            period_s = compute_period_s(self._context.clock.monotonic_s() - now_s, REFRESH_INTERVAL_S)
            self._check_s = now_s + max(CHECK_INTERVAL_S, period_s)
            raise
        if self._part is not None:
            self._check_s = now_s
            return f"{HOURS}: stored a range of devices, with {len(self._part.device_ranges)} more to follow"
        self._has_failed = False
        if progress.invalid:
            self._check_s = now_s
            self._refreshed_s = None
            return f"{HOURS}: stored the hours from {format_time(progress.invalid[-1].end)} on; earlier ones follow"
        self._refreshed_s = now_s
        self._source = snapshot.get_source(MINUTES)
        return None if progress == snapshot.progress.read_progress(STORED_HOURS) else f"{HOURS}: refreshed"

    def _outlives(self, table: str) -> bool:
        """Return True if hours are computed from the files of `table`, and are kept longer than its rows."""
        age_s = self.find_age(table)
        hours_age_s = self.find_age(STORED_HOURS)
        if age_s is None or hours_age_s is None or hours_age_s <= age_s:
            return False
        return table == self._find_source()

    def _find_source(self) -> str:
        """Return the table whose files hours are computed from."""
        return READINGS if self._context.coordinator.poll_state(lambda state: is_view(state.chains)) else MINUTES

    def _is_due(self, snapshot: InternalSnapshot, now_s: float) -> bool:
        if self._part is not None:
            return True
        source = snapshot.get_source(MINUTES)
        if STORED_HOURS not in snapshot.tables:
            return snapshot.rows(source) >= (1 if self._outlives(source) else SOURCE_ROWS_MIN)
        # Only a refresh notices that an upgrade or another source has changed the plan.
        if self._refreshed_s is None or source != self._source:
            return True
        pending_us = sum(span.end - span.start for span in find_pending_hours(snapshot))
        return pending_us > (0 if now_s >= self._refreshed_s + REFRESH_INTERVAL_S else _PENDING_US_MAX)

    def _refresh(self, snapshot: InternalSnapshot) -> Progress:
        # These load DuckDB, which a small lake does not need.
        from lake.derived.hours import plan_hours
        from lake.query.connection_cache import close_cached_databases
        from lake.query.engine import QueryLimits
        from lake.refresh.stored_tables import EngineContext, refresh_without_holding
        from lake.snapshots.catalog import CatalogEntry

        retentions = {}
        if self._outlives(source := snapshot.get_source(MINUTES)):
            retentions[source] = Retention(cutoff=find_minutes_cutoff(snapshot))
        limits = QueryLimits(memory_bytes=self._context.policy.choose_series_memory_bytes(), threads=1)
        context = EngineContext(self._lake, self._context.clock, {}, limits)
        entry = CatalogEntry(name=STORED_HOURS, job="", job_name="", kind="stored")
        try:
            progress, self._part = refresh_without_holding(
                context, snapshot, entry, plan_hours(snapshot), retentions, self._cuts, self._part
            )
            if progress.error and self._part is None:
                raise RejectError(progress.error)
        except RejectError as error:
            raise RejectError(f"{HOURS} cannot be refreshed, so its queries are slower: {error}") from None
        finally:
            close_cached_databases()  # They would keep their memory for an hour.
        return progress
