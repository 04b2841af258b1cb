"""Divide SQL into tokens by PostgreSQL's rules, so that nothing in a string or a comment is taken for SQL."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from edgewater.errors import quote_value

from .errors import PostgresError

_TOKEN = re.compile(
    r"""(?P<space>\s+|--[^\n\r]*)
    |(?P<comment>/\*)
    |(?P<string>[eE]'(?:[^'\\]|\\.|'')*+'|'(?:[^']|'')*+')
    |(?P<name>"(?:[^"]|"")*+")
    |(?P<unterminated>[eE]?'|")
    |(?P<dollars>\$(?:[^\W\d]\w*+)?\$)
    |(?P<parameter>\$[0-9]+)
    |(?P<word>[^\W\d][\w$]*)
    |(?P<number>[0-9]+(?:\.[0-9]+)?)
    |(?P<symbol>.)""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_MARK = re.compile(r"/\*|\*/")


class Token(NamedTuple):
    kind: str
    text: str
    start: int


def tokenize(sql: str) -> Iterator[Token]:
    """Yield all but white space and comments. Raise PostgresError if a string or a comment does not end."""
    position = 0
    while match := _TOKEN.match(sql, position):
        kind = str(match.lastgroup)
        position = match.end()
        if kind == "comment":
            position = _skip_comment(sql, match.start())
        elif kind == "dollars" and (closing := sql.find(match[0], position)) >= 0:
            position = closing + len(match[0])
            yield Token(kind, sql[match.start() : position], match.start())
        elif kind in ("dollars", "unterminated"):
            raise PostgresError("42601", f"unterminated quoted text at or near {quote_value(sql[match.start() :])}")
        elif kind != "space":
            yield Token(kind, match[0], match.start())


def _skip_comment(sql: str, start: int) -> int:
    depth = 0
    for mark in _COMMENT_MARK.finditer(sql, start):
        depth += 1 if mark[0] == "/*" else -1
        if depth == 0:
            return mark.end()
    raise PostgresError("42601", "unterminated /* comment")
