"""Rules for functions that differ only for some arguments, such as an empty text or a number outside their domain."""

from edgewater_server.console.postgres.nodes import (
    build,
    format_failure,
    get_arguments,
    get_function_name,
    replace_node,
)
from lake.query.syntax.syntax_tree import Node

from .context import Context


def _guard(condition: str, message: str, result: str, sql_type: str) -> str:
    """Return the template of `result`, which fails with `message` where `condition` is true."""
    failure = format_failure(f"'{message}'")
    return f"CASE WHEN {condition} THEN CAST({failure} AS {sql_type}) ELSE {result} END"


_YEAR = _guard("a < 1", "a year before 1 is not supported", "a", "INTEGER")
_BAD_OVERLAY = "overlay() needs a start of at least 1 and a length of at least 0"
_FIELD = """CASE WHEN b = '' AND abs(c) = 1 THEN a WHEN b = '' THEN left(a, 0 * c) ELSE split_part(a, b, c) END"""

# By name and number of arguments, which are called a, b, c and so on.
_TEMPLATES = {
    ("array_cat", 2): "CASE WHEN a IS NOT NULL OR b IS NOT NULL THEN array_cat(a, b) END",
    ("chr", 1): _guard("a = 0", "null character not permitted", "chr(a)", "VARCHAR"),
    ("current_schemas", 1): "CASE WHEN a THEN ['pg_catalog', 'public'] WHEN NOT a THEN ['public'] END",
    ("json_array_length", 1): _guard(
        "json_type(a) <> 'ARRAY'", "cannot get array length of a non-array", "json_array_length(a)::INTEGER", "INTEGER"
    ),
    ("lpad", 2): "lpad(a, b, ' ')",
    ("rpad", 2): "rpad(a, b, ' ')",
    # DuckDB would also remove other spaces of Unicode.
    ("ltrim", 1): "ltrim(a, ' ')",
    ("rtrim", 1): "rtrim(a, ' ')",
    ("trim", 1): "trim(a, ' ')",
    ("make_date", 3): f"make_date({_YEAR}, b, c)",
    ("make_timestamp", 6): f"make_timestamp({_YEAR}, b, c, d, e, f)",
    # DuckDB's make_timestamptz() would take month 13 for January.
    ("make_timestamptz", 6): f"CAST(make_timestamp({_YEAR}, b, c, d, e, f) AS TIMESTAMPTZ)",
    ("make_timestamptz", 7): f"timezone(g, make_timestamp({_YEAR}, b, c, d, e, f))",
    ("overlay", 3): _guard("c < 1", _BAD_OVERLAY, "overlay(a PLACING b FROM c)", "VARCHAR"),
    ("overlay", 4): _guard("c < 1 OR d < 0", _BAD_OVERLAY, "overlay(a PLACING b FROM c FOR d)", "VARCHAR"),
    # DuckDB would keep a combining accent behind its letter.
    ("reverse", 1): "array_to_string(list_reverse(string_split(a, '')), '')",
    ("sha256", 1): "unhex(sha256(a))",
    ("split_part", 3): _guard("c = 0", "field position must not be zero", _FIELD, "VARCHAR"),
    ("string_to_array", 2): """CASE WHEN a = '' THEN [] WHEN b = '' AND a IS NOT NULL THEN [a]
        ELSE string_split(a, coalesce(b, '')) END""",
    ("to_hex", 1): _guard("a < 0", "to_hex() needs a number of at least 0; use hex()", "lower(to_hex(a))", "VARCHAR"),
    # PostgreSQL keeps ß.
    ("upper", 1): """CAST(CASE WHEN contains(a, 'ß')
        THEN array_to_string(list_transform(string_split(a, 'ß'), lambda part: upper(part)), 'ß')
        ELSE upper(a) END AS VARCHAR)""",
}

# Where PostgreSQL fails, and DuckDB would return NaN or infinity. The arguments are x and y.
_OUTSIDE_DOMAIN = {
    **dict.fromkeys((("acos", 1), ("asin", 1), ("atanh", 1)), "abs(x) > 1 AND NOT isnan(x)"),
    **dict.fromkeys((("sin", 1), ("cos", 1), ("tan", 1), ("cot", 1)), "isinf(x)"),
    **dict.fromkeys((("ln", 1), ("log", 1), ("log10", 1)), "x <= 0"),
    **dict.fromkeys((("power", 2), ("pow", 2), ("^", 2)), "isfinite(x) AND isfinite(y) AND NOT isfinite(pow(x, y))"),
    ("acosh", 1): "x < 1",
    ("exp", 1): "isfinite(x) AND isinf(exp(x))",
    ("log", 2): "y IS NOT NULL AND x IS NOT NULL AND (x <= 0 OR x = 1 OR y <= 0)",
    ("sqrt", 1): "x < 0",
}


def apply_template(node: Node, _: Context) -> Node | None:
    arguments = get_arguments(node)
    template = _TEMPLATES.get((get_function_name(node), len(arguments)))
    if template is None or node["schema"]:  # In DuckDB's `device.ltrim('x')`, the schema is the first argument.
        return None
    return build(template, **dict(zip("abcdefg", arguments, strict=False)))


def check_domain(call: Node) -> None:
    """Make the first argument of a mathematical function fail if the arguments are outside the function's domain."""
    name = get_function_name(call)
    arguments = get_arguments(call)
    condition = _OUTSIDE_DOMAIN.get((name, len(arguments)))
    if condition is None or call["schema"]:
        return

    # The lambda names the argument only once, so that nested calls do not grow exponentially.
    operands = dict(zip("ab", map(dict, arguments), strict=False))
    numbers = ", ".join(f"CAST({operand} AS DOUBLE)" for operand in operands)
    checked = _guard(condition, f"input is out of range for {name}", "x", "DOUBLE")
    template = f"CAST(invoke(lambda {', '.join('xy'[: len(operands)])}: {checked}, {numbers}) AS DOUBLE)"
    replace_node(arguments[0], build(template, **operands))


def _check_position(node: Node, _: Context) -> None:
    for position in get_arguments(node)[1:]:
        checked = _guard("n < 1", "argument of nth_value must be greater than zero", "n", "BIGINT")
        replace_node(position, build(checked, n=dict(position)))


EDGE_CASE_RULES = {**{name: apply_template for name, _ in _TEMPLATES}, "nth_value": _check_position}
