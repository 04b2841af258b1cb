"""Reloading and stopping real function processes: every row and message is kept, or counted."""

import os
import random
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.functions.starting.fork_server_client import ForkServerClient
from edge_agent.functions.supervision.mailbox import MESSAGES_MAX
from edgewater.protocol.call_messages import Call, Reply, device_clock_s
from edgewater.system.shared_files import last_good_files
from tests.support.services.function_device import Device, listener
from tests.support.services.http import HttpCaller

SLOW_FOURTH_CALL = """\
@every(0.001)
def tank():
    number = next(numbers)
    if number == 3: block("call")
    {} {{"level": number}}
"""
FLOOD = "@every(0.001)\ndef flood(): return [('a', next(numbers)) for _ in range(1000)]\n"
IDLE = "@every(60)\ndef idle(): pass\n"
BLOCK_LOADING = "block('load')\n"
APP = """\
def app(environ, start_response):
    if environ["PATH_INFO"] == "/slow": block("call")
    start_response("200 OK", [])
    return [b"{}"]
"""


@pytest.fixture(scope="module")
def warm() -> Iterator[ForkServerClient]:
    parent = ForkServerClient()
    yield parent
    parent.close()


@pytest.fixture
def device(tmp_path: Path, warm: ForkServerClient) -> Iterator[Device]:
    device = Device(tmp_path, warm)
    yield device
    device.supervisor.close()


class TestRows:
    @pytest.mark.parametrize("keyword", ["return", "yield from"])
    def test_reload_flushes_during_a_call_and_waits_for_its_rows(self, device: Device, keyword: str) -> None:
        device.start(SLOW_FOURTH_CALL.format(keyword).replace('{"level": number}', '[("level", number)]'))
        device.wait_at("call")
        device.reload(IDLE)
        device.clock.advance(29)
        device.wait(lambda: device.values == [0, 1, 2])
        device.open("call")
        device.wait_for("idle")
        assert device.values == [0, 1, 2, 3]

    def test_call_that_outlasts_the_reload_is_killed_and_logged(
        self, device: Device, caplog: pytest.LogCaptureFixture
    ) -> None:
        device.start(SLOW_FOURTH_CALL.format("return"))
        device.wait_at("call")
        device.reload(IDLE)
        device.wait(lambda: device.values == [0, 1, 2])
        device.clock.advance(31)
        device.wait_for("idle")
        assert "function tank was stopped before its call had finished" in caplog.text

    def test_second_reload_does_not_cut_the_call_short(self, device: Device) -> None:
        device.start(SLOW_FOURTH_CALL.format("return"))
        device.wait_at("call")
        device.reload(listener())
        device.reload(IDLE)
        device.open("call")
        device.wait_for("idle")
        assert device.values == [0, 1, 2, 3]

    @pytest.mark.parametrize("reloading", [False, True])
    def test_shutdown_during_a_call_keeps_buffered_rows(self, device: Device, reloading: bool) -> None:
        device.start(SLOW_FOURTH_CALL.format("return"))
        device.wait_at("call")
        if reloading:
            device.reload(IDLE)
        device.supervisor.stop()
        device.wait(lambda: device.values == [0, 1, 2])
        device.clock.advance(3)
        device.wait(lambda: device.supervisor.has_stopped)
        assert [state["name"] for state in device.supervisor.describe_functions()] == ["tank"]

    def test_flush_interval_holds_during_a_long_call(self, device: Device) -> None:
        device.start(SLOW_FOURTH_CALL.format("return"), flush_interval_s=0.2)
        device.wait(lambda: device.values == [0, 1, 2])

    def test_shutdown_waits_until_the_spool_has_the_last_batch(self, device: Device) -> None:
        device.start("@every(60)\ndef tank():\n    block('call')\n    return 1\n")
        device.wait_at("call")
        device.spool_is_full = True
        device.supervisor.stop()
        device.open("call")
        device.wait(lambda: device.state("tank")["state"] == "stopped")
        assert not device.supervisor.has_stopped
        device.spool_is_full = False
        device.wait(lambda: device.supervisor.has_stopped)
        assert (device.values, device.state("tank")["last_error"]) == ([1], "")

    def test_reload_is_postponed_while_the_spool_is_full(self, device: Device) -> None:
        device.spool_is_full = True
        device.start(FLOOD + listener())
        device.wait(lambda: len(device.unanswered) == 8)
        device.reload(IDLE)
        device.clock.advance(3600)
        device.wait(lambda: "spool" in device.supervisor.problem)
        assert device.state("echo")["state"] == "running"
        device.spool_is_full = False
        device.wait_for("idle")
        assert len(device.values) >= 9000
        assert device.values == list(range(len(device.values)))
        assert not device.supervisor.problem

    def test_spool_that_fills_during_the_reload_suspends_the_deadline(self, device: Device) -> None:
        device.start("@every(60)\ndef burst():\n    block('call')\n    return [('a', n) for n in range(9500)]\n")
        device.wait_at("call")
        device.reload(IDLE)
        device.spool_is_full = True
        device.open("call")
        device.wait(lambda: len(device.unanswered) == 8)
        device.clock.advance(3600)
        device.poll()
        device.spool_is_full = False
        device.wait_for("idle")
        assert device.values == list(range(9500))

    def test_rows_of_a_replaced_process_that_never_reach_the_spool_are_counted(self, device: Device) -> None:
        device.spool_is_full = True
        device.start(SLOW_FOURTH_CALL.format("return"))
        device.wait_at("call")
        device.reload(IDLE)
        device.open("call")
        device.wait_for("idle")
        device.supervisor.record_shutdown_losses()
        assert device.supervisor.losses.rows == 4

    def test_last_batch_that_the_spool_rejects_is_counted(self, device: Device) -> None:
        device.spool_is_full = True
        device.start("@every(60)\ndef tank():\n    block('call')\n    return 1\n")
        device.wait_at("call")
        device.reload(IDLE)
        device.open("call")
        device.wait_for("idle")
        device.supervisor.acknowledge_batch(device.unanswered.pop(), "too large")
        device.wait(lambda: device.supervisor.losses.rows == 1)

    def test_buffered_rows_of_a_killed_process_are_counted(self, device: Device) -> None:
        device.start("@every(60)\ndef tank(): return {'a': 1, 'b': 2}\n")
        device.wait(lambda: device.state("tank")["calls"])
        os.kill(device.state("tank")["pid"], signal.SIGKILL)
        device.wait(lambda: device.supervisor.losses.rows == 2)

    def test_last_rows_of_a_function_reach_the_reader_of_its_stream(self, device: Device) -> None:
        source = SLOW_FOURTH_CALL.format("return")
        reader = (
            "@on_stream('readings', stream='b')\ndef add(rows): return [{'value': r['value'] + 10} for r in rows]\n"
        )
        device.start(reader + source)
        device.wait_at("call")
        device.reload(reader + IDLE)
        device.open("call")
        device.wait_for("idle")
        device.wait(lambda: device.state("add")["state"] == "running" and not device.state("add")["waiting"])
        device.wait(lambda: not any(function.inputs_in_flight_count for function in device.supervisor.functions))
        device.reload("@every(60)\ndef last(): pass\n")
        device.wait_for("last")
        assert sorted(device.values) == [0, 1, 2, 3, 10, 11, 12, 13]


class TestMessages:
    @pytest.mark.parametrize("new_name", ["echo", "renamed"])
    def test_messages_before_and_during_a_reload_arrive_once_in_order(self, device: Device, new_name: str) -> None:
        device.start(listener(), flush_interval_s=0.01)
        device.publish(*range(30))
        device.wait_at("call")
        device.reload(BLOCK_LOADING + IDLE + listener(new_name))
        device.open("call")
        device.wait_at("load")
        device.publish(*range(30, 60))
        device.open("load")
        device.wait(lambda: 59 in device.values)
        assert device.values == list(range(60))
        assert device.state(new_name)["missed"] == 0
        assert set(device.filters) == {("in",)}

    def test_killed_call_loses_only_its_own_message(self, device: Device) -> None:
        device.start(listener(), flush_interval_s=0.01)
        device.publish(*range(30))
        device.wait_at("call")
        device.reload(listener() + IDLE)
        device.clock.advance(31)
        device.wait(lambda: 29 in device.values)
        assert device.values == list(range(1, 30))
        assert device.state("echo")["missed"] == device.supervisor.losses.messages == 1

    def test_slow_listener_leaves_its_queued_messages_to_the_new_version(self, device: Device) -> None:
        slow = "@on_topic('in')\ndef echo(message):\n    block('call')\n    time.sleep(0.11)\n    return -1\n"
        device.start(slow, flush_interval_s=0.01)
        device.publish(1, 2, 3)
        device.wait_at("call")
        device.reload(listener())
        device.open("call")
        device.wait(lambda: len(device.values) == 3)
        assert device.values == [-1, 2, 3]

    def test_listener_keeps_running_while_another_function_of_its_file_finishes(self, device: Device) -> None:
        device.start(listener() + "@every(60)\ndef slow(): block('call')\n", flush_interval_s=0.01)
        device.wait_at("call")
        device.reload(listener())
        device.publish(1)
        device.wait(lambda: device.values == [1])

    def test_messages_wait_through_a_version_that_cannot_load(self, device: Device) -> None:
        device.start(listener(), flush_interval_s=0.01)
        device.reload(BLOCK_LOADING + "os._exit(3)\n")
        device.wait_at("load")
        device.publish(1, 2)
        device.open("load")
        device.wait(lambda: "status 3" in device.supervisor.problem)
        device.publish(3)
        assert [state["waiting"] for state in device.supervisor.describe_functions()] == [3]
        device.reload(listener())
        device.wait(lambda: device.values == [1, 2, 3])

    def test_overflow_during_loading_is_counted(self, device: Device) -> None:
        device.start(listener(), flush_interval_s=0.01)
        device.reload(BLOCK_LOADING + listener())
        device.wait_at("load")
        device.publish(*range(1, MESSAGES_MAX + 6))
        assert [state["missed"] for state in device.supervisor.describe_functions()] == [5]
        device.open("load")
        device.wait_for("echo")
        assert device.state("echo")["missed"] == 5

    @pytest.mark.parametrize("new_version", [IDLE, "@every(60)\ndef echo(): pass\n"])
    def test_messages_of_a_removed_listener_are_counted_and_its_topic_is_left(
        self, device: Device, new_version: str, caplog: pytest.LogCaptureFixture
    ) -> None:
        device.start(listener())
        device.reload(BLOCK_LOADING + new_version)
        device.wait_at("load")
        device.publish(1, 2, 3)
        device.open("load")
        device.wait_until_running()
        assert (device.supervisor.losses.messages, device.filters[-1]) == (3, ())
        assert "lost 3 messages for function echo" in caplog.text

    def test_file_that_up_has_switched_off_stops_alone_and_can_return(
        self, device: Device, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        device.start(listener(), IDLE)
        idle_pid = device.state("idle")["pid"]
        source = device.save(listener())
        copy = last_good_files.copy_path(tmp_path, Path(source.path))
        copy.write_bytes(last_good_files.SWITCHED_OFF)
        monkeypatch.setenv(last_good_files.VARIABLE, str(tmp_path))

        device.supervisor.reload_source(source)
        device.wait(lambda: device.filters[-1] == ())
        assert [function.name for function in device.supervisor.functions] == ["idle"]
        assert device.supervisor.problem == ""

        copy.unlink()
        device.reload(listener())
        device.wait_for("echo")
        assert device.state("idle")["pid"] == idle_pid

    def test_file_that_is_switched_off_at_the_start_gets_no_process(
        self, device: Device, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        last_good_files.copy_path(tmp_path, Path(device.save(IDLE).path)).write_bytes(last_good_files.SWITCHED_OFF)
        monkeypatch.setenv(last_good_files.VARIABLE, str(tmp_path))
        device.create(IDLE)
        assert (device.supervisor.functions, device.supervisor.fatal_load_error) == ([], "")

    def test_changed_topic_delivers_only_messages_that_still_match(self, device: Device) -> None:
        device.start(listener(topic="in/+"), flush_interval_s=0.01)
        device.reload(BLOCK_LOADING + listener(topic="in/a"))
        device.wait_at("load")
        device.publish(1, 2, topic="in/b")
        device.publish(3, topic="in/a")
        device.open("load")
        device.wait(lambda: device.values)
        assert (device.values, device.state("echo")["missed"], device.filters[-1]) == ([3], 2, ("in/a",))

    def test_function_moved_to_a_file_that_loads_first_keeps_its_messages(self, device: Device) -> None:
        device.start(listener(), IDLE, flush_interval_s=0.01)
        device.publish(*range(30))
        device.wait_at("call")
        device.reload("@every(60)\ndef other(): pass\n", 0)
        device.reload(IDLE + listener(), 1)
        device.wait(lambda: "another file has a function echo" in device.supervisor.problem)
        device.open("call")
        device.wait(lambda: device.values == list(range(30)))
        assert not device.supervisor.problem

    def test_new_version_receives_retained_messages_again(self, device: Device) -> None:
        device.start(listener(), flush_interval_s=0.01)
        device.supervisor.resubscribe = lambda topic: device.supervisor.on_message(topic, b"7", True)
        device.supervisor.on_message("in", b"7", True)
        device.wait(lambda: device.values == [7])
        device.reload(listener() + IDLE)
        device.wait(lambda: device.values == [7, 7])

    def test_messages_left_at_shutdown_are_counted(self, device: Device) -> None:
        device.start(listener())
        device.publish(*range(30))
        device.wait_at("call")
        device.supervisor.stop()
        device.open("call")
        device.wait(lambda: device.supervisor.has_stopped)
        device.supervisor.record_shutdown_losses()
        assert len(device.values) + device.supervisor.losses.messages == 30

    def test_random_reloads_deliver_every_message_once_in_order(self, device: Device, seed: int) -> None:
        generator = random.Random(seed)
        device.start(listener(), flush_interval_s=0.01)
        for number in range(1, 301):
            device.publish(number)
            if generator.random() < 0.1:
                device.reload(generator.choice(["", IDLE]) + listener(generator.choice(["echo", "renamed"])))
            if generator.random() < 0.3:
                device.poll()
        device.wait(lambda: 300 in device.values)
        assert device.values == list(range(1, 301))


class TestCalls:
    def test_gateway_call_in_flight_may_use_its_whole_timeout(self, device: Device) -> None:
        replies: list[Reply] = []
        device.start(APP.format("old"))
        device.supervisor.on_reply = replies.append
        device.supervisor.functions[0].send_call(Call("file_0", path="/slow", deadline_s=device_clock_s() + 280))
        device.wait_at("call")
        device.reload(IDLE)
        device.clock.advance(100)
        device.poll()
        device.open("call")
        device.wait_for("idle")
        assert [reply.body for reply in replies] == [b"old"]

    def test_gateway_call_queued_behind_a_message_is_answered(self, device: Device) -> None:
        replies: list[Reply] = []
        device.start(listener())
        device.supervisor.on_reply = replies.append
        device.publish(0, 1)
        device.wait_at("call")
        device.supervisor.functions[0].send_call(Call("echo", body=b"5", deadline_s=device_clock_s() + 280))
        device.reload(IDLE)
        device.open("call")
        device.wait_for("idle")
        assert [reply.status for reply in replies] == [200]

    def test_http_requests_in_flight_finish_and_later_ones_reach_the_new_version(self, device: Device) -> None:
        device.start(APP.format("old"))
        port = int(device.state("file_0")["url"].rpartition(":")[2])
        with HttpCaller(port) as uploading, HttpCaller(port) as slow:
            uploading.send(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n1")
            slow.send(b"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n")
            device.wait_at("call")
            device.reload(APP.format("new") + IDLE)
            device.open("call")
            assert slow.answer().body == b"old"
            device.wait(lambda: device.state("file_0")["requests"] == 1)
            uploading.send(b"2")
            assert uploading.answer().body == b"old"
        device.wait(lambda: device.state("idle"))
        with HttpCaller(port) as later:
            device.wait_until_running()
            assert later.request("GET", "/").body == b"new"

    def test_port_of_a_removed_app_is_closed(self, device: Device) -> None:
        device.start(APP.format("old"))
        port = int(device.state("file_0")["url"].rpartition(":")[2])
        device.reload(IDLE)
        device.wait_for("idle")
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port)).close()
