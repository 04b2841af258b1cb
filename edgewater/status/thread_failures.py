"""Record the background threads of this process that have died or keep failing, so that its status shows them."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from edgewater.status.notices import Notice

_THREADS_MAX = 10
_ERROR_CHARACTERS_MAX = 300

_failures: dict[str, tuple[float, str]] = {}
"""The monotonic time and the description of each thread's last failure, by the thread's name."""


def record_failure(thread_name: str, outcome: str, error: BaseException | None) -> None:
    reason = f"{type(error).__name__}: {error}"[:_ERROR_CHARACTERS_MAX]
    _failures[thread_name] = time.monotonic(), f"{outcome} ({reason})"
    for oldest in list(_failures)[:-_THREADS_MAX]:
        clear_failure(oldest)


def clear_failure(thread_name: str) -> None:
    _failures.pop(thread_name, None)


class _RecordingHook:
    def __init__(self, previous: Callable[[threading.ExceptHookArgs], object]) -> None:
        self._previous = previous

    def __call__(self, failure: threading.ExceptHookArgs) -> None:
        if failure.thread is not None and failure.exc_type is not SystemExit:
            record_failure(failure.thread.name, "has died", failure.exc_value)
        self._previous(failure)


class ThreadWatch:
    """Reports the failures since its creation, including those of the threads that libraries start."""

    def __init__(self, service: str) -> None:
        self._service = service
        self._started_s = time.monotonic()
        if not isinstance(threading.excepthook, _RecordingHook):
            threading.excepthook = _RecordingHook(threading.excepthook)

    def list_notices(self) -> list[Notice]:
        notices = []
        for name, (failed_s, failure) in _failures.copy().items():
            if failed_s >= self._started_s:
                text = f"thread {name!r} of {self._service} {failure}; restart the service, and report it with its log"
                notices.append(Notice(level="alert", kind="thread", name=name, text=text))
        return notices
