"""Build the plan of a query, by following the lineage of its columns from the sources to the result.

A construct that the planner does not know bounds nothing, so it can only lead to a full refresh, never to a wrong
result. The rules for joins are in `joins.py`, those for window functions and macros in `neighbor_rules.py`, and those
for set operations, grouping sets and UNPIVOT in `reshaping_rules.py`.

A table with frozen results must keep its time column and reach when Edgewater is upgraded. So the *extended* rules,
which were added later, apply only to queries that the basic rules cannot bound.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import deepcopy
from dataclasses import replace
from functools import lru_cache
from typing import TYPE_CHECKING

from lake.derived import remedies
from lake.derived.hours_definition import HOURS_SQL, is_hours_name_taken, keep_utc_hours, select_with_mean
from lake.derived.inlining import inline_query, list_scans
from lake.derived.joins import apply_filter, plan_join
from lake.derived.lineage import Column, Lineage, Scope
from lake.derived.local_plans import localize_plan
from lake.derived.neighbor_rules import (
    Partitioning,
    apply_partitionings,
    find_macro_expression,
    plan_series,
    plan_session,
    plan_window,
)
from lake.derived.plan import Plan, Scan, Shift, sum_shifts
from lake.derived.reshaping_rules import GroupingSets, plan_unpivot, unite_by_name, unite_by_position
from lake.derived.sources import DEVICES_VIEW, Source, describe_source, find_devices_version
from lake.derived.time_expressions import mark_local_times, read_interval, without_inferred_margins
from lake.derived.zone_columns import find_zone_argument, guard_zones
from lake.query.macros.definitions import WINDOW_MACROS
from lake.query.macros.series_macros import SERIES_COLUMNS
from lake.query.relations import SQL_TYPES
from lake.query.syntax.syntax_tree import Node, find_macro_argument, format_query, parse_template, walk_syntax_tree
from lake.snapshots.saved_queries import parse_query
from lake.tables.schema import HOURS
from lake.views.all_readings_view import READINGS_ALL, READINGS_ALL_SQL
from lake.views.latest_view import LATEST, LATEST_SQL, has_builtin_view
from lake.views.registry_tables import DEVICE_READINGS, DEVICES, build_device_readings_sql

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_CACHED_PLANS_MAX = 512

_Views = tuple[tuple[str, str], ...]


def list_views(snapshot: InternalSnapshot) -> dict[str, str]:
    """Return the SELECT of each view that plans expand."""
    views = {name: view.query for name, view in snapshot.saved_queries.items()}
    if has_builtin_view(snapshot, LATEST):
        views[LATEST] = LATEST_SQL
    if has_builtin_view(snapshot, READINGS_ALL):
        views[READINGS_ALL] = READINGS_ALL_SQL
    if not is_hours_name_taken(snapshot):  # Its stored rows can be an hour old, so plans read what it reads.
        views[HOURS] = select_with_mean(HOURS_SQL)
    if DEVICE_READINGS in snapshot.tables:
        return views
    return {DEVICE_READINGS: build_device_readings_sql(snapshot), **views}


def plan_in_snapshot(snapshot: InternalSnapshot, table: str, query: str, timezone: str = "UTC") -> Plan:
    """Return the plan of the query that defines `table`, over the tables and views of `snapshot`."""
    plan = plan_query(
        table, query, list_views(snapshot), lambda name: describe_source(snapshot, name, table, query), timezone
    )
    if plan.device_tables:
        return plan.with_version(DEVICES_VIEW, find_devices_version(snapshot, plan.device_tables))
    return plan


def plan_query(
    table: str, query: str, views: Mapping[str, str], describe: Callable[[str], Source], timezone: str = "UTC"
) -> Plan:
    """Return the plan of the query that defines `table`. `describe` returns the source with a given name.

    Raise RejectError if the query is not one SELECT, or its tables cannot be determined.
    """
    frozen_views = tuple(keep_utc_hours(views, timezone).items())
    sources = tuple(map(describe, _list_source_names(table, query, frozen_views)))
    plan = _build_plan(table, query, frozen_views, sources, timezone)
    return plan if timezone == "UTC" else localize_plan(plan, timezone)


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
def _build_plan(table: str, query: str, views: _Views, sources: tuple[Source, ...], timezone: str) -> Plan:
    node = _inline(table, query, views)
    if timezone != "UTC":
        node = deepcopy(node)
        mark_local_times(node)

    plan = _plan_node(node, sources)
    if plan.full_refresh_reason:
        extended = _plan_with_extended_rules(node, sources)
        if not extended.full_refresh_reason:
            return extended
        plan = replace(plan, full_refresh_reason=extended.full_refresh_reason, remedy=extended.remedy)
    # Version 0.2 stored shapes without these margins, and another shape would pause a table that has frozen results.
    if (bare := without_inferred_margins(node)) is not None:
        return replace(plan, stored_shape=_plan_node(bare, sources).shape)
    return plan


def _plan_with_extended_rules(node: Node, sources: tuple[Source, ...]) -> Plan:
    node = deepcopy(node)
    _add_default_aliases(node)
    plan = _plan_node(node, sources, is_extended=True)
    guard_zones(node)
    guarded_sql = format_query(node)
    return plan if guarded_sql == plan.sql else replace(plan, sql=guarded_sql, unguarded_sql=plan.sql)


def _add_default_aliases(query: Node) -> None:
    """Give each selected expression without an alias the name that DuckDB gives it, which is its text."""

    def format_expression(expression: Node) -> str:
        return format_query(parse_template("SELECT 1") | {"select_list": [expression]})

    for item in [item for node in walk_syntax_tree(query) for item in node.get("select_list", ())]:
        if not item["alias"] and item["class"] != "COLUMN_REF" and not _may_be_several_columns(item):
            # A plan's SQL is parsed again before it runs, which can change the spelling.
            parsed = parse_query("column", format_expression(item))["statements"][0]["node"]["select_list"][0]
            item["alias"] = format_expression(parsed).removeprefix("SELECT ")


def _plan_node(node: Node, sources: tuple[Source, ...], *, is_extended: bool = False) -> Plan:
    by_name = {source.name: source for source in sources}
    scanned = [by_name[scan["source"]] for scan in list_scans(node)]
    planner = _Planner(by_name, is_extended=is_extended)
    result = planner.plan_query(node)

    names = [column.name.lower() for column in result.columns]
    named = [column for column in result.columns if column.name and names.count(column.name.lower()) == 1]
    # A stream or a derived table changes all the time, so it is too expensive as a lookup table.
    changing = {number for number, source in enumerate(scanned) if source.is_stream or source.is_derived}

    def rank_time(column: Column) -> tuple[int, int, int]:
        """Prefer the column that bounds the most changing inputs, then the most inputs, then the narrowest range."""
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

    columns = names
    if result.is_open or planner.may_use_any_column:
        columns = [name for source in sources for name in source.columns]
    unbounded = [scan for scan in scans if scan.reach is None and (scan.number in changing or not time.name)]
    unbounded.sort(key=lambda scan: scan.source.time is None)  # A lookup table is seldom the cause.
    return Plan(
        format_query(node),
        scans,
        time.name or None,
        device.name or None,
        tuple(columns),
        _explain_full_refresh(unbounded, time.name),
        remedy=planner.find_remedy([scan.number for scan in unbounded if scan.source.time is not None]),
        device_tables=planner.find_device_tables(scans),
    )


def _explain_full_refresh(unbounded: list[Scan], time: str) -> str:
    source = next((scan.source for scan in unbounded), None)
    if source is None:
        return "" if time else "it reads no table"
    if source.time is None:
        return f"{source.name} has no time column"
    if not time:
        return f"no output column bounds {source.name}.{source.time}; select a time, and use only bounded windows"
    return f"{time} does not bound {source.name}.{source.time}; join on a time range or with ASOF"


class _Planner:
    def __init__(self, sources: Mapping[str, Source], *, is_extended: bool) -> None:
        self._sources = sources
        self._is_extended = is_extended
        self.may_use_any_column = False
        self._planned_scans: set[int] = set()
        self._remedies: dict[int, str] = {}
        self._device_tables: dict[int, frozenset[str]] = {}

    def find_remedy(self, unbounded: list[int]) -> str:
        """Return the rewrite for the construct that has left these scans without a reach."""
        for scan in unbounded:
            if scan not in self._planned_scans:
                return remedies.SUBQUERY
            if scan in self._remedies:
                return self._remedies[scan]
        return remedies.BOUND_JOIN if unbounded else ""

    def find_device_tables(self, scans: Iterable[Scan]) -> frozenset[str]:
        """Return the value of `Plan.device_tables`."""
        views = [scan for scan in scans if scan.source.name == DEVICES_VIEW and scan.source.tables == (DEVICES,)]
        tables = [self._device_tables.get(scan.number, frozenset()) for scan in views]
        return frozenset[str]().union(*tables) if all(tables) else frozenset()

    def _note_lost_times(self, inputs: Iterable[Scope], result: Scope, remedy: str) -> Scope:
        """Return `result`. If it has lost all times of its inputs, remember the remedy for their scans."""
        if not result.list_timed_scans():
            self._remedies |= {scan: remedy for scope in inputs for scan in scope.list_timed_scans()}
        return result

    def _note_device_tables(self, scope: Scope) -> None:
        """Remember the scans of which only the devices of other tables matter."""
        for column in scope.columns:
            for scan in column.lineage.device_scans if column.device_tables else ():
                self._device_tables.setdefault(scan, column.device_tables)

    def plan_query(self, node: Node) -> Scope:
        """Return the columns of a query's result."""
        if node["type"] == "SELECT_NODE":
            result = self._plan_select(node)
        elif node["type"] == "SET_OPERATION_NODE":
            result = self._plan_set_operation(node)
        else:
            return Scope(is_open=True)
        is_cut = any(modifier["type"] not in ("ORDER_MODIFIER", "DISTINCT_MODIFIER") for modifier in node["modifiers"])
        return self._note_lost_times([result], result.forget(), remedies.ROLLUP) if is_cut else result

    def _plan_set_operation(self, node: Node) -> Scope:
        parts = [*map(self.plan_query, node["children"])]
        result = Scope(is_open=True)
        if node["setop_type"] in ("UNION", "EXCEPT", "INTERSECT"):
            result = unite_by_position(parts)
        elif node["setop_type"] == "UNION_BY_NAME" and self._is_extended:
            result = unite_by_name(parts)
        timed = {scan for part in parts for scan in part.list_timed_scans()}
        if not any(timed <= column.lineage.reaches.keys() for column in result.columns):
            self._remedies |= dict.fromkeys(timed, remedies.UNION)
        return result

    def _plan_select(self, node: Node) -> Scope:
        scope = self._plan_table(node["from_table"])
        apply_filter(scope, node["where_clause"])
        self._note_device_tables(scope)
        scope.aliases = {item["alias"].lower(): item for item in node["select_list"] if item["alias"]}

        distinct = [modifier.get("distinct_on_targets") or [] for modifier in node["modifiers"]]
        ordering = [modifier.get("orders") for modifier in node["modifiers"]]
        windows = [*_find_expressions([node["select_list"], node["qualify"], distinct, ordering], "WINDOW")]
        partitionings = [plan_window(node, scope, window) for window in windows]
        for targets in filter(None, distinct):
            # Here an alias takes precedence over a column of the same name.
            keys = [scope.aliases.get(".".join(key.get("column_names", ())).lower(), key) for key in targets]
            partitionings.append(Partitioning(tuple(filter(None, map(scope.trace, keys)))))
        # GROUP BY needs no rule: outside an aggregate, SQL allows only expressions that are constant within a group.
        sets = GroupingSets(node, scope) if len(node["group_sets"]) > 1 else None
        if sets is not None:
            partitionings = [*map(sets.restrict, partitionings)]

        result = Scope()
        selects_time = False
        for item in node["select_list"]:
            expanded = _expand_star(item, scope) if item["class"] == "STAR" else _name_expression(item)
            result.is_open |= expanded is None or (item["class"] == "STAR" and scope.is_open)
            for name, expression in expanded or ():
                trace = scope.trace(expression) if expression else None
                selects_time |= bool(scope.get_lineage(trace).reaches)
                if sets is not None and not (self._is_extended and sets.keeps(trace)):
                    trace = None
                lineage = apply_partitionings(scope, trace, partitionings)
                sample = scope.find_sample(expression) if expression and self._is_extended else None
                result.columns.append(Column(name, lineage, sample=sample, device_tables=scope.get_tables(trace)))

        if not selects_time:
            remedy = _choose_time_remedy(node, scope)
        elif sets is not None:
            remedy = remedies.GROUPING_SETS
        else:
            remedy = _choose_window_remedy(windows)
        return self._note_lost_times([scope], result, remedy)

    def _plan_table(self, table: Node) -> Scope:
        """Return the columns of an item of a FROM clause."""
        kind = table["type"]
        if kind == "JOIN":
            return self._plan_join(table)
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
        elif kind == "PIVOT":
            scope = self._plan_pivot(table)
        else:
            return Scope(is_open=True)
        return scope.rename(alias, table["column_name_alias"])

    def _plan_join(self, join: Node) -> Scope:
        sides = self._plan_table(join["left"]), self._plan_table(join["right"])
        joined = plan_join(join, *sides, bounds_full_joins=self._is_extended)
        self._note_device_tables(joined)
        remedy = remedies.FULL_JOIN if join["join_type"] == "FULL" else remedies.BOUND_JOIN
        return self._note_lost_times(sides, Scope(is_open=True) if join["alias"] else joined, remedy)

    def _plan_pivot(self, pivot: Node) -> Scope:
        source = self._plan_table(pivot["source"])
        result = Scope(is_open=True)
        if pivot["aggregates"]:
            groups = [index for name in pivot["groups"] if (index := source.find([name])) is not None]
            result.columns = [source.columns[index] for index in groups]
        elif self._is_extended:
            result = plan_unpivot(pivot, source)
            self.may_use_any_column |= any(_find_expressions(pivot["pivots"], "STAR"))
        return self._note_lost_times([source], result, remedies.PIVOT)

    def _plan_scan(self, number: int, source: Source) -> Scope:
        self._planned_scans.add(number)
        types = dict(zip(source.columns, source.types, strict=False))
        columns = []
        for name in source.columns:
            column = Column(name)
            if name == source.time:
                column = Column(name, Lineage(reaches={number: ()}))
            elif name == source.device:
                is_table = bool(source.types)  # The views of the registry have no types, and only texts.
                tables = frozenset(source.tables if is_table else ())
                column = Column(name, Lineage(frozenset({number})), device_tables=tables)
            if self._is_extended and (sql_type := SQL_TYPES.get(types.get(name, "string"))):
                column = replace(column, sample=parse_template(f"SELECT NULL::{sql_type}")["select_list"][0])
            columns.append(column)
        return Scope(columns, source.is_missing)

    def _plan_macro(self, call: Node) -> Scope:
        argument = find_macro_argument(call, "rows")
        if argument is None:
            return Scope(is_open=True)

        subquery = argument["expression"]["subquery"]
        rows = self.plan_query(subquery["node"])
        if call["function"]["function_name"] in SERIES_COLUMNS:
            return self._note_lost_times([rows], plan_series(call, rows), remedies.LIMIT_GAP)
        if rows.find(["window_start"]) is not None:
            return Scope(is_open=True)
        if call["function"]["function_name"] == "session":
            return plan_session(call, parse_template("FROM (SELECT 1)")["from_table"] | {"subquery": subquery}, rows)

        time = rows.find(["ts"])
        length = read_interval(find_macro_expression(call, "length"))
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


def _choose_time_remedy(select: Node, scope: Scope) -> str:
    """Return the rewrite for a SELECT that has no bounded time in its list."""
    zones = [find_zone_argument(function) for function in _find_expressions(select["select_list"], "FUNCTION")]
    if any(_find_expressions(zones, "SUBQUERY")):
        return remedies.JOIN_ZONE
    return remedies.FULL_JOIN if any(column.merged for column in scope.columns) else remedies.NO_TIME


def _choose_window_remedy(windows: list[Node]) -> str:
    """Return the rewrite for a SELECT whose windows or DISTINCT ON have no bound."""
    for window in windows:
        if window["ignore_nulls"]:
            return remedies.DROP_NULLS
        has_offset = window["type"] in ("WINDOW_LAG", "WINDOW_LEAD") or window["start_expr"] or window["end_expr"]
        if has_offset and any(order["type"] == "DESCENDING" for order in window["orders"][:1]):
            return remedies.ORDER_ASCENDING
    return remedies.BOUND_WINDOW


def _may_be_several_columns(item: Node) -> bool:
    return item.get("function_name") in ("unnest", "unlist") or any(_find_expressions(item, "STAR"))


def _name_expression(item: Node) -> list[tuple[str, Node | None]] | None:
    """Return an item of a SELECT list with its name, or None if it may stand for several columns."""
    if _may_be_several_columns(item):
        return None
    return [(item["alias"] or item.get("column_names", [""])[-1], item)]


def _expand_star(star: Node, scope: Scope) -> list[tuple[str, Node | None]] | None:
    """Return the name and expression of each column that `*` stands for, or None if they cannot be determined."""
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
        is_selected = column.table == table if table else not column.is_hidden
        if is_selected and name not in excluded:
            path = [column.table, column.name] if column.table else [column.name]
            # Of a column without bounds, only the type matters.
            expression = column.sample if column.lineage == Lineage() else reference | {"column_names": path}
            expanded.append((column.name, replaced.get(name, expression)))
    return expanded
