"""`timeout=` restarts a function whose call hangs, keeps its earlier rows, and counts only the user's code."""

from __future__ import annotations

import select

import pytest

from edge_agent.functions.supervision.process_handle import RESTART_MAX_S, FunctionProcess
from tests.support.services.function_device import HEADER
from tests.support.wait import DEADLINE_S

FIRST_LINE = len(HEADER.splitlines()) + 1
HANGS_ON_THIRD_CALL = {
    "every": "@every(0.01, timeout=1)\ndef scale():\n    return hang(next(numbers))\n",
    "generator": "@every(0.01, timeout=1)\ndef scale():\n    yield 'n', hang(next(numbers))\n",
    "async": "@every(0.01, timeout=1)\nasync def scale():\n    return hang(next(numbers))\n",
    "on_topic": "@on_topic('in', timeout=1)\ndef scale(message):\n    return hang(next(numbers))\n",
    "continuous": "@continuous(timeout=1)\ndef scale():\n    yield from map(hang, numbers)\n",
}
HANG = "def hang(number):\n    return time.sleep(999) if number == 2 else number\n"


def run_until_killed(device, kind):
    # The other kinds start their calls at once and run for only a second, which a busy machine can miss.
    if kind == "on_topic":
        device.wait_for("scale")
        device.publish(0, 1, 2)
    device.wait(lambda: device.state("scale").get("state") == "waiting")


@pytest.mark.parametrize("kind", HANGS_ON_THIRD_CALL)
def test_hung_call_is_killed_after_its_earlier_rows_are_flushed_and_starts_again(device, kind):
    device.create(HANG + HANGS_ON_THIRD_CALL[kind], flush_interval_s=3600)
    run_until_killed(device, kind)
    assert device.values == [0, 1], "they would have waited for an hour"
    assert f"within its timeout of 1 s (file_0.py:{FIRST_LINE + 1})" in device.supervisor.problem
    assert device.supervisor.losses.rows == 0
    device.clock.advance(RESTART_MAX_S)
    run_until_killed(device, kind)
    assert device.values == [0, 1, 0, 1]


def test_call_that_holds_the_gil_is_killed_by_the_agent(device):
    device.start(
        "import ctypes\n@every(1, timeout=5)\ndef scale():\n"
        "    ctypes.PyDLL(None).system(f'touch {os.path.dirname(__file__)}/call.reached; sleep 999'.encode())\n"
    )
    device.wait_at("call")
    for seconds in (5, 3):
        device.clock.advance(seconds)
        device.poll()
        assert device.state("scale")["state"] == "running", "the whole device may have been suspended"
    device.clock.advance(2)
    device.wait(lambda: device.state("scale")["state"] == "waiting")
    assert "did not return within its timeout of 5 s (file_0.py)" in device.supervisor.problem


def test_wait_for_a_full_spool_does_not_count_towards_the_timeout(device):
    device.spool_is_full = True
    device.start("@every(0.001, timeout=1)\ndef flood(): return [('a', 1)] * 1000\n")
    (function,) = device.supervisor.functions
    device.wait(lambda: function.held_rows)
    for _ in range(3):  # A waiting process reports once a second.
        device.clock.advance(1)
        device.wait(lambda: function.silent_since_s == device.clock.monotonic_s())
    assert (device.state("flood")["state"], function.starts) == ("waiting for the spool", 1)
    assert function.timeout_error == ""


def test_call_is_not_reported_as_stuck_before_its_timeout(device):
    device.start("@every(1, timeout=120)\ndef scale(): block('call')\n")
    device.wait_at("call")
    for seconds in (100, 2):
        device.clock.advance(seconds)
        device.poll()
    assert device.state("scale")["state"] == "running"


def test_write_to_the_killed_process_does_not_hide_the_timeout(device, monkeypatch):
    kill_for_timeout = FunctionProcess.kill_for_timeout

    def kill_and_write(function, place):
        kill_for_timeout(function, place)
        closed = select.poll()
        closed.register(function.connection, select.POLLHUP)
        assert closed.poll(DEADLINE_S * 1000)
        function.unsent += b"an answer that was still due"
        function.send_unsent()

    monkeypatch.setattr(FunctionProcess, "kill_for_timeout", kill_and_write)
    device.create(HANG + HANGS_ON_THIRD_CALL["every"])
    run_until_killed(device, "every")
    assert "within its timeout of 1 s" in device.supervisor.problem
