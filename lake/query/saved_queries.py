"""Tables that are queries: what `job.sql` keeps in the lake, for everybody who reads it.

Such a table has no rows of its own. Who reads it asks its query anew, over the same snapshot as all else, so it always
holds what the query gives for every row that has arrived: late ones, and those from before the job was there. The texts
are rows of the table `job_tables`; a query may read those that its job has written above it.

Beside DuckDB's own SQL they have `hop` and `session`, which add a column `window_start`:

    FROM hop(readings, every := INTERVAL '1 day', length := INTERVAL '7 days')     a row for each window that it is in
    FROM session(readings, gap := INTERVAL '5 min', key := device)                 runs without a longer gap

**Delivery**: a text is run behind the same guard as every other query. **Bounds**: TEXT_MAX characters a query.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import pyarrow as pa

from edgewater.errors import LimitError, RejectError, quoted
from lake.query.syntax_tree import nodes_of
from lake.tables.schema import JOB_TABLES

__all__ = [
    "JOB_TABLES",
    "SCHEMA",
    "TEXT_MAX",
    "SavedQuery",
    "check_query",
    "doubts_of",
    "missing_of",
    "read_by",
    "saved_in",
    "tree_of",
    "wanted_by",
]

TEXT_MAX = 100_000
_TREES_KEPT = 256
SCHEMA = pa.schema([(name, pa.string()) for name in ("name", "query", "job", "reads")])
"""Of `job_tables`; `reads` has names with commas between them."""

_EACH_TIME = {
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
_CLOCKS = {"current_timestamp", "current_date", "current_time", "localtime", "localtimestamp"}
"""Functions without brackets, where no column has the name."""


@dataclass(frozen=True, slots=True)
class SavedQuery:
    """A table that is `query`, which names the tables `reads`; `job` has it."""

    name: str
    query: str
    job: str
    reads: tuple[str, ...] = ()


def wanted_by(sql: str, saved: Mapping[str, SavedQuery]) -> list[SavedQuery]:
    """Those of `saved` that `sql` may read, each behind those that it reads itself."""
    found: list[SavedQuery] = []
    seen: set[str] = set()

    def want(name: str) -> None:
        if name in saved and name not in seen:
            seen.add(name)
            for each in saved[name].reads:
                want(each)
            found.append(saved[name])

    text = sql.lower()
    for name in saved:
        if name in text and re.search(rf"\b{re.escape(name)}\b", text):
            want(name)
    return found


def check_query(table: str, query: str) -> None:
    """RejectError: `query` is not one SELECT, or gives something else at each run, or reads files."""
    if len(query) > TEXT_MAX:
        raise LimitError(f"characters of the query of {table}", len(query), TEXT_MAX, "make several tables of it")
    for node in nodes_of(tree_of(table, query)):
        names = {node.get("function_name")}
        if node.get("type") == "COLUMN_REF":
            names |= _CLOCKS & {str(node["column_names"][-1]).lower()}
        if found := _EACH_TIME & names:
            name = found.pop()
            raise RejectError(
                f"{table}: {name}{'' if name in _CLOCKS else '()'} is another one at each run; use ts, or received_at "
                "for when the row came"
            )


def doubts_of(table: str, query: str) -> list[str]:
    """What in `query` is most likely not meant, each with what to write."""
    found = []
    for node in nodes_of(tree_of(table, query)):
        name = node.get("function_name")
        if node.get("class") == "WINDOW":
            if node["orders"] and not node["partitions"]:
                found.append(f"{name}() OVER (ORDER BY ...) mixes all devices; add PARTITION BY device, name")
        elif name in ("first", "last", "list", "string_agg") and not node["order_bys"]["orders"]:
            found.append(f"{name}() depends on which row came first; write {name}(... ORDER BY ts)")
        elif name == "approx_quantile":
            found.append("approx_quantile() depends on which row came first; write approx_percentile(value, 0.95)")
    return found


def read_by(table: str, query: str) -> list[str]:
    """The tables that `query` names, in the order in which it does. RejectError: it is not one SELECT."""
    tree = tree_of(table, query)
    own, found = set[str](), list[str]()
    for node in nodes_of(tree):
        own |= {str(entry["key"]).lower() for entry in (node.get("cte_map") or {}).get("map", [])}
        if node.get("type") == "BASE_TABLE":
            found.append(node["table_name"])
        elif node.get("type") == "TABLE_FUNCTION" and node["function"]["function_name"] in ("hop", "session"):
            first = node["function"]["arguments"][0]["expression"]
            found += first.get("column_names", [])[-1:]
    return [name for name in dict.fromkeys(map(str.lower, found)) if name not in own]


@lru_cache(_TREES_KEPT)
def tree_of(table: str, query: str) -> Any:
    """DuckDB's syntax tree of the query. RejectError: it is not one SELECT."""
    from lake.query.engine import syntax_tree

    found = json.loads(syntax_tree(query))
    if found["error"]:
        raise RejectError(f"{table}: {found['error_message']}; a table is one SELECT")
    if len(found["statements"]) != 1:
        raise RejectError(f"{table}: {len(found['statements'])} statements; a table is one SELECT: {quoted(query)}")
    return found


def saved_in(rows: pa.Table) -> dict[str, SavedQuery]:
    """The queries that `job_tables` has, by name."""
    found = {}
    for row in rows.to_pylist():
        reads = tuple(filter(None, (row["reads"] or "").split(",")))
        found[row["name"]] = SavedQuery(row["name"], row["query"], row["job"], reads)
    return dict(sorted(found.items()))


def missing_of(queries: Sequence[SavedQuery], known: Collection[str]) -> dict[str, list[str]]:
    """Name of a query -> tables that it reads and that are neither `known` nor a query above it that can be read."""
    there, found = {*known}, dict[str, list[str]]()
    for each in queries:
        absent = [name for name in read_by(each.name, each.query) if name not in there]
        if absent:
            found[each.name] = absent
        else:
            there.add(each.name)
    return found
