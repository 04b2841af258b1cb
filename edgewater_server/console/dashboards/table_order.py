"""The order that a viewer has chosen for a Table's rows, with the parameter `sort.NAME=desc:COLUMN` or `asc:COLUMN`.

With `beyond:` before the direction, the rows that are beyond their limits come first. NAME is one of `name_tables()`.

Guarantees: rows are sorted only by cells that the panel shows, because the order would reveal the values of any other
column. Such a column is refused without a look at the table, so the error does not tell whether it exists.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from typing import NamedTuple

from msgspec.structs import asdict, replace

from edgewater.errors import RejectError, quote_value

from .document import Dashboard, Panel, TablePanel

_NAME_CHARACTERS_MAX = 60
_BEYOND_FIRST = "beyond:"


class RowOrder(NamedTuple):
    column: str
    is_descending: bool
    is_beyond_first: bool = False


class SortedTablePanel(TablePanel, frozen=True, kw_only=True, tag="table"):
    """A Table as one request asks for it. No document has it, and it shares no answer with a panel of another order."""

    order: RowOrder


def name_tables(stored: Dashboard, shown: Dashboard) -> dict[int, list[str]]:
    """Return the names of each Table by its index in `shown`, which has the panels of `stored` that a viewer sees.

    Links use the first name, which has the Table's columns. It stays when panels are renamed, moved or hidden.
    The others are its title and its index.
    """
    by_columns = _name_uniquely(stored, shown, lambda table: " ".join(table.columns))
    by_title = _name_uniquely(stored, shown, lambda table: table.title or " ".join(table.columns))

    names = {}
    for index, name in by_columns.items():
        titles = [] if by_title[index] in by_columns.values() else [by_title[index]]
        names[index] = [name, *titles, str(index)]
    return names


def _name_uniquely(stored: Dashboard, shown: Dashboard, describe: Callable[[TablePanel], str]) -> dict[int, str]:
    """Return each Table's shortened description, with a number if others share that."""
    tables = [panel for panel in stored.panels if isinstance(panel, TablePanel)]
    tables.sort(key=lambda panel: (panel.stream or "", panel.name or "", panel.devices or "", panel.columns))

    counts = Counter[str]()
    names_by_panel: dict[Panel, list[str]] = defaultdict(list)
    for table in tables:
        name = _shorten(describe(table))
        counts[name] += 1
        names_by_panel[table].append(name if counts[name] == 1 else f"{name}.{counts[name]}")

    return {index: names_by_panel[panel].pop(0) for index, panel in enumerate(shown.panels) if panel in names_by_panel}


def _shorten(text: str) -> str:
    words = re.findall(r"\w+", text.lower())
    name = "-".join(words)[:_NAME_CHARACTERS_MAX]
    if not name or name.isdigit():  # A number would be taken for an index.
        return f"table{name}"
    return name


def apply_orders(dashboard: Dashboard, names: Mapping[int, list[str]], params: Mapping[str, str]) -> Dashboard:
    """Return the dashboard to compute, whose Tables have the orders in `params`. Raise RejectError for a malformed one.

    An order that names no Table is ignored, because the dashboard may have been edited since it was chosen.
    """
    panels = list(dashboard.panels)
    for index, table_names in names.items():
        keys = [f"sort.{name}" for name in table_names if f"sort.{name}" in params]
        if keys:
            order = _parse_order(keys[0], params[keys[0]])
            panels[index] = SortedTablePanel(**asdict(panels[index]), order=order)
    return replace(dashboard, panels=tuple(panels))


def _parse_order(key: str, text: str) -> RowOrder:
    direction, _, column = text.removeprefix(_BEYOND_FIRST).partition(":")
    if direction not in ("asc", "desc") or not column:
        raise RejectError(f"{key}={quote_value(text)} is neither asc:COLUMN nor desc:COLUMN")
    return RowOrder(column, is_descending=direction == "desc", is_beyond_first=text.startswith(_BEYOND_FIRST))


def check_order(panel: Panel) -> None:
    """Raise RejectError if the panel is to be sorted by a column that it does not show."""
    if not isinstance(panel, SortedTablePanel):
        return

    shown = dict.fromkeys(["ts", "device", *panel.columns])
    if panel.order.column.lower() not in map(str.lower, shown):
        raise RejectError(
            f"this panel has no column {quote_value(panel.order.column)} to sort by; choose from {', '.join(shown)}"
        )
