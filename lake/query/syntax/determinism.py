"""Recognize queries whose results can differ between two runs over the same rows. They cannot be stored."""

from lake.query.syntax.syntax_tree import Node, walk_syntax_tree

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

CLOCK_KEYWORDS = frozenset({"current_date", "current_time", "current_timestamp", "localtime", "localtimestamp"})
"""Functions that are called without parentheses, unless a column has the same name."""
_CLOCK_FUNCTIONS = CLOCK_KEYWORDS | {
    "ago",
    "current_localtime",
    "current_localtimestamp",
    "get_current_time",
    "get_current_timestamp",
    "mean_of",
    "now",
    "pg_conf_load_time",
    "pg_postmaster_start_time",
    "today",
    "transaction_timestamp",
}
"""DuckDB has no flag for these: `ago` is a macro, and `now` has the same flag as `time_bucket`."""


def is_deterministic(tree: object) -> bool:
    """Return False if a part of a syntax tree reads the clock, calls a volatile function or takes a sample."""
    return not any(map(name_nondeterminism, walk_syntax_tree(tree)))


def name_nondeterminism(node: Node) -> str:
    """Return the function or keyword by which one node is not deterministic, or an empty string."""
    if node.get("sample"):
        return "SAMPLE"
    if node.get("type") == "COLUMN_REF":
        keyword = ".".join(node["column_names"]).lower()
        return keyword if keyword in CLOCK_KEYWORDS else ""

    name: str = node.get("function_name", "").lower()
    is_age_now = name == "age" and _count_arguments(node) == 1
    return name if name in VOLATILE_FUNCTIONS or name in _CLOCK_FUNCTIONS or is_age_now else ""


def explain_nondeterminism(name: str) -> str:
    """Return the error, with advice, for a result of `name_nondeterminism()`."""
    if name == "SAMPLE":
        return "SAMPLE is not deterministic; filter by a hash instead, such as hash(device, ts) % 10 = 0"
    if name in VOLATILE_FUNCTIONS:
        return (
            f"{name}() is not deterministic; compute the value from the row, for example with hash(device, ts) >> 1 "
            "for an id, or hash(device, ts) / 2 ** 64 for a number from 0 to 1"
        )

    call = name if name in CLOCK_KEYWORDS else f"{name}()"
    if name == "age":
        call += " with one argument"
    advice = "use ts or received_at, and compare with the current time when you query the table"
    return f"{call} is not deterministic; {advice}"


def _count_arguments(call: Node) -> int:
    """The parser takes `ts` in `ts.age()` for a schema, although it is the first argument."""
    return len(call["arguments"]) + (call["schema"].lower() not in ("", "main", "system"))
