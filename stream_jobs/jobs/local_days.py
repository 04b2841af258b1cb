"""Find the places where a job takes the date of a local day in another zone, which can give the day before it.

A column is followed by its name, through the job's own queries.
"""

from collections.abc import Iterable, Mapping

from lake.derived.time_expressions import get_arguments, read_text
from lake.query.macros.series_macros import SERIES_COLUMNS
from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.syntax_tree import Node, find_macro_argument, walk_syntax_tree
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.saved_queries import parse_query

from .job import Job

_CALENDAR_FUNCTIONS = {
    *("date", "date_trunc", "datetrunc", "date_part", "datepart", "strftime", "time_bucket", "last_day"),
    *("year", "isoyear", "quarter", "month", "monthname", "week", "weekofyear", "yearweek"),
    *("day", "dayname", "dayofmonth", "dayofweek", "dayofyear", "isodow", "weekday"),
}


def lint_local_days(job: Job, catalog: Iterable[CatalogEntry]) -> dict[str, str]:
    """Return a warning for each query with this mistake, by its name. `catalog` has the zones of existing tables."""
    table_zones = {entry.name: entry.timezone for entry in catalog}
    local_columns: dict[str, dict[str, str]] = {}
    warnings = {}
    for name, query in job.queries.items():
        columns = local_columns[name] = {}
        for table in analyze_query(query.text).tables:
            columns.update(local_columns.get(table, {}))
        nodes = [*walk_syntax_tree(parse_query(name, query.text))]
        _add_local_columns(nodes, columns)

        own_zone = table_zones.get(name, job.timezone)
        zones = {_find_zone(time, columns) for node in nodes for time in _list_calendar_arguments(node)}
        if other_zones := zones - {"", own_zone}:
            zone = min(other_zones)
            warnings[name] = (
                f"a time that begins a window in {zone} is turned into a date in {own_zone}, which can be another day; "
                f"write (... AT TIME ZONE '{zone}') first, or set timezone = \"{zone}\" in [project] for new tables"
            )
    return warnings


def _add_local_columns(nodes: list[Node], columns: dict[str, str]) -> None:
    """Add the zone of each column in which a query has the start of a local window."""
    for node in nodes:
        macro = node["function"].get("function_name") if node.get("type") == "TABLE_FUNCTION" else None
        if macro in SERIES_COLUMNS and (argument := find_macro_argument(node, "timezone")):
            columns[SERIES_COLUMNS[macro][0]] = read_text(argument["expression"])

    # A CTE comes before the SELECT that reads it, and a subquery after it.
    for node in [*nodes, *reversed(nodes)]:
        if node.get("alias") and "class" in node and (zone := _find_zone(node, columns)):
            columns[node["alias"].lower()] = zone


def _find_zone(expression: Node, columns: Mapping[str, str]) -> str:
    """Return the zone of the window that `expression` begins, or an empty string."""
    if expression["class"] == "COLUMN_REF":
        return columns.get(expression["column_names"][-1].lower(), "")
    if expression.get("function_name") == "time_bucket" and len(expression["arguments"]) == 3:
        return read_text(get_arguments(expression)[2])
    return ""


def _list_calendar_arguments(node: Node) -> list[Node]:
    """Return the arguments that `node` reads by the calendar of the query's zone."""
    if node.get("class") == "CAST" and node["type_expr"].get("type_name", "").lower() == "date":
        return [node["child"]]
    if node.get("class") == "FUNCTION" and node["function_name"] in _CALENDAR_FUNCTIONS and len(node["arguments"]) < 3:
        return get_arguments(node)
    return []
