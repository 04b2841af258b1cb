"""The routes of dashboards. Viewers may use the GET routes, and each POST needs an editor.

    GET  /api/dashboards           the names and ids of all dashboards
    GET  /api/dashboard            one document and its revision; ?id=
    GET  /api/dashboard-export     the document as a file; ?id=
    GET  /api/dashboard-data       the document and its panels' data; ?id= &last= or &from= &to=, and one of
                                   &device= &site= &devices=; with &panels= only some, without waiting for slow ones;
                                   see groups.py. &rows= is the number of devices in a panel, and &zone= the page's zone
                                   of times. &sort.NAME= sorts a Table; see table_order.py
    GET  /api/selection            the number of devices that a selector matches, or its `problem`; ?devices=
    GET  /api/job-columns          the jobs' tables and views that panels can show, with their columns
    GET  /api/job-names            the values of the column `name` in one of them; ?stream=
    GET  /api/current-values       the values that the overview shows; see fleet_summary.py
    POST /api/dashboard-preview    the same for the unsaved {"dashboard": ...}
    POST /api/do/save-dashboard    create or import {"dashboard": ...}, or replace it if "id" and "revision" are given;
                                   with a "new_id" that the client chooses, a repeated request creates no second one
    POST /api/do/delete-dashboard  delete {"id": ..., "revision": ...}

A limited viewer gets only the shared dashboards, as `sharing.py` reduces them.

An unknown id has the status 404, and a revision that is not the current one 409. The modules that need the lake's
libraries are imported on first use.
"""

import asyncio
import time
from collections.abc import AsyncIterable, Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from functools import cached_property
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import msgspec

from edgewater.errors import LimitError, RejectError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater_server.console.monitoring.delays import Delay, list_job_delays
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.status.reader import open_stack_lake

from .document import Dashboard, Panel, decode_dashboard, group_downloads, list_readings, runs_user_sql
from .errors import StaleRevisionError, UnknownDashboardError
from .files import decode_file_text, make_file_stem
from .groups import answer_in_groups
from .pacing import CURRENT_LANE, RefreshPacer
from .selection import Selection
from .sharing import hide_selectors, is_shared, reduce_dashboard
from .table_order import apply_orders, name_tables
from .view import parse_view

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

    from .fleet import Fleet, FleetReader
    from .store import DashboardCache, StoredDashboard

BODY_BYTES_MAX = 1_000_000
THREADS_MAX = 4


class DashboardRequest(NamedTuple):
    """The parameters of a request, the chunks of its body, its user, and the devices to which they are limited."""

    params: Mapping[str, str]
    body: AsyncIterable[bytes]
    user: str
    visible: frozenset[str] | None
    timezone: str
    """The zone in which days and months begin."""

    @property
    def limited_viewer(self) -> str | None:
        return None if self.visible is None else self.user


class DashboardResponse(NamedTuple):
    """A JSON body, its HTTP status, and additional headers."""

    body: bytes
    status: int
    headers: Mapping[str, str]


DashboardHandler = Callable[[DashboardRequest], Awaitable[DashboardResponse]]


class _Change(msgspec.Struct, forbid_unknown_fields=True):
    dashboard: msgspec.Raw = msgspec.Raw(b"null")
    id: str | None = None
    revision: int = 0
    new_id: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{12}\Z")] | None = None


def list_dashboard_routes(
    poller: StatusPoller, newest: Callable[[], InternalSnapshot]
) -> list[tuple[str, str, DashboardHandler]]:
    """Return the method, path and handler of each route. SQL panels use the time zone of the `newest` snapshot."""
    api = _DashboardApi(poller, newest)
    routes: list[tuple[str, str, DashboardHandler]] = [
        ("GET", "/api/dashboards", api.get_list),
        ("GET", "/api/dashboard", api.get_document),
        ("GET", "/api/dashboard-export", api.get_file),
        ("GET", "/api/dashboard-data", api.get_data),
        ("GET", "/api/selection", api.get_selection),
        ("GET", "/api/job-columns", api.get_job_columns),
        ("GET", "/api/job-names", api.get_job_names),
        ("GET", "/api/current-values", api.get_current_values),
        ("POST", "/api/dashboard-preview", api.post_preview),
        ("POST", "/api/do/save-dashboard", api.post_save),
        ("POST", "/api/do/delete-dashboard", api.post_delete),
    ]
    return [(method, path, _with_statuses(handler)) for method, path, handler in routes]


class _DashboardApi:
    def __init__(self, poller: StatusPoller, newest: Callable[[], InternalSnapshot]) -> None:
        self._poller = poller
        self._directory = poller.directory
        self._newest = newest
        self._pacer = RefreshPacer()
        # While the lake is slow, displays must not take the threads of the other routes.
        self._threads = ThreadPoolExecutor(THREADS_MAX, "dashboards")

    async def _run_in_thread[T](self, work: Callable[[], T]) -> T:
        return await asyncio.wrap_future(self._threads.submit(work))

    @cached_property
    def _cache(self) -> DashboardCache:
        from .store import DashboardCache

        return DashboardCache()

    @cached_property
    def _fleet_reader(self) -> FleetReader:
        from .fleet import FleetReader

        return FleetReader()

    def _read_fleet(self, request: DashboardRequest) -> Fleet:
        snapshot = self._newest()
        return self._fleet_reader.read(snapshot, request.visible)

    def _read_all(self, request: DashboardRequest) -> Mapping[str, StoredDashboard]:
        snapshot = self._newest()
        dashboards = self._cache.read(snapshot)
        if request.visible is None:
            return dashboards
        return {row.id: replace(row, changed_by="") for row in dashboards.values() if is_shared(row.document)}

    def _read_one(self, request: DashboardRequest) -> StoredDashboard:
        dashboards = self._read_all(request)
        from .store import get_dashboard

        return get_dashboard(dashboards, request.params.get("id", ""), is_limited=request.visible is not None)

    def _open(self, request: DashboardRequest) -> tuple[StoredDashboard, Dashboard]:
        stored = self._read_one(request)
        dashboard = decode_dashboard(stored.document)
        if request.visible is not None:
            dashboard = reduce_dashboard(dashboard, self._read_fleet(request))
        return stored, dashboard

    async def get_list(self, request: DashboardRequest) -> DashboardResponse:
        def summarize_all() -> list[dict[str, Any]]:
            rows = sorted(self._read_all(request).values(), key=lambda row: (row.name.casefold(), row.id))
            limited_fleet = None if request.visible is None else self._read_fleet(request)
            return [_summarize(row, limited_fleet) for row in rows]

        return _respond({"dashboards": await self._run_in_thread(summarize_all)})

    async def get_document(self, request: DashboardRequest) -> DashboardResponse:
        stored, dashboard = await self._run_in_thread(lambda: self._open(request))
        return _respond({**_describe_revision(stored), "dashboard": _present(request, dashboard)})

    async def get_file(self, request: DashboardRequest) -> DashboardResponse:
        stored = await self._run_in_thread(lambda: self._read_one(request))
        name = make_file_stem(stored.name)
        headers = {"content-disposition": f'attachment; filename="{name}.json"'}
        return DashboardResponse(msgspec.json.format(stored.document.encode()) + b"\n", 200, headers)

    async def get_data(self, request: DashboardRequest) -> DashboardResponse:
        stored, dashboard = await self._run_in_thread(lambda: self._open(request))
        names = name_tables(decode_dashboard(stored.document), dashboard)
        answer = await self._query(request, stored.id, apply_orders(dashboard, names, request.params))
        document = {**_describe_revision(stored), "dashboard": _present(request, dashboard)}
        files = {"downloads": group_downloads(dashboard), "shows_readings": any(map(list_readings, dashboard.panels))}
        tables = {
            "table_names": {index: table_names[0] for index, table_names in names.items()},
            "table_aliases": {index: table_names[1:] for index, table_names in names.items()},
        }
        return _respond({**document, **answer, **files, **tables})

    async def get_selection(self, request: DashboardRequest) -> DashboardResponse:
        try:
            selector = Selection(devices=request.params.get("devices", "")).to_selector()
        except RejectError as error:  # It is still being typed, so this is an answer and not a failure.
            return _respond({"count": 0, "problem": str(error)})

        def count() -> int:
            return self._read_fleet(request).count(selector)

        return _respond({"count": await self._run_in_thread(count), "problem": ""})

    async def get_job_columns(self, _: DashboardRequest) -> DashboardResponse:
        def compute() -> dict[str, Any]:
            snapshot = self._newest()
            from .job_columns import list_job_columns

            return {"streams": list_job_columns(snapshot)}

        # Binding a view may be slow, so it must not take the threads that open dashboards.
        return _respond(await self._pacer.get_answer("job columns", "job columns", compute, "sql", None))

    async def get_job_names(self, request: DashboardRequest) -> DashboardResponse:
        stream = request.params.get("stream", "")

        def compute() -> dict[str, Any]:
            snapshot = self._newest()
            from .job_columns import list_job_names

            return {"names": list_job_names(snapshot, stream)}

        return _respond(await self._pacer.get_answer("job names", ("job names", stream), compute, "sql", None))

    async def get_current_values(self, request: DashboardRequest) -> DashboardResponse:
        def compute() -> dict[str, Any]:
            snapshot = self._newest()
            from .fleet_summary import summarize_fleet

            return summarize_fleet(snapshot, self._fleet_reader.read(snapshot, request.visible))

        key = "overview", request.visible
        return _respond(await self._pacer.get_answer("overview", key, compute, CURRENT_LANE, request.limited_viewer))

    async def post_preview(self, request: DashboardRequest) -> DashboardResponse:
        dashboard = decode_dashboard(bytes((await _read_change(request)).dashboard))
        return _respond({"dashboard": _present(request, dashboard), **await self._query(request, "", dashboard)})

    def _list_job_delays(self) -> list[Delay]:
        report = self._poller.get_status()
        return [] if report is None else list_job_delays(report, self._poller.get_overview()["delays"])

    async def _query(self, request: DashboardRequest, dashboard_id: str, dashboard: Dashboard) -> dict[str, Any]:
        view = replace(parse_view(request.params, dashboard), timezone=request.timezone)
        if view.calendar_range is not None:
            # The view is the key of shared answers, and yesterday's must not be served as today's.
            start_s, end_s = view.resolve_range(time.time(), request.timezone)
            view = replace(view, length_s=end_s - start_s, end_s=end_s, calendar_range=None)

        def compute(part: Dashboard) -> dict[str, Any]:
            snapshot = self._newest()
            from .panels import query_dashboard

            fleet = self._fleet_reader.read(snapshot, request.visible)
            job_delays = self._list_job_delays() if any(map(runs_user_sql, part.panels)) else []
            return query_dashboard(snapshot, fleet, part, view, time.time(), job_delays)

        async def query(panels: tuple[Panel, ...], lane: str) -> dict[str, Any]:
            part = msgspec.structs.replace(dashboard, panels=panels)
            key = panels, view, request.visible
            return await self._pacer.get_answer(dashboard_id, key, lambda: compute(part), lane, request.limited_viewer)

        if "panels" in request.params:
            return await answer_in_groups(
                dashboard.panels, request.params["panels"], query, is_limited=request.visible is not None
            )
        return await query(dashboard.panels, "sql")

    async def post_save(self, request: DashboardRequest) -> DashboardResponse:
        change = await _read_change(request)
        dashboard = decode_file_text(bytes(change.dashboard))
        user = request.user

        def save() -> StoredDashboard:
            with open_stack_lake(self._directory) as lake:
                from .store import create_dashboard, replace_dashboard

                if change.id is None:
                    return create_dashboard(lake, dashboard, user, datetime.now(UTC), change.new_id)
                return replace_dashboard(lake, change.id, change.revision, dashboard, user, datetime.now(UTC))

        return _respond({**_describe_revision(await self._run_in_thread(save)), "dashboard": dashboard})

    async def post_delete(self, request: DashboardRequest) -> DashboardResponse:
        change = await _read_change(request)

        def delete() -> None:
            with open_stack_lake(self._directory) as lake:
                from .store import delete_dashboard

                delete_dashboard(lake, change.id or "", change.revision)

        await self._run_in_thread(delete)
        return _respond({})


def _describe_revision(stored: StoredDashboard) -> dict[str, Any]:
    changed = {"changed_at": stored.changed_at.timestamp(), "changed_by": stored.changed_by}
    return {"id": stored.id, "revision": stored.revision, **changed}


def _present(request: DashboardRequest, dashboard: Dashboard) -> Dashboard:
    return dashboard if request.visible is None else hide_selectors(dashboard)


def _summarize(stored: StoredDashboard, limited_fleet: Fleet | None) -> dict[str, Any]:
    summary = {**_describe_revision(stored), "name": stored.name}
    try:
        dashboard = decode_dashboard(stored.document)
    except RejectError as error:
        return {**summary, "panels": 0, "shared": False, "error": str(error)}

    if limited_fleet is not None:
        dashboard = reduce_dashboard(dashboard, limited_fleet)
    return {**summary, "panels": len(dashboard.panels), "shared": bool(dashboard.shared), "error": ""}


async def _read_change(request: DashboardRequest) -> _Change:
    body = b""
    async for chunk in request.body:
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            raise LimitError("the dashboard's size in bytes", len(body), BODY_BYTES_MAX, "shorten its SQL")
    try:
        change = msgspec.json.decode(body, type=prepare_type(_Change))
    except DECODE_ERRORS as error:
        raise RejectError(f"invalid dashboard request: {error}") from None
    if (change.id is None) != (change.revision == 0):
        raise RejectError("invalid dashboard request: give both `id` and `revision`, or neither")
    if change.id is not None and change.new_id is not None:
        raise RejectError("invalid dashboard request: give `id` to replace a dashboard, or `new_id` to create one")
    return change


def _with_statuses(handler: DashboardHandler) -> DashboardHandler:
    async def handle(request: DashboardRequest) -> DashboardResponse:
        try:
            return await handler(request)
        except UnknownDashboardError as error:
            return _respond({"error": str(error)}, 404)
        except StaleRevisionError as error:
            return _respond({"error": str(error)}, 409)

    return handle


def _respond(document: object, status: int = 200) -> DashboardResponse:
    return DashboardResponse(msgspec.json.encode(document), status, {})
