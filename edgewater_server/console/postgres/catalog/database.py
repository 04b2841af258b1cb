"""Run a catalog query in a DuckDB instance that has the catalog's views and none of the lake's files.

Guarantees: the lake's engine runs the query, so it has the same guard, lock-down, limits and errors as any other. The
catalog describes the snapshot that it is given: its rows are built for each query, and only the instance is reused.
"""

import time
from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from threading import Event

import pyarrow as pa

from edgewater.errors import quote_value
from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import build_nesting_error, parse_select
from lake.query.engine import BATCH_ROWS, QueryParameters, ResultStream, stream_query
from lake.query.limits import QueryLimits
from lake.query.relations import Relation
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.views.table_listing import list_tables

from .contents import build_base_relations
from .functions import MACROS
from .rewriting import rewrite_query
from .tables import VIEWS

_VIEWS = [Relation(name, (), None, select=select) for name, select in VIEWS.items()]
_VIEWS[-1] = replace(_VIEWS[-1], macros=MACROS)
_NAMES_THAT_NEED_TABLES = ("pg_class", "pg_attribute", "pg_tables", "pg_views", "information_schema", "regclass")


@dataclass(frozen=True, slots=True)
class CatalogDatabase:
    """The catalog of `snapshot`, as `user` sees it in a session with `settings`, which have lower-case names.

    It lists the lake's tables in `schema`. Its methods take the same arguments as those of `InternalSnapshot`.
    """

    snapshot: InternalSnapshot
    user: str
    settings: Mapping[str, str]
    schema: str = "main"
    reset_values: Mapping[str, str] = field(default_factory=dict)
    """The values that RESET restores."""

    def stream(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        batch_rows: int | None = None,
        timezone: str | None = None,
        cancel: Event | None = None,
        is_confined: bool = True,
    ) -> AbstractContextManager[ResultStream]:
        """Run a catalog query, and provide its result as batches."""
        limits = replace(self._make_limits(timeout_s, memory_bytes, timezone, cancel), is_confined=is_confined)
        relations, sql = self._prepare(sql, limits)
        return stream_query(relations, sql, parameters, limits, batch_rows=batch_rows or BATCH_ROWS, keep=True)

    def describe(
        self,
        sql: str,
        parameters: QueryParameters | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        timezone: str | None = None,
        cancel: Event | None = None,
        is_confined: bool = True,
    ) -> pa.Schema:
        """Return the schema of a catalog query's result without running it."""
        limits = replace(self._make_limits(timeout_s, memory_bytes, timezone, cancel), is_confined=is_confined)
        with stream_query(*self._prepare(sql, limits), parameters, limits, keep=True, schema_only=True) as result:
            return pa.Table.from_batches(result, result.schema).schema

    def _make_limits(
        self, timeout_s: float | None, memory_bytes: int | None, timezone: str | None, cancel: Event | None
    ) -> QueryLimits:
        timezone = self.snapshot.with_timezone(timezone).timezone
        return QueryLimits(timeout_s, memory_bytes, started_s=time.monotonic(), cancel=cancel, timezone=timezone)

    def _prepare(self, sql: str, limits: QueryLimits) -> tuple[list[Relation], str]:
        query = parse_select(sql)
        if query is None:
            raise PostgresError("42601", f"a catalog query is one SELECT statement, this is not: {quote_value(sql)}")
        try:
            sql = rewrite_query(query, sql, self.user, self.settings, self.schema)
        except RecursionError:
            raise build_nesting_error() from None
        # Most drivers ask for the version or the types when they connect, which should not wait for the lake.
        needs_tables = any(name in sql for name in _NAMES_THAT_NEED_TABLES)
        tables = list_tables(self.snapshot, limits) if needs_tables else []
        return [*build_base_relations(tables, self.settings, self.reset_values, self.schema), *_VIEWS], sql
