"""Find out from the jobs' queries whether a table's `ts` stands for days or months, and in which zone they begin.

Guarantees: a column counts as days only if the syntax trees prove it. Whatever is not recognized is `UNKNOWN`.

Limits: a column is followed through at most SOURCES_MAX tables, CTEs and subqueries.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

import pyarrow as pa

from lake.derived.plan import DAY_US
from lake.derived.time_expressions import get_arguments, read_interval, read_text
from lake.query.macros.definitions import WINDOW_MACROS
from lake.query.macros.series_macros import SERIES_COLUMNS
from lake.query.syntax.sql_parser import evaluate_interval, parse_sql
from lake.query.syntax.syntax_tree import Node, find_macro_argument, format_expression, parse_template
from lake.snapshots.catalog import CatalogEntry
from lake.tables.schema import BUILTIN_TABLES

SOURCES_MAX = 60
_TRUNCATION_WIDTHS = {
    **{unit: f"1 {unit}" for unit in ("second", "minute", "hour", "day", "week", "month", "year")},
    "quarter": "3 months",
}
_CHOOSING_FUNCTIONS = {"min", "max", "first", "last", "any_value", "arg_min", "arg_max", "min_by", "max_by"}
"""The aggregates that return one of the values of their first argument."""


class TimeKind(Enum):
    INSTANT = auto()
    """A moment, or the start of a window that is shorter than a day."""
    CLOCK_TIME = auto()
    """The same without a zone."""
    MIDNIGHT = auto()
    """The moment at which a day or a longer period begins in a zone."""
    DATE = auto()
    """A date, or a midnight without a zone."""
    UNKNOWN = auto()


class TimeMeaning(NamedTuple):
    """What a column's times stand for. `zone` is that of a MIDNIGHT, and otherwise the one in which they were made."""

    kind: TimeKind
    zone: str
    has_months: bool = False

    @property
    def has_days(self) -> bool:
        return self.kind in (TimeKind.MIDNIGHT, TimeKind.DATE)

    def to_unknown(self) -> TimeMeaning:
        return TimeMeaning(TimeKind.UNKNOWN, self.zone)


class _Scope(NamedTuple):
    """The zone in which a query runs, and the CTEs that it can read, each with the scope of its own query."""

    zone: str
    ctes: Mapping[str, tuple[Node, _Scope]]

    @property
    def unknown(self) -> TimeMeaning:
        return TimeMeaning(TimeKind.UNKNOWN, self.zone)


def find_time_meaning(
    catalog: Iterable[CatalogEntry], table: str, timezone: str, find_schema: Callable[[str], pa.Schema | None]
) -> TimeMeaning:
    """Return the meaning of `ts` in `table`, which is read in `timezone`.

    `find_schema` returns the columns of a table that no job's query defines, or None if there is no such table.
    """
    scope = _Scope(timezone, {})
    return _Tracer(catalog, find_schema).trace_table(table, "ts", scope) or scope.unknown


class _Tracer:
    """Follows a column to its origin. A method returns None if the table or query has no column of that name."""

    def __init__(self, catalog: Iterable[CatalogEntry], find_schema: Callable[[str], pa.Schema | None]) -> None:
        self._queries = {entry.name: entry for entry in catalog if entry.query and entry.name not in BUILTIN_TABLES}
        self._find_schema = find_schema
        self._sources_left = SOURCES_MAX

    def trace_table(self, table: str, column: str, scope: _Scope) -> TimeMeaning | None:
        if table in scope.ctes:
            cte, cte_scope = scope.ctes[table]
            return scope.unknown if cte["aliases"] else self._trace_query(cte["query_node"], column, cte_scope)

        if entry := self._queries.get(table):
            tree = parse_sql(entry.query)
            if tree["error"]:
                return scope.unknown
            return self._trace_query(tree["statements"][0]["node"], column, _Scope(entry.timezone, {}))

        schema = self._find_schema(table)
        if schema is None:
            return scope.unknown
        for field in schema:
            if field.name.lower() == column:
                return TimeMeaning(_classify_stored_type(field.type), scope.zone)
        return None

    def _trace_query(self, query: Node, column: str, scope: _Scope) -> TimeMeaning | None:
        for cte in query["cte_map"]["map"]:
            scope = _Scope(scope.zone, {**scope.ctes, cte["key"].lower(): (cte["value"], scope)})

        if query["type"] == "SELECT_NODE":
            return self._trace_select(query, column, scope)
        if query["type"] == "SET_OPERATION_NODE" and _has_same_place_in_all_parts(query, column):
            return _merge([self._trace_query(part, column, scope) for part in query["children"]])
        return scope.unknown

    def _trace_select(self, select: Node, column: str, scope: _Scope) -> TimeMeaning | None:
        for item in select["select_list"]:
            if item["class"] == "STAR":
                if meaning := self._trace_star(item, select, column, scope):
                    return meaning
            elif _get_result_name(item) == column:
                return self._trace_expression(item, select, scope)
        return None

    def _trace_star(self, star: Node, select: Node, column: str, scope: _Scope) -> TimeMeaning | None:
        if star["columns"] or star["rename_list"] or star["qualified_exclude_list"]:
            return scope.unknown
        if column in map(str.lower, star["exclude_list"]):
            return None

        for replacement in star["replace_list"]:
            if replacement["key"].lower() == column:
                return self._trace_expression(replacement["value"], select, scope)
        return self._trace_source(select["from_table"], star["relation_name"].lower(), column, scope)

    def _trace_source(self, source: Node, qualifier: str, column: str, scope: _Scope) -> TimeMeaning | None:
        """Follow a column of a FROM clause. A `qualifier` is the name of the table that must have it."""
        self._sources_left -= 1
        if self._sources_left < 0:
            return scope.unknown

        if source["type"] == "JOIN":
            sides = [source["left"]] if source["join_type"] in ("SEMI", "ANTI") else [source["left"], source["right"]]
            return _merge([self._trace_source(side, qualifier, column, scope) for side in sides])
        if source["type"] == "EMPTY" or qualifier not in ("", _get_source_name(source)):
            return None
        if source.get("column_name_alias"):
            return scope.unknown

        if source["type"] == "BASE_TABLE" and not source["schema_name"]:
            return self.trace_table(source["table_name"].lower(), column, scope)
        if source["type"] == "SUBQUERY":
            return self._trace_query(source["subquery"]["node"], column, scope)
        if source["type"] == "TABLE_FUNCTION" and source["function"].get("function_name") in WINDOW_MACROS:
            return _trace_macro(source, column, scope)
        return scope.unknown

    def _trace_expression(self, expression: Node, select: Node, scope: _Scope) -> TimeMeaning:
        def trace(argument: Node) -> TimeMeaning:
            return self._trace_expression(argument, select, scope)

        if expression["class"] == "COLUMN_REF":
            *qualifiers, column = (part.lower() for part in expression["column_names"])
            return self._trace_source(select["from_table"], ".".join(qualifiers), column, scope) or scope.unknown
        if expression["class"] == "CAST":
            return _cast(trace(expression["child"]), expression["type_expr"].get("type_name", "").lower(), scope.zone)
        if expression["type"] == "OPERATOR_COALESCE":
            return _merge([trace(child) for child in expression["children"]]) or scope.unknown
        if expression["class"] != "FUNCTION":
            return scope.unknown

        match expression["function_name"], get_arguments(expression):
            case "date_trunc" | "datetrunc", [unit, time]:
                return _round_down(trace(time), _parse_truncation_width(unit), scope.zone)
            case "time_bucket", [width, time]:
                return _round_down(trace(time), width, scope.zone)
            case "time_bucket", [width, _, third]:
                return _describe_windows(width, read_text(third), scope)
            case "timezone", [zone, time]:
                return _convert_zone(trace(time), read_text(zone))
            case "date", [time]:
                return _cast(trace(time), "date", scope.zone)
            case "+" | "-", [time, length] if read_interval(length):
                meaning = trace(time)
                return meaning.to_unknown() if meaning.has_days else meaning
            case name, [time, *_] if name in _CHOOSING_FUNCTIONS:
                return trace(time)
        return scope.unknown


def _classify_stored_type(column_type: pa.DataType) -> TimeKind:
    if pa.types.is_timestamp(column_type):
        return TimeKind.INSTANT if column_type.tz else TimeKind.CLOCK_TIME
    return TimeKind.DATE if pa.types.is_date(column_type) else TimeKind.UNKNOWN


def _get_result_name(item: Node) -> str:
    return str(item["alias"] or item.get("column_names", [""])[-1]).lower()


def _get_source_name(source: Node) -> str:
    return str(source["alias"] or source.get("table_name") or source.get("function", {}).get("function_name")).lower()


def _has_same_place_in_all_parts(union: Node, column: str) -> bool:
    """Return True if the parts' columns of this name become one. A plain UNION matches columns by their places."""
    if union["setop_type"] == "UNION_BY_NAME":
        return True

    places = set()
    for part in union["children"]:
        items = part.get("select_list", ())
        names = [_get_result_name(item) for item in items]
        if column not in names or any(item["class"] == "STAR" for item in items):
            return False
        places.add(names.index(column))
    return len(places) == 1


def _merge(meanings: Sequence[TimeMeaning | None]) -> TimeMeaning | None:
    """Return the meaning of a column whose values may come from any of several tables."""
    present = [meaning for meaning in meanings if meaning is not None]
    if not present:
        return None

    first = present[0]
    for other in present[1:]:
        if other.kind != first.kind or (first.kind == TimeKind.MIDNIGHT and other.zone != first.zone):
            return first.to_unknown()
    return first._replace(has_months=all(meaning.has_months for meaning in present))


def _trace_macro(call: Node, column: str, scope: _Scope) -> TimeMeaning | None:
    macro = call["function"]["function_name"]
    time_column = SERIES_COLUMNS[macro][0] if macro in SERIES_COLUMNS else "window_start"
    if column != time_column:
        # `hop` and `session` pass on the columns of their rows.
        return None if macro in SERIES_COLUMNS else scope.unknown
    if macro == "session":
        return TimeMeaning(TimeKind.INSTANT, scope.zone)

    width = find_macro_argument(call, "every")
    zone = find_macro_argument(call, "timezone") if macro in SERIES_COLUMNS else None
    if width is None:
        return scope.unknown
    return _describe_windows(width["expression"], read_text(zone["expression"]) if zone else scope.zone, scope)


def _parse_truncation_width(unit: Node) -> Node:
    """Return a unit of `date_trunc()` as a width of `time_bucket()`, or as NULL if it is not recognized."""
    width = _TRUNCATION_WIDTHS.get(read_text(unit).lower().removesuffix("s"))
    constant: Node = parse_template(f"SELECT '{width}'" if width else "SELECT NULL")["select_list"][0]
    return constant


def _describe_windows(width: Node, zone: str, scope: _Scope) -> TimeMeaning:
    """Return the meaning of the starts of windows. `zone` is empty if they have an offset, or a zone from a column."""
    length = read_interval(width)
    if length is None:
        return scope.unknown
    if length.longest < DAY_US:
        return TimeMeaning(TimeKind.INSTANT, scope.zone)

    # Windows of 24 hours need not begin at midnight once the clocks have changed.
    months, _, microseconds = evaluate_interval(f"SELECT {format_expression(width)}::INTERVAL") or (0, 0, 1)
    if microseconds or not zone:
        return TimeMeaning(TimeKind.UNKNOWN, zone or scope.zone)
    return TimeMeaning(TimeKind.MIDNIGHT, zone, has_months=months > 0)


def _round_down(time: TimeMeaning, width: Node, zone: str) -> TimeMeaning:
    """Return the meaning of `time` when it is rounded down by the calendar of `zone`."""
    windows = _describe_windows(width, zone, _Scope(zone, {}))
    if windows.kind == TimeKind.INSTANT:
        if time.has_days:
            return time.to_unknown()
        return time if time.kind == TimeKind.CLOCK_TIME else windows
    if windows.has_days and time.kind in (TimeKind.CLOCK_TIME, TimeKind.DATE):
        return windows._replace(kind=TimeKind.DATE)
    return windows


def _convert_zone(time: TimeMeaning, zone: str) -> TimeMeaning:
    """Return the meaning of `time AT TIME ZONE zone`. `zone` is empty if it is not a constant."""
    if time.kind == TimeKind.INSTANT:
        return time._replace(kind=TimeKind.CLOCK_TIME)
    if time.kind == TimeKind.CLOCK_TIME:
        return time._replace(kind=TimeKind.INSTANT)
    if time.kind == TimeKind.MIDNIGHT and time.zone == zone:
        return time._replace(kind=TimeKind.DATE)
    if time.kind == TimeKind.DATE and zone:
        return time._replace(kind=TimeKind.MIDNIGHT, zone=zone)
    return TimeMeaning(TimeKind.UNKNOWN, zone or time.zone)


def _cast(time: TimeMeaning, type_name: str, zone: str) -> TimeMeaning:
    has_zone = time.kind in (TimeKind.INSTANT, TimeKind.MIDNIGHT)
    if type_name == "date":
        is_same_day = time.kind == TimeKind.DATE or time.zone == zone
        return TimeMeaning(TimeKind.DATE, zone, time.has_months and is_same_day)
    if type_name in ("timestamp", "datetime"):
        return _convert_zone(time, zone) if has_zone else time
    if type_name in ("timestamptz", "timestamp with time zone"):
        return time if has_zone else _convert_zone(time, zone)
    return time.to_unknown()
