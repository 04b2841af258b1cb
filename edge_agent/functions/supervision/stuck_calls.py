"""Notice, on the agent's side, a process that does not finish a call, its loading or its stop.

`long_calls.py` is the process's side.
"""

from __future__ import annotations

from edge_agent.functions.runner.call_reporter import REPORT_INTERVAL_S
from edge_agent.functions.runner.long_calls import LOCATE_INTERVAL_S, TIMEOUT_SIGNAL
from edge_agent.functions.user_errors import CLEANUP_S

from .deployed_sources import HUNG_AFTER_S
from .process_handle import FunctionProcess

LOAD_TIMEOUT_S = 120.0
_FROZEN_AFTER_S = LOCATE_INTERVAL_S + 1.0
"""How long after its timeout a process that sends nothing at all is taken to be frozen."""


def get_kill_time_s(function: FunctionProcess) -> float:
    """Return when the function's process must have loaded or stopped, or infinity if it is doing neither."""
    if function.process is None:
        return float("inf")
    if function.state == "starting":
        return min(function.kill_at_s, function.started_at_s + LOAD_TIMEOUT_S)
    return function.kill_at_s


def kill_if_overdue(function: FunctionProcess, now_s: float) -> None:
    """Kill a process that takes too long to load or to stop."""
    if now_s < get_kill_time_s(function):
        return
    if now_s < function.kill_at_s:
        function.last_error = function.clean_error(
            f"its file {function.path} did not finish loading in {LOAD_TIMEOUT_S:g} s; put "
            'long-running code, such as a server or a loop, under if __name__ == "__main__"'
        )
    function.kill()


def check_for_stuck_call(function: FunctionProcess, now_s: float) -> None:
    """Notice a call that does not return. A process reports every second between calls and at a full spool."""
    function.stuck_s = 0.0
    if function.state != "running" or function.declaration is None:
        return

    totals = function.totals
    if totals is not None and function.declaration.continuous:
        totals.pause_s = now_s - function.last_call_s

    timeout_s = function.declaration.timeout_s
    if call_limit_s := function.declaration.call_limit_s:
        _kill_if_frozen(function, now_s, call_limit_s)
    elif function.declaration.continuous:
        return  # Without a timeout, it may wait for its next row for as long as it likes.

    limit_s = max(HUNG_AFTER_S, function.declaration.interval_s, timeout_s)
    silent_s = now_s - function.silent_since_s
    function.overdue_since_s = min(function.overdue_since_s, now_s) if silent_s >= limit_s else float("inf")
    # The call may have begun a while after the last report, or the process was suspended along with the agent.
    if now_s - function.overdue_since_s >= 2 * REPORT_INTERVAL_S:
        function.stuck_s = silent_s
    elif function.report.request_s >= limit_s:
        function.stuck_s = function.report.request_s

    uncounted_s = now_s - max(function.silent_since_s, function.hung_counted_s)
    if totals is not None and not timeout_s and uncounted_s >= limit_s:
        totals.hung += 1
        totals.last_error = f"a call has not returned for over {limit_s:g} s"
        function.hung_counted_s = now_s


def _kill_if_frozen(function: FunctionProcess, now_s: float, timeout_s: float) -> None:
    """Enforce the timeout for a process that cannot do so itself, because native code holds the GIL."""
    is_silent = now_s - function.last_message_s >= timeout_s + _FROZEN_AFTER_S
    if is_silent and function.frozen_since_s == float("inf") and function.process is not None:
        # The process may only have been suspended along with the agent. It ignores this unless its call is overdue.
        function.process.deliver_signal(TIMEOUT_SIGNAL)

    function.frozen_since_s = min(function.frozen_since_s, now_s) if is_silent else float("inf")
    if now_s - function.frozen_since_s >= CLEANUP_S:
        if (totals := function.totals) is not None and not function.timeout_error:
            # The process cannot report this call itself.
            totals.calls += 1
            totals.failed += 1
        function.kill_for_timeout("")
