"""Send a function's buffered rows on time while its user code is in a long call, and report where the call waits.

The main thread runs user code. Until a call returns, it cannot flush the rows of earlier calls, or read the `Stop`
message with which the agent asks the process to exit. A second thread does both for it, but only during calls that
began with rows in the buffer, and for `@continuous` functions. In any other call, `Stop` is not seen until the call
returns. The thread also notices a call that exceeds its timeout, which therefore counts only user code.

The second thread runs alongside user code, but never alongside the main thread's own flushing and reading. It acts only
during a call, and the main thread waits for it when the call returns.

Limits: an extension that holds the GIL for the whole call blocks the second thread too. The agent then enforces
the timeout (`stuck_calls.py`).
"""

from __future__ import annotations

import _thread  # The watcher must not appear among the user's threads.
from collections.abc import Callable

from edgewater.system.clock import Clock

__all__ = ["LOCATE_INTERVAL_S", "LONG_CALL_S", "LongCallWatcher"]

_POLL_S = 0.2
_URGENT_POLL_S = 0.04
LOCATE_INTERVAL_S = 2.0
LONG_CALL_S = 0.1


class LongCallWatcher:
    """A context manager for user code, which runs `housekeeping` in a second thread while that code takes long.

    `housekeeping` runs only in calls that begin while `needs_housekeeping()` is true. `report_location` runs in any
    long call. `on_timeout` runs when a call has lasted `timeout_s`, if that is set.
    """

    def __init__(
        self,
        clock: Clock,
        *,
        needs_housekeeping: Callable[[], bool],
        housekeeping: Callable[[], None],
        report_location: Callable[[], None],
        timeout_s: float,
        on_timeout: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._needs_housekeeping = needs_housekeeping
        self._housekeeping = housekeeping
        self._report_location = report_location
        self._timeout_s = timeout_s
        self._on_timeout = on_timeout

        self._lock = _thread.allocate_lock()
        # This lock serves as an event: the thread sleeps by trying to acquire it, and releasing it wakes the thread.
        self._wake_up = _thread.allocate_lock()
        self._wake_up.acquire()
        self._poll_s = _POLL_S if timeout_s else LOCATE_INTERVAL_S
        self.is_urgent = False
        """Whether an immediate reader waits for what `housekeeping` sends."""

        self._call_started_s: float | None = None
        self._has_housekeeping = False
        self._started = False
        self._closed = False

    def __enter__(self) -> None:
        self._has_housekeeping = self._needs_housekeeping()
        poll_s = _URGENT_POLL_S if self.is_urgent else _POLL_S
        if self._has_housekeeping and self._poll_s != poll_s:
            self._poll_s = poll_s  # Most functions never need the thread this often.
            if self._wake_up.locked():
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

    def watch_tasks(self, run_tasks: Callable[[], None], planned_s: float) -> None:
        """Run an event loop between calls. If a task blocks it, the time beyond `planned_s` counts as a call."""
        self._has_housekeeping = self._needs_housekeeping()
        self._call_started_s = self._clock.monotonic_s() + planned_s
        try:
            run_tasks()
        finally:
            self.__exit__()

    @property
    def is_in_call(self) -> bool:
        """Whether user code is running."""
        return self._call_started_s is not None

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
                    running_s = 0.0 if started_s is None else now_s - started_s
                    is_long = running_s >= min(LONG_CALL_S, self._poll_s)

                    # With a timeout, the agent takes the lack of any message for native code that holds the GIL.
                    if (is_long or self._timeout_s) and now_s - located_s >= LOCATE_INTERVAL_S:
                        located_s = now_s
                        self._report_location()
                    if self._timeout_s and running_s >= self._timeout_s:
                        self._on_timeout()
                    elif is_long and self._has_housekeeping:
                        self._housekeeping()
        except (EOFError, OSError):
            pass  # The agent is gone. The main thread gets the same error after its call and ends the process.
