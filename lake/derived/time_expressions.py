"""Recognize expressions that move a time by a bounded amount, such as `time_bucket()` or adding an interval."""

import copy
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

from edgewater.errors import RejectError
from lake.derived.plan import DAY_US, HOUR_US, Shift
from lake.query.engine import open_in_memory_session
from lake.query.syntax.bucket_calls import is_plain_constant
from lake.query.syntax.sql_parser import evaluate_interval
from lake.query.syntax.syntax_tree import Node, format_query, parse_template, walk_syntax_tree

ZONE_MARGIN_US = 16 * HOUR_US
"""No time zone has ever been further from UTC."""
CLOCK_CHANGE_MARGIN_US = 3 * HOUR_US
"""A local day can be longer than 24 hours, and its start can be ambiguous."""
_MONTH_MARGIN_US = 3 * DAY_US
_MARGINS_BY_TYPE_US = {"VARCHAR": CLOCK_CHANGE_MARGIN_US, "INTERVAL": _MONTH_MARGIN_US}
"""The third argument of `time_bucket()` is a zone or an offset. Otherwise it is an origin, which needs no margin."""
_NO_MARGIN = "has_no_inferred_margin"
_IS_LOCAL = "is_local_time"
_CACHED_INTERVALS_MAX = 1024
_TIMESTAMP_TYPES = {"timestamp", "datetime", "timestamptz", "timestamp with time zone"}
_UNITS = {"second": "1 second", "minute": "1 minute", "hour": "1 hour", "day": "1 day", "week": "7 days"} | {
    "month": "1 month",
    "quarter": "3 months",
    "year": "1 year",
}


class Interval(NamedTuple):
    """The shortest and the longest that an interval can be, in microseconds. They differ if it has months."""

    shortest: int
    longest: int


def get_arguments(function: Node) -> list[Node]:
    return [argument["expression"] for argument in function["arguments"]]


def without_locations(node: object) -> Any:
    """Return a copy of a tree that is equal for equal expressions, wherever they stand and whatever their alias is."""
    if isinstance(node, list):
        return [without_locations(item) for item in node]
    if not isinstance(node, dict):
        return node
    return {
        key: "" if key == "alias" else without_locations(value)
        for key, value in node.items()
        if not key.startswith("query_location")
    }


def read_count(node: Node | None) -> int | None:
    """Return the value of a literal whole number that is not negative, or None for any other expression."""
    literal = (node or {}).get("literal") or {}
    return int(literal["text"]) if literal.get("kind") == "INTEGER" and literal["text"].isdecimal() else None


def read_interval(node: Node | None) -> Interval | None:
    """Return the length of a constant interval, or None for any other expression."""
    if node is None or not is_plain_constant(node):
        return None
    return _evaluate(msgspec.json.encode(without_locations(node)))


@lru_cache(_CACHED_INTERVALS_MAX)
def _evaluate(encoded: bytes) -> Interval | None:
    select = parse_template("SELECT 1::INTERVAL")
    select["select_list"][0]["child"] = msgspec.json.decode(encoded)
    parts = evaluate_interval(format_query(select))
    if parts is None:
        return None
    months, days, microseconds = parts
    return Interval(*sorted((months * length + days) * DAY_US + microseconds for length in (28, 31)))


def unwrap_time(node: Node) -> tuple[Node, Shift] | None:
    """If `node` is a function of one time, return that argument and where it can lie relative to the result."""
    if node["class"] == "CAST":
        kind = node["type_expr"].get("type_name", "").lower()
        if kind == "date":
            return node["child"], Shift(0, DAY_US - 1, DAY_US)
        if kind not in _TIMESTAMP_TYPES or node["type_expr"]["children"]:
            return None
        margin = CLOCK_CHANGE_MARGIN_US if _IS_LOCAL in node else 0
        return node["child"], Shift(-margin, margin)

    if node["class"] != "FUNCTION" or len(node["arguments"]) < 2:
        return None
    name = node["function_name"]
    first, second, *rest = get_arguments(node)

    if name == "time_bucket":
        shift = shift_of_bucket(read_interval(first), rest)
        return None if shift is None else (second, shift)
    if name in ("date_trunc", "datetrunc") and (unit := _UNITS.get(read_text(first).lower().removesuffix("s"))):
        shift = shift_of_bucket(read_interval(parse_template(f"SELECT '{unit}'")["select_list"][0]), [])
        if shift is not None and shift.window <= HOUR_US and _IS_LOCAL in node:
            # Within the repeated hour, a shorter unit goes backwards, so it is not a window that could be closed.
            window = shift.window if shift.window == HOUR_US else 0
            shift = Shift(-HOUR_US, shift.high + HOUR_US, window)
        return None if shift is None else (second, shift)

    if name == "timezone" and read_text(first):
        return second, Shift(-ZONE_MARGIN_US, ZONE_MARGIN_US)
    # The shift leads from the result back to the argument, so its sign is the opposite of the operator's.
    if name == "-" and (interval := read_interval(second)):
        return first, Shift(interval.shortest, interval.longest)
    if name == "+":
        for time, other in ((first, second), (second, first)):
            if interval := read_interval(other):
                return time, Shift(-interval.longest, -interval.shortest)
    return None


def mark_local_times(query: Node) -> None:
    """Note that `query` runs in a zone, where `date_trunc()` and `::TIMESTAMP` merge autumn's repeated hour."""
    for node in walk_syntax_tree(query):
        cast_type = node["type_expr"].get("type_name", "").lower() if node.get("class") == "CAST" else ""
        if cast_type in ("timestamp", "datetime") or node.get("function_name") in ("date_trunc", "datetrunc"):
            node[_IS_LOCAL] = True


def shift_of_bucket(length: Interval | None, rest: list[Node]) -> Shift | None:
    """Return where a bucket's times lie, relative to its start. `rest` has the optional zone, offset or origin."""
    if length is None or length.shortest <= 0:
        return None
    if any(item.get("class") in ("COLUMN_REF", "SUBQUERY") for item in walk_syntax_tree(rest)):
        return None
    margin = 0
    if rest and length.shortest != length.longest:
        margin = _MONTH_MARGIN_US
    elif rest and read_text(rest[0]):
        margin = CLOCK_CHANGE_MARGIN_US
    elif rest and (offset := read_interval(rest[0])):
        margin = offset.longest - offset.shortest
    elif rest and _NO_MARGIN not in rest[0]:
        margin = _infer_margin(msgspec.json.encode(without_locations(rest[0])))
    return Shift(-margin, length.longest - 1 + margin, length.longest)


@lru_cache(_CACHED_INTERVALS_MAX)
def _infer_margin(encoded: bytes) -> int:
    """Return the margin for a bucket's third argument from its type, however the constant is written."""
    select = parse_template("SELECT typeof(1)")
    select["select_list"][0]["arguments"][0]["expression"] = msgspec.json.decode(encoded)
    try:
        with open_in_memory_session([]) as execute:
            return _MARGINS_BY_TYPE_US.get(execute(format_query(select), None)[0][0].as_py(), 0)
    except RejectError:
        return _MONTH_MARGIN_US  # Running the query will report the error.


def without_inferred_margins(query: Node) -> Node | None:
    """Return a copy of `query` in which `_infer_margin()` adds nothing, or None if it is never called for it."""
    marked = copy.deepcopy(query)
    buckets = [node for node in walk_syntax_tree(marked) if node.get("function_name") == "time_bucket"]
    arguments = [argument for bucket in buckets for argument in get_arguments(bucket)[2:] if not read_text(argument)]
    for argument in arguments:
        argument[_NO_MARGIN] = True
    return marked if arguments else None


def read_text(node: Node) -> str:
    """Return the value of a literal text, or an empty string for any other expression."""
    literal = node.get("literal") or {}
    return str(literal["text"]) if literal.get("kind") == "STRING" else ""
