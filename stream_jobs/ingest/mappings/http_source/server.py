"""Serve HTTP with uvicorn, in a thread of the mapping process.

Limits: beyond KEPT_CONNECTIONS_MAX, a connection is closed after its response. Beyond CONNECTIONS_MAX, requests get
503. Beyond SOCKETS_MAX, which includes TLS handshakes, new connections are closed at once. A connection is closed if it
does not complete the head of its next request within IDLE_S.
"""

import asyncio
import logging
import socket
import ssl
import threading
from collections.abc import Callable
from typing import Any

import uvicorn

from edgewater.errors import StopError
from edgewater.system.network.listen_addresses import format_host_port

from .app import HttpApp, Receive, Response
from .protocol import BoundedProtocol
from .refusals import RefusedRequestError
from .relay import ConnectionRelay

_log = logging.getLogger(__name__)

KEPT_CONNECTIONS_MAX = 256
CONNECTIONS_MAX = 512
SOCKETS_MAX = 640
"""A process may usually open 1,024 files."""
IDLE_S = 15
_STOP_TIMEOUT_S = 1
_CLOSE_S = 0.01
"""asyncio closes the socket of an aborted connection in a later iteration."""


class _BoundedListener(socket.socket):
    """A listening socket that limits its connections. uvicorn sees a connection only after its TLS handshake."""

    def __init__(self, listener: socket.socket, relay: ConnectionRelay) -> None:
        super().__init__(fileno=listener.detach())
        self._relay = relay
        self._connections: list[socket.socket] = []

    def accept(self) -> tuple[socket.socket, Any]:
        connection, address = super().accept()
        if len(self._connections) >= SOCKETS_MAX:
            self._connections = [other for other in self._connections if other.fileno() != -1]
        if len(self._connections) >= SOCKETS_MAX:
            connection.close()
            raise ConnectionAbortedError  # asyncio ignores it, and accepts again later.

        # Without this option, the body of a response is sent 40 ms after its headers.
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._connections.append(connection)
        if self._relay.take(connection, address[0]):
            raise ConnectionAbortedError  # The relay has the connection, so uvicorn must not see it.
        return connection, address


class _TimedProtocol(BoundedProtocol):
    """Closes a connection that misses the deadline between requests. uvicorn's own timer stops at the first byte."""

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self.app_state = {"connection": self}
        self.start_idle_timer()

    def connection_lost(self, exc: Exception | None) -> None:
        self.stop_idle_timer()
        super().connection_lost(exc)

    def start_idle_timer(self) -> None:
        self._idle_timer = self.loop.call_later(IDLE_S, self.transport.abort)

    def stop_idle_timer(self) -> None:
        self._idle_timer.cancel()


class HttpServer:
    """Serves `app` from `start()` until `stop()`. `failure` is set if the thread has ended with an error."""

    is_starting = False
    """The port is open from the beginning, so a reload need not wait for the thread."""

    def __init__(self, app: HttpApp, host: str, port: int, tls: ssl.SSLContext | None, relay: ConnectionRelay) -> None:
        """Open the port. Raise StopError if that fails."""
        self._app = app
        try:
            listener = socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
        except OSError as error:
            raise StopError(
                f"cannot listen on {format_host_port(host, port)}: {error.strerror}; stop the program that uses it, "
                "which may be InfluxDB, or set http_host and http_port in [mapping]"
            ) from None

        self._listener = _BoundedListener(listener, relay)
        self.relay = relay
        bound_port = self._listener.getsockname()[1]
        scheme = "https" if tls else "http"
        self.relay_address = (relay.own_host, bound_port) if relay.own_host else None
        self.url = f"{scheme}://{format_host_port(host, bound_port)}"

        class CountingProtocol(_TimedProtocol):  # uvicorn takes a class, and passes it no arguments of ours.
            def on_refusal(self, error: RefusedRequestError) -> None:
                app.record_invalid_request(self.client[0] if self.client else "", error)

        config = uvicorn.Config(
            self._serve_request,
            interface="asgi3",
            http=CountingProtocol,
            ws="none",
            lifespan="off",
            log_config=None,
            log_level="error",  # Any client can cause a warning.
            access_log=False,  # The query string may have a token.
            server_header=False,
            proxy_headers=False,
            timeout_graceful_shutdown=_STOP_TIMEOUT_S,
        )
        config.load()
        config.ssl = tls

        self._server = uvicorn.Server(config)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="http", daemon=True)
        self.failure: BaseException | None = None

    def start(self) -> None:
        """Start the thread, unless that was done before."""
        if self._thread.ident is None:
            self._thread.start()
            _log.info("accepting HTTP requests at %s", self.url)

    def call_soon(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call a function in the server's thread."""
        self._loop.call_soon_threadsafe(function, *arguments)

    def stop(self) -> None:
        """Send the responses that are ready, and close the port."""
        self._server.should_exit = True
        if self._thread.is_alive():
            self._thread.join()
        self._listener.close()
        self._loop.close()

    def _run(self) -> None:
        try:
            self._loop.run_until_complete(self._serve())
        except BaseException as error:  # noqa: BLE001 - the main loop raises it
            self.failure = error

    async def _serve(self) -> None:
        await self._server.serve([self._listener])
        await self.relay.close(_STOP_TIMEOUT_S)
        # uvicorn waits neither for the requests that it has cancelled, nor for their connections.
        state = self._server.server_state
        if state.tasks:
            await asyncio.wait(state.tasks, timeout=_STOP_TIMEOUT_S)
        for connection in list(state.connections):
            connection.transport.abort()
        await asyncio.sleep(_CLOSE_S)

    async def _serve_request(self, scope: Any, receive: Receive, send: Any) -> None:
        connection: _TimedProtocol = scope["state"]["connection"]
        if connection.is_refused:
            return  # A malformed body came with the head, so the parser has answered and counted the request.

        connections = self._server.server_state.connections
        connection.stop_idle_timer()
        is_overloaded = len(connections) > CONNECTIONS_MAX
        try:
            response = await self._app.respond(scope, receive, connection.disconnect, is_overloaded=is_overloaded)
        except asyncio.CancelledError:  # uvicorn ends the remaining requests when it stops, and would answer 500.
            response = Response.for_error(503, "the service is stopping; send the request again")
        if response is None:
            return  # The client has disconnected.

        # The timer also ends a client that reads no response, or that keeps sending a body which was refused.
        connection.start_idle_timer()
        headers = response.list_headers()
        if len(connections) > KEPT_CONNECTIONS_MAX or response.closes_connection:
            headers.append((b"connection", b"close"))
        await send({"type": "http.response.start", "status": response.status, "headers": headers})
        await send({"type": "http.response.body", "body": response.body})
