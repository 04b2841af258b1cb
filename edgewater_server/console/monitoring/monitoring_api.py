"""The console's GET routes for Prometheus and Grafana.

    /metrics                 Prometheus metrics; ?devices=all adds series for each device
    /grafana/status          the key numbers of the overview, as one row
    /grafana/problems        the current problems
    /grafana/devices         the list of `edgewater devices`
    /grafana/names           reading names; ?device=
    /grafana/series          ?device= &name= &from= &to= (Unix milliseconds) &interval= (milliseconds)
    /grafana/query           ?sql=
    /grafana/dashboard.json  a dashboard that uses these routes, to import into Grafana
    /grafana/alerts.yml      alerting rules for Prometheus

`device` and `name` may be repeated, or be a JSON list, which is how Grafana formats a multi-value variable. The routes
that query the lake accept a `refresh` id (see `grafana.py`).
"""

import math
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from starlette.requests import Request
from starlette.responses import FileResponse, JSONResponse, Response
from starlette.routing import Route

from edgewater.errors import RejectError, RetryError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater_server.console.device_data.device_list import DeviceListCache
from edgewater_server.console.query_params import get_number_param
from edgewater_server.status.device_stats import collect_all_devices
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report_types import StatusReport

from .grafana import (
    RefreshSnapshots,
    build_chart_rows,
    build_device_rows,
    build_problem_rows,
    build_status_rows,
    list_reading_names,
    query_as_json,
)
from .overview import Overview
from .prometheus import DiskUsage, format_metrics
from .status_poller import StatusPoller

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

FILES = Path(__file__).parents[1] / "files"
POINTS = 800


def build_monitoring_routes(
    watch: StatusPoller, devices: DeviceListCache, newest: Callable[[], InternalSnapshot]
) -> list[Route]:
    """Return the routes. Their handlers are not coroutines, so Starlette runs them in a thread pool."""
    refreshes = RefreshSnapshots(newest)

    def metrics(request: Request) -> Response:
        document = _require_status(watch)
        per_device = bool(request.query_params.get("devices"))
        if per_device:
            all_devices = collect_all_devices(observe_stack(watch.directory))
            document = {**document, "devices": {**document["devices"], "devices": list(all_devices.values())}}
        text = format_metrics(document, _measure_disks(document), devices=per_device)
        return Response(text, media_type="text/plain; version=0.0.4; charset=utf-8")

    def series(request: Request) -> Response:
        start_ms, end_ms = _get_milliseconds_param(request, "from"), _get_milliseconds_param(request, "to")
        interval_ms = _get_milliseconds_param(request, "interval", (end_ms - start_ms) / POINTS)
        points = math.ceil((end_ms - start_ms) / interval_ms) if interval_ms > 0 else POINTS
        snapshot = refreshes.get_snapshot(request.query_params.get("refresh", ""))
        params = (
            _get_list_param(request, "device"),
            start_ms / 1000,
            end_ms / 1000,
            points,
            _get_list_param(request, "name"),
        )
        return JSONResponse(build_chart_rows(snapshot, *params))

    def query(request: Request) -> Response:
        params = request.query_params
        if not params.get("sql"):
            raise RejectError("the query is missing; add sql=SELECT ...")
        rows = query_as_json(refreshes.get_snapshot(params.get("refresh", "")), params["sql"])
        return Response(rows, media_type="application/json")

    def overview() -> Overview:
        summary = watch.get_overview()
        if "nothing" in summary:
            raise _make_no_stack_error(watch)
        return summary

    return [
        Route("/metrics", metrics),
        Route("/grafana/status", lambda _: JSONResponse(build_status_rows(overview()))),
        Route("/grafana/problems", lambda _: JSONResponse(build_problem_rows(overview()))),
        Route("/grafana/devices", lambda _: JSONResponse(build_device_rows(devices.list_devices()))),
        Route(
            "/grafana/names",
            lambda request: JSONResponse(
                list_reading_names(devices.list_devices(), _get_list_param(request, "device"))
            ),
        ),
        Route("/grafana/series", series),
        Route("/grafana/query", query),
        Route("/grafana/dashboard.json", lambda _: FileResponse(FILES / "dashboard.json")),
        Route("/grafana/alerts.yml", lambda _: FileResponse(FILES / "alerts.yml", media_type="application/yaml")),
    ]


def _make_no_stack_error(watch: StatusPoller) -> RetryError:
    return RetryError(f"nothing was ever started in {watch.directory}")


def _require_status(watch: StatusPoller) -> StatusReport:
    document = watch.get_status()
    if document is None:
        raise _make_no_stack_error(watch)
    return document


def _measure_disks(document: StatusReport) -> list[DiskUsage]:
    """Return the disk usage of the stack's directory, and of the lake if it is on a local disk."""
    paths = {"stack": document["directory"], "lake": "" if document["stack"] is None else document["stack"]["lake"]}
    disks = []
    for holds, path in paths.items():
        with suppress(OSError):
            if path:
                usage = shutil.disk_usage(path)
                disks.append(DiskUsage(holds, usage.free, usage.total))
    return disks


def _get_list_param(request: Request, name: str) -> list[str]:
    """Return all non-empty values of a query parameter, expanding JSON lists of strings."""
    values: list[str] = []
    for text in request.query_params.getlist(name):
        try:
            items = msgspec.json.decode(text, type=list[str])
        except DECODE_ERRORS:
            items = [text]
        values += filter(None, items)
    return values


def _get_milliseconds_param(request: Request, name: str, default: float | None = None) -> float:
    text = request.query_params.get(name, "")
    # Grafana's alerting does not expand dashboard variables, and sends ${__interval_ms} literally.
    if default is not None and (not text or text.startswith("$")):
        return default
    return get_number_param(request.query_params, name, expected="a time in milliseconds")
