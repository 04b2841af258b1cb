"""A function that keeps getting new processes does not repeat its work in a loop."""

import pytest

from edge_agent.functions.supervision.deployed_sources import DeployedSource
from edge_agent.functions.supervision.process_handle import HEALTHY_RUN_S, RESTART_MAX_S

WORK = """\
import asyncio, threading
def work(text):
    with open(pathlib.Path(__file__).with_name("work.txt"), "a") as file: print(text, file=file)
def fail(): raise OSError("nobody listens")
async def fail_in_task(): fail()
def fail_in_thread():
    thread = threading.Thread(target=fail)
    thread.start()
    thread.join()
"""


def read_work(device):
    path = device.folder / "work.txt"
    return path.read_text().split() if path.exists() else []


def wait_for_report(device):
    (function,) = device.supervisor.functions
    report = function.report
    device.wait(lambda: function.report is not report)


def wait_for_handled_messages(device, count):
    (function,) = device.supervisor.functions
    device.wait(lambda: len(read_work(device)) == count and not function.inputs_in_flight)


def restart(device):
    device.wait(lambda: device.state("water").get("state") == "waiting")
    starts = device.state("water")["starts"]
    device.clock.advance(RESTART_MAX_S)
    device.wait(lambda: device.state("water")["starts"] > starts)


def start_with_retained_command(device, body):
    """Start a function, and return the broker's retained messages."""
    retained = {"valve": b"1"}
    device.start(WORK + f"@on_topic('valve', timeout=600)\nasync def water(message):\n    work(message.text())\n{body}")
    device.supervisor.resubscribe = lambda topic: device.supervisor.on_message(topic, retained[topic], True)
    device.supervisor.resubscribe("valve")
    return retained


def test_daily_timer_whose_thread_fails_keeps_its_process_and_tells_the_trial_at_once(device):
    source = WORK + "@every(86400, timeout=600)\ndef water():\n    work('call')\n    fail_in_thread()\n"
    device.create(accepts_deployments=True)
    device.supervisor.deploy("water", DeployedSource(device.save(source).path, bytes(8)))
    device.wait(lambda: device.state("water").get("failed"))
    device.clock.advance(RESTART_MAX_S)
    wait_for_report(device)

    assert (read_work(device), device.state("water")["state"], device.state("water")["starts"]) == (
        ["call"],
        "running",
        1,
    )
    assert "a thread failed with OSError: nobody listens" in device.supervisor.problem
    assert device.supervisor.problem.endswith("the process is replaced when its next call is due")
    totals = device.supervisor.deployment_status("water").functions["water"]
    assert (totals.calls, totals.failed, totals.timeouts, totals.deaths) == (1, 1, 1, 0)


def test_call_that_is_due_after_a_failed_thread_is_made_by_a_new_process(device):
    source = WORK + "@every(0.3, timeout=600)\ndef water():\n    work(next(numbers))\n    fail_in_thread()\n"
    device.create(accepts_deployments=True)
    device.supervisor.deploy("water", DeployedSource(device.save(source).path, bytes(8)))
    restart(device)
    device.wait(lambda: device.state("water")["state"] == "waiting")

    assert read_work(device) == ["0", "0"]
    totals = device.supervisor.deployment_status("water").functions["water"]
    assert (totals.calls, totals.failed, totals.timeouts, totals.deaths) == (2, 2, 2, 0)


@pytest.mark.parametrize(
    ("timeout_s", "end", "error"), [(0.2, "time.sleep(999)", "timeout"), (600, "os._exit(3)", "status 3")]
)
def test_hourly_timer_that_hangs_or_crashes_is_repeated_once_until_it_is_reloaded(device, timeout_s, end, error):
    source = WORK + f"@every(3600, timeout={timeout_s})\ndef water():\n    work('call')\n    {end}\n"
    device.create(source)
    restart(device)
    restart(device)
    device.wait_for("water")
    device.clock.advance(HEALTHY_RUN_S / 2)
    wait_for_report(device)
    device.clock.advance(HEALTHY_RUN_S / 2)
    wait_for_report(device)

    assert (len(read_work(device)), device.state("water")["state"]) == (2, "running")
    assert error in device.supervisor.problem, "no call has succeeded since"

    device.reload(source)
    device.wait(lambda: len(read_work(device)) == 3)


@pytest.mark.parametrize("body", ["fail_in_thread()", "asyncio.create_task(fail_in_task())"], ids=["thread", "task"])
def test_retained_command_whose_thread_fails_is_repeated_once_and_a_new_one_gets_a_new_process(device, body):
    def wait_until_kept(starts):
        device.wait(lambda: device.state("water")["starts"] == starts and device.state("water")["failed"])
        wait_for_report(device)
        assert device.supervisor.problem.endswith("the process is kept until a new message arrives")

    retained = start_with_retained_command(device, f"    {body}\n")
    restart(device)
    wait_until_kept(starts=2)
    assert read_work(device) == ["1", "1"]

    retained["valve"] = b"2"
    device.publish(2, topic="valve")
    restart(device)
    wait_until_kept(starts=3)
    assert (read_work(device), device.state("water")["missed"]) == (["1", "1", "2"], 0)


def test_retained_command_that_crashes_its_process_later_is_repeated_once(device):
    body = "    threading.Thread(target=lambda: (block(str(os.getpid())), os._exit(3))).start()\n"
    start_with_retained_command(device, body)
    for count in (1, 2):
        wait_for_handled_messages(device, count)
        device.open(str(device.state("water")["pid"]))
        restart(device)

    device.wait_for("water")
    device.clock.advance(HEALTHY_RUN_S)
    device.wait(lambda: "the retained message on valve is left out" in device.supervisor.problem)
    assert read_work(device) == ["1", "1"]

    device.publish(1, topic="valve")
    device.wait(lambda: not device.supervisor.problem)
    assert read_work(device) == ["1", "1", "1"]


def test_setpoint_is_restored_however_often_the_process_is_killed(device):
    start_with_retained_command(device, "")
    for count in (1, 2, 3):
        wait_for_handled_messages(device, count)
        device.supervisor.functions[0].kill()
        restart(device)
