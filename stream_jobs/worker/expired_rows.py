"""Rows that are older than their table keeps them: counted, and told once to whoever brings them in.

A function that returns rows of last year, a mapping or a replay of old files: all is written, and soon gone again.
**Bounds**: TOLD_MAX devices are told about.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import quoted
from edgewater.protocol.streams import UNSET_CLOCK
from edgewater.system.clock import Clock
from lake.maintenance.retention_policy import time_column
from lake.tables.schema import columns_of

__all__ = ["PastRetention"]

TOLD_MAX = 1000
_NAMED = 3


class PastRetention:
    """`retention_s`: table -> how long it keeps rows."""

    def __init__(self, retention_s: Mapping[str, int], clock: Clock, alarm: Callable[[str], None]) -> None:
        self.rows = 0
        self._retention_s = retention_s
        self._clock = clock
        self._alarm = alarm
        self._told: set[tuple[str, str]] = set()

    def written(self, appends: Mapping[str, pa.Table]) -> None:
        """Look at what one transaction appended."""
        for table in self._retention_s.keys() & appends.keys():
            old = self._old(table, appends[table])
            if not old.num_rows:
                continue
            self.rows += old.num_rows
            devices = pc.unique(old["device"]).to_pylist() if "device" in old.column_names else [""]
            new = [name for name in devices if (table, name or "") not in self._told]
            if new and len(self._told) < TOLD_MAX:
                self._told.update((table, name or "") for name in new)
                self._tell(table, old.num_rows, [quoted(name) for name in new if name])

    def _old(self, table: str, rows: pa.Table) -> pa.Table:
        name = time_column(columns_of(rows.schema, table))
        if name is None:
            return rows.slice(0, 0)
        before_us = self._clock.time_us() - self._retention_s[table] * 1_000_000
        old = pc.less(rows[name], pa.scalar(before_us, pa.timestamp("us", rows.schema.field(name).type.tz)))
        if UNSET_CLOCK in rows.column_names:  # these count by when they were received
            old = pc.and_(old, pc.is_null(rows[UNSET_CLOCK]))
        return rows.filter(old)

    def _tell(self, table: str, rows: int, devices: list[str]) -> None:
        whose = f" of {', '.join(devices[:_NAMED])}" if devices else ""
        whose += f" and {len(devices) - _NAMED} other devices" if len(devices) > _NAMED else ""
        days = self._retention_s[table] / 86_400
        self._alarm(
            f"{rows:,} rows{whose} are older than the {days:g} days that table {table} keeps, and are taken out of it "
            "again; to keep such rows, raise retention in [worker]"
        )
