"""Compute a panel that lists a job's rows.

Guarantees: the answer has only `ts`, `device` and the columns that the panel names, and only devices that the viewer
may see. It names no table, but an error may, so the caller must conceal it.

Limits: the first ROWS_MAX rows in the viewer's order, or else the newest. The download has all of them.
"""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pyarrow as pa

from edgewater.text.numbers import format_exact
from lake.devices.selector import ALL, Selector
from lake.output.output_formats import format_cells, is_number
from lake.query.engine import QueryLimits
from lake.snapshots.internal_snapshot import InternalSnapshot

from .document import TablePanel, get_row_name, get_stream
from .fleet import Fleet
from .job_columns import CellKind, JobTable, open_job_table
from .job_panels import explain_expired_rows, list_queried_devices
from .table_order import SortedTablePanel, sort_rows_sql
from .urgency import compare_with_limits
from .view import View

__all__ = ["find_table_devices", "read_table_panel"]

ROWS_MAX = 200

_Limits = tuple[float | None, float | None]
"""The low and the high limit."""


@dataclass(frozen=True, slots=True)
class _Column:
    name: str
    number: bool
    """Whether it has nothing but numbers."""
    kind: CellKind


@dataclass(frozen=True, slots=True)
class _Device:
    """A device's label, and its unit and limits for each column."""

    label: str
    units: list[str]
    limits: list[_Limits]


@dataclass(slots=True)
class _Row:
    device: str
    cells: list[str]
    states: list[str]
    """For each cell, the result of `compare_with_limits()`."""

    def judge_cell(self, index: int, value: float | None, limits: _Limits) -> None:
        """Compare the stored value with its limits. Show all its digits if the rounded text would contradict that."""
        state = self.states[index] = compare_with_limits(value, *limits)
        shown = _to_number(self.cells[index])
        if value is not None and shown is not None and compare_with_limits(shown, *limits) != state:
            self.cells[index] = format_exact(value)


def read_table_panel(
    snapshot: InternalSnapshot, fleet: Fleet, view: View, span: tuple[int, int], panel: TablePanel, limits: QueryLimits
) -> dict[str, Any]:
    """Return the rows as texts, and their devices' labels, units and limits. Raise RejectError if that fails."""
    stream, row_name = get_stream(panel), get_row_name(panel)
    local_snapshot = snapshot.with_timezone(view.timezone)
    table = open_job_table(snapshot, stream, limits, local_snapshot.timezone)
    if table is None:
        return {"columns": [], "rows": [], "devices": {}, "more": 0, "note": "There are no results yet."}

    devices = find_table_devices(table, fleet, (panel.selection or view.selection).to_selector(), span, row_name)
    sql = table.build_table_sql(panel.columns, devices, span, row_name)
    sql = sort_rows_sql(table, sql, panel) if isinstance(panel, SortedTablePanel) else f"{sql} ORDER BY ALL DESC"
    rows = table.query(f"{sql} LIMIT {ROWS_MAX}", {})
    count = len(rows) if len(rows) < ROWS_MAX else sum(table.count_rows(devices, span, row_name).values())

    # The cells are escaped, so the ids are sent beside them.
    ids = rows["device"].to_pylist()
    values = _change_zone(rows.drop_columns("device"), local_snapshot.timezone)
    columns = [_Column(field.name, is_number(field.type), table.get_cell_kind(field.name)) for field in values.schema]
    devices_by_id = {device: _describe_device(fleet, device, stream, columns) for device in set(ids)}

    listed = [_Row(device, cells, [""] * len(cells)) for device, cells in zip(ids, format_cells(values), strict=True)]
    for index, column in enumerate(columns):
        if column.kind == CellKind.NUMBER:
            for row, value in zip(listed, values[index].to_pylist(), strict=True):
                row.judge_cell(index, _to_number(value), devices_by_id[row.device].limits[index])

    notes = [
        fleet.explain(panel.selection) if not ids and fleet.visible is None else "",
        explain_expired_rows(local_snapshot, table, stream, span[0]),
        table.calendar.explain_zones(*span),
    ]
    return {
        "columns": columns,
        "rows": listed,
        "devices": devices_by_id,
        "more": count - len(rows),
        "note": " ".join(filter(None, notes)),
    }


def find_table_devices(
    table: JobTable, fleet: Fleet, selector: Selector, span: tuple[int, int], row_name: str | None
) -> set[str] | None:
    """Return the devices whose rows are listed, or None for all."""
    if (devices := list_queried_devices(fleet, selector)) is not None:
        return set(devices)
    if selector == ALL:
        return None
    # A pattern also matches devices that only the job's rows name.
    return {device for device in table.count_rows(None, span, row_name) if fleet.is_selected(selector, device)}


def _describe_device(fleet: Fleet, device: str, stream: str, columns: list[_Column]) -> _Device:
    units = [fleet.get_unit(device, column.name, stream) for column in columns]
    limits = [fleet.get_limits(device, column.name, stream) for column in columns]
    return _Device(fleet.get_label(device), units, limits)


def _to_number(value: float | Decimal | str | None) -> float | None:
    """Return a cell's number, if it has one. A column with values of several types has them all as texts."""
    try:
        return None if value is None else float(value)
    except ValueError:
        return None


def _change_zone(rows: pa.Table, zone: str) -> pa.Table:
    fields = [
        field.with_type(pa.timestamp(field.type.unit, zone)) if pa.types.is_timestamp(field.type) else field
        for field in rows.schema
    ]
    return rows.cast(pa.schema(fields))
