"""Rules for arrays, which are lists in DuckDB, and for `= ANY(array)`."""

from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import build, get_arguments, get_function_name, replace_node
from lake.query.syntax.syntax_tree import Node

from .casts import TEXT_TEMPLATES, read_array
from .context import UNKNOWN, Context
from .numbers import is_inexact

_ITEM_TEMPLATES = TEXT_TEMPLATES | {"BOOLEAN": "left(CAST(x AS VARCHAR), 1)"}


def rewrite_any_array(comparison: Node, context: Context) -> None:
    """Rewrite the array of `x = ANY(array)`, which the parser turns into `x = ANY(SELECT unnest(array))`."""
    items = comparison["subquery"]["node"].get("select_list")
    if not items or get_function_name(items[0]) != "unnest" or context.read_spelling(items[0]):
        return

    array = source = get_arguments(items[0])[0]
    while source["class"] == "CAST":
        source = source["child"]
    is_written_out = source["type"] == "ARRAY_CONSTRUCTOR" or get_function_name(source) == "list_value"

    if (text := context.find_text(array)) is not None:
        item_type = context.find_type(comparison["child"])
        if item_type.startswith("DECIMAL"):
            item_type = "DECIMAL(38, 18)"  # The items may have more decimal places than the left side.
        array_type = "VARCHAR[]" if item_type == UNKNOWN else f"{item_type}[]"
        replace_node(array, build(f"CAST(x AS {array_type})", x=read_array(text)))
    elif context.is_null(array) or not (is_written_out or source["class"] == "PARAMETER"):
        # A comparison with a NULL array is NULL. Without any rows, it would be false.
        replace_node(array, build("coalesce(x, [NULL])", x=dict(array)))


def _find_item_type(node: Node, context: Context) -> str:
    """Return the type of the items of a call's first argument. PostgreSQL would read through nested arrays."""
    array_type = context.find_type(get_arguments(node)[0])
    if array_type.endswith("[][]"):
        raise PostgresError("0A000", f"{get_function_name(node)}() does not support nested arrays; use flatten()")
    return array_type.removesuffix("[]")


def _check_unnest(node: Node, context: Context) -> None:
    if len(get_arguments(node)) == 1 and context.read_spelling(node):
        _find_item_type(node, context)


def _rewrite_cardinality(node: Node, context: Context) -> Node | None:
    if len(get_arguments(node)) != 1:
        return None
    _find_item_type(node, context)
    return build("CAST(x AS INTEGER)", x=dict(node))


def _rewrite_array_length(node: Node, _: Context) -> Node:
    """An empty array has no dimensions. Only DuckDB has the form with one argument."""
    length = "nullif(x, 0)" if len(get_arguments(node)) == 2 else "x"
    return build(f"CAST({length} AS INTEGER)", x=dict(node))


def _rewrite_array_to_string(node: Node, context: Context) -> Node | None:
    if len(get_arguments(node)) != 2:
        return None
    array, separator = get_arguments(node)
    item_type = _find_item_type(node, context)
    if item_type == "FLOAT" or is_inexact(item_type):
        raise PostgresError("0A000", "array_to_string() needs numbers with a scale, as in round(x::numeric, 2)")

    texts = f"list_transform(a, lambda x: {_ITEM_TEMPLATES[item_type]})" if item_type in _ITEM_TEMPLATES else "a"
    joined = f"CASE WHEN a IS NOT NULL AND b IS NOT NULL THEN coalesce(array_to_string({texts}, b), '') END"
    return build(f"CAST({joined} AS VARCHAR)", a=array, b=separator)


ARRAY_RULES = {
    "array_length": _rewrite_array_length,
    "array_to_string": _rewrite_array_to_string,
    "cardinality": _rewrite_cardinality,
    "unnest": _check_unnest,
}
