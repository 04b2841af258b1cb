"""Refuse calls that DuckDB would answer differently from PostgreSQL, and say what to use instead."""

from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import get_arguments, get_function_name, list_operands
from lake.query.syntax.syntax_tree import Node

from .context import Context, Scope

_VISIBLE_OBJECTS = (
    "collation", "conversion", "function", "opclass", "operator", "opfamily", "table", "ts_config", "ts_dict",
    "ts_parser", "ts_template", "type",
)  # fmt: skip
_PRIVILEGED_OBJECTS = (
    "any_column", "column", "database", "foreign_data_wrapper", "function", "language", "schema", "sequence", "server",
    "table", "tablespace",
)  # fmt: skip
_CATALOG_FUNCTIONS = (
    *(f"pg_{kind}_is_visible" for kind in _VISIBLE_OBJECTS),
    *(f"has_{kind}_privilege" for kind in _PRIVILEGED_OBJECTS),
    "col_description", "obj_description", "shobj_description", "format_type", "pg_get_constraintdef", "pg_get_expr",
    "pg_get_viewdef", "pg_has_role", "pg_is_other_temp_schema", "pg_my_temp_schema",
)  # fmt: skip
_ADVICE = {
    **dict.fromkeys(_CATALOG_FUNCTIONS, "use it in a query that reads only the system catalog"),
    **dict.fromkeys(("to_json", "array_to_json", "row_to_json"), "use CAST(x AS json)"),
    **dict.fromkeys(("currval", "nextval", "setval"), "there are no sequences, so use row_number()"),
    **dict.fromkeys(("enum_first", "enum_last", "enum_range"), "there are no enum types, so use an array"),
    **dict.fromkeys(("pg_conf_load_time", "pg_postmaster_start_time", "txid_current"), "use now() to test the server"),
    "current_query": "use a constant to label a result",
    "decode": "use unhex() or from_base64()",
    "encode": "use hex() or to_base64()",
    "json_each": "use unnest(json_keys(x))",
    "json_extract_path": "use json_extract(x, '$.a.b')",
    "json_extract_path_text": "use json_extract_string(x, '$.a.b')",
    "json_object": "use CAST({'a': x} AS json)",
    "like_escape": "use LIKE with ESCAPE",
    "pg_size_pretty": "use format_bytes()",
    "pg_timezone_names": "use a name of the IANA database, such as 'Europe/Berlin'",
    "pg_typeof": "use typeof()",
    "setseed": "use hash() of a column for a repeatable order",
}
_DUCKDB_SIGNATURES = (("encode", 1), ("decode", 1), ("like_escape", 3))
"""PostgreSQL has no function with these names and numbers of arguments."""


def _refuse(node: Node, _: Context) -> None:
    name = get_function_name(node)
    if (name, len(get_arguments(node))) not in _DUCKDB_SIGNATURES:
        raise PostgresError("0A000", f"{name}() is not supported in this query; {_ADVICE[name]}")


def _check_setting(node: Node, context: Context) -> None:
    """DuckDB has settings of its own, and shares only the zone with the session."""
    names = [(context.find_text(argument) or "").lower() for argument in get_arguments(node)]
    if names != ["timezone"]:
        raise PostgresError("0A000", "in a query of the lake, current_setting() reads only TimeZone; use SHOW")


def _check_count(node: Node, context: Context) -> None:
    """Where an outer join finds no row, the whole row is NULL in PostgreSQL, but a struct of NULLs in DuckDB."""
    has_outer_join = any(table.get("join_type") in ("LEFT", "RIGHT", "FULL") for table in _list_tables(context.scope))
    if has_outer_join and any(_is_whole_row(argument, context) for argument in get_arguments(node)):
        raise PostgresError(
            "0A000", "count() of a whole row is not supported with an outer join; count a column, as in count(b.ts)"
        )


def check_null_test(node: Node, context: Context) -> None:
    """PostgreSQL tests each column of a whole row. DuckDB tests the struct, which is never NULL."""
    if _is_whole_row(list_operands(node)[0], context):
        raise PostgresError("0A000", "a whole row cannot be tested for NULL; test a column, as in b.ts IS NULL")


def _is_whole_row(node: Node, context: Context) -> bool:
    if node["class"] == "STAR":
        return bool(node["relation_name"])
    if len(node.get("column_names", ())) != 1:
        return False
    names = {(table["alias"] or table.get("table_name", "")).lower() for table in _list_tables(context.scope)}
    # A column of the same name hides the table.
    return node["column_names"][0].lower() in names and context.find_type(node).startswith("STRUCT")


def _list_tables(scope: Scope | None) -> list[Node]:
    """Return the tables and the joins of all FROM clauses that are in scope."""
    tables = []
    while scope is not None:
        if scope.table is not None:
            tables += _list_joined(scope.table)
        scope = scope.outer
    return tables


def _list_joined(table: Node) -> list[Node]:
    if table["type"] != "JOIN":
        return [table]
    return [table, *_list_joined(table["left"]), *_list_joined(table["right"])]


REFUSAL_RULES = {**dict.fromkeys(_ADVICE, _refuse), "count": _check_count, "current_setting": _check_setting}
