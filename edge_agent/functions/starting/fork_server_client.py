"""Start function processes through the fork server, so that each needs about 2 MB instead of 10 MB.

    fork_server = ForkServerClient()
    process, connection = fork_server.start()  # Like process_start.start_process(), but takes a few milliseconds.
    fork_server.close()

The fork server (`fork_server.py`) is started together with the first function.

Guarantees: if the fork server dies, the kernel kills its children. The agent notices their closed sockets, and the next
start creates a new fork server. If the agent dies, the kernel kills the fork server and thus its children. A process is
killed together with its group, and only while its pidfd proves that the pid has not been reused.

Limits: a fork server that does not reply within REPLY_TIMEOUT_S is killed. If forking fails twice, or the kernel has no
pidfd (macOS, or Linux before 5.3), the function's process is started as a new interpreter.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import socket
import subprocess
import sys

from edgewater.status.service_environment import get_child_output
from edgewater.system.operating_system import IS_MACOS
from edgewater.system.processes.pidfd import open_pidfd, send_signal

from .fork_server import FORK, FORK_REPLY, REAP, REAP_REQUEST
from .process_start import (
    OUTPUT_OPTIONS,
    ROOT,
    ChildProcess,
    build_function_environment,
    raise_oom_score,
    start_process,
)

REPLY_TIMEOUT_S = 20.0
_BOOT = (
    "import sys; sys.path.insert(0, sys.argv[1]); from edge_agent.functions.starting.fork_server import run; "
    "run(int(sys.argv[2]), int(sys.argv[3]))"
)

log = logging.getLogger("edgewater.functions")


class _ForkServerProcess:
    def __init__(self) -> None:
        self.control, server_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.control.settimeout(REPLY_TIMEOUT_S)
        with server_end:
            descriptor = server_end.fileno()
            self.process = subprocess.Popen(
                [sys.executable, "-I", *OUTPUT_OPTIONS, "-c", _BOOT, str(ROOT), str(descriptor), str(os.getpid())],
                pass_fds=(descriptor,),
                stdin=subprocess.DEVNULL,
                stdout=get_child_output(),
                stderr=subprocess.STDOUT,
                start_new_session=True,
                env=build_function_environment(),
            )

    def request(self, request: bytes, descriptors: tuple[int, ...] = ()) -> int:
        """Send a request and return the reply. If there is no reply, kill the fork server and raise OSError."""
        try:
            socket.send_fds(self.control, [request], list(descriptors))
            reply = self.control.recv(FORK_REPLY.size)
            if len(reply) != FORK_REPLY.size:
                raise BrokenPipeError("the parent of the function processes has ended")
        except OSError:
            # A late reply would be mistaken for the reply to the next request.
            self.close()
            raise
        (number,) = FORK_REPLY.unpack(reply)
        return int(number)

    def close(self) -> None:
        """Kill the fork server. The kernel then kills its children."""
        self.control.close()
        self.process.kill()
        self.process.wait()


class _ForkedProcess:
    """A function's process that was forked by the fork server."""

    def __init__(self, parent: _ForkServerProcess, pid: int) -> None:
        self._parent = parent
        self.pid = pid
        # The child is not reaped until `wait()` requests it, so this pid still refers to it even if it has exited.
        self._pidfd = open_pidfd(pid)

    def kill_group(self) -> None:
        if self._pidfd < 0:
            return
        with contextlib.suppress(ProcessLookupError, PermissionError):
            send_signal(self._pidfd, signal.SIGKILL)
            os.killpg(self.pid, signal.SIGKILL)

    def deliver_signal(self, number: int) -> None:
        if self._pidfd >= 0:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                send_signal(self._pidfd, number)

    def wait(self) -> int | None:
        try:
            wait_status = self._parent.request(REAP_REQUEST.pack(REAP, self.pid))
            return os.waitstatus_to_exitcode(wait_status)
        except (OSError, ValueError):
            return None  # It died with the fork server, so its exit status is unknown.
        finally:
            os.close(self._pidfd)
            self._pidfd = -1


class ForkServerClient:
    """Starts function processes. Use it from one thread only, because the processes die when that thread exits."""

    def __init__(self) -> None:
        self._server: _ForkServerProcess | None = None

    @property
    def pid(self) -> int:
        """The fork server's pid, or 0 if it is not running."""
        return 0 if self._server is None else self._server.process.pid

    def start(self) -> tuple[ChildProcess, socket.socket]:
        """Return a new function process and the agent's end of its socket. Start a new interpreter if forking fails."""
        if IS_MACOS:
            return start_process()
        for _ in range(2):
            try:
                return self._fork()
            except OSError as error:
                log.warning("function processes cannot be forked: %s", error)
        return start_process()

    def _fork(self) -> tuple[ChildProcess, socket.socket]:
        if self._server is not None and self._server.process.poll() is not None:
            log.warning("the parent of the function processes has ended; starting another")
            self.close()
        self._server = self._server or _ForkServerProcess()

        agent_end, child_end = socket.socketpair()
        try:
            with child_end:
                pid = self._server.request(FORK, (child_end.fileno(),))
            if pid < 0:
                raise OSError(-pid, os.strerror(-pid))
            process = _ForkedProcess(self._server, pid)
        except OSError:
            agent_end.close()
            raise

        raise_oom_score(pid)
        agent_end.setblocking(False)
        return process, agent_end

    def close(self) -> None:
        """Kill the fork server, and with it every process that it forked."""
        if self._server is not None:
            self._server.close()
            self._server = None
