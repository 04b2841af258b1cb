"""Expand the views and CTEs of a query, so that its syntax tree reads only sources.

Every source is renamed to its `input_name`, under which `slicing.py` supplies a part of its rows. So no spelling of a
table's name, such as `main.readings`, can reach the other rows.

Limits: the expanded query has at most `TABLES_MAX` references to tables, views and CTEs.
"""

import json
from collections.abc import Mapping
from typing import Any, NamedTuple

from edgewater.errors import LimitError, RejectError
from lake.derived.sources import get_input_name
from lake.query.macros.definitions import WINDOW_MACROS
from lake.query.syntax.syntax_tree import Node, find_macro_argument, parse_template, walk_syntax_tree
from lake.query.syntax.table_functions import TABLELESS_FUNCTIONS
from lake.snapshots.saved_queries import parse_query

TABLES_MAX = 200


class _ExpandedCte(NamedTuple):
    query: Node
    column_names: list[str]


_Scope = Mapping[str, _ExpandedCte | None]
"""The visible CTEs by name. A recursive one is None, because it is not expanded."""


def inline_query(table: str, query: str, views: Mapping[str, str]) -> Node:
    """Return the query node of `query`, with `views` and its CTEs expanded.

    Raise RejectError if it is not one SELECT, if the views form a cycle, or if its tables cannot be determined.
    """
    return _Inliner(views).expand_text(table, query, ())


def list_scans(node: Node) -> list[Node]:
    """Return the references to sources in an expanded query. Their member `source` is the source's name."""
    return [item for item in walk_syntax_tree(node) if item.get("type") == "BASE_TABLE" and "source" in item]


def _copy(node: Node) -> Node:
    copied: Node = json.loads(json.dumps(node))
    return copied


def _make_table(name: str) -> Node:
    table: Node = parse_template("FROM t")["from_table"]
    return table | {"table_name": name, "qualified_name": {"path": [name]}}


class _Inliner:
    def __init__(self, views: Mapping[str, str]) -> None:
        self._views = views
        self._references = 0

    def expand_text(self, name: str, query: str, parents: tuple[str, ...]) -> Node:
        if name in parents:
            raise RejectError(f"{' reads '.join((*parents[parents.index(name) :], name))}; break this cycle")
        node: Node = self._expand(parse_query(name, query)["statements"][0]["node"], {}, (*parents, name))
        return node

    def _expand(self, item: Any, scope: _Scope, parents: tuple[str, ...]) -> Any:
        """Return an expanded copy of a part of a tree."""
        if isinstance(item, list):
            return [self._expand(element, scope, parents) for element in item]
        if not isinstance(item, dict):
            return item
        if item.get("type") == "BASE_TABLE":
            return self._expand_table(item, scope, parents)
        if item.get("type") == "TABLE_FUNCTION":
            item = _with_subquery_input(item)

        # Each CTE can read those before it, so the scope grows as they are expanded.
        recursive_ctes = []
        for entry in (item.get("cte_map") or {}).get("map", ()):
            name = entry["key"].lower()
            definition = entry["value"]
            if definition["query_node"]["type"] == "RECURSIVE_CTE_NODE":
                scope = {**scope, name: None}
                recursive_ctes.append(self._expand(entry, scope, parents))
            else:
                query = self._expand(definition["query_node"], scope, parents)
                scope = {**scope, name: _ExpandedCte(query, definition["aliases"])}

        return {
            key: {"map": recursive_ctes} if key == "cte_map" else self._expand(value, scope, parents)
            for key, value in item.items()
        }

    def _expand_table(self, table: Node, scope: _Scope, parents: tuple[str, ...]) -> Node:
        name = table["table_name"].lower()
        alias = table["alias"] or table["table_name"]
        names: list[str] = []
        if name in scope and len(table["qualified_name"]["path"]) == 1:
            definition = scope[name]
            if definition is None:
                return dict(table)
            node = _copy(definition.query)
            names = definition.column_names
            self._count(len(list_scans(node)))
        elif name in self._views:
            node = self.expand_text(name, self._views[name], parents)
        else:
            self._count(1)
            given = {"alias": alias, "column_name_alias": table["column_name_alias"], "source": name}
            return _make_table(get_input_name(name)) | given | {"sample": table["sample"]}

        subquery: Node = parse_template("FROM (SELECT 1)")["from_table"]
        subquery["subquery"]["node"] = node
        subquery["sample"] = table["sample"]
        given_names = table["column_name_alias"]
        return subquery | {"alias": alias, "column_name_alias": [*given_names, *names[len(given_names) :]]}

    def _count(self, references: int) -> None:
        self._references += references
        if self._references > TABLES_MAX:
            raise LimitError(
                "tables that a query reads, with its views expanded,",
                self._references,
                TABLES_MAX,
                "store a part of it as a table of its own",
            )


def _with_subquery_input(call: Node) -> Node:
    """Return a call of a table function in which the input of a window macro is a subquery instead of a name."""
    name = call["function"]["function_name"]
    if name in TABLELESS_FUNCTIONS:
        return call
    if name not in WINDOW_MACROS:
        raise RejectError(f"changes to what {name}() reads cannot be tracked; name the tables after FROM")

    call = _copy(call)
    argument = find_macro_argument(call, "rows")
    if argument is None or argument["expression"]["class"] == "SUBQUERY":
        return call
    expression = argument["expression"]
    path = expression.get("column_names") or expression.get("literal", {}).get("text", "").split(".")
    if not path[-1]:
        raise RejectError(f"the first argument of {name}() must be a table or a subquery")

    subquery = parse_template("SELECT (FROM t)")["select_list"][0]
    subquery["subquery"]["node"]["from_table"] = _make_table(path[-1]) | {"qualified_name": {"path": path}}
    argument["expression"] = subquery | {"alias": expression["alias"]}
    return call
