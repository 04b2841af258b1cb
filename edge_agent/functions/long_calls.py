"""Send a function's buffered rows on time while its user code is in a long call.

The main thread runs user code. Until a call returns, it cannot flush the rows of earlier calls, or read the `Stop`
message with which the agent asks the process to exit. A second thread does both for it, but only during calls that
began with rows in the buffer. In any other call, `Stop` is not seen until the call returns.

The second thread runs alongside user code, but never alongside the main thread's own flushing and reading. It acts only
during a call, and the main thread waits for it when the call returns.

Limits: an extension that holds the GIL for the whole call blocks the second thread too.
"""

from __future__ import annotations

import _thread  # `threading` would make each forked process larger.
import contextlib
import time
from collections.abc import Callable

from edgewater.system.clock import Clock

__all__ = ["LONG_CALL_S", "LongCallWatcher"]

_POLL_S = 0.2
LONG_CALL_S = 0.1


class LongCallWatcher:
    """A context manager for user code, which runs `housekeeping` in a second thread while that code takes long.

    The thread starts with the first call that begins while `has_rows()` is true. Most functions never need it.
    """

    def __init__(self, clock: Clock, has_rows: Callable[[], bool], housekeeping: Callable[[], None]) -> None:
        self._clock = clock
        self._has_rows = has_rows
        self._housekeeping = housekeeping
        self._lock = _thread.allocate_lock()
        self._call_started_s: float | None = None
        self._started = False
        self._closed = False

    def __enter__(self) -> None:
        if not self._has_rows():
            return
        if not self._started:
            # At the system's thread limit the call must still run. The next call tries again.
            with contextlib.suppress(RuntimeError):
                _thread.start_new_thread(self._watch, ())
                self._started = True
        self._call_started_s = self._clock.monotonic_s()

    def __exit__(self, *_: object) -> None:
        self._call_started_s = None
        with self._lock:
            pass  # Wait for housekeeping that is in progress.

    def close(self) -> None:
        """Let the thread exit."""
        self._closed = True

    def _watch(self) -> None:
        # If the agent is gone, the main thread gets the same error after its call and ends the process.
        with contextlib.suppress(EOFError, OSError):
            while not self._closed:
                time.sleep(_POLL_S)
                with self._lock:
                    started_s = self._call_started_s
                    if started_s is not None and self._clock.monotonic_s() - started_s >= LONG_CALL_S:
                        self._housekeeping()
