"""Which failing functions get a new process, and which retained messages that process gets."""

import pytest

from edge_agent.functions.supervision.deployed_sources import DeployedSource
from edge_agent.functions.supervision.process_handle import RESTART_MAX_S
from edge_agent.functions.supervision.restart_policy import FAILING_MIN_S, TIMEOUT_ADVICE

BREAKS = """\
@every(0.05, timeout=600)
def scale():
    if next(numbers): raise OSError("unplugged")
    return 1
"""


def wait_for_reports(device):
    reports = [(function, function.report) for function in device.supervisor.functions]
    device.wait(lambda: all(function.report is not report for function, report in reports))


def test_timer_that_keeps_failing_is_restarted_with_its_rows_and_counts_as_a_timeout(device):
    device.create(flush_interval_s=3600, accepts_deployments=True)
    device.supervisor.deploy("scale", DeployedSource(device.save(BREAKS).path, bytes(8)))
    device.wait(lambda: device.state("scale").get("failed"))
    device.clock.advance(FAILING_MIN_S)
    device.wait(lambda: device.state("scale")["state"] == "waiting")

    assert device.values == [1]
    assert "calls in a row failed: OSError: unplugged" in device.supervisor.problem
    totals = device.supervisor.deployment_status("scale").functions["scale"]
    assert (totals.timeouts, totals.deaths) == (1, 0)

    device.clock.advance(RESTART_MAX_S)
    device.wait(lambda: device.state("scale")["starts"] == 2 and device.state("scale")["calls_with_rows"])


def test_other_failing_functions_keep_their_processes(device):
    device.start(
        "@every(0.05)\ndef no_timeout(): raise OSError('unplugged')\n"
        "@every(0.05, timeout=600)\ndef returned(): return {'kg': OSError('unplugged')}\n"
        "@every(0.05, timeout=600)\ndef invalid(): return OSError('unplugged')\n"
        "@every(0.05, timeout=600)\ndef sometimes(): return 1 / (next(numbers) % 2)\n"
        "@on_topic('in', timeout=600)\ndef relay(message): raise ValueError('bad message')\n"
    )
    for _ in range(3):
        device.clock.advance(FAILING_MIN_S)
        device.publish(1, 2, 3)
        wait_for_reports(device)

    assert {(function.starts, function.restart_reason) for function in device.supervisor.functions} == {(1, "")}
    device.wait(lambda: device.state("no_timeout")["last_error"].endswith(TIMEOUT_ADVICE))


@pytest.mark.parametrize("end", ["os._exit(1)", pytest.param("time.sleep(999)", marks=pytest.mark.extended)])
def test_restarted_function_gets_retained_messages_again_except_those_that_ended_it(device, end):
    def send_retained(_topic_filter):
        for topic, payload in (("set/a", b"0"), ("set/b", b"0"), ("set/c", b"7")):
            device.supervisor.on_message(topic, payload, True)

    def restart():
        device.wait(lambda: device.state("relay")["state"] == "waiting")
        device.clock.advance(RESTART_MAX_S)

    source = "@on_topic('set/+', timeout=3)\ndef relay(message): return int(message.payload)"
    device.start(f"{source} or {end}\n", flush_interval_s=0.01)
    device.supervisor.resubscribe = send_retained
    send_retained("set/+")
    restart()
    restart()
    device.wait(lambda: device.values == [7])

    device.supervisor.functions[0].kill()
    restart()
    device.wait(lambda: device.values == [7, 7])

    device.reload(source)
    device.wait(lambda: device.values == [7, 7, 0, 0, 7])
