"""Validate and plan the SQL queries of a job, with or without a lake.

Limits: a query can be checked only against the inputs that exist. If it reads a table that does not exist yet, or a
column that a device may still send, its errors appear when it runs.
"""

import os
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from functools import cache, partial

import pyarrow as pa

from edgewater.errors import RejectError
from lake.derived.catalog_listing import list_entries
from lake.derived.plan import Plan
from lake.derived.planner import list_views, plan_query
from lake.derived.result_types import find_storable_columns
from lake.derived.sources import Source, describe_missing, describe_source, describe_table
from lake.planner.snapshot_planner import SnapshotPlanner
from lake.query.engine import Relation, open_in_memory_session
from lake.query.errors import UnknownColumnError
from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.bucket_calls import has_local_buckets
from lake.query.syntax.sql_parser import name_sql_types
from lake.query.syntax.syntax_tree import name_macro_inputs
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.saved_queries import check_determinism, check_query
from lake.snapshots.wide_view import WIDE
from lake.stores.storage import DirectoryStorage
from lake.tables.schema import BUILTIN_TABLES, HOURS, MERGE_RULE_KEY, arrow_schema, columns_from_schema
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column
from lake.views.all_readings_view import READINGS_ALL
from lake.views.query_lint import lint_query, lint_unix_times
from lake.views.view_zones import view_differs_in_zone
from stream_jobs.jobs.final_definitions import final_options, late_view
from stream_jobs.jobs.final_plans import FinalPlan, plan_final_query

from .declared_streams import list_declared_schemas
from .job import Job
from .local_days import lint_local_days

LATE_SUFFIX = "_late"


class JobQueryError(RejectError):
    """The query that defines `table` is invalid."""

    def __init__(self, table: str, reason: str) -> None:
        super().__init__(reason)
        self.table = table


@dataclass(frozen=True, slots=True)
class CheckedQuery:
    """What is known about a valid query before it runs.

    Attributes:
        plan: The plan of a stored or final query, or None for a view.
        final: The whole plan of a final query.
        schema: The columns of the result, or None while an input, or a column of one, does not exist yet.
    """

    plan: Plan | None = None
    schema: pa.Schema | None = None
    final: FinalPlan | None = None


def check_queries(job: Job, snapshot: InternalSnapshot | None = None) -> dict[str, CheckedQuery]:
    """Check and plan the job's queries, over the built-in tables, its declared streams and the tables of `snapshot`.

    Raise JobQueryError if a query is not a SELECT, is not deterministic, reads a column that cannot exist, or is
    stored and has a result that the lake cannot store.
    """
    checker = QueryChecker(job, snapshot or _create_empty_snapshot())
    checker.check_all()
    return checker.checked


def check_final_inputs(job: Job) -> None:
    """Raise JobQueryError if a final query needs the table of one of the job's stateful steps to be a stream."""
    checker = QueryChecker(job, _create_empty_snapshot())
    checker.check_all()
    step_tables = {table for step in job.stateful_steps for table in step.tables}
    for name, reason in checker.find_impossible_finals(step_tables).items():
        raise JobQueryError(name, reason)


def _create_empty_snapshot() -> InternalSnapshot:
    return InternalSnapshot(DirectoryStorage(os.devnull), 0, {}, planner=SnapshotPlanner())


def lint_queries(
    job: Job, catalog: Collection[CatalogEntry], snapshot: InternalSnapshot | None = None
) -> list[tuple[int, str]]:
    """Return the line and a warning for each probable mistake. `catalog` has the zones of existing tables."""

    @cache
    def create_checker() -> QueryChecker:
        checker = QueryChecker(job, snapshot or _create_empty_snapshot())
        checker.check_all(accepted=job.queries)
        return checker

    def is_valid(name: str, select: str) -> bool:
        return create_checker().can_bind(name, select)

    zones = {entry.name: entry.timezone for entry in catalog}
    warnings = []
    for name, query in job.queries.items():
        findings = lint_query(name, query.text)
        findings += lint_unix_times(query.text, zones.get(name, job.timezone), partial(is_valid, name))
        warnings += [(query.line, f"{name}: {warning}") for warning in findings]
    for name, warning in lint_local_days(job, catalog).items():
        warnings.append((job.queries[name].line, f"{name}: {warning}"))
    return warnings


class QueryChecker:
    """Checks the queries of one job in order, on empty tables that have the columns of their inputs.

    `entries` are the job's new catalog entries, which have the zones of its tables.
    """

    def __init__(self, job: Job, snapshot: InternalSnapshot, entries: Iterable[CatalogEntry] = ()) -> None:
        self._zones = {entry.name: entry.timezone for entry in (*list_entries(snapshot), *entries)}
        self._job = job
        self._snapshot = snapshot
        self._declared = list_declared_schemas(job)
        replaced = {name for name, view in snapshot.saved_queries.items() if view.job == job.name} | {*job.tables}
        replaced |= {*self._declared} & {HOURS, READINGS_ALL}
        self._views = {name: text for name, text in list_views(snapshot).items() if name not in replaced}
        self._fixed = {*BUILTIN_TABLES, *self._declared}
        """The inputs whose columns are all known. Others, such as `wide`, get columns when devices send them."""
        self.checked: dict[str, CheckedQuery] = {}
        self.faults: dict[str, str] = {}
        """The errors that were tolerated, by the name of their query."""

    def check_all(self, accepted: Collection[str] = ()) -> None:
        """Fill in `checked`, or raise JobQueryError. The faults of the `accepted` queries are left to the engine."""
        for name in self._job.queries:
            try:
                self._check(name)
            except RejectError as error:
                if name not in accepted:
                    raise JobQueryError(name, f"{name}: {error}".replace(f"{name}: {name}: ", f"{name}: ")) from None
                self.checked[name] = CheckedQuery()
                self.faults[name] = str(error)

    def plan(self, table: str, query: str, timezone: str) -> Plan:
        """Plan a query over the tables checked so far. Raise RejectError if its results could not be stored."""
        plan = plan_query(table, query, self._views, partial(self._describe, table, query), timezone)
        check_determinism(table, plan.sql)
        return plan

    def can_bind(self, table: str, query: str) -> bool:
        """Return True if `query` is known to be valid over the tables checked so far."""
        try:
            return self._bind(table, query, analyze_query(query).tables) is not None
        except RejectError:
            return False

    def find_impossible_finals(self, step_tables: Collection[str]) -> dict[str, str]:
        """Return why final queries will fail once the tables of stateful steps exist, by name.

        `check_all()`, which must come first, lets them pass, so that the other tables of their job still run.
        """
        reasons = {}
        for name, query in self._job.queries.items():
            if query.final_s is not None and (reason := self._explain_impossible_final(name, step_tables)):
                reasons[name] = f"{name}: {reason}"
        return reasons

    def _explain_impossible_final(self, name: str, step_tables: Collection[str]) -> str | None:
        text = self._job.queries[name].text
        read_step_tables = set()

        def describe(table: str) -> Source:
            source = self._describe(name, text, table)
            if table not in step_tables:
                return source
            read_step_tables.add(table)
            return replace(source, is_derived=True)

        try:
            plan_final_query(name, text, self._views, describe, self._zones.get(name, self._job.timezone))
        except RejectError as error:
            if not read_step_tables:
                return str(error)
            return (
                f"final= is for a query over a stream, and {min(read_step_tables)} is the table of a keyed or stored "
                "step, whose results late rows replace; use stored=True in place of final="
            )
        return None

    def differs_in_zone(self, view: CatalogEntry, timezone: str) -> bool:
        """Return False if the view's own SELECT is known to give the same rows in `timezone` as in its zone."""
        if has_local_buckets(view.query, timezone) or has_local_buckets(view.query, view.timezone):
            return True

        relations = []
        for name in view.reads:
            if (schema := self._find_schema(view.name, view.query, name)) is None:
                return True
            columns = [f"NULL::{kind} AS {quote_identifier(column)}" for column, kind in name_sql_types(schema).items()]
            relations.append(Relation(name, (), None, select=f"SELECT {', '.join(columns)}"))

        select = name_macro_inputs(view.query)
        relations.append(Relation(view.name, (), None, select=select, job=view.job_name, timezone=view.timezone))
        return view_differs_in_zone(relations, view.name, timezone)

    def _check(self, name: str) -> None:
        query = self._job.queries[name]
        check_query(name, query.text)
        reads = analyze_query(query.text).tables
        for source in reads:
            if source in self._job.queries and source not in self.checked and source not in self._declared:
                raise RejectError(f"{name} reads {source}, which is defined below it; move it down")
        if is_fixed := self._fixed.issuperset(reads):
            self._fixed.add(name)
        timezone = self._zones.get(name, self._job.timezone)
        plan = final = None
        if query.is_materialized:
            plan = self.plan(name, query.text, timezone)
        else:
            self._views[name] = query.text
        try:
            schema = self._bind(name, query.text, reads)
        except RejectError as error:
            may_heal = isinstance(error, UnknownColumnError) and not all(map(self._is_complete, reads))
            if is_fixed or (plan is not None and not may_heal):
                raise
            schema = None
            self._fixed.discard(name)
            self.faults[name] = str(error)
        if plan is not None and schema is not None:
            schema = arrow_schema(find_storable_columns(schema, name))
        if query.final_s is not None:
            final = plan_final_query(name, query.text, self._views, partial(self._describe, name, query.text), timezone)
            self._views[name + LATE_SUFFIX] = late_view(final, final_options(None, None, query.final_s))
        self.checked[name] = CheckedQuery(plan, schema, final)

    def _is_complete(self, name: str) -> bool:
        """Return True if no device or step will add columns to the input `name`."""
        snapshot = self._snapshot
        is_users = name in snapshot.tables and all(entry.name != name for entry in snapshot.catalog)
        is_users = is_users and name not in self._job.tables and not describe_source(snapshot, name).is_stream
        return is_users or name in self._fixed

    def _describe(self, reader: str, query: str, name: str) -> Source:
        own = self.checked.get(name)
        if own is not None and own.plan is not None:
            if own.schema is not None:
                return describe_table(name, columns_from_schema(own.schema, name), is_derived=True)
            plan = own.plan
            missing = describe_missing(name)
            return replace(missing, columns=plan.columns, time=plan.time, device=plan.device, is_derived=True)
        if name in self._declared and name not in self._snapshot.tables:
            return describe_table(name, columns_from_schema(self._declared[name], name))
        return describe_source(self._snapshot, name, reader, query)

    def _find_schema(self, reader: str, query: str, name: str) -> pa.Schema | None:
        if name in self.checked:
            return self.checked[name].schema
        if name in BUILTIN_TABLES or name in self._declared:
            return BUILTIN_TABLES.get(name) or self._declared[name]
        if name == WIDE:
            source = self._describe(reader, query, name)
            return arrow_schema([*map(Column, source.columns, source.types, strict=True)])
        if name not in self._views and describe_source(self._snapshot, name).is_missing:
            return None
        try:
            return self._snapshot.describe(f"FROM {quote_identifier(name)}")
        except RejectError:
            return None  # It is a view whose own inputs are missing.

    def _bind(self, reader: str, text: str, reads: tuple[str, ...]) -> pa.Schema | None:
        """Return the columns of a query's result, or None if an input is missing."""
        relations = []
        for name in reads:
            if (schema := self._find_schema(reader, text, name)) is None:
                return None
            rows = schema.empty_table()
            relations.append(Relation(name, _describe_columns(rows), None, rows=rows))
        text = name_macro_inputs(text)
        with open_in_memory_session(relations) as execute:
            try:
                return execute(f"FROM ({text}\n) LIMIT 0", None).schema
            except RejectError:
                return execute(text, None).schema  # Its error shows the position in the user's own text.


def _describe_columns(rows: pa.Table) -> tuple[Column, ...]:
    """Return the columns' names and merge functions. Types are ignored, since the lake may be unable to store them."""
    folds = [(field.metadata or {}).get(MERGE_RULE_KEY, b"").decode() for field in rows.schema]
    return tuple(Column(name, "string", fold or None) for name, fold in zip(rows.schema.names, folds, strict=True))
