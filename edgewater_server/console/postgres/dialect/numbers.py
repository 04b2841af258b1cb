"""Rules for arithmetic, rounding and aggregates.

PostgreSQL's `numeric` has any number of digits, and DuckDB's DECIMAL has 38 with a fixed point. A `numeric` whose scale
is not known in advance, such as a quotient or a mean, is therefore computed as a DOUBLE. It still has to round like a
`numeric`, also in an outer query. So it is marked by a cast to INEXACT, which the types follow, and `remove_marks()`
takes those casts out before the query runs.
"""

import re

from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import (
    build,
    format_failure,
    get_arguments,
    get_function_name,
    list_operands,
    make_call,
    replace_node,
)
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree

from .context import INTEGERS, TIMESTAMPTZ, UNKNOWN, Context
from .time_functions import subtract_times

FLOATS = ("FLOAT", "DOUBLE")
_INEXACT_SCALE = 21
INEXACT = f"DECIMAL(38, {_INEXACT_SCALE})"
_EXACT_SCALE_MAX = 18
MIXED_SCALES = "has_mixed_scales"
"""Set on a choice such as `coalesce(1.25, 0)`, whose values would each keep their scale in PostgreSQL."""
_MARK = "is_mark"
_QUOTIENT = "is_exact_quotient"
_BAD_BUCKETS = format_failure("'width_bucket() needs two different finite bounds, a count above 0, and no NaN'")
_BUCKET = f"""CAST(CASE WHEN x IS NULL OR low IS NULL OR high IS NULL OR n IS NULL THEN NULL
    WHEN n <= 0 OR low = high OR isnan(x) OR NOT isfinite(high - low) THEN {_BAD_BUCKETS}
    WHEN CASE WHEN low < high THEN x < low ELSE x > low END THEN 0
    WHEN CASE WHEN low < high THEN x >= high ELSE x <= high END THEN n + 1
    ELSE {{}} + 1 END AS INTEGER)"""


def get_scale(sql_type: str) -> int | None:
    """Return the number of decimal places of an integer or a `numeric`, or None for another type."""
    if match := re.fullmatch(r"DECIMAL\(\d+,(\d+)\)", sql_type):
        return int(match[1])
    return 0 if sql_type in (*INTEGERS, "UBIGINT", "HUGEINT", "UHUGEINT") else None


def is_inexact(sql_type: str) -> bool:
    return get_scale(sql_type) == _INEXACT_SCALE


def cast_to_scale(number: Node, scale: int) -> Node:
    """Return a DECIMAL with 20 digits before the point, so that DuckDB can combine any two without rounding."""
    return build(f"CAST(x AS DECIMAL({min(38, 20 + scale)}, {scale}))", x=number)


def mark_inexact(number: Node) -> Node:
    return build(f"TRY_CAST(x AS {INEXACT})", x=number) | {_MARK: True}


def remove_marks(query: Node) -> None:
    for node in walk_syntax_tree(query):
        while node.get(_MARK):
            replace_node(node, node["child"])


def format_digits(number: Node, sql_type: str) -> Node:
    """Return a float or an inexact `numeric` as text, with the digits that PostgreSQL keeps in a cast to `numeric`."""
    return build("printf(format, CAST(x AS DOUBLE))", x=number, format="%.6g" if sql_type == "FLOAT" else "%.15g")


def align_scales(values: list[Node], types: list[str]) -> bool:
    """Give numbers that share a column the largest of their scales, and return whether any had another.

    If their digits do not fit in 38 together, DuckDB would round them to the smaller scale.
    """
    scales = {get_scale(sql_type) for sql_type in types if sql_type != UNKNOWN}
    if None in scales or len(scales) < 2:
        return False
    scale = max(filter(None, scales))
    for value in values:
        if scale == _INEXACT_SCALE:
            replace_node(value, mark_inexact(build("CAST(x AS DOUBLE)", x=dict(value))))
        else:
            replace_node(value, cast_to_scale(dict(value), scale))
    return True


def rewrite_choice(node: Node, context: Context) -> None:
    """Rewrite CASE, `coalesce`, `greatest` and `least`."""
    if node["class"] == "CASE":
        values = [node["else_expr"], *(check["then_expr"] for check in node["case_checks"])]
    else:
        values = list_operands(node)
    node[MIXED_SCALES] = align_scales(values, [context.find_type(value) for value in values])


def _rewrite_neighbor(node: Node, context: Context) -> None:
    """DuckDB would round the default of `lag` or `lead` to the scale of the value."""
    values = get_arguments(node)[::2]
    if len(values) == 2:
        align_scales(values, [context.find_type(value) for value in values])


def rewrite_comparison(node: Node, context: Context) -> None:
    """Compare a `real` with a fraction as a DOUBLE, and an inexact `numeric` without its rounding error."""
    operands = list_operands(node)
    if any(operand.get("literal", {}).get("kind") == "NUMERIC" for operand in operands):
        _widen_reals(node, context)
    for operand in operands:
        is_computed = operand.get(_MARK) and operand["child"]["class"] == "FUNCTION"
        if is_computed and not operand.get(_QUOTIENT):
            replace_node(operand, build("CAST(x AS DOUBLE)", x=format_digits(dict(operand), INEXACT)))


def _widen_reals(node: Node, context: Context) -> None:
    """Make `real` a DOUBLE where it meets another type of number. DuckDB would make the other number a `real`."""
    operands = list_operands(node)
    types = [context.find_type(operand) for operand in operands]
    if any(get_scale(sql_type) is not None for sql_type in types):
        for operand, sql_type in zip(operands, types, strict=True):
            if sql_type == "FLOAT":
                replace_node(operand, build("CAST(x AS DOUBLE)", x=dict(operand)))


def _rewrite_arithmetic(node: Node, context: Context) -> Node | None:
    if len(get_arguments(node)) != 2:
        return None

    _widen_reals(node, context)
    operator = get_function_name(node)
    left, right = get_arguments(node)
    types = [context.find_type(left), context.find_type(right)]

    if operator == "/" and "INTERVAL" in types:
        return None
    if operator == "-" and TIMESTAMPTZ in types and "INTERVAL" not in types:
        return subtract_times(left, right)
    if types == ["DATE", "DATE"]:
        return _narrow_integer(node, context)

    scales = [scale for scale in map(get_scale, types) if scale is not None]
    if len(scales) < 2 or all(sql_type in INTEGERS for sql_type in types):
        # `//` divides floats like `/`, but fails for a divisor of 0.
        return build("a // b", a=left, b=right) if operator == "/" else None
    if operator == "%":
        return build("a % b", a=_make_exact(left, context), b=_make_exact(right, context))
    if operator == "/" and max(scales) <= _EXACT_SCALE_MAX:
        # Whole numbers are exact as floats, so that 0.3 / 0.1 is 3.
        factor = f"1e{max(scales)}"
        quotient = build(f"round(CAST(a AS DOUBLE) * {factor}) // round(CAST(b AS DOUBLE) * {factor})", a=left, b=right)
        return mark_inexact(quotient) | {_QUOTIENT: True}

    scale = sum(scales) if operator == "*" else max(scales)
    if scale <= _EXACT_SCALE_MAX:
        if operator != "*":
            return None
        # DuckDB keeps a product within 18 digits if its factors are, which the epoch in milliseconds exceeds.
        wide_left = cast_to_scale(left, scales[0])
        return cast_to_scale(build("a * b", a=wide_left, b=right), scale)

    operator = operator.replace("/", "//")
    return mark_inexact(build(f"CAST(a AS DOUBLE) {operator} CAST(b AS DOUBLE)", a=left, b=right))


def _make_exact(number: Node, context: Context) -> Node:
    sql_type = context.find_type(number)
    if not is_inexact(sql_type):
        return number
    return build(f"CAST(x AS DECIMAL(38, {_EXACT_SCALE_MAX}))", x=format_digits(number, sql_type))


def _rewrite_rounding(node: Node, context: Context) -> Node | None:
    """Rewrite `round`, `trunc`, `floor`, `ceil` and `sign`."""
    name = get_function_name(node)
    if not get_arguments(node):
        return None

    number, *places = get_arguments(node)
    sql_type = context.find_type(number)
    if sql_type in FLOATS and not places:
        if name == "round":
            return build("round_even(CAST(x AS DOUBLE), 0)", x=number)
        return build(f"CAST({name}(x) AS DOUBLE)", x=number)
    if sql_type in INTEGERS and not places:
        return build(f"CAST({name}(x) AS DOUBLE)", x=number)
    if name == "sign":
        return build("CAST(sign(x) AS DECIMAL(1, 0))", x=number)
    if number.get(_QUOTIENT) and name in ("floor", "ceil", "ceiling"):
        # This is how tools group by time. It needs no correction, and 15 digits would lose the microseconds.
        return cast_to_scale(make_call(name, number), 0)

    if get_scale(sql_type) is None:
        return None
    if any(context.is_null(place) for place in places):
        return build("CAST(NULL AS DECIMAL)")

    scale = _read_places(places, context)
    if name == "round" and scale is not None:
        digits = format_digits(number, sql_type) if is_inexact(sql_type) else number
        return cast_to_scale(digits, scale)
    exact = cast_to_scale(number, 0) if get_scale(sql_type) == 0 else _make_exact(number, context)
    rounded = make_call(name, exact, *places)
    return rounded if scale is None else cast_to_scale(rounded, scale)


def _read_places(places: list[Node], context: Context) -> int | None:
    """Return the scale that the optional second argument of `round` asks for, if that is known and not negative."""
    if not places:
        return 0
    node = places[0]["child"] if places[0]["class"] == "CAST" else places[0]
    if node["class"] == "PARAMETER":
        text = str(context.values[node["identifier"]])
    else:
        text = node.get("literal", {}).get("text", "")
    return int(text) if re.fullmatch("[0-9]{1,2}", text) else None


def _rewrite_sum(node: Node, context: Context) -> Node | None:
    """A sum of small integers is a `bigint`, and so is divided as an integer. That of `real` is a `real`."""
    types = [context.find_type(argument) for argument in get_arguments(node)]
    if types == ["FLOAT"]:
        return build("CAST(x AS FLOAT)", x=dict(node))
    if len(types) == 1 and types[0] in INTEGERS and types[0] not in ("UINTEGER", "BIGINT"):
        return build("CAST(x AS BIGINT)", x=dict(node))
    return None


def _narrow_integer(node: Node, _: Context) -> Node:
    """Make a result an `integer` that is a BIGINT in DuckDB, because that decides how its sum is divided."""
    return build("CAST(x AS INTEGER)", x=dict(node))


def _rewrite_statistic(node: Node, context: Context) -> Node | None:
    """A mean or a variance of integers or of `numeric` is a `numeric`."""
    scales = [get_scale(context.find_type(argument)) for argument in get_arguments(node)]
    return None if None in scales else mark_inexact(dict(node))


def _rewrite_power(node: Node, context: Context) -> Node | None:
    """A root, a power or a logarithm is a `numeric` if an argument is one and none is a float."""
    are_integers = all(context.find_type(argument) in INTEGERS for argument in get_arguments(node))
    return None if are_integers else _rewrite_statistic(node, context)


def _rewrite_mod(node: Node, context: Context) -> Node | None:
    if len(get_arguments(node)) != 2:
        raise PostgresError("42883", "mod() takes two arguments")
    left, right = get_arguments(node)
    return _rewrite_arithmetic(build("a % b", a=left, b=right), context)


def _rewrite_width_bucket(node: Node, context: Context) -> Node:
    if len(get_arguments(node)) != 4:
        raise PostgresError("0A000", "width_bucket() supports only a number, two bounds and a count; use CASE")
    *numbers, count = get_arguments(node)
    scales = [get_scale(context.find_type(number)) for number in numbers]

    if all(scale is not None and scale <= _EXACT_SCALE_MAX for scale in scales):
        # The remainder is exact, so that 0.3 is in the bucket that starts at 0.3.
        x, low, high = (cast_to_scale(number, max(filter(None, scales), default=0)) for number in numbers)
        index = "round((n * (x - low) - n * (x - low) % (high - low)) / (high - low))"
    else:
        x, low, high = (build("CAST(x AS DOUBLE)", x=number) for number in numbers)
        index = "floor(n * (x - low) / (high - low))"
    return build(_BUCKET.format(index), x=x, low=low, high=high, n=build("CAST(x AS INTEGER)", x=count))


NUMBER_RULES = {
    **dict.fromkeys(("+", "-", "*", "/", "%"), _rewrite_arithmetic),
    **dict.fromkeys(("round", "trunc", "floor", "ceil", "ceiling", "sign"), _rewrite_rounding),
    **dict.fromkeys(("avg", "stddev", "stddev_samp", "stddev_pop"), _rewrite_statistic),
    **dict.fromkeys(("variance", "var_samp", "var_pop"), _rewrite_statistic),
    **dict.fromkeys(("^", "power", "pow", "sqrt", "exp", "ln", "log", "log10"), _rewrite_power),
    **dict.fromkeys(("length", "char_length", "character_length", "octet_length"), _narrow_integer),
    **dict.fromkeys(("strpos", "position", "ntile"), _narrow_integer),
    **dict.fromkeys(("greatest", "least"), rewrite_choice),
    **dict.fromkeys(("lag", "lead"), _rewrite_neighbor),
    "sum": _rewrite_sum,
    "mod": _rewrite_mod,
    "width_bucket": _rewrite_width_bucket,
}
