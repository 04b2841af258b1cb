"""Compute the file of a saved dashboard's panel of readings or of SQL, with the query that the panel itself runs.

Guarantees: a file also has the devices for which the panel has no room. If they are too many, it is refused.
Limits: LINES_MAX lines of a chart, and VALUES_MAX devices of another panel.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial

import msgspec
import pyarrow as pa

from edgewater.errors import RejectError, quote_value
from edgewater_server.console.device_data.device_history import choose_step, round_range
from edgewater_server.console.sql.download_file import DownloadTooLargeError
from edgewater_server.console.sql.query_api import check_query
from lake.snapshots.internal_snapshot import InternalSnapshot

from .document import (
    ChartPanel,
    Dashboard,
    Panel,
    SqlPanel,
    TablePanel,
    TotalPanel,
    ValuePanel,
    get_stream,
    group_downloads,
    list_readings,
)
from .fleet import Fleet
from .groups import find_chart_of
from .panel_rows import build_table, iterate_panel_rows
from .panels import POINTS_MAX, query_dashboard
from .sql_parameters import choose_parameters
from .view import parse_view

LINES_MAX = 200
VALUES_MAX = 5000
_TITLE_CHARACTERS_MAX = 150


def choose_panels(dashboard: Dashboard, chosen_index: str | None) -> list[int]:
    """Return the indexes of the panels that share a file with the chosen one, by default the first of a job."""
    groups = {str(index): indexes for indexes in group_downloads(dashboard) for index in indexes}
    if not chosen_index:
        for indexes in groups.values():
            if get_stream(dashboard.panels[indexes[0]]):
                return indexes
        raise RejectError("this dashboard shows no results of jobs; choose a panel with panel=")
    if chosen_index not in groups:
        choices = ", ".join([*sorted(groups, key=int), "readings"])
        raise RejectError(f"panel={quote_value(chosen_index)} has no file; choose from {choices}")
    return groups[chosen_index]


class PanelDownload:
    """A request about a dashboard's range and devices. The constructor raises RejectError if it is invalid.

    For a limited viewer, `dashboard` must have been reduced. `shown_lines` limits charts, by their indexes, to some
    of their devices and readings.
    """

    def __init__(
        self,
        dashboard: Dashboard,
        fleet: Fleet,
        params: Mapping[str, str],
        timezone: str,
        now_s: float,
        shown_lines: Mapping[int, Sequence[tuple[str, str]]],
    ) -> None:
        if params.get("stream"):
            raise RejectError("give either dashboard= or stream=")
        self._dashboard = dashboard
        self._shown_lines = shown_lines
        self.fleet = fleet
        self._now_s = now_s
        self.view = replace(parse_view(params, dashboard), timezone=timezone)
        self.timezone = timezone
        self.span = round_range(*self.view.resolve_range(now_s, timezone))

    def choose_title(self, panel: Panel | None = None) -> str:
        """Return the title of a panel's file, or of the file with the readings of all panels."""
        subject = "readings" if panel is None else panel.title or _name_content(panel)
        return f"{self._dashboard.name} {subject}"[:_TITLE_CHARACTERS_MAX]

    def list_panels(self, indexes: Iterable[int]) -> list[Panel]:
        """Return the panels at `indexes`. A chart that shows only some lines becomes one chart for each of them.

        Raise RejectError if it has no such line, because a limited viewer may get only what the panel shows.
        """
        panels: list[Panel] = []
        for index in indexes:
            panel = self._dashboard.panels[index]
            if not isinstance(panel, ChartPanel) or not self._shown_lines.get(index):
                panels.append(panel)
                continue

            selector = (panel.selection or self.view.selection).to_selector()
            for device, name in dict.fromkeys(self._shown_lines[index]):
                if not device or name not in panel.readings or not self.fleet.is_selected(selector, device):
                    raise RejectError(f"the chart has no line {quote_value(name)} of {quote_value(device)}")
                panels.append(msgspec.structs.replace(panel, readings=(name,), device=device, devices=msgspec.UNSET))
        return panels

    def query_table(self, snapshot: InternalSnapshot, panels: Sequence[Panel]) -> pa.Table:
        """Return the rows of a panel of readings, or of its lines. Raise RejectError for an error, none or too many."""
        panel = panels[0]
        is_chart = isinstance(panel, ChartPanel)
        view = replace(self.view, lines=LINES_MAX) if is_chart else replace(self.view, rows=VALUES_MAX)
        # Whether a total is an estimate depends on the bars with which it shares its query.
        chart = find_chart_of(panel, self._dashboard.panels) if isinstance(panel, TotalPanel) else None
        part = msgspec.structs.replace(self._dashboard, panels=tuple(panels) if chart is None else (panel, chart))
        results = query_dashboard(snapshot, self.fleet, part, view, self._now_s)["panels"][: len(panels)]

        for result in results:
            if "error" in result:
                raise RejectError(result["error"])
        if any(result["more"] for result in results):
            limit = f"{LINES_MAX:,} lines" if is_chart else f"{VALUES_MAX:,} devices"
            raise DownloadTooLargeError(
                f"the panel has more than {limit}, too many for a download; choose fewer devices"
            )

        start_s, end_s = self.span
        rows = (row for result in results for row in iterate_panel_rows(result, start_s, min(end_s, self._now_s)))
        table = build_table(rows, self.timezone)
        if not table.num_rows:
            raise RejectError("there is nothing to download: the panel has no values for these devices and this time")
        return table

    def bind_query(self, snapshot: InternalSnapshot, panel: SqlPanel) -> dict[str, object]:
        """Return the parameters of the panel's query."""
        check_query(panel.sql)
        start_s, end_s = self.span
        step_s = choose_step(end_s - start_s, POINTS_MAX)
        return choose_parameters(panel.sql, self.span, step_s, snapshot.timezone, partial(self._list_devices, panel))

    def list_devices_by_reading(self) -> dict[str, set[str]]:
        """Return the name of each reading that a panel shows, with the devices for which one does."""
        devices: dict[str, set[str]] = defaultdict(set)
        for panel in self.list_panels(range(len(self._dashboard.panels))):
            for name in list_readings(panel):
                devices[name].update(self._list_devices(panel))
        return {name: selected for name, selected in devices.items() if selected}

    def _list_devices(self, panel: Panel) -> list[str]:
        return self.fleet.select((panel.selection or self.view.selection).to_selector())


def _name_content(panel: Panel) -> str:
    match panel:
        case TablePanel():
            return panel.columns[0]
        case ChartPanel():
            return panel.readings[0]
        case ValuePanel():
            return panel.reading
    return "query"
