"""Give a SELECT's columns the names that PostgreSQL would, since clients look them up by name."""

import re

from lake.query.syntax.syntax_tree import Node
from lake.tables.sql_quoting import quote_identifier

from .nodes import get_function_name, has_star, read_spelling
from .parameters import TYPE_ALIASES

_NO_NAME = "?column?"
_RENAMED_BY_PARSER = ("count_star", "date_part", "quantile_", "regexp_")
_CALL = re.compile(r'(?!not\b)(?:\w+\.)?"?(\w+)"?\s*\(')
_OPERATOR_NAMES = {"OPERATOR_COALESCE": "coalesce", "ARRAY_CONSTRUCTOR": "array"}


def name_columns(select: Node, sql: str) -> None:
    """Set the aliases in the SELECT list of `select`, if it has one. `sql` is the text that it was parsed from."""
    for item in select.get("select_list", ()):
        if item["alias"]:
            item["alias"] = _fold_case(item["alias"], sql)
        elif not has_star(item):
            name = _find_own_name(item, sql) or _name_by_form(item, sql)
            # With an alias of its own name, a misspelled column would be reported as a misplaced alias.
            if item.get("column_names", [""])[-1] != name or name.startswith(("current_", "localtime")):
                item["alias"] = name


def _fold_case(name: str, sql: str) -> str:
    return name if quote_identifier(name) in sql else name.lower()


def _find_own_name(expression: Node, sql: str) -> str | None:
    """Return the name of the column or the function that gives an expression its value."""
    match expression["class"]:
        case "CAST":
            return _find_own_name(expression["child"], sql)
        case "CASE":
            return _find_own_name(expression["else_expr"], sql)
        case "COLUMN_REF":
            return _fold_case(expression["column_names"][-1], sql)
        case "SUBQUERY" if expression["subquery_type"] == "EXISTS":
            return "exists"
        case "SUBQUERY" if expression["subquery_type"] == "SCALAR":
            items = expression["subquery"]["node"].get("select_list")
            if not items:
                return _NO_NAME
            return _fold_case(items[0]["alias"], sql) or _find_own_name(items[0], sql) or _name_by_form(items[0], sql)

    name = get_function_name(expression)
    if name.startswith(_RENAMED_BY_PARSER):
        call = _CALL.match(read_spelling(expression, sql))
        return call[1] if call else None
    if not name or expression.get("is_operator"):
        return _OPERATOR_NAMES.get(expression["type"])
    return None if _is_interval(expression, sql) else name


def _is_interval(expression: Node, sql: str) -> bool:
    """Return True for a constant such as `INTERVAL '1' day`, which the parser turns into a call."""
    return read_spelling(expression, sql).startswith("interval")


def _name_by_form(expression: Node, sql: str) -> str:
    if expression["class"] == "CAST":
        name = expression["type_expr"]["type_name"].lower()
        spelling = read_spelling(expression["type_expr"], sql)
        if name in ("float", "varchar") and (word := re.match(r"real|float4|text", spelling)):
            name = word[0]
        name = re.sub(r"_(s|ms)$", "", name).replace(" with time zone", "tz")
        return TYPE_ALIASES.get(name, name)
    if expression["class"] == "FUNCTION" and not expression["is_operator"] and _is_interval(expression, sql):
        return "interval"
    return "case" if expression["class"] == "CASE" else _NO_NAME
