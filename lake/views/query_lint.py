"""Find SQL that is valid, but whose result is probably not what its author means."""

from collections.abc import Callable, Mapping

from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.sql_parser import parse_sql
from lake.query.syntax.syntax_tree import (
    Node,
    format_expression,
    format_query,
    parse_select,
    parse_template,
    walk_syntax_tree,
)
from lake.snapshots.saved_queries import SavedQuery, find_required_queries, parse_query

_PICKING_FUNCTIONS = {"first", "last", "first_value", "last_value", "nth_value", "lag", "lead"}
_COLLECTING_FUNCTIONS = {"list", "array_agg", "string_agg"}
_UNIX_TIME_FUNCTIONS = {
    "epoch_ms": " / 1e3",
    "make_timestamp_ms": " / 1e3",
    "make_timestamp": " / 1e6",
    "make_timestamp_ns": " / 1e9",
}
"""The functions that turn one number into a time without a zone, and how that number becomes seconds."""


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


def lint_unix_times(sql: str, timezone: str, is_valid: Callable[[str], bool]) -> list[str]:
    """Return a warning for each function that turns a Unix time into a time that `timezone` would take for local.

    `is_valid` says whether a query binds, which is the only way to tell `epoch_ms(number)` from `epoch_ms(time)`.
    """
    if timezone == "UTC" or not any(name in sql.lower() for name in _UNIX_TIME_FUNCTIONS):
        return []

    warnings: dict[str, str] = {}
    for call in _list_calls_without_zone(parse_sql(sql)):
        name = call["function_name"].lower()
        if name not in warnings and (name != "epoch_ms" or _has_number_argument(sql, call, is_valid)):
            warnings[name] = (
                f"{name}(number) gives UTC's time without a zone, which this query takes for a time in {timezone}; "
                f"write to_timestamp(number{_UNIX_TIME_FUNCTIONS[name]})"
            )
    return [*warnings.values()]


def _list_calls_without_zone(tree: object) -> list[Node]:
    """Return the calls of `_UNIX_TIME_FUNCTIONS` with one argument that are not followed by AT TIME ZONE 'UTC'."""
    calls = []
    declared_utc = []
    for node in walk_syntax_tree(tree):
        if node.get("class") != "FUNCTION":
            continue
        name = node["function_name"].lower()
        arguments = [argument["expression"] for argument in node["arguments"]]
        if name == "timezone" and len(arguments) == 2 and _is_utc(arguments[0]):
            declared_utc += [id(inner) for inner in walk_syntax_tree(arguments[1])]
        elif name in _UNIX_TIME_FUNCTIONS and len(arguments) == 1 and id(node) not in declared_utc:
            calls.append(node)
    return calls


def _is_utc(zone: Node) -> bool:
    return str((zone.get("literal") or {}).get("text")).upper() in ("UTC", "ETC/UTC", "GMT")


def _has_number_argument(sql: str, call: Node, is_valid: Callable[[str], bool]) -> bool:
    """Return True if the query still binds with `x | 0` for the argument `x` of `call`. A time does not allow that."""
    if (query := parse_select(sql)) is None:
        return False

    # An expression must stay equal to its copy in GROUP BY.
    original = format_expression(call)
    for node in [*walk_syntax_tree(query)]:
        if node.get("function_name") == call["function_name"] and format_expression(node) == original:
            (argument,) = node["arguments"]
            probe = parse_template("SELECT x | 0")["select_list"][0]
            probe["arguments"][0]["expression"] = argument["expression"]
            argument["expression"] = probe
    return is_valid(format_query(query))


def _lacks_order(call: Node) -> bool:
    if call["class"] == "WINDOW":
        return not call["orders"] and not call["arg_orders"]
    return not call["order_bys"]["orders"]


def _advise_order(call: Node) -> str:
    name = call["function_name"]
    fix = "OVER (... ORDER BY ts)" if call["class"] == "WINDOW" else f"{name}(... ORDER BY ts)"
    return f"{name}() depends on which row came first; write {fix}"
