"""Collect the uncaught exceptions of a function's threads and tasks, and report them to the agent.

Guarantees: a failure stands for as long as the process lives, because later calls may only repeat the last value that
the thread has left. Only a task's failure can be withdrawn, by retrieving its exception. SystemExit and cancellations
are no failures.

Limits: FAILURES_MAX failures wait for a report, and as many stand. A file that sets `threading.excepthook` handles the
exceptions of its threads itself.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable

from edge_agent.functions.ipc_messages import TEXT_CHARACTERS_MAX, AgentChannel, FunctionFailure
from edge_agent.functions.tracebacks import TracebackFilter
from edge_agent.functions.user_errors import format_user_error, locate_error

FAILURES_MAX = 16
_REPEAT_INTERVAL_S = 1.0


def _is_orderly_end(error: BaseException) -> bool:
    # Both asyncio and concurrent.futures have a CancelledError, and a plain function imports neither.
    return isinstance(error, SystemExit) or type(error).__name__ == "CancelledError"


class BackgroundFailures:
    """The failures outside of calls. Any thread may call `add()`, and one thread at a time the other methods."""

    def __init__(self) -> None:
        self._pending: list[tuple[str, BaseException, Callable[[], bool]]] = []
        self._standing: list[tuple[str, Callable[[], bool]]] = []
        self._tracebacks: TracebackFilter | None = None
        self._reported_s = float("-inf")
        self._reporting_pid = 0
        self.count = 0
        self.problem = ""
        """The oldest failure that stood at the last `report()`."""

    def watch_threads(self) -> None:
        """Install the hook for the exceptions of threads. Call this before the user's file runs."""
        print_exception = threading.excepthook

        def record_exception(arguments: threading.ExceptHookArgs) -> None:
            if arguments.exc_value is not None:
                self.add("a thread", arguments.exc_value)
            if self._reporting_pid != os.getpid():
                print_exception(arguments)  # The file may never finish loading, or this is a process that it forked.

        threading.excepthook = record_exception

    def stop_printing(self) -> None:
        """Leave the tracebacks of this process to `report()`, which is called regularly from now on."""
        self._reporting_pid = os.getpid()

    def add(self, origin: str, error: BaseException, is_handled: Callable[[], bool] = lambda: False) -> None:
        """Note that `origin`, such as "a thread", has failed. The failure stands until `is_handled()`."""
        if not _is_orderly_end(error) and len(self._pending) < FAILURES_MAX:
            self._pending.append((origin, error, is_handled))

    def report(self, channel: AgentChannel, path: str, now_s: float) -> None:
        """Send the new failures of the file `path` to the agent, and update `problem`."""
        if not (self._pending or self._standing):
            return

        self._tracebacks = self._tracebacks or TracebackFilter(path)
        self._standing = [(text, is_handled) for text, is_handled in self._standing if not is_handled()]
        for _ in range(len(self._pending)):
            origin, error, is_handled = self._pending.pop(0)
            text = f"{origin} failed with {format_user_error(error)}"[:TEXT_CHARACTERS_MAX]
            place = locate_error(error, path) or path
            self.count += 1
            if len(self._standing) < FAILURES_MAX:
                self._standing.append((f"{text} ({place})", is_handled))

            traceback = self._tracebacks.format_if_new(error)
            if traceback or now_s - self._reported_s >= _REPEAT_INTERVAL_S:
                self._reported_s = now_s
                channel.send(FunctionFailure(loading=False, text=text, place=place, traceback=traceback))

        self.problem = next((text for text, _ in self._standing), "")
