"""Build the plan of a query, by following the lineage of its columns from the sources to the result.

A construct that the planner does not know bounds nothing, so it can only lead to a full refresh, never to a wrong
result. The rules for joins are in `joins.py`, and those for window functions and macros in `neighbor_rules.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import lru_cache
from typing import TYPE_CHECKING

from lake.derived.hours_definition import HOURS_SQL, is_hours_name_taken, select_with_mean
from lake.derived.inlining import inline_query, list_scans
from lake.derived.joins import apply_filter, plan_join
from lake.derived.lineage import Column, Lineage, Scope, Trace
from lake.derived.neighbor_rules import Partitioning, apply_partitionings, plan_series, plan_session, plan_window
from lake.derived.plan import Plan, Scan, Shift, sum_shifts
from lake.derived.sources import Source, describe_source
from lake.derived.time_expressions import read_interval, without_inferred_margins
from lake.devices.registry_tables import DEVICE_READINGS, DEVICE_READINGS_SQL
from lake.query.latest_view import LATEST, LATEST_SQL, has_latest_view
from lake.query.macros import WINDOW_MACROS
from lake.query.series_macros import SERIES_COLUMNS
from lake.query.syntax_tree import Node, find_macro_argument, format_query, parse_template
from lake.tables.schema import HOURS

if TYPE_CHECKING:
    from lake.internal_snapshot import InternalSnapshot

__all__ = ["list_views", "plan_in_snapshot", "plan_query"]

_CACHED_PLANS_MAX = 512

_Views = tuple[tuple[str, str], ...]


def list_views(snapshot: InternalSnapshot) -> dict[str, str]:
    """Return the SELECT of each view that plans expand."""
    views = {name: view.query for name, view in snapshot.saved_queries.items()}
    if has_latest_view(snapshot):
        views[LATEST] = LATEST_SQL
    if not is_hours_name_taken(snapshot):  # Its stored rows can be an hour old, so plans read what it reads.
        views[HOURS] = select_with_mean(HOURS_SQL)
    return views if DEVICE_READINGS in snapshot.tables else {DEVICE_READINGS: DEVICE_READINGS_SQL, **views}


def plan_in_snapshot(snapshot: InternalSnapshot, table: str, query: str) -> Plan:
    """Return the plan of the query that defines `table`, over the tables and views of `snapshot`."""
    return plan_query(table, query, list_views(snapshot), lambda name: describe_source(snapshot, name, table, query))


def plan_query(table: str, query: str, views: Mapping[str, str], describe: Callable[[str], Source]) -> Plan:
    """Return the plan of the query that defines `table`. `describe` returns the source with a given name.

    Raise RejectError if the query is not one SELECT, or its tables cannot be determined.
    """
    frozen_views = tuple(views.items())
    sources = tuple(map(describe, _list_source_names(table, query, frozen_views)))
    return _build_plan(table, query, frozen_views, sources)


@lru_cache(_CACHED_PLANS_MAX)
def _inline(table: str, query: str, views: _Views) -> Node:
    node = inline_query(table, query, dict(views))
    for number, scan in enumerate(list_scans(node)):
        scan["number"] = number
    return node


@lru_cache(_CACHED_PLANS_MAX)
def _list_source_names(table: str, query: str, views: _Views) -> tuple[str, ...]:
    return tuple(dict.fromkeys(scan["source"] for scan in list_scans(_inline(table, query, views))))


@lru_cache(_CACHED_PLANS_MAX)
def _build_plan(table: str, query: str, views: _Views, sources: tuple[Source, ...]) -> Plan:
    node = _inline(table, query, views)
    plan = _plan_node(node, sources)
    # Version 0.2 stored shapes without these margins, and another shape would pause a table that has frozen results.
    if (bare := without_inferred_margins(node)) is not None:
        return replace(plan, stored_shape=_plan_node(bare, sources).shape)
    return plan


def _plan_node(node: Node, sources: tuple[Source, ...]) -> Plan:
    by_name = {source.name: source for source in sources}
    scanned = [by_name[scan["source"]] for scan in list_scans(node)]
    result = _Planner(by_name).plan_query(node)
    names = [column.name.lower() for column in result.columns]
    named = [column for column in result.columns if column.name and names.count(column.name.lower()) == 1]
    # A stream or a derived table changes all the time, so it is too expensive as a lookup table.
    changing = {number for number, source in enumerate(scanned) if source.is_stream or source.is_derived}

    def rank_time(column: Column) -> tuple[int, int, int]:
        reaches = column.lineage.reaches
        width = max(sum_shifts(reach).high - sum_shifts(reach).low for reach in reaches.values())
        return len(changing & {*reaches}), len(reaches), -width

    time = max((column for column in named if column.lineage.reaches), key=rank_time, default=Column(""))
    with_device = [column for column in named if column.lineage.device_scans]
    device = max(with_device, key=lambda column: len(column.lineage.device_scans), default=Column(""))
    scans = tuple(
        Scan(number, source, time.lineage.reaches.get(number), number in device.lineage.device_scans)
        for number, source in enumerate(scanned)
    )
    columns = [name for source in sources for name in source.columns] if result.is_open else names
    reason = _explain_full_refresh([scan for scan in scans if scan.number in changing or not time.name], time.name)
    return Plan(format_query(node), scans, time.name or None, device.name or None, tuple(columns), reason)


def _explain_full_refresh(scans: list[Scan], time: str) -> str:
    source = next((scan.source for scan in scans if scan.reach is None), None)
    if source is None:
        return "" if time else "it reads no table"
    if source.time is None:
        return f"{source.name} has no time column"
    if not time:
        return f"no output column bounds {source.name}.{source.time}; select a time, and use only bounded windows"
    return f"{time} does not bound {source.name}.{source.time}; join on a time range or with ASOF"


class _Planner:
    def __init__(self, sources: Mapping[str, Source]) -> None:
        self._sources = sources

    def plan_query(self, node: Node) -> Scope:
        """Return the columns of a query's result."""
        if node["type"] == "SELECT_NODE":
            result = self._plan_select(node)
        elif node["type"] == "SET_OPERATION_NODE" and node["setop_type"] in ("UNION", "EXCEPT", "INTERSECT"):
            result = self._plan_set_operation(node)
        else:
            return Scope(is_open=True)
        is_cut = any(modifier["type"] not in ("ORDER_MODIFIER", "DISTINCT_MODIFIER") for modifier in node["modifiers"])
        return result.forget() if is_cut else result

    def _plan_set_operation(self, node: Node) -> Scope:
        first, *others = map(self.plan_query, node["children"])
        if any(part.is_open or len(part.columns) != len(first.columns) for part in (first, *others)):
            return Scope(is_open=True)
        for other in others:
            for index, column in enumerate(other.columns):
                first.add_lineage(index, column.lineage)
        return first

    def _plan_select(self, node: Node) -> Scope:
        scope = self._plan_table(node["from_table"])
        apply_filter(scope, node["where_clause"])
        scope.aliases = {item["alias"].lower(): item for item in node["select_list"] if item["alias"]}
        distinct = [modifier.get("distinct_on_targets") or [] for modifier in node["modifiers"]]
        ordering = [modifier.get("orders") for modifier in node["modifiers"]]
        windows = _find_expressions([node["select_list"], node["qualify"], distinct, ordering], "WINDOW")
        partitionings = [plan_window(node, scope, window) for window in windows]
        for targets in filter(None, distinct):
            # Here an alias takes precedence over a column of the same name.
            keys = [scope.aliases.get(".".join(key.get("column_names", ())).lower(), key) for key in targets]
            partitionings.append(Partitioning(tuple(filter(None, map(scope.trace, keys)))))
        # GROUP BY needs no rule: outside an aggregate, SQL allows only expressions that are constant within a group.
        result = Scope()
        for item in node["select_list"]:
            expanded = _expand_star(item, scope) if item["class"] == "STAR" else _name_expression(item, scope)
            result.is_open |= expanded is None or (item["class"] == "STAR" and scope.is_open)
            for name, trace in expanded or ():
                result.columns.append(Column(name, apply_partitionings(scope, trace, partitionings)))
        return result.forget() if len(node["group_sets"]) > 1 else result

    def _plan_table(self, table: Node) -> Scope:
        """Return the columns of an item of a FROM clause."""
        kind = table["type"]
        if kind == "JOIN":
            joined = plan_join(table, self._plan_table(table["left"]), self._plan_table(table["right"]))
            return Scope(is_open=True) if table["alias"] else joined
        if kind == "EMPTY":
            return Scope()
        alias = table["alias"]
        if kind == "BASE_TABLE" and "source" in table:
            scope = self._plan_scan(table["number"], self._sources[table["source"]])
        elif kind == "SUBQUERY":
            scope = self.plan_query(table["subquery"]["node"])
        elif kind == "TABLE_FUNCTION" and table["function"]["function_name"] in WINDOW_MACROS:
            scope = self._plan_macro(table)
            alias = alias or table["function"]["function_name"]
        elif kind == "PIVOT" and table["aggregates"]:
            source = self._plan_table(table["source"])
            groups = [index for name in table["groups"] if (index := source.find([name])) is not None]
            scope = Scope([source.columns[index] for index in groups], is_open=True)
        else:
            return Scope(is_open=True)
        return scope.rename(alias, table["column_name_alias"])

    @staticmethod
    def _plan_scan(number: int, source: Source) -> Scope:
        lineages = {source.time: Lineage(reaches={number: ()}), source.device: Lineage(frozenset({number}))}
        return Scope([Column(name, lineages.get(name, Lineage())) for name in source.columns], source.is_missing)

    def _plan_macro(self, call: Node) -> Scope:
        argument = find_macro_argument(call, "rows")
        if argument is None:
            return Scope(is_open=True)
        subquery = argument["expression"]["subquery"]
        rows = self.plan_query(subquery["node"])
        if call["function"]["function_name"] in SERIES_COLUMNS:
            return plan_series(call, rows)
        if rows.find(["window_start"]) is not None:
            return Scope(is_open=True)
        if call["function"]["function_name"] == "session":
            return plan_session(call, parse_template("FROM (SELECT 1)")["from_table"] | {"subquery": subquery}, rows)
        time = rows.find(["ts"])
        length = read_interval((find_macro_argument(call, "length") or {}).get("expression"))
        lineage = Lineage()
        if time is not None and length is not None and length.shortest > 0:
            lineage = rows.columns[time].lineage.extend((Shift(0, length.longest - 1, length.longest),))
        return Scope([*rows.columns, Column("window_start", lineage)], rows.is_open)


def _find_expressions(item: object, kind: str) -> Iterator[Node]:
    """Yield the expressions of a class, without those in subqueries."""
    if isinstance(item, dict):
        if item.get("class") == kind:
            yield item
        item = [value for key, value in item.items() if key != "subquery"]
    if isinstance(item, list):
        for element in item:
            yield from _find_expressions(element, kind)


def _name_expression(item: Node, scope: Scope) -> list[tuple[str, Trace | None]] | None:
    """Return the name and trace of an item of a SELECT list, or None if it may stand for several columns."""
    if item.get("function_name") in ("unnest", "unlist") or any(_find_expressions(item, "STAR")):
        return None
    return [(item["alias"] or item.get("column_names", [""])[-1], scope.trace(item))]


def _expand_star(star: Node, scope: Scope) -> list[tuple[str, Trace | None]] | None:
    """Return the name and trace of each column that `*` stands for, or None if they cannot be determined."""
    table = star["relation_name"].lower()
    if star["columns"] or star.get("rename_list") or star.get("qualified_exclude_list"):
        return None
    if table and all(column.table != table for column in scope.columns):
        return None
    excluded = {name.lower() for name in star["exclude_list"]}
    replaced = {entry["key"].lower(): entry["value"] for entry in star["replace_list"]}
    reference = parse_template("SELECT a")["select_list"][0]
    expanded = []
    for column in scope.columns:
        name = column.name.lower()
        if name not in excluded and (column.table == table if table else not column.is_hidden):
            path = [column.table, column.name] if column.table else [column.name]
            is_bounded = name in replaced or column.lineage != Lineage()
            node = replaced.get(name, reference | {"column_names": path})
            expanded.append((column.name, scope.trace(node) if is_bounded else None))
    return expanded
