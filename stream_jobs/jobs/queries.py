"""The queries of a job: checked against the tables that they read, and kept in the lake for everybody who reads it.

**Delivery**: all queries of a job are replaced in one transaction, and those that it has no more go. **Bounds**: what a
query reads that is neither Edgewater's, nor declared by the job, nor above it, is known in a lake only; until it is
there, reading the query's table says so.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from edgewater.errors import RejectError, StopError
from lake.tables.schema import columns_of
from lake.transaction_log.records import Column

from .arrow_columns import PROVENANCE, arrow_type
from .final_queries import FinalQuery
from .job import Job
from .windows import StoredQuery

if TYPE_CHECKING:
    from lake.commits import Commits

__all__ = ["QueryError", "answers", "check_queries", "finals_of", "keep_queries"]

_WITHIN_S = 60.0


class QueryError(RejectError):
    """What is wrong with the query of `table`."""

    def __init__(self, table: str, reason: str) -> None:
        super().__init__(reason)
        self.table = table


def check_queries(job: Job) -> None:
    """QueryError: one of the queries is no SELECT, gives something else at each run, or reads a column that is not
    there."""
    if not job.queries:
        return
    from lake.tables.schema import KNOWN_TABLES

    found = answers(job, {name: schema.empty_table() for name, schema in KNOWN_TABLES.items()} | _declared(job))
    for final in finals_of(job):
        if found.get(final.table):  # a result of no rows
            raise QueryError(final.table, f"{final.table}: {final.never_ends()}")


def finals_of(job: Job) -> list[FinalQuery]:
    """Its queries with `final`."""
    return [FinalQuery(name, one.text, one.final_s) for name, one in job.queries.items() if one.final_s is not None]


def _declared(job: Job) -> dict[str, Any]:
    """The streams that the job declares, as the default job writes them, without rows."""
    import pyarrow as pa

    from lake.tables.schema import KNOWN_TABLES, READINGS

    found = {}
    for stream, columns in job.streams.items():
        if stream.lower() not in KNOWN_TABLES:
            own = [("ts", READINGS.field("ts").type), *((name, arrow_type(kind)) for name, kind in columns.items())]
            provenance = [(name, READINGS.field(name).type) for name in PROVENANCE if name in READINGS.names]
            found[stream.lower()] = pa.schema(list(dict([*own, *provenance]).items())).empty_table()
    return found


def answers(job: Job, tables: Mapping[str, Any]) -> dict[str, Any]:
    """What each query of `job` gives over `tables` (name -> rows) and the answers above it. Left out are those that
    read a table that is not among these. QueryError."""
    from lake.query.engine import Relation, asking
    from lake.query.saved_queries import check_query, read_by

    known, found = dict(tables), dict[str, Any]()
    for name, query in job.queries.items():
        try:
            check_query(name, query.text)
            reads = read_by(name, query.text)
            later = [each for each in reads if each in job.queries and each not in found and each not in known]
            if name in reads or (later and list(job.queries).index(later[0]) > list(job.queries).index(name)):
                other = name if name in reads else later[0]
                raise RejectError(f"{name} reads {other}, which is written below it; move it down")
            final = None if query.final_s is None else FinalQuery(name, query.text, query.final_s)
            written = StoredQuery(name, query.text) if query.stored else final
            if written is not None and written.stream in job.tables:
                raise RejectError(
                    f"{written.option} is for a query over a stream, and {written.stream} is none; leave it out"
                )
            if not all(each in known for each in reads):
                continue
            relations = [Relation(each, _columns(known[each]), None, rows=known[each]) for each in reads]
            with asking(relations) as ask:
                known[name] = found[name] = ask(query.text, None)
                if written is not None:
                    columns_of(found[name].schema, name)  # refuses types that a lake does not store
                    known[name] = found[name] = ask(written.results(), None)
                if final is not None:
                    found[f"{name}_late"] = ask(final.late, None)
        except RejectError as error:
            raise QueryError(name, f"{name}: {error}".replace(f"{name}: {name}: ", f"{name}: ")) from None
    return found


def _columns(rows: Any) -> tuple[Column, ...]:
    """Their names, and how partial rows fold; an answer may have types that a lake does not store."""
    from lake.tables.schema import FOLD

    folds = [(field.metadata or {}).get(FOLD, b"").decode() for field in rows.schema]
    return tuple(Column(name, "string", fold or None) for name, fold in zip(rows.schema.names, folds, strict=True))


def keep_queries(lake: Commits, job: Job) -> None:
    """Have the tables of `job` that are queries in `lake`, and no others of it. StopError: one has the name of a table
    that is there."""
    import pyarrow as pa

    from lake.query.saved_queries import SCHEMA, read_by
    from lake.tables.schema import JOB_TABLES
    from lake.user_transactions.transaction import transact

    snapshot = lake.snapshot()
    texts = {name: query.text for name, query in job.queries.items() if not query.has_files}
    texts |= {f"{final.table}_late": final.late for final in finals_of(job)}
    for name in texts:
        if name in snapshot.tables:
            raise StopError(f"the lake has a table {name} with rows of its own; give the query's table another name")
        if name in snapshot.saved and snapshot.saved[name].job != job.name:
            raise StopError(f"table {name} is a query of job {snapshot.saved[name].job}; give this one another name")
    if texts == {name: each.query for name, each in snapshot.saved.items() if each.job == job.name}:
        return
    rows = [
        {"name": name, "query": text, "job": job.name, "reads": ",".join(read_by(name, text))}
        for name, text in texts.items()
    ]
    kept = pa.Table.from_pylist(rows, SCHEMA)
    transact(lake, lambda change: change.overwrite(JOB_TABLES, kept, "job = ?", [job.name]), _WITHIN_S)
