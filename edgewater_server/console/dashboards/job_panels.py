"""Compute a chart, value, gauge or total of a job's column, in the shapes that the panels of readings have.

Guarantees: only a column that `adds_up` is summed, and nothing is averaged. The answer names no table and no
`name` of a row to a limited viewer, but an error may, so the caller must conceal it.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from edgewater.errors import quote_value
from edgewater_server.console.reading_kinds.counters import INTERVALS, choose_bar_width, round_use
from edgewater_server.console.reading_kinds.periods import Period, Window, list_windows
from lake.devices.selector import Selector
from lake.planner.expired_rows import find_complete_from_s, format_local_time
from lake.planner.expiry_notes import list_inputs
from lake.query.engine import QueryLimits
from lake.snapshots.internal_snapshot import InternalSnapshot

from .current_values import describe_closest_alarm, is_alarm_about, query_open_alarms
from .document import LINES_MAX, ChartPanel, GaugePanel, TotalPanel, ValuePanel, get_row_name, get_stream
from .fleet import Fleet
from .job_columns import Bucket, JobTable, open_job_table
from .urgency import Candidate, Urgency, choose_most_urgent, compare_with_limits, count_urgent, measure_excess
from .view import View

_Column = tuple[str, str]
"""A device and the name of a column."""
_Series = tuple[dict[str, Any], list[Bucket]]
"""The description of a device's column, and its buckets."""


@dataclass(frozen=True, slots=True)
class TimeGrid:
    """The range of a refresh, the length of a line's buckets, and the current time."""

    start_s: int
    end_s: int
    step_s: int
    now_s: float


class JobPanelReader:
    """Computes one panel that has a `stream`. Its bars are the hours, days or months of the zone of `view`."""

    def __init__(
        self, snapshot: InternalSnapshot, fleet: Fleet, view: View, grid: TimeGrid, panel: ChartPanel | ValuePanel
    ) -> None:
        self._snapshot = snapshot
        self._local_snapshot = snapshot.with_timezone(view.timezone)
        self._fleet = fleet
        self._view = view
        self._grid = grid
        self._panel = panel
        self._stream = get_stream(panel)
        self._row_name = get_row_name(panel)
        self._selector: Selector = (panel.selection or view.selection).to_selector()
        self._alarms: dict[str, list[dict[str, Any]]] = defaultdict(list)

    def read(self, limits: QueryLimits) -> dict[str, Any]:
        """Return the panel's data. Raise RejectError if its table cannot be shown or read."""
        panel = self._panel
        table = open_job_table(self._snapshot, self._stream, limits, self._local_snapshot.timezone)
        if table is None:
            key = "lines" if isinstance(panel, ChartPanel) else "values"
            return {key: [], "more": 0, "urgent": 0, "note": "There are no results yet."}

        for alarm in query_open_alarms(self._snapshot, self._fleet.visible):
            self._alarms[alarm["device"]].append(alarm)
        if isinstance(panel, ChartPanel):
            return self._read_chart(table, panel)
        return self._read_values(table, panel)

    def _read_values(self, table: JobTable, panel: ValuePanel) -> dict[str, Any]:
        span = self._grid.start_s, self._grid.end_s
        devices = list_queried_devices(self._fleet, self._selector)
        buckets = table.query_buckets(
            devices, [panel.reading], span, row_name=self._row_name, with_text=shows_text(panel)
        )
        candidates = self._list_candidates(buckets, [panel.reading])

        values = []
        series = []
        for candidate in choose_most_urgent(candidates, self._view.rows):
            (bucket,) = buckets[candidate.device, candidate.name]
            value = self._describe_value(candidate, bucket)
            series.append((value, [bucket]))
            if isinstance(panel, TotalPanel):
                value |= {"use": _describe_sum([bucket]), "first_at": bucket.first_at}
            values.append(value)
        return {"values": values, **self._describe_cut(table, candidates, series)}

    def _describe_value(self, candidate: Candidate, bucket: Bucket) -> dict[str, Any]:
        column = self._fleet.describe_reading(candidate.device, candidate.name, self._stream)
        state = compare_with_limits(_get_number(bucket), column["low"], column["high"])
        value = {**column, "value": bucket.last, "at": bucket.last_at, "state": state}
        if alarms := self._alarms[candidate.device]:
            value["alarm"] = describe_closest_alarm(alarms, candidate.name, self._stream)
        return value

    def _read_chart(self, table: JobTable, panel: ChartPanel) -> dict[str, Any]:
        grid = self._grid
        if not panel.adds_up:
            second_start_s = (grid.start_s // grid.step_s + 1) * grid.step_s
            starts_s = [grid.start_s, *range(second_start_s, grid.end_s, grid.step_s)]
            series, candidates = self._query_series(table, panel, starts_s)
            lines = [column | _describe_line(buckets) for column, buckets in series]
            return {"lines": lines, **self._describe_cut(table, candidates, series)}

        width = _choose_width(table, grid, panel)
        # The windows go on after now, because a forecast has rows there.
        windows = list_windows(self._local_snapshot, Period(grid.start_s, grid.end_s, is_open=False), INTERVALS[width])
        series, candidates = self._query_series(table, panel, [int(window.start_s) for window in windows])
        counters = [
            {**column, "every": width, **_describe_bars(buckets, windows, grid.now_s)} for column, buckets in series
        ]
        return {"lines": [], "counters": counters, **self._describe_cut(table, candidates, series)}

    def _query_series(
        self, table: JobTable, panel: ChartPanel, starts_s: Sequence[int]
    ) -> tuple[list[_Series], list[Candidate]]:
        """Return the description and the buckets of each column for which the chart has room, and all candidates."""
        names = list(dict.fromkeys(panel.readings))
        devices = list_queried_devices(self._fleet, self._selector)
        edges_s = [*starts_s, self._grid.end_s]

        # Among many devices, one bucket each is enough to choose those whose details are read.
        has_many = devices is None or len(devices) > LINES_MAX
        first_edges_s = [edges_s[0], edges_s[-1]] if has_many else edges_s
        buckets = table.query_buckets(devices, names, first_edges_s, row_name=self._row_name)
        candidates = self._list_candidates(buckets, names)
        chosen = [(item.device, item.name) for item in choose_most_urgent(candidates, LINES_MAX)]
        if has_many:
            chosen_devices = sorted({device for device, _ in chosen})
            buckets = table.query_buckets(chosen_devices, names, edges_s, row_name=self._row_name)

        describe = self._fleet.describe_reading
        series = [(describe(*column, self._stream), buckets[column]) for column in chosen if column in buckets]
        return series, candidates

    def _list_candidates(self, buckets: Mapping[_Column, list[Bucket]], names: Sequence[str]) -> list[Candidate]:
        def get_order(column: _Column) -> tuple[str, str, int]:
            device, name = column
            return self._fleet.get_label(device).casefold(), device, names.index(name)

        return [
            self._rank(device, name, buckets[device, name][-1])
            for device, name in sorted(buckets, key=get_order)
            if self._fleet.is_selected(self._selector, device)
        ]

    def _rank(self, device: str, name: str, last_bucket: Bucket) -> Candidate:
        excess = measure_excess(_get_number(last_bucket), *self._fleet.get_limits(device, name, self._stream))
        alarms = self._alarms[device]
        if any(is_alarm_about(alarm, name, self._stream) for alarm in alarms):
            return Candidate(device, name, Urgency.ALARM, excess)
        if excess:
            return Candidate(device, name, Urgency.OUT_OF_LIMITS, excess)
        return Candidate(device, name, Urgency.OTHER_ALARM if alarms else Urgency.NONE)

    def _describe_cut(
        self, table: JobTable, candidates: Sequence[Candidate], series: Sequence[_Series]
    ) -> dict[str, Any]:
        notes = [
            "" if candidates else self._explain_empty(),
            self._explain_mixed_names(series),
            explain_expired_rows(self._local_snapshot, table, self._stream, self._grid.start_s),
            table.calendar.explain_zones(self._grid.start_s, self._grid.end_s),
        ]
        note = " ".join(filter(None, notes))
        return {"more": len(candidates) - len(series), "urgent": count_urgent(candidates), "note": note}

    def _explain_empty(self) -> str:
        if self._fleet.visible is not None:
            return ""  # The explanations quote the panel's selector and name.
        if explanation := self._fleet.explain(self._panel.selection):
            return explanation
        if self._row_name is None:
            return ""
        return f"No value of these devices in this time range has the name {quote_value(self._row_name)}."

    def _explain_mixed_names(self, series: Sequence[_Series]) -> str:
        for column, buckets in series:
            names = {name for bucket in buckets for name in bucket.names}
            if len(names) == 1 or column["name"].lower() == "name":
                continue
            if self._fleet.visible is not None:
                return "This combines several kinds of entries."  # A name can be a person's.
            return (
                f"This mixes rows of several names, such as {quote_value(min(names))} and {quote_value(max(names))}. "
                "The panel can choose one."
            )
        return ""


def _choose_width(table: JobTable, grid: TimeGrid, panel: ChartPanel) -> str:
    """Return the period of a bar. Unless the panel sets it, it is no shorter than the period of a row."""
    width = choose_bar_width(grid.end_s - grid.start_s, panel.every or "")
    meaning = table.calendar.meaning
    if panel.every or not meaning.has_days:
        return width
    return "month" if meaning.has_months or width == "month" else "day"


def list_queried_devices(fleet: Fleet, selector: Selector) -> list[str] | None:
    """Return the devices to query, or None for all. A job's rows may name some that have no readings."""
    if fleet.visible is not None:
        return [device for device in sorted(fleet.visible) if fleet.is_selected(selector, device)]
    if selector.devices or selector.conditions:
        return fleet.select(selector)
    return None


def shows_text(panel: ChartPanel | ValuePanel) -> bool:
    """Return True if the panel's column may have texts instead of numbers."""
    return not isinstance(panel, ChartPanel | GaugePanel | TotalPanel)


def explain_expired_rows(snapshot: InternalSnapshot, table: JobTable, stream: str, start_s: int) -> str:
    """Return what retention has taken from a job's table or view since `start_s`, without naming it, or ""."""
    complete_from_s = max(find_complete_from_s(snapshot, source) for source in list_inputs(snapshot, stream))
    if table.calendar.convert_bound(start_s) >= complete_from_s:
        return ""
    return f"Rows before {format_local_time(snapshot, complete_from_s)} have expired, and may be missing."


def _get_number(bucket: Bucket) -> float | None:
    return None if isinstance(bucket.last, str) else bucket.last


def _describe_line(buckets: Sequence[Bucket]) -> dict[str, Any]:
    """Return each bucket's last row as its only one. The mean of ratios would be a number that the job never gave."""
    return {
        "at": [bucket.last_at for bucket in buckets],
        "count": [1] * len(buckets),
        "sum": [bucket.last for bucket in buckets],
        "min": [bucket.min for bucket in buckets],
        "max": [bucket.max for bucket in buckets],
    }


def _describe_sum(buckets: Sequence[Bucket]) -> dict[str, Any]:
    total = round_use(sum(bucket.sum or 0.0 for bucket in buckets))
    return {"total": total, "unknown_s": 0, "is_estimated": False, "is_guessed": False}


def _describe_bars(buckets: Sequence[Bucket], windows: Sequence[Window], now_s: float) -> dict[str, Any]:
    sums = {bucket.start_s: round_use(bucket.sum) for bucket in buckets}
    bars = []
    for window in windows:
        use = sums.get(int(window.start_s))
        if use is None and window.start_s >= now_s:
            continue
        quality = "unknown" if use is None else "measured"
        bars.append({"from": window.start_s, "to": window.end_s, "use": use, "quality": quality, "is_guessed": False})

    newest = buckets[-1]
    reach = {"first_at": buckets[0].first_at, "last_at": newest.last_at}
    return {"bars": bars, **_describe_sum(buckets), **reach, "last": {"value": newest.last, "at": newest.last_at}}
