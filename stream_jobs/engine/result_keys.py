"""Compare the keys of two queries: the selected expressions by which they group their rows.

Spelling does not count: aliases, table names, subqueries, and columns that follow from other keys. Nor does the length
of a window, which `Plan.shape` covers.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from lake.derived.plan import Plan
from lake.derived.time_expressions import get_arguments, without_locations
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree
from lake.snapshots.saved_queries import parse_query
from stream_jobs.jobs.final_plans import list_aggregates

_BUCKET_FUNCTIONS = ("time_bucket", "date_trunc", "datetrunc")


def list_changed_keys(old: Plan, new: Plan) -> list[str]:
    """Return the names of the keys of either plan that do not follow from the keys of the other."""
    old_keys = _find_keys(old)
    new_keys = _find_keys(new)
    changed: set[str] = set()
    for keys, others in ((old_keys, new_keys), (new_keys, old_keys)):
        expressions = [expression for _, expression in others]
        changed.update(name for name, expression in keys if not _follows_from(expression, expressions))
    return sorted(changed)


def _find_keys(plan: Plan) -> list[tuple[str, Node]]:
    timed = {scan.source.input_name for scan in plan.scans if scan.reach is not None}
    return [*_list_keys(parse_query("query", plan.sql)["statements"][0]["node"], timed)]


def _list_keys(query: Node, timed: Collection[str]) -> Iterator[tuple[str, Node]]:
    """Yield the name and expression of each key of the outermost grouping of the `timed` sources."""
    if not any(node.get("table_name") in timed for node in walk_syntax_tree(query)):
        return
    if query.get("group_expressions") or query.get("aggregate_handling") == "FORCE_AGGREGATES":
        # An alias can stand for an aggregate of this SELECT. One of a subquery is an ordinary value here.
        own = _name_columns(query, {})
        items = [item for item in query["select_list"] if not _is_computed(own[_get_name(item)])]
    else:
        items = [item for modifier in query["modifiers"] for item in modifier.get("distinct_on_targets") or ()]

    columns = _resolve_columns(query)
    for item in items:
        name = _get_name(item)
        yield name or "an unnamed column", columns.get(name) or _normalize(item, columns)
    if not items:
        for subquery in _list_subqueries(query):
            yield from _list_keys(subquery, timed)


def _list_subqueries(node: Node) -> list[Node]:
    """Return the queries whose rows a query, or an item of its FROM clause, reads directly."""
    if node["type"] == "SELECT_NODE":
        return _list_subqueries(node["from_table"])
    if node["type"] == "JOIN":
        return _list_subqueries(node["left"]) + _list_subqueries(node["right"])
    if node["type"] == "SUBQUERY":
        return [node["subquery"]["node"]]
    return [*node.get("children", ())]


def _resolve_columns(query: Node) -> dict[str, Node]:
    """Return the expression behind each name in `query`, in terms of the columns of its sources."""
    inner: dict[str, Node] = {}
    for subquery in reversed(_list_subqueries(query)):
        inner |= _resolve_columns(subquery)
    return inner | _name_columns(query, inner)


def _name_columns(query: Node, inner: Mapping[str, Node]) -> dict[str, Node]:
    columns: dict[str, Node] = {}
    for item in query.get("select_list", ()):
        columns[_get_name(item)] = _normalize(item, {**columns, **inner})
    return columns


def _get_name(item: Node) -> str:
    return str(item["alias"] or item.get("column_names", [""])[-1]).lower()


def _normalize(expression: Node, columns: Mapping[str, Node]) -> Node:
    """Return a copy of an expression without its spelling, in which the names in `columns` are expanded."""

    def rewrite(node: Any) -> Any:
        if isinstance(node, list):
            return [rewrite(child) for child in node]
        if not isinstance(node, dict):
            return node
        if node.get("class") == "COLUMN_REF":
            return columns.get(_get_name(node), {"column": _get_name(node)})
        if node.get("function_name") in _BUCKET_FUNCTIONS:
            return {"bucket": rewrite(get_arguments(node)[1:])}
        if node.get("class") == "CAST":
            return {"cast": rewrite(node["child"]), "to": node["type_expr"].get("type_name", "").lower()}
        return {key: rewrite(value) for key, value in node.items()}

    normalized: Node = rewrite(without_locations(expression))
    return normalized


def _is_computed(expression: Node) -> bool:
    return any(
        node.get("class") in ("WINDOW", "SUBQUERY") or node.get("function_name") in list_aggregates()
        for node in walk_syntax_tree(expression)
    )


def _follows_from(node: object, keys: list[Node]) -> bool:
    """Return True if an expression uses columns only within `keys`, so that it is constant in each group."""
    if node in keys:
        return True
    if isinstance(node, dict):
        return "column" not in node and _follows_from([*node.values()], keys)
    if isinstance(node, list):
        return all(_follows_from(child, keys) for child in node)
    return True
