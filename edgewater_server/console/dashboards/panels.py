"""Compute the data of all panels of a dashboard from one snapshot, for one time range and one selection of devices.

All lines share their queries, and so do all current values, and a counter's bars and total. The answers about a range
that has ended are kept (see `histories.py`). A panel whose query fails gets an `error`, and the others are not
affected. A panel that has no room for all its devices shows the most urgent ones (see `urgency.py`).

Limits: a chart has LINES_MAX lines of about POINTS_MAX buckets, and the other panels list `View.rows` values or
ALARMS_MAX alarms. An SQL panel may take SQL_TIMEOUT_S, and all of a dashboard's together SQL_TOTAL_S. Of that,
SQL_RESERVED_S is kept for each panel, so that slow ones cannot use up the time of those after them. A panel of a
job's results counts as an SQL panel.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Literal

from edgewater.errors import EdgewaterError, RejectError
from edgewater.protocol.streams import MINUTES, READINGS_TEXT
from edgewater_server.alarms.tracking.table import ALARMS, remove_start_time
from edgewater_server.console.access.middleware import conceal_error
from edgewater_server.console.device_data.device_history import (
    choose_step,
    explain_expired_range,
    query_lines,
    round_range,
)
from edgewater_server.console.monitoring.delays import Delay
from edgewater_server.console.network_sql import MEMORY_BYTES
from edgewater_server.console.reading_kinds.alarm_states import query_alarm_states
from edgewater_server.console.reading_kinds.counters import choose_bar_width
from edgewater_server.console.reading_kinds.macro_input import CONTEXT_S, Series
from edgewater_server.console.reading_kinds.periods import Period
from edgewater_server.console.reading_kinds.state_lines import query_state_lines
from edgewater_server.console.reading_kinds.states import query_states
from edgewater_server.console.sql.query_api import BATCH_ROWS, preview_result
from lake.devices.reading_settings import ReadingKind
from lake.devices.selector import ALL, Selector
from lake.names.checker import looks_like_pattern
from lake.planner.expired_rows import find_complete_from_s, find_hours_complete_from_s
from lake.planner.expiry_notes import explain_expired
from lake.query.attempts import count_lost_s
from lake.query.confined.client import check_tree_size
from lake.query.engine import QueryLimits
from lake.query.errors import QueryTimeoutError
from lake.query.syntax.analysis import analyze_query
from lake.snapshots.internal_snapshot import InternalSnapshot

from .control_panel import read_controls_panel
from .current_values import LIMITS, CurrentValues, query_open_alarms
from .document import (
    AlarmsPanel,
    ChartPanel,
    ControlsPanel,
    Dashboard,
    MapPanel,
    Panel,
    SqlPanel,
    StatePanel,
    TablePanel,
    TotalPanel,
    ValuePanel,
    get_stream,
    list_readings,
    runs_user_sql,
)
from .errors import describe_panel_error
from .fleet import Fleet
from .groups import find_chart_of
from .histories import NUMBER_TABLES, STATE_TABLES, Histories
from .job_delays import select_delays
from .job_panels import JobPanelReader, TimeGrid
from .map_panel import read_map_panel
from .pacing import PAUSE_MAX_S
from .sql_parameters import choose_parameters
from .table_order import check_order
from .table_panel import read_table_panel
from .timelines import LOOKBACK_S, STEP_MIN_S, query_timelines
from .urgency import Candidate, choose_most_urgent, count_urgent
from .view import View

POINTS_MAX = 400
TIMELINE_POINTS_MAX = 10_000
"""For all timelines of a panel together, which is about 1 MB of JSON."""
ALARMS_MAX = 50
SQL_CHART_ROWS_MAX = 5000
"""Enough for LINES_MAX lines with a point at every `$step`."""
SQL_TIMEOUT_S = 10.0
SQL_TOTAL_S = 20.0
SQL_RESERVED_S = 0.75
_ALARM_COLUMNS = ("alarm", "severity", "rule", "device", "site", "reading", "confirmed_by")

_Reading = tuple[str, str]
"""A device and the name of one of its readings."""


def query_dashboard(
    snapshot: InternalSnapshot,
    fleet: Fleet,
    dashboard: Dashboard,
    view: View,
    now_s: float,
    job_delays: Sequence[Delay] = (),
) -> dict[str, Any]:
    """Return the range, the selection and the data of each panel. Raise RejectError if the range is invalid."""
    start, end = round_range(*view.resolve_range(now_s, snapshot.timezone))
    reader = _PanelReader(snapshot, fleet, view, (start, end), now_s, job_delays)
    reader.prefetch(dashboard.panels)
    selection = view.selection
    expiry_note = explain_expired_range(snapshot.with_timezone(view.timezone), start)
    return {
        "from": start,
        "to": end,
        "step": reader.step,
        "device": selection.device,
        "site": selection.site,
        "devices": selection.devices,
        "label": fleet.get_label(selection.device) if selection.device else selection.site or selection.devices,
        "note": f"{fleet.explain(selection)} {expiry_note}".strip(),
        "sites": fleet.list_sites(),
        "labels": fleet.list_labels(),
        "counters_and_states": fleet.list_counters_and_states(),
        "transaction": snapshot.transaction,
        "at": now_s,
        "panels": [{"kind": panel.__struct_config__.tag, **reader.read(panel)} for panel in dashboard.panels],
    }


class _PanelReader:
    """Computes the panels of one refresh. Call `prefetch()` with all panels first."""

    def __init__(
        self,
        snapshot: InternalSnapshot,
        fleet: Fleet,
        view: View,
        span: tuple[int, int],
        now_s: float,
        job_delays: Sequence[Delay],
    ) -> None:
        start, end = span
        self.step = choose_step(end - start, POINTS_MAX)
        self._snapshot = snapshot.with_timezone(view.timezone)
        self._sql_snapshot = snapshot
        self._fleet = fleet
        self._view = view
        self._start, self._end = start, end
        self._grid = TimeGrid(start, end, self.step, now_s)
        self._job_delays = job_delays
        self._period = Period.until_now(start, end, now_s)
        self._histories = Histories(self._snapshot, self._period)
        self._panels: Sequence[Panel] = ()
        self._devices: dict[Selector, list[str]] = {}
        self._current = CurrentValues(snapshot, fleet)
        self._candidates: dict[ChartPanel, list[Candidate]] = {}
        self._lines: dict[_Reading, dict[str, list[Any]]] = {}
        self._errors: dict[Panel, str] = {}
        self._sql_left_s = SQL_TOTAL_S

    def prefetch(self, panels: Sequence[Panel]) -> None:
        """Run the queries that several panels share."""
        self._panels = panels
        self._sql_left_s -= SQL_RESERVED_S * sum(map(runs_user_sql, panels))
        readers = [panel for panel in panels if isinstance(panel, ChartPanel | ValuePanel) and not panel.stream]
        need_latest = [panel for panel in readers if self._needs_latest(panel)]
        try:
            self._fetch_latest(need_latest)
        except EdgewaterError as error:
            self._errors |= dict.fromkeys(need_latest, self._describe_error(error))
        charts = [panel for panel in readers if isinstance(panel, ChartPanel)]
        try:
            self._fetch_lines(charts)
        except EdgewaterError as error:
            self._errors |= dict.fromkeys(charts, self._describe_error(error))

    def read(self, panel: Panel) -> dict[str, Any]:
        """Return the data of a panel, or its error."""
        if panel in self._errors:
            return {"error": self._errors[panel]}
        try:
            match panel:
                case ChartPanel() | ValuePanel() if panel.stream:
                    return self._read_job_result(panel)
                case TablePanel():
                    check_order(panel)
                    return self._read_job_result(panel)
                case ChartPanel():
                    return self._read_chart(panel)
                case StatePanel():
                    return self._read_states(panel)
                case TotalPanel():
                    return self._read_totals(panel)
                case ValuePanel():
                    return self._read_values(panel)
                case SqlPanel():
                    return self._read_sql(panel)
                case AlarmsPanel():
                    return self._read_alarms(panel)
                case MapPanel():
                    return self._read_map(panel)
                case ControlsPanel():
                    return read_controls_panel(self._snapshot, self._fleet, self._get_selector(panel), panel)
        except EdgewaterError as error:
            return {"error": self._describe_error(error)}

    def _describe_error(self, error: EdgewaterError) -> str:
        return describe_panel_error(error, is_limited=self._fleet.visible is not None)

    def _get_selector(self, panel: Panel) -> Selector:
        return (panel.selection or self._view.selection).to_selector()

    def _explain(self, panel: Panel) -> str:
        if self._fleet.visible is not None:
            return ""  # The explanation quotes the panel's selector.
        return self._fleet.explain(panel.selection)

    def _get_devices(self, panel: Panel) -> list[str]:
        selector = self._get_selector(panel)
        if selector not in self._devices:
            self._devices[selector] = self._fleet.select(selector)
        return self._devices[selector]

    def _may_overflow(self, panel: ChartPanel) -> bool:
        return len(self._get_devices(panel)) * len(panel.readings) > self._view.lines

    def _needs_latest(self, panel: ChartPanel | ValuePanel) -> bool:
        if isinstance(panel, ValuePanel) or self._may_overflow(panel) or any(map(looks_like_pattern, panel.readings)):
            return True
        return any(self._fleet.get_kind(device, name) for device in self._get_devices(panel) for name in panel.readings)

    def _fetch_latest(self, panels: list[ChartPanel | ValuePanel]) -> None:
        devices = {device for panel in panels for device in self._get_devices(panel)}
        names = {name for p in panels for name in (p.readings if isinstance(p, ChartPanel) else [p.reading])}
        self._current.fetch(devices, names)
        if any(isinstance(panel, ChartPanel | TotalPanel) for panel in panels):
            self._current.fetch_expired(devices, names, self._start)
        if any(isinstance(panel, ChartPanel) for panel in panels):
            self._current.fetch_earlier_alarms(self._start, self._end)

    def _fetch_lines(self, panels: list[ChartPanel]) -> None:
        self._candidates = {panel: self._list_candidates(panel) for panel in panels}
        readings = [reading for panel in panels for reading in self._choose_lines(panel)]
        if readings:
            devices = sorted({device for device, _ in readings})
            names = sorted({name for _, name in readings})
            device_range = devices, self._start, self._end
            query = partial(query_lines, self._snapshot, device_range, self.step, names, only=readings)
            # Where hours outlast the minutes, the step is at least an hour.
            has_older_hours = find_hours_complete_from_s(self._snapshot) < find_complete_from_s(self._snapshot, MINUTES)
            key = "lines", frozenset(readings), self.step, has_older_hours
            self.step, self._lines = self._histories.reuse(key, query, NUMBER_TABLES, devices, lookback_s=0)

    def _list_candidates(self, panel: ChartPanel) -> list[Candidate]:
        """Return the readings that may have a line. Of too many, return those with a number since the range began."""
        readings = [(device, name) for device in self._get_devices(panel) for name in dict.fromkeys(panel.readings)]
        if self._may_overflow(panel):
            return self._current.list_lines(readings, self._start)
        return [Candidate(*reading) for reading in readings]

    def _choose_lines(self, panel: ChartPanel, kind: ReadingKind | None = None) -> list[_Reading]:
        """Return the readings of one kind, or the measurements, among those for which a chart has room."""
        chosen = [(item.device, item.name) for item in choose_most_urgent(self._candidates[panel], self._view.lines)]
        return [reading for reading in chosen if self._fleet.get_kind(*reading) == kind]

    def _read_chart(self, panel: ChartPanel) -> dict[str, Any]:
        lines = [
            {**self._fleet.describe_reading(*reading), **self._lines[reading]}
            for reading in self._choose_lines(panel)
            if reading in self._lines
        ]
        result = {"lines": lines, **self._describe_cut(panel, self._candidates[panel], self._view.lines)}

        if counters := self._choose_lines(panel, ReadingKind.COUNTER):
            uses = self._query_use(counters, panel.every or "")
            result["counters"] = self._describe_histories(uses, "last_at")
        if states := self._choose_lines(panel, ReadingKind.STATE):
            histories = self._query_states(query_state_lines, states, self.step)
            self._add_alarm_states(histories)
            result["states"] = self._describe_histories(histories, "durations")
        return result

    def _query_states(
        self, function: Callable[..., dict[_Reading, dict[str, Any]]], readings: list[_Reading], step: int
    ) -> dict[_Reading, dict[str, Any]]:
        query = partial(function, self._snapshot, Series(readings), self._period, step)
        devices = [device for device, _ in readings]
        return self._histories.reuse((function, tuple(readings), step), query, STATE_TABLES, devices, CONTEXT_S)

    def _add_alarm_states(self, items: dict[_Reading, dict[str, Any]]) -> None:
        query = partial(query_alarm_states, self._snapshot, list(items), self._period)
        key = "alarm states", frozenset(items), self._snapshot.versions.get(ALARMS)
        devices = [device for device, _ in items]
        # An alarm that was open in the range may have begun at any time.
        states = self._histories.reuse(key, query, (READINGS_TEXT,), devices, lookback_s=self._start)
        for reading, item in items.items():
            item["alarm_states"] = sorted(states[reading])

    def _query_use(self, counters: list[_Reading], every: str = "") -> dict[_Reading, dict[str, Any]]:
        width = choose_bar_width(self._end - self._start, every)
        restarts = {reading: self._fleet.get_restarts(*reading) for reading in counters}
        return self._histories.query_use(restarts, width)

    def _describe_histories(self, histories: dict[_Reading, dict[str, Any]], data_key: str) -> list[dict[str, Any]]:
        """Label the histories. A kind may be set for all devices, so leave out those that never had the reading."""
        described = []
        for reading, history in histories.items():
            latest = self._current.get_latest(reading)
            if latest or history[data_key]:
                described.append({**self._fleet.describe_reading(*reading), **history, "last": latest})
        return described

    def _read_totals(self, panel: TotalPanel) -> dict[str, Any]:
        result = self._read_values(panel)
        counters = [(item["device"], panel.reading) for item in result["values"]]
        uses = self._query_use(counters, self._find_bar_period(panel, counters))
        for item in result["values"]:
            use = uses[item["device"], panel.reading]
            item["use"] = {key: use[key] for key in ("total", "unknown_s", "is_estimated", "is_guessed")}
            item["counts"] = self._judge_counter((item["device"], panel.reading), has_fallen=use["is_guessed"])
            if item["counts"] == "no":
                item["use"] = {"total": None, "unknown_s": 0, "is_estimated": False, "is_guessed": False}
        return result

    def _judge_counter(self, reading: _Reading, *, has_fallen: bool) -> Literal["declared", "perhaps", "no"]:
        """Return whether a reading is a counter. One that the registry says nothing about may be, while it rises."""
        kind = self._fleet.get_kind(*reading)
        if kind == ReadingKind.COUNTER or self._fleet.get_restarts(*reading):
            return "declared"
        return "no" if kind == ReadingKind.STATE or has_fallen else "perhaps"

    def _find_bar_period(self, panel: TotalPanel, counters: list[_Reading]) -> str:
        """Return the `every` of the chart that has the bars of these counters, so that its query gives their totals."""
        chart = find_chart_of(panel, self._panels)
        has_bars = any(self._fleet.get_kind(*reading) == ReadingKind.COUNTER for reading in counters)
        if chart is not None and has_bars:
            return chart.every or ""
        return ""

    def _read_values(self, panel: ValuePanel) -> dict[str, Any]:
        named = self._get_selector(panel).devices
        devices = self._get_devices(panel)
        if isinstance(panel, TotalPanel):
            candidates = self._current.list_totals(devices, panel.reading, named, self._start)
        else:
            candidates = self._current.list_values(devices, panel.reading, named)

        values = [self._current.describe(item) for item in choose_most_urgent(candidates, self._view.rows)]
        return {"values": values, **self._describe_cut(panel, candidates, self._view.rows)}

    def _describe_cut(self, panel: Panel, candidates: list[Candidate], shown_max: int) -> dict[str, Any]:
        return {
            "more": len(candidates[shown_max:]),
            "urgent": count_urgent(candidates),
            "note": f"{self._explain(panel)} {self._explain_patterns(panel)}".strip(),
        }

    def _explain_patterns(self, panel: Panel) -> str:
        for name in filter(looks_like_pattern, list_readings(panel)):
            if not self._current.has_reading(name):
                return f"No reading is called {name}. A panel takes no patterns, so name each reading in full."
        return ""

    def _read_states(self, panel: StatePanel) -> dict[str, Any]:
        result = self._read_values(panel)
        items = {(item["device"], panel.reading): item for item in result["values"]}
        self._add_alarm_states(items)
        points = TIMELINE_POINTS_MAX // max(1, len(items))
        held_step = max(self.step, choose_step(self._end - self._start, points))

        held = [reading for reading in items if self._fleet.get_kind(*reading) == ReadingKind.STATE]
        for reading, history in self._query_states(query_states, held, held_step).items():
            items[reading]["history"] = history

        sampled = [item for item in result["values"] if "history" not in item]
        devices = [item["device"] for item in sampled]
        step = max(held_step, STEP_MIN_S)
        if devices:
            device_range = devices, self._start, self._end
            query = partial(query_timelines, self._snapshot, device_range, step, panel.reading, LIMITS)
            key = "timelines", panel.reading, step
            timelines = self._histories.reuse(key, query, STATE_TABLES, devices, LOOKBACK_S)
            for item in sampled:
                item["timeline"] = timelines.get(item["device"], [])
        return {**result, "step": step}

    @contextmanager
    def _spend_sql_time(self, advice: str) -> Iterator[float]:
        """Provide the seconds that a panel may take, and deduct those that it took from the time of all panels."""
        self._sql_left_s = max(self._sql_left_s, 0) + SQL_RESERVED_S
        started_s = time.monotonic()
        try:
            yield min(SQL_TIMEOUT_S, self._sql_left_s)
        except QueryTimeoutError:
            raise RejectError(
                f"the query ran out of time: a panel has {SQL_TIMEOUT_S:g} s, and all SQL panels together "
                f"{SQL_TOTAL_S:g} s; {advice}. The panel is tried again within {PAUSE_MAX_S / 60:g} minutes."
            ) from None
        finally:
            self._sql_left_s -= time.monotonic() - started_s - count_lost_s(started_s)

    def _read_job_result(self, panel: ChartPanel | ValuePanel | TablePanel) -> dict[str, Any]:
        snapshot, fleet, view = self._sql_snapshot, self._fleet, self._view
        try:
            with self._spend_sql_time("choose a shorter range, or let the job store its results") as timeout_s:
                limits = QueryLimits(timeout_s, MEMORY_BYTES, started_s=time.monotonic())
                if isinstance(panel, TablePanel):
                    result = read_table_panel(snapshot, fleet, view, (self._start, self._end), panel, limits)
                else:
                    result = JobPanelReader(snapshot, fleet, view, self._grid, panel).read(limits)
        except EdgewaterError as error:
            if self._fleet.visible is None:
                raise
            # Even an ordinary error names the table, and a failed cast quotes a value of any device.
            return {"error": conceal_error(error)}
        return {**result, "is_job_result": True, **self._describe_delays(panel)}

    def _describe_delays(self, panel: Panel) -> dict[str, Any]:
        if not self._job_delays:
            return {}

        tables = analyze_query(panel.sql).tables if isinstance(panel, SqlPanel) else [get_stream(panel)]
        is_limited = self._fleet.visible is not None
        delays = select_delays(self._job_delays, self._snapshot.catalog, tables, is_limited=is_limited)
        return {"delays": delays} if delays else {}

    def _read_sql(self, panel: SqlPanel) -> dict[str, Any]:
        with self._spend_sql_time("filter by $from, $to and $devices, or read readings_1h") as timeout_s:
            check_tree_size(panel.sql, QueryLimits(timeout_s))
            span, timezone = (self._start, self._end), self._sql_snapshot.timezone
            parameters = choose_parameters(panel.sql, span, self.step, timezone, partial(self._get_devices, panel))
            limits = QueryLimits(timeout_s, MEMORY_BYTES, timezone=timezone, is_confined=True)
            note = f"{self._explain(panel)} {explain_expired(self._sql_snapshot, panel.sql, parameters, limits)}"
            with self._sql_snapshot.stream(
                panel.sql,
                parameters,
                timeout_s=timeout_s,
                memory_bytes=MEMORY_BYTES,
                batch_rows=BATCH_ROWS,
                is_confined=True,
            ) as result:
                preview = preview_result(result, self._snapshot.timezone, SQL_CHART_ROWS_MAX)
        return {**preview, "parameters": list(parameters), "note": note.strip(), **self._describe_delays(panel)}

    def _read_map(self, panel: MapPanel) -> dict[str, Any]:
        span = self._start, self._end
        return read_map_panel(self._snapshot, self._fleet, self._get_selector(panel), self._histories, span, panel)

    def _read_alarms(self, panel: AlarmsPanel) -> dict[str, Any]:
        selector = self._get_selector(panel)
        open_alarms = query_open_alarms(self._snapshot, self._fleet.visible)
        rows = [row for row in open_alarms if self._is_alarm_selected(selector, row)]
        alarms = [
            {
                **{column: row[column] for column in _ALARM_COLUMNS},
                "text": row["text"] and remove_start_time(row["text"]),
                "label": self._fleet.get_label(row["device"] or ""),
                "since": row["since"] and row["since"].timestamp(),
                "muted_until": row["muted_until"] and row["muted_until"].timestamp(),
            }
            for row in rows[:ALARMS_MAX]
        ]
        return {"alarms": alarms, "more": len(rows) - len(alarms), "note": self._explain(panel)}

    def _is_alarm_selected(self, selector: Selector, alarm: dict[str, Any]) -> bool:
        if alarm["device"]:
            return self._fleet.is_selected(selector, alarm["device"])
        # An alarm without a device may be about a whole site.
        return selector == ALL or (bool(alarm["site"]) and selector.matches("", {"site": alarm["site"]}))
