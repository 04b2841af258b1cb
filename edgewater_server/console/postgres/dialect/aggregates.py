"""Rules for aggregates that DuckDB lacks for intervals, or that differ for constant values and NULL."""

from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import (
    build,
    get_arguments,
    get_function_name,
    make_call,
    make_string,
    replace_node,
)
from lake.query.syntax.syntax_tree import Node

from .context import Context
from .numbers import NUMBER_RULES

_INTERVAL_PARTS = {
    "months": "year(x) * 12 + month(x)",
    "days": "day(x)",
    "microseconds": "hour(x) * 3600000000 + minute(x) * 60000000 + microsecond(x)",
}
_INTERVAL_SUM = "to_months(months::INTEGER) + to_days(days::INTEGER) + to_microseconds(microseconds::BIGINT)"


def _call_on_same_rows(aggregate: Node, name: str, *arguments: Node) -> Node:
    """Return another aggregate with the filter and the window of `aggregate`."""
    call = make_call(name, *arguments)
    return aggregate | {key: call[key] for key in ("function_name", "qualified_name", "arguments")}


def _rewrite_sum_or_mean(node: Node, context: Context) -> Node | None:
    """The months, days and microseconds of intervals are added separately, because their lengths vary."""
    name = get_function_name(node)
    arguments = get_arguments(node)
    if [context.find_type(argument) for argument in arguments] != ["INTERVAL"]:
        return NUMBER_RULES[name](node, context)
    if node["distinct"]:
        raise PostgresError("0A000", f"{name}(DISTINCT) does not support intervals; use SELECT DISTINCT in a subquery")

    sums = {}
    for part, template in _INTERVAL_PARTS.items():
        sums[part] = _call_on_same_rows(node, "sum", build(template, x=arguments[0]))
    total = build(_INTERVAL_SUM, **sums)
    if name == "sum":
        return total
    return build("total / CAST(n AS DOUBLE)", total=total, n=_call_on_same_rows(node, "count", *arguments))


def _rewrite_regression(node: Node, _: Context) -> Node:
    """If a variable is constant, the result is NULL in PostgreSQL and NaN in DuckDB."""
    spreads = {name: _call_on_same_rows(node, name, *get_arguments(node)) for name in ("regr_sxx", "regr_syy")}
    condition = "regr_sxx <> 0 AND regr_syy <> 0" if get_function_name(node) == "corr" else "regr_sxx <> 0"
    return build(f"CASE WHEN {condition} THEN x END", x=dict(node), **spreads)


def _rewrite_string_agg(node: Node, context: Context) -> None:
    for separator in get_arguments(node)[1:]:
        if context.is_null(separator):
            replace_node(separator, make_string(""))


AGGREGATE_RULES = {
    **dict.fromkeys(("sum", "avg"), _rewrite_sum_or_mean),
    **dict.fromkeys(("corr", "regr_slope"), _rewrite_regression),
    "string_agg": _rewrite_string_agg,
}
