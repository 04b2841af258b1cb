"""A timeout runs a hung call's `finally` blocks, keeps its rows, restarts it, and counts only the user's code."""

import select

import pytest

from edge_agent.functions.api import FunctionDeclaration
from edge_agent.functions.supervision.process_handle import RESTART_MAX_S, FunctionProcess
from tests.support.cases import extended_except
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
VALVE = """\
import asyncio, ctypes
def close(): pathlib.Path(__file__).with_name("closed").touch()
async def close_with(client):
    await asyncio.sleep(0.01)
    if not client.done(): close()
"""
TIMER = "@every(3600, timeout=1)\n"
ASYNC_VALVE = (
    "async def scale():\n    client = asyncio.create_task(asyncio.sleep(999))\n"
    "    try:\n        yield 'n', 7\n        {}\n    finally: await close_with(client)\n"
)
SYNC_VALVE = "def scale():\n    try:\n        yield 'n', 7\n        {}\n    finally: close()\n"
HANGS_WITH_OPEN_VALVE = {
    "system call": TIMER + SYNC_VALVE.format("os.read(os.pipe()[0], 1)"),
    "busy loop": TIMER + SYNC_VALVE.format("while True: pass"),
    "await": TIMER + ASYNC_VALVE.format("await asyncio.Event().wait()"),
    "blocked loop": TIMER + ASYNC_VALVE.format("time.sleep(999)"),
    "busy event loop": TIMER + ASYNC_VALVE.format("while True: await asyncio.sleep(0)"),
    "continuous": "@continuous(timeout=1)\n" + SYNC_VALVE.format("time.sleep(999)"),
    "async continuous": "@continuous(timeout=1)\n" + ASYNC_VALVE.format("await asyncio.Event().wait()"),
}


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


@pytest.mark.parametrize("kind", extended_except(HANGS_WITH_OPEN_VALVE, "system call", "await", "blocked loop"))
def test_timeout_runs_finally_blocks_and_keeps_the_yielded_rows(device, kind):
    device.create(VALVE + HANGS_WITH_OPEN_VALVE[kind])
    run_until_killed(device, kind)

    assert (device.folder / "closed").exists()
    assert device.values == [7]
    assert "within its timeout of 1 s (file_0.py:" in device.supervisor.problem
    assert device.supervisor.functions[0].report.failed == 1


def test_call_that_ignores_its_timeout_is_killed_and_keeps_its_rows(device):
    device.create(
        TIMER + "def scale():\n    yield 'n', 1\n    try: time.sleep(999)\n"
        "    except SystemExit:\n        yield 'n', 2\n        time.sleep(999)\n"
    )
    run_until_killed(device, "every")
    assert device.values == [1, 2]


def test_full_spool_does_not_delay_finally_blocks(device):
    device.spool_is_full = True
    device.create(
        VALVE + "@every(0.001, timeout=1)\ndef scale():\n    number = next(numbers)\n"
        "    if number <= 8: return [('a', 1)] * (1000 if number < 8 else 1)\n"
        "    try: time.sleep(999)\n    finally: close()\n",
        flush_interval_s=3600,
    )
    device.wait((device.folder / "closed").exists)
    device.spool_is_full = False
    run_until_killed(device, "every")
    assert len(device.values) == 8001


def test_timer_without_timeout_is_restarted_after_the_default(device):
    device.create(
        VALVE + "import edge_agent.functions.api as api\napi.DEFAULT_TIMEOUT_MIN_S = 1\n"
        "@every(0.01)\ndef scale():\n    if not next(numbers): return 1\n"
        "    try: time.sleep(999)\n    finally: close()\n",
        flush_interval_s=3600,
    )
    run_until_killed(device, "every")
    assert (device.folder / "closed").exists()
    assert "did not return within the default timeout of 3600 s" in device.supervisor.problem


@pytest.mark.parametrize(
    ("declaration", "limit_s"),
    [
        (FunctionDeclaration(interval_s=1), 3600),
        (FunctionDeclaration(interval_s=86_400), 172_800),
        (FunctionDeclaration(interval_s=1, timeout_s=7200), 7200),
        (FunctionDeclaration(topic="in"), 0),
        (FunctionDeclaration(reads="raw"), 0),
        (FunctionDeclaration(continuous=True), 0),
    ],
)
def test_only_timers_have_a_default_timeout(declaration, limit_s):
    assert declaration.call_limit_s == limit_s


def test_system_call_that_holds_the_gil_is_interrupted_by_the_agent(device):
    device.start(
        VALVE + "@every(3600, timeout=1)\ndef scale():\n"
        "    shell = os.popen(f'sleep 1.5; touch {os.path.dirname(__file__)}/call.reached')\n"
        "    try: ctypes.PyDLL(None).sleep(999)\n    finally: close()\n"
    )
    device.wait_at("call")
    device.clock.advance(4)
    run_until_killed(device, "every")
    assert (device.folder / "closed").exists()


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
