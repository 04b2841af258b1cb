"""The IPC frames, the runner inside a function's process, and the supervisor inside the agent."""

import os
import signal
import socket
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from edge_agent.functions import ipc_messages as frames
from edge_agent.functions.api import every, get_declaration
from edge_agent.functions.loader import DeclaredFunction, FunctionModule
from edge_agent.functions.rows.readings_collector import ReadingsCollector
from edge_agent.functions.runner.function_runner import INPUTS_IN_FLIGHT_MAX, FunctionRunner
from edge_agent.functions.supervision.admission import FUNCTIONS_MAX
from edge_agent.functions.supervision.process_handle import RESTART_MAX_S, FunctionProcess, FunctionSource
from edge_agent.functions.supervision.supervisor import BatchToken, FunctionSupervisor
from edge_agent.functions.user_errors import locate_error
from edgewater import limits
from edgewater.errors import DecodeError, LimitError
from edgewater.protocol import call_messages
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.system.clock import ManualClock, SystemClock
from tests.support.wait import DEADLINE_S, until


class EndedProcess:
    """A fake process that exited immediately after it started."""

    pid = 0

    def kill_group(self) -> None:
        """Do nothing."""

    def wait(self) -> int:
        return 1


class TestFrames:
    def test_reader_reassembles_frames_from_arbitrary_chunks(self) -> None:
        data = frames.encode(frames.FunctionBatch("readings", 2, b"body")) + frames.encode(
            frames.CounterReport(1, 2, 3)
        )
        for size in (1, 3, 7, len(data)):
            reader = frames.FrameReader()
            found = [frame for at in range(0, len(data), size) for frame in reader.feed(data[at : at + size])]
            assert [frames.decode_from_function(frame) for frame in found] == [
                frames.FunctionBatch("readings", 2, b"body"), frames.CounterReport(1, 2, 3),
            ]  # fmt: skip

    def test_oversized_length_prefix_is_rejected_before_buffering(self) -> None:
        with pytest.raises(DecodeError, match="2147483648"):
            frames.FrameReader().feed(struct.pack("<I", 1 << 31))

    def test_encode_rejects_an_oversized_frame(self) -> None:
        with pytest.raises(LimitError):
            frames.encode(frames.FunctionBatch("readings", 1, bytes(limits.FUNCTION_FRAME_BYTES_MAX)))

    @pytest.mark.parametrize(
        "data", [b"", b"\x00", b"\xc1", b"\x91\xa4load", b"\x94\xa5batch\x01\x01\x01", b"\xff" * 9]
    )
    def test_decode_rejects_bytes_that_are_not_a_function_message(self, data: bytes) -> None:
        with pytest.raises(DecodeError):
            frames.decode_from_function(data)


Script = Callable[["FakeChannel", float], "frames.FromAgent | None"]


class FakeChannel:
    """A fake channel to the agent. `script` supplies the received messages, and waiting advances the clock."""

    def __init__(self, clock: ManualClock, script: Script) -> None:
        self.clock = clock
        self.sent: list[frames.FromFunction] = []
        self._script = script

    def send(self, message: frames.FromFunction) -> None:
        """Record the message."""
        self.sent.append(message)

    def receive(self, timeout_s: float) -> frames.FromAgent | None:
        """Return the script's next message, or None after `timeout_s`."""
        message = self._script(self, timeout_s)
        if message is None:
            assert timeout_s < 50 and self.clock.monotonic_s() < 100, "waits for an answer that never comes"  # noqa: PT018 - one thing
            self.clock.advance(max(0.0, timeout_s))
        return message

    def of(self, kind: type[Any]) -> list[Any]:
        """Return the sent messages of the given type."""
        return [message for message in self.sent if isinstance(message, kind)]


def runner(
    call: Callable[[], Any],
    script: Script,
    *,
    interval_s: float = 1.0,
    batch_rows: int = 1000,
    flush_interval_s: float = 0.2,
) -> tuple[FunctionRunner, FakeChannel]:
    """Return a runner for `call` and its fake channel."""
    every(interval_s)(call)
    declaration = get_declaration(call)
    assert declaration is not None
    clock = ManualClock()
    channel = FakeChannel(clock, script)
    load = frames.Load(False, "tank.py", "", batch_rows, flush_interval_s)
    program = FunctionModule({"tank": DeclaredFunction(call, declaration)}, bytes(8))
    return FunctionRunner(channel, load, program, clock), channel  # type: ignore[arg-type]


def answering(stop_at_s: float, answers: bool = True) -> Script:
    """Return a script that acknowledges every batch and sends Stop at the given time."""
    state = {"answered": 0, "stopped": False}

    def script(channel: FakeChannel, timeout_s: float) -> frames.FromAgent | None:
        if answers and state["answered"] < len(channel.of(frames.FunctionBatch)):
            state["answered"] += 1
            return frames.BatchAck()
        wait_s = stop_at_s - channel.clock.monotonic_s()
        if wait_s <= timeout_s and not state["stopped"]:
            state["stopped"] = True
            channel.clock.advance(max(0.0, wait_s))
            return frames.Stop()
        return None

    return script


class TestRunner:
    def test_runner_calls_at_the_interval_and_flushes_after_the_flush_interval(self) -> None:
        calls: list[float] = []

        def tank() -> dict[str, float]:
            calls.append(channel.clock.monotonic_s())
            return {"level": 1.0}

        found, channel = runner(tank, answering(4.5))
        found.run()
        assert calls == pytest.approx([0.0, 1.0, 2.0, 3.0, 4.0])
        assert [message.rows for message in channel.of(frames.FunctionBatch)] == [1] * 5
        assert channel.of(frames.CounterReport)[-1] == frames.CounterReport(
            5, 0, 0, calls_with_rows=5, rows=5, succeeded=5
        )

    def test_calls_within_the_flush_interval_share_a_batch(self) -> None:
        found, channel = runner(lambda: {"level": 1.0}, answering(1.0), interval_s=0.01)
        found.run()
        sizes = [message.rows for message in channel.of(frames.FunctionBatch)]
        assert sum(sizes) == channel.of(frames.CounterReport)[-1].calls
        assert len(sizes) == 5

    def test_stop_flushes_buffered_rows_without_another_call(self) -> None:
        found, channel = runner(lambda: {"level": 1.0}, answering(0.05), flush_interval_s=60)
        found.run()
        assert [message.rows for message in channel.of(frames.FunctionBatch)] == [1]

    def test_slow_call_skips_the_overdue_calls_and_counts_them(self) -> None:

        def slow() -> None:
            channel.clock.advance(3.5)

        found, channel = runner(slow, answering(7.9))
        found.run()
        assert channel.of(frames.CounterReport)[-1] == frames.CounterReport(2, 0, 6, succeeded=2)

    def test_eight_unacknowledged_batches_block_further_calls(self) -> None:
        calls = []

        def tank() -> list[tuple[str, int]]:
            calls.append(1)
            return [("level", 1)]

        found, channel = runner(tank, answering(0.0, answers=False), interval_s=0.01, batch_rows=1)
        with pytest.raises(AssertionError, match="never comes"):
            [found.call_on_timer() for _ in range(20)]
        assert len(channel.of(frames.FunctionBatch)) == 8
        assert len(calls) == 9
        last = channel.of(frames.CounterReport)[-1]
        assert (last.held, last.missed > 1000) == (1, True)

    def test_exception_is_reported_with_its_location_and_calls_continue(self) -> None:

        def broken() -> dict[str, float]:
            if channel.clock.monotonic_s() < 0.5:
                raise ValueError("no sensor")
            return {"level": 1.0}

        found, channel = runner(broken, answering(1.5))
        found.run()
        (failed,) = channel.of(frames.FunctionFailure)
        assert failed.text == "ValueError: no sensor"
        assert Path(__file__).name in failed.place
        assert not failed.loading
        assert channel.of(frames.CounterReport)[-1] == frames.CounterReport(
            2, 1, 0, calls_with_rows=1, rows=1, succeeded=1
        )
        assert len(channel.of(frames.FunctionBatch)) == 1

    def test_call_that_raises_after_a_yield_keeps_its_row_and_counts_only_as_failed(self) -> None:

        def meters():
            yield "voltage", 230.0
            raise TimeoutError

        found, channel = runner(meters, answering(1.5))
        found.run()
        assert [message.rows for message in channel.of(frames.FunctionBatch)] == [1, 1]
        assert channel.of(frames.CounterReport)[-1] == frames.CounterReport(
            2, 2, 0, failing=True, rows=2, timer_failures=2
        )

    def test_gateway_call_that_raises_after_a_yield_keeps_its_row_and_answers_500(self) -> None:

        def meters():
            yield "voltage", 230.0
            raise TimeoutError

        call = call_messages.Call("tank", id="ab" * 24, deadline_s=call_messages.device_clock_s() + 600)
        messages = [frames.Stop(), call]
        found, channel = runner(meters, lambda channel, timeout_s: messages.pop() if messages else None)
        found.run()
        assert [reply.status for reply in channel.of(call_messages.Reply)] == [500]
        assert [batch.rows for batch in channel.of(frames.FunctionBatch) if batch.trace.hex() == call.id] == [1]

    @pytest.mark.parametrize("error", [SystemExit(3), KeyboardInterrupt(), GeneratorExit()])
    def test_system_exit_in_a_function_counts_as_a_failed_call(self, error: BaseException) -> None:

        def leaving() -> None:
            raise error

        found, channel = runner(leaving, answering(1.5))
        found.run()
        assert channel.of(frames.FunctionFailure)[0].text.startswith(type(error).__name__)
        assert channel.of(frames.CounterReport)[-1] == frames.CounterReport(2, 2, 0, failing=True, timer_failures=2)

    def test_exception_with_a_broken_str_is_reported_by_its_class_name(self) -> None:

        class BrokenError(Exception):
            def __str__(self) -> str:
                raise ValueError

        def failing() -> None:
            raise BrokenError

        found, channel = runner(failing, answering(0.5))
        found.run()
        assert "BrokenError (its message cannot" in channel.of(frames.FunctionFailure)[0].text

    def test_frequent_exceptions_are_reported_once_a_second_and_all_counted(self) -> None:

        def broken() -> None:
            raise ValueError

        found, channel = runner(broken, answering(3.05), interval_s=0.01)
        found.run()
        assert len(channel.of(frames.FunctionFailure)) == 4
        assert channel.of(frames.CounterReport)[-1].failed > 200

    def test_invalid_value_is_warned_about_once_and_counted_in_reports(self) -> None:
        values: list[Any] = [[1], [2], 3]
        found, channel = runner(lambda: {"level": values.pop(0), "mode": "idle"}, answering(2.5))
        found.run()
        (noted,) = channel.of(frames.ValueWarning)
        assert "reading 'level' of function tank: [1] is list" in noted.text
        assert channel.of(frames.FunctionFailure) == []
        trouble = [(report.left_out, report.trouble[:28]) for report in channel.of(frames.CounterReport)]
        assert (2, "2 values left out; the last:") in trouble
        assert trouble[-1] == (2, "")
        assert [batch.stream for batch in channel.of(frames.FunctionBatch)] == ["readings_text"] * 2 + [
            "readings",
            "readings_text",
        ]

    def test_rejected_batch_counts_as_a_failure_and_frees_its_slot(self) -> None:
        found, channel = runner(lambda: {"level": 1}, lambda channel, timeout_s: frames.BatchAck("too long"))
        found.call_on_timer()
        found.flush()
        found._receive(0)
        assert not found._outbox._unacked_streams
        assert channel.of(frames.FunctionFailure)[0].text == "too long"

    def test_error_inside_a_library_is_located_at_the_users_line(self) -> None:
        with pytest.raises(TypeError) as raised:
            int.from_bytes("x", "big")  # type: ignore[arg-type]
        assert locate_error(raised.value, __file__).startswith(f"{__file__}:")


def supervisor(
    sources: list[FunctionSource], submit: Callable[[BatchToken, frames.FunctionBatch], None]
) -> FunctionSupervisor:
    """Create a supervisor of real processes."""
    return FunctionSupervisor(
        sources, lambda token, name, version, batch: submit(token, batch), SystemClock(), batch_rows=10,
        flush_interval_s=0.01,
    )  # fmt: skip


@pytest.fixture
def supervised(tmp_path: Path) -> Iterator[Callable[..., tuple[FunctionSupervisor, list[frames.FunctionBatch]]]]:
    """Run function files and acknowledge every batch. All processes are stopped afterwards."""
    made: list[FunctionSupervisor] = []

    def run(*texts: str) -> tuple[FunctionSupervisor, list[frames.FunctionBatch]]:
        sources = []
        for number, text in enumerate(texts):
            path = tmp_path / f"functions_{number}.py"
            path.write_text("from edgewater import every\nimport os\n" + text)
            sources.append(FunctionSource(str(path)))
        taken: list[frames.FunctionBatch] = []

        def submit(token: BatchToken, batch: frames.FunctionBatch) -> None:
            taken.append(batch)
            found.acknowledge_batch(token, "")

        found = supervisor(sources, submit)
        made.append(found)
        return found, taken

    yield run
    for found in made:
        found.close()


def readings_of(result: Any) -> frames.FunctionBatch:
    """Return a batch of readings."""
    made = ReadingsCollector(1000, "tank")
    list(made.add(result, 1))
    (batch,) = made.flush()
    return batch


def polled(found: FunctionSupervisor, condition: Callable[[], object], timeout_s: float = DEADLINE_S) -> None:
    """Poll until the condition holds."""

    def once() -> bool:
        found.poll(0.02)
        return bool(condition())

    until(once, timeout_s, "the condition of the supervisor")


TANK = "@every(0.01)\ndef tank(): return {'level': 1}\n"


class TestSupervisor:
    def test_each_function_gets_its_own_process_and_its_files_version(self, supervised: Any) -> None:
        found, taken = supervised(TANK + "@every(0.01)\ndef pump(): return {'on': 1}\n", "@every(1)\ndef fan(): pass\n")
        polled(
            found, lambda: len(found.functions) == 3 and all(f.state == "running" for f in found.functions) and taken
        )
        names = {state["name"]: state for state in found.describe_functions()}
        assert set(names) == {"tank", "pump", "fan"}
        assert names["tank"]["version"] == names["pump"]["version"] != names["fan"]["version"]
        assert len({state["pid"] for state in names.values()}) == 3

    def test_killed_process_is_restarted(self, supervised: Any) -> None:
        found, taken = supervised(TANK)
        polled(found, lambda: taken)
        os.kill(found.functions[0].process.pid, signal.SIGKILL)
        polled(found, lambda: found.functions[0].starts == 2 and found.functions[0].state == "running")
        seen = len(taken)
        polled(found, lambda: len(taken) > seen)

    def test_broken_file_reports_its_line_and_other_files_keep_running(self, supervised: Any) -> None:
        found, taken = supervised("def broken(:\n", TANK)
        polled(found, lambda: taken and found.functions[0].state == "waiting")
        assert "functions_0.py:3" in found.functions[0].last_error
        assert "SyntaxError" in found.functions[0].last_error

    def test_second_function_with_the_same_name_is_not_run(self, supervised: Any) -> None:
        """Their rows could not be told apart."""
        found, taken = supervised(TANK, TANK)
        polled(found, lambda: any("rename" in f.problem for f in found.functions))
        polled(found, lambda: sorted(f.state for f in found.functions) == ["running", "stopped"] and taken)

    def test_rows_from_a_rejected_function_are_discarded(
        self, supervised: Any, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """A function runs as soon as it has loaded, so its first rows may arrive together with Loaded."""
        receive = FunctionProcess.receive

        def later(function: FunctionProcess) -> list[Any]:
            messages = receive(function)
            if any(isinstance(each, frames.Loaded) for each in messages):
                while not any(isinstance(each, frames.FunctionBatch) for each in messages):
                    messages += receive(function)
            return messages

        monkeypatch.setattr(FunctionProcess, "receive", later)
        found, taken = supervised(TANK, TANK.replace("level", "other"))
        polled(found, lambda: sorted(f.state for f in found.functions) == ["running", "stopped"] and taken)
        assert ["rename" in f.problem for f in found.functions if f.state == "stopped"] == [True]
        assert len({batch.body.count(b"other") for batch in taken}) == 1

    def test_functions_over_the_limit_are_not_run_and_are_reported(
        self, supervised: Any, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("edge_agent.functions.supervision.admission.FUNCTIONS_MAX", 1)
        found, _ = supervised(TANK + "@every(1)\ndef pump(): pass\n")
        polled(found, lambda: found.functions[0].report.calls > 100)
        assert [function.name for function in found.functions] == ["tank"]
        assert "pump is not run" in found.problem

    def test_stop_flushes_buffered_rows_and_all_processes_exit(self, supervised: Any) -> None:
        found, taken = supervised("@every(60)\ndef tank(): return {'level': 1}\n")
        found.functions[0].flush_interval_s = 60.0
        polled(found, lambda: found.functions[0].report.calls)
        found.stop()
        polled(found, lambda: found.has_stopped)
        assert [batch.rows for batch in taken] == [1]
        assert found.functions[0].state == "stopped"

    def test_hung_function_is_killed_after_the_stop_timeout(self, supervised: Any) -> None:
        found, _ = supervised("@every(1)\ndef stuck():\n    while True: pass\n")
        polled(found, lambda: found.functions[0].state == "running")
        found.stop()
        polled(found, lambda: found.has_stopped)

    def test_subprocess_of_a_function_does_not_outlive_it(self, supervised: Any, tmp_path: Path) -> None:
        text = (
            "import subprocess, pathlib\n@every(60)\ndef parent():\n"
            "    child = subprocess.Popen(['sleep', '600'])\n"
            f"    pathlib.Path({str(tmp_path / 'pid')!r}).write_text(f'{{child.pid}}.')\n"
            "    os._exit(3)\n"
        )
        found, _ = supervised(text)
        polled(found, lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text().endswith("."))
        child = int((tmp_path / "pid").read_text()[:-1])
        polled(found, lambda: found.functions[0].starts > 1)
        until(lambda: not Path(f"/proc/{child}").exists() or "Z" in Path(f"/proc/{child}/stat").read_text())

    def test_function_blocks_at_eight_unacknowledged_batches_and_resumes_in_order(self, tmp_path: Path) -> None:
        path = tmp_path / "flood.py"
        path.write_text("from edgewater import every\n@every(0.001)\ndef flood(): return [('a', 1)] * 100\n")
        waiting: list[BatchToken] = []
        found = supervisor([FunctionSource(str(path))], lambda token, batch: waiting.append(token))
        try:
            polled(found, lambda: len(waiting) == 8)
            for _ in range(20):
                found.poll(0.01)
            assert len(waiting) == 8
            found.acknowledge_batch(waiting.pop(0), "")
            polled(found, lambda: len(waiting) == 8)
        finally:
            found.close()

    def test_rows_blocked_by_a_full_spool_are_reported_as_lost_at_shutdown(
        self, tmp_path: Path, caplog: pytest.LogCaptureFixture
    ) -> None:
        path = tmp_path / "flood.py"
        path.write_text("from edgewater import every\n@every(0.001)\ndef flood(): return [('a', 1)] * 10\n")
        waiting: list[BatchToken] = []
        found = supervisor([FunctionSource(str(path))], lambda token, batch: waiting.append(token))
        try:
            polled(found, lambda: found.describe_functions()[0]["state"] == "waiting for the spool")
            polled(found, lambda: found.describe_functions()[0]["missed"] > 10)
            found.acknowledge_batch(waiting[0], "")
            found.stop()
            polled(found, lambda: found.has_stopped)
        finally:
            found.close()
        found.record_shutdown_losses()
        assert "rows of function flood that the spool had not accepted" in caplog.text
        assert found.functions[0].submitted_rows == 80


class TestMessages:
    def test_messages_larger_than_the_socket_buffer_arrive_intact_and_in_order(self, supervised: Any) -> None:
        found, taken = supervised(
            "from edgewater import on_topic\n@on_topic('big', stream='s')\n"
            "def sizes(m): return {'size': len(m.payload), 'end': m.payload[-3:].decode()}\n"
        )
        polled(found, lambda: found.functions[0].state == "running")
        for number in range(30):
            found.on_message("big", bytes(600_000) + f"{number:03}".encode())
        missed = found.describe_functions()[0]["missed"]
        polled(found, lambda: sum(batch.rows for batch in taken) + missed == 30)
        rows = [row for batch in taken for row in decode_rows(batch.body, batch.rows)]
        assert {row["size"] for row in rows} == {600_003}
        assert [row["end"] for row in rows] == [f"{number:03}" for number in range(missed, 30)]
        assert found.describe_functions()[0]["waiting"] == 0

    def test_messages_beyond_the_in_flight_limit_stay_in_the_mailbox(self, supervised: Any, tmp_path: Path) -> None:
        found, _ = supervised(
            "import pathlib, time\nfrom edgewater import on_topic\n@on_topic('a')\ndef slow(m):\n"
            f"    while not pathlib.Path({str(tmp_path / 'go')!r}).exists(): time.sleep(0.01)\n"
        )
        polled(found, lambda: found.functions[0].state == "running")
        for _ in range(INPUTS_IN_FLIGHT_MAX + 5):
            found.on_message("a", b"")
        polled(found, lambda: found.functions[0].inputs_in_flight_count == INPUTS_IN_FLIGHT_MAX)
        assert found.describe_functions()[0]["waiting"] == 5
        (tmp_path / "go").touch()
        polled(
            found,
            lambda: found.functions[0].inputs_in_flight_count == 0 and not found.describe_functions()[0]["waiting"],
        )
        polled(found, lambda: found.describe_functions()[0]["calls"] == INPUTS_IN_FLIGHT_MAX + 5)

    def test_on_stream_function_gets_only_batches_that_the_spool_accepted(self, supervised: Any) -> None:
        found, taken = supervised(
            "from edgewater import on_stream\n@on_stream('readings', stream='seen')\n"
            "def seen(rows): return [{'v': row['value']} for row in rows]\n"
        )
        polled(found, lambda: found.functions[0].state == "running")
        batch = readings_of({"a": 1.5})
        found.acknowledge_batch(BatchToken(found.functions[0], 99, 1, batch), "refused")
        found.acknowledge_batch(BatchToken(found.functions[0], 99, 1, batch), "")
        polled(found, lambda: taken)
        assert [decode_rows(each.body, each.rows)[0]["v"] for each in taken] == [1.5]

    def test_denied_subscription_is_reported_only_for_its_function(self, supervised: Any) -> None:
        found, _ = supervised("from edgewater import on_topic\n@on_topic('a')\ndef hear(m): pass\n", TANK)
        polled(found, lambda: all(function.state == "running" for function in found.functions))
        found.on_subscription_result("a", "Not authorized")
        polled(found, lambda: "Not authorized" in found.problem)
        errors = {state["name"]: state["last_error"] for state in found.describe_functions()}
        assert "refuses the subscription to a" in errors["hear"]
        assert errors["tank"] == ""
        found.on_subscription_result("a", "")
        polled(found, lambda: found.problem == "")

    def test_all_topic_filters_are_requested_whenever_a_function_loads(self, tmp_path: Path) -> None:
        wanted: list[tuple[str, ...]] = []
        path = tmp_path / "hearing.py"
        path.write_text(
            "from edgewater import on_topic\n@on_topic('a')\ndef f(m): pass\n@on_topic('b/#')\ndef g(m): pass\n"
        )
        found = FunctionSupervisor(
            [FunctionSource(str(path))],
            lambda *_: None,
            SystemClock(),
            batch_rows=1,
            flush_interval_s=0.01,
            want=wanted.append,
        )
        try:
            polled(found, lambda: len(wanted) == 2)
            assert wanted == [("a",), ("a", "b/#")]
        finally:
            found.close()


class TestUnloadable:
    def test_subscription_result_after_close_is_ignored(self) -> None:
        """Otherwise an internal error would hide the message about the broken file."""
        found = supervisor([], lambda *_: None)
        found.close()
        found.on_subscription_result("a", "")
        assert found.wake_descriptor == -1

    def test_load_errors_of_all_sources_are_reported_when_none_loads(self, supervised: Any) -> None:
        found, _ = supervised("1 / 0\n", "import os\nos._exit(7)\n")
        polled(found, lambda: found.fatal_load_error)
        assert "functions_0.py:3: ZeroDivisionError" in found.fatal_load_error
        assert "ended with status 7" in found.fatal_load_error

    def test_load_errors_are_not_fatal_when_one_source_loads(self, supervised: Any) -> None:
        found, _ = supervised("1 / 0\n", TANK)
        polled(found, lambda: found.functions[0].starts > 1 and found.functions[1].state == "running")
        assert found.fatal_load_error == ""


class TestProtocolBreach:
    def test_acknowledging_an_input_that_was_never_sent_is_a_protocol_error(self) -> None:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        with ours, theirs:
            function = FunctionProcess(FunctionSource("x"), "x", 1, 1, start_process=lambda: (None, ours))  # type: ignore[arg-type, return-value]
            function.start(0.0, print)
            theirs.sendall(frames.encode(frames.InputAck()))
            with pytest.raises(DecodeError, match="never sent"):
                function.receive()

    @pytest.mark.parametrize(
        "data",
        [
            struct.pack("<I", 1 << 31),
            b"\x01\x00\x00\x00\xc1",
            frames.encode(frames.FunctionBatch("readings", 1, b"")) * 9,
        ],
    )
    def test_oversized_invalid_or_excess_frames_are_protocol_errors(self, data: bytes) -> None:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        with theirs:
            function = FunctionProcess(FunctionSource("x"), "x", 1, 1, start_process=lambda: (None, ours))  # type: ignore[arg-type, return-value]
            function.start(0.0, print)
            theirs.sendall(data)
            with pytest.raises(DecodeError):
                function.receive()
        ours.close()

    def test_acknowledgement_for_an_earlier_process_is_ignored(self) -> None:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            function = FunctionProcess(FunctionSource("x"), "x", 1, 1, start_process=lambda: (None, ours))  # type: ignore[arg-type, return-value]
            function.start(0.0, print)
            function.unacked_streams.append("readings")
            function.acknowledge_batch(function.run_number - 1, "")
            assert len(function.unacked_streams) == 1

    def test_restart_backoff_doubles_up_to_the_maximum(self) -> None:
        ours, theirs = socket.socketpair()
        ours.close()
        theirs.close()
        function = FunctionProcess(FunctionSource("x"), "x", 1, 1, start_process=lambda: (EndedProcess(), ours))
        pauses = []
        for _ in range(12):
            function.start(0.0, print)
            function.reap(0.0)
            pauses.append(function.start_at_s)
        assert pauses[:4] == [0.2, 0.4, 0.8, 1.6]
        assert pauses[-1] == RESTART_MAX_S

    def test_function_limit_fits_the_default_open_file_limit(self) -> None:
        """Each function needs a socket, both ends of a pipe, and perhaps a listening socket."""
        assert FUNCTIONS_MAX * 4 < 1024
