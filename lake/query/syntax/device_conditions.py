"""Find the conditions on the column `device` under which a statement reads its tables.

Guarantees: if a table has a text column `device`, its rows that fail the condition cannot reach the result from that
place. A part of a WHERE clause that is not understood counts as true. A condition compares only texts, so it has the
same value in every time zone.
"""

import copy
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from lake.query.syntax.analysis import find_table_path, walk_with_ctes
from lake.query.syntax.syntax_tree import Node, format_expression, parse_select, walk_syntax_tree
from lake.query.syntax.time_conditions import list_filtered_tables
from lake.tables.sql_quoting import quote_literal

ALL_DEVICES = "true"

_PLAIN_CLASSES = {"CONSTANT", "COMPARISON", "CONJUNCTION", "OPERATOR", "BETWEEN", "CAST"}
_TEXT_FUNCTIONS = {
    *("~~", "!~~", "~~*", "!~~*", "~~~", "like_escape", "not_like_escape", "ilike_escape", "not_ilike_escape"),
    *("starts_with", "ends_with", "lower", "upper", "contains", "list_contains", "list_value"),
}


class DeviceRead(NamedTuple):
    """One place where a statement names a table. `condition` is SQL without parameters."""

    table: str
    condition: str


def find_device_reads(sql: str, parameters: Mapping[str, object]) -> list[DeviceRead] | None:
    """Return all places where a SELECT names a table, or None if they cannot be determined.

    `parameters` is the result of `name_parameters()`.
    """
    root = parse_select(sql)
    if root is None:
        return None

    reads = []
    where_clauses: dict[int, Node] = {}
    for node, ctes in walk_with_ctes(root):
        path = find_table_path(node, ctes)
        if path is None:
            return None
        if node.get("type") == "SELECT_NODE" and node["where_clause"] and not node["sample"]:
            # The walk reaches a SELECT before its tables.
            where_clauses |= {id(table): node["where_clause"] for table in list_filtered_tables(node["from_table"])}
        elif path:
            conditions = []
            if id(node) in where_clauses and not node["column_name_alias"]:
                alias = node["alias"].lower() or path[-1]
                parts = _split_conjunction(where_clauses[id(node)])
                conditions = [text for part in parts if (text := _format_condition(part, alias, parameters))]
            reads.append(DeviceRead(path[-1], " AND ".join(conditions) or ALL_DEVICES))
    return reads


def _split_conjunction(node: Node) -> Iterator[Node]:
    if node["type"] == "CONJUNCTION_AND":
        for child in node["children"]:
            yield from _split_conjunction(child)
    else:
        yield node


def _format_condition(part: Node, alias: str, parameters: Mapping[str, object]) -> str | None:
    """Return the SQL of `part`, or None if it depends on more than constant texts and the device of table `alias`."""
    part = copy.deepcopy(part)
    for node in [*walk_syntax_tree(part)]:
        kind = node.get("class", "CONSTANT")
        if kind == "COLUMN_REF":
            if [name.lower() for name in node["column_names"]] not in (["device"], [alias, "device"]):
                return None
            node["column_names"] = ["device"]
        elif kind == "PARAMETER":
            constant = _to_constant(parameters.get(node["identifier"].lower()))
            if constant is None:
                return None
            node.clear()
            node.update(constant)
        elif not _is_text_operation(node, kind):
            return None
    return format_expression(part)


def _is_text_operation(node: Node, kind: str) -> bool:
    if kind == "FUNCTION":
        return node["function_name"] in _TEXT_FUNCTIONS
    if kind == "TYPE":
        return node["type_name"].lower() in ("varchar", "text")
    return kind in _PLAIN_CLASSES


def _to_constant(value: object) -> Node | None:
    """Return the expression for a text or a list of texts, or None for any other value."""
    if isinstance(value, str):
        literal = quote_literal(value)
    elif isinstance(value, list | tuple) and all(isinstance(item, str) for item in value):
        literal = f"[{', '.join(map(quote_literal, value))}]"
    else:
        return None
    select = parse_select(f"SELECT {literal}")
    return None if select is None else select["select_list"][0]
