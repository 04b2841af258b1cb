"""Evaluate `table`: a device's newest row holds the alarm open for `ends_after`.

A row counts from its timestamp, or from its arrival as far as it is late by design. In a table without `received_at`,
and in a final one, the arrival is unknown, so the latest possible one is taken.

A row from the future must not hold the alarm open, which would hide all later rows. So it counts from its arrival, or,
if the table has no `received_at`, once it is at most `ends_after` away.

If a value makes the query fail, the devices are halved until the failing ones are alone. The others are checked.
"""

import itertools
import math
import time
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from operator import itemgetter
from threading import Event
from typing import Any

import pyarrow as pa

from edgewater.protocol.streams import IMPORTED, READINGS, READINGS_TEXT
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails
from edgewater_server.alarms.evaluation.incremental_reader import iter_row_dicts
from edgewater_server.alarms.evaluation.lateness import (
    SendIntervals,
    add_margin_s,
    find_table_delay_s,
    get_send_interval_s,
)
from edgewater_server.alarms.evaluation.occurrence import Occurrence
from edgewater_server.alarms.evaluation.periods import Period, quote_time, round_up_s, to_datetime
from lake.query.engine import QueryLimits, run_query
from lake.query.errors import QueryTimeoutError, QueryValueError
from lake.snapshots.catalog import list_upstream_names
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.future_rows import AHEAD_US, SEEN_AT_SQL
from lake.tables.sql_quoting import quote_identifier, quote_literal


class FailingDevicesError(QueryValueError):
    """A table cannot be computed for `devices`. `occurrences` says for which of the others the rule holds."""

    def __init__(self, message: str, devices: Sequence[str], occurrences: list[Occurrence]) -> None:
        super().__init__(message)
        self.devices = devices
        self.occurrences = occurrences


class TableRule:
    """A rule with `table`, for one snapshot. Its methods raise RejectError if the table is missing or unusable."""

    def __init__(
        self, snapshot: InternalSnapshot, rule: AlarmRule, device_details: DeviceDetails, send_intervals: SendIntervals
    ) -> None:
        self._snapshot = snapshot
        self._rule = rule
        self._device_details = device_details
        self._send_intervals = send_intervals
        self._delay_s = find_table_delay_s(snapshot, rule.table)

    def evaluate(self, now: datetime, timeout_s: float, cancel: Event | None = None) -> list[Occurrence]:
        """Return an occurrence for each watched device for which the rule holds at `now`.

        Raise FailingDevicesError if that is unknown for some of them.
        """
        limits = QueryLimits(timeout_s, started_s=time.monotonic(), cancel=cancel, timezone=self._snapshot.timezone)
        try:
            return self._evaluate_devices("true", now, limits)
        except QueryValueError as error:
            try:
                return self._evaluate_in_halves(error, now, limits)
            except QueryTimeoutError:
                raise error from None  # It says more about the cause.

    def _evaluate_in_halves(self, error: QueryValueError, now: datetime, limits: QueryLimits) -> list[Occurrence]:
        devices = self._list_input_devices(limits)
        occurrences: list[Occurrence] = []
        failing: list[str] = []

        def divide(start: int, end: int) -> None:
            """Evaluate the halves of `devices[start:end]`, which fail together."""
            if end - start <= 1:
                failing.extend(devices[start:end])
                return
            middle = (start + end) // 2
            for low, high in ((start, middle), (middle, end)):
                try:
                    occurrences.extend(self._evaluate_devices(_build_range(devices, low, high), now, limits))
                except QueryValueError:
                    divide(low, high)

        divide(0, len(devices))
        if len(failing) == len(devices):
            raise error
        if watched := [device for device in failing if self._watches(device)]:
            raise FailingDevicesError(str(error), watched, occurrences)
        return occurrences

    def _list_input_devices(self, limits: QueryLimits) -> list[str]:
        """Return the sorted devices of the tables from which the rule's table is computed, since it fails itself."""
        snapshot = self._snapshot
        inputs = list_upstream_names(snapshot.catalog, [self._rule.table])
        inputs -= {entry.name for entry in snapshot.catalog if entry.kind in ("view", "stored")}
        if not inputs.issubset(snapshot.tables):  # Built-in views, such as `wide`, are computed from the readings.
            inputs |= {READINGS, READINGS_TEXT}

        devices: set[str] = set()
        for table in sorted(inputs.intersection(snapshot.tables)):
            if any(column.name == "device" for column in snapshot.columns(table)):
                sql = f"SELECT DISTINCT device::VARCHAR AS device FROM {quote_identifier(table)}"  # noqa: S608 - quoted
                devices.update(self._run(sql, limits)["device"].drop_null().to_pylist())
        return sorted(devices)

    def _run(self, sql: str, limits: QueryLimits) -> pa.Table:
        # After each failure, `snapshot.query()` would search for the device too.
        return run_query(*self._snapshot.planner.prepare_query(self._snapshot, sql, None, limits), keep=True).arrow()

    def _evaluate_devices(self, condition: str, now: datetime, limits: QueryLimits) -> list[Occurrence]:
        sql = f"""SELECT device, max({{'seen_s': seen_s, 'received_s': received_s}}) AS newest
            FROM ({self._select_rows(now, now, condition)}) WHERE is_live GROUP BY device"""  # noqa: S608 - quoted
        now_s = now.timestamp()

        occurrences = []
        for row in self._run(sql, limits).to_pylist():
            device = row["device"]
            seen_s = row["newest"]["seen_s"]
            if self._watches(device) and self._find_end_s(device, seen_s, row["newest"]["received_s"]) > now_s:
                is_over = seen_s + self._rule.lasts_s <= now_s
                measured_at = to_datetime(seen_s) if is_over else None
                occurrences.append(Occurrence(self._rule, device, "", now, measured_at=measured_at))
        return occurrences

    def replay(self, since: datetime, now: datetime) -> Iterator[list[Period]]:
        """Yield each watched device's periods from `since` on. Imported rows count as if they had arrived on time."""
        written_s = f"seen_s + {self._delay_s}" if self._delay_s else "coalesce(received_s, seen_s)"
        rows_sql = self._select_rows(since, now)
        sql = f"""SELECT device, is_live, tick, max(seen_s) AS seen_s, arg_max(received_s, seen_s) AS received_s
            FROM (SELECT *, ceil(if(is_live, {written_s}, seen_s) / {self._rule.every_s}) AS tick FROM ({rows_sql}))
            GROUP BY device, is_live, tick ORDER BY device, is_live, tick"""  # noqa: S608 - quoted
        with self._snapshot.stream(sql) as batches:
            rows = itertools.chain.from_iterable(map(iter_row_dicts, batches))
            for (device, _), device_rows in itertools.groupby(rows, itemgetter("device", "is_live")):
                if self._watches(device):
                    yield self._list_periods(device, device_rows)

    def _list_periods(self, device: str, rows: Iterable[dict[str, Any]]) -> list[Period]:
        rule = self._rule
        periods: list[Period] = []
        newest_s = -math.inf
        for row in rows:
            seen_s = row["seen_s"]
            if seen_s < newest_s:
                continue  # Only the newest row counts, and this one came after it.

            newest_s = seen_s
            start_s = row["tick"] * rule.every_s
            end_s = self._find_end_s(device, seen_s, row["received_s"]) if row["is_live"] else seen_s + rule.lasts_s
            end_s = round_up_s(end_s, rule.every_s)
            if periods and start_s <= periods[-1].end_s:
                periods[-1].end_s = max(start_s, end_s)
            elif start_s < end_s:
                periods.append(Period(rule, device, start_s, start_s, end_s))
        return periods

    def _watches(self, device: str) -> bool:
        return self._rule.watches(device, self._device_details(device))

    def _find_end_s(self, device: str, seen_s: float, received_s: float | None) -> float:
        """Return the time until which a device's newest row holds the alarm open."""
        # A final table waits for no device.
        delay_s = self._delay_s or get_send_interval_s(self._send_intervals, device)
        start_s = seen_s + add_margin_s(delay_s)
        if received_s is not None and not self._delay_s:
            start_s = min(start_s, max(seen_s, received_s))
        return start_s + self._rule.lasts_s

    def _select_rows(self, since: datetime, now: datetime, condition: str = "true") -> str:
        """Return a SELECT of the rows that may hold an alarm open at some time from `since` to `now`."""
        lasts_s = self._rule.lasts_s
        lateness_s = add_margin_s(self._delay_s or max(self._send_intervals.values(), default=0.0))
        start = quote_time(since - timedelta(seconds=lasts_s + lateness_s))
        end = quote_time(now + timedelta(seconds=max(lasts_s, AHEAD_US / 1e6)))
        rows = f"""SELECT device::VARCHAR AS device, ts::TIMESTAMPTZ AS ts,
                TRY_CAST(received_at AS TIMESTAMPTZ) AS received_at,
                function::VARCHAR IS DISTINCT FROM '{IMPORTED}' AS is_live
            FROM (FROM {quote_identifier(self._rule.table)} WHERE ts > {start} AND {condition}
                UNION ALL BY NAME SELECT NULL AS received_at, NULL AS function WHERE false)"""  # noqa: S608 - quoted
        return f"""SELECT device, is_live, epoch({SEEN_AT_SQL}) AS seen_s, epoch(received_at) AS received_s
            FROM ({rows}) WHERE device IS NOT NULL AND (received_at IS NOT NULL OR ts <= {end})"""  # noqa: S608 - quoted


def _build_range(devices: Sequence[str], start: int, end: int) -> str:
    """Return SQL that is true for `devices[start:end]`. Adjacent ranges leave out no name, even if it is not listed."""
    bounds = []
    if start > 0:
        bounds.append(f"device::VARCHAR >= {quote_literal(devices[start])}")
    if end < len(devices):
        bounds.append(f"device::VARCHAR < {quote_literal(devices[end])}")
    return " AND ".join(bounds)
