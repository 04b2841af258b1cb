"""Test that a process forked by the support code behaves like one that is executed."""

import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.forked import ForkedProcess, run
from tests.support.wait import until

pytestmark = pytest.mark.extended

TOLD = """
import os, sys
print(sys.argv[1:], sys.stdin.read(), os.getcwd(), os.environ.get("SAID"), __name__)
print(open("/proc/self/cmdline").read().rstrip("\\0").split("\\0")[1:2], os.getppid() == int(sys.argv[1]))
print("wrong", file=sys.stderr)
"""
PARENT = f"""
import os, subprocess, sys, tempfile
with tempfile.TemporaryDirectory() as folder:
    done = subprocess.run(
        [sys.executable, "-c", {TOLD!r}, str(os.getpid())], input="in", cwd=folder, env={{"SAID": "yes"}},
        capture_output=True, text=True, start_new_session=True
    )
    assert os.path.isdir(folder), "a child has removed it"
print(done.stdout.replace(folder, "FOLDER").replace(str(os.getpid()), "PID"), done.stderr, done.returncode)
"""


def test_forked_program_and_its_child_see_the_same_inputs_as_executed_ones(tmp_path: Path) -> None:
    command = [sys.executable, "-c", PARENT]
    executed = subprocess.run(command, capture_output=True, text=True, check=True, cwd=tmp_path)
    forked = run(command, cwd=tmp_path)
    assert (forked.stdout, forked.stderr, forked.returncode) == (executed.stdout, executed.stderr, 0)
    assert "['PID'] in FOLDER yes __main__" in forked.stdout


def test_child_of_a_forked_program_gets_its_preloaded_library() -> None:
    child = [sys.executable, "-c", "print(open('/proc/self/maps').read())"]
    code = f"import subprocess; subprocess.run({child!r}, env={{'LD_PRELOAD': 'libBrokenLocale.so.1'}}, check=True)"
    assert "libBrokenLocale" in run([sys.executable, "-c", code]).stdout


@pytest.mark.parametrize(
    ("code", "status"),
    [
        ("pass", 0),
        ("raise SystemExit", 0),
        ("import sys; sys.exit(3)", 3),
        ("import sys; sys.exit('why')", 1),
        ("1 / 0", 1),
        ("import os; os.kill(os.getpid(), 9)", -signal.SIGKILL),
        ("raise KeyboardInterrupt", -signal.SIGINT),
    ],
)
def test_forked_program_exits_with_the_same_status_and_message_as_an_executed_one(code: str, status: int) -> None:
    command = [sys.executable, "-c", code]
    executed = subprocess.run(command, capture_output=True, text=True, check=False)
    forked = run(command)
    assert forked.returncode == executed.returncode == status
    assert forked.stderr.splitlines()[-1:] == executed.stderr.splitlines()[-1:]


def test_forked_program_and_its_child_are_killed_on_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    with tempfile.TemporaryDirectory() as folder:
        pid_file, wait = Path(folder, "pid"), ForkedProcess.wait

        def wait_once_the_child_runs(process: ForkedProcess, timeout: float | None = None) -> int:
            until(lambda: pid_file.exists() and pid_file.read_text(), what="the child")
            return wait(process, timeout)

        monkeypatch.setattr(ForkedProcess, "wait", wait_once_the_child_runs)
        child = f"import os, time; open({folder!r} + '/pid', 'w').write(str(os.getpid())); time.sleep(3600)"
        code = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {child!r}])"
        with pytest.raises(subprocess.TimeoutExpired):
            run([sys.executable, "-c", code], timeout=0.1)
        state = Path("/proc", pid_file.read_text(), "stat")
        until(lambda: not state.exists() or state.read_text().rpartition(")")[2].split()[0] == "Z", what="its end")
