"""Keep a template process running for `up`, and request copies from it.

Guarantees: nothing depends on the template. Whenever it cannot provide a copy, the caller starts a new interpreter.

Limits: the first template may take LOAD_TIMEOUT_S to load, and nobody waits for a later one. One that fails is started
again after 0.2 s to 10 minutes.
"""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence

from edgewater.system.backoff import Backoff
from edgewater.system.error_messages import make_printable
from edgewater.system.operating_system import IS_MACOS
from edgewater_server.serving.child_processes import block_interrupts, describe_exit, exit_with_parent
from stream_jobs.template_requests import Copy, CopyRequest, request_copy

from . import READY_LINE
from .kernel import set_subreaper
from .variables import build_template_environment

LOAD_TIMEOUT_S = 60.0
COMMAND: Sequence[str] = (sys.executable, "-P", "-m", "edgewater_server.serving.template.process")
_STABLE_AFTER_S = 60.0
_OUTPUT_BYTES_MAX = 4096


def can_use_template() -> bool:
    """Return False on macOS, whose libraries do not survive a fork, and if /proc shows another PID namespace."""
    with contextlib.suppress(OSError):
        return not IS_MACOS and os.readlink("/proc/self") == str(os.getpid())
    return False


class Template:
    """The template for services that have `environment`. Creating it makes this process adopt all orphans below it."""

    def __init__(self, environment: Mapping[str, str], on_event: Callable[[str], None]) -> None:
        """Raise OSError if the kernel does not let this process adopt the copies."""
        set_subreaper(is_on=True)
        self.environment = environment
        self._on_event = on_event
        # Both ends stay open here, so that the services which request copies reach each later template too.
        self.channel, self._requests = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._process: subprocess.Popen[bytes] | None = None
        self._output = b""
        self._is_ready = False
        self._is_failure_reported = False
        self._backoff = Backoff(0.2, 600.0)
        self._started_s = self._start_at_s = time.monotonic()
        self._awaited_until_s = self._started_s + LOAD_TIMEOUT_S
        self.poll()

    @property
    def is_awaited(self) -> bool:
        """Whether the first template is still loading, so that a service should wait for it."""
        return time.monotonic() < self._awaited_until_s

    def poll(self) -> None:
        """Notice that the template is ready or has exited, and start the next one when that is due."""
        if self._process is not None:
            status = self._process.poll()
            self._read_output(self._process)
            if status is not None:
                self._handle_exit(status)

        if self._process is None:
            self._refuse_requests()
            if time.monotonic() >= self._start_at_s:
                self._start()

    def fork(self, request: CopyRequest, stdout: int, stderr: int, descriptors: Mapping[str, int]) -> Copy | None:
        """Start a copy as `request_copy()` does, or return None if the caller must start the command itself."""
        self.poll()
        if not self._is_ready:
            return None
        try:
            with open(os.devnull, "rb") as stdin:
                streams = (stdin.fileno(), stdout, stderr)
                return Copy(request_copy(self.channel.fileno(), request, streams, descriptors))
        except TimeoutError, BlockingIOError:
            self._fail("did not answer")
        except OSError:
            self.poll()
        return None

    def close(self) -> None:
        """End the template. Its copies go on."""
        self._end_process()
        self.channel.close()
        self._requests.close()
        set_subreaper(is_on=False)

    def _start(self) -> None:
        self._started_s = time.monotonic()
        self._output = b""
        try:
            with block_interrupts():
                self._process = subprocess.Popen(
                    [*COMMAND, str(self._requests.fileno())],
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                    bufsize=0,
                    pass_fds=[self._requests.fileno()],
                    env=build_template_environment(self.environment),
                    start_new_session=True,
                    preexec_fn=exit_with_parent(signal.SIGKILL),  # noqa: PLW1509 - `up` has no threads
                )
        except OSError as error:
            self._fail(f"could not be started ({error})")
        else:
            assert self._process.stdout is not None
            os.set_blocking(self._process.stdout.fileno(), False)

    def _read_output(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout is not None
        output = self._output + (process.stdout.read() or b"")
        _, ready_line, rest = output.rpartition(READY_LINE.encode())
        self._output = rest[-_OUTPUT_BYTES_MAX:]
        if ready_line:
            self._is_ready = True
            self._awaited_until_s = 0.0

    def _handle_exit(self, status: int) -> None:
        if status == 0 and self._is_ready:  # The installation has changed.
            self._end_process()
            return
        last_line = self._output.decode(errors="replace").strip().rpartition("\n")[2]
        self._fail(f"{describe_exit(status)}: {last_line}" if last_line else describe_exit(status))

    def _fail(self, reason: str) -> None:
        """End the template, and schedule the next. Report only the first of several failures in a row."""
        now_s = time.monotonic()
        if self._is_ready and now_s >= self._started_s + _STABLE_AFTER_S:
            self._backoff.reset()
            self._is_failure_reported = False
        self._end_process()
        self._awaited_until_s = 0.0
        self._start_at_s = now_s + self._backoff.next_s()

        if not self._is_failure_reported:
            self._is_failure_reported = True
            self._on_event(
                f"the template process {make_printable(reason)}; the services continue, and those that start before "
                "it runs again take more memory"
            )

    def _end_process(self) -> None:
        process, self._process = self._process, None
        self._is_ready = False
        if process is not None:
            with process:
                process.kill()

    def _refuse_requests(self) -> None:
        """Drop the waiting requests with their connections, so that their senders need not wait for the timeout."""
        with contextlib.suppress(BlockingIOError):
            while self._requests.recv(1, socket.MSG_DONTWAIT):
                pass
