"""Kill the alarm service or restart the function around a call, and count how often that runs on a real agent."""

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import lake
from edgewater.status.status_file import read_status
from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

BOILER = 'from edgewater import every\n\n@every(1)\ndef boiler():\n    return {"temperature": 95.0}\n'
FUNCTION = """
import os
from pathlib import Path
from edgewater import on_topic

@on_topic("{0}/set")
def {0}(message):
    with open(message.json()["file"], "a") as file:
        file.write("x")
    Path(message.json()["file"] + ".pid").write_text(str(os.getpid()))
"""
CALLS = '[[calls]]\nfunction = "valve"\nsafe = true\n[[calls]]\nfunction = "dose"\n'
ALARM = """
[[alarms]]
name = "{name}"
reading = "temperature"
above = 80
to = "{name}"

[to.{name}]
call = "{function}"
start = {{ file = "{file}" }}
expires = "1h"
"""


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Run a stack without an alarm service, and provide its directory. Its gateway starts at the first call."""
    folder = tmp_path_factory.mktemp("alarm-calls")
    files = {"boiler.py": BOILER, "valve.py": FUNCTION.format("valve"), "dose.py": FUNCTION.format("dose")}
    for name, text in {**files, "up.toml": f"gateway.port = 0\n{CALLS}"}.items():
        (folder / name).write_text(text)
    options = "--mqtt-port", "0", "--device", "boiler-7", "--config", str(folder / "up.toml")
    stack = RunningStack(folder / "data", *(str(folder / name) for name in files), *options).start()
    try:
        yield stack.directory
    finally:
        stack.interrupt()


def read_finished_calls(data: Path, receiver: str) -> list[dict[str, Any]]:
    snapshot = lake.open(data).snapshot()
    sql = "SELECT outcome, attempts FROM edgewater_calls WHERE receiver = ? AND finished_at IS NOT NULL"
    return snapshot.query(sql, [receiver]).dicts() if "edgewater_calls" in snapshot.tables else []


@pytest.mark.parametrize(
    ("point", "function", "runs", "outcome", "attempts"),
    [
        ("alarms.call.after", "dose", 1, "unknown", 1),
        pytest.param("alarms.call.before", "dose", 0, "unknown", 1, marks=pytest.mark.extended),
        pytest.param("alarms.call.after", "valve", 2, "done", 2, marks=pytest.mark.extended),
        ("alarms.call.before", "valve", 1, "done", 2),
    ],
)
def test_call_is_repeated_after_a_kill_only_if_it_is_safe(
    data: Path, tmp_path: Path, point: str, function: str, runs: int, outcome: str, attempts: int
) -> None:
    name, config, marks = f"{function}-{runs}", tmp_path / "alarms.toml", tmp_path / "marks"
    marks.touch()
    config.write_text(ALARM.format(name=name, function=function, file=marks) + CALLS)
    for words in (("try", name), ("test",)) if runs == 0 else ():
        assert run(edgewater("alarms", *words, "--config", config, "--dir", data)).returncode == 0
    command = edgewater("alarms", "run", "--config", config, "--dir", data)
    service = Product(tmp_path, "alarms", command, environment={"EDGEWATER_CRASH_POINT": point})
    with service:
        assert service.wait() == -signal.SIGKILL, service.tail()
    service.environment = {}
    with service:
        calls = until(lambda: read_finished_calls(data, name), what="the call's final outcome")
    assert (calls, len(marks.read_text())) == ([{"outcome": outcome, "attempts": attempts}], runs)


@pytest.mark.extended
def test_start_is_repeated_after_a_reload_and_after_a_crash_that_the_service_missed(data: Path, tmp_path: Path) -> None:
    def list_restart_events() -> list[str]:
        messages = map(json.loads, log.read_text().splitlines())
        return [message["event"] for message in messages if "boiler-7: valve restarted" in message["text"]]

    def list_gateway_events() -> list[str]:
        calls = (read_status(data / "run", "gateway") or {})["last_calls"]
        return [call["alarm"]["event"] for call in calls if call["alarm"]["rule"] == "gas" and call["status"] == 200]

    config, log, starts, ends = (tmp_path / name for name in ("alarms.toml", "log.jsonl", "starts", "ends"))
    log.touch()
    settings = ALARM.format(name="gas", function="valve", file=starts).replace('to = "gas"', 'to = ["gas", "log"]')
    settings += f'end = {{ file = "{ends}" }}\nrepeat_after_restart = true\n[to.log]\nfile = "{log}"\n{CALLS}'
    config.write_text(settings)
    service = Product(tmp_path, "alarms", edgewater("alarms", "run", "--config", config, "--dir", data))

    with service:
        until(lambda: read_finished_calls(data, "gas"), what="the start call", poll_s=0.2)
        (data.parent / "valve.py").write_text(FUNCTION.format("valve") + "# Edited.\n")
        until(lambda: list_restart_events() == ["raised", "ended"], what="the repeat after the reload", poll_s=0.2)
        assert service.terminate() == 0

    os.kill(int(starts.with_suffix(".pid").read_text()), signal.SIGKILL)
    with service:
        until(lambda: list_restart_events() == ["raised", "ended"] * 2, what="the repeat after the crash", poll_s=0.2)
        config.write_text(settings.replace("above = 80", "above = 100"))
        until(lambda: "end" in list_gateway_events(), what="the end call", poll_s=0.2)

    assert list_gateway_events() == ["end", "repeat", "repeat", "start"]
    assert (starts.read_text(), ends.read_text()) == ("xxx", "x")
