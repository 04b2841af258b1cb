"""Pin the columns of `wide` that the views of jobs use (see `pinned_columns.py`). No engine refreshes a view."""

from edgewater.errors import RejectError
from lake.commits import Commits
from lake.derived.catalog_listing import list_entries
from lake.derived.pinned_columns import get_pins, set_pins
from lake.refresh.catalog_change import CatalogChange, change_catalog
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.wide_view import WIDE, WideColumn, apply_pins, is_named
from lake.tables.sql_quoting import quote_identifier
from lake.views.wide_selection import select_wide_columns
from lake.views.wide_usage import needs_all_columns


def record_view_pins(lake: Commits, snapshot: InternalSnapshot) -> None:
    """Pin the columns that each view uses in `snapshot`, if it works there. Commit only if that changes anything.

    Raise RetryError if the lake is unavailable, and RejectError if a file of readings is damaged.
    """
    views = [entry for entry in list_entries(snapshot) if entry.kind == "view" and WIDE in entry.reads]
    if not views or WIDE in snapshot.tables:
        return
    columns = snapshot.wide_columns()
    updates: dict[str, CatalogEntry] = {}
    for view in views:
        pinned = set_pins(view, _list_used_columns(snapshot, view, columns))
        if pinned != view and _is_readable(snapshot, view.name):
            updates[view.name] = pinned

    def plan(change: CatalogChange) -> None:
        # A view that was edited or pinned in the meantime is left alone.
        change.entries = [updates.get(entry.name, entry) if entry in views else entry for entry in change.entries]

    if updates:
        change_catalog(lake, plan)


def _list_used_columns(snapshot: InternalSnapshot, view: CatalogEntry, columns: list[WideColumn]) -> list[WideColumn]:
    text = view.query.lower()
    columns = apply_pins(columns, get_pins(view), text)
    if needs_all_columns(view.name, view.query):
        try:
            selected = select_wide_columns(snapshot, columns, text, {view.name: view.query})
        except RejectError:
            return get_pins(view)  # Its readers get the error.
        return [column for column in selected if column.reading]
    return [column for column in columns if is_named(column, text)]


def _is_readable(snapshot: InternalSnapshot, view: str) -> bool:
    try:
        snapshot.describe(f"FROM {quote_identifier(view)}")
    except RejectError:
        return False  # It may wait for a reading, or for the first number of one. Its readers get the error.
    return True
