"""Retention: rows that are older than their table's age limit are taken out.

Files that are too old as a whole go without being read. A file across the border is rewritten when more than half of
its rows are too old; that is counted, since one wrong clock makes a file's lowest and highest time say nothing.

**Bounds**: `REMOVES_MAX` files a decision. A table is looked at each minute, or each hundredth of its age limit if
that is longer; then each file across the border is counted once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from edgewater.system.crash_points import crash_point
from lake.maintenance.compaction_plan import FileFacts
from lake.maintenance.file_merging import Source, counted_before
from lake.maintenance.file_replacement import Changing
from lake.maintenance.retention_policy import expiring, time_column
from lake.maintenance.table_cache import TableView

__all__ = ["REMOVES_MAX", "Expiry"]

REMOVES_MAX = 10_000

_INTERVAL_S = 60.0


class Expiry:
    """For one thread."""

    def __init__(self, changing: Changing) -> None:
        self._changing = changing
        self._due_s: dict[str, float] = {}
        self._border: deque[tuple[str, FileFacts, int]] = deque()

    def step(self, rest: Callable[[], None]) -> str | None:
        """Take out some rows that are too old; what was done, None: there are none to be taken out now."""
        changing = self._changing
        now_s, now_us = changing.clock.monotonic_s(), changing.clock.time_us()
        for view in changing.tables.views():
            age_s = changing.policy.retention_s.get(view.name)
            if age_s is None or now_s < self._due_s.get(view.name, now_s) or time_column(view.columns) is None:
                continue
            cutoff_us = now_us - age_s * 1_000_000
            found = expiring(view.files, cutoff_us)
            if found.whole:
                return self._whole(view, found.whole[:REMOVES_MAX])
            self._due_s[view.name] = now_s + max(_INTERVAL_S, age_s / 100)
            self._border.extend((view.name, file, cutoff_us) for file in found.border)
        while self._border:
            done = self._border_file(*self._border.popleft(), rest)
            if done:
                return done
        return None

    def _whole(self, view: TableView, files: tuple[FileFacts, ...]) -> str | None:
        changing = self._changing
        if not changing.coordinator.leads():
            return None
        crash_point("lake.expire.before_decide")
        number = changing.decided(changing.new_staging(), view.name, files, None, data_change=True, note="retention")
        if number is None:
            return None
        rows = sum(file.rows for file in files)
        changing.report.rows_expired += rows
        return f"{view.name}: {len(files)} files of {rows:,} rows were too old, transaction {number}"

    def _border_file(self, table: str, file: FileFacts, cutoff_us: int, rest: Callable[[], None]) -> str | None:
        """Rewrite `file`, of which some rows may be too old, when most are and it is still there."""
        changing = self._changing
        view = changing.tables.view(table)
        if view is None or file not in view.files or changing.is_aside(view):
            return None
        source = Source(table, view.columns, view.evolved, (file,))
        with changing.attempt(view):
            changing.report.bytes_read += file.size
            expired = counted_before(changing.storage, source, cutoff_us, changing.policy.memory_bytes)
            rest()
            if expired * 2 <= file.rows or not changing.coordinator.leads():
                return None
            staging = changing.new_staging()
            crash_point("lake.expire.before_write")
            kept = changing.written(staging, source, rest, cutoff_us, expired) if expired < file.rows else None
        number = changing.decided(staging, table, (file,), kept, data_change=True, note="retention")
        if number is None:
            return None
        changing.report.rows_expired += expired
        return f"{table}: {expired:,} rows of a file of {file.rows:,} were too old, transaction {number}"
