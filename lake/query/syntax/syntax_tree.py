"""Read and rewrite the syntax trees that DuckDB's `json_serialize_sql` returns."""

import json
from collections.abc import Iterator, Mapping, Sequence
from functools import cache, lru_cache
from typing import Any

from lake.query.macros.definitions import WINDOW_MACROS
from lake.query.syntax.sql_parser import format_sql_from_json, parse_sql, parse_sql_to_json

Node = dict[str, Any]

_CACHED_QUERIES_MAX = 64


def walk_syntax_tree(tree: object) -> Iterator[Node]:
    """Yield every JSON object in `tree`, depth first."""
    pending = [tree]
    while pending:
        item = pending.pop()
        if isinstance(item, dict):
            yield item
            pending += [value for value in reversed(item.values()) if value and isinstance(value, dict | list)]
        elif isinstance(item, list):
            pending += reversed(item)


def parse_select(sql: str) -> Node | None:
    """Return a new copy of the node of one valid SELECT. The engine explains what is wrong with anything else."""
    statements = parse_sql(sql).get("statements", ())
    return statements[0]["node"] if len(statements) == 1 else None


def parse_template(sql: str) -> Node:
    """Return a new copy of the query node of a constant SELECT, as a pattern to fill in."""
    node: Node = json.loads(_parse_constant(sql))["statements"][0]["node"]
    return node


_parse_constant = cache(parse_sql_to_json)


def list_parameters(sql: str) -> set[str]:
    """Return the lower-case names or the numbers of the parameters in a SELECT."""
    nodes = walk_syntax_tree(json.loads(parse_sql_to_json(sql)))
    return {node["identifier"].lower() for node in nodes if node.get("class") == "PARAMETER"}


def name_parameters(parameters: Sequence[object] | Mapping[str, object] | None) -> dict[str, object]:
    """Return the values of a statement's parameters by their lower-case names or their numbers."""
    if isinstance(parameters, Mapping):
        return {str(name).lower(): value for name, value in parameters.items()}
    return {str(number): value for number, value in enumerate(parameters or (), 1)}


def select_parameters(sql: str, values: Mapping[str, object]) -> dict[str, object]:
    """Return those of `name_parameters()` that `sql` has, because DuckDB refuses a value for any other."""
    names = list_parameters(sql) if values else set()
    return {name: value for name, value in values.items() if name in names}


def find_macro_argument(table_function: Node, parameter: str) -> Node | None:
    """Return the argument that a call of a window macro has for `parameter`. Its `expression` is the value."""
    call = table_function["function"]
    return find_argument(call, parameter, WINDOW_MACROS[call["function_name"]].index(parameter))


def find_argument(call: Node, parameter: str, position: int) -> Node | None:
    """Return the argument that a call gives by the name `parameter`, or else at `position`."""
    arguments: list[Node] = call["arguments"]
    named = [argument for argument in arguments if (argument.get("name") or "").lower() == parameter]
    return next(iter(named or [argument for argument in arguments if not argument.get("name")][position:]), None)


def format_query(node: Node) -> str:
    """Return the SQL of a query node. A subquery given to a window macro becomes a CTE, since macros take a name."""
    node = json.loads(json.dumps(node))
    for call in [item for item in walk_syntax_tree(node) if _has_inline_input(item)][::-1]:
        _move_input_to_cte(call)
    return format_sql_from_json(json.dumps({"error": False, "statements": [{"node": node, "named_param_map": []}]}))


def format_expression(expression: Node) -> str:
    """Return the SQL of an expression in parentheses, without its alias."""
    select = parse_template("SELECT 1") | {"select_list": [expression | {"alias": ""}]}
    return f"({format_query(select).removeprefix('SELECT ')})"


@lru_cache(_CACHED_QUERIES_MAX)
def name_macro_inputs(sql: str) -> str:
    """Return `sql` in a form that DuckDB can run even if it gives a subquery to a window macro."""
    text = sql.lower()
    root = parse_select(sql) if any(macro in text for macro in WINDOW_MACROS) else None
    return format_query(root) if root and any(map(_has_inline_input, walk_syntax_tree(root))) else sql


def _has_inline_input(node: Node) -> bool:
    if node.get("type") != "TABLE_FUNCTION" or node["function"].get("function_name") not in WINDOW_MACROS:
        return False
    argument = find_macro_argument(node, "rows")
    return argument is not None and argument["expression"]["class"] == "SUBQUERY"


def _move_input_to_cte(call: Node) -> None:
    """Replace `hop((query), ...)` by `(WITH name AS (query) FROM hop(name, ...))`."""
    subquery = parse_template("FROM (WITH edgewater_rows AS NOT MATERIALIZED (SELECT 1) FROM t)")["from_table"]
    argument = find_macro_argument(call, "rows")
    assert argument is not None, "checked by _has_inline_input"
    select = subquery["subquery"]["node"]
    select["cte_map"]["map"][0]["value"]["query_node"] = argument["expression"]["subquery"]["node"]
    name = parse_template("SELECT edgewater_rows")["select_list"][0]
    argument["expression"] = name | {"alias": argument["expression"]["alias"]}
    select["from_table"] = call | {"alias": "", "column_name_alias": []}
    subquery["alias"] = call["alias"] or call["function"]["function_name"]
    subquery["column_name_alias"] = call["column_name_alias"]
    call.clear()
    call.update(subquery)
