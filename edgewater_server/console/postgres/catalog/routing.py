"""Decide from a query's syntax tree whether it asks about the catalog or about the lake's data.

Only names in the tree count, so a string, a comment or a column such as `pg_x` never changes where a query goes.
"""

import re

from edgewater_server.console.postgres.nodes import parse_select
from lake.query.syntax.analysis import find_table_path, walk_with_ctes
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree

from .functions import OBJECT_TYPES, SERVER_FUNCTIONS, USER_KEYWORDS
from .tables import VIEWS

_SCHEMAS = ("pg_catalog", "information_schema")
_MAY_BE_CATALOG_QUERY = re.compile(
    "|".join(["pg_", "information_schema", *SERVER_FUNCTIONS, *USER_KEYWORDS, *OBJECT_TYPES]), re.IGNORECASE
)


def is_catalog_query(sql: str) -> bool:
    """Return True for a SELECT that reads a table of the catalog, or reads no table and asks about the server."""
    try:
        query = parse_select(sql) if _MAY_BE_CATALOG_QUERY.search(sql) else None
    except RecursionError:
        return False
    if query is None:
        return False
    if tables := find_tables(query):
        return any(map(find_catalog_name, tables))
    return any(_asks_about_server(node, sql) for node in walk_syntax_tree(query))


def find_tables(query: Node) -> list[Node]:
    """Return the references to tables, without those to the query's own CTEs."""
    nodes = walk_with_ctes(query)
    return [node for node, ctes in nodes if node.get("type") == "BASE_TABLE" and find_table_path(node, ctes)]


def find_catalog_name(table: Node) -> str | None:
    """Return the name that a referenced table has in the catalog database, or None if it belongs to the lake."""
    schema = table["schema_name"].lower()
    name = table["table_name"].lower()
    if schema == "information_schema":
        return f"{schema}.{name}"
    return name if schema == "pg_catalog" or (not schema and name in VIEWS) else None


def is_user_keyword(node: Node, sql: str) -> bool:
    """Return True for `current_user` and its synonyms, which the tree does not tell from columns."""
    names = node["column_names"] if node.get("class") == "COLUMN_REF" else []
    return len(names) == 1 and names[0].lower() in USER_KEYWORDS and f'"{names[0]}"' not in sql


def _asks_about_server(node: Node, sql: str) -> bool:
    if node.get("class") == "FUNCTION":
        return node["schema"].lower() in _SCHEMAS or node["function_name"].lower() in SERVER_FUNCTIONS
    if node.get("class") == "TYPE":
        return "pg_catalog" in node["qualified_name"]["path"] or node["type_name"].lower() in OBJECT_TYPES
    return is_user_keyword(node, sql)
