"""Find the tables, the functions and the uses of the clock in a query's syntax tree.

The tree does not always show what a query reads: `query_table('a' || 'b')` computes a name, and a file or a
listing of the catalog can stand for any table. The answer is then unknown, and each word may be a table or a function.

Guarantees: if the answer is known, no string, comment, alias, column or CTE passes for a table. A table function that
is not listed here makes the answer unknown.
"""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from functools import lru_cache

from lake.query.macros.definitions import WINDOW_MACROS
from lake.query.syntax.determinism import name_nondeterminism
from lake.query.syntax.sql_parser import parse_sql
from lake.query.syntax.syntax_tree import Node, find_argument
from lake.query.syntax.table_functions import BINDS_SQL, TABLELESS_FUNCTIONS

_CACHED_QUERIES_MAX = 256
_TABLE_PARAMETERS = {
    **dict.fromkeys(WINDOW_MACROS, ("rows", 0)),
    **dict.fromkeys(("histogram", "histogram_values", "query_table"), ("source", 0)),
    "mean_of": ("minutes", 3),
}
"""The name and position of the parameter by which a table function is given a table."""
_CATALOG_PREFIXES = ("duckdb_", "pg_", "pragma_", "sqlite_")
_PLAIN_QUERIES = {"SELECT_NODE", "SET_OPERATION_NODE", "RECURSIVE_CTE_NODE"}
_PLAIN_SOURCES = {"EMPTY", "EXPRESSION_LIST", "JOIN", "PIVOT", "SUBQUERY"}
_PLAIN_NAME = re.compile(r"[\w ]+", re.ASCII)
"""DuckDB takes an unknown table for a file only if its name has an extension."""


@dataclass(frozen=True, slots=True)
class QueryAnalysis:
    """What a query reads and calls itself, without its views. All names are in lower case.

    Attributes:
        tables: The tables and views that it certainly names, in order.
        possible_tables: The names of all that it may read.
        possible_functions: The names of all functions and macros that it may call.
        nondeterminism: Its uses of the clock, of volatile functions and of samples, except in the string of `query()`.
        is_known: Whether the tree shows all tables and functions. Otherwise all words count as possible ones.
        is_plain: Whether it has no table function and no name of a file, so that it reaches only `tables`.
    """

    tables: tuple[str, ...]
    possible_tables: frozenset[str]
    possible_functions: frozenset[str]
    nondeterminism: tuple[str, ...]
    is_known: bool
    is_plain: bool


@lru_cache(_CACHED_QUERIES_MAX)
def analyze_query(sql: str) -> QueryAnalysis:
    """Analyze any text. The answer is unknown for one that is not a valid SELECT."""
    tree = parse_sql(sql)
    is_known = is_plain = not tree["error"]
    tables: list[str] = []
    possible_tables: set[str] = set()
    functions: set[str] = set()
    nondeterminism: list[str] = []

    for node, ctes in walk_with_ctes(tree):
        is_plain = is_plain and _is_plain(node)
        if "function_name" in node:
            functions.add(node["function_name"].lower())
        if name := name_nondeterminism(node):
            nondeterminism.append(name)

        if inner_sql := _find_inner_sql(node):
            inner = analyze_query(inner_sql)
            tables += [table for table in inner.tables if table not in ctes]
            possible_tables |= inner.possible_tables
            functions |= inner.possible_functions
            is_known = is_known and inner.is_known
        elif (path := find_table_path(node, ctes)) is None:
            is_known = False
        elif path:
            tables.append(path[-1])
            is_known = is_known and _is_lake_table(path)

    is_known = is_known and BINDS_SQL not in functions
    words = frozenset(() if is_known else re.findall(r"\w+", sql.lower()))
    return QueryAnalysis(
        tables=tuple(dict.fromkeys(tables)),
        possible_tables=words.union(tables, possible_tables),
        possible_functions=words.union(functions),
        nondeterminism=tuple(dict.fromkeys(nondeterminism)),
        is_known=is_known,
        is_plain=is_plain and BINDS_SQL not in functions,
    )


def may_call(sql: str, functions: Collection[str]) -> bool:
    """Return True if `sql` may call one of `functions`. Most generated SQL has none of them, and is not parsed."""
    text = sql.lower()
    return any(name in text and name in analyze_query(sql).possible_functions for name in functions)


def find_table_path(node: Node, ctes: Collection[str] = ()) -> list[str] | None:
    """Return the lower-case parts of the name of the table that a node reads, or None if that is unknown.

    The list is empty if the node names no table, or one of `ctes`. A subquery has nodes of its own.
    """
    path: list[str] | None = []
    if node.get("type") == "BASE_TABLE":
        path = [part.lower() for part in node["qualified_name"]["path"]]
    elif node.get("type") == "TABLE_FUNCTION":
        path = _find_input_path(node["function"])
    elif node.get("type") == "SHOW_REF" and not node["query"]:
        path = None
    return [] if path and len(path) == 1 and path[0] in ctes else path


def _find_input_path(call: Node) -> list[str] | None:
    name = call.get("function_name", "").lower()
    if name not in _TABLE_PARAMETERS:
        return [] if name in TABLELESS_FUNCTIONS else None

    match find_argument(call, *_TABLE_PARAMETERS[name]):
        case None | {"expression": {"class": "SUBQUERY"}}:
            return []
        case {"expression": {"column_names": path}}:
            text = ".".join(path)
        case {"expression": {"literal": {"kind": "STRING", "text": literal}}}:
            text = literal
        case _:
            return None
    return text.lower().split(".") if re.fullmatch(r"\w+(\.\w+)*", text) else None


def _find_inner_sql(node: Node) -> str:
    """Return the SQL that a node runs by `query()`, or an empty string."""
    match node.get("function"):
        case {"function_name": "query", "arguments": [{"expression": {"literal": {"text": str(sql)}}}]}:
            return sql
    return ""


def _is_lake_table(path: list[str]) -> bool:
    """Return False for a file and for a view of DuckDB's catalog. Either can stand for any of the lake's tables."""
    *schemas, name = path
    is_in_catalog = name.startswith(_CATALOG_PREFIXES) or not {*schemas} <= {"memory", "main"}
    return not is_in_catalog and _PLAIN_NAME.fullmatch(name) is not None


def _is_plain(node: Node) -> bool:
    if "cte_map" in node:
        return node["type"] in _PLAIN_QUERIES
    if node.get("type") == "BASE_TABLE":
        path = node["qualified_name"]["path"]
        return len(path) == 1 and _PLAIN_NAME.fullmatch(path[0]) is not None
    # Besides queries, only the items of a FROM clause have the member `sample`.
    return "sample" not in node or node["type"] in _PLAIN_SOURCES


def walk_with_ctes(tree: Node) -> Iterator[tuple[Node, frozenset[str]]]:
    """Yield each node with the CTEs in its scope, which begins after a CTE's definition. Definitions come first."""
    pending: list[tuple[object, frozenset[str]]] = [(tree, frozenset())]
    while pending:
        item, ctes = pending.pop()
        children: list[tuple[object, frozenset[str]]] = []
        if isinstance(item, list):
            children = [(element, ctes) for element in item]
        elif isinstance(item, dict):
            yield item, ctes
            for entry in (item.get("cte_map") or {}).get("map", ()):
                children.append((entry["value"], ctes))
                ctes |= {entry["key"].lower()}
            for key, value in item.items():
                if key == "right" and item["type"] == "RECURSIVE_CTE_NODE":  # Only this part reads the CTE itself.
                    children.append((value, ctes | {item["cte_name"].lower()}))
                elif value and key != "cte_map" and isinstance(value, dict | list):
                    children.append((value, ctes))
        pending += reversed(children)
