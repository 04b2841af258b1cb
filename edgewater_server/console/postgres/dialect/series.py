"""Rules for `generate_series`, which in DuckDB returns a list outside FROM, and always BIGINT for integers."""

from edgewater_server.console.postgres.nodes import build, get_arguments, get_function_name, replace_node
from lake.query.syntax.syntax_tree import Node, parse_template

from .context import UNKNOWN, Context
from .time_functions import cast_date


def rewrite_series(node: Node, context: Context) -> None:
    """Give a series of dates the session's zone, and make a step of 0 an error."""
    arguments = get_arguments(node)
    if len(arguments) != 3:
        return
    start, stop, step = arguments
    if "TIMESTAMP" not in (context.find_type(start), context.find_type(stop)):
        cast_date(start, context)
        cast_date(stop, context)
    if context.find_type(step) == UNKNOWN and context.find_type(start).startswith(("TIMESTAMP", "DATE")):
        replace_node(step, build("CAST(x AS INTERVAL)", x=dict(step)))
    checked = "CASE WHEN x = x - x THEN error('step size cannot equal zero') ELSE x END"
    replace_node(step, build(checked, x=dict(step)))


def unnest_series(node: Node, context: Context) -> Node:
    """Return the expression that gives a row for each value of a series in a SELECT list."""
    return build("CAST(unnest(x) AS INTEGER)" if _is_integer_series(node, context) else "unnest(x)", x=dict(node))


def narrow_series_table(table: Node, context: Context) -> None:
    """Make a table function's column an INTEGER if it is a series of them. That decides how its sum is divided."""
    if not _is_integer_series(table["function"], context):
        return
    subquery = parse_template("FROM (SELECT CAST(n AS INTEGER), * EXCLUDE (n) FROM t)")["from_table"]
    subquery["subquery"]["node"]["from_table"] = table | {"alias": "series", "column_name_alias": ["n"]}
    table["alias"] = table["alias"] or "generate_series"
    replace_node(table, subquery | {"column_name_alias": table["column_name_alias"] or [table["alias"]]})


def _is_integer_series(node: Node, context: Context) -> bool:
    if get_function_name(node) != "generate_series":
        return False
    return all(context.find_type(argument) in ("SMALLINT", "INTEGER") for argument in get_arguments(node))
