"""A file descriptor with which other threads and signal handlers wake up an event loop."""

from __future__ import annotations

import contextlib
import os


class Wakeup:
    """A pipe that is readable from `wake()` until `clear()`. Repeated wakes in between cost only one system call."""

    def __init__(self) -> None:
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._reader, False)
        os.set_blocking(self._writer, False)
        self._woken = False

    def fileno(self) -> int:
        """Return the descriptor for the loop to wait on."""
        return self._reader

    def wake(self) -> None:
        """Make the descriptor readable. This is safe in any thread or signal handler."""
        if not self._woken:
            self._woken = True
            with contextlib.suppress(OSError):
                os.write(self._writer, b"\0")

    def clear(self) -> None:
        """Drain the pipe. Call this before the loop checks for the work it was woken for."""
        with contextlib.suppress(BlockingIOError):
            os.read(self._reader, 4096)
        # Reset the flag after the read. Otherwise a wake in between would be drained with the flag still set, which
        # would suppress all later wakes.
        self._woken = False

    def close(self) -> None:
        """Close the pipe. A `wake()` that starts afterwards does nothing."""
        self._woken = True
        os.close(self._reader)
        os.close(self._writer)
