"""Decide when a function that keeps failing gets a new process.

A restart loses variables and can drop a relay, so only functions with `timeout=` or `@continuous` get one for that.

The backoff doubles up to BACKOFF_MAX_S. A successful call resets it, and so does HEALTHY_S without a failure. After
failed calls, it is the time for which the next process may fail. The calls go on meanwhile, so a function that recovers
by itself loses no rows to it. After a failed thread or task, it is the pause before the next process, because further
calls would return old values.
"""

from __future__ import annotations

from edge_agent.functions.api import FunctionDeclaration
from edge_agent.functions.ipc_messages import CounterReport
from edge_agent.functions.runner.restart_timing import HEALTHY_S
from edgewater.system.backoff import Backoff

FAILED_CALLS_MIN = 3
FAILING_MIN_S = 30.0
BACKOFF_MAX_S = 300.0
TIMEOUT_ADVICE = "add timeout= to its decorator, and the agent will restart it"

_FAILING_BACKOFF = Backoff(FAILING_MIN_S, BACKOFF_MAX_S)
_PAUSE_BACKOFF = Backoff(0.2, BACKOFF_MAX_S)


def describe_next_restart(declaration: FunctionDeclaration) -> str:
    """Return what a process that outlives its failed thread or task waits for, or an empty string."""
    if declaration.interval_s:
        return "the process is replaced when its next call is due"
    if declaration.topic:
        return "the process is kept until a new message arrives"
    return ""


class RestartPolicy:
    """The failures of one function since its last successful call, across its processes."""

    def __init__(self) -> None:
        self._restarts = 0
        self._started_s = 0.0
        self._failing_since_s = float("inf")
        self.keeps_failing = False
        """Whether the timer calls of the current process have failed for long enough to replace it."""

    def record_start(self, now_s: float) -> None:
        """Note that a new process begins."""
        self._started_s = now_s
        self._forget_failed_calls()

    def _forget_failed_calls(self) -> None:
        self._failing_since_s = float("inf")
        self.keeps_failing = False

    def record_report(self, report: CounterReport, previous: CounterReport, now_s: float) -> None:
        """Take in the calls that a process has made between two of its reports."""
        failures_before = previous.timer_failures
        if report.succeeded > previous.succeeded:
            self._restarts = failures_before = 0
            self._forget_failed_calls()
        elif now_s - self._started_s >= HEALTHY_S and not (previous.timer_failures or previous.background_error):
            self._restarts = 0

        if report.timer_failures > failures_before:
            self._failing_since_s = min(self._failing_since_s, now_s)
            is_overdue = now_s - self._failing_since_s >= _FAILING_BACKOFF.after_s(self._restarts + 1)
            self.keeps_failing = is_overdue and report.timer_failures >= FAILED_CALLS_MIN

    def record_restart(self) -> float:
        """Note that a process has ended for its failures, and return the least pause before the next one."""
        self._restarts += 1
        return 0.0 if self.keeps_failing else _PAUSE_BACKOFF.after_s(self._restarts)
