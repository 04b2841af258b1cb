"""List everything that a query can name in FROM, with its columns: stored tables, built-in views and views of jobs.

Limits: DuckDB has to bind a view to find its columns, which takes about 50 ms. They are therefore remembered until a
table's columns, a job's definition or the names of the readings change.
"""

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.protocol.streams import MARKS
from lake.query.errors import QueryCancelledError, QueryTimeoutError
from lake.query.limits import QueryLimits
from lake.query.relations import Relation, build_unreadable_view
from lake.query.syntax.sql_parser import name_sql_types
from lake.snapshots.wide_view import WIDE
from lake.tables.own_tables import STATE_TABLES
from lake.tables.schema import BUILTIN_TABLES, HOURS, arrow_schema
from lake.tables.sql_quoting import quote_identifier
from lake.views.all_readings_view import READINGS_ALL
from lake.views.latest_view import LATEST

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

BUILTIN_VIEWS = (WIDE, LATEST, READINGS_ALL, HOURS, "devices", "device_readings")
_NO_LIMITS = QueryLimits()


@dataclass(frozen=True, slots=True)
class ListedTable:
    """A table or a view. If a view cannot be read, `error` has the reason and `schema` is empty."""

    name: str
    schema: pa.Schema
    is_view: bool
    error: str = ""

    @property
    def is_internal(self) -> bool:
        """Whether Edgewater keeps its own state in the table."""
        return self.name in STATE_TABLES or self.name == MARKS


@dataclass(slots=True)
class _SchemaCache:
    """The schemas of views, and the definitions that they were derived from."""

    latest: tuple[object, dict[str, pa.Schema]] = field(default_factory=lambda: (None, {}))

    def get_schemas(self, definitions: object) -> dict[str, pa.Schema]:
        entry = self.latest  # Another thread may replace it.
        if entry[0] != definitions:
            entry = self.latest = definitions, {}
        return entry[1]


_cache = _SchemaCache()


def is_view(snapshot: InternalSnapshot, name: str) -> bool:
    """Return True if there is a built-in view or a view of a job with this name."""
    return name in BUILTIN_VIEWS or name in snapshot.saved_queries


def list_tables(
    snapshot: InternalSnapshot,
    limits: QueryLimits = _NO_LIMITS,
    *,
    only: Collection[str] | None = None,
    is_confined: bool = False,
) -> list[ListedTable]:
    """Return the snapshot's tables and views, or `only` some, sorted by name.

    `limits` and `is_confined` apply to the binding of views.
    """
    stored = {name: snapshot.columns(name) for name in {*snapshot.tables, *BUILTIN_TABLES}}
    schemas = _cache.get_schemas((stored, snapshot.saved_queries, snapshot.catalog, snapshot.wide_columns()))
    # Queries read a job's stored table through a view, even before its first rows are written.
    merged = {entry.name for entry in snapshot.catalog if entry.kind == "stored"}
    tables = []
    for name in sorted({*stored, *merged, *snapshot.saved_queries, *BUILTIN_VIEWS}):
        if only is not None and name not in only:
            continue
        if name in stored and name not in merged:
            tables.append(ListedTable(name, arrow_schema(stored[name]), is_view=False))
            continue
        is_computed = name not in stored and name not in merged
        try:
            if name not in schemas:
                schemas[name] = _describe(snapshot, name, limits, is_confined=is_confined)
            tables.append(ListedTable(name, schemas[name], is_computed))
        except QueryCancelledError, QueryTimeoutError:
            raise
        except RejectError as error:
            tables.append(ListedTable(name, pa.schema([]), is_computed, str(error)))
    return tables


def build_unnamed_views(snapshot: InternalSnapshot, named: Collection[str], limits: QueryLimits) -> list[Relation]:
    """Return the views that a query has not `named`, with their columns, so that it can list them but not read them."""
    views = []
    for table in list_tables(snapshot, limits):
        if table.name not in named:
            # A broken view has no columns, but SQL needs one.
            types = name_sql_types(table.schema) if table.schema else {"unknown": "VARCHAR"}
            views.append(Relation(table.name, (), None, select=build_unreadable_view(table.name, types)))
    return views


def _describe(snapshot: InternalSnapshot, name: str, limits: QueryLimits, *, is_confined: bool) -> pa.Schema:
    if (remaining_s := limits.remaining_s) == 0:
        raise QueryTimeoutError(f"listing the views took longer than {limits.timeout_s:g} s; try again")
    return snapshot.describe(
        f"FROM {quote_identifier(name)}",
        timeout_s=remaining_s,
        memory_bytes=limits.memory_bytes,
        timezone="UTC",
        cancel=limits.cancel,
        is_confined=is_confined,
    )
