"""Find out from its syntax tree whether a query can reach data only through the views that it is given.

Such a query needs no list of allowed files, so its DuckDB instance can serve the next snapshot too (see `engine.py`).

Guarantees: a kind of query or of FROM item that is not listed here fails the check.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache

from lake.query.relations import Relation, list_view_names
from lake.query.syntax.sql_parser import parse_sql
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree
from lake.query.views.saved_queries import list_table_names

__all__ = ["reads_only_views"]

_CACHED_QUERIES_MAX = 64
_CHARACTERS_MAX = 100_000
_QUERY_KINDS = {"SELECT_NODE", "SET_OPERATION_NODE", "RECURSIVE_CTE_NODE"}
_FROM_KINDS = {"BASE_TABLE", "EMPTY", "EXPRESSION_LIST", "JOIN", "PIVOT", "SUBQUERY"}
_BINDS_SQL = "json_serialize_plan"
"""The only scalar function that opens files: the plan of the SQL in its argument has their columns and bounds."""
_PLAIN_NAME = re.compile(r"[\w ]+", re.ASCII)
"""DuckDB takes an unknown table for a file only if its name has an extension."""


def reads_only_views(sql: str, relations: Sequence[Relation]) -> bool:
    """Return True if `sql`, and the SQL of the jobs' views among `relations`, read nothing but `relations`."""
    if any(relation.macros for relation in relations):
        return False  # The tree does not show what a macro reads.

    views = {name.lower() for relation in relations for name in list_view_names(relation)}
    job_selects = [relation.select or "" for relation in relations if relation.job]
    for text in [sql, *job_selects]:
        tables = _find_tables(text) if len(text) <= _CHARACTERS_MAX else None
        if tables is None or not tables <= views:
            return False
    return True


@lru_cache(_CACHED_QUERIES_MAX)
def _find_tables(sql: str) -> frozenset[str] | None:
    """Return the tables that a SELECT names, or None if it is invalid or may read anything else."""
    tree = parse_sql(sql)
    if tree["error"] or not all(map(_is_plain, walk_syntax_tree(tree))):
        return None
    try:
        return frozenset(list_table_names(tree))
    except RecursionError:
        return None


def _is_plain(node: Node) -> bool:
    if "cte_map" in node:
        return node["type"] in _QUERY_KINDS
    if node.get("type") == "BASE_TABLE":
        path = node["qualified_name"]["path"]
        return len(path) == 1 and _PLAIN_NAME.fullmatch(path[0]) is not None
    if "sample" in node:  # Besides queries, only the items of a FROM clause have this member.
        return node["type"] in _FROM_KINDS
    return bool(node.get("function_name", "").lower() != _BINDS_SQL)
