"""Count the outcomes of a function's calls, and report them to the agent.

Limits: a failure that repeats is sent once in REPORT_INTERVAL_S. One thread at a time may use a reporter.
"""

from __future__ import annotations

from edge_agent.functions.ipc_messages import (
    TEXT_CHARACTERS_MAX,
    AgentChannel,
    CallTimeout,
    CounterReport,
    FunctionFailure,
    Load,
    ValueWarning,
)
from edge_agent.functions.loader import DeclaredFunction
from edge_agent.functions.rows.value_types import TypeCounter
from edge_agent.functions.tracebacks import TracebackFilter
from edge_agent.functions.user_errors import format_user_error, locate_error, locate_function
from edgewater.errors import RejectError
from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of

from .background_failures import BackgroundFailures
from .batch_outbox import BatchOutbox
from .invocation import FunctionInvoker

REPORT_INTERVAL_S = 1.0


class CallReporter:
    """The counters and failures of one function's process. The next report is due at `report_at_s`."""

    def __init__(
        self,
        channel: AgentChannel,
        load: Load,
        declared: DeclaredFunction,
        clock: Clock,
        *,
        invoker: FunctionInvoker,
        outbox: BatchOutbox,
        background: BackgroundFailures,
    ) -> None:
        self._channel = channel
        self._path = load.path
        self._call = declared.call
        self._clock = clock
        self._invoker = invoker
        self._outbox = outbox
        self._background = background

        # Each module that a forked process uses costs it copied pages, so what it may never need is created late.
        self._type_counter: TypeCounter | None = None
        if load.deployed:
            self._type_counter = TypeCounter()
            self._invoker.value_warnings.seen_types = set()
        self._calls_with_left_out = 0
        self._value_problem = ""

        self._failed = 0
        self._succeeded = 0
        self._timer_failures = 0
        # An earlier process's error stands until the first `yield`, or until a call that has to wait.
        self._failing = declared.declaration.continuous or load.first_call_in_s > 0
        self._tracebacks: TracebackFilter | None = None
        self._failure_reported_s = float("-inf")
        self.report_at_s = clock.monotonic_s() + REPORT_INTERVAL_S

    @property
    def _location(self) -> str:
        return locate_function(self._path, self._call)

    def record_success(self) -> None:
        self._failing = False
        self._succeeded += 1
        self._timer_failures = 0

    def report_failed_call(self, error: BaseException) -> None:
        """Report the exception of a call that the function's own trigger has made."""
        # A new process cannot mend a bad message or an invalid result.
        if self._invoker.declaration.interval_s and not isinstance(error, RejectError):
            self._timer_failures += 1
        if self._invoker.has_ended:
            self._report_background_before_exit()
        self.report_failure(error)

    def report_timeout(self, place: str) -> None:
        """Report that the call at `place` has exceeded its timeout. The agent then kills this process."""
        self._failed += 1
        self._failing = True
        self._report_background_before_exit()
        self.report_counters(has_timed_out=True)
        self._channel.send(CallTimeout(place))

    def report_background(self) -> None:
        self._background.report(self._channel, self._path, self._clock.monotonic_s())

    def _report_background_before_exit(self) -> None:
        """Report a failed task without waiting for another call, because it may be why this call has failed."""
        if self._invoker.loop is not None:
            self._invoker.loop.collect_failures_older_than(0.0)
        self.report_background()

    def account_for_values(self, left_out_before: int, *, has_failed: bool = False) -> None:
        """Report the values that a call has left out. A trial compares only the values of successful calls."""
        value_warnings = self._invoker.value_warnings
        if self._type_counter is not None and value_warnings.seen_types:
            if not has_failed:
                self._type_counter.record_call(value_warnings.seen_types)
            value_warnings.seen_types.clear()

        self._value_problem = value_warnings.lasting_problem[:TEXT_CHARACTERS_MAX]
        if value_warnings.dropped_count > left_out_before:
            if not has_failed:
                self._calls_with_left_out += 1
            values = count_of(value_warnings.dropped_count, "value")
            problem = f"{values} left out; the last: {value_warnings.last_reason}"
            self._value_problem = problem[:TEXT_CHARACTERS_MAX]

        for text in value_warnings.pop_pending():
            self._channel.send(ValueWarning(text[:TEXT_CHARACTERS_MAX], self._location))

    def report_failure(self, error: BaseException) -> None:
        self._failed += 1
        self._failing = True
        now_s = self._clock.monotonic_s()
        self._tracebacks = self._tracebacks or TracebackFilter(self._path)
        traceback = self._tracebacks.format_if_new(error)
        if traceback or now_s - self._failure_reported_s >= REPORT_INTERVAL_S or self._invoker.has_ended:
            self._failure_reported_s = now_s
            place = locate_error(error, self._path, self._location)
            self._channel.send(
                FunctionFailure(loading=False, text=format_user_error(error), place=place, traceback=traceback)
            )

    def report_counters_if_due(self) -> None:
        if self._clock.monotonic_s() >= self.report_at_s:
            self.report_counters()

    def report_counters(self, *, has_timed_out: bool = False) -> None:
        self.report_background()
        invoker = self._invoker
        outbox = self._outbox
        buffered = outbox.held_rows + invoker.buffered_rows
        trouble = self._value_problem
        if outbox.lost_rows and outbox.held_rows:
            trouble = (
                f"the spool is full, and the function keeps running for an immediate reader: "
                f"{count_of(outbox.lost_rows, 'row')} lost"
            )

        calls = invoker.calls
        missed = invoker.missed_by_now
        if has_timed_out:
            # A timeout is one failed call. The calls that it has delayed must not count against a revision again.
            missed = invoker.missed
            calls += invoker.declaration.continuous  # A generator's call is otherwise counted at its `yield`.

        self.report_at_s = self._clock.monotonic_s() + REPORT_INTERVAL_S
        self._channel.send(
            CounterReport(
                calls,
                self._failed + self._background.count,
                missed,
                self._failing,
                held=buffered if outbox.held_rows else 0,
                left_out=invoker.value_warnings.dropped_count,
                trouble=trouble,
                buffered=buffered,
                calls_with_rows=invoker.calls_with_rows,
                rows=invoker.rows,
                hint="; ".join(invoker.value_warnings.hints.values()),
                lost=outbox.lost_rows,
                calls_with_left_out=self._calls_with_left_out,
                left_out_reason=invoker.value_warnings.last_reason[:TEXT_CHARACTERS_MAX],
                new_types={} if self._type_counter is None else self._type_counter.pop_counts(),
                succeeded=self._succeeded,
                timer_failures=self._timer_failures,
                background_error=self._background.problem,
            )
        )
