"""Retention: delete the rows that are older than their table's maximum age.

A file in which all rows have expired is removed without being read. A file that straddles the cutoff is rewritten once
more than half of its rows have expired. These rows are counted, because a single wrong clock makes a file's time bounds
meaningless.

Derived tables delay the cutoff until they have frozen the results of those rows (see
`lake.derived.retention_waits`). For them, each table's age and cutoff are recorded in the transaction log.

While `readings_1m` is a view, readings stay at least as long as minutes (see `minute_storer.py`).

Ages are measured by the trusted time, which leaves out jumps of the clock (see `transaction_log/clock_jumps.py`).

Each change is a transaction. Its staging id (`staging`) identifies it before the commit and names its new file.

Limits: one commit removes at most `REMOVES_MAX` files. A table is checked every minute, or every hundredth of its
maximum age if that is longer. Each check counts the rows of each straddling file once.
"""

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from edgewater.errors import RejectError
from edgewater.protocol.streams import MINUTES, READINGS
from edgewater.status.notices import Notice
from edgewater.system.crash_points import crash_point
from edgewater.text.plurals import count_of
from lake.compaction.compaction_plan import FileStats
from lake.compaction.file_merging import MergeInput, count_expired_rows
from lake.compaction.retention_policy import find_expired_files, find_time_column
from lake.damage.data_files import WRONG_ENTRY, has_rows_from
from lake.derived.retention_waits import describe_waits, limit_cutoff
from lake.maintenance.clock_watch import ClockWatch, describe_jumps
from lake.maintenance.file_replacement import MaintenanceContext
from lake.maintenance.hourly_rollup import HourlyRollup
from lake.maintenance.table_cache import CachedTable
from lake.snapshots.catalog import CATALOG_POSITION
from lake.stores import paths
from lake.tables.file_checksums import DamagedFileError
from lake.tables.schema import HOURS, STORED_HOURS
from lake.tables.staging import PositionUpdate
from lake.transaction_log.invalidations import RETENTION_NOTE
from lake.transaction_log.records import File

if TYPE_CHECKING:
    from lake.commits import Commits

REMOVES_MAX = 10_000

_INTERVAL_S = 60.0
_WAITING_INTERVAL_S = 5.0


class _Permit(NamedTuple):
    """Allows deleting rows before `cutoff_us`. With `fence`, the commit fails if a job has been registered since."""

    cutoff_us: int
    fence: PositionUpdate
    is_waiting: bool


class RetentionEnforcer:
    """Deletes expired rows in small steps. It is not thread-safe."""

    def __init__(self, context: MaintenanceContext, lake: Commits, hours: HourlyRollup) -> None:
        self._lake = lake
        self._report_s = float("-inf")
        self._context = context
        self._hours = hours
        self._clock_watch = ClockWatch(context, lake)
        self._wait_notices: list[Notice] = []
        self._due_s: dict[str, float] = {}
        self._readings_age_s: int | None = None
        self._recorded: set[str] = set()
        self._straddling_files: deque[tuple[str, FileStats, int]] = deque()

    def step(self, throttle: Callable[[], None]) -> str | None:
        """Delete some expired rows. Return a description, or None if there is nothing to delete now."""
        context = self._context
        now_s = context.clock.monotonic_s()
        self._follow_clock()
        now_us = self._read_trusted_time()
        if not context.policy.has_valid_ages():
            self._recorded.clear()  # Another process may record other ages meanwhile.
            return None
        self._record_ages()
        if not context.policy.may_expire():
            return None
        if self._wait_notices and now_s >= self._report_s:
            self._report_waits()
        self._follow_age_of_readings()
        for view in context.tables.list_tables():
            if now_s < self._due_s.get(view.name, now_s):
                continue
            self._check_minute_view(view.name, now_s)
            age_s = self._hours.find_age(view.name)
            if age_s is None or find_time_column(view.columns) is None:
                continue
            next_check_s = now_s + max(_INTERVAL_S, age_s / 100)
            expired = find_expired_files(view.files, now_us - age_s * 1_000_000)
            if not (expired.whole or expired.border or context.read_progress().list_awaited(view.name)):
                self._due_s[view.name] = next_check_s
                continue
            if (permit := self._request_permit(view.name)) is None:
                continue
            expired = find_expired_files(view.files, permit.cutoff_us)
            if files := self._confirm_expiry(view, expired.whole[:REMOVES_MAX], permit.cutoff_us):
                return self._remove_expired_files(view, files, permit)
            if permit.is_waiting:  # These checks are too frequent to count the rows of straddling files.
                self._due_s[view.name] = now_s + _WAITING_INTERVAL_S
                continue
            self._due_s[view.name] = next_check_s
            self._straddling_files.extend((view.name, file, permit.cutoff_us) for file in expired.border)
        while self._straddling_files:
            description = self._rewrite_straddling_file(*self._straddling_files.popleft(), throttle)
            if description:
                return description
        return None

    def report_as_follower(self) -> None:
        """Report only the clock while another process leads. That may be one which runs no maintenance."""
        context = self._context
        history = context.coordinator.assess_clock(context.clock.time_us())
        context.report.notices = describe_jumps(self._lake, history, has_retention=bool(context.policy.retention_s))

    def _follow_clock(self) -> None:
        if self._clock_watch.step():
            self._due_s.clear()
            self._hours.request_refresh()
        self._context.report.notices = [*self._clock_watch.notices, *self._wait_notices]

    def _follow_age_of_readings(self) -> None:
        """Check the readings at once when their own age takes effect, because the minutes have been stored."""
        age_s = self._hours.find_age(READINGS)
        if age_s != self._readings_age_s:
            self._readings_age_s = age_s
            self._due_s.pop(READINGS, None)

    def _read_trusted_time(self) -> int:
        return self._context.coordinator.find_trusted_time(self._context.clock.time_us())

    def _request_permit(self, table: str) -> _Permit | None:
        """Return how far the readers of `table` allow its rows to be deleted, or None if that is not known yet."""
        snapshot = self._lake.snapshot(merged=False)
        store = snapshot.progress
        if store.get_transaction(CATALOG_POSITION) > snapshot.transaction:
            self._lake.publish()  # The process that has changed the catalog may have died.
            return None
        age_s = self._hours.find_age(table)
        if age_s is None or table not in self._recorded:
            return None
        limit = limit_cutoff(snapshot, table, age_s, self._read_trusted_time())
        if limit.updates and not self._context.commit_states(limit.updates):
            return None
        if limit.updates or store.list_awaited(table):
            self._report_waits()
        if (cutoff_us := self._hours.limit_cutoff(table, limit.cutoff)) is None:
            return None
        return _Permit(cutoff_us, store.update_state(CATALOG_POSITION, 0, b""), limit.is_waiting)

    def _report_waits(self) -> None:
        context = self._context
        snapshot = self._lake.snapshot(held=False, merged=False)
        now_us = self._read_trusted_time()
        self._wait_notices = [
            notice for entry in snapshot.catalog for notice in describe_waits(snapshot, entry, now_us)
        ]
        context.report.notices = [*self._clock_watch.notices, *self._wait_notices]
        self._report_s = context.clock.monotonic_s() + _WAITING_INTERVAL_S

    def _check_minute_view(self, table: str, now_s: float) -> None:
        """Raise RejectError, at most once a minute, if `readings_1m` has become a view that would lose minutes."""
        policy = self._context.policy
        if table != READINGS:
            return
        try:
            self._lake.check_retention(policy.retention_s, stores_minutes=policy.stores_minutes)
        except RejectError:
            self._due_s[table] = now_s + _INTERVAL_S
            raise

    def _record_ages(self) -> None:
        """Record all ages before any row expires. Minutes and hours may have no table yet."""
        context = self._context
        hours = [STORED_HOURS] if context.policy.retention_s.keys() & {HOURS, STORED_HOURS} else []
        for table in (*hours, MINUTES, *(view.name for view in context.tables.list_tables())):
            if table not in self._recorded:
                self._record_age(table, self._find_age_to_record(table))

    def _find_age_to_record(self, table: str) -> int | None:
        """Readings get the age from the settings even before it takes effect, so that jobs are checked against it."""
        return self._context.policy.retention_s.get(table) if table == READINGS else self._hours.find_age(table)

    def _record_age(self, table: str, age_s: int | None) -> None:
        """Record the table's age if it has changed. This is done once, in case workers have different settings."""
        context = self._context
        store = context.read_progress()
        recorded = store.read_retention(table)
        if recorded.age_s == age_s:
            self._recorded.add(table)
            return
        # With another age, every job gets its full time again.
        links = [store.update_wait(reader, table, None) for reader in store.list_awaited(table)]
        if self._context.commit_states([*links, store.update_retention(table, replace(recorded, age_s=age_s))]):
            self._recorded.add(table)

    def _commit_expiry(
        self, staging: str, table: str, files: tuple[FileStats, ...], rest: File | None, permit: _Permit
    ) -> int | None:
        context = self._context
        self._check_minute_view(table, context.clock.monotonic_s())
        store = context.read_progress()
        retention = replace(store.read_retention(table), age_s=self._find_age_to_record(table))
        if permit.cutoff_us >= retention.cutoff:
            retention = replace(retention, cutoff=permit.cutoff_us, is_clock_checked=True)
        link = store.update_retention(table, retention)
        self._hours.notice_expiry(table)
        return context.commit_replacement(
            staging, table, files, rest, data_change=True, note=RETENTION_NOTE, links=[link, permit.fence]
        )

    def _confirm_expiry(self, view: CachedTable, files: tuple[FileStats, ...], cutoff_us: int) -> tuple[FileStats, ...]:
        """Return `files` without those whose footer contradicts the Delta log, which has no checksums."""
        context = self._context
        column = find_time_column(view.columns)
        # An object store verifies what it keeps, and bills each request.
        if column is None or context.storage.filesystem() is not None:
            return files

        confirmed = []
        for file in files:
            path = paths.table_file(view.name, file.path)
            if has_rows_from(context.storage.location(path), column, cutoff_us):
                context.note_damage(DamagedFileError(path, WRONG_ENTRY))
            else:
                confirmed.append(file)
        return tuple(confirmed)

    def _remove_expired_files(self, view: CachedTable, files: tuple[FileStats, ...], permit: _Permit) -> str | None:
        context = self._context
        if not context.coordinator.try_acquire_lease():
            return None
        crash_point("lake.expire.before_decide")
        number = self._commit_expiry(context.new_staging(), view.name, files, None, permit)
        if number is None:
            return None
        rows = sum(file.rows for file in files)
        context.report.rows_expired += rows
        return f"{view.name}: {count_of(len(files), 'file')} of {count_of(rows, 'row')} expired, transaction {number}"

    def _rewrite_straddling_file(
        self, table: str, file: FileStats, cutoff_us: int, throttle: Callable[[], None]
    ) -> str | None:
        """Rewrite `file` without its expired rows, if it is still in the table and most of its rows have expired."""
        context = self._context
        view = context.tables.get_table(table)
        if view is None or file not in view.files or context.is_suspended(view):
            return None
        permit = self._request_permit(table)
        if permit is None or permit.cutoff_us < cutoff_us:  # A job has been added since the file was queued.
            self._due_s.pop(table, None)
            return None
        source = MergeInput(table, view.columns, (file,))
        with context.suspend_on_failure(view):
            context.report.bytes_read += file.size
            expired = count_expired_rows(context.storage, source, cutoff_us)
            throttle()
            if expired * 2 <= file.rows or not context.coordinator.try_acquire_lease():
                return None
            staging = context.new_staging()
            crash_point("lake.expire.before_write")
            replacement = (
                context.write_replacement(staging, source, throttle, cutoff_us, expired)
                if expired < file.rows
                else None
            )
        number = self._commit_expiry(staging, table, (file,), replacement, permit._replace(cutoff_us=cutoff_us))
        if number is None:
            return None
        context.report.rows_expired += expired
        return f"{table}: {count_of(expired, 'row')} of a file of {file.rows:,} expired, transaction {number}"
