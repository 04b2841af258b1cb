"""The console's addresses: its pages, and the data behind them as JSON.

    GET  /                      the pages, as they lie in static/
    GET  /api/overview          what needs a look, and whether rows get through
    GET  /api/live              the same again and again, as server-sent events
    GET  /api/devices           ?q= &state= &rows=
    GET  /api/values            of the same devices: their last numbers, by the names of their readings
    GET  /api/device            ?id=
    GET  /api/series            ?device= &from= &to= &points= &name= (Unix seconds)
    GET  /api/alarms            open ones, those of the last 30 days, and the rules
    GET  /api/calls             the last calls through the gateway, and who serves them
    GET  /api/jobs              jobs, and dead letters by their reason
    GET  /api/letter            ?id= of a dead letter: as it came
    GET  /api/tables            tables and their columns
    POST /api/ask, /api/csv     {"sql": ...}: the first rows, or all as CSV
    GET  /api/import/ID         how far the import of a file is

What changes something is a POST below /api/do/:

    POST /api/do/confirm, mute  {"alarm": number}
    POST /api/do/register       {"device": ..., "values": {"site": ...}}
    POST /api/do/file           {"name": ..., "bytes": ...}: a place for a file, as {"id": ...}
    POST /api/do/file/ID        the file; then it is read
    POST /api/do/plan/ID        {"device": ..., "options": {...}}: it is read again, so
    POST /api/do/import/ID      it is imported as it was read last

An error is `{"error": ...}` in the words that the command line has. What needs the lake's libraries is imported when
somebody asks: they take 100 MB.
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
    """The pages of the stack in `watch.directory`; `ending` is set when the server ends."""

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
            *(Route(f"/api/do/{what}", self._change, methods=["POST"]) for what in ("confirm", "mute", "register")),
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
        """The newest. StopError: nothing has landed yet, or there is no lake."""
        import lake
        from lake.lazy_imports.deferred_pandas import pandas_later

        directory = self._watch.directory
        with self._lock:
            if self._lake is None:
                try:
                    place = lake_of(directory, look(directory, dict))
                except StopError:
                    place = str(directory)
                pandas_later()
                self._lake = lake.open(place)
            return self._lake.snapshot()

    # Starlette runs what is no coroutine in a thread.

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
        asked = request.query_params
        rows = int(_number(request, "rows", DEVICES_SHOWN))
        return self._devices.found(asked.get("q", ""), asked.get("state", ""), rows)

    def _found(self, request: Request) -> Response:
        return JSONResponse(self._wanted(request))

    def _values(self, request: Request) -> Response:
        from .latest_values import latest_values

        names = [one["device"] for one in self._wanted(request)["devices"] if one["readings"]]
        return JSONResponse(latest_values(self._snapshot(), names) if names else {})

    def _device(self, request: Request) -> Response:
        from .device_history import last_values

        name = request.query_params.get("id", "")
        found = self._devices.one(name)
        if found is None:
            return JSONResponse({"error": f"no device called {quoted(name)} has ever sent"}, 404)
        document = self._watch.document()
        heard = [one for one in document.get("devices", {}).get("devices", ()) if one["device"] == name]
        functions = [one for one in document.get("functions", ()) if one["device"] == name]
        values = last_values(self._snapshot(), name) if found["readings"] else []
        return JSONResponse({**found, "heard": heard[0] if heard else None, "functions": functions, "values": values})

    def _series(self, request: Request) -> Response:
        from .device_history import POINTS_MAX, series

        asked = request.query_params
        start_s, end_s = _number(request, "from"), _number(request, "to")
        points = int(_number(request, "points", POINTS_MAX))
        found = series(self._snapshot(), asked.get("device", ""), start_s, end_s, points, asked.getlist("name"))
        units = self._devices.units(asked.get("device", ""))
        return JSONResponse({**found, "units": units} if units else found)

    def _alarms(self, _: Request) -> Response:
        from edgewater_server.alarms.table import LISTED_MAX, listed

        files, alive = read_parts(self._watch.directory)
        alarms = listed(self._snapshot(), datetime.now(UTC) - timedelta(days=30))
        found = {"alarms": alarms, "more": len(alarms) == LISTED_MAX, "judged": alive.get("alarms", False)}
        content = msgspec.json.encode({**found, "rules": files.get("alarms", {}).get("rules", [])})
        return Response(content, media_type="application/json")

    def _calls(self, _: Request) -> Response:
        files, alive = read_parts(self._watch.directory)
        return JSONResponse(files["gateway"] if alive.get("gateway") else {})

    async def _change(self, request: Request) -> Response:
        from .write_api import make_change

        what = request.url.path.rpartition("/")[2]
        await run_in_threadpool(make_change, self._watch.directory, what, await _body(request), request.scope["user"])
        if what == "register":
            await run_in_threadpool(self._devices.forget)
        return JSONResponse({})

    def _jobs(self, _: Request) -> Response:
        from .dead_letters import letters_by_reason

        document = self._watch.document()
        parts = {one["name"]: one for one in document.get("processes", ())}
        jobs = [
            {
                name: one[name]
                for name in ("name", "job", "rows", "rows_per_s", "lag_records", "keys", "queries", "failing")
            }
            | {name: parts[one["name"]][name] for name in ("state", "detail")}
            for one in document.get("workers", ())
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
            raise RejectError("the browser has ended before all of the file was here") from None
        return JSONResponse({})

    async def _plan(self, request: Request) -> Response:
        self._imports.plan(request.path_params["id"], await _body(request))
        return JSONResponse({})

    async def _import(self, request: Request) -> Response:
        self._imports.bring(request.path_params["id"])
        return JSONResponse({})


def _pieces(file: IO[str]) -> Iterator[str]:
    with file:
        while piece := file.read(_PIECE):
            yield piece


def _number(request: Request, name: str, default: float | None = None) -> float:
    text = request.query_params.get(name)
    if text is None and default is not None:
        return default
    try:
        found = float(text or "")
    except ValueError:
        found = float("nan")
    if not abs(found) < 1e15:
        raise RejectError(f"{name}={quoted(text or '')} is no number")
    return found


async def _body(request: Request) -> bytes:
    body = b""
    async for piece in request.stream():
        body += piece
        if len(body) > BODY_BYTES_MAX:
            raise LimitError("the question's size in bytes", len(body), BODY_BYTES_MAX, "ask it with `edgewater query`")
    return body


async def _sql(request: Request) -> str:
    """Of a body in JSON, which no other site's page may send."""
    try:
        found = json.loads(await _body(request))["sql"]
    except (ValueError, KeyError, TypeError, RecursionError):
        found = None
    if not isinstance(found, str):
        raise RejectError('a question is JSON: {"sql": "SELECT ..."}')
    return found


async def _failed(_: Request, error: Exception) -> Response:
    return JSONResponse({"error": str(error)}, 503 if isinstance(error, RetryError) else 400)
