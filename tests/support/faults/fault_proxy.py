"""An HTTP proxy that injects faults between an object store and its clients.

    with FaultProxy(store.port, Faults(seed, errors=0.1, lost=0.1)) as proxy:
        ...                     # with tests.support.services.moto_server.environment(proxy.endpoint) in the environment
    assert proxy.counts["lost"] > 0

Each fault applies to a given fraction of requests:

    errors   The client gets 500 or 503 SlowDown, and the store never sees the request.
    slow     The response is delayed by `slow_s`.
    lost     The store executes the request, but the connection closes without a response.
    late     The store executes the request, but the client gets 500.
    reset    The connection is reset before the store sees the request.

`conditions=False` strips If-None-Match, like a store that does not support it. Requests selected by `refused` get the
status and code in `refusal` and never reach the store.

The proxy runs in a thread of the test process. It buffers whole bodies, up to BODY_BYTES_MAX, and opens one connection
to the store per request.
"""

import asyncio
import contextlib
import random
import socket
import struct
import threading
from collections import Counter
from dataclasses import dataclass
from types import TracebackType
from typing import Self

from tests.support.wait import DEADLINE_S

BODY_BYTES_MAX = 64 << 20
_STATUS = {
    301: "Moved Permanently",
    400: "Bad Request",
    403: "Forbidden",
    409: "Conflict",
    500: "Internal Server Error",
    501: "Not Implemented",
    503: "Slow Down",
}


@dataclass(slots=True)
class Faults:
    """The probability of each fault, from 0 to 1, and the seed. It may be changed while the proxy runs."""

    seed: int
    errors: float = 0.0
    slow: float = 0.0
    slow_s: float = 0.3
    lost: float = 0.0
    late: float = 0.0
    reset: float = 0.0
    refused: float = 0.0
    refusal: tuple[int, str] = (403, "AccessDenied")
    only: str = ""
    """Faults affect only requests whose first line contains this string."""
    times: int | None = None
    """The maximum number of faults, or None for no limit."""
    conditions: bool = True

    def draw(self, generator: random.Random, request: str) -> str:
        """Choose the fault for a request. Return an empty string for no fault."""
        if self.only not in request or self.times == 0:
            return ""
        point = generator.random()
        for name in ("errors", "slow", "lost", "late", "reset", "refused"):
            point -= getattr(self, name)
            if point < 0:
                self.times = None if self.times is None else self.times - 1
                return name
        return ""


@dataclass(slots=True)
class _Message:
    first: str
    headers: list[tuple[str, str]]
    body: bytes

    def value(self, name: str) -> str:
        return next((value for key, value in self.headers if key.lower() == name), "")

    def to_bytes(self) -> bytes:
        lines = [self.first, *(f"{name}: {value}" for name, value in self.headers)]
        return "\r\n".join(lines).encode("latin-1") + b"\r\n\r\n" + self.body


class FaultProxy:
    """A proxy for the store at `port`. It listens on a free port of 127.0.0.1."""

    def __init__(self, port: int, faults: Faults) -> None:
        self.faults = faults
        self.counts: Counter[str] = Counter()
        self.requests: list[str] = []
        """The first line of each request."""
        self.port = 0
        self._store_port = port
        self._random = random.Random(faults.seed)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="fault-proxy", daemon=True)
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def endpoint(self) -> str:
        """The proxy's URL."""
        return f"http://127.0.0.1:{self.port}"

    def __enter__(self) -> Self:
        self._thread.start()
        self._server = asyncio.run_coroutine_threadsafe(
            asyncio.start_server(self._serve_connection, "127.0.0.1", 0), self._loop
        ).result(DEADLINE_S)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        asyncio.run_coroutine_threadsafe(self._close(), self._loop).result(DEADLINE_S)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(DEADLINE_S)
        self._loop.close()

    async def _close(self) -> None:
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None, "called as a task"
        self._tasks.add(task)
        try:
            # Clients may disconnect at any time, and the end of the test cancels this task.
            with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError, asyncio.CancelledError):
                while await self._handle_request(reader, writer):
                    pass
        finally:
            self._tasks.discard(task)
            writer.close()

    async def _handle_request(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        """Handle one request. Return True if the connection stays open."""
        request = await _read_message(reader, writer)
        self.requests.append(request.first)
        fault = self.faults.draw(self._random, request.first)
        self.counts[fault or "passed"] += 1
        if fault == "errors":
            return await _send_error(writer, *self._random.choice([(500, "InternalError"), (503, "SlowDown")]), request)
        if fault == "refused":
            return await _send_error(writer, *self.faults.refusal, request)
        if fault == "reset":
            raw: socket.socket = writer.get_extra_info("socket")
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            return False
        if not self.faults.conditions:
            request.headers = [header for header in request.headers if header[0].lower() != "if-none-match"]
        answer = await self._forward(request)
        if fault == "lost":
            return False
        if fault == "late":
            return await _send_error(writer, 500, "InternalError", request)
        if fault == "slow":
            await asyncio.sleep(self.faults.slow_s)
        writer.write(answer)
        await writer.drain()
        return True

    async def _forward(self, request: _Message) -> bytes:
        """Forward the request to the store and return its raw response."""
        headers = [header for header in request.headers if header[0].lower() not in ("connection", "expect")]
        reader, writer = await asyncio.open_connection("127.0.0.1", self._store_port)
        try:
            writer.write(_Message(request.first, [*headers, ("Connection", "close")], request.body).to_bytes())
            answer = await _read_message(reader, None, head_only=request.first.startswith("HEAD "))
        finally:
            writer.close()
        answer.headers = [header for header in answer.headers if header[0].lower() != "connection"]
        return answer.to_bytes()


async def _read_message(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter | None, *, head_only: bool = False
) -> _Message:
    head = await reader.readuntil(b"\r\n\r\n")
    first, *lines = head[:-4].decode("latin-1").split("\r\n")
    headers = [(name, value.strip()) for name, _, value in (line.partition(":") for line in lines)]
    message = _Message(first, headers, b"")
    if writer is not None and message.value("expect").lower() == "100-continue":
        writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
    if writer is None and not head_only and message.value("transfer-encoding"):
        message.body = await reader.read()  # The chunks are passed on as they are, and the store closes the connection.
        return message
    length = 0 if head_only else int(message.value("content-length") or 0)
    assert length <= BODY_BYTES_MAX, f"a body of {length} bytes"
    assert not message.value("transfer-encoding"), "chunked requests are not supported"
    message.body = await reader.readexactly(length)
    return message


async def _send_error(writer: asyncio.StreamWriter, status: int, code: str, request: _Message) -> bool:
    """Send an error in S3's format, which includes the access key ID for some codes."""
    key_id = request.value("authorization").partition("Credential=")[2].partition("/")[0]
    body = (
        f'<?xml version="1.0"?><Error><Code>{code}</Code><Message>made by the test</Message>'
        f"<AWSAccessKeyId>{key_id}</AWSAccessKeyId></Error>"
    ).encode()
    head = (
        f"HTTP/1.1 {status} {_STATUS[status]}\r\nContent-Type: application/xml\r\nContent-Length: {len(body)}\r\n\r\n"
    )
    writer.write(head.encode() + body)
    await writer.drain()
    return True
