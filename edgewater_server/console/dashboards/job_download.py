"""Build the query that downloads what a saved dashboard's panels show of one table or view of a job.

Guarantees: the result has `ts`, `device` and the panels' columns, and a column has values only for the devices and the
`name` of its panels. A panel with an unusable column shows nothing, and so adds nothing. A Table has a file of its
own. The errors of `build_query()` and of its query may name tables and others' data, so the caller must conceal them.
"""

import time
from collections.abc import Sequence
from typing import NamedTuple

from edgewater.errors import RejectError
from edgewater_server.console.network_sql import MEMORY_BYTES, TIMEOUT_S
from lake.devices.selector import ALL
from lake.query.engine import QueryLimits
from lake.snapshots.internal_snapshot import InternalSnapshot

from .document import ChartPanel, Panel, TablePanel, ValuePanel, get_row_name, get_stream
from .job_columns import FileColumn, JobTable, open_job_table
from .job_panels import explain_expired_rows, list_queried_devices, shows_text
from .panel_download import PanelDownload
from .table_labels import TableLabels
from .table_order import check_order
from .table_query import TableQuery

_JobPanel = ChartPanel | ValuePanel


class JobQuery(NamedTuple):
    """A query, the zone in which it must run, what retention has taken from its period, and any doubt about zones."""

    sql: str
    timezone: str
    note: str
    warning: str
    labels: TableLabels | None = None


class JobDownload:
    """The file that `panels` share, which must have the request's orders. Raise RejectError if one is invalid."""

    def __init__(self, request: PanelDownload, panels: Sequence[Panel]) -> None:
        check_order(panels[0])
        self._first = panels[0]
        self._panels = [panel for panel in panels if isinstance(panel, _JobPanel)]
        self._view = request.view
        self._fleet = request.fleet
        self._timezone = request.timezone
        self._span = request.span

    def build_query(self, snapshot: InternalSnapshot, *, with_labels: bool = False) -> JobQuery | None:
        """Return the query, or None if the table has no rows yet or no device is selected.

        Only a Table has labels.
        """
        stream = get_stream(self._first)
        limits = QueryLimits(TIMEOUT_S, MEMORY_BYTES, started_s=time.monotonic())
        table = open_job_table(snapshot, stream, limits, self._timezone)
        if table is None:
            return None

        labels = None
        if isinstance(self._first, TablePanel):
            query = TableQuery(table, self._fleet, self._view, self._span, self._first)
            if query.devices == set():
                return None
            sql = query.build_sql(default_direction="ASC")
            if with_labels:
                labels = TableLabels(self._fleet, stream, self._first.columns, query)
        elif columns := self._choose_columns(table):
            sql = table.build_rows_sql(columns, *self._span)
        else:
            return None

        note = explain_expired_rows(snapshot.with_timezone(self._timezone), table, stream, self._span[0])
        return JobQuery(sql, table.timezone, note, table.calendar.explain_zones(*self._span), labels)

    def _choose_columns(self, table: JobTable) -> list[FileColumn]:
        """Return a column of the file for each column and `name` that the panels show."""
        columns: dict[tuple[str, str | None], FileColumn] = {}
        for panel in _list_usable_panels(table, self._panels):
            devices = self._find_devices(table, panel)
            if devices == set():
                continue

            row_name = get_row_name(panel)
            for name in _list_names(panel):
                key = name.lower(), row_name
                if key not in columns:
                    heading = self._choose_heading(panel, name, [*columns.values()])
                    columns[key] = FileColumn(heading, name, devices, row_name)
                else:
                    others = columns[key].devices
                    merged = None if devices is None or others is None else devices | others
                    columns[key] = columns[key]._replace(devices=merged)
        return [*columns.values()]

    def _choose_heading(self, panel: _JobPanel, column: str, earlier: list[FileColumn]) -> str:
        if not panel.name:
            return column

        # A limited viewer sees the panel's title, but not the name, which can be a person's.
        label = panel.name if self._fleet.visible is None else panel.title
        heading = f"{column} ({label})"
        if not label or any(other.heading.lower() == heading.lower() for other in earlier):
            return f"{column} ({len(earlier) + 1})"
        return heading

    def _find_devices(self, table: JobTable, panel: _JobPanel) -> set[str] | None:
        selector = (panel.selection or self._view.selection).to_selector()
        if (devices := list_queried_devices(self._fleet, selector)) is not None:
            return set(devices)
        if selector == ALL:
            return None

        # A pattern also matches devices that only the job's rows name.
        buckets = table.query_buckets(
            None, _list_names(panel), self._span, row_name=get_row_name(panel), with_text=shows_text(panel)
        )
        return {device for device, _ in buckets if self._fleet.is_selected(selector, device)}


def _list_usable_panels(table: JobTable, panels: list[_JobPanel]) -> list[_JobPanel]:
    """Return the panels that can show all their columns. If none can, raise the error of the first."""
    usable = []
    errors = []
    for panel in panels:
        try:
            table.check_row_name(get_row_name(panel))
            for name in _list_names(panel):
                table.check_column(name, with_text=shows_text(panel))
        except RejectError as error:
            errors.append(error)
        else:
            usable.append(panel)

    if not usable:
        raise errors[0]
    return usable


def _list_names(panel: _JobPanel) -> tuple[str, ...]:
    return panel.readings if isinstance(panel, ChartPanel) else (panel.reading,)
