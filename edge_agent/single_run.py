"""Call each timer once, for `agent run --once`, and find out when the functions have finished.

The calls begin when all functions have loaded, so that no `on_stream` function misses a row. A `@continuous` function
runs to its first `yield`. Nothing waits for the messages of an `on_topic` function or the requests of a WSGI app.

Limits: the functions get RUN_S together, or the sum of their timeouts if that is longer, because a call that hangs
would keep a device awake until its battery is flat.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from edge_agent.functions.supervision.process_handle import FunctionProcess
from edge_agent.functions.supervision.supervisor import FunctionSupervisor
from edgewater.system.clock import Clock

from .functions.ipc_messages import CallOnce

RUN_S = 60.0

log = logging.getLogger("edgewater.agent")


class SingleRun:
    """One round of calls. The supervisor must have been created with `once`."""

    def __init__(self, supervisor: FunctionSupervisor, clock: Clock) -> None:
        self._supervisor = supervisor
        self._clock = clock
        self._called_runs: dict[str, int] | None = None
        """The run number of the process that was asked to call each timer."""
        self._started_s = 0.0
        self._limit_s = RUN_S
        self.problem = ""

    def advance(self) -> bool:
        """Start the calls when that is possible, and return True while the agent must wait. Call it after each poll."""
        functions = self._supervisor.functions
        if self._called_runs is None:
            if not self._supervisor.has_started:
                return True
            self._start_calls(functions)

        busy = [function for function in functions if self._is_busy(function)]
        if busy and self._clock.monotonic_s() >= self._started_s + self._limit_s:
            names = ", ".join(function.name for function in busy)
            waits_for_spool = all(function.submitted_rows for function in busy)
            advice = "the spool has no room for its rows" if waits_for_spool else "see timeout="
            self.problem = f"function {names} did not finish within {self._limit_s:g} s; {advice}"
            log.warning("%s", self.problem)
            return False
        return bool(busy)

    def _start_calls(self, functions: Sequence[FunctionProcess]) -> None:
        self._called_runs = {}
        self._started_s = self._clock.monotonic_s()
        timeouts_s = 0.0
        for function in functions:
            declaration = function.declaration
            if function.state != "running" or declaration is None:
                continue
            timeouts_s += declaration.timeout_s
            if declaration.interval_s or declaration.continuous:
                self._called_runs[function.name] = function.run_number
                function.send(CallOnce())
        self._limit_s = max(RUN_S, timeouts_s)

    def _is_busy(self, function: FunctionProcess) -> bool:
        if function.submitted_rows:
            return True  # The readers of these rows get them when the spool has accepted them.
        if function.state != "running" or function.declaration is None:
            return False
        if function.declaration.reads:
            return bool(function.inputs_in_flight_count or function.mailbox)
        was_called = (self._called_runs or {}).get(function.name) == function.run_number
        return was_called and not function.report.calls
