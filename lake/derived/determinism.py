"""Recognize queries whose results can differ between two runs over the same rows. They cannot be stored."""

from __future__ import annotations

from edgewater.errors import RejectError
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree
from lake.query.views.saved_queries import HASH_ADVICE, parse_query

__all__ = ["CLOCK_FUNCTIONS", "VOLATILE_FUNCTIONS", "check_determinism", "is_deterministic"]

VOLATILE_FUNCTIONS = frozenset(
    {
        "current_connection_id",
        "current_query",
        "current_query_id",
        "current_transaction_id",
        "currval",
        "gen_random_uuid",
        "nextval",
        "random",
        "setseed",
        "setval",
        "sleep_ms",
        "stats",
        "txid_current",
        "uuid",
        "uuidv4",
        "uuidv7",
        "vector_type",
        "write_log",
    }
)
"""What DuckDB flags as VOLATILE, except `error`. A test compares this list with DuckDB's, which is slow to query."""

_CLOCK_KEYWORDS = frozenset({"current_date", "current_time", "current_timestamp", "localtime", "localtimestamp"})
CLOCK_FUNCTIONS = _CLOCK_KEYWORDS | {
    "ago",
    "current_localtime",
    "current_localtimestamp",
    "get_current_time",
    "get_current_timestamp",
    "now",
    "pg_conf_load_time",
    "pg_postmaster_start_time",
    "today",
    "transaction_timestamp",
}
"""DuckDB has no flag for these: `ago` is a macro, and `now` has the same flag as `time_bucket`."""

_CLOCK_ADVICE = "use ts or received_at, and compare with the current time when you query the table"


def check_determinism(table: str, query: str) -> None:
    """Raise RejectError if `query` reads the clock, calls a volatile function or takes a sample."""
    for node in walk_syntax_tree(parse_query(table, query)):
        if reason := _explain(node):
            raise RejectError(reason)


def is_deterministic(tree: object) -> bool:
    """Return False if a part of a syntax tree reads the clock, calls a volatile function or takes a sample."""
    return not any(map(_explain, walk_syntax_tree(tree)))


def _count_arguments(call: Node) -> int:
    """The parser takes `ts` in `ts.age()` for a schema, although it is the first argument."""
    return len(call["arguments"]) + (call["schema"].lower() not in ("", "main", "system"))


def _explain(node: Node) -> str:
    if node.get("sample"):
        return "SAMPLE is not deterministic; filter by a hash instead, such as hash(device, ts) % 10 = 0"
    name = str(node.get("function_name", "")).lower()
    if name in VOLATILE_FUNCTIONS:
        return f"{name}() is not deterministic; {HASH_ADVICE}"
    if name in CLOCK_FUNCTIONS:
        return f"{name}() is not deterministic; {_CLOCK_ADVICE}"
    if name == "age" and _count_arguments(node) == 1:
        return f"age() with one argument is not deterministic; {_CLOCK_ADVICE}"
    path = node.get("column_names") or [""]
    if node.get("type") == "COLUMN_REF" and len(path) == 1 and path[0].lower() in _CLOCK_KEYWORDS:
        return f"{path[0].lower()} is not deterministic; {_CLOCK_ADVICE}"
    return ""
