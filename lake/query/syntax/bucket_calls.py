"""Tell from a query's text whether its calls of `time_bucket()` follow the time zone."""

from functools import lru_cache

from lake.query.macros.local_buckets import needs_local_buckets
from lake.query.macros.local_clock import matches_utc_windows
from lake.query.syntax.sql_parser import evaluate_interval, parse_sql
from lake.query.syntax.syntax_tree import Node, find_macro_argument, format_query, parse_template, walk_syntax_tree
from lake.tables.sql_quoting import quote_literal

_CACHED_QUERIES_MAX = 128
_CONSTANT_CLASSES = {"CONSTANT", "CAST", "TYPE", "FUNCTION"}
_ARITHMETIC = {"+", "-", "*", "/", "trunc"}
_BUCKET_PARAMETERS = {"hop": "every", "session": "split"}


def is_plain_constant(expression: Node) -> bool:
    """Return True if an expression has only literals, casts and arithmetic, so that it is safe to evaluate."""
    for item in walk_syntax_tree(expression):
        name = item.get("function_name", "+")
        if item.get("class", "CONSTANT") not in _CONSTANT_CLASSES or not (name in _ARITHMETIC or name[:3] == "to_"):
            return False
    return True


@lru_cache(_CACHED_QUERIES_MAX)
def has_local_buckets(sql: str, timezone: str) -> bool:
    """Return False if the buckets of `sql` are known to be the same in `timezone` as in UTC."""
    if not needs_local_buckets(sql, timezone):
        return False

    for node in walk_syntax_tree(parse_sql(sql)):
        macro = node["function"].get("function_name") if node.get("type") == "TABLE_FUNCTION" else None
        if macro in _BUCKET_PARAMETERS and (width := find_macro_argument(node, _BUCKET_PARAMETERS[macro])):
            if macro == "hop" or not _matches_utc(width["expression"], timezone):
                return True
        elif node.get("function_name") == "time_bucket" and _is_local_call(node, timezone):
            return True
    return False


def _is_local_call(call: Node, timezone: str) -> bool:
    arguments = [argument["expression"] for argument in call["arguments"]]
    if len(arguments) == 3 and "literal" in arguments[2]:
        return False  # It names its own zone.
    return len(arguments) < 2 or not _matches_utc(arguments[0], timezone)


def _matches_utc(width: Node, timezone: str) -> bool:
    if not is_plain_constant(width):
        return False

    select = format_query(parse_template("SELECT 1") | {"select_list": [width | {"alias": "width"}]})
    condition = matches_utc_windows("width", quote_literal(timezone))
    sql = f"SELECT CASE WHEN {condition} THEN width::INTERVAL END FROM ({select})"  # noqa: S608 - a constant
    return evaluate_interval(sql) is not None
