"""Run slow work, such as disk writes and openssl, outside the agent's main thread.

Limits: a worker runs one job at a time. It has a thread only while a job runs.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import TypeVar

from edgewater.errors import EdgewaterError, RetryError

_T = TypeVar("_T")

log = logging.getLogger("edgewater.deployments")


class Worker:
    """Runs a job in a thread, and its callback in the thread that calls `finish()`."""

    def __init__(self, wake: Callable[[], None]) -> None:
        """`wake` is called from the job's thread when the job has ended."""
        self.busy = False
        """True from `start()` until the job's callback is called."""
        self._wake = wake
        self._callback: Callable[[], None] | None = None

    def start(
        self, job: Callable[[], _T], on_result: Callable[[_T], None], on_error: Callable[[EdgewaterError], None]
    ) -> None:
        """Start a job. Any exception that is not an EdgewaterError reaches `on_error` as a RetryError."""
        assert not self.busy, "a worker runs one job at a time"
        self.busy = True

        def fail(error: Exception) -> None:
            failure = _to_edgewater_error(error)
            self._callback = lambda: on_error(failure)

        def run() -> None:
            try:
                result = job()
                self._callback = lambda: on_result(result)
            except Exception as error:  # noqa: BLE001 - reported, so that deployments never end the agent
                fail(error)
            self._wake()

        try:
            self._spawn(run)
        except RuntimeError as error:  # Functions share the agent's limit on threads, and may have used it up.
            fail(RetryError(f"the agent cannot start a thread: {error}"))

    def _spawn(self, run: Callable[[], None]) -> None:
        # Jobs survive a power cut, so the agent does not wait for them when it exits.
        threading.Thread(target=run, name="deployments", daemon=True).start()

    def finish(self) -> bool:
        """Call the callback of a job that has ended. Return True if there was one."""
        callback = self._callback
        if callback is None:
            return False
        self._callback = None
        self.busy = False
        callback()
        return True


def _to_edgewater_error(error: Exception) -> EdgewaterError:
    if isinstance(error, EdgewaterError):
        return error
    if isinstance(error, OSError):
        return RetryError(f"the device's disk reports: {error.strerror or error}")
    log.error("a job for deployments failed", exc_info=error)
    return RetryError(f"{type(error).__name__}: {error}")
