"""Count incoming rows that are already older than their table's retention, and alert once per table and device.

A function, a mapping or a replay of old files can deliver such rows. They are written, but maintenance soon deletes
them.

Limits: alerts stop after ALERTED_DEVICES_MAX devices.
"""

from collections.abc import Callable, Mapping

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import quote_value
from edgewater.protocol.streams import UNSET_CLOCK
from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of, format_days
from lake.compaction.retention_policy import find_time_column
from lake.tables.schema import columns_from_schema

ALERTED_DEVICES_MAX = 1000
_DEVICES_PER_ALERT = 3


class ExpiredRowMonitor:
    """Checks appended rows against `retention_s`, the retention period of each table."""

    def __init__(self, retention_s: Mapping[str, int], clock: Clock, alarm: Callable[[str], None]) -> None:
        self.rows = 0
        self._retention_s = retention_s
        self._clock = clock
        self._alarm = alarm
        self._alerted: set[tuple[str, str]] = set()

    def check_appends(self, appends: Mapping[str, pa.Table]) -> None:
        """Count and report the expired rows among those that one transaction appended."""
        for table in self._retention_s.keys() & appends.keys():
            expired = self._filter_expired(table, appends[table])
            if not expired.num_rows:
                continue
            self.rows += expired.num_rows
            devices = pc.unique(expired["device"]).to_pylist() if "device" in expired.column_names else [""]
            new_devices = [name for name in devices if (table, name or "") not in self._alerted]
            if new_devices and len(self._alerted) < ALERTED_DEVICES_MAX:
                self._alerted.update((table, name or "") for name in new_devices)
                self._send_alert(table, expired.num_rows, [quote_value(name) for name in new_devices if name])

    def _filter_expired(self, table: str, rows: pa.Table) -> pa.Table:
        name = find_time_column(columns_from_schema(rows.schema, table))
        if name is None:
            return rows.slice(0, 0)
        cutoff_us = self._clock.time_us() - self._retention_s[table] * 1_000_000
        is_expired = pc.less(rows[name], pa.scalar(cutoff_us, pa.timestamp("us", rows.schema.field(name).type.tz)))
        if UNSET_CLOCK in rows.column_names:  # Rows from an unset clock expire by their time of receipt.
            is_expired = pc.and_(is_expired, pc.is_null(rows[UNSET_CLOCK]))
        return rows.filter(is_expired)

    def _send_alert(self, table: str, rows: int, devices: list[str]) -> None:
        origin = f" of {', '.join(devices[:_DEVICES_PER_ALERT])}" if devices else ""
        if len(devices) > _DEVICES_PER_ALERT:
            origin += f" and {count_of(len(devices) - _DEVICES_PER_ALERT, 'other device')}"
        days = format_days(self._retention_s[table])
        self._alarm(
            f"{count_of(rows, 'row')}{origin} {'is' if rows == 1 else 'are'} older than the {days} that table {table} "
            "keeps, and will be deleted; to keep such rows, raise retention in [worker]"
        )
