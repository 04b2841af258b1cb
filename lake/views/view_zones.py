"""Keep the views of jobs in their own time zone when the reader has another.

DuckDB evaluates a view in the zone of the connection that reads it. Most views give the same rows in every zone, which
their bound plan shows. Each of the others is computed into a table before the connection gets the reader's zone.

Guarantees: a job's view has the same rows for all readers. An expression counts as depending on the zone unless it is
known not to.

Limits: such a view is computed for all devices and for the times that `time_filters.py` leaves, within the query's
limits on time and memory.
"""

import json
import re
from collections.abc import Collection
from dataclasses import replace
from functools import lru_cache

from edgewater.errors import RejectError
from lake.query.engine import QueryLimits, run_query
from lake.query.relations import Relation
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.records import Column

_CACHED_PLANS_MAX = 64
_SAME_IN_EVERY_ZONE = {
    *("time_bucket", "least", "greatest", "isfinite", "isinf", "to_timestamp", "epoch", "epoch_ms", "epoch_us"),
    *("struct_pack", "struct_extract", "row", "list_value", "list_extract", "array_extract", "create_sort_key"),
}
_TIME_WITH_OFFSET = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d(:\d\d)?)")

_Definition = tuple[str, tuple[Column, ...], str | None, str, str]
"""A relation without its rows: its name, columns, SELECT, job and zone."""


def keep_view_zones(relations: list[Relation], views: Collection[str], timezone: str) -> list[Relation]:
    """Return `relations`, with those of the query's `views` materialized that may differ in `timezone`.

    A view that only other views read needs nothing: if it depends on the zone, so do they, and registration has
    made sure that their zone is the same.
    """
    names = {name for name in views if view_differs_in_zone(relations, name, timezone)}
    return [replace(item, is_materialized=True) if item.name in names else item for item in relations]


def view_differs_in_zone(relations: list[Relation], view: str, timezone: str) -> bool:
    """Return True if `view`, which is among `relations`, may give other rows in `timezone` than in its own zone."""
    own_zone = next(relation.timezone for relation in relations if relation.name == view)
    return _view_depends_on_zone(tuple(map(_to_definition, relations)), view, own_zone, timezone)


def _to_definition(relation: Relation) -> _Definition:
    if relation.is_materialized:
        return relation.name, relation.columns, None, "", "UTC"  # It is computed already, so it counts as a table.
    return relation.name, relation.columns, relation.select, relation.job, relation.timezone


@lru_cache(_CACHED_PLANS_MAX)
def _view_depends_on_zone(definitions: tuple[_Definition, ...], view: str, own_zone: str, timezone: str) -> bool:
    # DuckDB cannot serialize a plan that reads files, so all tables are empty here.
    relations = [
        Relation(name, columns, [], select=select, job=job, timezone=zone)
        for name, columns, select, job, zone in definitions
    ]

    def bind(zone: str) -> Node:
        select = quote_literal(f"FROM {quote_identifier(view)}")
        sql = f"SELECT json_serialize_plan({select}, optimize := false)"
        result = run_query(relations, sql, None, QueryLimits(timezone=zone))
        plan: Node = json.loads(result.arrow()[0][0].as_py())
        return plan

    try:
        plan = bind(own_zone)
        # Binding evaluates functions of constants, whose dependence on the zone then shows only in their values.
        return plan["error"] or any(map(_depends_on_zone, walk_syntax_tree(plan))) or plan != bind(timezone)
    except RejectError:
        return True  # The reader's query reports why the view cannot be read.


def _depends_on_zone(node: Node) -> bool:
    """Return True if one node of a bound plan may give another result in another zone."""
    if node.get("type") == "LOGICAL_GET":
        return True  # A table function, whose arguments have been evaluated already.
    if node.get("expression_class") != "BOUND_FUNCTION" or node["type"].startswith("COMPARE_"):
        return False

    name = node["qname"]["path"][-1]
    arguments = node["children"]
    if name in _SAME_IN_EVERY_ZONE or not any(map(_has_zone, [node, *arguments])):
        return bool(name == "current_setting")
    if name == "__cast":
        return not _is_exact_cast(arguments[0], node["return_type"])
    if name in ("+", "-", "generate_series"):
        # A day or a month is longer in some zones, when the clocks change.
        return not any(map(_is_fixed_interval, arguments))
    # timezone(zone, time) is AT TIME ZONE, and make_timestamptz(microseconds) has no calendar.
    return (name, len(arguments)) not in (("timezone", 2), ("make_timestamptz", 1))


def _get_type(expression: Node) -> Node:
    kind: Node = expression.get("return_type") or expression.get("value", {}).get("type", {})
    return kind


def _has_zone(expression: Node) -> bool:
    """Return True if the expression's type is, or contains, a time with a zone."""
    return any(re.search("TIME ZONE|TZ", str(item.get("id"))) for item in walk_syntax_tree(_get_type(expression)))


def _get_constant(expression: Node) -> object:
    return expression["value"].get("value") if expression["expression_class"] == "BOUND_CONSTANT" else None


def _is_exact_cast(source: Node, target: Node) -> bool:
    if _get_type(source) == target or _get_type(source).get("id") == "NULL":
        return True
    text = _get_constant(source)
    return isinstance(text, str) and _TIME_WITH_OFFSET.fullmatch(text) is not None


def _is_fixed_interval(expression: Node) -> bool:
    value = _get_constant(expression)
    return isinstance(value, dict) and value.get("months") == value.get("days") == 0
