"""How an export reads its table or view in one snapshot.

A stored query is read as it is stored, so that an open hour's total is sent about once a minute, and not with every
reading. One without aggregates is *merged*: it is read like users' queries read it, with the rows that wait for the
next refresh. They have the same ids once they are stored.
"""

from dataclasses import dataclass
from functools import lru_cache

import pyarrow as pa

from edgewater.protocol.streams import MINUTES
from lake.derived.catalog_listing import list_entries
from lake.derived.merging import Merger
from lake.derived.slicing import find_uncommitted_region
from lake.query.syntax.determinism import is_deterministic
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree
from lake.snapshots.catalog import find_owners, list_upstream_names
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.saved_queries import parse_query
from lake.tables.aggregate import is_mergeable
from lake.tables.minute_view import MINUTE_US
from lake.tables.own_tables import has_provenance
from lake.tables.schema import HOURS
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.records import Column
from lake.transaction_log.regions import AFTER_ALL, Region, Span, merge_spans
from stream_jobs.jobs.final_plans import list_aggregates
from stream_jobs.jobs.source_gaps import list_input_streams

NO_TIME_US = AFTER_ALL - 1
"""In a region, a row without a time comes last."""


@dataclass(frozen=True, slots=True)
class ExportSource:
    """The rows of `table`.

    Attributes:
        snapshot: The snapshot in which `sql` runs.
        sql: What follows FROM in a query of the rows.
        columns: Of a view's columns, only the names and the types of times are known.
        can_end: Whether the rows are replaced by others. Streams and plain steps only add rows.
        provisional: The rows that can change without a commit to the table.
        is_merged: Whether it is a stored query that is read with the rows that wait for its next refresh.
    """

    snapshot: InternalSnapshot
    table: str
    sql: str
    columns: tuple[Column, ...]
    can_end: bool
    provisional: Region = ()
    is_merged: bool = False

    @property
    def is_view(self) -> bool:
        return self.table not in self.snapshot.tables

    @property
    def time_us(self) -> str:
        """SQL for the place of a row in regions."""
        time = find_time_axis(self.columns)
        if time is None:
            return f"{NO_TIME_US}::BIGINT"
        return f"least(TRY(epoch_us({quote_identifier(time)})), {NO_TIME_US})"  # `least` ignores a null.


def read_version(snapshot: InternalSnapshot, table: str) -> object:
    """Return a value that changes whenever the rows that an export reads may have changed."""
    versions = snapshot.versions
    source = snapshot.get_source(table)
    # Any transaction may change a view, or create a table that is missing.
    if source not in versions or _may_merge(snapshot, table):
        return None, snapshot.transaction, _list_input_files(snapshot, table)
    return versions[source], None, snapshot.list_uncommitted_files(source)


def list_read_tables(snapshot: InternalSnapshot, table: str) -> set[str]:
    """Return the names whose uncommitted rows can change what an export of `table` reads."""
    queries = [entry for entry in list_entries(snapshot) if entry.kind in ("stored", "view")]
    return list_input_streams(queries, [table])


def waits_for_refresh(snapshot: InternalSnapshot, table: str) -> bool:
    """Return True for a stored query that is exported as it is stored."""
    is_stored = any(entry.name == table and entry.kind == "stored" for entry in snapshot.catalog)
    return is_stored and not _may_merge(snapshot, table)


def _list_input_files(snapshot: InternalSnapshot, table: str) -> tuple[str, ...]:
    """A view that reads the clock changes by itself, so any new row is an occasion to read it again."""
    names = list_read_tables(snapshot, table)
    views = [view for view in snapshot.saved_queries.values() if view.name in names]
    if not all(_is_deterministic(view.name, view.query) for view in views):
        return snapshot.uncommitted_file_names
    return snapshot.list_uncommitted_files(*names)


def open_source(snapshot: InternalSnapshot, table: str) -> ExportSource:
    """Return how to read `table`. Raise RejectError if there is no such table or view."""
    name = quote_identifier(table)
    if table not in snapshot.tables:
        columns = tuple(map(_describe_column, snapshot.describe(f"FROM {name}")))
        return ExportSource(snapshot, table, name, columns, can_end=True)

    columns = snapshot.columns(table)
    if _may_merge(snapshot, table) and (merged := _open_merged(snapshot, table)) is not None:
        return merged

    is_step = any(entry.name == table and entry.kind == "batch" for entry in snapshot.catalog)
    can_end = table in find_owners(snapshot.catalog) or not (is_step or has_provenance(columns))
    uncommitted = find_uncommitted_region(snapshot, snapshot.get_source(table))
    return ExportSource(snapshot.without_merging(), table, name, columns, can_end, uncommitted)


def find_query(snapshot: InternalSnapshot, table: str) -> str | None:
    """Return the SQL by which a job defines a table or a view."""
    for entry in snapshot.catalog:
        if entry.name == table and entry.kind in ("view", "stored", "final"):
            return entry.query
    saved = snapshot.saved_queries.get(table)
    return None if saved is None else saved.query


def convert_changes(source: ExportSource, changes: Region) -> Region:
    """Return the times of the rows that these changes affect. Where minutes are a view, readings change them."""
    is_minute_view = source.snapshot.get_source(source.table) != source.table
    return widen_spans(changes, MINUTE_US if is_minute_view else 0)


def widen_spans(changes: Region, margin_us: int) -> Region:
    """Return the times of `changes` for all devices, each span beginning `margin_us` earlier."""
    return merge_spans(Span(span.start, span.end).widen(-margin_us, 0) for span in changes)


def _open_merged(snapshot: InternalSnapshot, table: str) -> ExportSource | None:
    """Return None if no rows wait for a refresh, or if the query has failed or has got other columns."""
    progress = snapshot.progress.read_progress(table)
    if progress is None or progress.error:
        return None
    merger = Merger(snapshot)
    merged = merger.get(table)
    columns = snapshot.columns(table)
    if merged is None or not merged.changed or not {*merged.columns} <= {*columns}:
        return None

    # An id depends on the order of the columns, and the table keeps those of earlier definitions.
    selected = []
    for column in columns:
        name = quote_identifier(column.name)
        selected.append(name if column in merged.columns else f"NULL AS {name}")
    sql = f"(SELECT {', '.join(selected)} FROM {quote_identifier(table)})"  # noqa: S608 - quoted
    pending = merger.find_pending(table)
    return ExportSource(snapshot, table, sql, columns, can_end=True, provisional=pending, is_merged=True)


def _may_merge(snapshot: InternalSnapshot, table: str) -> bool:
    """Return True for a stored query that has no aggregates, and reads none that change with each reading."""
    queries = [entry for entry in snapshot.catalog if entry.kind in ("stored", "view")]
    if not any(entry.name == table and entry.kind == "stored" for entry in queries):
        return False

    names = list_upstream_names(queries, [table])
    if not names.isdisjoint((MINUTES, HOURS)):
        return False
    if any(is_mergeable(snapshot.columns(name)) for name in names.intersection(snapshot.tables)):
        return False
    return not any(_has_aggregates(entry.name, entry.query) for entry in queries if entry.name in names)


@lru_cache(maxsize=256)
def _has_aggregates(name: str, query: str) -> bool:
    return any(map(is_aggregate, walk_syntax_tree(parse_query(name, query))))


@lru_cache(maxsize=256)
def _is_deterministic(name: str, query: str) -> bool:
    return is_deterministic(parse_query(name, query))


def is_aggregate(node: Node) -> bool:
    """Return True for a node of a syntax tree that combines several rows."""
    if node.get("type") == "TABLE_FUNCTION":  # Macros such as `resample` aggregate.
        return node["function"].get("function_name") not in ("unnest", "range", "generate_series")
    if node.get("class") == "WINDOW":  # Unlike a total, the result of `row_number` or `lag` stays when a row follows.
        return bool(node["type"] == "WINDOW_AGGREGATE")
    return node.get("class") == "FUNCTION" and node["function_name"] in list_aggregates()


def _describe_column(field: pa.Field) -> Column:
    if pa.types.is_timestamp(field.type):
        return Column(field.name, "timestamp")
    return Column(field.name, "date" if pa.types.is_date(field.type) else "")
