"""Reject a SELECT that could write. DuckDB lets an instance overwrite every file that it may read."""

import json
from functools import lru_cache

from edgewater.errors import RejectError
from edgewater.text.suggestions import find_closest_name
from edgewater.text.tables import escape_text
from lake.query.syntax.sql_parser import parse_current_query
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree
from lake.query.syntax.table_functions import ALLOWED_TABLE_FUNCTIONS, BINDS_SQL, REFUSED_TABLE_FUNCTIONS

_CACHED_QUERIES_MAX = 64
_WORDS_TO_CHECK = ('"error":true', '"table_function"', '"copy_query_node"', BINDS_SQL)
"""A tree whose JSON has none of these is not decoded, so it may be deeper than Python's recursion limit."""
_READS_ONLY = "a query reads the lake's tables and nothing else"


@lru_cache(_CACHED_QUERIES_MAX)
def reject_hidden_writes(select: str) -> None:
    """Raise RejectError if `select` has a COPY, calls a table function that is not allowed, or cannot be checked."""
    tree_json = parse_current_query(select)
    lower_json = tree_json.lower()
    if not any(word in lower_json for word in _WORDS_TO_CHECK):
        return

    try:
        tree = json.loads(tree_json)
    except RecursionError:
        raise RejectError("the query is nested too deeply; simplify it") from None
    if tree["error"]:
        raise RejectError(f"{_READS_ONLY}, and this one cannot be checked: {tree['error_message']}")

    for node in walk_syntax_tree(tree):
        if node.get("type") == "COPY_QUERY_NODE":
            raise RejectError(f"{_READS_ONLY}: COPY writes a file; use `edgewater lake query --output FILE`")
        if node.get("type") == "TABLE_FUNCTION":
            _check_table_function(node["function"].get("function_name", "").lower())
        if node.get("function_name", "").lower() in ("query", BINDS_SQL):
            reject_hidden_writes(_get_sql_argument(node))


def _check_table_function(name: str) -> None:
    if name in ALLOWED_TABLE_FUNCTIONS:
        return
    if name in REFUSED_TABLE_FUNCTIONS:
        raise RejectError(f"{_READS_ONLY}: the table function {name}() is not allowed, because it can do more")

    # imported late, since most queries succeed
    from lake.query.errors import UnknownFunctionError

    closest = find_closest_name(name, sorted(ALLOWED_TABLE_FUNCTIONS))
    hint = f"; did you mean {closest}?" if closest else ""
    raise UnknownFunctionError(f"the query failed: there is no function {escape_text(name)} that FROM may call{hint}")


def _get_sql_argument(call: Node) -> str:
    function = call["function_name"].lower()
    # In `text.json_serialize_plan()`, the parser takes the column with the SQL for a schema.
    may_be_method = function == BINDS_SQL and call["schema"]

    match call["arguments"]:
        case [{"name": "", "expression": {"class": "CONSTANT", "literal": {"text": sql}}}, *_] if not may_be_method:
            return str(sql)
    raise RejectError(f"{_READS_ONLY}: {function}() takes one string literal, so that its SQL can be checked")
