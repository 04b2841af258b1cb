"""Deploying, switching and removing real function processes. See also `test_reloads.py`."""

import dataclasses
import itertools
import os
import signal
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from edge_agent.functions.starting.fork_server_client import ForkServerClient
from edge_agent.functions.supervision.deployed_sources import (
    HUNG_AFTER_S,
    DeployedSource,
    DeploymentStatus,
    FunctionCounters,
)
from edge_agent.functions.supervision.process_handle import RESTART_MAX_S
from edge_agent.functions.supervision.reloads import RELOAD_TIMEOUT_S, URGENT_WAIT_S
from edge_agent.functions.supervision.stuck_calls import LOAD_TIMEOUT_S
from tests.support.services.function_device import HEADER, Device, listener
from tests.support.services.http import HttpCaller

ONCE = "@every(60)\ndef tank(): return {}\n"
NEIGHBOUR = "@every(60)\ndef neighbour(): pass\n"
FLASK_APP = """\
from flask import Flask, render_template
app = Flask(__name__)
@app.get("/")
def index(): return render_template("index.html")
@app.get("/fail")
def fail(): raise ValueError(app.secret_key)
app.secret_key = "hunter2"
app.run()
"""


class DeployedDevice(Device):
    """A device that accepts deployments. Each release is a folder, and its gates are in that folder."""

    def accept(self, *local_texts: str, **options: Any) -> None:
        self._numbers = itertools.count(1)
        self.output: list[str] = []
        self.create(*local_texts, accepts_deployments=True, **options)
        self.supervisor.on_output = lambda name, lines: self.output.extend(f"{name}: {line}" for line in lines)

    def deploy(
        self,
        text: str,
        name: str = "boiler",
        files: dict[str, str] | None = None,
        urgent: bool = False,
        **options: Any,
    ) -> DeployedSource:
        number = next(self._numbers)
        folder = self.folder / str(number)
        for file, content in {f"{name}.py": HEADER + text, **(files or {})}.items():
            (folder / file).parent.mkdir(parents=True, exist_ok=True)
            (folder / file).write_text(content)
        source = DeployedSource(str(folder / f"{name}.py"), bytes([number] * 8), (str(folder / "wheels"),), **options)
        self.supervisor.deploy(name, source, urgent=urgent)
        return source

    def status(self, name: str = "boiler") -> DeploymentStatus:
        return self.supervisor.deployment_status(name)

    def wait_for_state(self, state: str, name: str = "boiler") -> DeploymentStatus:
        self.wait(lambda: self.status(name).state == state)
        return self.status(name)

    def counters(self, function: str = "tank") -> FunctionCounters:
        return self.status().functions.get(function, FunctionCounters())


@pytest.fixture(scope="module")
def warm() -> Iterator[ForkServerClient]:
    parent = ForkServerClient()
    yield parent
    parent.close()


@pytest.fixture
def device(tmp_path: Path, warm: ForkServerClient) -> Iterator[DeployedDevice]:
    device = DeployedDevice(tmp_path, warm)
    yield device
    device.supervisor.close()


class TestSwitching:
    def test_each_release_has_its_own_version_packages_and_folder(self, device: DeployedDevice) -> None:
        text = "import waitress\n" + ONCE.format("waitress.NUMBER + int(open('offset').read())")
        device.accept()
        for number in (1, 2):
            device.deploy(text, files={"wheels/waitress.py": f"NUMBER = {number}", "offset": f"{number}0"})
            device.wait(lambda number=number: len(device.values) == number)
        assert (device.values, device.versions) == ([11, 22], [bytes([1] * 8), bytes([2] * 8)])

    def test_deployment_hides_the_local_file_until_it_is_removed(self, device: DeployedDevice) -> None:
        device.accept(ONCE.format(1), NEIGHBOUR)
        device.wait(lambda: device.values and device.state("neighbour"))
        neighbour_pid = device.state("neighbour")["pid"]
        source = device.deploy(ONCE.format(2), "file_0")
        device.wait(lambda: device.values == [1, 2])
        device.reload(ONCE.format(3))
        device.supervisor.deploy("file_0", source)
        device.poll()
        assert device.state("tank")["state"] == "running"
        device.supervisor.undeploy("file_0")
        assert device.status("file_0").state == "removing"
        device.wait(lambda: len(device.values) == 3)
        assert (device.values, device.status("file_0")) == ([1, 2, 3], None)
        assert device.state("neighbour")["pid"] == neighbour_pid

    def test_deployment_repairs_a_local_file_that_does_not_compile(self, device: DeployedDevice) -> None:
        device.accept("def f(:\n")
        device.wait(lambda: "SyntaxError" in device.supervisor.problem)
        device.deploy(ONCE.format(2), "file_0")
        device.wait(lambda: device.values == [2])
        assert device.supervisor.fatal_load_error == device.supervisor.problem == ""

    def test_local_file_that_is_hidden_from_the_start_never_runs(self, device: DeployedDevice) -> None:
        device.accept(ONCE.format(1))
        device.deploy(ONCE.format(2), "file_0")
        assert device.status("file_0").state == "loading"
        device.wait(lambda: device.values)
        assert device.values == [2]

    def test_only_the_last_revision_starts_and_only_after_the_old_call(self, device: DeployedDevice) -> None:
        device.accept()
        device.deploy("@every(60)\ndef tank():\n    block('call')\n    return 1\n")
        device.wait_at("1/call")
        for number in (2, 3):
            device.deploy(ONCE.format(number))
            device.poll()
        assert device.status() == DeploymentStatus("switching")
        device.open("1/call")
        device.wait(lambda: len(device.values) == 2)
        assert (device.values, device.versions) == ([1, 3], [bytes([1] * 8), bytes([3] * 8)])

    def test_messages_wait_through_a_revision_that_cannot_load(self, device: DeployedDevice) -> None:
        device.accept()
        device.deploy(listener())
        device.wait_for_state("running")
        device.deploy("import helper\n", files={"helper.py": "import missing_package\n"})
        status = device.wait_for_state("failed")
        assert status.load_error == "ModuleNotFoundError: No module named 'missing_package' (boiler.py:8)"
        device.publish(1, 2)
        device.deploy(listener())
        device.wait(lambda: device.values == [1, 2])
        assert device.counters("echo").messages == 2

    def test_removal_counts_queued_messages_even_while_another_deployment_fails(self, device: DeployedDevice) -> None:
        device.accept()
        for name, text in (("boiler", listener()), ("pump", NEIGHBOUR)):
            device.deploy(text, name)
            device.wait_for_state("running", name)
            device.deploy("1 / 0\n", name)
            device.wait_for_state("failed", name)
        device.publish(1, 2)
        device.supervisor.undeploy("boiler")
        device.wait(lambda: device.status() is None)
        assert (device.supervisor.losses.messages, device.filters[-1]) == (2, ())


class TestFullSpool:
    def fill_spool(self, device: DeployedDevice, rows: int) -> None:
        device.spool_is_full = True
        device.accept()
        device.deploy(ONCE.format(f"[('a', n) for n in range({rows})]"))
        device.wait(lambda: len(device.unanswered) == 8)

    def test_rollback_proceeds_after_a_limited_wait_and_loses_no_row(self, device: DeployedDevice) -> None:
        self.fill_spool(device, 9500)
        device.deploy(NEIGHBOUR, urgent=True)
        device.clock.advance(URGENT_WAIT_S - 1)
        device.wait(lambda: "spool" in device.status().problem)
        device.clock.advance(1)
        device.wait_for_state("running")
        assert (device.values, device.supervisor.losses.rows) == (list(range(9500)), 0)

        device.deploy(ONCE.format(-1))
        device.clock.advance(3600)
        device.wait(lambda: "spool" in device.status().problem)
        device.spool_is_full = False
        device.wait(lambda: device.values[-1] == -1)

    def test_answers_of_the_spool_do_not_reach_a_process_twice(self, device: DeployedDevice) -> None:
        self.fill_spool(device, 20_000)
        device.supervisor.undeploy("boiler")
        device.clock.advance(URGENT_WAIT_S)
        device.wait(lambda: len(device.unanswered) == 16)
        device.spool_is_full = False
        device.wait(lambda: device.status() is None)
        assert (device.values, device.supervisor.losses.rows) == (list(range(20_000)), 0)

    @pytest.mark.extended
    def test_removal_counts_the_rows_that_do_not_fit_into_memory(self, device: DeployedDevice) -> None:
        self.fill_spool(device, 20_000)
        device.supervisor.undeploy("boiler")
        device.clock.advance(URGENT_WAIT_S)
        device.wait(lambda: len(device.unanswered) == 16 and device.supervisor.functions[0].held_rows)
        device.clock.advance(RELOAD_TIMEOUT_S)
        device.wait(lambda: device.status() is None)
        assert (len(device.values), device.supervisor.losses.rows) == (16_000, 4000)


class TestLoadErrors:
    def test_file_that_hangs_on_import_fails_and_its_retry_does_not_delay_readiness(
        self, device: DeployedDevice
    ) -> None:
        device.accept()
        device.deploy("block('load')\n")
        device.wait_at("1/load")
        assert not device.supervisor.has_started
        device.clock.advance(LOAD_TIMEOUT_S)
        assert "did not finish loading" in device.wait_for_state("failed").load_error
        device.clock.advance(RESTART_MAX_S)
        device.poll()
        assert (device.supervisor.functions[0].state, device.supervisor.has_started) == ("starting", True)

    def test_agent_without_files_starts_nothing_and_survives_a_file_that_exits(self, device: DeployedDevice) -> None:
        device.accept()
        device.poll()
        assert (device.supervisor.functions, device.supervisor.has_started) == ([], True)
        device.deploy("os._exit(3)\n")
        assert device.wait_for_state("failed").load_error == "ended with status 3"
        assert not device.supervisor.fatal_load_error

    def test_name_of_another_file_fails_until_that_is_removed(self, device: DeployedDevice) -> None:
        device.accept()
        device.deploy(ONCE.format(1), "pump")
        device.wait_for_state("running", "pump")
        device.deploy(ONCE.format(2))
        assert "another file has a function tank" in device.wait_for_state("failed").load_error
        device.supervisor.undeploy("pump")
        device.wait(lambda: device.values == [1, 2])

    def test_rejected_trigger_is_a_load_error(self, device: DeployedDevice) -> None:
        device.accept("@on_stream('a', stream='b')\ndef forth(rows): pass\n")
        device.wait_for("forth")
        device.deploy("@on_stream('b', stream='a')\ndef back(rows): pass\n")
        assert "forth" in device.wait_for_state("failed").load_error

    def test_port_in_use_is_a_load_error_until_it_is_free(self, device: DeployedDevice) -> None:
        with socket.create_server(("127.0.0.1", 0)) as other_program:
            device.accept(port=other_program.getsockname()[1])
            device.deploy("def app(environ, start_response): pass\n")
            assert "cannot serve HTTP" in device.wait_for_state("failed").load_error
        device.clock.advance(RESTART_MAX_S)
        assert device.wait_for_state("running").functions["boiler"] == FunctionCounters(http=True)


class TestCounters:
    @pytest.mark.extended
    def test_counters_add_up_across_a_death_and_restart_with_each_revision(self, device: DeployedDevice) -> None:
        text = "@on_topic('in')\ndef tank(message): return [None, {'a': 1, 'b': 2}][int(message.payload)]\n"
        device.accept()
        device.deploy(text)
        device.wait_for_state("running")
        device.publish(0, 1, 2)
        device.wait(lambda: device.counters().calls == 3)
        assert device.counters().last_error == "IndexError: list index out of range (boiler.py:9)"
        os.kill(device.state("tank")["pid"], signal.SIGKILL)
        device.wait(lambda: device.counters().deaths)
        device.clock.advance(RESTART_MAX_S)
        device.publish(1)
        device.wait(lambda: device.counters().calls == 4)
        expected = {"calls": 4, "failed": 1, "calls_with_rows": 2, "rows": 4, "messages": 4, "deaths": 1}
        types = {"readings a number": 2, "readings b number": 2}
        assert device.counters() == FunctionCounters(**expected, types=types, last_error=device.counters().last_error)
        device.deploy(text)
        assert device.wait_for_state("running").functions == {"tank": FunctionCounters()}

    @pytest.mark.parametrize("stream", ["readings", "air"])
    def test_types_and_left_out_values_are_counted_by_call(self, device: DeployedDevice, stream: str) -> None:
        row = "{'value': 0, 'a': ['warming up', 1, 2.5, {'key': 'hunter2'}][int(message.payload)]}"
        text = f"@on_topic('in', stream={stream!r})\ndef tank(message): return {row}\n"
        device.accept()
        device.deploy(text, secrets={"key": "hunter2"})
        device.wait_for_state("running")
        device.publish(0, 1, 2, 3)
        device.wait(lambda: device.counters().calls == 4)

        counters = device.counters()
        assert (counters.types[f"{stream} a text"], counters.types[f"{stream} a number"]) == (1, 2)
        assert (counters.left_out, counters.calls_with_left_out) == (1, 1)
        assert "dict" in counters.left_out_reason
        assert "hunter2" not in counters.left_out_reason

    @pytest.mark.parametrize(
        "text",
        [
            "@every(0.01, timeout=0.2)\ndef tank(): block('call')\n",
            "@continuous(timeout=0.2)\ndef tank(): yield block('call')\n",
        ],
    )
    def test_timeout_counts_as_one_failed_call_and_not_as_a_death(self, device: DeployedDevice, text: str) -> None:
        device.accept()
        device.deploy("from edgewater import continuous\n" + text)
        device.wait(lambda: device.counters().timeouts)
        counters = device.counters()
        assert (counters.calls, counters.failed, counters.skipped, counters.deaths) == (1, 1, 0, 0)

    def test_pause_of_a_generator_lasts_from_its_last_yield(self, device: DeployedDevice) -> None:
        device.accept()
        device.deploy("from edgewater import continuous\n@continuous\ndef tank():\n    yield 1\n    block('call')\n")
        device.wait_for_state("running")
        device.wait(lambda: device.counters().calls == 1)
        device.clock.advance(100)
        device.wait(lambda: device.counters().pause_s >= 100)
        assert (device.counters().continuous, device.counters().hung) == (True, 0)

    @pytest.mark.parametrize(("interval_s", "hung"), [(1, 4), (2 * HUNG_AFTER_S, 2)])
    def test_call_that_does_not_return_keeps_counting_as_hung(
        self, device: DeployedDevice, interval_s: float, hung: int
    ) -> None:
        device.accept()
        device.deploy(f"@every({interval_s})\ndef tank(): block('call')\n")
        device.wait_for_state("running")
        device.wait_at("1/call")
        for _ in range(4):
            device.clock.advance(HUNG_AFTER_S)
            device.poll()
        assert (device.counters().hung, device.counters().interval_s) == (hung, interval_s)


class TestConfigAndOutput:
    def test_value_that_changes_only_its_type_restarts_the_function(self, device: DeployedDevice) -> None:
        device.accept()
        source = device.deploy(NEIGHBOUR, config={"limit": 1})
        device.wait_for_state("running")
        device.supervisor.deploy("boiler", dataclasses.replace(source, config={"limit": 1.0}))
        assert device.status().state == "switching"

    def test_secrets_override_config_which_overrides_the_header(self, device: DeployedDevice) -> None:
        header = "# /// script\n# [tool.edgewater]\n# config = { a = 1, b = 1, c = 1 }\n# ///\n"
        text = header + "from edgewater import config\n" + ONCE.format("[(k, int(config[k])) for k in 'abc']")
        device.accept(text, config={"a": 9})
        device.wait(lambda: device.values == [9, 1, 1])
        device.deploy(text, "file_0", config={"b": 2, "c": 2, "large": "x" * 500_000}, secrets={"c": "3"})
        device.wait(lambda: len(device.values) == 6)
        assert device.values[3:] == [1, 2, 3]

    def test_secret_is_masked_in_errors_the_log_and_all_output(
        self, device: DeployedDevice, caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
    ) -> None:
        device.accept()
        device.deploy(
            "from edgewater import config\n"
            "print('loading', config['pin'])\n"
            "os.system('echo subprocess ' + config['pin'] + ' >&2')\n"
            "print('unfinished', config['pin'], end='')\n"
            "raise ValueError(config['pin'])\n",
            secrets={"pin": "hunter2"},
        )
        assert device.wait_for_state("failed").load_error == "ValueError: *** (boiler.py:12)"
        assert device.output == ["boiler.py: loading ***", "boiler.py: subprocess ***", "boiler.py: unfinished ***"]
        assert capsys.readouterr().err == "loading ***\nsubprocess ***\nunfinished ***\n"
        assert "hunter2" not in caplog.text + str(device.supervisor.describe_functions())

    def test_long_secret_is_masked_in_an_error_that_shortens_it(self, device: DeployedDevice) -> None:
        device.accept()
        device.deploy("from edgewater import config\nint(config['jwt'])\n", secrets={"jwt": "hunter2" * 40})
        assert device.wait_for_state("failed").load_error.endswith("base 10: '*** (boiler.py:9)")

    def test_secret_is_masked_in_a_warning_about_a_value(
        self, device: DeployedDevice, caplog: pytest.LogCaptureFixture
    ) -> None:
        device.accept()
        device.deploy(ONCE.format("{'a': ['hunter2']}"), secrets={"pin": "hunter2"})
        device.wait(lambda: "['***']" in caplog.text)
        device.supervisor.stop()
        device.wait(lambda: device.supervisor.has_stopped)
        assert "['***']" in device.supervisor.problem

    @pytest.mark.extended
    def test_flask_file_keeps_its_port_across_a_switch_and_its_tracebacks_are_masked(
        self, device: DeployedDevice, caplog: pytest.LogCaptureFixture
    ) -> None:
        device.accept()
        device.deploy(FLASK_APP, files={"templates/index.html": "old"})
        device.wait_for_state("running")
        port = int(device.state("boiler")["url"].rpartition(":")[2])
        device.deploy("block('load')\n" + FLASK_APP, files={"templates/index.html": "new"}, secrets={"key": "hunter2"})
        device.wait_at("2/load")
        with HttpCaller(port) as waiting:
            waiting.send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            device.open("2/load")
            device.wait_for_state("running")
            assert waiting.answer().body == b"new"
            assert waiting.request("GET", "/fail").status == 500
        device.wait(lambda: device.counters("boiler").failed)
        assert (device.counters("boiler").calls, device.counters("boiler").http) == (2, True)
        assert "ValueError: ***" in device.counters("boiler").last_error
        assert "ValueError: ***" in caplog.text.partition("Traceback")[2]
        assert "hunter2" not in caplog.text + "".join(device.output)
        device.supervisor.undeploy("boiler")
        device.wait(lambda: device.status() is None)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port)).close()
