"""Give each parameter its type, and infer that of an open one from its place, as PostgreSQL does.

A parameter is open if the client has neither declared its type nor cast it. Drivers such as asyncpg and pgx ask for
these types, and refuse to send a number or a time for a text parameter.
"""

from decimal import Decimal

from edgewater_server.console.postgres.nodes import build, get_arguments, get_function_name, list_operands, replace_node
from edgewater_server.console.postgres.types import TYPES
from lake.query.syntax.syntax_tree import Node

from .context import INTEGERS, TIMESTAMPTZ, UNKNOWN, Context
from .numbers import cast_to_scale, get_scale, mark_inexact

_NAMES = {
    **dict.fromkeys(INTEGERS, "int8"), "SMALLINT": "int2", "INTEGER": "int4", "FLOAT": "float4", "DOUBLE": "float8",
    "BOOLEAN": "bool", "BLOB": "bytea", "DATE": "date", "TIME": "time", "TIMESTAMP": "timestamp",
    TIMESTAMPTZ: "timestamptz", "INTERVAL": "interval",
}  # fmt: skip
_CASTS = {TYPES[name].oid: name for name in _NAMES.values()}
_CASTS |= {TYPES[name].array_oid: f"{name}[]" for name in _NAMES.values()}
_SIGNATURES = {
    ("to_timestamp", 1): ["DOUBLE"],
    ("date_bin", 3): ["INTERVAL", TIMESTAMPTZ, TIMESTAMPTZ],
    ("time_bucket", 2): ["INTERVAL", TIMESTAMPTZ],
    ("date_trunc", 2): [UNKNOWN, TIMESTAMPTZ],
    ("date_trunc", 3): [UNKNOWN, TIMESTAMPTZ, UNKNOWN],
    ("timezone", 2): [UNKNOWN, TIMESTAMPTZ],
    ("quantile_cont", 1): ["DOUBLE"],
    ("quantile_disc", 1): ["DOUBLE"],
    ("width_bucket", 4): ["DOUBLE", "DOUBLE", "DOUBLE", "INTEGER"],
    ("ntile", 1): ["INTEGER"],
    **{(name, 2): [UNKNOWN, "INTEGER"] for name in ("round", "trunc", "left", "right", "substr", "lag", "lead")},
    ("substr", 3): [UNKNOWN, "INTEGER", "INTEGER"],
    ("substring", 3): [UNKNOWN, "INTEGER", "INTEGER"],
}
_SAME_TYPE_FUNCTIONS = ("+", "-", "*", "/", "%", "^", "greatest", "least", "nullif", "generate_series")
_SAME_TYPE_OPERATORS = ("COMPARE_IN", "COMPARE_NOT_IN", "OPERATOR_COALESCE", "OPERATOR_NULLIF")


def cast_parameter(parameter: Node, context: Context) -> Node | None:
    """Return the parameter in a cast to its type, because DuckDB would choose a type by its value. Text has none."""
    oid = context.parameter_types.get(parameter["identifier"])
    if oid != TYPES["numeric"].oid:
        return build(f"CAST(x AS {_CASTS[oid]})", x=dict(parameter)) if oid in _CASTS else None
    value = context.values[parameter["identifier"]]
    if isinstance(value, float):
        return mark_inexact(dict(parameter))
    scale = max(0, -int(value.as_tuple().exponent)) if isinstance(value, Decimal) else 0
    return cast_to_scale(dict(parameter), scale)


def infer_from_place(node: Node, context: Context) -> None:
    """Infer the types of the open parameters among the operands of `node`."""
    if node["class"] == "SUBQUERY" and node["subquery_type"] == "ANY":
        _infer_list(node, context)
    if not any(_is_open(operand, context) for operand in list_operands(node)):
        return

    name = get_function_name(node)
    if name in _SAME_TYPE_FUNCTIONS:
        _infer_arguments(name, get_arguments(node), context)
    elif name:
        arguments = get_arguments(node)
        signature = _SIGNATURES.get((name, len(arguments)), ())
        for argument, sql_type in zip(arguments, signature, strict=False):
            _assign(argument, sql_type, context)
    elif node["class"] in ("COMPARISON", "BETWEEN") or node["type"] in _SAME_TYPE_OPERATORS:
        _share_type(list_operands(node), context)
    elif node["class"] == "CASE":
        results = [check["then_expr"] for check in node["case_checks"]]
        _share_type([node["else_expr"], *results], context)
        for check in node["case_checks"]:
            _assign(check["when_expr"], "BOOLEAN", context)
    elif node["class"] == "CONJUNCTION" or node["type"] == "OPERATOR_NOT":
        for operand in list_operands(node):
            _assign(operand, "BOOLEAN", context)


def _infer_arguments(name: str, arguments: list[Node], context: Context) -> None:
    types = [context.find_type(argument) for argument in arguments]
    if name in ("+", "generate_series") and any(sql_type.startswith("TIMESTAMP") for sql_type in types):
        for argument in arguments if name == "+" else arguments[2:]:
            _assign(argument, "INTERVAL", context)
    elif name in ("*", "/") and "INTERVAL" in types:
        for argument in arguments:
            _assign(argument, "DOUBLE", context)
    _share_type(arguments, context)


def _infer_list(comparison: Node, context: Context) -> None:
    """Infer the type of the list in `x = ANY($1)`, which the parser turns into `x = ANY(SELECT unnest($1))`."""
    for item in comparison["subquery"]["node"].get("select_list", ()):
        if get_function_name(item) == "unnest" and _is_open(parameter := get_arguments(item)[0], context):
            name = _name_type(context.find_type(comparison["child"]))
            context.parameter_types[parameter["identifier"]] = TYPES[name].array_oid


def _share_type(operands: list[Node], context: Context) -> None:
    types = (context.find_type(operand) for operand in operands)
    shared = next((sql_type for sql_type in types if sql_type != UNKNOWN), UNKNOWN)
    for operand in operands:
        _assign(operand, shared, context)


def _assign(operand: Node, sql_type: str, context: Context) -> None:
    if sql_type != UNKNOWN and _is_open(operand, context):
        context.parameter_types[operand["identifier"]] = TYPES[_name_type(sql_type)].oid
        replace_node(operand, cast_parameter(operand, context) or operand)


def _name_type(sql_type: str) -> str:
    return _NAMES.get(sql_type, "text" if get_scale(sql_type) is None else "numeric")


def _is_open(node: Node, context: Context) -> bool:
    return node["class"] == "PARAMETER" and node["identifier"] not in context.parameter_types
