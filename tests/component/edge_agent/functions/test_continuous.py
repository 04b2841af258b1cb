"""`@continuous` generators in real processes: their rows, their end, and a stop while they wait."""

import pytest

from edge_agent.functions.supervision.process_handle import RESTART_MAX_S


@pytest.mark.parametrize("prefix", ["", "async "])
def test_rows_are_sent_while_the_generator_waits_and_it_is_never_stuck(device, prefix):
    device.start(
        f"@continuous\n{prefix}def port():\n    yield 1\n    yield 'a', 2\n    yield {{'b': 3}}\n    block('call')\n",
        flush_interval_s=0.05,
    )
    device.wait(lambda: device.values == [1, 2, 3])
    for seconds in (3600, 2):
        device.clock.advance(seconds)
        device.poll()
    assert device.state("port")["state"] == "running"
    assert device.supervisor.problem == ""


@pytest.mark.parametrize(
    ("ending", "problem"),
    [("raise OSError('unplugged')", "OSError: unplugged"), ("return", "port has ended")],
)
def test_generator_that_ends_keeps_its_rows_and_is_restarted_with_a_problem(device, ending, problem):
    device.create(f"@continuous\ndef port():\n    yield 1\n    {ending}\n", flush_interval_s=3600)
    device.wait(lambda: device.state("port").get("state") == "waiting")
    assert device.values == [1]
    assert problem in device.supervisor.problem
    device.clock.advance(RESTART_MAX_S)
    device.wait(lambda: device.values == [1, 1])


def test_invalid_value_does_not_end_the_generator(device):
    device.start("@continuous\ndef port():\n    yield b'raw'\n    yield 2\n    block('call')\n", flush_interval_s=0.01)
    device.wait(lambda: device.values == [2])
    assert device.state("port")["starts"] == 1


def test_reload_does_not_wait_for_a_silent_port_and_keeps_buffered_rows(device):
    device.start("@continuous\ndef port():\n    yield 1\n    block('call')\n")
    device.wait_at("call")
    device.reload("@continuous\ndef port():\n    block('second')\n    yield 2\n")
    device.wait_at("second")  # The agent's clock stands still, so no deadline has ended the old process.
    assert device.values == [1]
    assert device.supervisor.losses.rows == 0


def test_stop_closes_a_generator_that_yields_so_that_its_cleanup_runs(device):
    device.start(
        "@continuous\ndef port():\n    try:\n        while True:\n            time.sleep(0.01)\n            yield 1\n"
        "    finally:\n        pathlib.Path(__file__).with_name('closed.reached').touch()\n",
        flush_interval_s=0.01,
    )
    device.wait(lambda: device.values)
    device.reload("@every(3600)\ndef port(): pass\n")
    device.wait_at("closed")
