"""Write the lines of the page Charts as a file, with a row for each line and interval that has a value.

A state with texts has a row for each of its values in an interval. Columns that no row fills are left out.
"""

from __future__ import annotations

import io
from collections.abc import Iterator, Mapping, Sequence
from typing import IO, Any

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater_server.console.dashboards.fleet import Fleet
from edgewater_server.console.reading_kinds.macro_input import Reading
from lake.output.excel_output import write_excel
from lake.output.output_formats import write_csv
from lake.snapshots.internal_snapshot import InternalSnapshot

from .chart_lines import ChartGrid, query_device_lines

__all__ = ["query_chart_table", "write_table"]

_KEY_COLUMNS = ("ts", "device", "label", "name")
_SCHEMA = pa.schema(
    {
        "ts": pa.int64(),
        **dict.fromkeys(("device", "label", "name", "unit"), pa.string()),
        **dict.fromkeys(("mean", "min", "max"), pa.float64()),
        "count": pa.int64(),
        "state": pa.string(),
        "duration_s": pa.float64(),
    }
)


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
    parts = []
    for device, names in _group_by_device(lines, fleet).items():
        chart = query_device_lines(snapshot, device, names, grid, now_s)
        for name in names:
            line = {"device": device, "label": fleet.get_label(device), "name": name}
            unit = {"unit": fleet.get_unit(device, name) or None}
            parts.append(pa.Table.from_pylist([line | unit | row for row in _iterate_rows(chart, name)], _SCHEMA))

    table = pa.concat_tables(parts).sort_by([(column, "ascending") for column in ("ts", "device", "name")])
    times = table["ts"].cast(pa.timestamp("s", snapshot.timezone)).cast(pa.timestamp("us", snapshot.timezone))
    filled = [name for name in _SCHEMA.names if name in _KEY_COLUMNS or table[name].null_count < table.num_rows]
    return table.set_column(0, "ts", times).select(filled)


def _iterate_rows(chart: Mapping[str, Any], name: str) -> Iterator[dict[str, Any]]:
    states = {history["name"]: history for history in chart["states"]}
    measurements = {buckets["name"]: buckets for buckets in chart["readings"]}
    if name in states:
        yield from _iterate_state_rows(states[name])
    elif name in measurements:
        columns = [measurements[name][key] for key in ("at", "count", "sum", "min", "max")]
        for at, count, total, lowest, highest in zip(*columns, strict=True):
            mean = None if total is None else total / count
            yield {"ts": max(at, chart["from"]), "mean": mean, "min": lowest, "max": highest, "count": count}


def _iterate_state_rows(history: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    for step in history["steps"]:
        ts = round(step["from"])
        if "mean" in step:
            known_s = sum(seconds for _, seconds in step["durations"])
            yield {"ts": ts, "mean": step["mean"], "min": step["min"], "max": step["max"], "duration_s": known_s}
        else:
            for state, seconds in step["durations"]:
                yield {"ts": ts, "state": "(others)" if state is None else state, "duration_s": seconds}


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
