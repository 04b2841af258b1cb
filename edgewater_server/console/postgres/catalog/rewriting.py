"""Translate a catalog query from PostgreSQL's dialect to DuckDB's. Those of the lake's data go to `dialect/`."""

from collections.abc import Callable, Mapping

from edgewater.errors import quote_value
from edgewater_server.console.postgres.column_names import name_columns
from edgewater_server.console.postgres.dialect.texts import LIKE_FUNCTIONS
from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import (
    get_arguments,
    get_function_name,
    is_current_schema,
    make_call,
    make_string,
    replace_node,
)
from lake.query.syntax.syntax_tree import Node, format_query, parse_template, walk_syntax_tree

from .functions import MACRO_NAMES, OBJECT_TYPES, USER_KEYWORDS
from .routing import find_catalog_name, find_tables, is_user_keyword

NESTED_MACROS_MAX = 4
"""A macro repeats its arguments, so nested calls grow exponentially, in memory that DuckDB does not count."""

_RENAMED_FUNCTIONS = {
    "~": "regexp_matches",
    "format": "format_like_postgres",
    "json_build_object": "json_object",
    "array_length": "array_upper",
}
_RENAMED_TYPES = {"name": "text", "oid": "int8", "xid": "int8"}
_FUNCTION_COLUMNS = ("typinput", "typoutput", "typreceive", "typsend")
"""Columns of the type `regproc`, which is both a number and a name in PostgreSQL. Here it is a name, and 0 is `-`."""
_SCALAR_FUNCTIONS_IN_FROM = ("string_to_array", "current_schema", "current_schemas", "current_database", "version")


def rewrite_query(query: Node, sql: str, user: str, settings: Mapping[str, str], schema: str) -> str:
    """Return DuckDB's SQL for `query`, which is the syntax tree of `sql` and is changed in place.

    Raise PostgresError if the query also reads a table of the lake, or nests too many functions.
    """
    for table in find_tables(query):
        _rewrite_table(table)

    # Columns are named first, because their names come from the expressions that are replaced below.
    nodes = list(walk_syntax_tree(query))
    for node in nodes:
        name_columns(node, sql)

    for node in reversed(nodes):  # Children come before their parent, which may then copy them.
        if is_user_keyword(node, sql) or get_function_name(node) in USER_KEYWORDS:
            replace_node(node, make_string(user))
        elif is_current_schema(node):
            replace_node(node, make_string(schema))
        elif get_function_name(node) == "current_schemas":
            replace_node(node, make_call("current_schemas", *get_arguments(node), make_string(schema)))
        elif get_function_name(node) == "current_setting":
            # Table functions refuse subqueries as arguments, so the settings have to be constants.
            names = make_call("list_value", *map(make_string, settings))
            values = make_call("list_value", *map(make_string, settings.values()))
            replace_node(node, make_call("find_setting", names, values, *get_arguments(node)))
        elif node.get("type") == "TABLE_FUNCTION":
            _rewrite_table_function(node)
        elif node.get("type") == "SELECT_NODE":
            _unnest_series(node)
        elif node.get("class") in _REWRITES:
            _REWRITES[node["class"]](node)

    _check_nesting(query, NESTED_MACROS_MAX)
    return format_query(query)


def _check_nesting(tree: object, levels: int) -> None:
    if isinstance(tree, dict):
        levels -= get_function_name(tree) in MACRO_NAMES
        tree = list(tree.values())
    if levels < 0:
        raise PostgresError("54001", f"more than {NESTED_MACROS_MAX} catalog functions are nested; simplify the query")
    if isinstance(tree, list):
        for child in tree:
            _check_nesting(child, levels)


def _rewrite_table(table: Node) -> None:
    name = find_catalog_name(table)
    if name is None:
        raise PostgresError(
            "0A000",
            f"{quote_value(table['table_name'])} is not a table of the catalog; a query can read either the catalog "
            "or the lake, so use one query for each",
        )
    table["alias"] = table["alias"] or table["table_name"]
    table.update(catalog_name="", schema_name="", table_name=name, qualified_name={"path": [name]})


def _unnest_series(select: Node) -> None:
    """Make `SELECT generate_series(...)` return rows instead of a list."""
    for item in select["select_list"]:
        if get_function_name(item) == "generate_series":
            replace_node(item, make_call("unnest", item | {"alias": ""}))


def _rewrite_table_function(node: Node) -> None:
    """Replace `FROM f(x) AS a` by `FROM (SELECT f(x) AS a) AS a` if `f` returns one value."""
    # `current_schema()` has already become a constant.
    name = get_function_name(node["function"]) or "current_schema"
    if name in _SCALAR_FUNCTIONS_IN_FROM:
        subquery = parse_template("FROM (SELECT 1)")["from_table"]
        node["alias"] = node["alias"] or name
        subquery["subquery"]["node"]["select_list"] = [node["function"] | {"alias": node["alias"]}]
        replace_node(node, subquery | {"column_name_alias": node["column_name_alias"]})


def _rewrite_function(node: Node) -> None:
    name = get_function_name(node)
    arguments = get_arguments(node)
    if name in LIKE_FUNCTIONS:  # A backslash escapes `_` in PostgreSQL, and drivers rely on that.
        replace_node(node, make_call(LIKE_FUNCTIONS[name], *arguments, make_string("\\")))
    elif name == "!~":
        replace_node(node, make_call("regexp_differs", *arguments))
    elif name == "format" and arguments:
        replace_node(node, make_call(_RENAMED_FUNCTIONS[name], arguments[0], make_call("list_value", *arguments[1:])))
    elif name == "unnest" and len(arguments) == 1 and _is_array_literal(arguments[0]):  # as in `= ANY('{a,b}')`
        replace_node(node, make_call(name, make_call("parse_array", *arguments)))
    elif name in _RENAMED_FUNCTIONS:
        replace_node(node, make_call(_RENAMED_FUNCTIONS[name], *arguments))
    else:
        name = "//" if name == "/" else name  # The quotient of integers is an integer.
        node.update(catalog="", schema="", function_name=name, qualified_name={"path": [name]})


def _rewrite_cast(node: Node) -> None:
    name = node["type_expr"].get("type_name", "").lower()
    child = node["child"]
    if name in OBJECT_TYPES and name != "regproc":
        replace_node(node, make_call(f"to_{name}", child))
    elif name in ("text", "varchar") and get_function_name(child) in ("to_regclass", "to_regtype", "to_regnamespace"):
        replace_node(node, make_call(get_function_name(child).replace("to_", "name_of_"), child))
    elif name == "list" and _is_array_literal(child):
        node["child"] = make_call("parse_array", child)
    elif name == "regproc":
        replace_node(node, make_call("replace", child, make_string("pg_catalog."), make_string("")))


def _rewrite_type(node: Node) -> None:
    name = node["type_name"].lower()
    name = _RENAMED_TYPES.get(name, name)
    node.update(catalog="", schema="", type_name=name, qualified_name={"path": [name]})


def _rewrite_comparison(node: Node) -> None:
    column = node["left"].get("column_names", [""])[-1].lower()
    if column in _FUNCTION_COLUMNS and node["right"].get("literal") == {"kind": "INTEGER", "text": "0"}:
        node["right"] = make_string("-")


def _rewrite_column(node: Node) -> None:
    if len(node["column_names"]) > 2 and node["column_names"][0].lower() in ("pg_catalog", "information_schema"):
        del node["column_names"][0]


_REWRITES: dict[str, Callable[[Node], None]] = {
    "FUNCTION": _rewrite_function,
    "CAST": _rewrite_cast,
    "TYPE": _rewrite_type,
    "COMPARISON": _rewrite_comparison,
    "COLUMN_REF": _rewrite_column,
    "COLLATE": lambda node: replace_node(node, node["child"]),
}


def _is_array_literal(node: Node) -> bool:
    return node["class"] == "CONSTANT" and str(node["literal"].get("text", "")).startswith("{")
