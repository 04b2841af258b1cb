"""SQL views that `job.sql()` saves in the lake for all readers.

A saved query has no rows of its own. It is evaluated on every read, on the same snapshot as the other tables. So it
covers every row that has arrived, including late rows and rows older than the job. The SQL is stored in the table
`job_tables`. A query may read the views that its job defines before it.

Besides DuckDB's SQL, queries can use the macros in `lake/query/macros/`.

Guarantees: a saved query runs under the same restrictions as every other query.

Limits: a query has at most `TEXT_MAX` characters.
"""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import pyarrow as pa

from edgewater.errors import LimitError, RejectError, quote_value
from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.determinism import CLOCK_KEYWORDS, explain_nondeterminism
from lake.query.syntax.sql_parser import parse_current_query
from lake.snapshots.catalog import sort_by_dependency
from lake.tables.schema import JOB_TABLES

__all__ = [
    "JOB_TABLES",
    "SCHEMA",
    "TEXT_MAX",
    "SavedQuery",
    "check_determinism",
    "check_query",
    "find_required_queries",
    "load_saved_queries",
    "parse_query",
]

TEXT_MAX = 100_000
_CACHED_TREES_MAX = 256
SCHEMA = pa.schema([(name, pa.string()) for name in ("name", "query", "job", "reads")])
"""The schema of `job_tables`. `reads` is a comma-separated list of table names."""

_REFUSED_IN_VIEWS = CLOCK_KEYWORDS | {
    *("now", "today", "get_current_timestamp", "get_current_time", "transaction_timestamp", "mean_of"),
    *("random", "uuid", "gen_random_uuid", "uuidv4", "uuidv7", "setseed", "nextval", "currval"),
}
"""A view may use the rest of what is not deterministic, such as `ago()` and samples."""


@dataclass(frozen=True, slots=True)
class SavedQuery:
    """A view that `job` defines by `query`, which reads the tables in `reads`."""

    name: str
    query: str
    job: str
    reads: tuple[str, ...] = ()


def find_required_queries(names: Collection[str], saved: Mapping[str, SavedQuery]) -> list[SavedQuery]:
    """Return the saved queries among `names` and those that they read, each after its own dependencies."""
    reads = {name: query.reads for name, query in saved.items()}
    return [saved[name] for name in sort_by_dependency(reads, [name for name in saved if name in names])]


def check_query(table: str, query: str) -> None:
    """Raise RejectError if `query` is too long, is not one SELECT, or is not deterministic."""
    if len(query) > TEXT_MAX:
        raise LimitError(f"characters of the query of {table}", len(query), TEXT_MAX, "make several tables of it")
    parse_query(table, query)
    for name in analyze_query(query).nondeterminism:
        if name in _REFUSED_IN_VIEWS:
            raise RejectError(f"{table}: {explain_nondeterminism(name)}")


def check_determinism(table: str, query: str) -> None:
    """Raise RejectError if `query` reads the clock, calls a volatile function or takes a sample."""
    parse_query(table, query)
    if names := analyze_query(query).nondeterminism:
        raise RejectError(explain_nondeterminism(names[0]))


@lru_cache(_CACHED_TREES_MAX)
def parse_query(table: str, query: str) -> Any:
    """Return DuckDB's syntax tree of `query`. Raise RejectError if it is not one SELECT."""
    tree = json.loads(parse_current_query(query))
    if tree["error"]:
        raise RejectError(f"{table}: {tree['error_message']}; a table is one SELECT")
    if len(tree["statements"]) != 1:
        raise RejectError(f"{table}: {len(tree['statements'])} statements; a table is one SELECT: {quote_value(query)}")
    return tree


def load_saved_queries(rows: pa.Table) -> dict[str, SavedQuery]:
    """Return the queries in the `rows` of `job_tables`, sorted by name."""
    queries = {}
    for row in rows.to_pylist():
        reads = tuple(filter(None, (row["reads"] or "").split(",")))
        queries[row["name"]] = SavedQuery(row["name"], row["query"], row["job"], reads)
    return dict(sorted(queries.items()))
