"""Let the macros of values that hold read their input twice, where both reads give the same rows.

Of the month before `since`, such a macro needs only each series' last time. It finds that in its argument `rows_again`
and skips the earlier rows, which it would otherwise sort (see `macros/series_spans.py`).

Guarantees: no result changes. An input is read twice only if it filters, projects, joins or unites tables, without a
sample or a volatile function. Anything else, such as a LIMIT or `any_value()`, could choose other rows the second time.
"""

import copy
from collections.abc import Mapping, Sequence
from dataclasses import replace

from lake.query.relations import Relation
from lake.query.syntax.analysis import may_call
from lake.query.syntax.determinism import VOLATILE_FUNCTIONS
from lake.query.syntax.syntax_tree import (
    Node,
    find_macro_argument,
    format_query,
    parse_select,
    parse_template,
    walk_syntax_tree,
)

_HOLDING_MACROS = ("resample", "time_weighted_avg", "time_in_state")
_SECOND_INPUT = "rows_again"
_COPY_SUFFIX = "_edgewater_again"
_PLAIN_SOURCES = ("SUBQUERY", "EXPRESSION_LIST", "EMPTY")
_PLAIN_JOINS = ("REGULAR", "NATURAL", "CROSS")


def allow_second_reads(relations: Sequence[Relation], sql: str) -> tuple[list[Relation], str]:
    """Return the relations and the query, with `rows_again` in each call that has `since` and a repeatable input.

    The inputs must have names already (see `name_macro_inputs()`).
    """
    by_name = {relation.name.lower(): relation for relation in relations}
    rewritten = []
    for relation in relations:
        if relation.job and relation.select:
            rewritten.append(replace(relation, select=_rewrite_calls(relation.select, by_name)))
        else:
            rewritten.append(relation)
    return rewritten, _rewrite_calls(sql, by_name)


def _rewrite_calls(sql: str, relations: Mapping[str, Relation]) -> str:
    root = parse_select(sql) if may_call(sql, _HOLDING_MACROS) else None
    if root is None:
        return sql

    ctes = _list_ctes(root)
    copied_names: set[str] = set()
    has_changed = False
    for call in [node for node in walk_syntax_tree(root) if _needs_second_input(node)]:
        rows = find_macro_argument(call, "rows")
        name = _get_table_name(rows["expression"]) if rows else None
        check = _RepeatabilityCheck(ctes, relations)
        if name is not None and check.accepts_table(name):
            copied_names |= check.visited_ctes
            call["function"]["arguments"].append(_build_second_input(name + _COPY_SUFFIX if name in ctes else name))
            has_changed = True

    _copy_ctes(root, copied_names)
    return format_query(root) if has_changed else sql


def _list_ctes(root: Node) -> dict[str, list[Node]]:
    """Return the queries of all CTEs by name. A name can occur in several scopes."""
    ctes: dict[str, list[Node]] = {}
    for node in walk_syntax_tree(root):
        for entry in node.get("cte_map", {}).get("map", ()):
            ctes.setdefault(entry["key"].lower(), []).append(entry["value"]["query_node"])
    return ctes


def _copy_ctes(root: Node, names: set[str]) -> None:
    """Put a copy beside each CTE with one of the `names`, which reads the copies of the others.

    DuckDB stores a CTE that is read twice, despite NOT MATERIALIZED, if it has rows in memory or in an object store.
    """
    inner_first = [node for node in walk_syntax_tree(root) if "cte_map" in node][::-1]
    for query in inner_first:
        entries = []
        for entry in query["cte_map"]["map"]:
            if entry["key"].lower() in names:
                entries.append(_copy_cte(entry, names))
            entries.append(entry)
        query["cte_map"]["map"] = entries


def _copy_cte(entry: Node, names: set[str]) -> Node:
    definition = copy.deepcopy(entry["value"]) | {"materialized": "CTE_MATERIALIZE_NEVER"}
    for node in walk_syntax_tree(definition):
        if node.get("type") == "BASE_TABLE" and node["table_name"].lower() in names:
            name = node["table_name"] + _COPY_SUFFIX
            node.update(table_name=name, qualified_name={"path": [name]}, alias=node["alias"] or node["table_name"])
    return {"key": entry["key"] + _COPY_SUFFIX, "value": definition}


def _needs_second_input(node: Node) -> bool:
    if node.get("type") != "TABLE_FUNCTION" or node["function"].get("function_name") not in _HOLDING_MACROS:
        return False
    names = [(argument.get("name") or "").lower() for argument in node["function"]["arguments"]]
    return _SECOND_INPUT not in names and find_macro_argument(node, "since") is not None


def _get_table_name(expression: Node) -> str | None:
    """Return the name in a macro's argument if it is a plain one, which means the same wherever it is parsed."""
    path = expression.get("column_names", ())
    if expression["class"] == "COLUMN_REF" and len(path) == 1 and path[0].isidentifier():
        return str(path[0]).lower()
    return None


def _build_second_input(name: str) -> Node:
    call = parse_template(f"FROM resample({_SECOND_INPUT} := name)")["from_table"]["function"]
    argument: Node = call["arguments"][0]
    argument["expression"]["column_names"] = [name]
    return argument


class _RepeatabilityCheck:
    """Decides whether a table that a statement with `ctes` names has the same rows each time that it is read."""

    def __init__(self, ctes: Mapping[str, list[Node]], relations: Mapping[str, Relation]) -> None:
        self.visited_ctes: set[str] = set()
        self._ctes = ctes
        self._relations = relations

    def accepts_table(self, name: str) -> bool:
        """Check all CTEs with this name, and refuse one that hides a table, so that scopes do not matter."""
        if name in self.visited_ctes:
            return True
        if name in self._ctes:
            self.visited_ctes.add(name)
            return name not in self._relations and all(map(self.accepts_query, self._ctes[name]))

        relation = self._relations.get(name)
        if relation is None:
            return False
        if relation.select is None or relation.is_materialized:
            return True
        view = parse_select(relation.select)
        others = {other: item for other, item in self._relations.items() if other != name}
        return view is not None and _RepeatabilityCheck(_list_ctes(view), others).accepts_query(view)

    def accepts_query(self, query: Node) -> bool:
        return all(map(self._accepts_node, walk_syntax_tree(query)))

    def _accepts_node(self, node: Node) -> bool:
        if node.get("sample"):
            return False
        if "cte_map" in node:
            return _is_plain_query(node)
        if "sample" in node:  # Besides queries, only the items of a FROM clause have this member.
            return self._accepts_source(node)
        return node.get("class") != "WINDOW" and node.get("function_name", "").lower() not in VOLATILE_FUNCTIONS

    def _accepts_source(self, source: Node) -> bool:
        if source["type"] == "BASE_TABLE":
            return self.accepts_table(source["table_name"].lower())
        if source["type"] == "JOIN":
            return source["ref_type"] in _PLAIN_JOINS
        return source["type"] in _PLAIN_SOURCES


def _is_plain_query(query: Node) -> bool:
    """Return True for a UNION or another set operation, and for a SELECT that neither aggregates nor limits."""
    if query["modifiers"]:
        return False
    if query["type"] != "SELECT_NODE":
        return bool(query["type"] == "SET_OPERATION_NODE")

    is_grouped = query["group_expressions"] or query["aggregate_handling"] != "STANDARD_HANDLING"
    # Without GROUP BY, a bare column cannot stand beside an aggregate.
    has_bare_column = any(item["class"] in ("STAR", "COLUMN_REF") for item in query["select_list"])
    return not is_grouped and (has_bare_column or query["from_table"]["type"] == "EMPTY")
