"""FunctionKit, and its agreement with a real function process."""

import subprocess
import sys
import types
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from edge_agent.functions import ipc_messages as frames
from edge_agent.functions.loader import load_file
from edge_agent.functions.runner.function_runner import FunctionRunner
from edgewater.errors import EdgewaterError, RejectError, StopError
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.system.clock import ManualClock
from edgewater.testing import FunctionKit

Make = Callable[..., FunctionKit]
HEAD = "from edgewater import child, continuous, every, on_stream, on_topic, readings, state_dir\n"


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Make]:
    """A factory that creates a kit from the source code of function files, and closes it after the test."""
    kits = ExitStack()

    def made(*texts: str, **options: Any) -> FunctionKit:
        paths = []
        for number, text in enumerate(texts):
            paths.append(tmp_path / f"kit_functions_{number}.py")
            paths[-1].write_text(HEAD + text)
        return kits.enter_context(FunctionKit(*paths, **options))

    with kits:
        yield made


@pytest.mark.parametrize("collection", ["gc.collect()", "asyncio.run(collect())", "pass"])
def test_kit_that_is_never_closed_ends_its_async_function_without_a_warning(tmp_path: Path, collection: str) -> None:
    (tmp_path / "meter.py").write_text(
        HEAD + "@continuous\nasync def meter():\n"
        "    folder = state_dir()\n    try:\n        while True: yield 1\n"
        "    finally:\n        print(folder.is_dir(), folder)\n"
    )
    script = (
        "import asyncio, gc\nfrom edgewater.testing import FunctionKit\n"
        "async def collect(): gc.collect()\n"
        "gc.disable()\ncycle = [FunctionKit('meter.py')]\ncycle[0].pull()\ncycle.append(cycle)\ndel cycle\n"
    )

    command = [sys.executable, "-W", "error", "-c", script + collection]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)

    assert result.stderr == ""
    existed, _, folder = result.stdout.strip().partition(" ")
    assert (existed, Path(folder).exists()) == ("True", False)


class TestTime:
    def test_advance_calls_each_timer_at_its_due_times(self, make: Make) -> None:
        kit = make("@every(2)\ndef a(): return 1\n@every(3)\ndef b(): return 2\n")
        start = kit.time_us
        kit.advance(6)
        found = [(row["name"], (row["ts"] - start) / 1e6) for row in kit.rows()]
        assert sorted(found) == [("a", 0), ("a", 2), ("a", 4), ("a", 6), ("b", 0), ("b", 3), ("b", 6)]
        assert kit.time_us == start + 6_000_000

    def test_functions_are_not_called_before_the_first_advance(self, make: Make) -> None:
        kit = make("@every(1)\ndef a(): return 1\n")
        assert kit.rows() == []
        kit.advance(0)
        assert len(kit.rows()) == 1
        kit.advance(0.5)
        assert len(kit.rows()) == 1

    @pytest.mark.parametrize("seconds", [-1, float("nan")])
    def test_advance_rejects_negative_or_nan_seconds(self, make: Make, seconds: float) -> None:
        with pytest.raises(RejectError, match="must not be negative"):
            make("@every(1)\ndef a(): return 1\n").advance(seconds)

    def test_each_kit_starts_with_fresh_module_state(self, make: Make) -> None:
        text = "count = 0\n@every(1)\ndef a():\n    global count\n    count += 1\n    return count\n"
        for _ in range(2):
            kit = make(text)
            kit.advance(1)
            assert [row["value"] for row in kit.rows()] == [1, 2]


class TestMessages:
    def test_publish_encodes_payloads_and_returns_the_subscriber_count(self, make: Make) -> None:
        kit = make('@on_topic("a/#", stream="s")\ndef f(m): return {"t": m.topic, "p": m.text(), "at": m.time_us}\n')
        kit.advance(1)
        for payload in (b"x", "ü", 1.5, {"a": [None]}, None):
            assert kit.publish("a/b", payload) == 1
        assert kit.publish("b", b"") == 0
        assert [row["p"] for row in kit.rows("s")] == ["x", "ü", "1.5", '{"a": [null]}', "null"]
        assert {row["at"] for row in kit.rows("s")} == {kit.time_us}

    @pytest.mark.parametrize(("topic", "payload"), [("a/#", b""), ("", b""), ("a", object()), ("a", {1j: 2})])
    def test_publish_rejects_an_invalid_topic_or_payload(self, make: Make, topic: str, payload: Any) -> None:
        with pytest.raises(EdgewaterError):
            make('@on_topic("#/a"[1:] + "a", stream="s")\ndef f(m): return {"a": 1}\n').publish(topic, payload)

    def test_rows_flow_through_on_stream_chains_across_files(self, make: Make) -> None:
        kit = make(
            '@on_topic("a")\ndef f(m): return float(m.text())\n',
            '@on_stream("readings", stream="two")\ndef g(rows): return [{"x": r["value"] * 2} for r in rows]\n'
            '@on_stream("two", stream="three")\ndef h(rows):\n    for r in rows:\n        yield {"x": r["x"] + 1}\n',
        )
        kit.publish("a", "5")
        kit.publish("a", "6")
        assert [row["x"] for row in kit.rows("three")] == [11.0, 13.0]
        assert kit.functions == ("f", "g", "h")
        kit.clear()
        assert kit.rows("three") == []

    def test_coroutines_and_async_generators_run_on_a_persistent_event_loop(self, make: Make) -> None:
        text = (
            "import asyncio\nloops = set()\n"
            '@on_topic("a")\nasync def f(m):\n    await asyncio.sleep(0)\n'
            "    loops.add(id(asyncio.get_running_loop()))\n"
            "    return len(loops)\n"
            '@on_topic("b", stream="s")\nasync def g(m):\n    for x in "ab":\n        await asyncio.sleep(0)\n'
            '        yield {"x": x}\n'
        )
        with make(text) as kit:
            kit.publish("a", b"")
            kit.publish("a", b"")
            kit.publish("b", b"")
            assert [row["value"] for row in kit.rows()] == [1.0, 1.0]
            assert [row["x"] for row in kit.rows("s")] == ["a", "b"]

    def test_async_continuous_function_runs_its_finally_block_at_a_stop(self, make: Make, capsys) -> None:
        text = (
            "import asyncio\nfrom edgewater import continuous\n"
            "@continuous\nasync def f():\n    try:\n        yield 1\n"
            "    finally:\n        await asyncio.sleep(0.001)\n        print('disconnected')\n"
        )
        with make(text) as kit:
            kit.pull()
        assert capsys.readouterr().out == "disconnected\n"


class TestErrors:
    def test_function_exception_propagates_with_the_agents_message_as_a_note(self, make: Make) -> None:
        kit = make("@every(1)\ndef a():\n    raise KeyError('sensor')\n")
        with pytest.raises(KeyError) as raised:
            kit.advance(0)
        (note,) = raised.value.__notes__
        assert "function a: KeyError: 'sensor'" in note
        assert "kit_functions_0.py:4" in note
        with pytest.raises(KeyError):
            kit.advance(1)

    def test_invalid_value_warns_once_and_other_values_are_kept(self, make: Make) -> None:
        kit = make('@every(1, stream="s")\ndef a():\n    return {"x": {1}, "y": 2}\n')
        with pytest.warns(UserWarning, match=r"column 'x' of function a .*kit_functions_0.py:2\)") as warned:
            kit.advance(1)
        assert len(warned) == 1
        assert [row["y"] for row in kit.rows("s")] == [2, 2]

    def test_keys_for_the_time_and_the_device_warn_once_and_stay_readings(self, make: Make) -> None:
        kit = make('@every(1)\ndef a():\n    return {"device": "m1", "ts": 1700000000, "time": 0.3}\n')
        with pytest.warns(UserWarning, match=r"is taken as a reading.*kit_functions_0.py:2\)") as warned:
            kit.advance(1)
        assert [str(warning.message).split("'")[1] for warning in warned] == ["ts", "device"]
        assert [row["name"] for row in kit.rows()] == ["ts", "time"] * 2

    def test_booleans_become_numbers_strings_go_to_readings_text_and_none_is_skipped(self, make: Make) -> None:
        kit = make('@every(1)\ndef a():\n    return {"t": 71.5, "state": "on", "mode": "idle", "humidity": None}\n')
        kit.advance(0)
        assert [(row["name"], row["value"]) for row in kit.rows()] == [("t", 71.5), ("state", 1.0)]
        assert [(row["name"], row["value"]) for row in kit.rows("readings_text")] == [("mode", "idle")]

    def test_kit_rejects_cycles_duplicate_names_and_missing_files(self, make: Make, tmp_path: Path) -> None:
        a_to_b = '@on_stream("a", stream="b")\ndef f(rows): pass\n'
        with pytest.raises(RejectError, match="cycle"):
            make(a_to_b, '@on_stream("b", stream="a")\ndef g(rows): pass\n')
        with pytest.raises(RejectError, match="rename one"):
            make(a_to_b, a_to_b)
        with pytest.raises(RejectError, match="needs a function file"):
            FunctionKit()
        with pytest.raises(StopError, match="does not exist"):
            FunctionKit(tmp_path / "missing.py")
        with pytest.raises(SyntaxError):
            make("def broken(:\n")


SHARED = """\
level = 0
@every(1, stream="measured")
def measure():
    global level
    level = 5
@every(1)
def act(): return level
"""
COUNTER = """\
path = state_dir() / "count"
@every(1)
def count():
    with path.open("a") as file: file.write("x")
    return len(path.read_text())
"""


class TestLikeADevice:
    def test_functions_of_one_file_share_no_variable(self, make: Make) -> None:
        kit = make(SHARED)
        kit.advance(1)
        assert [row["value"] for row in kit.rows()] == [0, 0]

    def test_variable_that_an_imported_module_shares_causes_a_warning(self) -> None:
        module = types.ModuleType("shared_level")
        exec(HEAD + SHARED, vars(module))  # noqa: S102 - this is what an import does
        with FunctionKit(module) as kit, pytest.warns(UserWarning, match="assigns shared_level.level, which act uses"):
            kit.advance(0)

    def test_state_survives_a_restart_and_belongs_to_one_kit(self, make: Make) -> None:
        for _ in range(2):
            with make(COUNTER) as kit:
                kit.advance(1)
                kit.restart()
                kit.advance(0)
                assert [row["value"] for row in kit.rows()] == [1, 2, 3]

    def test_each_file_has_its_own_state_folder_until_the_kit_is_closed(self, make: Make) -> None:
        with make(*(f"@every(1)\ndef {name}(): return str(state_dir())\n" for name in "ab")) as kit:
            kit.advance(0)
            folders = {Path(row["value"]) for row in kit.rows("readings_text")}
            assert [folder.is_dir() for folder in folders] == [True, True]
        assert not any(folder.exists() for folder in folders)

    def test_hung_call_raises_although_the_driver_catches_errors(self, make: Make) -> None:
        kit = make(
            "import time\n@every(1, timeout=0.05)\ndef a():\n"
            "    while True:\n        try: time.sleep(999)\n        except Exception: pass\n"
        )
        with pytest.raises(TimeoutError, match=r"timeout of 0\.05 s"):
            kit.advance(0)

    @pytest.mark.parametrize(("prefix", "wait"), [("", "time.sleep(999)"), ("async ", "await asyncio.sleep(999)")])
    def test_hung_call_runs_its_finally_block_and_keeps_its_rows(self, make: Make, prefix: str, wait: str) -> None:
        kit = make(
            f"import asyncio, time\n@every(1, timeout=1)\n{prefix}def a():\n"
            f"    try:\n        yield 'valve', 1\n        {wait}\n    finally: yield 'valve', 0\n"
        )
        with pytest.raises(TimeoutError):
            kit.advance(0)
        assert [row["value"] for row in kit.rows()] == [1, 0]

    @pytest.mark.parametrize("prefix", ["", "async "])
    def test_call_that_raises_keeps_the_rows_that_it_has_yielded(self, make: Make, prefix: str) -> None:
        kit = make(f"@every(1)\n{prefix}def a():\n    yield 'n', 1\n    yield child('m1', 2)\n    raise OSError\n")
        for _ in range(2):
            with pytest.raises(OSError, match="the agent would say"):
                kit.advance(1)
        assert [(row.get("device"), row["value"]) for row in kit.rows()] == [(None, 1), ("m1", 2)] * 2

    def test_invalid_row_of_a_failed_call_does_not_hide_its_exception(self, make: Make) -> None:
        kit = make("@every(1)\ndef a():\n    yield 5\n    raise OSError('unplugged')\n")
        with pytest.warns(UserWarning, match="rows of a failed call"), pytest.raises(OSError, match="unplugged"):
            kit.advance(0)

    def test_pull_takes_rows_from_a_continuous_function_and_its_end_is_an_error(self, make: Make) -> None:
        kit = make("@continuous\ndef a():\n    yield 1\n    yield child('m1', 2)\n")
        kit.advance(10)
        assert kit.rows() == []
        kit.pull(2)
        assert [(row.get("device"), row["value"]) for row in kit.rows()] == [(None, 1), ("m1", 2)]
        with pytest.raises(RejectError, match="has ended"):
            kit.pull()

    @pytest.mark.parametrize(("immediate", "sizes"), [(True, [1, 1, 1]), (False, [3])])
    def test_only_an_immediate_reader_is_called_for_each_call(
        self, make: Make, immediate: bool, sizes: list[int]
    ) -> None:
        kit = make(
            "@every(0.0625)\ndef a(): return 1\n"
            f"@on_stream('readings', stream='s', immediate={immediate})\ndef b(rows): return {{'n': len(rows)}}\n"
        )
        kit.advance(0.125)
        assert [row["n"] for row in kit.rows("s")] == sizes

    @pytest.mark.parametrize(
        ("text", "message"),
        [
            ("@continuous\ndef a(): return 1\n", "has no yield"),
            ("@continuous('events')\ndef a(): yield 1\n", "stream='events'"),
            ("@every(1, timeout=0)\ndef a(): pass\n", "more than 0"),
            ("@on_topic('a', timeout='5')\ndef a(message): pass\n", "more than 0"),
        ],
    )
    def test_wrong_declaration_is_refused(self, make: Make, text: str, message: str) -> None:
        with pytest.raises(RejectError, match=message):
            make(text)


class TestSources:
    def test_imported_module_is_accepted_as_a_source(self) -> None:
        from edge_agent.functions import host

        kit = FunctionKit(host)
        kit.advance(0.2)
        assert {row["name"] for row in kit.rows()} > {"load_1m"}

    def test_wsgi_app_is_exposed_and_not_listed_as_a_function(self, make: Make) -> None:
        text = "def app(environ, start_response):\n    return [b'hello']\n"
        kit = make(text + "@every(1)\ndef a(): return 1\n")
        assert kit.app is not None
        assert kit.app({}, None) == [b"hello"]
        assert kit.functions == ("a",)
        assert make(text).app is not None

    @pytest.mark.parametrize(
        "text",
        ["app = 5\n", "def app(): pass\n", "class app: pass\n", "application = None\n", "@every(1)\ndef app(): pass\n"],
    )
    def test_non_wsgi_object_named_app_is_ignored(self, make: Make, text: str) -> None:
        assert make(text + "@every(1)\ndef a(): return 1\n").app is None

    def test_wsgi_app_is_named_after_its_file_with_a_suffix_on_conflict(self, tmp_path: Path) -> None:
        path = tmp_path / "pump_page.py"
        path.write_text("def application(environ, start_response): return []\n")
        assert list(load_file(path).functions) == ["pump_page"]
        path.write_text(HEAD + "def app(environ, start_response): return []\n@every(1)\ndef pump_page(): pass\n")
        assert list(load_file(path).functions) == ["pump_page", "pump_page.app"]

    def test_file_that_would_shadow_a_standard_module_is_rejected(self, tmp_path: Path) -> None:
        path = tmp_path / "json.py"
        path.write_text(HEAD + "@every(1)\ndef a(): pass\n")
        with pytest.raises(RejectError, match=r"my_json\.py"):
            load_file(path)

    def test_proxy_that_raises_on_attribute_access_is_ignored(self, make: Make) -> None:
        """Flask's `request` is such an object."""
        text = "class P:\n    def __getattr__(self, name): raise RuntimeError(name)\np = P()\n"
        assert make(text + "@every(1)\ndef a(): return 1\n").functions == ("a",)


class AgentOfOneProcess:
    """A fake channel for a runner. It delivers messages, acknowledges batches and advances the clock."""

    has_buffered_message = True  # There is no socket for an event loop to wait on.

    def __init__(self, clock: ManualClock, things: list[Any], end_s: float) -> None:
        self.clock, self.things, self.end_s = clock, things, end_s
        self.sent: list[Any] = []
        self.owed = 0

    def send(self, message: Any) -> None:
        """Record the message. A batch is acknowledged by a later `receive()`."""
        self.sent.append(message)
        self.owed += isinstance(message, frames.FunctionBatch)

    def receive(self, timeout_s: float) -> Any:
        """Return an acknowledgement, a message that is due, Stop at the end, or None after `timeout_s`."""
        if self.owed:
            self.owed -= 1
            return frames.BatchAck()
        now_s = self.clock.monotonic_s()
        next_s = self.things[0][0] if self.things else self.end_s
        if next_s - now_s <= timeout_s:
            self.clock.advance(max(0.0, next_s - now_s))
            return self.things.pop(0)[1] if self.things else frames.Stop()
        self.clock.advance(max(0.0, timeout_s))
        return None


@pytest.mark.parametrize(
    ("text", "stream"),
    [
        ('@every(0.5, stream="s")\ndef f(): return {"a": 1, "b": "x"}\n', "s"),
        ('@every(0.3)\ndef f(): return 2.5\n', "readings"),
        ('@on_topic("t/+", stream="s")\ndef f(m): return [{"a": m.topic}, {"b": m.json()}]\n', "s"),
        ('@on_topic("t/+")\nasync def f(m): return [("a", m.json()), (1700000000000000, "b", 1)]\n', "readings"),
    ],
)  # fmt: skip
def test_kit_and_function_process_produce_the_same_rows(make: Make, tmp_path: Path, text: str, stream: str) -> None:
    kit = make(text, start_us=ManualClock().time_us())
    messages = [(0.7, "t/a", b"1"), (1.4, "t/b", b"2"), (1.9, "u", b"3")]
    clock = ManualClock()
    things = [
        (at_s, frames.TopicInput(topic, payload, 0)) for at_s, topic, payload in messages if topic.startswith("t/")
    ] if "on_topic" in text else []  # fmt: skip
    channel = AgentOfOneProcess(clock, things, 2.05)
    path = tmp_path / "kit_functions_0.py"
    runner = FunctionRunner(channel, frames.Load(False, str(path), "", 1000, 0.2), load_file(path), clock)  # type: ignore[arg-type]
    runner.run()
    sent = [
        row
        for each in channel.sent
        if isinstance(each, frames.FunctionBatch)
        for row in decode_rows(each.body, each.rows)
    ]
    at_s = 0.0
    for next_s, topic, payload in messages:
        kit.advance(next_s - at_s)
        kit.publish(topic, payload)
        at_s = next_s
    kit.advance(2.05 - at_s)
    assert sent
    assert [{**row, "ts": 0} for row in kit.rows(stream)] == [{**row, "ts": 0} for row in sent]
    for mine, theirs in zip(kit.rows(stream), sent, strict=True):
        assert abs(mine["ts"] - theirs["ts"]) <= 1
    assert len([each for each in channel.sent if isinstance(each, frames.InputAck)]) == (
        2 if things or "topic" in text else 0
    )


def test_module_without_a_file_is_accepted_as_a_source() -> None:
    from edgewater import every

    module = types.ModuleType("by_hand")

    def tank() -> float:
        return 4.0

    tank.__module__ = "by_hand"
    module.tank = every(1)(tank)  # type: ignore[attr-defined]
    kit = FunctionKit(module)
    kit.advance(0)
    assert kit.rows()[0]["value"] == 4.0
