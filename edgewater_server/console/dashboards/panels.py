"""Compute the data of all panels of a dashboard from one snapshot, for one time range and one selection of devices.

All charts share their queries, and so do all current values. A panel whose query fails gets an `error`, and the others
are not affected.

Limits: a chart has LINES_MAX lines of about POINTS_MAX buckets, and the other panels list VALUES_MAX values or
ALARMS_MAX alarms. An SQL panel may take SQL_TIMEOUT_S, and all of a dashboard's together SQL_TOTAL_S. Of that,
SQL_RESERVED_S is kept for each panel, so that slow ones cannot use up the time of those after them.
"""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from edgewater.errors import EdgewaterError, RejectError
from edgewater_server.alarms.table import ALARMS
from edgewater_server.console.device_history import choose_step, finite_or_none, query_lines, round_range
from edgewater_server.console.query_api import BATCH_ROWS, MEMORY_BYTES, preview_result
from lake.internal_snapshot import InternalSnapshot
from lake.query.confined.client import check_tree_size
from lake.query.engine import QueryLimits, run_query
from lake.query.errors import QueryTimeoutError
from lake.query.fixed_interval import FixedInterval
from lake.query.future_rows import SEEN_AT_SQL
from lake.query.latest_view import LATEST, build_latest_relations
from lake.query.syntax_tree import list_parameters

from .document import LINES_MAX, AlarmsPanel, ChartPanel, Dashboard, Panel, SqlPanel, StatePanel, ValuePanel
from .fleet import Fleet
from .timelines import STEP_MIN_S, query_timelines
from .view import View

__all__ = ["query_dashboard"]

POINTS_MAX = 400
VALUES_MAX = 12
ALARMS_MAX = 50
SQL_CHART_ROWS_MAX = 5000
"""Enough for LINES_MAX lines with a point at every `$step`."""
SQL_TIMEOUT_S = 10.0
SQL_TOTAL_S = 20.0
SQL_RESERVED_S = 0.75
_LIMITS = QueryLimits(20.0, MEMORY_BYTES)
_ALARM_COLUMNS = ("alarm", "severity", "rule", "device", "site", "reading", "text", "confirmed_by")

_Reading = tuple[str, str]
"""A device and the name of one of its readings."""


def query_dashboard(
    snapshot: InternalSnapshot, fleet: Fleet, dashboard: Dashboard, view: View, now_s: float
) -> dict[str, Any]:
    """Return the range, the selection and the data of each panel. Raise RejectError if the range is invalid."""
    end_s = now_s if view.end_s is None else view.end_s
    start, end = round_range(end_s - view.length_s, end_s)
    reader = _PanelReader(snapshot, fleet, view, start, end)
    reader.prefetch(dashboard.panels)
    return {
        "from": start,
        "to": end,
        "step": reader.step,
        "device": view.device,
        "site": view.site,
        "label": fleet.get_label(view.device) if view.device else view.site,
        "note": fleet.explain(view.device, view.site),
        "sites": fleet.list_sites(),
        "transaction": snapshot.transaction,
        "at": now_s,
        "panels": [{"kind": panel.__struct_config__.tag, **reader.read(panel)} for panel in dashboard.panels],
    }


class _PanelReader:
    """Computes the panels of one refresh. Call `prefetch()` with all panels first."""

    def __init__(self, snapshot: InternalSnapshot, fleet: Fleet, view: View, start: int, end: int) -> None:
        self.step = choose_step(end - start, POINTS_MAX)
        self._snapshot = snapshot
        self._fleet = fleet
        self._view = view
        self._start, self._end = start, end
        self._devices = fleet.select(view.device, view.site)
        self._latest: dict[_Reading, dict[str, Any]] = {}
        self._candidates: dict[ChartPanel, list[_Reading]] = {}
        self._lines: dict[_Reading, dict[str, list[Any]]] = {}
        self._errors: dict[Panel, str] = {}
        self._sql_left_s = SQL_TOTAL_S

    def prefetch(self, panels: Sequence[Panel]) -> None:
        """Run the queries that several panels share."""
        self._sql_left_s -= SQL_RESERVED_S * sum(isinstance(panel, SqlPanel) for panel in panels)
        readers = [panel for panel in panels if isinstance(panel, ChartPanel | ValuePanel)]
        need_latest = [panel for panel in readers if isinstance(panel, ValuePanel) or self._may_overflow(panel)]
        try:
            self._fetch_latest(need_latest)
        except EdgewaterError as error:
            self._errors |= dict.fromkeys(need_latest, str(error))
        charts = [panel for panel in readers if isinstance(panel, ChartPanel)]
        try:
            self._fetch_lines(charts)
        except EdgewaterError as error:
            self._errors |= dict.fromkeys(charts, str(error))

    def read(self, panel: Panel) -> dict[str, Any]:
        """Return the data of a panel, or its error."""
        if panel in self._errors:
            return {"error": self._errors[panel]}
        try:
            match panel:
                case ChartPanel():
                    return self._read_chart(panel)
                case StatePanel():
                    return self._read_states(panel)
                case ValuePanel():
                    return self._read_values(panel)
                case SqlPanel():
                    return self._read_sql(panel)
                case AlarmsPanel():
                    return self._read_alarms()
        except EdgewaterError as error:
            return {"error": str(error)}

    def _get_devices(self, panel: ChartPanel | ValuePanel) -> list[str]:
        return [panel.device] if panel.device else self._devices

    def _may_overflow(self, panel: ChartPanel) -> bool:
        return len(self._get_devices(panel)) * len(panel.readings) > LINES_MAX

    def _fetch_latest(self, panels: list[ChartPanel | ValuePanel]) -> None:
        devices = sorted({device for panel in panels for device in self._get_devices(panel)})
        if not devices:
            return
        names = {name for p in panels for name in (p.readings if isinstance(p, ChartPanel) else [p.reading])}
        sql = (
            "SELECT device, name, value, text, epoch(if(unset_clock IS NULL, ts, received_at)) AS at, "  # noqa: S608 - constants
            f"epoch(if(unset_clock IS NULL, {SEEN_AT_SQL}, received_at)) AS seen_at "
            f"FROM {LATEST} WHERE device IN ? AND name IN ?"
        )
        relations = build_latest_relations(self._snapshot)  # A user's table may have taken the name of the view.
        rows = run_query(relations, sql, [devices, sorted(names)], _LIMITS, is_checked=True).dicts()
        self._latest = {(row["device"], row["name"]): row for row in rows}

    def _fetch_lines(self, panels: list[ChartPanel]) -> None:
        self._candidates = {panel: self._list_candidates(panel) for panel in panels}
        readings = [reading for candidates in self._candidates.values() for reading in candidates[:LINES_MAX]]
        if readings:
            devices = sorted({device for device, _ in readings})
            names = sorted({name for _, name in readings})
            device_range = devices, self._start, self._end
            self.step, self._lines = query_lines(self._snapshot, device_range, self.step, names, only=readings)

    def _list_candidates(self, panel: ChartPanel) -> list[_Reading]:
        """Return the readings that may have a line. Of too many, return those that were sent since the range began."""
        readings = [(device, name) for device in self._get_devices(panel) for name in dict.fromkeys(panel.readings)]
        if not self._may_overflow(panel):
            return readings
        rows = filter(None, map(self._latest.get, readings))
        return [
            (row["device"], row["name"]) for row in rows if row["value"] is not None and (row["at"] or 0) >= self._start
        ]

    def _read_chart(self, panel: ChartPanel) -> dict[str, Any]:
        candidates = self._candidates[panel]
        lines = [
            {**self._fleet.describe_reading(*reading), **self._lines[reading]}
            for reading in candidates[:LINES_MAX]
            if reading in self._lines
        ]
        return {"lines": lines, "more": len(candidates[LINES_MAX:]), "note": self._fleet.explain(panel.device)}

    def _read_values(self, panel: ValuePanel) -> dict[str, Any]:
        values = []
        for device in self._get_devices(panel):
            row = self._latest.get((device, panel.reading))
            if row is None or (self._fleet.is_retired(device) and device not in (panel.device, self._view.device)):
                continue
            reading = self._fleet.describe_reading(device, panel.reading)
            value = row["text"] if row["value"] is None else finite_or_none(row["value"])
            state = _compare_with_limits(row["value"], reading["low"], reading["high"])
            values.append({**reading, "value": value, "at": finite_or_none(row["seen_at"]), "state": state})
        values.sort(key=lambda item: item["state"] not in ("low", "high"))
        note = self._fleet.explain(panel.device)
        return {"values": values[:VALUES_MAX], "more": len(values[VALUES_MAX:]), "note": note}

    def _read_states(self, panel: StatePanel) -> dict[str, Any]:
        result = self._read_values(panel)
        devices = [item["device"] for item in result["values"]]
        step = max(self.step, STEP_MIN_S)
        if devices:
            device_range = devices, self._start, self._end
            timelines = query_timelines(self._snapshot, device_range, step, panel.reading, _LIMITS)
            for item in result["values"]:
                item["timeline"] = timelines.get(item["device"], [])
        return {**result, "step": step}

    def _read_sql(self, panel: SqlPanel) -> dict[str, Any]:
        self._sql_left_s = max(self._sql_left_s, 0) + SQL_RESERVED_S
        timeout_s = min(SQL_TIMEOUT_S, self._sql_left_s)
        started_s = time.monotonic()

        try:
            check_tree_size(panel.sql, QueryLimits(timeout_s))
            parameters = self._choose_parameters(panel.sql)
            with self._snapshot.stream(
                panel.sql,
                parameters,
                timeout_s=timeout_s,
                memory_bytes=MEMORY_BYTES,
                batch_rows=BATCH_ROWS,
                is_confined=True,
            ) as result:
                return {**preview_result(result, SQL_CHART_ROWS_MAX), "parameters": list(parameters)}
        except QueryTimeoutError:
            raise RejectError(
                f"the query ran out of time: a panel has {SQL_TIMEOUT_S:g} s, and all SQL panels together "
                f"{SQL_TOTAL_S:g} s; filter by $from, $to and $devices, or read readings_1h"
            ) from None
        finally:
            self._sql_left_s -= time.monotonic() - started_s

    def _choose_parameters(self, sql: str) -> dict[str, object]:
        # Only in UTC does every day have the same length.
        step = FixedInterval(self.step) if self._snapshot.timezone == "UTC" else timedelta(seconds=self.step)
        offered = {
            "from": datetime.fromtimestamp(self._start, UTC),
            "to": datetime.fromtimestamp(self._end, UTC),
            "step": step,
            "devices": self._devices,
        }
        try:
            used = sorted(list_parameters(sql))
        except RecursionError:
            raise RejectError("the query is nested too deeply; simplify it") from None
        if unknown := [name for name in used if name not in offered]:
            raise RejectError(f"there is no parameter ${unknown[0]}; a panel has $from, $to, $step and $devices")
        return {name: offered[name] for name in used}

    def _read_alarms(self) -> dict[str, Any]:
        if ALARMS not in self._snapshot.tables:
            return {"alarms": [], "more": 0}
        sql = f"FROM {ALARMS} WHERE state = 'raised' ORDER BY severity IS DISTINCT FROM 'critical', alarm DESC"
        view = self._view
        devices = set(self._devices)
        rows = [
            row
            for row in self._snapshot.query_with([], sql, [ALARMS], _LIMITS).dicts()
            if not row.get("closed_by")
            # An alarm without a device may be about a whole site.
            and (
                not (view.device or view.site)
                or (row["device"] in devices if row["device"] else view.site and row["site"] == view.site)
            )
        ]
        alarms = [
            {
                **{column: row[column] for column in _ALARM_COLUMNS},
                "label": self._fleet.get_label(row["device"] or ""),
                "since": row["since"] and row["since"].timestamp(),
            }
            for row in rows[:ALARMS_MAX]
        ]
        return {"alarms": alarms, "more": len(rows) - len(alarms)}


def _compare_with_limits(value: float | None, low: float | None, high: float | None) -> str:
    """Return "low", "high" or "ok", or "" if there is no number or no limit."""
    if value is None or math.isnan(value) or (low is None and high is None):
        return ""
    if low is not None and value < low:
        return "low"
    if high is not None and value > high:
        return "high"
    return "ok"
