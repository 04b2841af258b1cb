"""Time zones that come from a column, such as one for each site.

A local time lies within a fixed margin of UTC whatever its zone is, so such a zone has the reach of a constant one.
The exception is a zone that is NULL: rows of all times then share the local time NULL. The plan's SQL raises an error
for such a row, because a result that is computed from a part of those rows would be wrong.
"""

from collections.abc import Iterator
from functools import lru_cache

import msgspec

from edgewater.errors import RejectError
from edgewater.protocol.fixed_phrases import NO_ZONE
from lake.query.engine import open_in_memory_session
from lake.query.syntax.syntax_tree import Node, format_query, parse_template, walk_syntax_tree
from lake.tables.sql_quoting import quote_literal

_CACHED_TYPES_MAX = 256
_ZONE_POSITIONS = {("time_bucket", 3): 2, ("timezone", 2): 0}
"""Where a function has its zone, by its name and its number of arguments."""


def find_zone_argument(node: Node) -> Node | None:
    """Return the argument of a function that may be a zone from a column. Its `expression` is the value."""
    position = _ZONE_POSITIONS.get((node.get("function_name", ""), len(node.get("arguments", ()))))
    if position is None:
        return None
    argument: Node = node["arguments"][position]
    has_column = any(item.get("class") == "COLUMN_REF" for item in walk_syntax_tree(argument))
    return argument if has_column else None


def is_text(constant: Node) -> bool:
    """Return True if an expression without columns has the type VARCHAR."""
    return _is_text(msgspec.json.encode(constant))


@lru_cache(_CACHED_TYPES_MAX)
def _is_text(encoded: bytes) -> bool:
    select = parse_template("SELECT typeof(1)")
    select["select_list"][0]["arguments"][0]["expression"] = msgspec.json.decode(encoded)
    try:
        with open_in_memory_session([]) as execute:
            return bool(execute(format_query(select), None)[0][0].as_py() == "VARCHAR")
    except RejectError:
        return False  # The expression then bounds nothing. Running the query reports the error, if it has one.


def guard_zones(query: Node) -> None:
    """Change `query` so that it fails with `NO_ZONE` where a zone from a column is NULL."""
    for argument in [*_list_zone_arguments(query)]:
        guard = parse_template(f"SELECT coalesce(1, error({quote_literal(NO_ZONE)}))")["select_list"][0]
        guard["children"][0] = argument["expression"]
        argument["expression"] = guard


def _can_be_null(zone: Node) -> bool:
    if zone["type"] == "OPERATOR_COALESCE":
        return all(map(_can_be_null, zone["children"]))
    return (zone.get("literal") or {}).get("kind") != "STRING"


def _list_zone_arguments(item: object) -> Iterator[Node]:
    """Yield the zones outside conditions. A condition on a local time that is NULL only drops the row."""
    if isinstance(item, dict):
        if (argument := find_zone_argument(item)) and _can_be_null(argument["expression"]):
            yield argument
        item = [value for key, value in item.items() if key not in ("where_clause", "condition")]
    if isinstance(item, list):
        for element in item:
            yield from _list_zone_arguments(element)
