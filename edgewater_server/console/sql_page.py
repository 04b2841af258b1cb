"""Answer the requests of the SQL page. A query gets a panel's parameters, for the request's range and devices."""

import re
import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from edgewater.errors import RejectError, quote_value
from lake.query.statement import remove_semicolons
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.views.query_lint import lint_unix_times

from .dashboards.document import Dashboard
from .dashboards.fleet import FleetReader
from .dashboards.panels import POINTS_MAX
from .dashboards.sql_parameters import choose_parameters
from .dashboards.view import parse_view
from .device_data.device_history import choose_step, round_range
from .sql.download_file import CSV_MEDIA_TYPE, Download, parse_style
from .sql.excel_download import MEDIA_TYPE, query_to_excel
from .sql.query_api import check_query, is_valid_query, preview_query, query_to_csv

_DEFAULTS = Dashboard(version=1, name="SQL")
_SORT = re.compile(r"(asc|desc):([1-9][0-9]{0,5})")


class PageQuery(NamedTuple):
    """A query with its request's parameters. It runs in the snapshot's zone, and the page shows times in `timezone`."""

    snapshot: InternalSnapshot
    sql: str
    params: Mapping[str, str]
    timezone: str


class _Binding(NamedTuple):
    """The values of a query's parameters, and what the page is told about them."""

    parameters: dict[str, object]
    description: dict[str, Any]
    note: str = ""


class SqlPage:
    """Runs the queries of all users. It is thread-safe."""

    def __init__(self) -> None:
        self._fleet_reader = FleetReader()

    def preview(self, query: PageQuery) -> dict[str, Any]:
        """Return the first rows and the chart. With `sort=desc:2`, the answer's `sql` is the query in that order."""
        sql = _sort_query(query.sql, query.params["sort"]) if "sort" in query.params else query.sql
        binding = self._bind(query)
        preview = preview_query(query.snapshot, sql, query.timezone, binding.parameters)

        if binding.note:
            preview["note"] = f"{binding.note} {preview.get('note', '')}".strip()
        preview["warnings"] = lint_unix_times(
            query.sql, query.snapshot.timezone, lambda probe: is_valid_query(query.snapshot, probe, binding.parameters)
        )
        return {**preview, **binding.description, "sql": sql, "parameters": list(binding.parameters)}

    def write_csv(self, query: PageQuery) -> Download:
        style, parameters = parse_style(query.params), self._bind(query).parameters
        file, note = query_to_csv(query.snapshot, query.sql, style=style, parameters=parameters)
        return Download(file, "result", "csv", CSV_MEDIA_TYPE, note)

    def write_workbook(self, query: PageQuery) -> Download:
        style, parameters = parse_style(query.params), self._bind(query).parameters
        file, note = query_to_excel(query.snapshot, query.sql, style=style, parameters=parameters)
        return Download(file, "result", "xlsx", MEDIA_TYPE, note)

    def _bind(self, query: PageQuery) -> _Binding:
        if "$" not in query.sql and "?" not in query.sql:
            return _Binding({}, {})

        check_query(query.sql)
        view = replace(parse_view(query.params, _DEFAULTS), timezone=query.timezone)
        start, end = round_range(*view.resolve_range(time.time(), query.timezone))
        fleet = self._fleet_reader.read(query.snapshot)
        parameters = choose_parameters(
            query.sql,
            (start, end),
            choose_step(end - start, POINTS_MAX),
            query.snapshot.timezone,
            lambda: fleet.select(view.selection.to_selector()),
        )

        description = {"from": start, "to": end, "sites": fleet.list_sites(), "labels": fleet.list_labels()}
        return _Binding(parameters, description, fleet.explain(view.selection) if "devices" in parameters else "")


def _sort_query(sql: str, order: str) -> str:
    match = _SORT.fullmatch(order)
    if match is None:
        raise RejectError(f"sort={quote_value(order)} is not a direction and a column's number, such as desc:2")

    check_query(sql)
    # The line break ends a comment at the end of the query.
    return f"FROM (\n{remove_semicolons(sql).strip()}\n) ORDER BY {match[2]} {match[1].upper()} NULLS LAST"
