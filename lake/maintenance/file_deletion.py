"""Vacuum: delete the files that nothing needs any more. `vacuum_plan.py` decides which they are.

A file's name contains the staging id of the transaction that wrote it. An orphan is a file whose transaction was
aborted. A committed transaction is published when it becomes visible to readers.

The scan also adds each missing guard (see `tables/guard_file.py`), such as in a lake or backup of an older release.

Guarantees: files are deleted one by one according to the transaction log's state, so any process can continue after a
crash. A staging id is aborted in the log before the first of its files is deleted.

Limits: one step deletes at most `DELETES_MAX` files. A scan lists every table's folder. It runs every `INTERVAL_S`
while transactions are published or aborted in a directory, and otherwise every `IDLE_INTERVAL_S`. In an idle lake,
orphans and removed files are deleted at most a quarter of an hour after their retention time, at the cost of one empty
transaction. With a deletion delay (see `kept_history.py`), the folders are large, so the longer interval applies.
"""

from dataclasses import replace

from edgewater.system.crash_points import crash_point
from edgewater.text.plurals import count_of
from lake.maintenance.file_replacement import MaintenanceContext
from lake.maintenance.kept_history import KeptHistory
from lake.maintenance.vacuum_plan import VacuumPlan, plan_vacuum
from lake.stores import paths
from lake.stores.spill import delete_leftovers
from lake.tables.guard_file import add_guard
from lake.transaction_log.deletion_delay import is_deletion_delayed
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Decision
from lake.views.file_summaries import SUMMARIZED_TABLES

DELETES_MAX = 2000
INTERVAL_S = 60.0
IDLE_INTERVAL_S = 600.0
_HEARTBEAT_US = 6 * 3_600_000_000
"""An idle lake gets a record this often, so that the time in which it ran does not look like a jump after a restart."""


class Vacuum:
    """Deletes unneeded files in small steps. It is not thread-safe."""

    def __init__(self, context: MaintenanceContext, lake_id: str) -> None:
        self._context = context
        self._kept_history = KeptHistory(context, lake_id)
        self._last_change_marker: tuple[int, ...] = ()
        self._due_s = 0.0
        self._idle_due_s = 0.0
        self._has_undated_files = False

    def step(self) -> str | None:
        """Delete some files. Return a description, or None if there is nothing to delete now."""
        context = self._context
        now_s = context.clock.monotonic_s()
        marker = context.coordinator.poll_state(_get_change_marker)
        if (
            now_s < (self._idle_due_s if marker == self._last_change_marker else self._due_s)
            or not context.coordinator.try_acquire_lease()
        ):
            return None
        plan = self._scan_files()
        for staging in plan.to_abort:
            crash_point("lake.vacuum.before_abort")
            context.coordinator.give_up(staging)
        if plan.to_abort:
            plan = self._scan_files()

        is_delayed = context.coordinator.poll_state(is_deletion_delayed)
        if is_delayed:
            plan = replace(plan, files=tuple(self._kept_history.find_expired_files(plan.files)))

        file_paths = [*plan.orphans, *plan.files][:DELETES_MAX]
        if len(file_paths) == len(plan.orphans) + len(plan.files):
            self._last_change_marker = context.coordinator.poll_state(_get_change_marker)
            is_scan_cheap = context.storage.options() is None and not is_delayed
            self._due_s = now_s + (INTERVAL_S if is_scan_cheap else IDLE_INTERVAL_S)
            self._has_undated_files = plan.undated
            next_abort_in_s = (
                IDLE_INTERVAL_S
                if plan.next_abort_us is None
                else plan.next_abort_us / 1e6 - context.clock.time_us() / 1e6
            )
            self._idle_due_s = now_s + min(max(INTERVAL_S, next_abort_in_s), IDLE_INTERVAL_S)
        return self._delete_files(file_paths, min(len(plan.orphans), len(file_paths)))

    def request_scan(self) -> None:
        """Let the next step look for deletable files, even if that is not due."""
        self._due_s = self._idle_due_s = 0.0

    def _delete_files(self, file_paths: list[str], orphans: int) -> str | None:
        context = self._context
        if file_paths:
            crash_point("lake.vacuum.before_delete")
        for path in file_paths:
            context.storage.delete(path)
            crash_point("lake.vacuum.between")
        context.report.orphans_deleted += orphans
        context.report.files_deleted += len(file_paths) - orphans
        temporary = [*context.storage.list_leftovers(), *self._list_unused_summaries()][:DELETES_MAX]
        for path in temporary:
            context.storage.delete(path)
        leftovers = len(temporary) + delete_leftovers()
        if not file_paths and not leftovers:
            return None
        unneeded = len(file_paths) - orphans
        return (
            f"deleted {count_of(unneeded, 'file')} that nothing needs, {count_of(orphans, 'orphan')}, "
            f"{count_of(leftovers, 'temporary file')}"
        )

    def _list_unused_summaries(self) -> list[str]:
        """Return the summaries whose data files have been deleted. They have some of the same rows."""
        storage = self._context.storage
        unused: list[str] = []
        for table in SUMMARIZED_TABLES:
            # List the summaries first, because a data file exists before its summary.
            folder = paths.summary_folder(table)
            if names := {*storage.list(folder)}:
                files = {*storage.list(paths.table_folder(table))}
                unused += [f"{folder}/{name}" for name in names if name.removeprefix(paths.SUMMARY_PREFIX) not in files]
        return unused

    def _scan_files(self) -> VacuumPlan:
        context = self._context
        tables = {
            *context.storage.list(paths.TABLES),
            *context.coordinator.poll_state(lambda log_state: list(log_state.tables)),
        }
        file_paths = [f"{paths.STATES}/{name}" for name in context.storage.list(paths.STATES)]
        for table in sorted(tables):
            names = context.storage.list(paths.table_folder(table))
            file_paths += [paths.table_file(table, name) for name in names]
            if _lacks_guard(table, names):
                add_guard(context.storage, paths.table_folder(table))

        now_us = context.coordinator.find_vacuum_time(context.clock.time_us())
        return context.coordinator.poll_state(lambda log_state: plan_vacuum(log_state, file_paths, now_us))

    def advance_idle_clock(self) -> str | None:
        """Commit an empty transaction if an idle lake's clock must advance before files can be deleted, or is old.

        This lets removed files expire, and gives orphans a known age. Return a description, or None if it was not
        needed.
        """
        context = self._context
        now_us = context.coordinator.time_us()
        own_us = context.clock.time_us()
        jumped_us = own_us - context.coordinator.find_vacuum_time(own_us)

        def is_waiting_for_clock(log_state: LogState) -> bool:
            recorded_us = log_state.clock_history.latest_us
            if recorded_us and abs(own_us - recorded_us) > _HEARTBEAT_US:
                return True

            oldest_us = now_us - jumped_us - log_state.parameters.snapshots_kept_s * 1_000_000
            removed = any(next(iter(file_paths.values())) < oldest_us for file_paths in log_state.removed.values())
            return removed or (self._has_undated_files and log_state.clock_us < now_us - round(INTERVAL_S * 1_000_000))

        if not context.coordinator.poll_state(is_waiting_for_clock) or not context.coordinator.try_acquire_lease():
            return None
        if now_us > context.clock.time_us():
            # Only lease records carry the log's time; all others carry this machine's.
            context.coordinator.advance_log_clock()
        number = context.coordinator.commit(Decision(context.new_staging(), {}, note="upkeep"))
        context.coordinator.apply()
        self._due_s = 0.0
        self._has_undated_files = False
        return f"advanced the clock so that removed files can expire, transaction {number}"


def _lacks_guard(table: str, names: list[str]) -> bool:
    """Return True if a folder with these `names` needs a guard. Before its first commit, it has only data files."""
    if paths.GUARD in names:
        return False
    return paths.DELTA_LOG in names or any(paths.parse_staging_id(paths.table_file(table, name)) for name in names)


def _get_change_marker(log_state: LogState) -> tuple[int, ...]:
    """Return a value that changes whenever more files may have become deletable."""
    return log_state.published_through, log_state.forgotten_through, len(log_state.aborted)
