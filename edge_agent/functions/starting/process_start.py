"""Start a function's process as a new interpreter. `fork_server_client.py` has the faster way, which is the default."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from edgewater.status.service_environment import get_child_output
from edgewater.system.operating_system import guard_child

ROOT = Path(__file__).resolve().parents[3]
# -I keeps the environment and the current folder from affecting imports, so the package's path is passed explicitly. -u
# makes a function's output appear in the log immediately, and faulthandler adds the stack of a crash.
OUTPUT_OPTIONS = ("-u", "-X", "faulthandler")
_BOOT = (
    "import sys; sys.path.insert(0, sys.argv[1]); from edge_agent.functions.runner.child_main import main; "
    "main(int(sys.argv[2]), int(sys.argv[3]))"
)
_OOM_SCORE_STEP = 500
"""The kernel counts a function as larger by this many thousandths of the memory when it chooses a process to kill."""
_OOM_SCORE_MAX = 1000


class ChildProcess(Protocol):
    """A function's OS process. Its pid, which is also its group id, is not reused until `wait()` has returned."""

    pid: int

    def kill_group(self) -> None:
        """Kill the process and its process group. Do nothing if it has already exited."""

    def deliver_signal(self, number: int) -> None:
        """Send a signal to the process alone. Do nothing if it has already exited."""

    def wait(self) -> int | None:
        """Wait for the process and return its exit status: negative for a signal, or None if it is unknown."""


ProcessFactory = Callable[[], tuple[ChildProcess, socket.socket]]


class SpawnedProcess(subprocess.Popen[bytes]):
    """A function's process that the agent started as a new interpreter, without the fork server."""

    def kill_group(self) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.pid, signal.SIGKILL)

    def deliver_signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(self.pid, number)  # `send_signal()` would reap a process that has exited.


def build_function_environment() -> dict[str, str]:
    """Return the agent's environment without the broker URLs, so that functions cannot see their passwords."""
    return {name: value for name, value in os.environ.items() if not (name.startswith("EDGEWATER_") and "://" in value)}


def raise_oom_score(pid: int) -> None:
    """Make the kernel kill a function's process before the agent. That needs no privilege and no control group."""
    path = Path(f"/proc/{pid}/oom_score_adj")
    with contextlib.suppress(OSError):  # The process may have ended already.
        score = min(int(path.read_bytes()) + _OOM_SCORE_STEP, _OOM_SCORE_MAX)
        path.write_bytes(b"%d" % score)


def start_process() -> tuple[SpawnedProcess, socket.socket]:
    """Start `child_main.py` in a new session, and return the process and the agent's end of its socket."""
    agent_end, child_end = socket.socketpair()
    with child_end:
        descriptor = child_end.fileno()
        process = SpawnedProcess(
            [sys.executable, "-I", *OUTPUT_OPTIONS, "-c", _BOOT, str(ROOT), str(descriptor), str(os.getpid())],
            pass_fds=(descriptor,),
            stdin=subprocess.DEVNULL,
            # A function's output goes to stderr, together with the agent's log.
            stdout=get_child_output(),
            stderr=subprocess.STDOUT,
            start_new_session=True,
            env=build_function_environment(),
        )
    guard_child(process.pid, signal.SIGKILL)
    raise_oom_score(process.pid)
    agent_end.setblocking(False)
    return process, agent_end
