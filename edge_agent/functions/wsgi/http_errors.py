"""WSGI middleware that turns an unhandled exception into a JSON 500 response with an error id.

The error is logged under that id and never sent to the client. The app's own responses pass through unchanged.
Flask renders unhandled exceptions as an HTML page; its `got_request_exception` signal reveals them, and that page is
replaced too.

Guarantees: once the first byte of a response is sent, the response is not replaced. A later exception is logged and the
connection is closed.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import logging
import secrets
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from http import HTTPStatus
from types import TracebackType
from typing import Any

from edge_agent.functions.user_errors import format_user_error

log = logging.getLogger("edgewater.functions.http")

Headers = list[tuple[str, str]]
Environ = dict[str, Any]
ExcInfo = tuple[type[BaseException], BaseException, TracebackType] | tuple[None, None, None] | None
StartResponse = Callable[..., Callable[[bytes], object]]
App = Callable[[Environ, StartResponse], Iterable[bytes]]
IsAppFile = Callable[[str], bool]
"""Returns True if a filename belongs to the app itself rather than to a library."""
ReportError = Callable[[str, str, BaseException], None]
"""Receives the message, the `file:line` and the exception of an error in the app."""


@dataclass(slots=True)
class RequestCounters:
    """The request and error counts of one app since its process started. All threads share it."""

    requests: int = 0
    errors_4xx: int = 0
    errors_5xx: int = 0
    failing: bool = False
    """True after a 5xx response, until the next response below 400."""
    running: dict[int, float] = field(default_factory=dict)
    """For each thread, the monotonic time at which its current request started."""
    last_output_s: dict[int, float] = field(default_factory=dict)
    """For each thread, when it last produced a part of a streamed response."""
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def count_response(self, status: int) -> None:
        with self._lock:
            self.requests += 1
            self.errors_4xx += 400 <= status < 500
            self.errors_5xx += status >= 500
            self.failing = status >= 500 or (self.failing and status >= 400)


class _RequestState:
    """One request in flight, and the parts of the response that the app has provided so far."""

    __slots__ = ("environ", "exc_info", "flask_error", "headers", "status", "written")

    def __init__(self, environ: Environ) -> None:
        self.environ = environ
        self.status = ""
        self.headers: Headers = []
        self.exc_info: ExcInfo = None
        self.flask_error: Exception | None = None
        self.written = b""

    def start_response(self, status: str, headers: Headers, exc_info: ExcInfo = None) -> Callable[[bytes], object]:
        """Record the arguments of WSGI's `start_response` without sending anything yet."""
        self.status = status
        self.headers = list(headers)
        self.exc_info = exc_info
        return self._write

    def _write(self, data: bytes) -> None:
        self.written += data

    @property
    def code(self) -> int:
        digits = self.status[:3]
        return int(digits) if digits.isascii() and digits.isdigit() else 500

    @property
    def request_line(self) -> str:
        """The method and path, escaped and truncated for a log line."""
        return ascii(f"{self.environ.get('REQUEST_METHOD')} {self.environ.get('PATH_INFO')}")[1:-1][:200]

    def is_flask_error_page(self, body: bytes) -> bool:
        """Return True if `body` is Flask's default page for an unhandled exception."""
        page = sys.modules["werkzeug.exceptions"].InternalServerError().get_body().encode()
        # The response to a HEAD request has no body, so only its length can be compared.
        return body == page or (not body and ("Content-Length", str(len(page))) in self.headers)


_current: ContextVar[_RequestState | None] = ContextVar("edgewater_exchange", default=None)


def build_json_error(code: int, text: str, **more: str) -> tuple[str, Headers, bytes]:
    """Return the status, headers and body of a JSON error response."""
    body = json.dumps({"error": text, **more}).encode() + b"\n"
    headers = [("Content-Type", "application/json"), ("Content-Length", str(len(body)))]
    try:
        phrase = HTTPStatus(code).phrase
    except ValueError:
        phrase = "Error"
    return f"{code} {phrase}", headers, body


class JsonErrorMiddleware:
    """Wraps `app`. `own` identifies the app's source files, and `tell` reports an error to the agent."""

    def __init__(self, app: App, *, own: IsAppFile, counts: RequestCounters, tell: ReportError) -> None:
        self._app = app
        self._is_app_file = own
        self._counts = counts
        self._report_error = tell
        self._flask_seen = False

    def __call__(self, environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        exchange = _RequestState(environ)
        self._watch_flask()
        thread = threading.get_ident()
        self._counts.running[thread] = time.monotonic()
        token = _current.set(exchange)

        try:
            result = self._app(environ, exchange.start_response)
            if exchange.status and not exchange.written and not exchange.flask_error and type(result) in (list, tuple):
                # Return the sequence unwrapped, so that the server can compute its length.
                self._start_response(exchange, start_response)
                self._counts.running.pop(thread, None)
                return result
        except BaseException as error:  # noqa: BLE001 - the client gets a response even after SystemExit
            self._counts.running.pop(thread, None)
            return self._respond_with_500(exchange, error, start_response)
        finally:
            _current.reset(token)

        return self._stream_response(exchange, result, start_response)

    def _start_response(self, exchange: _RequestState, start_response: StartResponse) -> None:
        if exchange.exc_info:
            start_response(exchange.status, exchange.headers, exchange.exc_info)
        else:
            start_response(exchange.status, exchange.headers)
        self._counts.count_response(exchange.code)

    def _stream_response(
        self, exchange: _RequestState, result: Iterable[bytes], start_response: StartResponse
    ) -> Iterator[bytes]:
        """Yield the app's response.

        Headers are delayed until the first byte, so an earlier failure can become a 500.
        """
        started = False
        try:
            chunks = iter(result)
            first = next((chunk for chunk in chunks if chunk), b"")
            if not exchange.status:
                raise AssertionError("the app did not call start_response before it answered")
            first = exchange.written + first

            if exchange.flask_error is not None:
                if exchange.is_flask_error_page(first):
                    yield from self._respond_with_500(exchange, exchange.flask_error, start_response, exchange.headers)
                    return
                self._log_error(exchange, exchange.flask_error, "answered by the app's error handler")

            self._start_response(exchange, start_response)
            started = True
            for chunk in itertools.chain([first] if first else [], chunks):
                self._counts.last_output_s[threading.get_ident()] = time.monotonic()
                yield chunk
        except (Exception, SystemExit) as error:  # GeneratorExit comes from the server and must propagate.
            if started:
                self._log_error(exchange, error, "the answer is cut off")
                raise
            yield from self._respond_with_500(exchange, error, start_response)
        finally:
            self._counts.running.pop(threading.get_ident(), None)
            close = getattr(result, "close", None)
            if close is not None:
                with contextlib.suppress(Exception):
                    close()

    def _respond_with_500(
        self,
        exchange: _RequestState,
        error: BaseException,
        start_response: StartResponse,
        app_headers: Headers | None = None,
    ) -> list[bytes]:
        """Log the error under a new id and respond with that id.

        Keep the `app_headers` that do not describe the body.
        """
        error_id = secrets.token_hex(4)
        self._log_error(exchange, error, f"id {error_id}")
        status, headers, body = build_json_error(500, "internal error", id=error_id)
        headers += [header for header in app_headers or [] if not header[0].lower().startswith("content-")]
        # Passing the exception makes the server accept this call even after it rejected a status or headers.
        start_response(status, headers, (type(error), error, error.__traceback__))
        self._counts.count_response(500)
        return [] if exchange.environ.get("REQUEST_METHOD") == "HEAD" else [body]

    def _log_error(self, exchange: _RequestState, error: BaseException, note: str) -> None:
        text = f"{exchange.request_line}: {format_user_error(error)} ({note})"
        one_line = " ".join(text.split())
        self._report_error(one_line, self._locate_error(error), error)
        log.error("%s", one_line)  # The agent hears of one error a second, but every id must be in the log.

    def _locate_error(self, error: BaseException) -> str:
        """Return `file:line` of the innermost frame in the app's own files, or else of the innermost frame."""
        frames = traceback.extract_tb(error.__traceback__)
        if not frames:
            return ""
        app_frames = [frame for frame in frames if self._is_app_file(frame.filename)]
        innermost = (app_frames or frames)[-1]
        return f"{innermost.filename}:{innermost.lineno}"

    # -- Flask -------------------------------------------------------------------------------------------------

    def _watch_flask(self) -> None:
        """Subscribe to Flask's exception signal once the app has imported Flask. Never import Flask just for this."""
        if self._flask_seen or "flask" not in sys.modules:
            return
        signal = getattr(sys.modules["flask"], "got_request_exception", None)
        if signal is not None:
            # The callback of a weak reference prints a traceback when the interpreter exits.
            signal.connect(_on_flask_exception, weak=False)
            self._flask_seen = True


def _on_flask_exception(sender: Any, exception: Exception, **_: object) -> None:
    exchange = _current.get()
    if exchange is not None:
        exchange.flask_error = exception
        logger = getattr(sender, "logger", None)
        if isinstance(logger, logging.Logger) and _should_flask_log not in logger.filters:
            logger.addFilter(_should_flask_log)


def _should_flask_log(record: logging.LogRecord) -> bool:
    """Filter out Flask's own log record of an exception, because the middleware logs it with its id."""
    exchange = _current.get()
    return exchange is None or not record.exc_info or record.exc_info[1] is not exchange.flask_error
