"""The fork server: forked processes behave like spawned ones, and none outlives the agent."""

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from edge_agent.functions.ipc_messages import FunctionBatch
from edge_agent.functions.starting import fork_server_client as warm_module
from edge_agent.functions.starting.fork_server_client import ForkServerClient
from edge_agent.functions.supervision.supervisor import BatchToken, FunctionSource, FunctionSupervisor
from edgewater.system.clock import SystemClock
from tests.support.processes import ROOT
from tests.support.wait import DEADLINE_S, until

TANK = """
from edgewater import every
@every(0.05)
def tank():
    return {"level": 1}
"""


@pytest.fixture
def warm() -> Iterator[ForkServerClient]:
    """A fork server client that is closed after the test."""
    found = ForkServerClient()
    yield found
    found.close()


def supervised(warm: ForkServerClient, *paths: Path) -> tuple[FunctionSupervisor, list[FunctionBatch]]:
    """Create a supervisor that uses the fork server, together with a list of the batches that it receives."""
    batches: list[FunctionBatch] = []

    def submit(token: BatchToken, _function: str, _version: bytes, batch: FunctionBatch) -> None:
        batches.append(batch)
        supervisor.acknowledge_batch(token, "")

    supervisor = FunctionSupervisor(
        [FunctionSource(str(path)) for path in paths],
        submit,
        SystemClock(),
        batch_rows=10,
        flush_interval_s=0,
        start=warm.start,
    )
    return supervisor, batches


def alive(pid: int) -> bool:
    """Return True if the process is running and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


def poll_until(supervisor: FunctionSupervisor, condition: object, timeout_s: float = DEADLINE_S) -> None:

    def holds() -> bool:
        supervisor.poll(0.05)
        return bool(condition())  # type: ignore[operator]  # a function without arguments

    until(holds, timeout_s)


def test_forked_functions_run_in_their_own_sessions_and_stop_on_request(tmp_path: Path, warm: ForkServerClient) -> None:
    for name in ("one", "two"):
        (tmp_path / f"{name}.py").write_text(TANK.replace("tank", name))
    supervisor, batches = supervised(warm, tmp_path / "one.py", tmp_path / "two.py")
    poll_until(supervisor, lambda: len(batches) > 6)
    pids = [state["pid"] for state in supervisor.describe_functions()]
    assert all(os.getsid(pid) == pid for pid in pids)
    assert {Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1] for pid in pids} == {str(warm.pid)}
    supervisor.stop()
    poll_until(supervisor, lambda: supervisor.has_stopped)
    assert not any(alive(pid) for pid in pids)
    assert supervisor.all_functions_stopped
    supervisor.close()


def test_wait_returns_the_exit_status_or_the_signal(tmp_path: Path, warm: ForkServerClient) -> None:
    process, connection = warm.start()
    connection.close()
    assert process.wait() == 0
    process, connection = warm.start()
    process.kill_group()
    assert process.wait() == -signal.SIGKILL
    connection.close()
    process.kill_group()  # of a process that is no more: nothing happens


def test_kill_group_also_kills_a_functions_subprocesses(tmp_path: Path, warm: ForkServerClient) -> None:
    (tmp_path / "parent.py").write_text(
        "import subprocess\nfrom edgewater import every\n@every(100)\ndef parent():\n"
        "    child = subprocess.Popen(['sleep', '100'])\n"
        f"    open({str(tmp_path / 'pid')!r}, 'w').write(str(child.pid))\n"
    )
    supervisor, _ = supervised(warm, tmp_path / "parent.py")
    poll_until(supervisor, lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text())
    grandchild = int((tmp_path / "pid").read_text())
    assert alive(grandchild)
    supervisor.functions[0].kill()
    until(lambda: not alive(grandchild))
    supervisor.close()


def test_functions_restart_through_a_new_fork_server_after_it_is_killed(tmp_path: Path, warm: ForkServerClient) -> None:
    (tmp_path / "tank.py").write_text(TANK)
    supervisor, batches = supervised(warm, tmp_path / "tank.py")
    poll_until(supervisor, lambda: batches)
    first, child = warm.pid, supervisor.describe_functions()[0]["pid"]
    os.kill(first, signal.SIGKILL)
    until(lambda: not alive(child), what="the end of the child")
    poll_until(
        supervisor,
        lambda: (
            supervisor.describe_functions()[0]["starts"] == 2
            and supervisor.describe_functions()[0]["state"] == "running"
        ),
    )
    seen = len(batches)
    poll_until(supervisor, lambda: len(batches) > seen)
    assert warm.pid not in (0, first)
    supervisor.close()


def test_unresponsive_fork_server_is_killed_and_replaced(
    warm: ForkServerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    process, connection = warm.start()
    first = warm.pid
    os.kill(first, signal.SIGSTOP)
    assert warm._server is not None
    warm._server.control.settimeout(0.2)
    other, other_connection = warm.start()
    assert not alive(first)
    assert warm.pid not in (0, first)
    assert process.wait() is None
    other.kill_group()
    assert other.wait() == -signal.SIGKILL
    connection.close()
    other_connection.close()


def test_processes_are_spawned_directly_on_macos(warm: ForkServerClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(warm_module, "IS_MACOS", True)
    process, connection = warm.start()
    assert warm.pid == 0
    connection.close()
    assert process.wait() == 0


def test_killing_the_agent_kills_the_fork_server_and_busy_functions(tmp_path: Path) -> None:
    (tmp_path / "busy.py").write_text(
        f"import os\nfrom edgewater import every\n@every(100)\ndef busy():\n"
        f"    open({str(tmp_path / 'pids')!r}, 'w').write(f'{{os.getppid()}} {{os.getpid()}} ')\n    while True: pass\n"
    )
    agent = subprocess.Popen(
        [sys.executable, "-c", "import sys; from edgewater.cli.main import main; sys.exit(main())", "agent", "run",
         tmp_path / "busy.py", "--dir", tmp_path / "spool", "--mqtt", "mqtt://127.0.0.1:1"],
        cwd=ROOT, stderr=subprocess.DEVNULL,
    )  # fmt: skip
    try:
        until(lambda: (tmp_path / "pids").exists() and len((tmp_path / "pids").read_text().split()) == 2)
        pids = [int(pid) for pid in (tmp_path / "pids").read_text().split()]
        assert all(alive(pid) for pid in pids)
    finally:
        agent.kill()
        agent.wait()
    until(lambda: not any(alive(pid) for pid in pids), what="the end of both")


def test_every_start_forks_from_the_same_fork_server(warm: ForkServerClient, record_property) -> None:
    started = [warm.start()]
    parent = warm.pid
    times = []
    for _ in range(10):
        began_s = time.perf_counter()
        started.append(warm.start())
        times.append(time.perf_counter() - began_s)
    parents = {psutil.Process(process.pid).ppid() for process, _ in started}
    for process, connection in started:
        connection.close()
        process.wait()
    assert parents == {parent}
    record_property("function start, median, ms", 1000 * sorted(times)[5])


def test_each_additional_function_uses_little_private_memory(tmp_path: Path, warm: ForkServerClient) -> None:
    """The measured range is 2.4 to 2.5 MB, of which `threading` takes 0.2, against 10 MB for a new interpreter."""
    for name in ("one", "two", "three"):
        (tmp_path / f"{name}.py").write_text(TANK.replace("tank", name))
    supervisor, batches = supervised(warm, *(tmp_path / f"{name}.py" for name in ("one", "two", "three")))
    poll_until(supervisor, lambda: len(batches) > 30)
    text = Path(f"/proc/{supervisor.describe_functions()[2]['pid']}/smaps_rollup").read_text()
    fields = dict(re.findall(r"^(\w+):\s+(\d+) kB", text, re.MULTILINE))
    supervisor.close()
    assert (int(fields["Private_Clean"]) + int(fields["Private_Dirty"])) * 1024 < 2_600_000


def test_file_that_never_finishes_loading_is_killed_with_a_hint(
    tmp_path: Path, warm: ForkServerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("edge_agent.functions.supervision.stuck_calls.LOAD_TIMEOUT_S", 0.5)
    (tmp_path / "loop.py").write_text("while True:\n    pass\n")
    supervisor, _ = supervised(warm, tmp_path / "loop.py")
    poll_until(supervisor, lambda: "did not finish loading" in supervisor.describe_functions()[0]["last_error"])
    poll_until(supervisor, lambda: supervisor.functions[0].state == "waiting")
    assert "__main__" in supervisor.fatal_load_error
    supervisor.close()
