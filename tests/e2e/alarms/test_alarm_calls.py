"""Kill the alarm service around a call, and count how often the function on a real agent runs."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import lake
from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

BOILER = 'from edgewater import every\n\n@every(1)\ndef boiler():\n    return {"temperature": 95.0}\n'
FUNCTION = """
from edgewater import on_topic

@on_topic("{0}/set")
def {0}(message):
    with open(message.json()["file"], "a") as file:
        file.write("x")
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
        ("alarms.call.before", "dose", 0, "unknown", 1),
        ("alarms.call.after", "valve", 2, "done", 2),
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
