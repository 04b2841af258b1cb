"""Crash points, at which a process kills itself."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.wait import DEADLINE_S

ROOT = Path(__file__).resolve().parents[4]
CODE = """
from edgewater.system.crash_points import crash_point
for number in (1, 2, 3):
    print(number, flush=True)
    crash_point("other")
    crash_point("here")
"""


def _run(point: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "EDGEWATER_CRASH_POINT": point}
    return subprocess.run(
        [sys.executable, "-c", CODE], env=environment, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )


def test_process_is_killed_at_the_nth_pass_of_the_named_point() -> None:
    second, first = _run("here:2"), _run("here")
    assert (second.returncode, second.stdout) == (-signal.SIGKILL, "1\n2\n")
    assert (first.returncode, first.stdout) == (-signal.SIGKILL, "1\n")


def test_process_freezes_at_the_point_if_asked_and_dies_when_it_is_resumed() -> None:
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "EDGEWATER_CRASH_POINT": "here:2"}
    environment["EDGEWATER_CRASH_FREEZE"] = "1"
    with subprocess.Popen([sys.executable, "-c", CODE], env=environment, stdout=subprocess.PIPE) as process:
        _, status = os.waitpid(process.pid, os.WUNTRACED)
        process.send_signal(signal.SIGCONT)
        output, _ = process.communicate(timeout=DEADLINE_S)

    assert os.WIFSTOPPED(status)
    assert (process.returncode, output) == (-signal.SIGKILL, b"1\n2\n")


def test_process_survives_if_no_point_or_another_point_is_armed() -> None:
    assert _run("").returncode == 0
    assert _run("elsewhere:1").returncode == 0


def test_malformed_crash_point_is_an_error() -> None:
    """Otherwise a typo in a test would silently disable its crash."""
    found = _run("here:x")
    assert found.returncode == 1
    assert "write name or name:n" in found.stderr


ARMED_LATE = """
import os, sys
from pathlib import Path
from edgewater.system.crash_points import crash_point
file = Path(sys.argv[1])
for number in range(1, 9):
    print(number, flush=True)
    crash_point("here")
    if number == 3:
        file.write_text("elsewhere:2")
    if number == 5:
        file.write_text("here:2\\n")
"""


def test_crash_point_can_be_armed_by_file_while_running(tmp_path: Path) -> None:
    file = tmp_path / "point"
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "EDGEWATER_CRASH_POINT": f"@{file}"}
    found = subprocess.run(
        [sys.executable, "-c", ARMED_LATE, str(file)], env=environment, capture_output=True, text=True,
        timeout=DEADLINE_S, check=False,
    )  # fmt: skip
    assert (found.returncode, found.stdout.split()[-1]) == (-signal.SIGKILL, "7"), found.stderr
