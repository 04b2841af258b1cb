"""SQL views that `job.sql()` saves in the lake for all readers.

A saved query has no rows of its own. It is evaluated on every read, on the same snapshot as the other tables. So it
covers every row that has arrived, including late rows and rows older than the job. The SQL is stored in the table
`job_tables`. A query may read the views that its job defines before it.

Besides DuckDB's SQL, queries can use the macros in `lake/query/macros/`.

Guarantees: a saved query runs under the same restrictions as every other query.

Limits: a query has at most `TEXT_MAX` characters.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import pyarrow as pa

from edgewater.errors import LimitError, RejectError, quote_value
from lake.query.macros.definitions import WINDOW_MACROS
from lake.query.syntax.syntax_tree import find_macro_argument, walk_syntax_tree
from lake.tables.schema import JOB_TABLES

__all__ = [
    "HASH_ADVICE",
    "JOB_TABLES",
    "SCHEMA",
    "TEXT_MAX",
    "SavedQuery",
    "check_query",
    "find_referenced_tables",
    "find_required_queries",
    "list_table_names",
    "load_saved_queries",
    "parse_query",
]

TEXT_MAX = 100_000
HASH_ADVICE = (
    "compute the value from the row, for example with hash(device, ts) >> 1 for an id, or hash(device, ts) / 2 ** 64 "
    "for a number from 0 to 1"
)
_CACHED_TREES_MAX = 256
SCHEMA = pa.schema([(name, pa.string()) for name in ("name", "query", "job", "reads")])
"""The schema of `job_tables`. `reads` is a comma-separated list of table names."""

_NONDETERMINISTIC_FUNCTIONS = {
    "now",
    "random",
    "uuid",
    "gen_random_uuid",
    "uuidv4",
    "uuidv7",
    "today",
    "current_timestamp",
    "current_date",
    "current_time",
    "localtime",
    "localtimestamp",
    "get_current_timestamp",
    "get_current_time",
    "transaction_timestamp",
    "mean_of",
    "setseed",
    "nextval",
    "currval",
}
_CLOCK_KEYWORDS = {"current_timestamp", "current_date", "current_time", "localtime", "localtimestamp"}
"""Functions that are called without parentheses, unless a column has the same name."""


@dataclass(frozen=True, slots=True)
class SavedQuery:
    """A view that `job` defines by `query`, which reads the tables in `reads`."""

    name: str
    query: str
    job: str
    reads: tuple[str, ...] = ()


def find_required_queries(sql: str, saved: Mapping[str, SavedQuery]) -> list[SavedQuery]:
    """Return the saved queries that `sql` may read, each after its own dependencies."""
    required: list[SavedQuery] = []
    seen: set[str] = set()

    def require(name: str) -> None:
        if name in saved and name not in seen:
            seen.add(name)
            for dependency in saved[name].reads:
                require(dependency)
            required.append(saved[name])

    text = sql.lower()
    for name in saved:
        if name in text and re.search(rf"\b{re.escape(name)}\b", text):
            require(name)
    return required


def check_query(table: str, query: str) -> None:
    """Raise RejectError if `query` is too long, is not one SELECT, or is not deterministic."""
    if len(query) > TEXT_MAX:
        raise LimitError(f"characters of the query of {table}", len(query), TEXT_MAX, "make several tables of it")
    for node in walk_syntax_tree(parse_query(table, query)):
        names = {node.get("function_name")}
        if node.get("type") == "COLUMN_REF":
            names |= _CLOCK_KEYWORDS & {str(node["column_names"][-1]).lower()}
        if nondeterministic := _NONDETERMINISTIC_FUNCTIONS & names:
            name = nondeterministic.pop()
            call = name if name in _CLOCK_KEYWORDS else f"{name}()"
            is_random = "random" in name or "uuid" in name
            advice = HASH_ADVICE if is_random else "use ts, or received_at for when the row came"
            raise RejectError(f"{table}: {call} is not deterministic; {advice}")


def find_referenced_tables(table: str, query: str) -> list[str]:
    """Return the tables that `query` names, in order. Raise RejectError if it is not one SELECT."""
    return [*dict.fromkeys(list_table_names(parse_query(table, query)))]


def list_table_names(item: Any, ctes: frozenset[str] = frozenset()) -> Iterator[str]:
    """Yield the table names in a part of a tree. A CTE hides only an unqualified name after its definition."""
    if isinstance(item, list):
        for element in item:
            yield from list_table_names(element, ctes)
    if not isinstance(item, dict):
        return
    for entry in (item.get("cte_map") or {}).get("map", ()):
        name = entry["key"].lower()
        definition = entry["value"]
        is_recursive = definition["query_node"]["type"] == "RECURSIVE_CTE_NODE"
        yield from list_table_names(definition, ctes | {name} if is_recursive else ctes)
        ctes |= {name}
    path = []
    if item.get("type") == "BASE_TABLE":
        path = item["qualified_name"]["path"]
    elif item.get("type") == "TABLE_FUNCTION" and item["function"]["function_name"] in WINDOW_MACROS:
        path = (find_macro_argument(item, "rows") or {}).get("expression", {}).get("column_names", [])
    if len(path) > 1 or (path and path[0].lower() not in ctes):
        yield path[-1].lower()
    yield from list_table_names([value for key, value in item.items() if key != "cte_map"], ctes)


@lru_cache(_CACHED_TREES_MAX)
def parse_query(table: str, query: str) -> Any:
    """Return DuckDB's syntax tree of `query`. Raise RejectError if it is not one SELECT."""
    from lake.query.syntax.sql_parser import parse_sql_to_json

    tree = json.loads(parse_sql_to_json(query))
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
