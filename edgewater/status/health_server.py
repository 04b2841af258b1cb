"""Serve `GET /livez` and `GET /readyz` from one thread that sleeps between requests.

The answer is 200 and "ok", or 503 and the reason. This is not `http.server`, which would cost an agent 3 MB.

Limits: when a connection beyond CONNECTIONS_MAX arrives, the oldest is closed, so idle clients cannot block a probe.
"""

from __future__ import annotations

import contextlib
import logging
import os
import select
import socket
import time
from collections.abc import Callable, Mapping

from edgewater.errors import StopError
from edgewater.system.error_messages import make_printable
from edgewater.system.network.listen_addresses import format_host_port
from edgewater.system.processes.background_threads import start_thread_without_signals

CONNECTIONS_MAX = 32
_REQUEST_BYTES_MAX = 8192

_log = logging.getLogger("edgewater.health")


class HealthServer:
    """Answers until the process exits. `routes` has a function for each path, which returns a problem or ""."""

    def __init__(self, host: str, port: int, routes: Mapping[str, Callable[[], str]]) -> None:
        """Start listening. Raise StopError if that is not possible."""
        try:
            self._listener = socket.create_server(
                (host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET
            )
        except OSError as error:
            reason = os.strerror(error.errno) if error.errno and error.errno > 0 else "the host is unknown"
            raise StopError(
                f"cannot listen for probes on {format_host_port(host, port)}: {reason}; "
                "give each service its own EDGEWATER_HEALTH_ADDRESS, or leave it empty"
            ) from None
        self._listener.setblocking(False)
        self._routes = routes
        self._requests: dict[int, tuple[socket.socket, bytearray]] = {}
        self._poll = select.poll()
        self._poll.register(self._listener, select.POLLIN)
        start_thread_without_signals(self._run, "health")

    def _run(self) -> None:
        while True:
            ready = {descriptor for descriptor, _ in self._poll.poll()}
            for descriptor in ready & self._requests.keys():
                self._read(descriptor)
            if self._listener.fileno() in ready:
                self._accept()

    def _accept(self) -> None:
        if len(self._requests) >= CONNECTIONS_MAX:
            self._close(next(iter(self._requests)))
        try:
            connection, _ = self._listener.accept()
        except OSError:
            time.sleep(0.1)  # The process may be out of file descriptors, and must not spin.
            return
        connection.setblocking(False)
        self._requests[connection.fileno()] = connection, bytearray()
        self._poll.register(connection, select.POLLIN)

    def _read(self, descriptor: int) -> None:
        connection, request = self._requests[descriptor]
        with contextlib.suppress(OSError):  # The client has gone.
            request += (data := connection.recv(_REQUEST_BYTES_MAX))
            if b"\r\n\r\n" in request:
                connection.send(self._respond(request.decode("latin-1")))
            elif data and len(request) < _REQUEST_BYTES_MAX:
                return
        self._close(descriptor)

    def _close(self, descriptor: int) -> None:
        self._poll.unregister(descriptor)
        self._requests.pop(descriptor)[0].close()

    def _respond(self, request: str) -> bytes:
        method, _, rest = request.partition(" ")
        find_problem = self._routes.get(rest.partition(" ")[0].partition("?")[0])
        if method not in ("GET", "HEAD") or find_problem is None:
            status = "404 Not Found"
            text = f"use GET {' or '.join(self._routes)}"
        else:
            try:
                problem = find_problem()
            except Exception as error:  # noqa: BLE001 - this thread must keep answering
                _log.exception("a health check failed")
                problem = f"the check failed: {type(error).__name__}"
            status, text = ("503 Service Unavailable", make_printable(problem)) if problem else ("200 OK", "ok")
        body = f"{text}\n".encode()
        headers = f"Content-Type: text/plain; charset=utf-8\r\nContent-Length: {len(body)}\r\nConnection: close"
        return f"HTTP/1.1 {status}\r\n{headers}\r\n\r\n".encode() + (b"" if method == "HEAD" else body)
