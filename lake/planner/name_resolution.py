"""Decide which tables and views of a snapshot a query can read, from the names that `syntax/analysis.py` finds."""

import copy
import re
import time
from collections.abc import Collection
from dataclasses import replace
from typing import TYPE_CHECKING

from edgewater.errors import RejectError
from edgewater.protocol.streams import MINUTES, PARTIALS_SUFFIX, READINGS, READINGS_TEXT
from lake.planner.repeatable_inputs import allow_second_reads
from lake.query.engine import QueryLimits, QueryParameters
from lake.query.query_sequence import PreparedQuery
from lake.query.relations import Relation, build_unreadable_view, list_view_names
from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.syntax_tree import format_query, name_macro_inputs, walk_syntax_tree
from lake.snapshots.catalog import find_view_zone
from lake.snapshots.saved_queries import SavedQuery, find_required_queries, parse_query
from lake.snapshots.wide_view import WIDE, WideColumn, apply_pins, wide_sql
from lake.tables.schema import BUILTIN_TABLES, HOURS, STORED_HOURS
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column
from lake.views.all_readings_view import READINGS_ALL, READINGS_ALL_SQL
from lake.views.latest_view import LATEST, build_latest_relations, has_builtin_view
from lake.views.registry_tables import DEVICE_READINGS, DEVICES_ALIAS, build_registry_relations
from lake.views.wide_selection import select_wide_columns

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_HAS_FILTER = re.compile(r"\bwhere\b", re.IGNORECASE)
_LISTS_TABLES = re.compile(r"\b(show\s+(all\s+)?tables|information_schema|duckdb_(views|columns))\b", re.IGNORECASE)
_SHOW_TABLES = re.compile(r"\s*(show\s+(?:all\s+)?tables)[\s;]*", re.IGNORECASE)


def prepare_query(
    snapshot: InternalSnapshot, sql: str, parameters: QueryParameters | None, limits: QueryLimits
) -> PreparedQuery:
    """Return the arguments with which the engine runs a user's query."""
    relations = resolve_names(snapshot, sql, limits.timezone, parameters=parameters)
    if not analyze_query(sql).is_known and _LISTS_TABLES.search(sql):
        from lake.views.table_listing import build_unnamed_views

        relations += build_unnamed_views(snapshot, {relation.name for relation in relations}, limits)
    relations += _build_views_for_hint(snapshot, sql, relations)
    if match := _SHOW_TABLES.fullmatch(sql):
        # A name with a space belongs to a part of a view.
        sql = f"FROM ({match[1]}) WHERE NOT contains(name, ' ')"

    if _HAS_FILTER.search(sql):
        from lake.planner.time_filters import restrict_times

        limits = start_time_limit(limits)
        relations = restrict_times(snapshot, relations, sql, parameters, limits)
    sql = name_macro_inputs(sql)

    reads_view = any(item.name == WIDE and item.select and not item.job for item in relations)
    if reads_view and WIDE not in snapshot.tables and re.search(r"\b(limit|fetch)\b", sql, re.IGNORECASE):
        from lake.views.wide_range import restrict_wide

        limits = start_time_limit(limits)
        relations, sql = restrict_wide(snapshot, relations, sql, parameters, limits)

    relations, sql = allow_second_reads(relations, sql)
    return PreparedQuery(relations, sql, parameters, limits)


def _build_views_for_hint(snapshot: InternalSnapshot, sql: str, relations: list[Relation]) -> list[Relation]:
    """If `sql` names a table that does not exist, return the other views by name, so that its error can offer them."""
    analysis = analyze_query(sql)
    known = {name for relation in relations for name in list_view_names(relation)}
    if not analysis.is_known or known.issuperset(analysis.tables):
        return []
    from lake.views.table_listing import BUILTIN_VIEWS

    stored = [entry.name for entry in snapshot.catalog if entry.kind == "stored"]
    views = {*BUILTIN_VIEWS, *snapshot.saved_queries, *stored} - known
    return [Relation(name, (), None, select=build_unreadable_view(name, {"unknown": "TEXT"})) for name in sorted(views)]


def start_time_limit(limits: QueryLimits) -> QueryLimits:
    """Return limits that the statement shares with the queries which restrict its tables."""
    return limits if limits.started_s is not None else replace(limits, started_s=time.monotonic())


def resolve_names(
    snapshot: InternalSnapshot,
    sql: str,
    timezone: str | None = "UTC",
    named: Collection[str] | None = None,
    *,
    parameters: QueryParameters | None = None,
) -> list[Relation]:
    """Return the tables and views that `sql` may read in `timezone`, each after those that it reads.

    Without a zone, nothing is computed in advance, and only their columns are reliable. A caller that knows which
    tables are `named` saves the analysis. Raise RejectError if one is a stored table that has only outdated rows.
    """
    if named is None:
        analysis = analyze_query(sql)
        named = analysis.possible_tables | ({MINUTES} if "mean_of" in analysis.possible_functions else set())

    # Each kind of view adds its inputs to `names`, before the kinds that it can read.
    saved = find_required_queries(named, snapshot.saved_queries)
    names = {*named}.union(*(analyze_query(query.query).possible_tables for query in saved))
    hours = _build_hours_relations(snapshot) if HOURS in names else []
    if hours:
        names |= {STORED_HOURS, MINUTES}
    merged = snapshot.find_merged_tables(names)
    if timezone is not None and (refusals := [table.refusal for table in merged if table.refusal]):
        raise RejectError(refusals[0])
    names.update(*(table.reads for table in merged))

    tables = snapshot.tables
    uses_all = READINGS_ALL in names and has_builtin_view(snapshot, READINGS_ALL)
    uses_wide = WIDE in names and WIDE not in tables
    uses_registry = not names.isdisjoint(("devices", DEVICES_ALIAS, DEVICE_READINGS))
    if uses_all or uses_wide:
        names |= {READINGS, READINGS_TEXT}
    if uses_registry:
        names |= {READINGS, "edgewater_devices", "edgewater_limits"}
    relations = _build_table_relations(snapshot, names)

    text = "\n".join([sql, *(query.query for query in saved)]).lower()
    wide_columns = snapshot.wide_columns() if uses_wide else []
    if uses_wide:
        relations[WIDE] = _build_wide_relation(snapshot, wide_columns, text, saved)
    elif WIDE not in tables and READINGS in tables and any(READINGS in name for name in names):
        # If the user takes a reading's name for a column, the error then points to `wide`.
        relations[READINGS] = replace(relations[READINGS], names=lambda: snapshot.distinct_values(READINGS))

    views = [*hours]
    if uses_all:
        views.append(Relation(READINGS_ALL, (), None, select=READINGS_ALL_SQL))
    if uses_registry:
        views += build_registry_relations(snapshot)
    if LATEST in names and has_builtin_view(snapshot, LATEST):
        views += build_latest_relations(snapshot)

    view_zones = {query.name: find_view_zone(snapshot.catalog, query.name) for query in saved}
    zones = {timezone, *view_zones.values(), *(table.entry.timezone for table in merged)}
    materialize = timezone is not None and len(zones) > 1
    needed_devices: dict[str, str] = {}
    if materialize and any(table.recomputed for table in merged) and _HAS_FILTER.search(sql):
        from lake.planner.needed_devices import find_needed_devices

        needed_devices = find_needed_devices(snapshot, sql, parameters, merged)
    for table in merged:
        if table.select is not None:
            name = table.entry.name
            stored = relations.pop(name, None)
            views += table.build_relations(stored, materialize=materialize, condition=needed_devices.get(name))
    for query in saved:
        *inputs, view = _build_saved_relations(snapshot, query, wide_columns, text)
        views += [*inputs, replace(view, timezone=view_zones[query.name])]

    in_other_zones = [name for name, zone in view_zones.items() if zone != timezone]
    if timezone is None or not in_other_zones:
        return [*relations.values(), *views]
    from lake.views.view_zones import keep_view_zones

    return keep_view_zones([*relations.values(), *views], {*in_other_zones}.intersection(named), timezone)


def _build_table_relations(snapshot: InternalSnapshot, names: Collection[str]) -> dict[str, Relation]:
    """Return a relation for every table. Only those in `names` get their files, and reading another is an error."""
    relations = {}
    for table in sorted({*snapshot.tables, *BUILTIN_TABLES}):
        is_read = table in names or table + PARTIALS_SUFFIX in names
        relations[table] = snapshot.relation_with_files(table, snapshot.files(table) if is_read else None)
    return relations


def _build_hours_relations(snapshot: InternalSnapshot) -> list[Relation]:
    from lake.derived.hours import select_hours
    from lake.derived.hours_definition import is_hours_name_taken

    return [] if is_hours_name_taken(snapshot) else [Relation(HOURS, (), None, select=select_hours(snapshot))]


def _build_saved_relations(
    snapshot: InternalSnapshot, query: SavedQuery, usual: list[WideColumn], sql: str
) -> list[Relation]:
    """Return a job's view, after a `wide` of its own if it has pinned columns that are not among the `usual` ones."""
    view = Relation(query.name, (), None, select=name_macro_inputs(query.query), job=query.job)
    if WIDE not in query.reads or WIDE in snapshot.tables:
        return [view]
    from lake.derived.pinned_columns import get_pins

    pins: list[WideColumn] = []
    for entry in snapshot.catalog:
        if entry.name == query.name:
            pins += get_pins(entry)
    if {*pins} <= {*usual}:
        return [view]

    wide = _build_wide_relation(snapshot, apply_pins(usual, pins, query.query.lower()), sql, [query])
    name = f"{WIDE} of {query.name}"
    return [replace(wide, name=name), replace(view, select=_redirect_wide(query, name))]


def _redirect_wide(query: SavedQuery, name: str) -> str:
    """Return the view's SELECT so that it reads the relation `name` in place of `wide`."""
    root = copy.deepcopy(parse_query(query.name, query.query)["statements"][0]["node"])
    for node in walk_syntax_tree(root):
        # The CTE below does not hide `main.wide`.
        is_wide = node.get("type") == "BASE_TABLE" and node["table_name"].lower() == WIDE
        if is_wide and len(node["qualified_name"]["path"]) > 1:
            node.update(table_name=name, qualified_name={"path": [name]}, alias=node["alias"] or WIDE)
        elif [part.lower() for part in node.get("column_names", ())[:2]] == ["main", WIDE]:
            del node["column_names"][0]
    return f"WITH {WIDE} AS NOT MATERIALIZED (FROM {quote_identifier(name)}) FROM ({format_query(root)})"


def _build_wide_relation(
    snapshot: InternalSnapshot, available: list[WideColumn], sql: str, views: list[SavedQuery]
) -> Relation:
    reading_columns = select_wide_columns(snapshot, available, sql, {view.name: view.query for view in views})
    columns = [Column("device", "string"), Column("ts", "timestamp")]
    columns += [Column(column.name, "string" if column.is_text else "double") for column in reading_columns]
    return Relation(WIDE, tuple(columns), None, select=wide_sql(reading_columns))
