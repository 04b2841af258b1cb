"""The route `POST /api/arrow`, through which `edgewater.open("https://...")` reads the lake.

A thread runs the command and encodes its result, while the event loop sends it. The query stops when its client
disconnects, and at its time limit even if the client has stopped reading.

Limits: CONCURRENT_COMMANDS_MAX commands run at a time, apart from the pages' queries. Others wait for WAIT_S. A query
is up to CHUNKS_AHEAD batches ahead of its client, which is dropped if it reads nothing for SEND_TIMEOUT_S.
"""

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError, LimitError, RetryError
from edgewater_server.console.asgi_types import Message, Receive, Send

from .kept_snapshots import KeptSnapshots

if TYPE_CHECKING:
    from lake.commits import Commits

CONCURRENT_COMMANDS_MAX = 2
WAIT_S = 25.0
"""This and a query's time limit together stay below the 60 s for which nginx waits."""
CHUNKS_AHEAD = 2
SEND_TIMEOUT_S = 120.0
BODY_BYTES_MAX = 1_000_000


class ArrowApi:
    """An ASGI app that serves the lake which `get_commits` returns."""

    def __init__(self, get_commits: Callable[[], Commits]) -> None:
        self._get_commits = get_commits
        self._snapshots = KeptSnapshots()
        self._slots = asyncio.Semaphore(CONCURRENT_COMMANDS_MAX)

    @property
    def has_snapshots(self) -> bool:
        """Whether a client may still ask for a snapshot that it has taken."""
        return self._snapshots.has_any(time.monotonic())

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Handle one request."""
        response = _Response()
        try:
            body = await _read_body(receive)
        except LimitError as error:
            response.put_error(error)
            await response.send_all(send)
            return
        running = asyncio.create_task(self._run_in_slot(body, scope["user"], response))
        sending = asyncio.create_task(response.send_all(send))
        disconnect = asyncio.ensure_future(receive())
        try:
            await asyncio.wait([sending, disconnect], return_when=asyncio.FIRST_COMPLETED)
        finally:
            response.abandon()
            sending.cancel()
            disconnect.cancel()
        await running

    async def _run_in_slot(self, body: bytes, user: str, response: _Response) -> None:
        try:
            async with asyncio.timeout(WAIT_S):
                await self._slots.acquire()
        except TimeoutError:
            busy = f"{CONCURRENT_COMMANDS_MAX} other remote queries are running; try again in a moment"
            response.put_error(RetryError(busy))
            return
        try:
            if not response.is_abandoned.is_set():
                await asyncio.to_thread(self._run, body, user, response)
        except EdgewaterError as error:  # Errors after the start of the response are sent in the Arrow stream.
            response.put_error(error)
        finally:
            self._slots.release()
            response.end()

    def _run(self, body: bytes, user: str, response: _Response) -> None:
        commits = self._get_commits()  # This comes before the imports, because it sets up how pyarrow is loaded.
        from lake.query.remote_messages import MEDIA_TYPE, decode_request

        from .arrow_commands import choose_limits, encode_stream, run_command

        command = decode_request(body)
        limits = choose_limits(command, response.is_abandoned)
        with run_command(command, commits, self._snapshots, user, limits) as result:
            deadline_s = time.monotonic() + (limits.timeout_s or 0)
            response.put_start(200, MEDIA_TYPE)
            for chunk in encode_stream(result):
                response.put_chunk(chunk, deadline_s)


class _Response:
    """Carries a response from the thread that produces it to the event loop."""

    def __init__(self) -> None:
        self.is_abandoned = threading.Event()
        self._loop = asyncio.get_running_loop()
        self._messages: asyncio.Queue[Message | None] = asyncio.Queue()
        self._room = threading.Semaphore(CHUNKS_AHEAD)
        self._has_started = False

    def put_start(self, status: int, media_type: str) -> None:
        self._has_started = True
        headers = [(b"content-type", media_type.encode())]
        self._put({"type": "http.response.start", "status": status, "headers": headers})

    def put_chunk(self, chunk: bytes, deadline_s: float) -> None:
        """Queue `chunk`, and wait for the client to catch up, but not beyond the query's deadline."""
        self._put({"type": "http.response.body", "body": chunk, "more_body": True})
        if not self.is_abandoned.is_set():
            self._room.acquire(timeout=max(0.0, deadline_s - time.monotonic()))

    def put_error(self, error: EdgewaterError) -> None:
        """Queue a complete response that reports `error`."""
        from lake.query.remote_messages import encode_error

        self.put_start(503 if isinstance(error, RetryError) else 400, "application/json")
        self._put({"type": "http.response.body", "body": encode_error(error), "more_body": True})
        self.end()

    def end(self) -> None:
        self._put(None)

    def abandon(self) -> None:
        """Stop the query and wake its thread."""
        self.is_abandoned.set()
        self._room.release()

    def _put(self, message: Message | None) -> None:
        self._loop.call_soon_threadsafe(self._messages.put_nowait, message)

    async def send_all(self, send: Send) -> None:
        """Send the messages as they come. If a bug leaves the response unstarted, Starlette sends status 500."""
        with suppress(TimeoutError):  # The server closes a connection whose response is incomplete.
            while (message := await self._messages.get()) is not None:
                async with asyncio.timeout(SEND_TIMEOUT_S):
                    await send(message)
                if "body" in message:
                    self._room.release()
            if self._has_started:
                async with asyncio.timeout(SEND_TIMEOUT_S):
                    await send({"type": "http.response.body", "body": b""})


async def _read_body(receive: Receive) -> bytes:
    """Return the request's body. One that is too large is read to its end, or the client would not see the error."""
    body = b""
    size = 0
    more = True
    while more:
        message = await receive()
        chunk = message.get("body", b"")
        more = message.get("more_body", False)
        size += len(chunk)
        if size <= BODY_BYTES_MAX:
            body += chunk
    if size > BODY_BYTES_MAX:
        raise LimitError("the size in bytes of the query and its parameters", size, BODY_BYTES_MAX, "send fewer values")
    return body
