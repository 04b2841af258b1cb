"""Send a function's buffered rows on time while its user code is in a long call, and report where the call waits.

The main thread runs user code. Until a call returns, it cannot flush the rows of earlier calls, or read the `Stop`
message with which the agent asks the process to exit. A second thread does both for it, but only during calls that
began with rows in the buffer. In any other call, `Stop` is not seen until the call returns.

The second thread runs alongside user code, but never alongside the main thread's own flushing and reading. It acts only
during a call, and the main thread waits for it when the call returns.

Limits: an extension that holds the GIL for the whole call blocks the second thread too.
"""

from __future__ import annotations

import _thread  # `threading` would make each forked process larger.
from collections.abc import Callable

from edgewater.system.clock import Clock

__all__ = ["LONG_CALL_S", "LongCallWatcher"]

_POLL_S = 0.2
_LOCATE_INTERVAL_S = 2.0
LONG_CALL_S = 0.1


class LongCallWatcher:
    """A context manager for user code, which runs `housekeeping` in a second thread while that code takes long.

    `housekeeping` runs only in calls that begin while `has_rows()` is true. `report_location` runs in any long call.
    """

    def __init__(
        self,
        clock: Clock,
        has_rows: Callable[[], bool],
        housekeeping: Callable[[], None],
        report_location: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._has_rows = has_rows
        self._housekeeping = housekeeping
        self._report_location = report_location
        self._lock = _thread.allocate_lock()
        self._wake_up = _thread.allocate_lock()
        self._wake_up.acquire()
        self._poll_s = _LOCATE_INTERVAL_S
        self._call_started_s: float | None = None
        self._began_with_rows = False
        self._started = False
        self._closed = False

    def __enter__(self) -> None:
        self._began_with_rows = self._has_rows()
        if self._began_with_rows and self._poll_s != _POLL_S:
            self._poll_s = _POLL_S  # Most functions never need the thread this often.
            self._wake_up.release()
        if not self._started:
            try:
                _thread.start_new_thread(self._watch, ())
                self._started = True
            except RuntimeError:
                pass  # At the system's thread limit the call must still run. The next call tries again.
        self._call_started_s = self._clock.monotonic_s()

    def __exit__(self, *_: object) -> None:
        self._call_started_s = None
        with self._lock:
            pass  # Wait for housekeeping that is in progress.

    def close(self) -> None:
        """Let the thread exit."""
        self._closed = True

    def _watch(self) -> None:
        located_s = float("-inf")
        try:
            while not self._closed:
                self._wake_up.acquire(True, self._poll_s)
                with self._lock:
                    started_s = self._call_started_s
                    now_s = self._clock.monotonic_s()
                    if started_s is None or now_s - started_s < LONG_CALL_S:
                        continue
                    if now_s - located_s >= _LOCATE_INTERVAL_S:
                        located_s = now_s
                        self._report_location()
                    if self._began_with_rows:
                        self._housekeeping()
        except (EOFError, OSError):
            pass  # The agent is gone. The main thread gets the same error after its call and ends the process.
