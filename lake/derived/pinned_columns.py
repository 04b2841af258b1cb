"""Keep the meaning of the columns of `wide` for the tables, steps and views of jobs.

The names of those columns depend on which readings the lake has. So once a definition works, each column that it uses
is *pinned* to its reading and type. The pins of a table or step are in `Progress.readings`, and those of a view in the
options of its catalog entry (see `view_pins.py`). A table or step also takes the pins of the views that it reads.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from msgspec.structs import replace

from edgewater.errors import RejectError, quote_value
from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.syntax_tree import walk_syntax_tree
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.progress import REFRESH, Progress
from lake.snapshots.saved_queries import find_required_queries, parse_query
from lake.snapshots.wide_view import WideColumn, apply_pins, is_named
from lake.views.wide_selection import select_wide_columns

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


def read_pins(snapshot: InternalSnapshot, reader: str) -> list[WideColumn]:
    """Return the pinned columns of the table, step or view `reader`."""
    store = snapshot.progress
    columns: list[WideColumn] = []
    for slot in store.list_slots(reader + REFRESH):
        columns += (store.read_progress(reader, slot) or Progress()).readings
    if not columns:
        columns = [column for entry in snapshot.catalog if entry.name == reader for column in get_pins(entry)]
    by_name: dict[str, WideColumn] = {}
    for column in columns:
        if column.reading:
            by_name.setdefault(column.name.lower(), column)
    return [*by_name.values()]


def get_pins(entry: CatalogEntry) -> list[WideColumn]:
    return [WideColumn(*column) for column in entry.options.get("readings", ())]


def set_pins(entry: CatalogEntry, pins: Iterable[WideColumn]) -> CatalogEntry:
    """Return `entry` with these pins, in the form that they have after a round trip through JSON."""
    options = {**entry.options, "readings": sorted([*column] for column in pins)}
    if not options["readings"]:
        del options["readings"]
    return replace(entry, options=options)


def inherit_pins(snapshot: InternalSnapshot, entry: CatalogEntry, previous: CatalogEntry | None) -> CatalogEntry:
    """Return a job's new `entry` with the pins of its earlier definition, also if `stored=` was switched."""
    if previous is None or not entry.query:
        return entry
    return set_pins(entry, get_pins(previous) if previous.kind == entry.kind else read_pins(snapshot, entry.name))


def has_star(reader: str, query: str) -> bool:
    """Return True if `query` may use columns without naming them."""
    return any(node.get("class") == "STAR" for node in walk_syntax_tree(parse_query(reader, query)))


def list_reader_columns(snapshot: InternalSnapshot, reader: str, query: str) -> list[WideColumn]:
    """Return the columns of `wide` for the table or step `reader`, whose plan has one `wide` for all its views.

    Raise RejectError if that would need two meanings of one column, or too many columns.
    """
    views = find_required_queries(analyze_query(query).tables, snapshot.saved_queries)
    text = "\n".join([query, *(view.query for view in views)]).lower()
    registered_reads = [name for entry in snapshot.catalog if entry.name == reader for name in entry.reads]
    registered_views = find_required_queries(registered_reads, snapshot.saved_queries)

    pins = {column.name.lower(): (reader, column) for column in read_pins(snapshot, reader)}
    for view in views:
        for column in read_pins(snapshot, view.name):
            owner, pinned = pins.setdefault(column.name.lower(), (view.name, column))
            is_settled = owner == reader and view in registered_views  # No new row may stop a running table.
            is_conflict = pinned.source != column.source and not is_settled
            if is_conflict and (is_named(column, text) or has_star(reader, query)):
                raise RejectError(
                    f"the column {quote_value(column.name)} of wide has {pinned.describe()} in {owner}, but "
                    f"{column.describe()} in {view.name}; give {view.name} stored=True, or let it read from readings"
                )

    columns = apply_pins(snapshot.wide_columns(), [column for _, column in pins.values()], text)
    job_queries = {view.name: view.query for view in views} | {reader: query}
    return select_wide_columns(snapshot, columns, text, job_queries)
