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

from __future__ import annotations

import math
import shutil
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
from starlette.requests import Request
from starlette.responses import FileResponse, JSONResponse, Response
from starlette.routing import Route

from edgewater.errors import RejectError, RetryError, quoted
from edgewater.protocol.decode_errors import UNREADABLE

from .device_list import KnownDevices
from .grafana import Refreshes, answer_rows, chart_rows, device_rows, figures, problem_rows, reading_names
from .prometheus import Disk, metrics_text
from .status_poller import Watch

if TYPE_CHECKING:
    from lake.snapshot import Snapshot

__all__ = ["monitoring_routes"]

FILES = Path(__file__).with_name("files")
POINTS = 800


def monitoring_routes(watch: Watch, devices: KnownDevices, newest: Callable[[], Snapshot]) -> list[Route]:
    """Return the routes. Their handlers are not coroutines, so Starlette runs them in a thread pool."""
    refreshes = Refreshes(newest)

    def metrics(request: Request) -> Response:
        document = _document(watch)
        per_device = bool(request.query_params.get("devices"))
        text = metrics_text(document, _disks(document), devices=per_device)
        return Response(text, media_type="text/plain; version=0.0.4; charset=utf-8")

    def series(request: Request) -> Response:
        start_ms, end_ms = _milliseconds(request, "from"), _milliseconds(request, "to")
        interval_ms = _milliseconds(request, "interval", (end_ms - start_ms) / POINTS)
        points = math.ceil((end_ms - start_ms) / interval_ms) if interval_ms > 0 else POINTS
        snapshot = refreshes.snapshot(request.query_params.get("refresh", ""))
        params = _texts(request, "device"), start_ms / 1000, end_ms / 1000, points, _texts(request, "name")
        return JSONResponse(chart_rows(snapshot, *params))

    def query(request: Request) -> Response:
        params = request.query_params
        if not params.get("sql"):
            raise RejectError("the query is missing; add sql=SELECT ...")
        rows = answer_rows(refreshes.snapshot(params.get("refresh", "")), params["sql"])
        return Response(rows, media_type="application/json")

    def overview() -> Mapping[str, Any]:
        summary = watch.overview()
        _document(watch)
        return summary

    return [
        Route("/metrics", metrics),
        Route("/grafana/status", lambda _: JSONResponse(figures(overview()))),
        Route("/grafana/problems", lambda _: JSONResponse(problem_rows(overview()))),
        Route("/grafana/devices", lambda _: JSONResponse(device_rows(devices.all()))),
        Route("/grafana/names", lambda request: JSONResponse(reading_names(devices.all(), _texts(request, "device")))),
        Route("/grafana/series", series),
        Route("/grafana/query", query),
        Route("/grafana/dashboard.json", lambda _: FileResponse(FILES / "dashboard.json")),
        Route("/grafana/alerts.yml", lambda _: FileResponse(FILES / "alerts.yml", media_type="application/yaml")),
    ]


def _document(watch: Watch) -> dict[str, Any]:
    document = watch.document()
    if not document:
        raise RetryError(f"nothing was ever started in {watch.directory}")
    return document


def _disks(document: Mapping[str, Any]) -> list[Disk]:
    """Return the disk usage of the stack's directory, and of the lake if it is on a local disk."""
    paths = {"stack": document["directory"], "lake": (document["stack"] or {}).get("lake")}
    disks = []
    for holds, path in paths.items():
        with suppress(OSError):
            if path:
                usage = shutil.disk_usage(path)
                disks.append(Disk(holds, usage.free, usage.total))
    return disks


def _texts(request: Request, name: str) -> list[str]:
    """Return all non-empty values of a query parameter, expanding JSON lists of strings."""
    values: list[str] = []
    for text in request.query_params.getlist(name):
        try:
            items = msgspec.json.decode(text, type=list[str])
        except UNREADABLE:
            items = [text]
        values += filter(None, items)
    return values


def _milliseconds(request: Request, name: str, default: float | None = None) -> float:
    text = request.query_params.get(name, "")
    # Grafana's alerting does not expand dashboard variables, and sends ${__interval_ms} literally.
    if default is not None and (not text or text.startswith("$")):
        return default
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not abs(value) < 1e15:
        raise RejectError(f"{name}={quoted(text)} is not a time in milliseconds")
    return value
