"""Add the units from the device registry to a query result that is shown in a terminal."""

from collections import defaultdict
from collections.abc import Iterable, Mapping

import pyarrow as pa

from lake.devices.reading_settings import list_registry_names
from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.computed_columns import list_computed_columns
from lake.snapshot import Snapshot
from lake.views.registry_tables import ALL_DEVICES, LIMITS

_Units = Mapping[str, Mapping[str, str]]
"""The units by the name of a reading or column, and by device."""


def add_units(snapshot: Snapshot, rows: pa.Table, sql: str) -> pa.Table:
    """Add units to `rows`, which are the result of `sql`.

    Rows of readings get a column `unit`. A column that is named after a reading, or after a column of a stream that
    the query reads, gets the unit in its name. A computed column gets none, since arithmetic may have changed it.
    """
    has_duplicate_names = len({*rows.column_names}) < rows.num_columns
    if LIMITS not in snapshot.tables or "unit" in rows.column_names or has_duplicate_names:
        return rows

    units = defaultdict[str, dict[str, str]](dict)
    for row in snapshot.query(f"SELECT reading, device, unit FROM {LIMITS} WHERE unit != ''").dicts():  # noqa: S608
        units[row["reading"]][row["device"]] = row["unit"]
    computed = list_computed_columns(sql)
    devices = [*map(str, rows["device"].to_pylist())] if "device" in rows.column_names else [None] * rows.num_rows

    if {"name", "value"} <= {*rows.column_names}:
        names = map(str, rows["name"].to_pylist())
        row_units = [_find_unit(units, [name], device) for device, name in zip(devices, names, strict=True)]
        if "value" in computed or not any(row_units):
            return rows
        return rows.add_column(rows.column_names.index("value") + 1, "unit", [row_units])

    tables_by_column = _group_tables_by_column(snapshot, sql)
    headings = []
    for name in rows.column_names:
        unit = _find_common_unit(units, tables_by_column.get(name.lower(), [""]), name, {*devices})
        headings.append(f"{name} ({unit})" if unit and name not in computed else name)
    return rows.rename_columns(headings)


def _group_tables_by_column(snapshot: Snapshot, sql: str) -> dict[str, list[str]]:
    """Return the tables that `sql` reads, by the lower-case name of each of their columns."""
    tables_by_column: dict[str, list[str]] = {}
    for table in analyze_query(sql).possible_tables.intersection(snapshot.tables):
        for column in snapshot.table(table).schema:
            tables_by_column.setdefault(column.name.lower(), []).append(table)
    return tables_by_column


def _find_common_unit(units: _Units, tables: list[str], column: str, devices: Iterable[str | None]) -> str | None:
    """Return the unit that `column` has for all of `devices` in all of `tables`, if there is one."""
    candidates = {
        _find_unit(units, list_registry_names(table, column), device) for device in devices for table in tables
    }
    return candidates.pop() if len(candidates) == 1 else None


def _find_unit(units: _Units, names: list[str], device: str | None) -> str | None:
    """Return the unit under the first of `names` that has one."""
    for by_device in (units[name] for name in names if name in units):
        if device is None:  # Without a device, use a unit only if all entries agree on it.
            return by_device.get(ALL_DEVICES) if len({*by_device.values()}) == 1 else None
        if unit := by_device.get(device) or by_device.get(ALL_DEVICES):
            return unit
    return None
