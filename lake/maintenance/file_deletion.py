"""Deleting the files of a lake that nothing needs any more (see `vacuum` for which).

**Delivery**: files are deleted one by one, by what the log's state says; whoever comes next goes on. A staging id is
aborted in the log before the first of its files goes. **Bounds**: `DELETES_MAX` files a step; a look costs a listing of
each table's folder, every `INTERVAL_S` while something is published or aborted, else every `IDLE_INTERVAL_S`. Where
nothing is published any more, an orphan is gone at most a quarter of an hour after the time for which it is kept, at
the cost of one empty transaction, and so are files that were removed."""

from __future__ import annotations

from edgewater.system.crash_points import crash_point
from lake.maintenance.file_replacement import Changing
from lake.maintenance.vacuum_plan import Condemned, condemned
from lake.query.spill import delete_leftovers
from lake.stores import paths as layout
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Decision

__all__ = ["DELETES_MAX", "IDLE_INTERVAL_S", "INTERVAL_S", "Deleting"]

DELETES_MAX = 2000
INTERVAL_S = 60.0
IDLE_INTERVAL_S = 600.0


class Deleting:
    """For one thread."""

    def __init__(self, changing: Changing) -> None:
        self._changing = changing
        self._mark: tuple[int, ...] = ()
        self._due_s = 0.0
        self._idle_due_s = 0.0
        self._undated = False

    def step(self) -> str | None:
        """Delete some files; what was done, None: there is nothing to delete now."""
        changing, now_s = self._changing, self._changing.clock.monotonic_s()
        mark = changing.coordinator.view(_mark)
        if now_s < (self._idle_due_s if mark == self._mark else self._due_s) or not changing.coordinator.leads():
            return None
        found = self._condemned()
        for staging in found.to_abort:
            crash_point("lake.vacuum.before_abort")
            changing.coordinator.give_up(staging)
        if found.to_abort:
            found = self._condemned()
        paths = [*found.orphans, *found.files][:DELETES_MAX]
        if len(paths) == len(found.orphans) + len(found.files):
            self._mark, self._due_s = changing.coordinator.view(_mark), now_s + INTERVAL_S
            self._undated = found.undated
            ripe_s = IDLE_INTERVAL_S if found.ripe_us is None else found.ripe_us / 1e6 - changing.clock.time_us() / 1e6
            self._idle_due_s = now_s + min(max(INTERVAL_S, ripe_s), IDLE_INTERVAL_S)
        return self._deleted(paths, min(len(found.orphans), len(paths)))

    def _deleted(self, paths: list[str], orphans: int) -> str | None:
        changing = self._changing
        if paths:
            crash_point("lake.vacuum.before_delete")
        for path in paths:
            changing.storage.delete(path)
            crash_point("lake.vacuum.between")
        changing.report.orphans_deleted += orphans
        changing.report.files_deleted += len(paths) - orphans
        temporary = changing.storage.leftovers()[:DELETES_MAX]
        for path in temporary:
            changing.storage.delete(path)
        leftovers = len(temporary) + delete_leftovers()
        if not paths and not leftovers:
            return None
        return (
            f"deleted {len(paths) - orphans} files that nothing needs, {orphans} orphans, {leftovers} temporary files"
        )

    def _condemned(self) -> Condemned:
        changing = self._changing
        tables = {
            *changing.storage.list(layout.TABLES),
            *changing.coordinator.view(lambda log_state: list(log_state.tables)),
        }
        folders = [layout.STATES, *(layout.table_folder(table) for table in sorted(tables))]
        paths = [f"{folder}/{name}" for folder in folders for name in changing.storage.list(folder)]
        now_us = changing.clock.time_us()
        return changing.coordinator.view(lambda log_state: condemned(log_state, paths, now_us))

    def tick(self) -> str | None:
        """Where nothing is written any more, a transaction without changes lets time pass: removed files may go, and
        the time of an orphan is known from then on."""
        changing, now_us = self._changing, self._changing.coordinator.time_us()

        def waits(log_state: LogState) -> bool:
            oldest_us = now_us - log_state.parameters.snapshots_kept_s * 1_000_000
            removed = any(next(iter(paths.values())) < oldest_us for paths in log_state.removed.values())
            return removed or (self._undated and log_state.clock_us < now_us - round(INTERVAL_S * 1_000_000))

        if not changing.coordinator.view(waits) or not changing.coordinator.leads():
            return None
        if now_us > changing.clock.time_us():
            changing.coordinator.let_time_pass()  # other records have this machine's time
        number = changing.coordinator.commit(Decision(changing.new_staging(), {}, note="upkeep"))
        changing.coordinator.apply()
        self._due_s, self._undated = 0.0, False
        return f"let time pass for what was removed, transaction {number}"


def _mark(log_state: LogState) -> tuple[int, ...]:
    """When none of this has changed, nothing has become free."""
    return log_state.published_through, log_state.forgotten_through, len(log_state.aborted)
