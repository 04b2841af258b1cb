"""Split a client's SQL into statements, and parse those that concern the session instead of the data.

Nothing here protects the lake. Every query still passes the lake's guard, which admits only one SELECT.

Limits: a statement has at most SQL_CHARACTERS_MAX characters.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from edgewater.errors import LimitError, quote_value

from .errors import PostgresError
from .parameters import PARAMETERS_MAX
from .tokens import Token, tokenize

SQL_CHARACTERS_MAX = 100_000

_WRITES = {
    "alter", "analyze", "comment", "create", "delete", "drop", "grant", "insert", "merge", "refresh", "reindex",
    "revoke", "truncate", "update", "vacuum",
}  # fmt: skip
_UNSUPPORTED = {"call", "declare", "do", "execute", "explain", "fetch", "listen", "lock", "move", "notify", "prepare"}
_TRANSACTION_VERBS = {
    "begin": "begin",
    "commit": "commit",
    "end": "commit",
    "rollback": "rollback",
    "abort": "rollback",
}
_SPELLED_OUT_SETTINGS = {
    ("time", "zone"): "timezone",
    ("transaction", "isolation", "level"): "transaction_isolation",
    ("session", "authorization"): "session_authorization",
    ("names",): "client_encoding",
    ("schema",): "search_path",
}
_ISOLATION_LEVELS = ("serializable", "repeatable read", "read committed", "read uncommitted")


@dataclass(frozen=True, slots=True)
class Statement:
    """One statement.

    Attributes:
        kind: "query", "copy", "empty", "set_config", or the command in lower case, such as "rollback to".
        name: The setting, savepoint, prepared statement or portal that it names, or None for ALL.
        value: The setting's new value, or None for its default.
        is_local: Whether the value lasts only until the end of the transaction.
        parameters: The numbers of the parameters (`$1`) that occur in it.
    """

    kind: str
    sql: str = ""
    name: str | None = None
    value: str | None = None
    is_local: bool = False
    parameters: frozenset[int] = frozenset()


def split_statements(sql: str) -> list[str]:
    """Return the statements between semicolons, without the comments around them and without empty ones."""
    statements = []
    start = end = -1
    for token in tokenize(sql):
        if token.text != ";":
            start, end = token.start if start < 0 else start, token.start + len(token.text)
        elif start >= 0:
            statements.append(sql[start:end])
            start = -1
    return statements if start < 0 else [*statements, sql[start:end]]


class _Parser:
    """Consumes the tokens of one statement from the left."""

    def __init__(self, tokens: Sequence[Token]) -> None:
        self._tokens = tokens
        self._position = 0

    @property
    def is_at_end(self) -> bool:
        return self._position == len(self._tokens)

    @property
    def next_kind(self) -> str | None:
        return None if self.is_at_end else self._tokens[self._position].kind

    def accept(self, *words: str) -> bool:
        """Consume `words` if they come next, and return whether they did."""
        following = self._tokens[self._position : self._position + len(words)]
        found = tuple(token.text.lower() for token in following) == words
        self._position += len(words) if found else 0
        return found

    def take(self, *kinds: str) -> str:
        """Consume a token of one of the `kinds`, and return its value."""
        if self.next_kind not in kinds:
            raise self.build_error()
        kind, text, _ = self._tokens[self._position]
        self._position += 1
        if kind in ("string", "name"):
            return text.lstrip("eE")[1:-1].replace(text[-1] * 2, text[-1])
        return text.lower()

    def take_name(self) -> str:
        return self.take("word", "name")

    def take_name_or_all(self) -> str | None:
        return None if self.accept("all") else self.take_name()

    def build_error(self) -> PostgresError:
        place = "end of input" if self.is_at_end else f"or near {quote_value(self._tokens[self._position].text)}"
        return PostgresError("42601", f"syntax error at {place}")


def parse_statement(sql: str) -> Statement:
    """Classify one statement from `split_statements()`. Raise PostgresError if it is malformed or not supported."""
    if len(sql) > SQL_CHARACTERS_MAX:
        raise LimitError("the query's length", len(sql), SQL_CHARACTERS_MAX, "run it with `edgewater query`")
    tokens = list(tokenize(sql))
    if not tokens:
        return Statement("empty")
    verb = tokens[0].text.lower()
    if verb in _WRITES:
        raise PostgresError("25006", f"cannot execute {verb.upper()}: the lake is read-only on this port")
    if verb in _UNSUPPORTED:
        raise PostgresError("0A000", f"{verb.upper()} is not supported; this port runs SELECT statements")
    parser = _Parser(tokens)
    statement = _parse_transaction_command(parser) or _parse_cleanup(parser) or _parse_setting_command(parser)
    if statement is None:
        numbers = frozenset(_parse_parameter(token.text) for token in tokens if token.kind == "parameter")
        return Statement("copy" if verb == "copy" else "query", sql, parameters=numbers)
    if not parser.is_at_end:
        raise parser.build_error()
    return replace(statement, sql=sql)


def _parse_parameter(text: str) -> int:
    if len(text) > 10 or not 1 <= int(text[1:]) <= PARAMETERS_MAX:
        raise PostgresError("42P02", f"there is no parameter {text[:20]}")
    return int(text[1:])


def _parse_transaction_command(parser: _Parser) -> Statement | None:
    if parser.accept("start", "transaction"):
        return Statement("start transaction", value=_parse_transaction_modes(parser))
    if parser.accept("savepoint"):
        return Statement("savepoint", name=parser.take_name())
    if parser.accept("release"):
        parser.accept("savepoint")
        return Statement("release", name=parser.take_name())
    kind = next((kind for verb, kind in _TRANSACTION_VERBS.items() if parser.accept(verb)), None)
    if kind is None:
        return None
    if not parser.accept("work"):
        parser.accept("transaction")
    if kind == "begin":
        return Statement(kind, value=_parse_transaction_modes(parser))
    if kind == "rollback" and parser.accept("to"):
        parser.accept("savepoint")
        return Statement("rollback to", name=parser.take_name())
    parser.accept("and", "no", "chain")
    return Statement(kind)


def _parse_transaction_modes(parser: _Parser) -> str | None:
    """Return the isolation level, if there is one. The other modes make no difference to a reader."""
    level = None
    others = (",", "read only", "read write", "deferrable", "not deferrable")
    while True:
        if parser.accept("isolation", "level"):
            level = next((name for name in _ISOLATION_LEVELS if parser.accept(*name.split())), None)
            if level is None:
                raise parser.build_error()
        elif not any(parser.accept(*mode.split()) for mode in others):
            return level


def _parse_cleanup(parser: _Parser) -> Statement | None:
    """Parse the statements with which connection pools reset a session."""
    if parser.accept("deallocate"):
        parser.accept("prepare")
        return Statement("deallocate", name=parser.take_name_or_all())
    if parser.accept("close"):
        return Statement("close", name=parser.take_name_or_all())
    if parser.accept("unlisten"):
        return Statement("unlisten", name=None if parser.accept("*") else parser.take_name())
    if parser.accept("discard"):
        targets = ("all", "plans", "sequences", "temp", "temporary")
        if target := next((target for target in targets if parser.accept(target)), None):
            return Statement("discard", name=None if target == "all" else target.removesuffix("orary"))
        raise parser.build_error()
    return None


def _parse_setting_command(parser: _Parser) -> Statement | None:
    if parser.accept("show", "tables") or parser.accept("show", "all", "tables"):
        return None  # These are DuckDB's.
    for verb in ("show", "reset"):
        if parser.accept(verb):
            return Statement(verb, name=None if parser.accept("all") else _parse_setting_name(parser))
    if parser.accept("select", "set_config", "(") or parser.accept("select", "pg_catalog", ".", "set_config", "("):
        return _parse_set_config(parser)
    return _parse_set(parser) if parser.accept("set") else None


def _parse_setting_name(parser: _Parser) -> str:
    for words, name in _SPELLED_OUT_SETTINGS.items():
        if parser.accept(*words):
            return name
    parts = [parser.take_name()]
    while parser.accept("."):
        parts.append(parser.take_name())
    return ".".join(parts).lower()


def _parse_set(parser: _Parser) -> Statement:
    if parser.accept("session", "authorization"):
        return Statement("set", name="session_authorization", value=_parse_setting_value(parser))
    is_local = not parser.accept("session") and parser.accept("local")
    is_default = parser.accept("characteristics", "as", "transaction")
    if is_default or parser.accept("transaction"):
        level = _parse_transaction_modes(parser)
        name = "default_transaction_isolation" if is_default else "transaction_isolation"
        return Statement("set", name=name if level else None, value=level)
    name = _parse_setting_name(parser)
    if not parser.accept("to"):
        parser.accept("=")
    is_reset = name == "timezone" and parser.accept("local")
    return Statement("set", name=name, value=None if is_reset else _parse_setting_value(parser), is_local=is_local)


def _parse_setting_value(parser: _Parser) -> str | None:
    if parser.accept("default"):
        return None
    items: list[str] = []
    while not items or parser.accept(","):
        sign = "-" if not parser.accept("+") and parser.accept("-") else ""
        items.append(sign + parser.take("word", "name", "string", "number"))
    return ", ".join(items)


def _parse_set_config(parser: _Parser) -> Statement:
    arguments = []
    for kind, closing in (("string", ","), ("string", ","), ("word", ")")):
        if parser.next_kind == kind:
            argument = parser.take(kind)
            arguments += [argument] if parser.accept(closing) else []
    if len(arguments) < 3 or not parser.is_at_end:
        raise PostgresError("0A000", "set_config() is supported only on its own and with constants; use SET")
    name, value, is_local = arguments
    return Statement("set_config", name=name.lower(), value=value, is_local=is_local == "true")
