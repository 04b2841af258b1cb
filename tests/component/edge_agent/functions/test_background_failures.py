"""A function's tasks run between its calls, and the failures of its threads and tasks are its own."""

import pytest

from edge_agent.functions.supervision.process_handle import RESTART_MAX_S
from edge_agent.functions.supervision.restart_policy import TIMEOUT_ADVICE
from tests.support.cases import as_extended

THREAD = """\
import threading
def read():
    block("thread")
    raise OSError("unplugged")
reader = threading.Thread(target=read, daemon=True)
reader.start()
"""
TASKS = """\
import asyncio
tasks = []
async def wait_at(gate):
    path = pathlib.Path(__file__).with_name(gate)
    path.with_suffix(".reached").touch()
    while not path.exists(): await asyncio.sleep(0.005)
async def fail(error=OSError):
    await wait_at("task")
    raise error("unplugged")
async def follow():
    for gate in ("first", "second"): await wait_at(gate)
"""


def wait_for_report(device):
    (function,) = device.supervisor.functions
    report = function.report
    device.wait(lambda: function.report is not report)


def wait_for_exit(device):
    device.wait(lambda: device.state("probe").get("state") == "waiting")


@pytest.mark.parametrize("trigger", ["every(3600)", "on_topic('in')"])
def test_task_runs_between_calls(device, trigger):
    source = f"@{trigger}\nasync def probe(*_):\n    tasks.append(asyncio.create_task(follow()))\n    return 1\n"
    device.start(TASKS + source, flush_interval_s=0.01)
    device.publish(1)
    device.wait(lambda: device.values)

    device.open("first")
    device.wait_at("second")
    assert device.values == [1]


@pytest.mark.parametrize("pause_s", [0, 0.35], ids=["main thread flushes", "watcher flushes"])
def test_task_runs_while_the_spool_is_full(device, pause_s):
    device.spool_is_full = True
    source = (
        "@continuous\nasync def probe():\n    tasks.append(asyncio.create_task(follow()))\n"
        f"    yield [('a', 1)] * 8001\n    while True:\n        await asyncio.sleep({pause_s})\n        yield 1\n"
    )
    device.start(TASKS + source, flush_interval_s=0.05)
    device.wait(lambda: device.state("probe")["state"] == "waiting for the spool")

    device.open("first")
    device.wait_at("second")


def test_task_that_blocks_the_loop_between_calls_exceeds_the_timeout(device):
    device.start(
        TASKS + "async def hang():\n    await wait_at('task')\n    time.sleep(999)\n"
        "@every(3600, timeout=1)\nasync def probe():\n    tasks.append(asyncio.create_task(hang()))\n    return 1\n"
    )
    wait_for_report(device)
    device.open("task")
    wait_for_exit(device)

    assert "within its timeout of 1 s (file_0.py:" in device.supervisor.problem
    assert device.values == [1]


def test_failed_thread_without_timeout_stays_reported_and_keeps_the_process(device, caplog):
    device.start(THREAD + "@every(0.05)\ndef probe(): return next(numbers)\n")
    device.open("thread")
    device.wait(lambda: device.state("probe")["failed"])
    device.clock.advance(3600)
    wait_for_report(device)

    assert "a thread failed with OSError: unplugged" in device.supervisor.problem
    assert device.supervisor.problem.endswith(TIMEOUT_ADVICE)
    assert 'raise OSError("unplugged")' in caplog.text
    assert (device.state("probe")["state"], device.state("probe")["starts"]) == ("running", 1)


def test_failed_thread_restarts_after_the_call_and_loses_no_rows_or_messages(device):
    device.start(
        THREAD + "@on_topic('in', timeout=600)\ndef probe(message):\n"
        "    if message.payload == b'2':\n        block('call')\n        reader.join()\n"
        "    return [('n', int(message.payload))] * (1000 if message.payload == b'4' else 1)\n"
    )
    device.publish(1, 2, 3, 4)
    device.wait_at("call")
    device.open("thread")
    device.open("call")
    wait_for_exit(device)
    assert device.values == [1, 2]

    (device.folder / "thread").unlink()
    device.clock.advance(RESTART_MAX_S)
    device.wait(lambda: 4 in device.values)
    assert device.values[:4] == [1, 2, 3, 4]
    assert (device.supervisor.losses.rows, device.state("probe")["missed"]) == (0, 0)
    device.wait(lambda: "restarted (a thread failed with OSError" in device.supervisor.problem)


def test_continuous_function_that_waits_for_its_failed_thread_is_restarted(device):
    device.start(THREAD + "@continuous\ndef probe():\n    yield 1\n    block('forever')\n")
    device.wait_at("forever")
    device.open("thread")
    wait_for_exit(device)

    assert "a thread failed with OSError: unplugged" in device.supervisor.problem
    assert device.values == [1]


def test_full_spool_does_not_delay_the_restart_that_an_immediate_reader_needs(device):
    device.spool_is_full = True
    device.start(
        THREAD + "@every(0.05, timeout=600)\ndef probe(): return [('a', 1)] * 1000\n",
        "@on_stream('readings', stream='trips', immediate=True)\ndef interlock(rows): pass\n",
    )
    device.wait(lambda: device.state("probe")["state"] == "waiting for the spool")
    device.open("thread")
    wait_for_exit(device)
    assert device.supervisor.losses.rows > 0


def test_failed_thread_of_a_web_application_is_reported_without_advice(device):
    device.start(THREAD + "def app(environ, start_response): return []\n")
    device.open("thread")
    device.wait(lambda: device.supervisor.problem)
    device.clock.advance(3600)
    wait_for_report(device)

    assert "a thread failed with OSError: unplugged" in device.supervisor.problem
    assert TIMEOUT_ADVICE not in device.supervisor.problem


@pytest.mark.parametrize(
    ("start", "problem"),
    [
        ("asyncio.create_task(fail())", "a task failed with OSError"),
        ("asyncio.get_running_loop().call_soon(lambda: 1 / 0)", "a callback failed with ZeroDivisionError"),
        *as_extended(("tasks.append(asyncio.create_task(fail()))", "a task failed with OSError")),
    ],
    ids=["dropped", "callback", "kept"],
)
def test_failed_task_restarts_a_function_with_a_timeout(device, caplog, start, problem):
    device.open("task")
    device.create(TASKS + f"@every(0.05, timeout=600)\nasync def probe():\n    if not next(numbers): {start}\n")
    wait_for_exit(device)

    assert problem in device.supervisor.problem
    assert "Traceback" in caplog.text


@pytest.mark.parametrize("trigger", ["continuous(timeout=1)", pytest.param("continuous", marks=pytest.mark.extended)])
def test_failed_task_is_reported_although_no_further_call_ends(device, caplog, trigger):
    device.open("task")
    device.create(
        TASKS + f"@{trigger}\nasync def probe():\n"
        "    tasks.append(asyncio.create_task(fail()))\n    yield await asyncio.Queue().get()\n"
    )
    wait_for_exit(device)
    assert "a task failed with OSError: unplugged" in caplog.text


def test_failure_of_a_task_is_withdrawn_when_a_later_call_retrieves_it(device):
    device.open("task")
    device.start(
        TASKS + "@on_topic('in')\nasync def probe(message):\n"
        "    if not tasks: tasks.append(asyncio.create_task(fail()))\n"
        "    if message.payload == b'9': tasks[0].exception()\n"
    )
    device.publish(1, 2, 3)
    device.wait(lambda: TIMEOUT_ADVICE in device.supervisor.problem)

    device.publish(9)
    device.wait(lambda: not device.supervisor.problem)


def test_exits_cancellations_and_handled_errors_are_no_failures(device):
    source = """\
import sys, threading
threading.Thread(target=sys.exit, args=(3,)).start()
@on_topic("in", timeout=600)
async def probe(message):
    if not tasks:
        tasks.extend(map(asyncio.create_task, (fail(), fail(SystemExit), follow())))
        tasks[2].cancel()
        tasks.append(asyncio.create_task(announce()))
    else:
        await asyncio.gather(tasks[0], fail(), return_exceptions=True)
    return 1
async def announce():
    await asyncio.wait(tasks[:3])
    await wait_at("ended")
"""
    device.start(TASKS + source, flush_interval_s=0.01)
    device.publish(1)
    device.wait(lambda: device.values)
    device.open("task")
    device.wait_at("ended")

    device.publish(2, 3, 4)
    device.wait(lambda: device.state("probe")["calls"] == 4)
    assert (device.state("probe")["failed"], device.supervisor.problem) == (0, "")
