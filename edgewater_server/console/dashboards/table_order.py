"""The order that a viewer has chosen for a Table's rows, with the parameter `sort.INDEX=desc:COLUMN` or `asc:COLUMN`.

Guarantees: rows are sorted only by cells that the panel shows, because the order would reveal the values of any other
column. Such a column is refused without a look at the table, so the error does not tell whether it exists.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import asdict, replace

from edgewater.errors import RejectError, quote_value

from .document import Dashboard, Panel, TablePanel

if TYPE_CHECKING:
    from .job_columns import JobTable

__all__ = ["RowOrder", "SortedTablePanel", "apply_orders", "check_order", "sort_rows_sql"]


class RowOrder(NamedTuple):
    column: str
    is_descending: bool


class SortedTablePanel(TablePanel, frozen=True, kw_only=True, tag="table"):
    """A Table as one request asks for it. No document has it, and it shares no answer with a panel of another order."""

    order: RowOrder


def apply_orders(dashboard: Dashboard, params: Mapping[str, str]) -> Dashboard:
    """Return the dashboard to compute, whose Tables have the orders in `params`. Raise RejectError for a malformed one.

    An order for a place that has no Table is ignored, because the dashboard may have been edited since it was chosen.
    """
    panels = list(dashboard.panels)
    for index, panel in enumerate(panels):
        key = f"sort.{index}"
        if isinstance(panel, TablePanel) and key in params:
            panels[index] = SortedTablePanel(**asdict(panel), order=_parse_order(key, params[key]))
    return replace(dashboard, panels=tuple(panels))


def _parse_order(key: str, text: str) -> RowOrder:
    direction, _, column = text.partition(":")
    if direction not in ("asc", "desc") or not column:
        raise RejectError(f"{key}={quote_value(text)} is neither asc:COLUMN nor desc:COLUMN")
    return RowOrder(column, is_descending=direction == "desc")


def check_order(panel: Panel) -> None:
    """Raise RejectError if the panel is to be sorted by a column that it does not show."""
    if not isinstance(panel, SortedTablePanel):
        return

    shown = dict.fromkeys(["ts", *panel.columns])
    if panel.order.column.lower() not in map(str.lower, shown):
        raise RejectError(
            f"this panel has no column {quote_value(panel.order.column)} to sort by; choose from {', '.join(shown)}"
        )


def sort_rows_sql(table: JobTable, sql: str, panel: SortedTablePanel) -> str:
    """Return the SELECT `sql` of the panel's rows in its order. Empty cells come last, and equal ones newest first."""
    direction = "DESC" if panel.order.is_descending else "ASC"
    keys = [f"{key} {direction} NULLS LAST" for key in table.list_sort_keys(panel.order.column)]
    # All cells decide between equal ones, so that rows do not change places at a refresh.
    return f"FROM ({sql}) ORDER BY {', '.join(keys)}, COLUMNS(*) DESC"
