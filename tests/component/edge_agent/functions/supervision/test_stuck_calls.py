"""What the agent learns about calls that do not fail: where one is stuck, and hints on its result."""

import socket
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from edge_agent.functions.supervision import stuck_calls
from edge_agent.functions.wsgi import http_errors, http_server
from edgewater.system.clock import ManualClock
from tests.support.services.function_device import HEADER, Device
from tests.support.services.http import HttpCaller

ALL_KINDS = """\
import asyncio, ctypes, threading
@every(1)
def timer():
    threading.Event().wait()  # timer
@every(1)
def generator():
    yield "a", 1
    os.read(os.pipe()[0], 1)  # generator
async def ask():
    await asyncio.Event().wait()  # coroutine
@every(1)
async def coroutine():
    await ask()
@every(1)
async def async_generator():
    yield "a", 1
    await asyncio.Event().wait()  # async_generator
@every(1)
async def blocked_loop():
    time.sleep(999)  # blocked_loop
@on_topic("in")
def subscriber(message):
    time.sleep(999)  # subscriber
@on_topic("in", stream="raw")
def source(message):
    return {"value": 1}
@on_stream("raw")
def reader(rows):
    time.sleep(999)  # reader
@every(1)
def holds_gil():
    ctypes.PyDLL(None).sleep(999)
"""


def list_stuck_calls(device: Device) -> set[str]:
    return {entry["stuck_call"] for entry in device.supervisor.describe_functions()} - {""}


def test_stuck_call_of_each_kind_is_reported_with_its_line_and_is_no_problem(device: Device) -> None:
    numbered = enumerate((HEADER + ALL_KINDS).splitlines(), 1)
    places = {line.partition("# ")[2]: f"file_0.py:{number}" for number, line in numbered if "# " in line}
    device.start(ALL_KINDS, flush_interval_s=0.01)
    device.publish(1)
    device.wait(lambda: sum(bool(function.call_place) for function in device.supervisor.functions) == len(places))
    device.clock.advance(250)
    device.poll()
    assert not list_stuck_calls(device), "the whole device may have been suspended"
    device.clock.advance(2)
    places["holds_gil"] = "file_0.py"
    expected = {f"{name} has not returned for 4 min ({place})" for name, place in places.items()}
    device.wait(lambda: list_stuck_calls(device) == expected)
    assert device.supervisor.problem == ""


@pytest.mark.parametrize(("interval_s", "limit_s"), [(1, 30), (600, 600)])
def test_call_is_stuck_after_30_s_or_its_interval_until_it_returns(
    device: Device, interval_s: int, limit_s: int
) -> None:
    device.start(f"@every({interval_s})\ndef tank(): block('call')\n")
    device.wait_at("call")
    for seconds, state in ((limit_s, "running"), (2, "stuck")):
        device.clock.advance(seconds)
        device.poll()
        assert device.state("tank")["state"] == state
    device.open("call")
    device.wait(lambda: not list_stuck_calls(device))
    assert device.state("tank")["starts"] == 1


def test_function_that_waits_for_the_spool_is_not_stuck(device: Device) -> None:
    device.spool_is_full = True
    device.start("@every(0.001)\ndef flood(): return [('a', 1)] * 1000\n")
    (function,) = device.supervisor.functions
    device.wait(lambda: function.held_rows)
    device.clock.advance(100)
    device.poll()
    device.clock.advance(2)
    device.wait(lambda: function.silent_since_s == device.clock.monotonic_s())
    assert device.state("flood")["state"] == "waiting for the spool"


def test_one_stuck_request_is_reported_until_it_is_answered(device: Device, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stuck_calls, "HUNG_AFTER_S", 0.1)
    device.start("def app(environ, start):\n    block('call')\n    start('200 OK', [])\n    return []\n")
    port = int(device.state("file_0")["url"].rpartition(":")[2].rstrip("/"))
    with HttpCaller(port) as caller:
        caller.send(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        device.wait(lambda: device.state("file_0")["stuck_call"].endswith(f"(file_0.py:{len(HEADER.splitlines())})"))
        device.open("call")
        device.wait(lambda: not list_stuck_calls(device))


def test_hint_on_a_key_reaches_the_agent_and_is_no_problem(device: Device) -> None:
    device.start("@every(1)\ndef tank(): return {'ts': 5}\n")
    device.wait(lambda: "the key 'ts'" in device.supervisor.functions[0].report.hint)
    assert device.supervisor.problem == ""


def test_request_is_timed_from_its_last_output_and_not_while_a_gateway_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    def app(_environ: Any, start_response: Any) -> Iterator[bytes]:
        start_response("200 OK", [])
        yield from (b"a", b"b")

    clock = ManualClock()
    for module in (http_errors, http_server):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=clock.monotonic_s))
    monkeypatch.setattr(http_server, "_create_waitress_server", lambda *_: None)
    with socket.socket() as unused:
        service = http_server.WsgiService(app, unused, path=__file__, body_bytes_max=1, connections_max=1, tell=print)
    for _ in service.app({"REQUEST_METHOD": "GET"}, lambda *_: print):
        clock.advance(20)
        assert service.find_slowest_request()[0] == 20
        with service.track_gateway_call(60):
            assert service.find_slowest_request()[0] == 0
    assert service.find_slowest_request()[0] == 0
