"""The console's addresses for other programs, each a GET:

    /metrics                 for Prometheus; ?devices=all with one series for each device
    /grafana/status          the figures of the first page, in one row
    /grafana/problems        what needs a look
    /grafana/devices         as `edgewater devices`
    /grafana/names           ?device=: what they measure
    /grafana/series          ?device= &name= &from= &to= (Unix milliseconds) &interval= (milliseconds)
    /grafana/query           ?sql=
    /grafana/dashboard.json  a dashboard to import, which asks all of these
    /grafana/alerts.yml      alert rules for Prometheus

`device` and `name` may come several times, or as a JSON list, as Grafana writes a variable with several values. What
asks the lake takes `refresh` (see `grafana.py`).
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
    """Starlette runs what they call in threads, since none of it is a coroutine."""
    refreshes = Refreshes(newest)

    def metrics(request: Request) -> Response:
        document = _document(watch)
        named = bool(request.query_params.get("devices"))
        text = metrics_text(document, _disks(document), devices=named)
        return Response(text, media_type="text/plain; version=0.0.4; charset=utf-8")

    def series(request: Request) -> Response:
        start_ms, end_ms = _milliseconds(request, "from"), _milliseconds(request, "to")
        interval_ms = _milliseconds(request, "interval", (end_ms - start_ms) / POINTS)
        points = math.ceil((end_ms - start_ms) / interval_ms) if interval_ms > 0 else POINTS
        snapshot = refreshes.snapshot(request.query_params.get("refresh", ""))
        asked = _texts(request, "device"), start_ms / 1000, end_ms / 1000, points, _texts(request, "name")
        return JSONResponse(chart_rows(snapshot, *asked))

    def query(request: Request) -> Response:
        asked = request.query_params
        if not asked.get("sql"):
            raise RejectError("a question is sql=SELECT ...")
        rows = answer_rows(refreshes.snapshot(asked.get("refresh", "")), asked["sql"])
        return Response(rows, media_type="application/json")

    def overview() -> Mapping[str, Any]:
        found = watch.overview()
        _document(watch)
        return found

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
    """Of the stack's folder and its lake, where that is on a disk."""
    places = {"stack": document["directory"], "lake": (document["stack"] or {}).get("lake")}
    found = []
    for holds, place in places.items():
        with suppress(OSError):
            if place:
                usage = shutil.disk_usage(place)
                found.append(Disk(holds, usage.free, usage.total))
    return found


def _texts(request: Request, name: str) -> list[str]:
    """All values of a parameter; a JSON list of texts has several."""
    found: list[str] = []
    for text in request.query_params.getlist(name):
        try:
            several = msgspec.json.decode(text, type=list[str])
        except UNREADABLE:
            several = [text]
        found += filter(None, several)
    return found


def _milliseconds(request: Request, name: str, default: float | None = None) -> float:
    text = request.query_params.get(name, "")
    # Grafana's alerts leave what only its pages know as it is: ${__interval_ms}.
    if default is not None and (not text or text.startswith("$")):
        return default
    try:
        found = float(text)
    except ValueError:
        found = math.nan
    if not abs(found) < 1e15:
        raise RejectError(f"{name}={quoted(text)} is no time in milliseconds")
    return found
