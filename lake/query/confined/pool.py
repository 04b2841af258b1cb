"""Start query processes, and keep them for further queries until they have been idle for `IDLE_MAX_S`.

Limits: there is a process for each running query. The callers limit how many run at once. A small machine keeps only
one idle process.
"""

import atexit
import os
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress

from edgewater.errors import RetryError
from edgewater.system.processes.allocators import get_allocator_variables
from edgewater.system.processes.priority import child_priority
from lake.query.batch_sizes import TRANSFER_ROW_BYTES_MAX
from lake.query.memory_budget import is_machine_small
from lake.stores.spill import spill_folder

from .channel import Channel

IDLE_MAX_S = 70.0
"""A dashboard that is refreshed once a minute keeps its process."""
_COMMAND = (sys.executable, "-P", "-m", "lake.query.confined")
_EXIT_TIMEOUT_S = 1.0


class QueryProcess:
    """A child process, the channel to it, and the only folder in which it may write."""

    def __init__(self) -> None:
        self.is_ready = False
        self.idle_since_s = 0.0

        with ExitStack() as resources:
            self._folder = resources.enter_context(spill_folder())
            environment = {**os.environ, **get_allocator_variables(), "TMPDIR": str(self._folder)}
            own_end, child_end = socket.socketpair()
            self.channel = Channel(resources.enter_context(own_end), 2 * TRANSFER_ROW_BYTES_MAX)

            # Landlock does not apply to open files, so the child must not inherit the service's log.
            with child_end:
                self._process = subprocess.Popen(
                    _COMMAND,
                    stdin=child_end.fileno(),
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.PIPE,
                    env=environment,
                )
            resources.enter_context(self._process)
            child_priority.apply(self._process.pid)
            self._resources = resources.pop_all()

    @property
    def is_usable(self) -> bool:
        return self._process.poll() is None and self._folder.is_dir()

    def collect_exit(self) -> tuple[int, str]:
        """Return the exit status and the error output of a process whose channel has failed."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(_EXIT_TIMEOUT_S)
        self._process.kill()

        _, output = self._process.communicate()
        return self._process.returncode, output.decode(errors="replace").strip()

    def close(self) -> None:
        """Kill the process, which has nothing to save, and delete its folder."""
        self._process.kill()
        self._resources.close()


class ProcessPool:
    """The idle query processes. It is thread-safe, and has a thread of its own only while it has processes."""

    def __init__(self) -> None:
        self._idle: list[QueryProcess] = []
        self._condition = threading.Condition()
        self._has_thread = False

    def acquire(self) -> QueryProcess:
        """Return the process that was used last, or a new one. The caller must release or close it."""
        with self._condition:
            while self._idle:
                process = self._idle.pop()
                if process.is_usable:
                    return process
                process.close()

        try:
            return QueryProcess()
        except OSError as error:
            raise RetryError(f"the process for the query cannot be started: {error}") from error

    def release(self, process: QueryProcess) -> None:
        with self._condition:
            process.idle_since_s = time.monotonic()
            self._idle.append(process)
            if len(self._idle) > 1 and is_machine_small():
                self._idle.pop(0).close()
            if not self._has_thread:
                threading.Thread(target=self._close_when_idle, name="idle query processes", daemon=True).start()
                self._has_thread = True

    def close(self) -> None:
        """End all idle processes."""
        with self._condition:
            while self._idle:
                self._idle.pop().close()
            self._condition.notify()

    def _close_when_idle(self) -> None:
        with self._condition:
            while self._idle:
                remaining_s = self._idle[0].idle_since_s + IDLE_MAX_S - time.monotonic()
                if remaining_s > 0:
                    self._condition.wait(remaining_s)
                else:
                    self._idle.pop(0).close()
            self._has_thread = False


query_processes = ProcessPool()
atexit.register(query_processes.close)
