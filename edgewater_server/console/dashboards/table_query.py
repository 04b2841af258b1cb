"""Build the query of a Table's rows, which its panel and its files share.

Guarantees: rows are sorted and compared with their device's limits in the query, before any of them is left out.
"""

# ruff: noqa: S608 - the SQL is put together from constants, numbers and quoted names

from collections import defaultdict
from collections.abc import Iterable, Mapping
from decimal import Decimal
from functools import cached_property

from lake.devices.selector import ALL, Selector
from lake.tables.sql_quoting import quote_identifier, quote_literal

from .document import TablePanel, get_row_name, get_stream
from .fleet import Fleet
from .job_columns import CellKind, JobTable
from .job_panels import list_queried_devices
from .table_order import RowOrder, SortedTablePanel
from .view import View

Limits = tuple[float | None, float | None]
"""The low and the high limit."""
_NO_LIMITS: Limits = (None, None)


class TableQuery:
    """The rows of one Table in a time range. Raise RejectError if its table lacks one of its columns."""

    def __init__(self, table: JobTable, fleet: Fleet, view: View, span: tuple[int, int], panel: TablePanel) -> None:
        self._table = table
        self._fleet = fleet
        self._span = span
        self._panel = panel
        self.devices = self._find_devices((panel.selection or view.selection).to_selector())
        """The devices whose rows are listed, or None for all."""
        self._unordered_sql = table.build_table_sql(panel.columns, self.devices, span, get_row_name(panel))

    def _find_devices(self, selector: Selector) -> set[str] | None:
        if (devices := list_queried_devices(self._fleet, selector)) is not None:
            return set(devices)
        if selector == ALL:
            return None

        # A pattern also matches devices that only the job's rows name.
        counts = self._table.count_rows(None, self._span, get_row_name(self._panel))
        return {device for device in counts if self._fleet.is_selected(selector, device)}

    @cached_property
    def row_counts(self) -> dict[str, int]:
        """The number of rows of each device that has any."""
        return self._table.count_rows(self.devices, self._span, get_row_name(self._panel))

    @cached_property
    def limits(self) -> dict[str, dict[str, Limits]]:
        """The limits of each device with rows, for those columns of numbers in which one of them has a limit."""
        stream = get_stream(self._panel)
        limits = {}
        for column in {name.lower(): name for name in self._panel.columns}.values():
            if self._table.get_cell_kind(column) != CellKind.NUMBER:
                continue
            by_device = {device: self._fleet.get_limits(device, column, stream) for device in self.row_counts}
            if any(pair != _NO_LIMITS for pair in by_device.values()):
                limits[column] = by_device
        return limits

    def build_sql(self, *, default_direction: str) -> str:
        """Return the SELECT of the rows in the panel's order, or else by time in `default_direction`.

        Empty cells come last, and equal ones newest first.
        """
        if not isinstance(self._panel, SortedTablePanel):
            return f"{self._unordered_sql} ORDER BY ALL {default_direction}"

        keys = self._list_sort_keys(self._panel.order)
        # All cells decide between equal ones, so that rows do not change places at a refresh.
        return f"FROM ({self._unordered_sql}) ORDER BY {', '.join(keys)}, COLUMNS(*) DESC"

    def _list_sort_keys(self, order: RowOrder) -> list[str]:
        is_by_device = order.column.lower() == "device"
        values = [self._build_device_rank()] if is_by_device else self._table.list_sort_keys(order.column)
        direction = "DESC" if order.is_descending else "ASC"
        keys = [f"{value} {direction} NULLS LAST" for value in values]

        if order.is_beyond_first and self.limits:
            keys.insert(0, f"{self._build_limit_test()} DESC")
        return keys

    def _build_device_rank(self) -> str:
        """Return the SQL of a device's place in the order of the labels, which the page shows instead of the ids."""
        devices = sorted(self.row_counts, key=lambda device: (self._fleet.get_label(device).casefold(), device))
        places = f"SELECT unnest([{_quote_all(devices)}]::VARCHAR[]) AS id, unnest(range({len(devices)})) AS place"
        return f"(SELECT place FROM ({places}) WHERE id = device)"

    def count_beyond_limits(self) -> int:
        """Return the number of rows with a cell that is beyond its limits."""
        if not self.limits:
            return 0
        sql = f"SELECT count(*) AS count FROM ({self._unordered_sql}) WHERE {self._build_limit_test()}"
        return int(self._table.query(sql, {})["count"][0].as_py())

    def _build_limit_test(self) -> str:
        tests = [_build_column_test(column, limits) for column, limits in self.limits.items()]
        return f"coalesce({' OR '.join(tests)}, false)"


def _build_column_test(column: str, limits_by_device: Mapping[str, Limits]) -> str:
    """Return the SQL that does for a column what `compare_with_limits()` does for a value."""
    devices_by_limits: dict[Limits, list[str]] = defaultdict(list)
    for device, limits in sorted(limits_by_device.items()):
        devices_by_limits[limits].append(device)

    # Most of a fleet has the same limits, and those devices need not be listed.
    *others, usual = sorted(devices_by_limits, key=lambda limits: len(devices_by_limits[limits]))
    cases = [
        f"WHEN device IN ({_quote_all(devices_by_limits[limits])}) THEN {_compare_cell(column, limits)}"
        for limits in others
    ]
    usual_test = _compare_cell(column, usual)
    return f"CASE {' '.join(cases)} ELSE {usual_test} END" if cases else usual_test


def _compare_cell(column: str, limits: Limits) -> str:
    # In DuckDB, NaN is greater than every number.
    number = f"nullif(TRY_CAST({quote_identifier(column)} AS DOUBLE), 'NaN')"
    tests = [
        f"{number} {operator} '{limit!r}'::DOUBLE"
        for operator, limit in zip("<>", limits, strict=True)
        if limit is not None
    ]
    return f"({' OR '.join(tests) or 'false'})"


def _quote_all(devices: Iterable[str]) -> str:
    return ", ".join(map(quote_literal, devices))


def to_number(value: float | Decimal | str | None) -> float | None:
    """Return a cell's number, if it has one. A column with values of several types has them all as texts."""
    try:
        return None if value is None else float(value)
    except ValueError:
        return None
