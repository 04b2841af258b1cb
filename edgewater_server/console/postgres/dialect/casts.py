"""Rules for casts, including those to text that `||` and `concat()` imply."""

import json
import re

from edgewater.errors import quote_value
from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import build, get_arguments, get_function_name, replace_node
from edgewater_server.console.postgres.parameters import split_text_array
from lake.query.syntax.syntax_tree import Node

from .context import INTEGERS, TIMESTAMPTZ, UNKNOWN, Context
from .numbers import FLOATS, MIXED_SCALES, cast_to_scale, format_digits, get_scale, is_inexact, mark_inexact

_TEXTS = ("VARCHAR", UNKNOWN)
_REAL_BITS = 24
_PLAIN_NUMBER = re.compile(r"\s*[+-]?\d{1,18}(?:\.(\d{0,18}))?\s*", re.ASCII)
# DuckDB writes 1.0, nan and inf, and needs one more digit than PostgreSQL before it uses an exponent.
_DOUBLE_AS_TEXT = r"""replace(regexp_replace(regexp_replace(regexp_replace(CAST(x AS VARCHAR),
    '^(-?\d)(\d{15})\.(\d+)$', '\1.\2\3e+15'), '\.0$|\.?0*(e\+15)$', '\1'), '-?nan', 'NaN'), 'inf', 'Infinity')"""
# PostgreSQL writes "mons", only 1 in the singular, and a plus sign after a negative part.
_INTERVAL_AS_TEXT = r"""regexp_replace(regexp_replace(replace(CAST(x AS VARCHAR), 'month', 'mon'),
    '(-1 (?:year|mon|day))\b', '\1s', 'g'), '(-\d+ [a-z]+ )(\d)', '\1+\2', 'g')"""
TEXT_TEMPLATES = {"DOUBLE": _DOUBLE_AS_TEXT, "INTERVAL": _INTERVAL_AS_TEXT, "BLOB": r"'\x' || lower(hex(x))"}


def rewrite_cast(node: Node, context: Context) -> Node | None:
    """Return what replaces a cast, or None if DuckDB's is the same as PostgreSQL's."""
    target = node["type_expr"]
    name = target["type_name"].lower()
    value = node["child"]
    if node["try_cast"] or not context.read_spelling(node):
        return None  # TRY_CAST is DuckDB's own, and a cast without a place in the SQL is the parser's.

    if name == "float":
        return _cast_to_float(value, target, context)
    if name in ("decimal", "numeric"):
        return _cast_to_numeric(node, context)
    if name in ("varchar", "text", "bpchar", "char"):
        return _cast_to_text(value, target, context)
    if name in ("bytea", "blob"):
        return _cast_to_bytes(value, context)
    if name.startswith("time") and re.match(r"time\w*\s*\(\s*[1245]", context.read_spelling(target)):
        raise PostgresError("0A000", "a time can be cast only to 0, 3 or 6 decimal places")

    target_type = context.find_type(node)
    if target_type.endswith("[]") and (text := context.find_text(value) or "").lstrip().startswith("{"):
        return _cast_to_array(node, text, target_type)
    if target_type in INTEGERS:
        return _cast_to_integer(value, target_type, context)
    if target_type == "TIME" and context.find_type(value) == TIMESTAMPTZ:
        return node | {"child": build("CAST(x AS TIMESTAMP)", x=value)}
    if target_type == "TIMESTAMP" and context.find_type(value) in _TEXTS:
        # PostgreSQL ignores an offset, and DuckDB would convert the time to UTC.
        local = build(r"regexp_replace(x, '(:\d\d(?:\.\d+)?) ?(?:Z|[+-]\d\d(?::?\d\d)?)$', '\1')", x=value)
        return node | {"child": local}
    return None


def _cast_to_array(node: Node, text: str, target_type: str) -> Node:
    if target_type == "DECIMAL(18,3)[]":  # This is DuckDB's `numeric` without a scale.
        return build("CAST(x AS DECIMAL(38, 18)[])", x=read_array(text))
    return node | {"child": read_array(text)}


def _cast_to_float(value: Node, target: Node, context: Context) -> Node | None:
    if target["children"]:
        is_double = int(target["children"][0]["literal"]["text"]) > _REAL_BITS
    else:
        is_double = re.match(r"float\b", context.read_spelling(target)) is not None
    return build("CAST(x AS DOUBLE)" if is_double else "CAST(x AS FLOAT)", x=value)


def _cast_to_numeric(node: Node, context: Context) -> Node | None:
    value: Node = node["child"]
    source = context.find_type(value)
    if node["type_expr"]["children"]:
        is_float = source in FLOATS or is_inexact(source)
        return node | {"child": format_digits(value, source)} if is_float else None
    if source in FLOATS:
        return mark_inexact(build("CAST(x AS DOUBLE)", x=format_digits(value, source)))
    if source in INTEGERS:
        return cast_to_scale(value, 0)
    if get_scale(source) is not None:
        return value
    if value["class"] == "CONSTANT" and (match := _PLAIN_NUMBER.fullmatch(context.find_text(value) or "")):
        return cast_to_scale(value, len(match[1] or ""))
    return mark_inexact(build("CAST(x AS DOUBLE)", x=value))


def _cast_to_integer(value: Node, target_type: str, context: Context) -> Node | None:
    source = context.find_type(value)
    if source in _TEXTS:
        # DuckDB would round '1.5'. The remark makes it fail, and is part of its message.
        checked = build(r"regexp_replace(x, '.*[^\s\d+-].*', '\0 (not an integer)')", x=value)
    elif is_inexact(source):
        checked = format_digits(value, source)
    else:
        return None
    return build(f"CAST(x AS {target_type})", x=checked)


def _cast_to_text(value: Node, target: Node, context: Context) -> Node:
    if re.match(r"(bpchar|nchar|char|character)\b(?!\s+varying)", context.read_spelling(target)):
        raise PostgresError("0A000", "the type char(n), which pads with spaces, is not supported; use varchar(n)")
    if context.find_type(value).endswith("]"):
        raise PostgresError("0A000", "an array cannot be cast to text; use array_to_string()")
    text = _format_value(value, context) or build("CAST(x AS VARCHAR)", x=value)
    return build("left(x, n)", x=text, n=target["children"][0]) if target["children"] else text


def _format_value(value: Node, context: Context) -> Node | None:
    """Return `value` as PostgreSQL's text, or None if DuckDB's is the same."""
    source = context.find_type(value)
    if source == "FLOAT" or is_inexact(source) or value.get(MIXED_SCALES):
        what = "a real" if source == "FLOAT" else "a quotient, a mean or another numeric without a scale"
        raise PostgresError("0A000", f"{what} cannot be cast to text; give it a scale, as in round(x::numeric, 2)")
    return build(TEXT_TEMPLATES[source], x=value) if source in TEXT_TEMPLATES else None


def read_array(text: str) -> Node:
    """Return the list of texts that an array such as `{a,"b c"}` has."""
    try:
        items = split_text_array(text)
    except ValueError:
        raise PostgresError(
            "22P02", f"{quote_value(text)} is not an array of one dimension, such as '{{a,b}}'"
        ) from None
    # One constant keeps the syntax tree small, however long the array is.
    as_json = json.dumps([None if item is None else item.decode() for item in items])
    return build("CAST(CAST(x AS JSON) AS VARCHAR[])", x=as_json)


def _cast_to_bytes(value: Node, context: Context) -> Node | None:
    if context.find_type(value) not in _TEXTS:
        return None
    text = context.require_text(value, "text that is cast to bytea")
    if text is None:
        return None
    if re.fullmatch(r"\\x([0-9a-fA-F]{2})*", text):
        return build("unhex(x)", x=text[2:])
    if "\\" in text:
        raise PostgresError("22P02", r"write bytes in the hex format, as in '\x4142'")
    return build("encode(x)", x=text)


def rewrite_membership(node: Node, context: Context) -> None:
    """Give both sides of `= ANY(...)` or `IN (SELECT ...)` the type that PostgreSQL compares them in.

    DuckDB would take a time without a zone as UTC, and could round a number to the scale of the other side.
    """
    left = context.find_type(node["child"])
    if left not in ("DATE", "TIMESTAMP", TIMESTAMPTZ) and (left in INTEGERS or get_scale(left) is None):
        return
    right = context.find_type(build("(SELECT 1)") | {"subquery": node["subquery"]})
    scales = {get_scale(left), get_scale(right)}
    if left != right and TIMESTAMPTZ in (left, right):
        shared = TIMESTAMPTZ
    elif len(scales) == 2 and None not in scales and not is_inexact(left) and not is_inexact(right):
        shared = f"DECIMAL(38, {max(filter(None, scales))})"
    else:
        return
    items = build(f"(SELECT CAST(item AS {shared}) FROM (SELECT 1) AS items(item))")["subquery"]  # noqa: S608 - a type
    items["node"]["from_table"]["subquery"] = node["subquery"]
    node.update(child=build(f"CAST(x AS {shared})", x=node["child"]), subquery=items)


def rewrite_concatenation(node: Node, context: Context) -> None:
    arguments = get_arguments(node)
    is_operator = get_function_name(node) == "||"
    if is_operator and not any(context.find_type(argument) == "VARCHAR" for argument in arguments):
        # This joins bytes or lists, unless one side is a quoted constant.
        arguments = [argument for argument in arguments if context.find_type(argument) != "BLOB"]
    for argument in arguments:
        if context.find_type(argument).endswith("]") and not is_operator:
            raise PostgresError("0A000", "an array cannot be cast to text; use array_to_string() or array_cat()")
        if context.find_type(argument) == "BOOLEAN" and not is_operator:
            replace_node(argument, build("left(CAST(x AS VARCHAR), 1)", x=dict(argument)))
        elif text := _format_value(dict(argument), context):
            replace_node(argument, text)


CAST_RULES = dict.fromkeys(("||", "concat", "concat_ws"), rewrite_concatenation)
