"""The console's routes: the static pages, and the JSON API behind them.

    GET  /                      the pages in static/
    GET  /api/overview          current problems and throughput
    GET  /api/live              the overview as a stream of server-sent events
    GET  /api/devices           the device list; ?q= &state= &rows=
    GET  /api/values            the latest numeric readings of the same devices
    GET  /api/device            one device; ?id=
    GET  /api/series            chart data; ?device= &from= &to= (Unix seconds) &points= &name=
    GET  /api/alarms            open alarms, those of the last 30 days, and the rules
    GET  /api/calls             the gateway's latest calls, and the devices that serve each function
    GET  /api/jobs              jobs, and dead letters grouped by reason
    GET  /api/letter            the reason and payload of a dead letter; ?id=
    GET  /api/tables            tables and their columns
    POST /api/ask, /api/csv     run {"sql": ...} and return the first rows, or all rows as CSV
    GET  /api/import/ID         the progress of a file import

Every request that changes something is a POST below /api/do/:

    POST /api/do/confirm, mute  acknowledge or mute {"alarm": number}
    POST /api/do/register       update the device registry: {"device": ..., "values": {"site": ...}}
    POST /api/do/file           reserve space for an upload, {"name": ..., "bytes": ...}; returns {"id": ...}
    POST /api/do/file/ID        upload the file and start its preview
    POST /api/do/plan/ID        preview it again with {"device": ..., "options": {...}}
    POST /api/do/import/ID      import it with the options of the last preview

Errors are returned as `{"error": ...}`, with the same messages as on the command line. Modules that need the lake's
libraries are imported on first use, because those take 100 MB of memory.
"""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import msgspec
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from edgewater.errors import EdgewaterError, LimitError, RejectError, RetryError, StopError, quoted
from edgewater_server.status.reader import lake_of, look, read_parts

from .device_list import KnownDevices
from .import_api import Imports
from .monitoring_api import monitoring_routes
from .security_middleware import Guard
from .status_poller import LOOK_S, Watch

if TYPE_CHECKING:
    from lake import Lake
    from lake.snapshot import Snapshot

__all__ = ["Console"]

STATIC = Path(__file__).with_name("static")
BODY_BYTES_MAX = 1_000_000
DEVICES_SHOWN = 100
_PIECE = 1 << 16


class Console:
    """Builds the ASGI `app` for one stack. Set the `ending` event at shutdown to close the event streams."""

    def __init__(self, watch: Watch) -> None:
        self.ending = asyncio.Event()
        self._watch = watch
        self._devices = KnownDevices(watch.directory)
        self._imports = Imports(watch.directory)
        self._lake: Lake | None = None
        self._lock = threading.Lock()
        routes = [
            Route("/api/overview", self._overview),
            Route("/api/live", self._live),
            Route("/api/devices", self._found),
            Route("/api/values", self._values),
            Route("/api/device", self._device),
            Route("/api/series", self._series),
            Route("/api/alarms", self._alarms),
            *(Route(f"/api/do/{action}", self._change, methods=["POST"]) for action in ("confirm", "mute", "register")),
            Route("/api/calls", self._calls),
            Route("/api/jobs", self._jobs),
            Route("/api/letter", self._letter),
            Route("/api/tables", self._tables),
            Route("/api/ask", self._ask, methods=["POST"]),
            Route("/api/csv", self._csv, methods=["POST"]),
            *monitoring_routes(self._watch, self._devices, self._snapshot),
            Route("/api/import/{id}", self._how_far),
            Route("/api/do/file", self._announce, methods=["POST"]),
            Route("/api/do/file/{id}", self._take, methods=["POST"]),
            Route("/api/do/plan/{id}", self._plan, methods=["POST"]),
            Route("/api/do/import/{id}", self._import, methods=["POST"]),
            Mount("/", StaticFiles(directory=STATIC, html=True)),
        ]
        handlers: Any = {EdgewaterError: _failed}
        self.app = Guard(Starlette(routes=routes, exception_handlers=handlers))

    def _snapshot(self) -> Snapshot:
        """Return the lake's latest snapshot. Raise StopError if there is no lake or nothing has been written yet."""
        import lake
        from lake.lazy_imports.deferred_pandas import pandas_later

        directory = self._watch.directory
        with self._lock:
            if self._lake is None:
                try:
                    location = lake_of(directory, look(directory, dict))
                except StopError:
                    location = str(directory)
                pandas_later()
                self._lake = lake.open(location)
            return self._lake.snapshot()

    # Starlette runs the handlers that are not coroutines in a thread pool.

    def _overview(self, _: Request) -> Response:
        return JSONResponse(self._watch.overview())

    async def _live(self, request: Request) -> Response:
        async def events() -> AsyncIterator[str]:
            while not self.ending.is_set() and not await request.is_disconnected():
                yield f"data: {json.dumps(await run_in_threadpool(self._watch.overview), allow_nan=False)}\n\n"
                try:
                    async with asyncio.timeout(LOOK_S):
                        await self.ending.wait()
                except TimeoutError:
                    pass

        return StreamingResponse(events(), media_type="text/event-stream")

    def _wanted(self, request: Request) -> dict[str, Any]:
        params = request.query_params
        rows = int(_number(request, "rows", DEVICES_SHOWN))
        return self._devices.found(params.get("q", ""), params.get("state", ""), rows)

    def _found(self, request: Request) -> Response:
        return JSONResponse(self._wanted(request))

    def _values(self, request: Request) -> Response:
        from .latest_values import latest_values

        names = [device["device"] for device in self._wanted(request)["devices"] if device["readings"]]
        return JSONResponse(latest_values(self._snapshot(), names) if names else {})

    def _device(self, request: Request) -> Response:
        from .device_history import last_values

        name = request.query_params.get("id", "")
        device = self._devices.one(name)
        if device is None:
            return JSONResponse({"error": f"no device called {quoted(name)} has ever sent data"}, 404)
        document = self._watch.document()
        live_status = [item for item in document.get("devices", {}).get("devices", ()) if item["device"] == name]
        functions = [item for item in document.get("functions", ()) if item["device"] == name]
        values = last_values(self._snapshot(), name) if device["readings"] else []
        return JSONResponse(
            {**device, "heard": live_status[0] if live_status else None, "functions": functions, "values": values}
        )

    def _series(self, request: Request) -> Response:
        from .device_history import POINTS_MAX, series

        params = request.query_params
        start_s, end_s = _number(request, "from"), _number(request, "to")
        points = int(_number(request, "points", POINTS_MAX))
        chart = series(self._snapshot(), params.get("device", ""), start_s, end_s, points, params.getlist("name"))
        units = self._devices.units(params.get("device", ""))
        return JSONResponse({**chart, "units": units} if units else chart)

    def _alarms(self, _: Request) -> Response:
        from edgewater_server.alarms.table import LISTED_MAX, listed

        files, alive = read_parts(self._watch.directory)
        alarms = listed(self._snapshot(), datetime.now(UTC) - timedelta(days=30))
        document = {"alarms": alarms, "more": len(alarms) == LISTED_MAX, "judged": alive.get("alarms", False)}
        content = msgspec.json.encode({**document, "rules": files.get("alarms", {}).get("rules", [])})
        return Response(content, media_type="application/json")

    def _calls(self, _: Request) -> Response:
        files, alive = read_parts(self._watch.directory)
        return JSONResponse(files["gateway"] if alive.get("gateway") else {})

    async def _change(self, request: Request) -> Response:
        from .write_api import make_change

        action = request.url.path.rpartition("/")[2]
        await run_in_threadpool(make_change, self._watch.directory, action, await _body(request), request.scope["user"])
        if action == "register":
            await run_in_threadpool(self._devices.forget)
        return JSONResponse({})

    def _jobs(self, _: Request) -> Response:
        from .dead_letters import letters_by_reason

        document = self._watch.document()
        services = {process["name"]: process for process in document.get("processes", ())}
        jobs = [
            {
                name: process[name]
                for name in ("name", "job", "rows", "rows_per_s", "lag_records", "keys", "queries", "failing")
            }
            | {name: services[process["name"]][name] for name in ("state", "detail")}
            for process in document.get("workers", ())
        ]
        return JSONResponse({"jobs": jobs, "letters": letters_by_reason(self._snapshot())})

    def _letter(self, request: Request) -> Response:
        from .dead_letters import letter_text

        return JSONResponse({"text": letter_text(self._snapshot(), request.query_params.get("id", ""))})

    def _tables(self, _: Request) -> Response:
        snapshot = self._snapshot()
        return JSONResponse({name: [column.name for column in snapshot.columns(name)] for name in snapshot.tables})

    async def _ask(self, request: Request) -> Response:
        from .query_api import answered

        sql = await _sql(request)
        return JSONResponse(await run_in_threadpool(lambda: answered(self._snapshot(), sql)))

    async def _csv(self, request: Request) -> Response:
        from .query_api import as_csv

        sql = await _sql(request)
        output = await run_in_threadpool(lambda: as_csv(self._snapshot(), sql))
        return StreamingResponse(_pieces(output), media_type="text/csv; charset=utf-8")

    async def _how_far(self, request: Request) -> Response:
        return JSONResponse(self._imports.how_far(request.path_params["id"]))

    async def _announce(self, request: Request) -> Response:
        return JSONResponse({"id": self._imports.announce(await _body(request))})

    async def _take(self, request: Request) -> Response:
        try:
            await self._imports.take(request.path_params["id"], request.stream())
        except ClientDisconnect:
            raise RejectError("the browser disconnected before the upload was complete") from None
        return JSONResponse({})

    async def _plan(self, request: Request) -> Response:
        self._imports.plan(request.path_params["id"], await _body(request))
        return JSONResponse({})

    async def _import(self, request: Request) -> Response:
        self._imports.bring(request.path_params["id"])
        return JSONResponse({})


def _pieces(file: IO[str]) -> Iterator[str]:
    with file:
        while chunk := file.read(_PIECE):
            yield chunk


def _number(request: Request, name: str, default: float | None = None) -> float:
    text = request.query_params.get(name)
    if text is None and default is not None:
        return default
    try:
        number = float(text or "")
    except ValueError:
        number = float("nan")
    if not abs(number) < 1e15:
        raise RejectError(f"{name}={quoted(text or '')} is not a number")
    return number


async def _body(request: Request) -> bytes:
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            raise LimitError("the query's size in bytes", len(body), BODY_BYTES_MAX, "run it with `edgewater query`")
    return body


async def _sql(request: Request) -> str:
    """Return the SQL from a JSON request body. Pages of other sites are not allowed to send such a request."""
    try:
        sql = json.loads(await _body(request))["sql"]
    except (ValueError, KeyError, TypeError, RecursionError):
        sql = None
    if not isinstance(sql, str):
        raise RejectError('send the query as JSON: {"sql": "SELECT ..."}')
    return sql


async def _failed(_: Request, error: Exception) -> Response:
    return JSONResponse({"error": str(error)}, 503 if isinstance(error, RetryError) else 400)
