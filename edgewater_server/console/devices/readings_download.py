"""Write devices' readings, a stream's rows, a chart's lines or what a dashboard's panels show as a file, without SQL.

Guarantees: a device, stream or dashboard that the user may not see is refused like one that does not exist. A file
whose period has lost rows to retention says so in its name.
Limits: those of `query_api.py` and `excel_download.py`, and one download at a time for each user.
"""

import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import IO, Any

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.streams import READINGS
from edgewater.system.zone_rules import load_zone
from edgewater_server.console.access.middleware import conceal_error
from edgewater_server.console.busy_error import BusyError
from edgewater_server.console.dashboards.document import Dashboard, Panel, SqlPanel, decode_dashboard, get_stream
from edgewater_server.console.dashboards.files import make_file_stem
from edgewater_server.console.dashboards.fleet import Fleet, FleetReader
from edgewater_server.console.dashboards.job_download import JobDownload, JobQuery
from edgewater_server.console.dashboards.panel_download import PanelDownload, choose_panels
from edgewater_server.console.dashboards.sharing import is_shared, reduce_dashboard
from edgewater_server.console.dashboards.store import DashboardCache, get_dashboard
from edgewater_server.console.dashboards.table_order import apply_orders, name_tables
from edgewater_server.console.dashboards.view import parse_view
from edgewater_server.console.device_data.device_history import explain_expired_range, round_range
from edgewater_server.console.device_data.stored_devices import list_devices_with_readings
from edgewater_server.console.device_data.stream_columns import list_streams
from edgewater_server.console.network_sql import TIMEOUT_S
from edgewater_server.console.sql.download_file import (
    CSV_MEDIA_TYPE,
    Download,
    DownloadTooLargeError,
    FileStyle,
    parse_style,
)
from edgewater_server.console.sql.excel_download import MEDIA_TYPE, query_to_excel
from edgewater_server.console.sql.query_api import SQL_CHARACTERS_MAX, query_to_csv
from lake.devices.selector import Selector
from lake.query.errors import QueryTimeoutError
from lake.snapshots.internal_snapshot import InternalSnapshot

from .chart_download import query_chart_table, write_table
from .chart_lines import parse_grid, parse_lines
from .download_queries import DownloadRange, build_readings_query, build_stream_query

_ADVICE = "choose a shorter period or fewer devices"
_DEFAULTS = Dashboard(version=1, name="download")
_MEDIA_TYPES = {"csv": CSV_MEDIA_TYPE, "xlsx": MEDIA_TYPE}


class ReadingDownloads:
    """Writes the downloads of all users. It is thread-safe."""

    def __init__(self) -> None:
        self._fleet_reader = FleetReader()
        self._dashboards = DashboardCache()
        self._busy_users: set[str] = set()
        self._lock = threading.Lock()

    def write(
        self,
        snapshot: InternalSnapshot,
        params: Mapping[str, str],
        user: str,
        visible: frozenset[str] | None,
        now_s: float,
        timezone: str,
    ) -> Download:
        """Return the file that a request's parameters describe. Its range and devices are given as for a dashboard.

        The file's times are in `timezone`, while the zone of `snapshot` is that in which panels run.
        Raise RejectError if they are invalid or select too much, and BusyError if the user has another download.
        """
        suffix = params.get("format", "csv")
        if suffix not in _MEDIA_TYPES:
            raise RejectError(f"format={quote_value(suffix)} is neither csv nor xlsx")
        style = parse_style(params)

        with self._take_turn(user):
            fleet = self._fleet_reader.read(snapshot, visible)
            try:
                if "lines" in params:
                    return _write_chart(snapshot.with_timezone(timezone), fleet, params, suffix, style, now_s)
                if "dashboard" not in params:
                    return _write_readings(snapshot.with_timezone(timezone), fleet, params, suffix, style, now_s)
                dashboard = self._open_dashboard(snapshot, fleet, params)
                request = PanelDownload(
                    dashboard, fleet, params, timezone, now_s, _parse_shown_lines(params, dashboard)
                )
                if params.get("panel") == "readings":
                    return _write_panels_readings(snapshot.with_timezone(timezone), request, suffix, style)
                panels = request.list_panels(choose_panels(dashboard, params.get("panel")))
                return _write_panels(snapshot, request, panels, suffix, style)
            except QueryTimeoutError:
                raise RejectError(f"the download took more than {TIMEOUT_S:g} s; {_ADVICE}") from None

    def _open_dashboard(self, snapshot: InternalSnapshot, fleet: Fleet, params: Mapping[str, str]) -> Dashboard:
        """Return the panels that the user sees, with the orders of the request."""
        dashboards = self._dashboards.read(snapshot)
        if fleet.visible is not None:
            dashboards = {row.id: row for row in dashboards.values() if is_shared(row.document)}

        row = get_dashboard(dashboards, params["dashboard"], is_limited=fleet.visible is not None)
        stored = decode_dashboard(row.document)
        shown = stored if fleet.visible is None else reduce_dashboard(stored, fleet)
        return apply_orders(shown, name_tables(stored, shown), params)

    @contextmanager
    def _take_turn(self, user: str) -> Iterator[None]:
        with self._lock:
            if user in self._busy_users:
                raise BusyError("your previous download is still being written; try again when it has arrived")
            self._busy_users.add(user)
        try:
            yield
        finally:
            self._busy_users.remove(user)


def _parse_shown_lines(params: Mapping[str, str], dashboard: Dashboard) -> dict[int, Sequence[tuple[str, str]]]:
    """Return the lines that `lines.INDEX=` gives for each panel in which the viewer has isolated one."""
    keys = {index: f"lines.{index}" for index in range(len(dashboard.panels))}
    return {index: parse_lines(params[key]) for index, key in keys.items() if key in params}


def _write_readings(
    snapshot: InternalSnapshot, fleet: Fleet, params: Mapping[str, str], suffix: str, style: FileStyle, now_s: float
) -> Download:
    view = parse_view(params, _DEFAULTS)
    span = round_range(*view.resolve_range(now_s, snapshot.timezone))
    stream = params.get("stream") or READINGS
    devices = _choose_devices(snapshot, stream, view.selection.to_selector(), fleet)
    if stream == READINGS:
        sql, notes = build_readings_query(snapshot, DownloadRange(devices, *span))
    else:
        sql, notes = build_stream_query(snapshot, stream, DownloadRange(devices, *span))

    stem = _name_file(stream, span[0], snapshot.timezone)
    return Download(_write_file(snapshot, sql, suffix, style), stem, suffix, _MEDIA_TYPES[suffix], " ".join(notes))


def _write_chart(
    snapshot: InternalSnapshot, fleet: Fleet, params: Mapping[str, str], suffix: str, style: FileStyle, now_s: float
) -> Download:
    grid = parse_grid(params)
    table = query_chart_table(snapshot, fleet, parse_lines(params["lines"]), grid, now_s)
    stem = _name_file("chart", grid.start_s, snapshot.timezone)
    expiry = explain_expired_range(snapshot, grid.start_s)
    file = write_table(table, suffix, for_people=style.for_people)
    return Download(file, stem, suffix, _MEDIA_TYPES[suffix], expiry, grid.note)


def _write_panels_readings(
    snapshot: InternalSnapshot, request: PanelDownload, suffix: str, style: FileStyle
) -> Download:
    readings = request.list_devices_by_reading()
    if not readings:
        raise RejectError("there is nothing to download: no panel shows readings of the chosen devices")

    devices = sorted(set().union(*readings.values()))
    sql, notes = build_readings_query(snapshot, DownloadRange(devices, *request.span, readings))
    stem = _name_file(request.choose_title(), request.span[0], request.timezone)
    return Download(_write_file(snapshot, sql, suffix, style), stem, suffix, _MEDIA_TYPES[suffix], " ".join(notes))


def _write_panels(
    snapshot: InternalSnapshot, request: PanelDownload, panels: list[Panel], suffix: str, style: FileStyle
) -> Download:
    panel = panels[0]
    stem = _name_file(request.choose_title(panel), request.span[0], request.timezone)
    if get_stream(panel):
        file, query = _write_results(snapshot, request, panels, suffix, style)
        return Download(file, stem, suffix, _MEDIA_TYPES[suffix], query.note, query.warning)

    if isinstance(panel, SqlPanel):
        style = style._replace(shown_zone=request.timezone)
        file, note = _query_to_file(snapshot, panel.sql, suffix, style, request.bind_query(snapshot, panel))
    else:
        file = write_table(request.query_table(snapshot, panels), suffix, for_people=style.for_people)
        note = explain_expired_range(snapshot.with_timezone(request.timezone), request.span[0])
    return Download(file, stem, suffix, _MEDIA_TYPES[suffix], note)


def _write_results(
    snapshot: InternalSnapshot, request: PanelDownload, panels: list[Panel], suffix: str, style: FileStyle
) -> tuple[IO[Any], JobQuery]:
    results = JobDownload(request, panels)
    try:
        query = results.build_query(snapshot, with_labels=style.for_people)
        if query is not None:
            annotate = query.labels.annotate if query.labels else None
            style = style._replace(shown_zone=request.timezone, annotate=annotate)
            return _write_file(snapshot.with_timezone(query.timezone), query.sql, suffix, style), query
    except RejectError as error:
        if request.fleet.visible is None or isinstance(error, DownloadTooLargeError | QueryTimeoutError):
            raise
        # Even an ordinary error names the table, and a failed cast quotes a value of any device.
        raise RejectError(conceal_error(error)) from None
    raise RejectError("there is nothing to download: none of the chosen devices has results")


def _write_file(snapshot: InternalSnapshot, sql: str, suffix: str, style: FileStyle) -> IO[Any]:
    if len(sql) > SQL_CHARACTERS_MAX:
        raise DownloadTooLargeError("the chosen devices are too many for one download; choose a site")
    file, _ = _query_to_file(snapshot, sql, suffix, style)
    return file


def _query_to_file(
    snapshot: InternalSnapshot, sql: str, suffix: str, style: FileStyle, parameters: Mapping[str, object] | None = None
) -> tuple[IO[Any], str]:
    write = query_to_csv if suffix == "csv" else query_to_excel
    return write(snapshot, sql, _ADVICE, style, parameters)


def _name_file(title: str, start_s: int, timezone: str) -> str:
    return f"{make_file_stem(title)}-{datetime.fromtimestamp(start_s, load_zone(timezone)).date()}"


def _choose_devices(snapshot: InternalSnapshot, stream: str, selector: Selector, fleet: Fleet) -> list[str]:
    devices = sorted(device for device in _list_senders(snapshot, stream) if fleet.is_selected(selector, device))
    if not devices:
        rows = "readings" if stream == READINGS else "rows in that stream"
        raise RejectError(f"there is nothing to download: none of the chosen devices has {rows}")
    return devices


def _list_senders(snapshot: InternalSnapshot, stream: str) -> set[str]:
    if stream == READINGS:
        return list_devices_with_readings(snapshot)
    # A job may have computed a device's row from those of other devices.
    job_tables = {entry.name for entry in snapshot.catalog}
    tables = list_streams(snapshot, {stream} - job_tables)
    return {device for table in tables for device in snapshot.distinct_values(table, "device")}
