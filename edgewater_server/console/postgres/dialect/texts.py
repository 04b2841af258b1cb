"""Rules for LIKE, SIMILAR TO, `format()`, `substring()` and string constants with escapes."""

import re
from itertools import groupby

from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import (
    build,
    format_failure,
    get_arguments,
    get_function_name,
    make_call,
    make_string,
)
from edgewater_server.console.postgres.tokens import tokenize
from lake.query.syntax.syntax_tree import Node

from .casts import rewrite_concatenation
from .context import Context
from .regexes import extract_match

LIKE_FUNCTIONS = {"~~": "like_escape", "!~~": "not_like_escape", "~~*": "ilike_escape", "!~~*": "not_ilike_escape"}

_SIMILAR_PART = re.compile(r"\\.?|\[\^?\]?(?:\[:\w+:\]|[^\]])*\]|.", re.DOTALL)
_SIMILAR_SYMBOLS = {"%": ".*", "_": ".", ".": r"\.", "^": r"\^", "$": r"\$", "(": "(?:", "\\": ""}
_ESCAPE = re.compile(r"''|\\(?:[0-7]{1,3}|x[0-9a-fA-F]{1,2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|.)", re.DOTALL)
_NEGATIVE_LENGTH = format_failure("'negative substring length not allowed'")
_CONTROL_CHARACTERS = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t"}


def _rewrite_like(node: Node, context: Context) -> Node | None:
    """A backslash is the default escape character in PostgreSQL. DuckDB has none."""
    text, pattern = get_arguments(node)
    if "\\" not in (context.find_text(pattern) or "\\"):
        return None  # DuckDB skips files only for a plain LIKE.
    return make_call(LIKE_FUNCTIONS[get_function_name(node)], text, pattern, make_string("\\"))


def _rewrite_similar(node: Node, context: Context) -> Node | None:
    """The pattern of SIMILAR TO has LIKE's wildcards in PostgreSQL. DuckDB takes it for a regular expression."""
    if not context.read_spelling(node).startswith(("similar", "not")):
        return None
    text, pattern_node = get_arguments(node)
    pattern = context.require_text(pattern_node, "the pattern of SIMILAR TO")
    if pattern is None:
        return None
    parts = _SIMILAR_PART.findall(pattern)
    if any(re.search(r'\\(?![dDsSwW])[\w"](?<!_)', part) for part in parts):
        raise PostgresError("0A000", r"SIMILAR TO supports a backslash only before a symbol and in \d, \s and \w")
    expression = "".join(_SIMILAR_SYMBOLS.get(part, part) for part in parts)
    return build("regexp_full_match(x, pattern)", x=text, pattern=f"(?s){expression}")


def _rewrite_format(node: Node, context: Context) -> Node | None:
    """Turn `format()` into `concat()`. DuckDB's has the placeholders of Python."""
    if not get_arguments(node):
        return None
    format_node, *values = get_arguments(node)
    text = context.require_text(format_node, "the first argument of format()")
    if text is None:
        return build("CAST(NULL AS VARCHAR)")

    parts = re.split("(%.?)", text)
    if parts.count("%s") != len(values) or not set(parts[1::2]) <= {"%s", "%%"}:
        raise PostgresError("0A000", "format() supports only %% and one %s for each value; use printf() or concat()")

    remaining = iter(values)
    pieces: list[Node] = []
    for is_value, group in groupby(parts, lambda part: part == "%s"):
        pieces.append(next(remaining) if is_value else make_string("".join(group).replace("%%", "%")))
    call = make_call("concat", *pieces)
    rewrite_concatenation(call, context)
    return call


def _rewrite_substring(node: Node, context: Context) -> Node | None:
    """A start before 1 counts on to the left in PostgreSQL, and from the end in DuckDB. A text is a pattern."""
    arguments = get_arguments(node)
    if get_function_name(node) == "substring" and len(arguments) > 1 and _is_text(arguments[1], context):
        if len(arguments) > 2:
            raise PostgresError("0A000", "substring() does not support an escape; use substring(x FROM pattern)")
        return extract_match(arguments[0], arguments[1], context)

    match arguments:
        case [text, start]:
            return build("substring(x, CASE WHEN s < 1 THEN 1 ELSE s END)", x=text, s=start)
        case [text, start, length]:
            template = f"""CASE WHEN n < 0 THEN CAST({_NEGATIVE_LENGTH} AS VARCHAR)
                WHEN s < 1 THEN substring(x, 1, CASE WHEN s + n < 1 THEN 0 ELSE s + n - 1 END)
                ELSE substring(x, s, n) END"""
            return build(template, x=text, s=start, n=length)
    return None


def _is_text(node: Node, context: Context) -> bool:
    return context.find_text(node) is not None or context.find_type(node) == "VARCHAR"


def rewrite_escapes(constant: Node, context: Context) -> Node | None:
    """Return the value of a constant such as `E'\\u00e9'`, of whose escapes DuckDB knows only some."""
    if not context.read_spelling(constant).startswith("e'"):
        return None
    source = next(tokenize(context.sql.encode()[constant["query_location"] :].decode())).text[2:-1]
    try:
        # An escape can be one byte of a character.
        return make_string(_ESCAPE.sub(_unescape, source).encode(errors="surrogateescape").decode())
    except ValueError:
        raise PostgresError("22025", "a string has an escape that is not a character of UTF-8") from None


def _unescape(match: re.Match[str]) -> str:
    escape = match[0][1:]
    if escape[0] in "uU":
        return chr(int(escape[1:], 16))
    if escape[0] in "01234567":
        code = int(escape, 8) & 0xFF
    elif len(escape) > 1:
        code = int(escape[1:], 16)
    else:
        return _CONTROL_CHARACTERS.get(escape, escape)
    return bytes([code]).decode(errors="surrogateescape")


TEXT_RULES = {
    **dict.fromkeys(LIKE_FUNCTIONS, _rewrite_like),
    **dict.fromkeys(("substring", "substr"), _rewrite_substring),
    "format": _rewrite_format,
    "regexp_full_match": _rewrite_similar,
}
