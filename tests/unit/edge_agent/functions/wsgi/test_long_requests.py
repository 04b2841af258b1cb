"""When a WSGI process counts as hung, and when it is only running long gateway calls."""

import threading
from typing import Any

import pytest

from edge_agent.functions import ipc_messages as frames
from edge_agent.functions.wsgi import http_server
from edge_agent.functions.wsgi.http_server import is_stuck
from edgewater.protocol.call_messages import Call, Reply, device_clock_s
from tests.support.services.http import HttpCaller
from tests.unit.edge_agent.functions.wsgi.test_http_runner import running


@pytest.mark.parametrize(
    ("direct", "gateway", "stuck"),
    [
        pytest.param([0] * 4, [], True, id="four direct requests"),
        pytest.param([0, 0, 0, 90], [], False, id="one of them is recent"),
        pytest.param([], [(0, 120)] * 4, False, id="four calls within their timeout"),
        pytest.param([], [(0, 10)] * 3 + [(0, 120)], False, id="one call within its timeout"),
        pytest.param([], [(0, 90)] * 4, True, id="four calls past their timeout"),
        pytest.param([], [(50, 60)] * 4, False, id="calls with a short timeout still get a minute"),
        pytest.param([0, 0], [(0, 10)] * 2, False, id="both pools have free threads"),
        pytest.param([99], [(0, 10)] * 4, True, id="a direct request does not hide hung calls"),
        pytest.param([0] * 4, [(99, 109)], True, id="a later call does not hide hung requests"),
        pytest.param([0] * 4, [(30, 150)], False, id="an earlier long call may finish"),
    ],
)
def test_is_stuck_at_100_seconds(direct: list[float], gateway: list[tuple[float, float]], stuck: bool) -> None:
    started_s = dict(enumerate([start_s for start_s, _ in gateway] + direct))
    deadlines_s = dict(enumerate(deadline_s for _, deadline_s in gateway))
    assert is_stuck(started_s, deadlines_s, 100) is stuck


def test_gateway_calls_on_all_threads_are_not_cut_before_their_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "STUCK_S", 0.0)
    entered, resume = threading.Barrier(http_server.THREADS + 1), threading.Event()

    def slow(_environ: Any, start_response: Any) -> list[bytes]:
        entered.wait()
        resume.wait()
        start_response("200 OK", [])
        return [b"done"]

    with running(slow) as process:
        for _ in range(http_server.THREADS):
            process.ours.sendall(frames.encode(Call("web", deadline_s=device_clock_s() + 300)))
        entered.wait()
        assert process._runner._service is not None
        failure = process._runner._service.get_failure()
        resume.set()
        assert failure == ""
        assert [process.message(Reply).body for _ in range(http_server.THREADS)] == [b"done"] * http_server.THREADS


def test_stopping_server_ends_keep_alive_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "STOP_S", 0.0)

    def app(_environ: Any, start_response: Any) -> list[bytes]:
        start_response("200 OK", [])
        return [b"done"]

    with running(app) as process, HttpCaller(process.port) as caller:
        assert "connection" not in caller.request("GET", "/").headers
        assert process._runner._service is not None
        process._runner._service.stop()
        assert caller.request("GET", "/").headers["connection"] == "close"
