"""Find SQL that is valid, but whose result is probably not what its author means."""

from collections.abc import Mapping

from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.sql_parser import parse_sql
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree
from lake.snapshots.saved_queries import SavedQuery, find_required_queries, parse_query

_PICKING_FUNCTIONS = {"first", "last", "first_value", "last_value", "nth_value", "lag", "lead"}
_COLLECTING_FUNCTIONS = {"list", "array_agg", "string_agg"}


def lint_query(table: str, query: str) -> list[str]:
    """Return a warning, with a fix, for each construct in the query of a job that is probably a mistake."""
    warnings = []
    for node in walk_syntax_tree(parse_query(table, query)):
        name = node.get("function_name")
        if (name in _PICKING_FUNCTIONS or name in _COLLECTING_FUNCTIONS) and _lacks_order(node):
            warnings.append(_advise_order(node))
        elif node.get("class") == "WINDOW" and node["orders"] and not node["partitions"]:
            warnings.append(f"{name}() OVER (ORDER BY ...) mixes all devices; add PARTITION BY device, name")
        elif name == "approx_quantile":
            warnings.append("approx_quantile() depends on which row came first; write approx_percentile(value, 0.95)")
    return [*dict.fromkeys(warnings)]


def lint_row_order(sql: str, views: Mapping[str, SavedQuery]) -> list[str]:
    """Return a warning for each function that picks an arbitrary row, in `sql` and in the `views` that it reads.

    The other findings of `lint_query()` are normal in an ad hoc query, which may be about one device.
    """
    queries = {"": sql}
    for view in find_required_queries(analyze_query(sql).tables, views):
        queries[f"view {view.name} of job {view.job}: "] = view.query

    warnings = []
    for prefix, text in queries.items():
        tree = parse_sql(text)
        calls = [node for node in walk_syntax_tree(tree) if node.get("function_name") in _PICKING_FUNCTIONS]
        warnings += [prefix + _advise_order(call) for call in calls if _lacks_order(call)]
    return [*dict.fromkeys(warnings)]


def _lacks_order(call: Node) -> bool:
    if call["class"] == "WINDOW":
        return not call["orders"] and not call["arg_orders"]
    return not call["order_bys"]["orders"]


def _advise_order(call: Node) -> str:
    name = call["function_name"]
    fix = "OVER (... ORDER BY ts)" if call["class"] == "WINDOW" else f"{name}(... ORDER BY ts)"
    return f"{name}() depends on which row came first; write {fix}"
