"""Serve a WSGI app with waitress, in the function's process, on a listening socket that the agent owns.

This is the only module that imports waitress (the `edgewater[http]` extra), and only when there is an app to serve.
A deployed app brings its own waitress, and keeps it when the agent is upgraded. So this must also work with 3.0.2.

Guarantees: a killed process loses its requests in flight. New connections wait in the socket's backlog, which stays
with the agent, and the next process serves them. On Stop, requests in flight are completed. Every rejection has a JSON
body.

Limits:
- There are at most `connections_max` connections. Further ones wait in a backlog of BACKLOG_MAX.
- THREADS requests run at once. Gateway calls have THREADS more threads, and may run until their timeout.
- A request's headers are limited to HEAD_BYTES_MAX and its body to `body_bytes_max`.
- A client has REQUEST_TIMEOUT_S to send a request. A connection is closed after IDLE_TIMEOUT_S without traffic.
- If all threads have been busy with the same requests for STUCK_S, the process exits and is restarted.
"""

from __future__ import annotations

import contextlib
import inspect
import logging
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from edgewater.errors import RejectError, quote_value
from edgewater.install_advice import advise_install
from edgewater.protocol.call_messages import REPLY_MARGIN_S, TIMEOUT_MAX_S
from edgewater.protocol.http_headers import combine_headers

from .http_errors import App, JsonErrorMiddleware, ReportError, RequestCounters, build_json_error
from .http_ports import BACKLOG_MAX

THREADS = 4
HEAD_BYTES_MAX = 32 * 1024
IDLE_TIMEOUT_S = 30.0
REQUEST_TIMEOUT_S = 60.0
STUCK_S = 60.0
STOP_S = 1.0
_FIRST_BYTE_S = 1.0
"""While stopping, a connection that was just accepted gets this long to start its request."""
_CLEANUP_INTERVAL_S = 2
_OUTPUT_BYTES_MAX = 4 * 1024 * 1024
_UNSUPPORTED_REQUEST_CODES = (501, 505)
"""Waitress answers with these to an unknown transfer encoding and to another version of HTTP."""

log = logging.getLogger("edgewater.functions.http")


def require_waitress() -> None:
    """Raise RejectError with installation advice if waitress is missing."""
    try:
        import waitress.server  # noqa: F401 - only checks that it is installed
    except ImportError:
        raise RejectError(f"serving HTTP needs waitress; {advise_install('http')}") from None


def check_app(app: object, where: str) -> App:
    """Return `app` if it is callable as a WSGI app. Raise RejectError for an ASGI app, a class or a wrong signature."""
    if not callable(app) or inspect.isclass(app):
        raise RejectError(f"{where}: app is {quote_value(app)}, which cannot be called as a WSGI app")
    if inspect.iscoroutinefunction(app) or inspect.iscoroutinefunction(type(app).__call__):
        raise RejectError(f"{where}: app is an ASGI app; only WSGI apps are served (Flask, Bottle, Django's wsgi)")
    try:
        _read_signature(app).bind({}, None)
    except TypeError:
        raise RejectError(f"{where}: app does not take (environ, start_response) and so is not a WSGI app") from None
    except ValueError:
        pass  # Callables written in C may have no signature.
    return app


def _read_signature(app: App) -> inspect.Signature:
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        # Type hints may name what only a type checker imports, so they are not evaluated.
        return inspect.signature(app, annotation_format=Format.STRING)
    else:
        return inspect.signature(app)


def make_app_file_predicate(path: str) -> Callable[[str], bool]:
    """Return a predicate for the app's source files: those under the folder of `path`, except installed packages."""
    folder = str(Path(path).resolve().parent) + "/"

    def is_app_file(file: str) -> bool:
        return file == path or (file.startswith(folder) and "/site-packages/" not in file)

    return is_app_file


class WsgiService:
    """Serves one app on waitress threads. Call `start()`, then poll `get_failure()` and `counts`."""

    def __init__(
        self,
        app: App,
        listening: socket.socket,
        *,
        path: str,
        body_bytes_max: int,
        connections_max: int,
        tell: ReportError,
    ) -> None:
        """Raise RejectError if waitress is not installed."""
        self.counts = RequestCounters()
        self.app = JsonErrorMiddleware(app, own=make_app_file_predicate(path), counts=self.counts, tell=tell)
        self._server = _create_waitress_server(self.app, listening, self.counts, body_bytes_max, connections_max)
        self._thread = threading.Thread(target=self._run, name="http", daemon=True)
        self._ended = False
        self._stopping = False
        self._call_deadlines_s: dict[int, float] = {}
        """For each thread that runs a gateway call, the monotonic time at which the gateway stops waiting."""

    def start(self) -> None:
        """Start accepting connections."""
        self._thread.start()

    def _run(self) -> None:
        try:
            self._server.run()
        except OSError:
            if not self._stopping:
                log.exception("the HTTP server ended")
        self._ended = True

    @contextlib.contextmanager
    def track_gateway_call(self, timeout_s: float) -> Iterator[None]:
        """Mark the current thread as running a gateway call, which does not count as stuck for `timeout_s`."""
        thread = threading.get_ident()
        self._call_deadlines_s[thread] = time.monotonic() + min(timeout_s, TIMEOUT_MAX_S) + REPLY_MARGIN_S
        try:
            yield
        finally:
            del self._call_deadlines_s[thread]

    def find_slowest_request(self) -> tuple[float, int]:
        """Return the longest time that a request has run without output and its thread, or zeros if there is none."""
        now_s = time.monotonic()
        requests = []
        # Iterate over a copy, because the request threads change the dict.
        for thread, started_s in dict(self.counts.running).items():
            if now_s < self._call_deadlines_s.get(thread, now_s):
                continue  # A gateway call may be silent until its deadline.
            active_at_s = max(started_s, self.counts.last_output_s.get(thread, started_s))
            requests.append((now_s - active_at_s, thread))
        return max(requests, default=(0.0, 0))

    def get_failure(self) -> str:
        """Return the reason why this process must be restarted, or an empty string if it is healthy."""
        if self._ended and not self._stopping:
            return "the HTTP server ended"
        if is_stuck(dict(self.counts.running), dict(self._call_deadlines_s), time.monotonic()):
            return f"all {THREADS} requests in flight take longer than {STUCK_S:g} s"
        return ""

    def stop(self) -> bool:
        """Stop accepting connections, and return whether the requests in flight have finished within STOP_S."""
        self._stopping = self._server.stopping = True
        self._server.accepting = False
        end_s = time.monotonic() + STOP_S
        while not self._server.idle:
            if time.monotonic() >= end_s:
                return False
            time.sleep(0.01)
        return True


def is_stuck(started_s: dict[int, float], deadlines_s: dict[int, float], now_s: float) -> bool:
    """Return True if one of the two thread pools is hung and a restart would cut no long gateway call short.

    `started_s` has the start of each running request by thread, and `deadlines_s` the deadlines of gateway calls.
    """
    direct = [start_s for thread, start_s in started_s.items() if thread not in deadlines_s]
    gateway = {thread: start_s for thread, start_s in started_s.items() if thread in deadlines_s}

    for pool in (direct, list(gateway.values())):
        if len(pool) < THREADS:
            continue
        stuck_at_s = max(pool) + STUCK_S
        if now_s > stuck_at_s:
            # Calls that started later are not awaited, or steady traffic would prevent the restart forever.
            return all(now_s > deadlines_s[thread] for thread, start_s in gateway.items() if start_s < stuck_at_s)
    return False


def _create_waitress_server(
    app: App, listening: socket.socket, counts: RequestCounters, body_bytes_max: int, connections_max: int
) -> Any:
    require_waitress()
    from waitress.adjustments import Adjustments
    from waitress.channel import HTTPChannel
    from waitress.parser import HTTPRequestParser, get_header_lines
    from waitress.server import TcpWSGIServer
    from waitress.task import ErrorTask, ThreadedTaskDispatcher, WSGITask

    class JsonErrorTask(ErrorTask):  # type: ignore[misc]  # waitress has no annotations
        """Formats waitress's own error responses (malformed request, too large and so on) as JSON."""

        def execute(self) -> None:
            error = self.request.error
            # What a client sends must not count as a failure of the app, which could roll back its deployment.
            counts.count_response(400 if error.code in _UNSUPPORTED_REQUEST_CODES else error.code)
            self.status, headers, body = build_json_error(error.code, _describe_rejection(error, body_bytes_max))
            self.response_headers.extend(headers)
            self.set_close_on_finish()
            self.content_length = len(body)
            self.write(body)

    class Parser(HTTPRequestParser):  # type: ignore[misc]  # waitress has no annotations
        """Joins repeated Cookie lines with semicolons. Waitress uses commas, which corrupts the cookies."""

        def parse_header(self, header_plus: bytes) -> None:
            super().parse_header(header_plus)
            if "," in self.headers.get("COOKIE", ""):
                lines = get_header_lines(header_plus.partition(b"\r\n")[2])
                fields = (line.decode("latin-1").partition(":") for line in lines)
                headers = combine_headers((name, value.strip(" \t")) for name, _, value in fields)
                self.headers["COOKIE"] = headers["cookie"]

    class Task(WSGITask):  # type: ignore[misc]  # waitress has no annotations
        """Ends keep-alive while the server stops, so that the caller's next request goes to the next process."""

        def build_response_header(self) -> bytes:
            if self.channel.server.stopping:
                self.request.headers["CONNECTION"] = "close"
            header: bytes = super().build_response_header()
            return header

    class Channel(HTTPChannel):  # type: ignore[misc]  # waitress has no annotations
        """A connection that records when the client started to send its current request."""

        error_task_class = JsonErrorTask
        task_class = Task
        parser_class = Parser
        request_began_s = 0.0

        @property
        def busy(self) -> bool:
            """Whether a request is about to arrive, is arriving, is running or is being answered."""
            is_new = not self.request_began_s and time.time() - self.creation_time < _FIRST_BYTE_S
            return bool(is_new or self.request is not None or self.requests or self.total_outbufs_len)

        def received(self, data: bytes) -> bool:
            if self.request is None:
                self.request_began_s = time.monotonic()
            accepted: bool = super().received(data)
            return accepted

        def write_soon(self, data: Any) -> int:
            if not self.total_outbufs_len:
                # The client's idle timeout starts now, however long the app took to produce the response.
                self.last_activity = time.time()
            written: int = super().write_soon(data)
            return written

    class Server(TcpWSGIServer):  # type: ignore[misc]  # waitress has no annotations
        """Closes connections that are slow in either direction, even while a response is waiting to be read."""

        channel_class = Channel
        stopping = False

        def maintenance(self, now: float) -> None:
            for channel in list(self.active_channels.values()):
                waits_for_client = not channel.requests or channel.total_outbufs_len
                idle = waits_for_client and channel.last_activity < now - IDLE_TIMEOUT_S
                slow = channel.request is not None and channel.request_began_s < time.monotonic() - REQUEST_TIMEOUT_S
                if idle or slow:
                    # Close immediately. `will_close` waits until the socket is writable, which may never happen.
                    channel.handle_close()

        @property
        def idle(self) -> bool:
            """Whether no request is in flight and every response has been sent."""
            return not any(channel.busy for channel in list(self.active_channels.values()))

    # One line for each request that waits for a thread would fill a device's log.
    logging.getLogger("waitress.queue").setLevel(logging.ERROR)
    adjustments = Adjustments(
        sockets=[listening],
        threads=THREADS,
        ident="edgewater",
        backlog=BACKLOG_MAX,
        connection_limit=connections_max,
        cleanup_interval=_CLEANUP_INTERVAL_S,
        channel_timeout=int(IDLE_TIMEOUT_S),
        max_request_header_size=HEAD_BYTES_MAX,
        # Waitress rejects a body equal to its limit. Buffers never overflow to files, which would wear out flash.
        max_request_body_size=body_bytes_max + 1,
        inbuf_overflow=body_bytes_max + 1,
        outbuf_overflow=2 * _OUTPUT_BYTES_MAX,
        outbuf_high_watermark=_OUTPUT_BYTES_MAX,
        log_socket_errors=False,
        asyncore_use_poll=True,
        server_name=listening.getsockname()[0],
    )
    dispatcher = ThreadedTaskDispatcher()
    dispatcher.set_thread_count(THREADS)
    socket_info = (listening.family, listening.type, listening.proto, listening.getsockname())
    return Server(
        app, {}, True, listening, dispatcher=dispatcher, adj=adjustments, sockinfo=socket_info, bind_socket=False
    )


def _describe_rejection(error: Any, body_bytes_max: int) -> str:
    if error.code == 413 and "max_body" in error.body:  # A chunk's header that is too long has the same code.
        return f"the body exceeds http_body_bytes_max of {body_bytes_max} bytes"
    if error.code == 431:
        return f"the request's headers exceed {HEAD_BYTES_MAX} bytes"
    return f"{error.reason}: {error.body}"
