"""Find the columns of a query whose values may no longer have the unit of the reading that they are named after."""

from lake.query.syntax.sql_parser import parse_sql
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree

_UNIT_KEEPING_FUNCTIONS = frozenset(
    {"abs", "any_value", "arg_max", "arg_min", "avg", "first", "last", "max", "mean", "median", "min", "round"}
)


def list_computed_columns(sql: str) -> set[str]:
    """Return the names that the query gives, at any level, to more than a reading's value or its mean or extreme."""
    named: list[tuple[str, Node]] = []
    for node in walk_syntax_tree(parse_sql(sql)):
        if "class" in node and node.get("alias"):
            named.append((node["alias"], node))
        named += [(entry["key"], entry["value"]) for entry in node.get("replace_list", ())]
    return {name for name, expression in named if not _keeps_unit(expression, name)}


def _keeps_unit(expression: Node, name: str) -> bool:
    match expression:
        case {"class": "COLUMN_REF", "column_names": [*_, column]}:
            return column.lower() in (name.lower(), "value")
        case {"class": "CAST", "child": child}:
            return _keeps_unit(child, name)
        case {"function_name": function, "arguments": [{"expression": first}, *_]}:
            return function in _UNIT_KEEPING_FUNCTIONS and _keeps_unit(first, name)
    return False
