"""The console's routes: the static pages, and the JSON API behind them.

    GET  /                      the pages, and below /assets/ their files; see pages.py
    GET  /settings.js           the settings that the pages need before they draw anything
    GET  /api/overview          current problems, delays and throughput
    GET  /api/live              the overview as a stream of server-sent events
    GET  /api/tracebacks        the tracebacks of one device's functions, fetched from the device; ?id=
    GET  /api/alarms            open alarms, those of the last 30 days, the rules, and the receivers that fail;
                                with ?device= only that device's, and with ?from= those since that time
    GET  /api/calls             the gateway's latest calls, and the devices that serve each function
    GET  /api/deployments       the controller's state and all deployments
    GET  /api/deployment        the devices and the history of one deployment; ?name=
    GET  /api/device-deployments  the desired and reported revisions of one device; ?id=
    GET  /api/jobs              jobs, their failures, the plan and state of their tables, and dead letters by source
    GET  /api/letter            the reason and payload of a dead letter; ?id=
    GET  /api/tables            tables and views, and their columns
    POST /api/ask, /api/csv     run {"sql": ...} and return the first rows, or all rows as CSV; a dashboard's
                                range and devices give $from, $to, $step and $devices; see sql_page.py
    POST /api/arrow             the queries of `edgewater.open("https://...")`; see arrow_api.py
    POST /api/xlsx              run {"sql": ...} and return all rows as an Excel workbook
    GET  /api/download          readings as a file; ?format=csv|xlsx &stream=, and a dashboard's range and devices;
                                with &dashboard= &panel= instead of &stream=, what that panel shows;
                                this route, /api/csv and /api/xlsx write a file for people with ?spreadsheet=1
    GET  /api/import/ID         the progress of a file import
    GET  /api/imports           the newest imports

Every request that changes something is a POST below /api/do/:

    POST /api/do/confirm        acknowledge {"alarm": number}
    POST /api/do/mute           mute {"alarm": number, "duration": "8h"}; "0s" unmutes
    POST /api/do/note           replace a note, {"alarm": number, "note": ...}, unless it differs from "seen_note"
    POST /api/do/close          end {"alarm": number} although its condition holds
    POST /api/do/register       update the device registry: {"device": ..., "values": {"site": ...}}, unless a value
                                differs from that in "seen": {"site": ...}
    POST /api/do/pause, resume, rollback  change the rollout of {"deployment": name, "revision": number}
    POST /api/do/file           reserve space for an upload, {"name": ..., "bytes": ...}; returns {"id": ...}
    POST /api/do/file/ID        upload the file and start its preview
    POST /api/do/plan/ID        preview it again with {"options": {...}}
    POST /api/do/import/ID      import it with the options of the last preview, and {"device": ..., "overlap": ...}
    POST /api/do/preview-undo, undo-import  say what undoing the import {"id": number} would delete, or delete it

`controls_api.py`, `devices/routes.py` and `dashboards/routes.py` list further routes.
`access/routes.py` says who may use each one.

Errors are returned as `{"error": ...}`, with the same messages as on the command line. Modules that need the lake's
libraries are imported on first use, because those take 100 MB of memory.
"""

import asyncio
import json
import threading
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from datetime import UTC, datetime
from functools import cached_property, partial
from typing import IO, TYPE_CHECKING, Any

import msgspec
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, JSONResponse, Response, StreamingResponse
from starlette.routing import Route

from edgewater.errors import EdgewaterError, LimitError, RejectError, RetryError
from edgewater.protocol.fixed_phrases import is_pause
from edgewater.status.services import AlarmsStatus, GatewayStatus
from edgewater.system.time_zones import check_timezone
from edgewater_server.console.access.security_middleware import SecurityMiddleware, allow_images_from
from edgewater_server.console.dashboards.errors import UnknownDashboardError
from edgewater_server.console.device_data.device_list import DeviceListCache
from edgewater_server.console.imports.import_api import ImportManager
from edgewater_server.console.imports.past_imports import PastImports
from edgewater_server.console.monitoring.monitoring_api import build_monitoring_routes
from edgewater_server.console.monitoring.status_poller import POLL_INTERVAL_S, StatusPoller
from edgewater_server.console.sql.arrow_api import ArrowApi
from edgewater_server.console.sql.download_file import Download, WorkbookTooLargeError
from edgewater_server.status.alarm_summary import find_alarm_status
from edgewater_server.status.reader import observe_services, open_stack_lake

from .access.middleware import LimitedViewerMiddleware, conceal_error, may_reveal
from .access.overview import build_limited_overview
from .access.routes import LIMITED_PAGES
from .access.visible_devices import VisibleDevices
from .controls_api import ControlsApi, ControlsUser
from .dashboards.routes import DashboardHandler, DashboardRequest, list_dashboard_routes
from .deployments_api import change_rollout, fetch_deployment, fetch_deployments, fetch_device_status
from .devices.routes import DeviceHandler, DeviceRequest, DeviceRoutes, UnknownDeviceError
from .map_tiles import MapTiles
from .pages import ASSETS_PREFIX, PAGES, ConsolePages
from .query_params import get_number_param

if TYPE_CHECKING:
    from edgewater_server.console.devices.readings_download import ReadingDownloads
    from edgewater_server.console.sql_page import PageQuery, SqlPage
    from lake import Lake
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot

BODY_BYTES_MAX = 1_000_000
ALARMS_SHOWN_S = 30 * 86_400
_CHUNK_CHARACTERS = 1 << 16


class ConsoleApp:
    """Builds the ASGI `app` for one stack. Set the `ending` event at shutdown to close the event streams.

    With a `timezone`, the pages show times in it and queries run in it. Otherwise the pages use the browser's zone,
    and queries UTC.
    """

    def __init__(self, watch: StatusPoller, timezone: str | None = None, map_tiles: MapTiles | None = None) -> None:
        self.ending = asyncio.Event()
        self.timezone = timezone
        self.map_tiles = map_tiles
        self._poller = watch
        self._pages = ConsolePages()
        self._devices = DeviceListCache(watch.directory)
        self._imports = ImportManager(watch.directory)
        self._past_imports = PastImports(watch.directory)
        self._arrow_api = ArrowApi(self._get_commits)
        self._lake: Lake | None = None
        self._commits: Commits | None = None
        self._lock = threading.Lock()
        self._visible = VisibleDevices(self.get_snapshot)
        self._controls = ControlsApi(watch, self._devices, self.get_snapshot, self._get_commits)
        self.routes = [
            Route("/settings.js", self._get_page_settings),
            Route("/api/overview", self._get_overview),
            Route("/api/live", self._stream_overview),
            *(
                Route(path, partial(self._serve_device_request, handler))
                for path, handler in DeviceRoutes(watch, self._devices, self.get_snapshot).handlers.items()
            ),
            Route("/api/tracebacks", self._get_tracebacks),
            Route("/api/alarms", self._get_alarms),
            *(
                Route(f"/api/do/{action}", self._post_change, methods=["POST"])
                for action in ("confirm", "mute", "note", "close", "register")
            ),
            Route("/api/controls", self._get_controls),
            Route("/api/control-names", self._get_control_names),
            Route("/api/do/control", self._post_control_request, methods=["POST"]),
            Route("/api/calls", self._get_calls),
            Route("/api/deployments", self._get_deployments),
            Route("/api/deployment", self._get_deployment),
            Route("/api/device-deployments", self._get_device_deployments),
            *(
                Route(f"/api/do/{action}", self._post_rollout_change, methods=["POST"])
                for action in ("pause", "resume", "rollback")
            ),
            Route("/api/jobs", self._get_jobs),
            Route("/api/letter", self._get_dead_letter),
            Route("/api/tables", self._get_tables),
            Route("/api/ask", self._post_query, methods=["POST"]),
            Route("/api/csv", self._post_csv_query, methods=["POST"]),
            Route("/api/xlsx", self._post_excel_query, methods=["POST"]),
            Route("/api/download", self._get_download),
            Route("/api/arrow", self._arrow_api, methods=["POST"]),
            *build_monitoring_routes(self._poller, self._devices, self.get_snapshot),
            *(
                Route(path, partial(self._serve_dashboard_request, handler), methods=[method])
                for method, path, handler in list_dashboard_routes(watch, self._get_local_snapshot)
            ),
            Route("/api/import/{id}", self._get_import_progress),
            Route("/api/do/file", self._create_upload, methods=["POST"]),
            Route("/api/do/file/{id}", self._receive_upload, methods=["POST"]),
            Route("/api/do/plan/{id}", self._update_import_options, methods=["POST"]),
            Route("/api/do/import/{id}", self._start_import, methods=["POST"]),
            Route("/api/imports", self._get_past_imports),
            Route("/api/do/preview-undo", partial(self._undo_import, is_preview=True), methods=["POST"]),
            Route("/api/do/undo-import", partial(self._undo_import, is_preview=False), methods=["POST"]),
            Route("/", partial(self._get_page, "index")),
            *(Route(f"/{name}.html", partial(self._get_page, name)) for name in PAGES),
            Route(ASSETS_PREFIX + "{address:path}", self._get_asset),
        ]
        handlers: Any = {EdgewaterError: _build_error_response}
        router = Starlette(routes=self.routes, exception_handlers=handlers)
        self.app = SecurityMiddleware(LimitedViewerMiddleware(router, self._visible))

    @property
    def has_pending_work(self) -> bool:
        """Whether a client would lose something if the process ended now: an upload, import, snapshot or sign-in."""
        sso = self.app.access.single_sign_on
        return self._imports.has_files or self._arrow_api.has_snapshots or (sso is not None and sso.has_pending_flows)

    def get_snapshot(self) -> InternalSnapshot:
        """Return the lake's latest snapshot. Raise StopError if there is no lake or nothing has been written yet."""
        from lake.snapshot import unwrap_snapshot

        return unwrap_snapshot(self._get_lake().snapshot())

    def _get_lake(self) -> Lake:
        from lake.api import Lake

        with self._lock:
            if self._lake is None:
                self._commits = open_stack_lake(self._poller.directory)
                self._lake = Lake(self._commits)
            return self._lake

    def _get_commits(self) -> Commits:
        self._get_lake()
        assert self._commits is not None, "the lake has been opened"
        return self._commits

    def _get_local_snapshot(self) -> InternalSnapshot:
        """Return the latest snapshot, whose queries and calendar days are in the configured zone."""
        return self.get_snapshot().with_timezone(self.timezone or "UTC")

    def _choose_timezone(self, request: Request) -> str:
        """Return the zone in which the page shows times, so that its days and months begin at midnight."""
        try:
            return self.timezone or check_timezone(request.query_params.get("zone") or "UTC")
        except RejectError:  # A browser that cannot tell its zone reports Etc/Unknown, and shows UTC.
            return "UTC"

    async def _get_page(self, name: str, _: Request) -> Response:
        headers = allow_images_from(self.map_tiles.origin) if self.map_tiles and name == "dashboard" else None
        sso = self.app.access.single_sign_on
        return HTMLResponse(self._pages.build_page(name, sso.start_url if sso else None), headers=headers)

    async def _get_asset(self, request: Request) -> Response:
        file = self._pages.find_file(request.path_params["address"])
        if file is None:
            return JSONResponse({"error": "this release has no such file; reload the page"}, 404)
        content, media_type = file
        return Response(content, headers={"cache-control": "max-age=31536000, immutable"}, media_type=media_type)

    async def _get_page_settings(self, request: Request) -> Response:
        settings: dict[str, object] = {"timezone": self.timezone}
        if self.map_tiles:
            settings["map_tiles"] = {"url": self.map_tiles.url, "attribution": self.map_tiles.attribution}
        if request.scope["limit"] is not None:
            settings.update(limited=True, pages=LIMITED_PAGES)
        script = f"globalThis.consoleSettings = {json.dumps(settings)};\n"
        return Response(script, media_type="text/javascript")

    async def _get_controls(self, request: Request) -> Response:
        devices = request.query_params.getlist("device")
        return JSONResponse(await self._controls.describe(_get_user(request), devices, self._choose_timezone(request)))

    async def _get_control_names(self, request: Request) -> Response:
        return JSONResponse(await self._controls.list_names(_get_user(request)))

    async def _post_control_request(self, request: Request) -> Response:
        reply = await self._controls.request(_get_user(request), request.stream())
        return JSONResponse(reply.document, reply.status)

    # Starlette runs the handlers that are not coroutines in a thread pool.

    def _build_overview(self, visible: frozenset[str] | None) -> Mapping[str, object]:
        overview = self._poller.get_overview()
        if visible is None:
            return overview

        from .access.alarms import list_open_alarms

        devices = [] if "nothing" in overview else self._devices.list_visible(visible)
        return build_limited_overview(overview, devices, list_open_alarms(self.get_snapshot(), visible))

    def _get_overview(self, request: Request) -> Response:
        # From `served_at` a page learns the server's clock, and how old the status is.
        return JSONResponse({**self._build_overview(request.scope["visible"]), "served_at": time.time()})

    async def _stream_overview(self, request: Request) -> Response:
        def build_event() -> str:
            # A stream outlasts changes of the registry, so each event counts as a request.
            limit = request.scope["limit"]
            visible = None if limit is None else self._visible.select(limit)
            return f"data: {json.dumps(self._build_overview(visible), allow_nan=False)}\n\n"

        async def events() -> AsyncIterator[str]:
            while not self.ending.is_set() and not await request.is_disconnected():
                yield await run_in_threadpool(build_event)
                try:
                    async with asyncio.timeout(POLL_INTERVAL_S):
                        await self.ending.wait()
                except TimeoutError:
                    pass

        # Without this header, nginx holds the events back until its buffer is full.
        return StreamingResponse(events(), media_type="text/event-stream", headers={"x-accel-buffering": "no"})

    def _serve_device_request(self, handler: DeviceHandler, request: Request) -> Response:
        params = request.query_params
        timezone = self._choose_timezone(request)
        try:
            document = handler(DeviceRequest(params, params.getlist("name"), request.scope["visible"], timezone))
        except UnknownDeviceError as error:
            return JSONResponse({"error": str(error)}, 404)
        return JSONResponse(document)

    def _get_tracebacks(self, request: Request) -> Response:
        from edgewater_server.console.devices.device_tracebacks import fetch_tracebacks

        return _encode_response(fetch_tracebacks(self._poller.directory, request.query_params.get("id", "")))

    def _get_alarms(self, request: Request) -> Response:
        from edgewater_server.alarms.tracking.table import LISTED_MAX, list_alarms

        from .access.alarms import list_visible_alarms

        services = observe_services(self._poller.directory)
        status = find_alarm_status(services)
        is_alive = bool(services.select_alive(AlarmsStatus))

        now_s = time.time()
        since_s = min(max(get_number_param(request.query_params, "from", now_s - ALARMS_SHOWN_S), 0), now_s)
        since = datetime.fromtimestamp(since_s, UTC)
        device = request.query_params.get("device")
        if request.scope["visible"] is None:
            alarms = list_alarms(self.get_snapshot(), since, device)
        else:
            alarms = list_visible_alarms(self.get_snapshot(), since, device, request.scope["visible"])
            status = AlarmsStatus()  # The rules and receivers are those of all customers.

        document = {"alarms": alarms, "more": len(alarms) == LISTED_MAX, "judged": is_alive}
        lists = {"rules": list(status.rules), "failing_receivers": list(status.failing_receivers)}
        return _encode_response({**document, **lists, "rule_count": status.alarms_watched})

    def _get_calls(self, _: Request) -> Response:
        gateway = observe_services(self._poller.directory).select_alive(GatewayStatus).get("gateway")
        return JSONResponse({} if gateway is None else gateway.to_document())

    async def _post_change(self, request: Request) -> Response:
        from .access.former_customers import SharedHistoryError
        from .registry_api import ChangedMeanwhileError
        from .write_api import apply_change

        action = request.url.path.rpartition("/")[2]
        try:
            warnings = await run_in_threadpool(
                apply_change, self._poller.directory, action, await _read_body(request), request.scope["user"]
            )
        except SharedHistoryError as error:
            return JSONResponse({"error": error.reason, "needs": "share_history"}, 409)
        except ChangedMeanwhileError as error:
            await run_in_threadpool(self._devices.invalidate)
            return JSONResponse({"error": str(error), "current": error.current}, 409)

        if action in ("register", "close"):
            await run_in_threadpool(self._devices.invalidate)
        return JSONResponse({"warnings": warnings} if warnings else {})

    def _get_deployments(self, _: Request) -> Response:
        return _encode_response(fetch_deployments(self._poller.directory))

    def _get_deployment(self, request: Request) -> Response:
        return _encode_response(fetch_deployment(self._poller.directory, request.query_params.get("name", "")))

    def _get_device_deployments(self, request: Request) -> Response:
        return _encode_response(fetch_device_status(self._poller.directory, request.query_params.get("id", "")))

    async def _post_rollout_change(self, request: Request) -> Response:
        action = request.url.path.rpartition("/")[2]
        body = await _read_body(request)
        await run_in_threadpool(change_rollout, self._poller.directory, action, body, request.scope["user"])
        return JSONResponse({})

    def _get_jobs(self, _: Request) -> Response:
        from edgewater_server.console.monitoring.jobs import build_jobs_page
        from stream_jobs.engine.table_status import describe_tables

        snapshot = self.get_snapshot()
        now_us = int(datetime.now(UTC).timestamp() * 1e6)
        clock = self._get_commits().coordinator.assess_clock(now_us)
        tables = [
            table.to_json(now_us) | {"is_paused": is_pause(table.status.problem)}
            for table in describe_tables(snapshot, clock)
        ]
        return JSONResponse(build_jobs_page(self._poller, snapshot, tables))

    def _get_dead_letter(self, request: Request) -> Response:
        from edgewater_server.console.monitoring.dead_letters import format_dead_letter

        return JSONResponse({"text": format_dead_letter(self.get_snapshot(), request.query_params.get("id", ""))})

    def _get_tables(self, _: Request) -> Response:
        from edgewater_server.console.sql.table_list import describe_tables_for_page

        return JSONResponse(describe_tables_for_page(self.get_snapshot()))

    @cached_property
    def _sql_page(self) -> SqlPage:
        from .sql_page import SqlPage

        return SqlPage()

    def _build_page_query(self, request: Request, sql: str) -> PageQuery:
        from .sql_page import PageQuery

        return PageQuery(self._get_local_snapshot(), sql, request.query_params, self._choose_timezone(request))

    async def _post_query(self, request: Request) -> Response:
        query = await run_in_threadpool(self._build_page_query, request, await _read_sql(request))
        return JSONResponse(await run_in_threadpool(self._sql_page.preview, query))

    async def _post_csv_query(self, request: Request) -> Response:
        query = await run_in_threadpool(self._build_page_query, request, await _read_sql(request))
        return _send_download(await run_in_threadpool(self._sql_page.write_csv, query))

    async def _post_excel_query(self, request: Request) -> Response:
        query = await run_in_threadpool(self._build_page_query, request, await _read_sql(request))
        return _send_download(await run_in_threadpool(self._sql_page.write_workbook, query))

    @cached_property
    def _downloads(self) -> ReadingDownloads:
        from edgewater_server.console.devices.readings_download import ReadingDownloads

        return ReadingDownloads()

    def _get_download(self, request: Request) -> Response:
        snapshot = self._get_local_snapshot()
        timezone = self._choose_timezone(request)
        with self._lock:
            downloads = self._downloads

        user, visible = request.scope["user"], request.scope["visible"]
        try:
            return _send_download(downloads.write(snapshot, request.query_params, user, visible, time.time(), timezone))
        except UnknownDashboardError as error:
            return JSONResponse({"error": str(error)}, 404)
        except WorkbookTooLargeError as error:
            return JSONResponse({"error": str(error), "needs": "csv"}, 400)

    async def _serve_dashboard_request(self, handler: DashboardHandler, request: Request) -> Response:
        user, visible = request.scope["user"], request.scope["visible"]
        timezone = self._choose_timezone(request)
        response = await handler(DashboardRequest(request.query_params, request.stream(), user, visible, timezone))
        return Response(response.body, response.status, response.headers, "application/json")

    def _get_past_imports(self, _: Request) -> Response:
        return JSONResponse(self._past_imports.describe())

    async def _undo_import(self, request: Request, *, is_preview: bool) -> Response:
        lines = await run_in_threadpool(self._past_imports.undo, await _read_body(request), is_preview=is_preview)
        return JSONResponse({"lines": lines})

    async def _get_import_progress(self, request: Request) -> Response:
        return JSONResponse(self._imports.get_progress(request.path_params["id"]))

    async def _create_upload(self, request: Request) -> Response:
        return JSONResponse({"id": self._imports.create_upload(await _read_body(request))})

    async def _receive_upload(self, request: Request) -> Response:
        try:
            await self._imports.receive_upload(request.path_params["id"], request.stream())
        except ClientDisconnect:
            raise RejectError("the browser disconnected before the upload was complete") from None
        return JSONResponse({})

    async def _update_import_options(self, request: Request) -> Response:
        self._imports.set_options(request.path_params["id"], await _read_body(request))
        return JSONResponse({})

    async def _start_import(self, request: Request) -> Response:
        self._imports.start_import(request.path_params["id"], await _read_body(request))
        return JSONResponse({})


def _encode_response(document: object) -> Response:
    """Return a JSON response for a document with structs or datetimes, which `JSONResponse` cannot encode."""
    return Response(msgspec.json.encode(document), media_type="application/json")


def _send_download(download: Download) -> Response:
    headers = download.build_headers()
    return StreamingResponse(_read_chunks(download.file), headers=headers, media_type=download.media_type)


def _read_chunks[Chunk: (str, bytes)](file: IO[Chunk]) -> Iterator[Chunk]:
    with file:
        while chunk := file.read(_CHUNK_CHARACTERS):
            yield chunk


async def _read_body(request: Request) -> bytes:
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            raise LimitError("the query's size in bytes", len(body), BODY_BYTES_MAX, "run it with `edgewater query`")
    return body


async def _read_sql(request: Request) -> str:
    """Return the SQL from a JSON request body. Pages of other sites are not allowed to send such a request."""
    try:
        sql = json.loads(await _read_body(request))["sql"]
    except ValueError, KeyError, TypeError, RecursionError:
        sql = None
    if not isinstance(sql, str):
        raise RejectError('send the query as JSON: {"sql": "SELECT ..."}')
    return sql


async def _build_error_response(request: Request, error: Exception) -> Response:
    if request.scope.get("limit") is not None and not may_reveal(error):
        return JSONResponse({"error": conceal_error(error)}, 503)
    return JSONResponse({"error": str(error)}, 503 if isinstance(error, RetryError) else 400)


def _get_user(request: Request) -> ControlsUser:
    return ControlsUser(request.scope["user"], request.scope["is_editor"], request.scope["visible"])
