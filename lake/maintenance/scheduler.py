"""Maintenance, step by step: compact small files, take out what is too old, delete what nothing needs any more.

Only who holds the leader lease works; it is taken when it is free and there is something to do. A merge or removal:

1. the files are chosen among the published ones;
2. their rows are written to one new file, synced, under a staging id of its own;
3. a decision takes the old files out and the new one in. It is refused when one of the old ones is gone: then the id is
   given up, the new file deleted, and the next step looks anew;
4. it is applied and published like any other.

**Delivery**: `kill -9` before 3 leaves an orphan, after it whoever applies next goes on; nothing else is changed. Two
who believe that they hold the lease hinder each other, and no row is there twice. **Bounds**: one small step at a time:
a merge of `Policy.file_bytes`, a removal, some deletions.
"""

from __future__ import annotations

from collections.abc import Callable

from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from lake.maintenance.compaction_plan import FileFacts, Limits, to_merge
from lake.maintenance.file_deletion import Deleting
from lake.maintenance.file_merging import Source
from lake.maintenance.file_replacement import Changing, Policy
from lake.maintenance.report import Report
from lake.maintenance.row_expiry import Expiry
from lake.maintenance.table_cache import TableView
from lake.query.errors import QueryTooLargeError
from lake.stores.storage import Storage
from lake.transaction_log.coordinator import Coordinator

__all__ = ["Maintenance", "Policy"]


def _at_once() -> None:
    pass


class Maintenance:
    """The maintenance of one lake by one process; for one thread."""

    def __init__(self, storage: Storage, coordinator: Coordinator, clock: Clock, policy: Policy) -> None:
        self.report = Report()
        self._coordinator = coordinator
        self._changing = Changing(storage, coordinator, clock, policy, self.report)
        self._expiry = Expiry(self._changing)
        self._deleting = Deleting(self._changing)
        self._upgraded: set[str] = set()

    def step(self, rest: Callable[[], None] = _at_once) -> str | None:
        """Do the next small thing; what it was, None when there is nothing to do or another process does it.

        `rest` is called within longer ones, and may end them with an exception. RetryError: not now. RejectError: a
        table's files cannot be read; it is put aside, other steps go on.
        """
        self.report.elected = self._coordinator.may_lead()
        if not self.report.elected:
            return None
        self._changing.tables.look(rest)
        self.report.tables = self._changing.tables.sizes()
        done = self._deleting.step() or self._expiry.step(rest) or self._merge(rest)
        return done or self._upgrade_table() or self._deleting.tick()

    def _upgrade_table(self) -> str | None:
        """Give a table of an earlier release its list of columns for `data_skipping`.

        Any transaction on the table does that. An empty one reaches the tables that nobody writes to any more."""
        changing = self._changing
        for view in changing.tables.views():
            if not view.has_skipping_columns and view.name not in self._upgraded and changing.coordinator.leads():
                self._upgraded.add(view.name)
                changing.decided(changing.new_staging(), view.name, (), None, data_change=False, note="statistics")
                return f"{view.name}: listed the columns by which Delta readers may skip files"
        return None

    def _merge(self, rest: Callable[[], None]) -> str | None:
        """Merge the small files of the table that has the most of them."""
        changing = self._changing
        view, files = self._most_to_merge()
        if view is None or not changing.coordinator.leads():
            return None
        source = Source(view.name, view.columns, view.evolved, files)
        with changing.attempt(view):
            crash_point("lake.compact.before_write")
            staging = changing.new_staging()
            try:
                file = changing.written(staging, source, rest)
            except QueryTooLargeError:
                fewer = changing.take_fewer(view, source.rows)
                if fewer is None:
                    raise
                return (
                    f"{view.name}: to merge {source.rows:,} rows takes more than the {changing.policy.memory_bytes:,} "
                    f"bytes of memory that there are for it; the next merge has at most {fewer:,}"
                )
            crash_point("lake.compact.after_write")
        number = changing.decided(staging, view.name, files, file, data_change=False, note="compaction")
        if number is None:
            return f"{view.name}: {len(files)} files merged for nothing, since another transaction took some of them"
        report, size = self.report, sum(each.size for each in files)
        report.merges += 1
        report.files_merged += len(files)
        report.last_merge_us = changing.clock.time_us()
        return f"{view.name}: {len(files)} files of {size:,} bytes merged into {file.size:,}, transaction {number}"

    def _most_to_merge(self) -> tuple[TableView | None, tuple[FileFacts, ...]]:
        changing = self._changing
        best: tuple[TableView | None, tuple[FileFacts, ...]] = None, ()
        for view in changing.tables.views():
            if not changing.is_aside(view):
                files = to_merge(view.files, Limits(changing.policy.file_bytes, changing.rows_max(view)))
                if len(files) > len(best[1]):
                    best = view, files
        return best
