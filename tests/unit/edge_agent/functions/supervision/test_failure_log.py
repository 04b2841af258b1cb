"""The tracebacks and the output of real function processes, as the agent logs them."""

import logging
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.functions.starting.fork_server_client import ForkServerClient
from edge_agent.functions.supervision import exit_causes
from edge_agent.functions.supervision.failure_log import TRACEBACK_BYTES_MAX, TRACEBACK_LINES_MAX
from edge_agent.functions.supervision.process_handle import RESTART_MAX_S
from edge_agent.functions.supervision.supervisor import KILL_REPORTED_S
from edge_agent.functions.tracebacks import TRACEBACKS_MAX
from edge_agent.install import hardware
from tests.support.services.function_device import Device
from tests.support.services.http import call

DRIVER = "def read(number):\n    return b''[number] if number else 1 / number\n"
METER = "import driver\n@on_topic('in')\ndef meter(message): return driver.read(int(message.payload))\n"


@pytest.fixture(scope="module")
def fork_server() -> Iterator[ForkServerClient]:
    client = ForkServerClient()
    yield client
    client.close()


@pytest.fixture
def device(tmp_path: Path, fork_server: ForkServerClient) -> Iterator[Device]:
    (tmp_path / "driver.py").write_text(DRIVER)
    device = Device(tmp_path, fork_server)
    yield device
    device.supervisor.close()


def list_tracebacks(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.exc_text for record in caplog.records if record.exc_text and record.levelno == logging.WARNING]


def process_messages(device: Device, *numbers: int) -> None:
    device.publish(*numbers)
    (function,) = device.supervisor.functions
    device.wait(lambda: not function.inputs_in_flight and not function.mailbox)


def test_each_distinct_error_has_one_traceback_until_the_file_is_reloaded(
    device: Device, caplog: pytest.LogCaptureFixture
) -> None:
    device.start(METER)
    process_messages(device, 1, 2, 0, 3, 0)

    index_error, division_error = list_tracebacks(caplog)
    assert index_error.splitlines()[1].endswith("in meter")
    assert 'driver.py", line 2, in read' in index_error
    assert index_error.endswith("IndexError: index out of range")
    assert division_error.endswith("ZeroDivisionError: division by zero")

    version = device.state("meter")["version"]
    device.reload(METER + "# edited\n")
    device.wait(lambda: device.state("meter").get("version", version) != version)
    process_messages(device, 1)
    assert list_tracebacks(caplog)[2:] == [index_error]


@pytest.mark.parametrize(
    "text",
    ["import driver\ndriver.read(1)\n", "import driver\n@continuous\ndef meter():\n    yield driver.read(1)\n"],
    ids=["import", "continuous"],
)
def test_error_that_ends_the_process_has_one_traceback_over_restarts(
    device: Device, caplog: pytest.LogCaptureFixture, text: str
) -> None:
    device.create(text)
    for count in (1, 2):
        device.wait(lambda count=count: caplog.text.count("process ended") == count)
        device.clock.advance(RESTART_MAX_S)

    (traceback,) = list_tracebacks(caplog)
    assert 'driver.py", line 2, in read' in traceback
    assert "edge_agent/" not in traceback


def test_each_distinct_error_of_a_web_app_has_one_traceback(device: Device, caplog: pytest.LogCaptureFixture) -> None:
    device.start("import driver\ndef app(environ, start_response): driver.read(int(environ['PATH_INFO'][1:]))\n")
    port = int(device.state("file_0")["url"].rstrip("/").rpartition(":")[2])
    assert [call(port, "GET", f"/{number}").status for number in (1, 0, 2, 0)] == [500] * 4
    device.wait(lambda: device.state("file_0")["failed"] == 4)

    assert [text.splitlines()[-1].split(":")[0] for text in list_tracebacks(caplog)] == [
        "IndexError",
        "ZeroDivisionError",
    ]


def test_advice_that_only_the_traceback_suggests_stays_when_the_error_repeats(
    device: Device, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hardware, "explain_hardware_error", lambda text: "use --hardware" * ("driver.py" in text))
    device.start(METER)

    def has_repeated() -> bool:
        process_messages(device, 1)
        return caplog.text.count("function meter: IndexError") > 1

    device.wait(has_repeated)
    assert device.state("meter")["last_error"].endswith("); use --hardware")


def test_tracebacks_are_bounded_in_number_and_size(device: Device, caplog: pytest.LogCaptureFixture) -> None:
    device.start(
        "@on_topic('in')\ndef meter(message):\n"
        "    raise type(f'Error{int(message.payload)}', (Exception,), {})(('\\u00e9\\udcff' * 300 + '\\n') * 120)\n"
    )
    process_messages(device, *range(TRACEBACKS_MAX + 5))

    tracebacks = list_tracebacks(caplog)
    assert len(tracebacks) == TRACEBACKS_MAX
    assert "in meter" in tracebacks[0]
    assert max(len(text.encode()) for text in tracebacks) <= TRACEBACK_BYTES_MAX
    assert max(len(text.splitlines()) for text in tracebacks) <= TRACEBACK_LINES_MAX


def test_local_file_has_its_output_captured_and_the_secrets_of_its_config_masked(
    device: Device, caplog: pytest.LogCaptureFixture
) -> None:
    output: list[str] = []
    device.create(
        "from edgewater import config\n@every(60)\ndef meter():\n"
        "    print(config['host'], config['password'])\n"
        "    raise OSError('x' * 287 + config['password'])\n",
        config={"host": "plc-7", "password": "hunter2"},
    )
    device.supervisor.on_output = lambda _function, lines: output.extend(lines)
    device.wait(lambda: output and list_tracebacks(caplog))

    assert output == ["plc-7 ***"]
    assert list_tracebacks(caplog)[0].endswith("x***")
    assert "hunt" not in caplog.text


VICTIM = """
import ctypes, resource, signal, sys
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
signal.signal(signal.SIGUSR1, lambda *_: sys.exit("outside of a call"))
@on_topic('in')
def meter(message):
    1 / int(message.payload)
    {action}
"""
KILL = "os.kill(os.getpid(), 9)"


@pytest.mark.parametrize(
    ("action", "cause"),
    [
        (KILL, "killed by SIGKILL"),
        (f"{KILL} if os.fork() else time.sleep(600)", "killed by SIGKILL"),
        ("ctypes.string_at(0)", "crashed with SIGSEGV in native code"),
        ("os._exit(1)", "ended with status 1"),
    ],
)
def test_exit_names_its_cause_and_not_an_earlier_error(device: Device, action: str, cause: str) -> None:
    device.start(VICTIM.format(action=action))
    device.publish(0, 1)

    device.wait(lambda: device.state("meter")["state"] == "waiting")
    assert device.supervisor.problem == f"function meter: {cause}"


def test_error_outside_of_a_call_is_the_cause_of_the_exit(device: Device) -> None:
    device.start(VICTIM.format(action=""))
    process_messages(device, 1)
    os.kill(device.state("meter")["pid"], signal.SIGUSR1)

    device.wait(lambda: device.state("meter")["state"] == "waiting")
    assert "SystemExit: outside of a call" in device.supervisor.problem


@pytest.mark.parametrize(("samples", "cause"), [(1, "killed for lack of memory"), (2, "killed by SIGKILL")])
def test_kill_is_blamed_on_memory_only_after_a_recent_oom_kill_and_outlasts_the_restart(
    device: Device, monkeypatch: pytest.MonkeyPatch, samples: int, cause: str
) -> None:
    monkeypatch.setattr(exit_causes, "count_oom_kills", lambda: 7)
    device.start(VICTIM.format(action=""))
    monkeypatch.setattr(exit_causes, "count_oom_kills", lambda: 8)
    for _ in range(samples):
        device.clock.advance(exit_causes.SAMPLE_INTERVAL_S)
        device.poll()

    os.kill(device.state("meter")["pid"], signal.SIGKILL)
    device.wait(lambda: device.state("meter")["state"] == "waiting")
    device.clock.advance(RESTART_MAX_S)
    device.publish(1)
    device.wait(lambda: "restarted" in device.supervisor.problem)
    assert cause in device.supervisor.problem

    device.clock.advance(KILL_REPORTED_S)
    assert device.supervisor.problem == ""


def test_kernel_prefers_to_kill_a_function_over_the_agent(device: Device) -> None:
    device.start(METER)
    own_score = int(Path("/proc/self/oom_score_adj").read_text())
    score = int(Path(f"/proc/{device.state('meter')['pid']}/oom_score_adj").read_text())
    assert score == min(own_score + 500, 1000)


def test_import_error_names_packages_for_another_python(device: Device) -> None:
    (device.folder / "native-1.dist-info").mkdir()
    (device.folder / "native-1.dist-info" / "WHEEL").write_text("Tag: cp39-cp39-linux_aarch64\n")
    device.create("import native")

    device.wait(lambda: device.supervisor.fatal_load_error)
    assert "its packages are for Python 3.9" in device.supervisor.problem
