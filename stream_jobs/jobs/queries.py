"""Validate the SQL queries of a job, and store them in the lake as views for all readers.

Guarantees: all views of a job are replaced in one transaction, which also removes those that the job no longer has.

Limits: without a lake, a query can be checked only against built-in tables, declared streams and the queries above it.
If it reads another table that does not exist yet, the error appears when the view is read.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from edgewater.errors import RejectError, StopError
from lake.tables.schema import columns_from_schema
from lake.transaction_log.records import Column

from .arrow_columns import PROVENANCE, get_arrow_type
from .final_queries import FinalQuery
from .job import Job
from .windows import StoredQuery

if TYPE_CHECKING:
    from lake.commits import Commits

__all__ = ["JobQueryError", "check_queries", "evaluate_queries", "list_final_queries", "save_views"]

_TRANSACTION_TIMEOUT_S = 60.0


class JobQueryError(RejectError):
    """The query that defines `table` is invalid."""

    def __init__(self, table: str, reason: str) -> None:
        super().__init__(reason)
        self.table = table


def check_queries(job: Job) -> None:
    """Raise JobQueryError if a query is not a SELECT, is not deterministic, or reads a column that does not exist."""
    if not job.queries:
        return
    from lake.tables.schema import BUILTIN_TABLES

    results = evaluate_queries(
        job, {name: schema.empty_table() for name, schema in BUILTIN_TABLES.items()} | _build_empty_stream_tables(job)
    )
    for final in list_final_queries(job):
        if results.get(final.table):  # The query returns a row even for empty input.
            raise JobQueryError(final.table, f"{final.table}: {final.never_ends()}")


def list_final_queries(job: Job) -> list[FinalQuery]:
    """Return the job's queries that were defined with `final`."""
    return [
        FinalQuery(name, query.text, query.final_s) for name, query in job.queries.items() if query.final_s is not None
    ]


def _build_empty_stream_tables(job: Job) -> dict[str, Any]:
    """Return an empty table for each declared stream, with the schema that the default job gives it."""
    import pyarrow as pa

    from lake.tables.schema import BUILTIN_TABLES, READINGS

    tables = {}
    for stream, columns in job.streams.items():
        if stream.lower() not in BUILTIN_TABLES:
            stream_columns = [
                ("ts", READINGS.field("ts").type),
                *((name, get_arrow_type(kind)) for name, kind in columns.items()),
            ]
            provenance = [(name, READINGS.field(name).type) for name in PROVENANCE if name in READINGS.names]
            tables[stream.lower()] = pa.schema(list(dict([*stream_columns, *provenance]).items())).empty_table()
    return tables


def evaluate_queries(job: Job, tables: Mapping[str, Any]) -> dict[str, Any]:
    """Evaluate the job's queries in order, over `tables` and the results of earlier queries.

    Queries that read any other table are left out of the result. Raise JobQueryError if a query is invalid.
    """
    from lake.query.engine import Relation, open_in_memory_session
    from lake.query.saved_queries import check_query, find_referenced_tables

    available = dict(tables)
    results: dict[str, Any] = {}
    for name, query in job.queries.items():
        try:
            check_query(name, query.text)
            reads = find_referenced_tables(name, query.text)
            later = [
                source
                for source in reads
                if source in job.queries and source not in results and source not in available
            ]
            if name in reads or (later and list(job.queries).index(later[0]) > list(job.queries).index(name)):
                other = name if name in reads else later[0]
                raise RejectError(f"{name} reads {other}, which is defined below it; move it down")
            final = None if query.final_s is None else FinalQuery(name, query.text, query.final_s)
            materialized = StoredQuery(name, query.text) if query.stored else final
            if materialized is not None and materialized.stream in job.tables:
                raise RejectError(
                    f"{materialized.option} is for a query over a stream, and {materialized.stream} is not one; "
                    "leave it out"
                )
            if not all(source in available for source in reads):
                continue
            relations = [
                Relation(source, _describe_columns(available[source]), None, rows=available[source]) for source in reads
            ]
            with open_in_memory_session(relations) as execute:
                available[name] = results[name] = execute(query.text, None)
                if materialized is not None:
                    columns_from_schema(results[name].schema, name)  # This rejects types that the lake cannot store.
                    available[name] = results[name] = execute(materialized.results(), None)
                if final is not None:
                    results[f"{name}_late"] = execute(final.late, None)
        except RejectError as error:
            raise JobQueryError(name, f"{name}: {error}".replace(f"{name}: {name}: ", f"{name}: ")) from None
    return results


def _describe_columns(rows: Any) -> tuple[Column, ...]:
    """Return the columns' names and merge functions. Types are ignored, since the lake may be unable to store them."""
    from lake.tables.schema import MERGE_RULE_KEY

    folds = [(field.metadata or {}).get(MERGE_RULE_KEY, b"").decode() for field in rows.schema]
    return tuple(Column(name, "string", fold or None) for name, fold in zip(rows.schema.names, folds, strict=True))


def save_views(lake: Commits, job: Job) -> None:
    """Make the views that `lake` has for `job` match the job's queries.

    Raise StopError if a name belongs to an existing table or to a view of another job.
    """
    import pyarrow as pa

    from lake.query.saved_queries import SCHEMA, find_referenced_tables
    from lake.tables.schema import JOB_TABLES
    from lake.user_transactions.transaction import transact

    snapshot = lake.snapshot()
    texts = {name: query.text for name, query in job.queries.items() if not query.is_materialized}
    texts |= {f"{final.table}_late": final.late for final in list_final_queries(job)}
    for name in texts:
        if name in snapshot.tables:
            raise StopError(f"the lake has a table {name} with rows of its own; give the query's table another name")
        if name in snapshot.saved_queries and snapshot.saved_queries[name].job != job.name:
            raise StopError(
                f"table {name} is a query of job {snapshot.saved_queries[name].job}; give this one another name"
            )
    if texts == {name: view.query for name, view in snapshot.saved_queries.items() if view.job == job.name}:
        return
    rows = [
        {"name": name, "query": text, "job": job.name, "reads": ",".join(find_referenced_tables(name, text))}
        for name, text in texts.items()
    ]
    views = pa.Table.from_pylist(rows, SCHEMA)
    transact(lake, lambda change: change.overwrite(JOB_TABLES, views, "job = ?", [job.name]), _TRANSACTION_TIMEOUT_S)
