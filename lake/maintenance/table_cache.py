"""Cache each table's published files for maintenance, and reload them when enough has changed.

The published files are those in the latest snapshot that readers see. A cached file may have been removed from its
table by the time it is used. A commit that replaces it is then rejected.

Limits: memory holds one entry per file. A changed table is reloaded after `RELOAD_COMMITS` commits or
`RELOAD_INTERVAL_S`. Of several workers, each counts only the commits that have added files of its own.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa

from edgewater.protocol.streams import UNSET_CLOCK
from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.clock import Clock
from lake.compaction.compaction_plan import FileStats
from lake.compaction.retention_policy import RECEIVED_AT, find_time_column, has_unset_clock_column
from lake.maintenance.report import TableSize
from lake.stores import paths
from lake.stores.storage import Storage
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Column

RELOAD_COMMITS = 4
RELOAD_INTERVAL_S = 10.0


@dataclass(frozen=True, slots=True)
class CachedTable:
    """A table's files as of one published version, without those that later commits have removed."""

    name: str
    columns: tuple[Column, ...]
    version: int
    loaded_at_s: float
    files: tuple[FileStats, ...]
    has_skipping_columns: bool = True


PathSelector = Callable[[str, Iterable[str], CachedTable | None], set[str]]
"""Selects among a table's live files. It gets the table's name, their paths, and what is cached of the table."""


class TableCache:
    """The cached file lists of all tables in a lake."""

    def __init__(self, storage: Storage, coordinator: Coordinator, clock: Clock) -> None:
        self._storage = storage
        self._coordinator = coordinator
        self._clock = clock
        self._views: dict[str, CachedTable] = {}

    def refresh(
        self, throttle: Callable[[], None], select_paths: PathSelector | None = None, *, needs_all: bool = True
    ) -> None:
        """Reload the tables that have changed enough, and call `throttle` after each.

        With `select_paths`, only the files that it selects count as commits. Without `needs_all`, a table is left alone
        unless it has such a file that is new.

        Raise RejectError or RetryError if a table's file list cannot be read.
        """

        def count_commits(log_state: LogState, name: str, version: int) -> int:
            cached = self._views.get(name)
            if select_paths is None:
                return version - cached.version if cached else 1
            own_paths = select_paths(name, log_state.tables[name].files, cached)
            return len(own_paths - {file.path for file in cached.files} if cached else own_paths)

        def list_changes(log_state: LogState) -> list[tuple[str, int, int]]:
            versions = log_state.published.versions if log_state.published else {}
            return [
                (name, version, count_commits(log_state, name, version))
                for name, version in versions.items()
                if name not in self._views or version > self._views[name].version
            ]

        now_s = self._clock.monotonic_s()
        for name, version, commits in self._coordinator.poll_state(list_changes):
            cached = self._views.get(name)
            is_due = cached is None or commits >= RELOAD_COMMITS or now_s >= cached.loaded_at_s + RELOAD_INTERVAL_S
            if is_due and (commits or needs_all):
                self._views[name] = self._load_table(name, version, now_s)
                throttle()

    def invalidate(self, name: str) -> None:
        """Drop the table `name` from the cache, because it is about to change."""
        self._views.pop(name, None)

    def list_tables(self) -> list[CachedTable]:
        """Return all cached tables, sorted by name."""
        return [self._views[name] for name in sorted(self._views)]

    def get_table(self, name: str) -> CachedTable | None:
        """Return the table `name`, or None if it is not cached."""
        return self._views.get(name)

    def sizes(self) -> dict[str, TableSize]:
        """Return the size of each cached table by name."""
        return {
            view.name: TableSize(len(view.files), sum(file.size for file in view.files)) for view in self.list_tables()
        }

    def _load_table(self, name: str, version: int, now_s: float) -> CachedTable:
        # Imported here because deltalake takes 20 MB, and a worker may never have a table to load.
        from lake.tables.delta_files import has_skipping_columns, read_file_list

        listed = read_file_list(self._storage, paths.table_folder(name), version)
        file_paths = listed["path"].to_pylist()

        def read_state(log_state: LogState) -> tuple[tuple[Column, ...], set[str]]:
            table = log_state.tables[name]
            return table.schema, {path for path in file_paths if path in table.files}

        columns, live = self._coordinator.poll_state(read_state)
        files = _build_file_stats(listed, columns, live)
        return CachedTable(name, columns, version, now_s, files, has_skipping_columns(listed))


def _build_file_stats(listed: pa.Table, columns: tuple[Column, ...], live: set[str]) -> tuple[FileStats, ...]:
    def column(name: str) -> list[Any]:
        return listed[name].to_pylist() if name in listed.column_names else [None] * listed.num_rows

    time = find_time_column(columns)
    lows, highs, nulls = (column(f"{statistic}.{time}") for statistic in ("min", "max", "null_count"))
    for index, (low, high) in enumerate(zip(lows, highs, strict=True)):
        if low is not None and high is not None and high < low:
            highs[index] = None  # The Delta log is damaged, so retention must not remove the file unread.
    if has_unset_clock_column(columns):
        # The maximum `ts` says nothing about the age of rows with an unset clock, so a file that has any is never
        # removed unread.
        unmarked = column(f"null_count.{UNSET_CLOCK}")
        for index, (rows, received) in enumerate(zip(column("num_records"), column(f"min.{RECEIVED_AT}"), strict=True)):
            if unmarked[index] != rows:
                lows[index] = min(lows[index], received) if lows[index] and received else None
                highs[index] = None
    return tuple(
        FileStats(path, size, rows, _to_microseconds(low), _to_microseconds(high), null or 0)
        for path, size, rows, low, high, null in zip(
            column("path"), column("size_bytes"), column("num_records"), lows, highs, nulls, strict=True
        )
        if path in live
    )


def _to_microseconds(value: datetime | None) -> int | None:
    if value is None:
        return None
    return datetime_to_us(value if value.tzinfo else value.replace(tzinfo=UTC))
