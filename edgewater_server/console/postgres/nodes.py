"""Read and build the nodes of DuckDB's syntax trees, for the rewriting of a client's queries.

A client's text enters a tree only as a node, never as a part of a template, so it cannot become SQL.
"""

import json
from collections import Counter
from functools import lru_cache
from itertools import islice

from lake.query.syntax.sql_parser import parse_sql_to_json
from lake.query.syntax.syntax_tree import Node, parse_template, walk_syntax_tree

from .errors import PostgresError

REPEATED_NODES_MAX = 5000
"""A template may repeat an operand, so nested ones grow exponentially."""

_SPELLING_BYTES = 40
_parse_template = lru_cache(1000)(parse_sql_to_json)


def parse_select(sql: str) -> Node | None:
    """Return the query node of `sql`, or None unless it is one SELECT. The lake's guard explains what is wrong then.

    Raise RecursionError if it is nested too deeply for Python.
    """
    statements = json.loads(parse_sql_to_json(sql)).get("statements", ())
    return statements[0]["node"] if len(statements) == 1 else None


def build_nesting_error() -> PostgresError:
    return PostgresError("54001", "the query is nested too deeply; simplify it")


def build(template: str, /, **operands: Node | str) -> Node:
    """Return the expression `template`, with `operands` in place of the columns of their names."""
    expression: Node = json.loads(_parse_template(f"SELECT {template}"))["statements"][0]["node"]["select_list"][0]
    places = [node for node in walk_syntax_tree(expression) if node.get("column_names", [""])[0] in operands]
    uses = Counter(place["column_names"][0] for place in places)
    for name, count in uses.items():
        allowed = REPEATED_NODES_MAX // count
        if count > 1 and any(islice(walk_syntax_tree(operands[name]), allowed, None)):
            raise build_nesting_error()
    for place in places:
        operand = operands[place["column_names"][0]]
        replace_node(place, make_string(operand) if isinstance(operand, str) else operand)
    return expression


def format_failure(message: str) -> str:
    """Return the template of an integer that fails with `message`, which is a template too.

    DuckDB's `error()` counts as volatile, which would keep a filter from skipping files and a window from sorting.
    """
    return f"CAST({message} AS BIGINT)"


def make_string(text: str) -> Node:
    node: Node = parse_template("SELECT ''")["select_list"][0]
    node["literal"]["text"] = text
    return node


def make_call(name: str, *arguments: Node) -> Node:
    node: Node = parse_template("SELECT f(1)")["select_list"][0]
    node["arguments"] = [node["arguments"][0] | {"expression": argument} for argument in arguments]
    return node | {"function_name": name, "qualified_name": {"path": [name]}}


def replace_node(node: Node, replacement: Node) -> None:
    """Turn `node` into `replacement`, and keep its alias."""
    replacement = replacement | {"alias": node["alias"]}
    node.clear()
    node.update(replacement)


def get_function_name(node: Node) -> str:
    """Return the lower-case name of the function or operator that `node` calls, or "" if it is not a call."""
    return str(node["function_name"].lower()) if node.get("class") in ("FUNCTION", "WINDOW") else ""


def get_arguments(function: Node) -> list[Node]:
    return [argument["expression"] for argument in function["arguments"]]


def is_current_schema(node: Node) -> bool:
    """Return True for `current_schema`, with or without parentheses."""
    names = node.get("column_names") or [get_function_name(node)]
    return [name.lower() for name in names] == ["current_schema"]


def list_operands(tree: Node | list[Node]) -> list[Node]:
    """Return the outermost expressions inside `tree`, without types and without those of subqueries."""
    operands = []
    for child in tree.values() if isinstance(tree, dict) else tree:
        if isinstance(child, dict) and "class" in child:
            if child["class"] != "TYPE":
                operands.append(child)
        elif isinstance(child, dict | list) and "cte_map" not in child:
            operands += list_operands(child)
    return operands


def has_star(expression: Node) -> bool:
    return expression["class"] == "STAR" or any(map(has_star, list_operands(expression)))


def read_spelling(node: Node, sql: str) -> str:
    """Return the start of a node's SQL in lower case. The tree does not tell `float` from `real`, for example."""
    start = node["query_location"]
    return sql.encode()[start : start + _SPELLING_BYTES].decode(errors="ignore").lower()
