"""Give each API request its visible devices, and bound the work that a limited viewer can cause.

`scope["visible"]` is None for a user without a limit. Otherwise it is a frozenset of device ids, which may be empty.

Limits: each limited viewer has at most PENDING_MAX unfinished requests, of which RUNNING_MAX run at once. A download
runs until its last byte is sent. An event stream never finishes, so it has a separate limit of STREAMS_MAX. Controls
must not wait behind queries, so each of their routes has a separate limit of CONTROL_REQUESTS_MAX.
"""

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from edgewater.errors import EdgewaterError, LimitError, RejectError
from edgewater_server.console.asgi_types import App, Message, Receive, Send
from edgewater_server.console.busy_error import BusyError
from edgewater_server.console.json_response import send_json
from edgewater_server.console.sql.download_file import DownloadTooLargeError
from lake.query.errors import NotOneSelectError, UnknownColumnError, UnknownFunctionError, UnknownTableError
from lake.query.timestamps import MissingZoneError

from .visible_devices import VisibleDevices

RUNNING_MAX = 4
PENDING_MAX = 64
STREAMS_MAX = 8
CONTROL_REQUESTS_MAX = 32
_CONTROL_PATHS = ("/api/controls", "/api/do/control")

log = logging.getLogger("edgewater.console")


@dataclass(slots=True)
class _RequestQueue:
    running: asyncio.Semaphore
    pending: int = 0


class LimitedViewerMiddleware:
    """Runs between `Authenticator`, which has checked the route and set `scope["limit"]`, and the routes."""

    def __init__(self, app: App, visible: VisibleDevices) -> None:
        self._app = app
        self._visible = visible
        # While the lake is slow, these must not take the threads that verify passwords.
        self._threads = ThreadPoolExecutor(2 * RUNNING_MAX, "visible-devices")
        self._control_threads = {path: ThreadPoolExecutor(RUNNING_MAX, "visible-controls") for path in _CONTROL_PATHS}
        self._queues: dict[tuple[str, str], _RequestQueue] = {}

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Handle one ASGI request."""
        if scope["type"] != "http" or not scope["path"].startswith("/api/"):
            await self._app(scope, receive, send)
        elif scope["limit"] is None:
            scope["visible"] = None
            await self._app(scope, receive, send)
        else:
            await self._serve_in_turn(scope, receive, send)

    async def _serve_in_turn(self, scope: Message, receive: Receive, send: Send) -> None:
        lane, running_max, pending_max = _choose_lane(scope["path"])
        key = (scope["user"], lane)
        queue = self._queues.setdefault(key, _RequestQueue(asyncio.Semaphore(running_max)))
        if queue.pending >= pending_max:
            message = f"this account has {queue.pending} unfinished requests; close some pages, or try again later"
            await send_json(send, 429, {"error": message})
            return

        queue.pending += 1
        try:
            async with queue.running:
                await self._serve(scope, receive, send)
        finally:
            queue.pending -= 1
            if not queue.pending:
                del self._queues[key]

    async def _serve(self, scope: Message, receive: Receive, send: Send) -> None:
        threads = self._control_threads.get(scope["path"], self._threads)
        try:
            scope["visible"] = await asyncio.wrap_future(threads.submit(self._visible.select, scope["limit"]))
        except EdgewaterError as error:
            await send_json(send, 503, {"error": conceal_error(error)})
        else:
            await self._app(scope, receive, send)


def _choose_lane(path: str) -> tuple[str, int, int]:
    """Return the name of a request's queue, and how many of its requests may be running and unfinished."""
    if path == "/api/live":
        return path, STREAMS_MAX, STREAMS_MAX
    if path in _CONTROL_PATHS:
        return path, CONTROL_REQUESTS_MAX, CONTROL_REQUESTS_MAX
    return "queries", RUNNING_MAX, PENDING_MAX


def may_reveal(error: Exception) -> bool:
    """Return True if the error is about the request. Other subclasses, as for damaged files, are about the lake."""
    return type(error) in (
        RejectError,
        LimitError,
        BusyError,
        DownloadTooLargeError,
        MissingZoneError,
        NotOneSelectError,
        UnknownColumnError,
        UnknownFunctionError,
        UnknownTableError,
    )


def conceal_error(error: Exception) -> str:
    """Log a failure of the server, which may name files and others' data, and return a limited viewer's message."""
    log.warning("a request of a limited viewer failed: %s", error)
    return "the data cannot be read now; try again later, or choose a shorter time range"
