"""The main loop of a WSGI app's process: receive the listening socket, serve it and report counters until Stop."""

from __future__ import annotations

import os
import queue
import socket
import threading
import time

from edgewater.protocol.call_messages import Call, device_clock_s, failure, too_late

from .http_gateway_call import called
from .http_server import THREADS, Service, check_app, require_waitress
from .ipc_messages import TEXT_CHARACTERS_MAX, Channel, Failed, Listen, Report, Stop, Stopped

__all__ = ["HttpRunner"]

_INTERVAL_S = 1.0


class HttpRunner:
    """Serves the WSGI app of one function file, both over HTTP and to gateway calls."""

    def __init__(self, channel: Channel, path: str, app: object) -> None:
        """Raise RejectError if `app` is not a WSGI app or waitress is not installed."""
        require_waitress()
        self._app = check_app(app, path)
        self._path = path
        self._channel = channel
        self._service: Service | None = None
        self._calls: queue.Queue[Call] = queue.Queue()
        self._lock = threading.Lock()
        self._told: Failed | None = None

    def _tell(self, text: str, location: str) -> None:
        # Request threads call this. Only the last failure of each second is reported.
        with self._lock:
            self._told = Failed(False, text[:TEXT_CHARACTERS_MAX], location)

    def run(self) -> None:
        """Run until Stop. Raise EOFError or OSError if the agent is gone, and SystemExit if the app is hung."""
        report_at_s = time.monotonic() + _INTERVAL_S
        while True:
            message = self._channel.receive(report_at_s - time.monotonic())
            if isinstance(message, Listen):
                self._listen(message)
            elif isinstance(message, Call):
                self._calls.put(message)
            elif isinstance(message, Stop):
                break
            if time.monotonic() >= report_at_s:
                report_at_s = time.monotonic() + _INTERVAL_S
                self._report()
        # The agent decides how long requests in flight may take, and kills this process after that.
        while self._service is not None and not self._service.stop():
            self._report()
        self._calls.join()
        self._report()
        self._channel.send(Stopped())

    def _answer_all(self) -> None:
        while True:
            try:
                self._answer(self._calls.get())
            finally:
                self._calls.task_done()

    def _answer(self, call: Call) -> None:
        assert self._service is not None, "Listen comes first"
        try:
            with self._service.track_gateway_call(call.deadline_s - device_clock_s()):
                reply = too_late(call) or called(self._service.app, call)
        except Exception as error:  # noqa: BLE001 - an app may raise anything in the middle of its answer
            self._tell(f"{type(error).__name__}: {error}", self._path)
            reply = failure(
                call.id, "done", 502, "the app failed during its response; see the device's log for details"
            )
        self._channel.send(reply)

    def _listen(self, message: Listen) -> None:
        listening = socket.socket(fileno=self._channel.descriptors.pop(0))
        os.set_inheritable(listening.fileno(), False)
        self._service = Service(
            self._app,
            listening,
            path=self._path,
            body_bytes_max=message.body_bytes_max,
            connections_max=message.connections_max,
            tell=self._tell,
        )
        self._service.start()
        # These are daemon threads, because a ThreadPoolExecutor would wait for hung calls when the process exits.
        for _ in range(THREADS):
            threading.Thread(target=self._answer_all, name="call", daemon=True).start()

    def _report(self) -> None:
        if self._service is None:
            return
        with self._lock:
            pending_failure, self._told = self._told, None
        if pending_failure is not None:
            self._channel.send(pending_failure)
        counts = self._service.counts
        self._channel.send(Report(counts.requests, counts.errors_5xx, 0, counts.failing, counts.errors_4xx))
        if reason := self._service.failure():
            self._channel.send(Failed(False, reason, self._path))
            raise SystemExit(1)
