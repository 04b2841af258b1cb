"""Find out from its syntax tree whether a query can use columns of `wide` without naming them."""

from collections.abc import Iterator

from lake.query.syntax.syntax_tree import Node, walk_syntax_tree
from lake.snapshots.saved_queries import parse_query
from lake.snapshots.wide_view import WIDE


def needs_all_columns(reader: str, query: str) -> bool:
    """Return True unless the query of the table, step or view `reader` names each column of `wide` that it uses.

    In doubt the answer is True, which costs only time.
    """
    for node in walk_syntax_tree(parse_query(reader, query)):
        if node.get("type") != "SELECT_NODE":
            continue
        tables = list(_walk_from_clause(node["from_table"]))
        if any(map(_is_wide, tables)) and _uses_unnamed_columns(node, tables):
            return True
    return False


def _walk_from_clause(table: Node) -> Iterator[Node]:
    """Yield the tables, joins and pivots of one FROM clause, without those of its subqueries."""
    yield table
    for key in ("left", "right", "source"):
        if key in table:
            yield from _walk_from_clause(table[key])


def _is_wide(table: Node) -> bool:
    """Return True for `wide` itself, and for a macro such as `hop(wide, ...)`, which passes its columns on."""
    if table["type"] != "TABLE_FUNCTION":
        return bool(table.get("table_name", "").lower() == WIDE)
    if table["function"].get("function_name") == "query":
        return True  # Its SQL may read the view.

    for node in walk_syntax_tree(table["function"]):
        for value in (*node.get("column_names", ()), *node.values()):
            if isinstance(value, str) and value.lower().rpartition(".")[2] == WIDE:
                return True
    return False


def _uses_unnamed_columns(select: Node, tables: list[Node]) -> bool:
    row_names = {WIDE}
    for table in tables:
        if table["type"] == "PIVOT" or table.get("ref_type") == "NATURAL" or table.get("column_name_alias"):
            return True
        row_names.add(table["alias"].lower())
        if table["type"] == "TABLE_FUNCTION":
            row_names.add(table["function"]["function_name"])

    # A CTE is judged on its own, and `ORDER BY ALL`, which is parsed as a star, uses only the selected columns.
    orders = [order for modifier in select["modifiers"] for order in modifier.get("orders", ())]
    is_ordered_by_all = len(orders) == 1 and _is_order_by_all(orders[0]["expression"])
    skipped = ("cte_map", "modifiers") if is_ordered_by_all else ("cte_map",)
    clauses = [clause for key, clause in select.items() if key not in skipped]

    for node in walk_syntax_tree(clauses):
        if node.get("class") in ("STAR", "POSITIONAL_REFERENCE"):
            return True
        # A table's name stands for its whole row, as in `to_json(wide)`.
        is_whole_row = node.get("class") == "COLUMN_REF" and node["column_names"][-1].lower() in row_names
        if is_whole_row and not _is_macro_argument(node, tables):
            return True
    return False


def _is_order_by_all(expression: Node) -> bool:
    return expression["class"] == "STAR" and not expression.get("expr")


def _is_macro_argument(expression: Node, tables: list[Node]) -> bool:
    calls = [table["function"] for table in tables if table["type"] == "TABLE_FUNCTION"]
    return any(argument["expression"] is expression for call in calls for argument in call["arguments"])
