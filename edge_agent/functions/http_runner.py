"""The process of a WSGI app: waits for its listening socket, serves it, and reports, until the agent says Stop."""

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
    """Serves `app` of the file `path`."""

    def __init__(self, channel: Channel, path: str, app: object) -> None:
        """RejectError when `app` is no WSGI app, or waitress is missing."""
        require_waitress()
        self._app = check_app(app, path)
        self._path = path
        self._channel = channel
        self._service: Service | None = None
        self._calls: queue.Queue[Call] = queue.Queue()
        self._lock = threading.Lock()
        self._told: Failed | None = None

    def _tell(self, text: str, place: str) -> None:
        # From waitress' threads; the last one of each second is told.
        with self._lock:
            self._told = Failed(False, text[:TEXT_CHARACTERS_MAX], place)

    def run(self) -> None:
        """Until Stop. EOFError or OSError when the agent is gone; SystemExit when the app hangs for good."""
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
            reply = failure(call.id, "done", 502, "the app broke off its answer; the device's log has the rest")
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
        # No pool of the standard library: the process would wait at its end for those that hang.
        for _ in range(THREADS):
            threading.Thread(target=self._answer_all, name="call", daemon=True).start()

    def _report(self) -> None:
        if self._service is None:
            return
        with self._lock:
            told, self._told = self._told, None
        if told is not None:
            self._channel.send(told)
        counts = self._service.counts
        self._channel.send(Report(counts.requests, counts.errors_5xx, 0, counts.failing, counts.errors_4xx))
        if why := self._service.failure():
            self._channel.send(Failed(False, why, self._path))
            raise SystemExit(1)
