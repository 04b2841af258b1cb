"""A file descriptor by which other threads and signal handlers end a loop's wait."""

from __future__ import annotations

import contextlib
import os

__all__ = ["Wakeup"]


class Wakeup:
    """Readable from `wake` to `clear`; many wakes in between cost one system call."""

    def __init__(self) -> None:
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._reader, False)
        os.set_blocking(self._writer, False)
        self._woken = False

    def fileno(self) -> int:
        """What the loop waits for."""
        return self._reader

    def wake(self) -> None:
        """From any thread or signal handler."""
        if not self._woken:
            self._woken = True
            with contextlib.suppress(OSError):
                os.write(self._writer, b"\0")

    def clear(self) -> None:
        """Before the loop looks at what it was woken for."""
        with contextlib.suppress(BlockingIOError):
            os.read(self._reader, 4096)
        # Not before: a wake in between would be read away, and hold back all that follow it.
        self._woken = False

    def close(self) -> None:
        """Only when nobody is left to wake."""
        os.close(self._reader)
        os.close(self._writer)
