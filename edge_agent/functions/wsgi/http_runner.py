"""The main loop of a WSGI app's process: receive the listening socket, serve it and report counters until Stop."""

from __future__ import annotations

import os
import queue
import socket
import threading
import time

from edge_agent.functions.ipc_messages import (
    TEXT_CHARACTERS_MAX,
    AgentChannel,
    CounterReport,
    FunctionFailure,
    Listen,
    Stop,
    Stopped,
)
from edge_agent.functions.runner.background_failures import BackgroundFailures
from edge_agent.functions.runner.call_location import locate_thread
from edge_agent.functions.tracebacks import TracebackFilter
from edge_agent.functions.user_errors import format_user_error
from edgewater.protocol.call_messages import Call, device_clock_s, error_reply, reply_if_expired

from .http_gateway_call import call_wsgi_app
from .http_server import THREADS, WsgiService, check_app, require_waitress

_REPORT_INTERVAL_S = 1.0


class HttpRunner:
    """Serves the WSGI app of one function file, both over HTTP and to gateway calls."""

    def __init__(
        self, channel: AgentChannel, path: str, app: object, background: BackgroundFailures | None = None
    ) -> None:
        """Raise RejectError if `app` is not a WSGI app or waitress is not installed."""
        require_waitress()
        self._app = check_app(app, path)
        self._path = path
        self._channel = channel
        self._background = background or BackgroundFailures()
        self._service: WsgiService | None = None
        self._calls: queue.Queue[Call] = queue.Queue()
        self._lock = threading.Lock()
        self._tracebacks = TracebackFilter(path)
        self._pending_failures: list[FunctionFailure] = []

    def _record_failure(self, text: str, location: str, error: BaseException) -> None:
        # Request threads call this. Each second, the new errors and the last one are reported.
        with self._lock:
            traceback = self._tracebacks.format_if_new(error)
            failure = FunctionFailure(
                loading=False, text=text[:TEXT_CHARACTERS_MAX], place=location, traceback=traceback
            )
            new_errors = [pending for pending in self._pending_failures if pending.traceback]
            self._pending_failures = [*new_errors, failure]

    def run(self) -> None:
        """Run until Stop. Raise EOFError or OSError if the agent is gone, and SystemExit if the app is hung."""
        report_at_s = time.monotonic() + _REPORT_INTERVAL_S
        while True:
            message = self._channel.receive(report_at_s - time.monotonic())
            if isinstance(message, Listen):
                self._listen(message)
            elif isinstance(message, Call):
                self._calls.put(message)
            elif isinstance(message, Stop):
                break
            if time.monotonic() >= report_at_s:
                report_at_s = time.monotonic() + _REPORT_INTERVAL_S
                self._report_counters()

        # The agent decides how long requests in flight may take, and kills this process after that.
        while self._service is not None and not self._service.stop():
            self._report_counters()
        self._calls.join()
        self._report_counters()
        self._channel.send(Stopped())

    def _serve_gateway_calls(self) -> None:
        while True:
            try:
                self._handle_gateway_call(self._calls.get())
            finally:
                self._calls.task_done()

    def _handle_gateway_call(self, call: Call) -> None:
        assert self._service is not None, "Listen comes first"
        try:
            with self._service.track_gateway_call(call.deadline_s - device_clock_s()):
                reply = reply_if_expired(call) or call_wsgi_app(self._service.app, call)
        except Exception as error:  # noqa: BLE001 - an app may raise anything in the middle of its answer
            self._record_failure(format_user_error(error), self._path, error)
            reply = error_reply(
                call.id, "done", 502, "the app failed during its response; see the device's log for details"
            )
        self._channel.send(reply)

    def _listen(self, message: Listen) -> None:
        listening = socket.socket(fileno=self._channel.descriptors.pop(0))
        os.set_inheritable(listening.fileno(), False)
        self._service = WsgiService(
            self._app,
            listening,
            path=self._path,
            body_bytes_max=message.body_bytes_max,
            connections_max=message.connections_max,
            tell=self._record_failure,
        )
        self._service.start()

        # These are daemon threads, because a ThreadPoolExecutor would wait for hung calls when the process exits.
        for _ in range(THREADS):
            threading.Thread(target=self._serve_gateway_calls, name="call", daemon=True).start()

    def _report_counters(self) -> None:
        if self._service is None:
            return

        with self._lock:
            failures, self._pending_failures = self._pending_failures, []
        for failure in failures:
            self._channel.send(failure)
        self._background.report(self._channel, self._path, time.monotonic())

        counts = self._service.counts
        request_s, thread = self._service.find_slowest_request()
        place = locate_thread(thread, self._path) if thread else ""
        self._channel.send(
            CounterReport(
                calls=counts.requests,
                failed=counts.errors_5xx,
                missed=0,
                failing=counts.failing,
                refused=counts.errors_4xx,
                request_s=request_s,
                request_place=place,
                background_error=self._background.problem,
            )
        )

        if reason := self._service.get_failure():
            self._channel.send(FunctionFailure(loading=False, text=reason, place=self._path))
            raise SystemExit(1)
