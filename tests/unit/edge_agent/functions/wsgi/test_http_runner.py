"""HttpRunner, run in a thread: receiving its socket, serving, reporting and exiting."""

import contextlib
import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from edge_agent.functions import ipc_messages as frames
from edge_agent.functions.wsgi import http_server
from edge_agent.functions.wsgi.http_ports import open_listening_socket
from edge_agent.functions.wsgi.http_runner import HttpRunner
from edgewater.errors import RejectError
from tests.support.services.http import HttpCaller, call
from tests.support.wait import DEADLINE_S


def app(environ: Any, start_response: Any) -> list[bytes]:
    """A WSGI app that raises for the path /bug."""
    if environ["PATH_INFO"] == "/bug":
        raise RuntimeError("broken")
    start_response("200 OK", [])
    return [b"fine"]


class Running:
    """A runner in a thread, together with the agent's end of its channel."""

    def __init__(self, application: Any) -> None:
        self.ours, self.theirs = socket.socketpair()
        self.ours.settimeout(DEADLINE_S)
        self.listening = open_listening_socket("127.0.0.1", 0)
        self.port = self.listening.getsockname()[1]
        self.status: object = None
        self._reader = frames.FrameReader()
        self._messages: list[frames.FromFunction] = []
        self._runner = HttpRunner(frames.AgentChannel(self.theirs), __file__, application)
        self.thread = threading.Thread(target=self._run)
        self.thread.start()
        socket.send_fds(self.ours, [frames.encode(frames.Listen(1000))], [self.listening.fileno()])

    def _run(self) -> None:
        try:
            self._runner.run()
        except SystemExit as error:
            self.status = error.code
        except EOFError:
            self.status = "the agent is gone"

    def message(self, kind: type[Any]) -> Any:
        """Return the next message of the given type."""
        while True:
            while self._messages:
                found = self._messages.pop(0)
                if isinstance(found, kind):
                    return found
            self._messages = [frames.decode_from_function(one) for one in self._reader.feed(self.ours.recv(65_536))]

    def report(self, calls: int) -> frames.CounterReport:
        """Wait for the report with the given number of requests."""
        while True:
            found: frames.CounterReport = self.message(frames.CounterReport)
            if found.calls == calls:
                return found


@contextlib.contextmanager
def running(application: Any) -> Iterator[Running]:
    """Provide runners that are stopped after the test."""
    found = Running(application)
    try:
        yield found
    finally:
        found.ours.close()
        found.thread.join(DEADLINE_S)
        found.theirs.close()
        found.listening.close()
    service = found._runner._service
    assert service is not None
    service.stop()
    service._server.close()
    service._thread.join(DEADLINE_S)
    service._server.task_dispatcher.shutdown(timeout=2)


def test_runner_serves_requests_reports_errors_and_exits_on_stop() -> None:
    with running(app) as found:
        assert call(found.port, "GET", "/").body == b"fine"
        assert call(found.port, "GET", "/bug").status == 500
        assert call(found.port, "POST", "/", body=bytes(1001)).status == 413
        failed = found.message(frames.FunctionFailure)
        assert "GET /bug: RuntimeError: broken" in failed.text
        assert failed.place.startswith(__file__)
        assert found.report(3) == frames.CounterReport(3, 1, 0, True, 1)
        assert call(found.port, "GET", "/").body == b"fine"
        found.ours.sendall(frames.encode(frames.Stop()))
        found.thread.join(DEADLINE_S)
        assert found.report(4) == frames.CounterReport(4, 1, 0, False, 1)
        assert found.status is None


def test_runner_reports_and_exits_when_all_threads_hang(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "STUCK_S", 0.1)
    go_on = threading.Event()

    def hanging(_environ: Any, start_response: Any) -> list[bytes]:
        go_on.wait(DEADLINE_S)
        start_response("200 OK", [])
        return []

    with running(hanging) as found, contextlib.ExitStack() as stack:
        for _ in range(http_server.THREADS):
            stack.enter_context(HttpCaller(found.port)).send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        assert "take longer than 0.1 s" in found.message(frames.FunctionFailure).text
        found.thread.join(DEADLINE_S)
        assert found.status == 1
        go_on.set()


def test_runner_exits_when_the_agents_channel_closes() -> None:
    with running(app) as found:
        assert call(found.port, "GET", "/").status == 200
        found.ours.shutdown(socket.SHUT_RDWR)
        found.thread.join(DEADLINE_S)
        assert not found.thread.is_alive()


def test_runner_rejects_a_non_wsgi_object_at_construction() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs, pytest.raises(RejectError, match="WSGI"):
        HttpRunner(frames.AgentChannel(theirs), "x.py", 3)
