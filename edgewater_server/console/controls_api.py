"""The routes of the project's controls.

    GET  /api/controls       the controls of the devices ?device=, which may be repeated, and the server's time
    GET  /api/control-names  the names of all controls
    POST /api/do/control     {"id", "control", "device", "value", "revision", "shown_at"}; the last two are `revision`
                             and `served_at` of the state that the user saw

The POST answers with the alarm service's `verdict`: 200 if it accepts the request, 409 if it refuses it, and 202 if it
has not decided in time. It answers 403 to a viewer who is not among the control's `users`, and 404 for an unknown
target or a device that a limited viewer does not see.

Guarantees: reading, writing and waiting for verdicts each have their own threads, so Off waits neither behind queries
nor behind other requests' verdicts. The modules that need the lake's libraries are imported on first use.
"""

import asyncio
import time
from collections.abc import AsyncIterable, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from http import HTTPStatus
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple
from zoneinfo import ZoneInfo

import msgspec

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.fixed_phrases import get_failing_function, split_problems
from edgewater.status.services import AlarmsStatus
from edgewater_server.console.device_data.device_list import DeviceListCache
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.status.reader import observe_services, open_stack_lake
from edgewater_server.status.report_types import DeviceStats

if TYPE_CHECKING:
    from edgewater_server.alarms.controls.tables import ControlRequest
    from edgewater_server.alarms.controls.views import ControlView
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot

THREADS_MAX = 4
_BODY_BYTES_MAX = 4096
_WAIT_STEP_S = 0.5
"""A thread waits only this long at a time, so that it holds up neither other verdicts nor the console's shutdown."""


class ControlsUser(NamedTuple):
    """Who is signed in. `visible` has the devices of a limited viewer."""

    name: str
    is_editor: bool
    visible: frozenset[str] | None


class Reply(NamedTuple):
    document: dict[str, Any]
    status: HTTPStatus = HTTPStatus.OK


class _Tap(msgspec.Struct, forbid_unknown_fields=True):
    id: str
    control: str
    device: str
    value: str | float
    revision: int
    shown_at: Annotated[float, msgspec.Meta(ge=0, le=1e11)]


class ControlsApi:
    """Answers the routes. `get_commits` returns the console's open lake, which is only read."""

    def __init__(
        self,
        poller: StatusPoller,
        devices: DeviceListCache,
        get_snapshot: Callable[[], InternalSnapshot],
        get_commits: Callable[[], Commits],
    ) -> None:
        self._directory = poller.directory
        self._poller = poller
        self._devices = devices
        self._get_snapshot = get_snapshot
        self._get_commits = get_commits
        self._cached: tuple[int | None, list[ControlView]] = None, []
        self._threads = {
            lane: ThreadPoolExecutor(THREADS_MAX, f"controls-{lane}") for lane in ("read", "write", "wait")
        }

    def _run_in_lane[T](self, lane: str, work: Callable[..., T], *arguments: object) -> Awaitable[T]:
        return asyncio.wrap_future(self._threads[lane].submit(work, *arguments))

    def _list_views(self, user: ControlsUser) -> list[ControlView]:
        """Return the targets that the user sees. They are queried once for each commit."""
        snapshot = self._get_snapshot()
        from edgewater_server.alarms.controls.views import list_controls

        transaction, views = self._cached
        if transaction != snapshot.transaction:
            views = list_controls(snapshot)
            self._cached = snapshot.transaction, views

        return [view for view in views if user.visible is None or view.device in user.visible]

    async def list_names(self, user: ControlsUser) -> dict[str, Any]:
        views = await self._run_in_lane("read", self._list_views, user)
        return {"names": sorted({view.control for view in views})}

    async def describe(self, user: ControlsUser, devices: list[str], timezone: str) -> dict[str, Any]:
        return await self._run_in_lane("read", self._describe_controls, user, set(devices), ZoneInfo(timezone))

    def _describe_controls(self, user: ControlsUser, devices: set[str], zone: ZoneInfo) -> dict[str, Any]:
        now = datetime.now(UTC)  # It is taken first, so that a slow answer counts as old.
        views = [view for view in self._list_views(user) if view.device in devices]
        stats = self._collect_stats({view.device for view in views})
        return {
            "controls": [_describe_view(user, view, stats.get(view.device), now, zone) for view in views],
            "is_operated": not views or bool(observe_services(self._directory).select_alive(AlarmsStatus)),
            "served_at": now.timestamp(),
        }

    def _collect_stats(self, devices: set[str]) -> dict[str, DeviceStats]:
        """Return what bridges and mappings know of `devices`. The status lists only a part of a large fleet."""
        report = self._poller.get_status()
        if report is None:
            return {}

        section = report["devices"]
        stats = {entry["device"]: entry for entry in section["devices"] if entry["device"] in devices}
        if section["known"] > len(section["devices"]):
            for device in devices - stats.keys():
                if entry := self._devices.get_stats(device):
                    stats[device] = entry
        return stats

    async def request(self, user: ControlsUser, body: AsyncIterable[bytes]) -> Reply:
        tap = await _read_tap(body)
        views = await self._run_in_lane("write", self._list_views, user)
        view = next((view for view in views if (view.control, view.device) == (tap.control, tap.device)), None)
        if view is None:
            message = f"{quote_value(tap.device)} has no control {quote_value(tap.control)}"
            return Reply({"error": message}, HTTPStatus.NOT_FOUND)
        if not _may_use(user, view):
            return Reply({"error": f"your account may not use {view.control}; ask the operator"}, HTTPStatus.FORBIDDEN)

        stored = await self._run_in_lane("write", self._submit, view, tap, user.name)
        return await self._await_verdict(stored)

    def _submit(self, view: ControlView, tap: _Tap, user: str) -> ControlRequest:
        from edgewater_server.alarms.controls.requests import submit_request

        with open_stack_lake(self._directory) as lake:
            # Off must get through whatever the page showed, so its age counts from here.
            shown_at = datetime.now(UTC) if tap.value == "off" else datetime.fromtimestamp(tap.shown_at, UTC)
            return submit_request(
                lake, view, tap.value, user=user, request_id=tap.id, revision=tap.revision, shown_at=shown_at
            )

    async def _await_verdict(self, stored: ControlRequest) -> Reply:
        from edgewater_server.alarms.controls.requests import VERDICT_TIMEOUT_S, wait_for_verdict
        from edgewater_server.alarms.controls.tables import Verdict

        def wait(waiting: ControlRequest) -> ControlRequest:
            return wait_for_verdict(self._get_commits(), waiting, _WAIT_STEP_S)

        deadline_s = time.monotonic() + VERDICT_TIMEOUT_S
        while stored.verdict is None and time.monotonic() < deadline_s:
            stored = await self._run_in_lane("wait", wait, stored)

        if stored.verdict is None:
            return Reply({"verdict": "pending"}, HTTPStatus.ACCEPTED)
        if stored.verdict == Verdict.REFUSED:
            return Reply({"verdict": stored.verdict, "error": stored.reason}, HTTPStatus.CONFLICT)
        return Reply({"verdict": stored.verdict})


def _may_use(user: ControlsUser, view: ControlView) -> bool:
    return user.is_editor or any(fnmatchcase(user.name, pattern) for pattern in view.users)


def _find_silence_start(stats: DeviceStats | None) -> datetime | None:
    """Return the time of the device's last message, if it is silent, or is away as expected."""
    if stats is None or stats["seen_at"] is None or not (stats["silent"] or stats["ended"]):
        return None
    return datetime.fromtimestamp(stats["seen_at"], UTC)


def _describe_failing_functions(user: ControlsUser, stats: DeviceStats | None) -> str:
    """Return a sentence if functions of the device fail. A limited viewer gets neither their names nor their errors."""
    if stats is None or stats["ended"]:
        return ""

    failures = [problem for problem in split_problems(stats["problem"]) if get_failing_function(problem)]
    if not failures:
        return ""
    if user.visible is not None:
        return "The device reports an error."
    return f"The device reports an error in {'; '.join(failures)}"


def _describe_view(
    user: ControlsUser, view: ControlView, stats: DeviceStats | None, now: datetime, zone: ZoneInfo
) -> dict[str, Any]:
    from edgewater_server.alarms.controls.tables import AUTO, Source, State
    from edgewater_server.alarms.controls.views import build_headline, describe_control, explain_control, limit_view

    may_use = _may_use(user, view)
    if user.visible is not None:
        view = limit_view(view)
    if not user.is_editor:
        view = msgspec.structs.replace(view, topic="")

    # Silence changes only the words. A relay that reports only changes is often silent, and still takes commands.
    silent_since = _find_silence_start(stats)
    headline = build_headline(view, now, zone, silent_since=silent_since)
    has_problem = view.state in (State.PROBLEM, State.PAUSED)
    chosen = {Source.USER: view.wanted, Source.ALARM: AUTO, Source.DEFAULT: AUTO}.get(view.source)
    return {
        "control": view.control,
        "device": view.device,
        "range": view.range,
        "revision": view.revision,
        "may_use": may_use,
        "chosen": chosen,
        "headline": headline.value,
        "headline_note": headline.note,
        "explanation": explain_control(view, now, zone),
        "text": describe_control(view, now, zone, silent_since=silent_since),
        "function_error": _describe_failing_functions(user, stats),
        "is_silent": silent_since is not None and not view.is_offline,
        "is_offline": view.is_offline,
        "needs_attention": has_problem or view.is_offline or view.source == Source.FORCE,
    }


async def _read_tap(chunks: AsyncIterable[bytes]) -> _Tap:
    body = b""
    async for chunk in chunks:
        body += chunk
        if len(body) > _BODY_BYTES_MAX:
            raise RejectError(f"invalid request for a control: it has more than {_BODY_BYTES_MAX} bytes")
    try:
        return msgspec.json.decode(body, type=prepare_type(_Tap))
    except DECODE_ERRORS as error:
        raise RejectError(f"invalid request for a control: {error}") from None
