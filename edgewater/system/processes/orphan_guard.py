"""Signal a process's children when it exits, on macOS, which lacks PR_SET_PDEATHSIG.

The guard is a process that reads the children's ids from a pipe. The kernel closes that pipe however the parent ends.
Unlike a thread in each child, this also works after an exec, and while a child is stuck in a C library.

Limits: a guard that is killed forgets its children. The next child gets a new guard.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable

from edgewater.system.macos import read_process_state

_START_TOLERANCE_S = 5.0
"""How much later than its registration a child may appear to have started, because the clock may have been set."""


class _Guard:
    """The parent's side of the guard process."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self._lock:
            if self._process is None or self._process.poll() is not None:
                self._process = subprocess.Popen(
                    [sys.executable, "-P", "-m", __name__],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.DEVNULL,
                    start_new_session=True,  # It must outlive a signal to the parent's group.
                )

    def register(self, pid: int, number: int) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        # One short write is atomic and takes no lock, so a child can do this between fork and exec.
        os.write(self._process.stdin.fileno(), b"%d %d %d\n" % (pid, number, time.time()))


_guard = _Guard()


def start_guard() -> Callable[[int, int], None]:
    """Start this process's guard unless it runs. Return a function that registers a child's id and its signal."""
    _guard.start()
    return _guard.register


def _is_same_process(pid: int, registered_at_s: int) -> bool:
    """Return False if the child is gone, even if another process has its id now."""
    if (state := read_process_state(pid)) is None:
        return False
    _, started_at_s = state
    return started_at_s <= registered_at_s + _START_TOLERANCE_S


def _main() -> None:
    children: list[tuple[int, int, int]] = []
    for line in sys.stdin:
        children = [(pid, number, at_s) for pid, number, at_s in children if _is_same_process(pid, at_s)]
        pid, number, at_s = map(int, line.split())
        children.append((pid, number, at_s))

    for pid, number, at_s in children:
        if _is_same_process(pid, at_s):
            with contextlib.suppress(ProcessLookupError, PermissionError):  # It has just exited.
                os.kill(pid, number)


if __name__ == "__main__":
    _main()
