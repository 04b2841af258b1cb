"""Rules for LIKE, SIMILAR TO, `~`, `substring()` and string constants with escapes."""

import re

from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import (
    build,
    format_failure,
    get_arguments,
    get_function_name,
    make_call,
    make_string,
    replace_node,
)
from edgewater_server.console.postgres.tokens import tokenize
from lake.query.syntax.syntax_tree import Node

from .context import Context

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


def _rewrite_match(node: Node, context: Context) -> None:
    """In the pattern of `~`, a dot also matches a line break."""
    if context.read_spelling(node).startswith(("~", "!~")):
        pattern = get_arguments(node)[1]
        replace_node(pattern, build("'(?s)' || x", x=dict(pattern)))


def _rewrite_substring(node: Node, _: Context) -> Node | None:
    """A start before 1 counts on to the left in PostgreSQL, and from the end in DuckDB."""
    match get_arguments(node):
        case [text, start]:
            return build("substring(x, CASE WHEN s < 1 THEN 1 ELSE s END)", x=text, s=start)
        case [text, start, length]:
            template = f"""CASE WHEN n < 0 THEN CAST({_NEGATIVE_LENGTH} AS VARCHAR)
                WHEN s < 1 THEN substring(x, 1, CASE WHEN s + n < 1 THEN 0 ELSE s + n - 1 END)
                ELSE substring(x, s, n) END"""
            return build(template, x=text, s=start, n=length)
    return None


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
    "regexp_matches": _rewrite_match,
    "regexp_full_match": _rewrite_similar,
}
