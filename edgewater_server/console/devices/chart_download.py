"""Write the lines of the page Charts as a file, with a row for each line and interval that has a value.

A state with texts has a row for each of its values in an interval. Columns that no row fills are left out.
"""

import io
from collections.abc import Iterator, Mapping, Sequence
from typing import IO, Any

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater_server.console.dashboards.fleet import Fleet
from edgewater_server.console.dashboards.panel_rows import build_table, iterate_line_rows, iterate_state_rows
from edgewater_server.console.reading_kinds.macro_input import Reading
from lake.output.excel_output import write_excel
from lake.output.output_formats import write_csv
from lake.snapshots.internal_snapshot import InternalSnapshot

from .chart_lines import ChartGrid, query_device_lines


def _group_by_device(lines: Sequence[Reading], fleet: Fleet) -> dict[str, list[str]]:
    if not lines:
        raise RejectError("there is nothing to download: the chart has no lines")

    names: dict[str, list[str]] = {}
    for device, name in lines:
        if fleet.visible is not None and device not in fleet.visible:
            raise RejectError("a device of the chart has never sent data; remove its lines")
        names.setdefault(device, []).append(name)
    return names


def query_chart_table(
    snapshot: InternalSnapshot, fleet: Fleet, lines: Sequence[Reading], grid: ChartGrid, now_s: float
) -> pa.Table:
    """Return the rows of the lines in order of time. `ts` is the start of an interval, in the snapshot's zone.

    Raise RejectError if there is no line, or the user may not see a device.
    """
    rows: list[dict[str, Any]] = []
    for device, names in _group_by_device(lines, fleet).items():
        chart = query_device_lines(snapshot, device, names, grid, now_s)
        for name in names:
            line = {"device": device, "label": fleet.get_label(device), "name": name}
            unit = {"unit": fleet.get_unit(device, name) or None}
            rows += [line | unit | row for row in _iterate_rows(chart, name)]
    return build_table(rows, snapshot.timezone)


def _iterate_rows(chart: Mapping[str, Any], name: str) -> Iterator[dict[str, Any]]:
    states = {history["name"]: history for history in chart["states"]}
    measurements = {buckets["name"]: buckets for buckets in chart["readings"]}
    if name in states:
        yield from iterate_state_rows(states[name])
    elif name in measurements:
        yield from iterate_line_rows(measurements[name], chart["from"])


def write_table(table: pa.Table, suffix: str, *, for_people: bool) -> IO[Any]:
    """Return the table as CSV or as a workbook. The limits of a chart keep it small enough for memory."""
    if suffix == "csv":
        text = io.StringIO(newline="")
        write_csv(table.schema, table.to_batches(), text, spreadsheet=True, for_people=for_people)
        text.seek(0)
        return text

    workbook = io.BytesIO()
    write_excel(table.schema, table.to_batches(), workbook, for_people=for_people)
    workbook.seek(0)
    return workbook
