"""Cache each table's published files for maintenance, and reload them when enough has changed.

A cached file may be gone by the time it is used. The commit is then rejected.

Limits: memory holds one entry per file. A changed table is reloaded after `RELOAD_COMMITS` commits or
`RELOAD_INTERVAL_S`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import pyarrow as pa

from edgewater.protocol.streams import UNSET_CLOCK
from edgewater.system.clock import Clock
from lake.maintenance.compaction_plan import FileFacts
from lake.maintenance.report import TableSize
from lake.maintenance.retention_policy import RECEIVED_AT, has_marks, time_column
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.delta import files_at, has_skipping_columns
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Column

__all__ = ["LOOK_COMMITS", "LOOK_INTERVAL_S", "TableView", "TableViews"]

LOOK_COMMITS = 4
LOOK_INTERVAL_S = 10.0

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class TableView:
    """A table's files as of one published version, without those that later commits have removed."""

    name: str
    columns: tuple[Column, ...]
    evolved: bool
    version: int
    looked_at_s: float
    files: tuple[FileFacts, ...]
    has_skipping_columns: bool = True


class TableViews:
    """The cached file lists of all tables in a lake."""

    def __init__(self, storage: Storage, coordinator: Coordinator, clock: Clock) -> None:
        self._storage = storage
        self._coordinator = coordinator
        self._clock = clock
        self._views: dict[str, TableView] = {}

    def look(self, throttle: Callable[[], None]) -> None:
        """Reload the tables that have changed enough, calling `throttle` after each. May raise RejectError or
        RetryError.
        """
        now_s = self._clock.monotonic_s()
        for name, version in self._coordinator.view(_versions).items():
            cached = self._views.get(name)
            if cached is None or _is_old(cached, version, now_s):
                self._views[name] = self._looked_at(name, version, now_s)
                throttle()

    def forget(self, name: str) -> None:
        """Drop the table `name` from the cache, because it is about to change."""
        self._views.pop(name, None)

    def views(self) -> list[TableView]:
        """Return all cached tables, sorted by name."""
        return [self._views[name] for name in sorted(self._views)]

    def view(self, name: str) -> TableView | None:
        """Return the table `name`, or None if it is not cached."""
        return self._views.get(name)

    def sizes(self) -> dict[str, TableSize]:
        """Return the size of each cached table by name."""
        return {view.name: TableSize(len(view.files), sum(file.size for file in view.files)) for view in self.views()}

    def _looked_at(self, name: str, version: int, now_s: float) -> TableView:
        listed = files_at(self._storage, paths.table_folder(name), version)
        file_paths = listed["path"].to_pylist()

        def read_state(log_state: LogState) -> tuple[tuple[Column, ...], bool, set[str]]:
            table = log_state.tables[name]
            return (
                table.schema,
                table.schema_number > table.created,
                {path for path in file_paths if path in table.files},
            )

        columns, evolved, live = self._coordinator.view(read_state)
        files = _facts(listed, columns, live)
        return TableView(name, columns, evolved, version, now_s, files, has_skipping_columns(listed))


def _is_old(view: TableView, version: int, now_s: float) -> bool:
    commits = version - view.version
    return commits >= LOOK_COMMITS or (commits > 0 and now_s >= view.looked_at_s + LOOK_INTERVAL_S)


def _versions(log_state: LogState) -> dict[str, int]:
    return dict(log_state.published.versions) if log_state.published else {}


def _facts(listed: pa.Table, columns: tuple[Column, ...], live: set[str]) -> tuple[FileFacts, ...]:
    def column(name: str) -> list[Any]:
        return listed[name].to_pylist() if name in listed.column_names else [None] * listed.num_rows

    time = time_column(columns)
    lows, highs, nulls = (column(f"{statistic}.{time}") for statistic in ("min", "max", "null_count"))
    if has_marks(columns):
        # The maximum `ts` says nothing about the age of rows with an unset clock, so a file that has any is never
        # removed unread.
        unmarked = column(f"null_count.{UNSET_CLOCK}")
        for index, (rows, received) in enumerate(zip(column("num_records"), column(f"min.{RECEIVED_AT}"), strict=True)):
            if unmarked[index] != rows:
                lows[index] = min(lows[index], received) if lows[index] and received else None
                highs[index] = None
    return tuple(
        FileFacts(path, size, rows, _microseconds(low), _microseconds(high), null or 0)
        for path, size, rows, low, high, null in zip(
            column("path"), column("size_bytes"), column("num_records"), lows, highs, nulls, strict=True
        )
        if path in live
    )


def _microseconds(value: datetime | None) -> int | None:
    if value is None:
        return None
    return ((value if value.tzinfo else value.replace(tzinfo=UTC)) - _EPOCH) // timedelta(microseconds=1)
