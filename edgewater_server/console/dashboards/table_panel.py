"""Compute a panel that lists a job's rows.

Guarantees: the answer has only `ts`, `device` and the columns that the panel names, and only devices that the viewer
may see. It names no table, but an error may, so the caller must conceal it.

Limits: the first ROWS_MAX rows in the viewer's order, or else the newest. The download has all of them.
"""

from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from edgewater.text.numbers import format_exact
from lake.output.output_formats import format_cells, is_number
from lake.query.engine import QueryLimits
from lake.snapshots.internal_snapshot import InternalSnapshot

from .document import TablePanel, get_stream
from .fleet import Fleet
from .job_columns import CellKind, open_job_table
from .job_panels import explain_expired_rows
from .table_query import Limits, TableQuery, to_number
from .urgency import compare_with_limits
from .view import View

ROWS_MAX = 200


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
    limits: list[Limits]


@dataclass(slots=True)
class _Row:
    device: str
    cells: list[str]
    states: list[str]
    """For each cell, the result of `compare_with_limits()`."""

    @property
    def is_beyond_limits(self) -> bool:
        return "low" in self.states or "high" in self.states

    def judge_cell(self, index: int, value: float | None, limits: Limits) -> None:
        """Compare the stored value with its limits. Show all its digits if the rounded text would contradict that."""
        state = self.states[index] = compare_with_limits(value, *limits)
        shown = to_number(self.cells[index])
        if value is not None and shown is not None and compare_with_limits(shown, *limits) != state:
            self.cells[index] = format_exact(value)


def read_table_panel(
    snapshot: InternalSnapshot, fleet: Fleet, view: View, span: tuple[int, int], panel: TablePanel, limits: QueryLimits
) -> dict[str, Any]:
    """Return the rows as texts, and their devices' labels, units and limits. Raise RejectError if that fails.

    `beyond` counts the rows of the whole range that are beyond their limits.
    """
    stream = get_stream(panel)
    local_snapshot = snapshot.with_timezone(view.timezone)
    table = open_job_table(snapshot, stream, limits, local_snapshot.timezone)
    if table is None:
        return {"columns": [], "rows": [], "devices": {}, "more": 0, "beyond": 0, "note": "There are no results yet."}

    query = TableQuery(table, fleet, view, span, panel)
    rows = table.query(f"{query.build_sql(default_direction='DESC')} LIMIT {ROWS_MAX}", {})
    left_out = 0 if len(rows) < ROWS_MAX else sum(query.row_counts.values()) - len(rows)

    # The cells are escaped, so the ids are sent beside them.
    ids = rows["device"].to_pylist()
    values = _change_zone(rows.drop_columns("device"), local_snapshot.timezone)
    columns = [_Column(field.name, is_number(field.type), table.get_cell_kind(field.name)) for field in values.schema]
    devices_by_id = {device: _describe_device(fleet, device, stream, columns) for device in set(ids)}

    listed = [_Row(device, cells, [""] * len(cells)) for device, cells in zip(ids, format_cells(values), strict=True)]
    for index, column in enumerate(columns):
        if column.kind == CellKind.NUMBER:
            for row, value in zip(listed, values[index].to_pylist(), strict=True):
                row.judge_cell(index, to_number(value), devices_by_id[row.device].limits[index])

    notes = [
        fleet.explain(panel.selection) if not ids and fleet.visible is None else "",
        explain_expired_rows(local_snapshot, table, stream, span[0]),
        table.calendar.explain_zones(*span),
    ]
    return {
        "columns": columns,
        "rows": listed,
        "devices": devices_by_id,
        "more": left_out,
        "beyond": query.count_beyond_limits() if left_out else sum(row.is_beyond_limits for row in listed),
        "note": " ".join(filter(None, notes)),
    }


def _describe_device(fleet: Fleet, device: str, stream: str, columns: list[_Column]) -> _Device:
    units = [fleet.get_unit(device, column.name, stream) for column in columns]
    limits = [fleet.get_limits(device, column.name, stream) for column in columns]
    return _Device(fleet.get_label(device), units, limits)


def _change_zone(rows: pa.Table, zone: str) -> pa.Table:
    fields = [
        field.with_type(pa.timestamp(field.type.unit, zone)) if pa.types.is_timestamp(field.type) else field
        for field in rows.schema
    ]
    return rows.cast(pa.schema(fields))
