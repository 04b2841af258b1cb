"""Ask the template process of `edgewater up` for a copy that runs a command (see docs/adr/0031-template-process.md).

1. The requester sends one end of a new socket pair to the template, and a `CopyRequest` through the other end.
2. The copy answers with its process id, once it is a child of `up`. If it cannot run the command, it just exits.
3. The requester sends the command's open files. Only then does the command start.

Guarantees: a requester that gives up may start the command itself, because no copy will run it later.
"""

import json
import os
import signal
import socket
import struct
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from typing import BinaryIO, NamedTuple, Self

TEMPLATE_VARIABLE = "EDGEWATER_TEMPLATE_FD"
"""Names the socket to the template, in the services that request copies themselves."""
LIFELINE_VARIABLE = "EDGEWATER_LIFELINE_FD"
"""Names a pipe, at whose end the kernel kills the copy."""
ANSWER_TIMEOUT_S = 5.0
UNKNOWN_STATUS = 255
_POLL_INTERVAL_S = 0.02
_THREADS_FIELD, _EXIT_CODE_FIELD = 17, 49
"""These count from the state in /proc/PID/stat."""


class CopyRequest(NamedTuple):
    """`command` is `python -P -m MODULE ...`. It will import the user's modules from `user_folders`."""

    command: Sequence[str]
    environment: Mapping[str, str]
    user_folders: Sequence[str] = ()
    orphan_signal: int = signal.SIGTERM


def request_copy(
    template: int,
    request: CopyRequest,
    streams: Sequence[int],
    descriptors: Mapping[str, int],
    before_start: Callable[[int], None] = lambda _pid: None,
) -> int:
    """Start a copy and return its process id. Raise OSError if none has started, and TimeoutError if nothing answered.

    `streams` are its three standard streams. It finds each of `descriptors` in the variable of that name.
    `before_start` gets the process id, and may raise OSError to prevent the start.
    """
    connection, other_end = socket.socketpair()
    with connection:
        with other_end, socket.socket(fileno=os.dup(template)) as channel:
            rights = (socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", other_end.fileno()))
            channel.sendmsg([b"?"], [rights], socket.MSG_DONTWAIT)  # `send_fds` ignores its flags.

        connection.settimeout(ANSWER_TIMEOUT_S)
        connection.sendall(json.dumps([request, list(descriptors)]).encode() + b"\n")
        if not (answer := connection.recv(32)):
            raise ConnectionRefusedError("the template has no copy for this command")

        before_start(pid := int(answer))
        socket.send_fds(connection, [b"!"], [*streams, *descriptors.values()])
    return pid


class Copy:
    """The part of `subprocess.Popen` that applies to a copy, for `up`, which is its parent."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """Return the exit status, or None while the process runs."""
        if self.returncode is None:
            self.returncode = self._read_status()
        return self.returncode

    def _read_status(self) -> int | None:
        try:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
        except ChildProcessError:
            return UNKNOWN_STATUS
        return os.waitstatus_to_exitcode(status) if pid else None

    def wait(self, timeout: float | None = None) -> int:
        """Return the exit status. Raise TimeoutExpired after `timeout` seconds."""
        started_s = time.monotonic()
        while (status := self.poll()) is None:
            if timeout is not None and time.monotonic() >= started_s + timeout:
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout)
            time.sleep(_POLL_INTERVAL_S)
        return status

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class BoundCopy(Copy):
    """A copy that a service has requested. It reads from `stdin`, and the kernel kills it when that service exits."""

    def __init__(self, pid: int, stat: int, stdin: BinaryIO, lifeline: BinaryIO) -> None:
        super().__init__(pid)
        self.stdin = stdin
        self._stat = stat
        self._lifeline = lifeline

    @classmethod
    def start(cls, template: int, request: CopyRequest) -> Self:
        """Start a copy that shares this process's output. Raise OSError if there is none."""
        input_end, stdin = os.pipe()
        lifeline_end, lifeline = os.pipe()
        kept = [stdin, lifeline]

        def open_stat(pid: int) -> None:
            kept.append(os.open(f"/proc/{pid}/stat", os.O_RDONLY))  # Unlike the pid, it never means a later process.

        try:
            pid = request_copy(template, request, (input_end, 1, 2), {LIFELINE_VARIABLE: lifeline_end}, open_stat)
        except OSError:
            for descriptor in kept:
                os.close(descriptor)
            raise
        finally:
            os.close(input_end)
            os.close(lifeline_end)
        return cls(pid, kept[-1], os.fdopen(stdin, "wb", buffering=0), os.fdopen(lifeline, "wb", buffering=0))

    def _read_status(self) -> int | None:
        """`up` leaves the zombie for a moment, so that its status can be read here."""
        try:
            fields = os.pread(self._stat, 4096, 0).rpartition(b")")[2].split()
        except ProcessLookupError:
            status = UNKNOWN_STATUS
        else:
            if fields[0] not in (b"Z", b"X") or int(fields[_THREADS_FIELD]) > 1:
                return None
            status = os.waitstatus_to_exitcode(int(fields[_EXIT_CODE_FIELD]))

        os.close(self._stat)
        self._lifeline.close()
        return status

    def kill(self) -> None:
        self._lifeline.close()
