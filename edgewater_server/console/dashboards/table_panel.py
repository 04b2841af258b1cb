"""Compute a panel that lists a job's rows.

Guarantees: the answer has only `ts`, `device` and the columns that the panel names, and only devices that the viewer
may see. It names no table, but an error may, so the caller must conceal it.

Limits: the first ROWS_MAX rows in the viewer's order, or else the newest. The download has all of them.
"""

from __future__ import annotations

from typing import Any

import pyarrow as pa

from lake.devices.selector import ALL, Selector
from lake.output.output_formats import format_cells, is_number
from lake.query.engine import QueryLimits
from lake.snapshots.internal_snapshot import InternalSnapshot

from .document import TablePanel, get_row_name, get_stream
from .fleet import Fleet
from .job_columns import JobTable, open_job_table
from .job_panels import explain_expired_rows, list_queried_devices
from .table_order import SortedTablePanel, sort_rows_sql
from .view import View

__all__ = ["find_table_devices", "read_table_panel"]

ROWS_MAX = 200


def read_table_panel(
    snapshot: InternalSnapshot, fleet: Fleet, view: View, span: tuple[int, int], panel: TablePanel, limits: QueryLimits
) -> dict[str, Any]:
    """Return the rows as texts, and their devices' labels and units. Raise RejectError if they cannot be read."""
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
    cells = format_cells(_change_zone(rows.drop_columns("device"), local_snapshot.timezone))
    fields = [field for field in rows.schema if field.name != "device"]
    descriptions = {
        device: {
            "label": fleet.get_label(device),
            "units": [fleet.get_unit(device, field.name, stream) for field in fields],
        }
        for device in set(ids)
    }

    notes = [
        fleet.explain(panel.selection) if not ids and fleet.visible is None else "",
        explain_expired_rows(local_snapshot, table, stream, span[0]),
        table.calendar.explain_zones(*span),
    ]
    return {
        "columns": [
            {"name": field.name, "number": is_number(field.type), "kind": table.get_cell_kind(field.name)}
            for field in fields
        ],
        "rows": [{"device": device, "cells": row} for device, row in zip(ids, cells, strict=True)],
        "devices": descriptions,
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


def _change_zone(rows: pa.Table, zone: str) -> pa.Table:
    fields = [
        field.with_type(pa.timestamp(field.type.unit, zone)) if pa.types.is_timestamp(field.type) else field
        for field in rows.schema
    ]
    return rows.cast(pa.schema(fields))
