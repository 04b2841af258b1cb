"""The tracebacks and the output of real function processes, as the agent logs them."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.functions.failure_log import TRACEBACK_BYTES_MAX, TRACEBACK_LINES_MAX
from edge_agent.functions.fork_server_client import ForkServerClient
from edge_agent.functions.process_handle import RESTART_MAX_S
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
