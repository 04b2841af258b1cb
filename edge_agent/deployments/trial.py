"""Decide on one device whether a candidate revision replaces the previous one. See `docs/internals/canary.md`.

The candidate runs for a window, and passes unless the window is bad. After a bad window the previous revision runs for
a control window. If that is good, the candidate gets a strike. Otherwise the environment is at fault, and the trial
waits for it to recover. Three strikes fail the candidate.

This module is pure: it has no I/O and no clock. A `Trial` can be stored with msgspec.

Guarantees: a trial that is observed ends, without any help from a server.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from edge_agent.functions.supervision.deployed_sources import DeploymentStatus
from edgewater.protocol.deployments import TEXT_CHARACTERS_MAX, TrialOptions
from edgewater.text.units import format_duration

from .baseline import Baseline, CallCounts, Period, count_calls
from .trial_rules import CALLS_MIN, EXTENSION_MAX, FunctionWindow

STRIKES_MAX = 3
WINDOWS_MAX = 8

_OVERDUE_S = 24 * 3600.0
_WAIT_WINDOWS = 30
_RECONNECT_S = 60.0  # Twice the longest backoff of the uplink.


class _Window(msgspec.Struct, omit_defaults=True):
    started_s: float
    observed_s: float
    origin: dict[str, CallCounts] = {}
    halfway: dict[str, CallCounts] = {}
    """The supervisor's counters at the last observation in the warm-up, or in the first half of the rest."""
    offline_s: float = 0.0
    connected: bool = True


class _Fault(msgspec.Struct, frozen=True, omit_defaults=True):
    """A bad window. The control window lasts as long, and until `function` has made `calls` calls."""

    reason: str
    length_s: float = 0.0
    function: str = ""
    calls: int = 0
    has_odd_values: bool = False


class Trial(msgspec.Struct, omit_defaults=True):
    """The trial of one candidate.

    Run the candidate while `runs_candidate` is true, and otherwise the previous revision, or nothing if there is none.
    Call `observe()` until there is a `verdict`.

    Attributes:
        options: None only checks that the file loads.
        before: The previous revision's `Baseline.period`, or None if there is no previous revision.
        after: The candidate's latest window.
    """

    options: TrialOptions | None
    before: Period | None
    after: Period = Period()
    verdict: Literal["", "passed", "failed", "inconclusive"] = ""
    strikes: int = 0
    windows: int = 0
    reason: str = ""
    """Why the last window of the candidate did not pass, or why the first one takes long."""
    fault: _Fault | None = None
    """It is set while the previous revision runs as a control."""
    waited_s: float | None = None
    """It is set once a control window has been bad too."""
    warm_up_s: float = 0.0
    """For how long the previous revision had odd values after its own start. The candidate gets that time too."""
    window: _Window | None = None

    @property
    def runs_candidate(self) -> bool:
        return self.verdict == "passed" or (not self.verdict and self.fault is None)

    def create_baseline(self) -> Baseline:
        """Return the first baseline of a candidate that has passed."""
        return Baseline(newer=self.after)

    def record_restart(self) -> None:
        """Record that the agent has restarted. Call this after loading a stored trial, and save the result."""
        self.window = None
        if not self.verdict and self.fault is None:
            self._start_control(_Fault("the agent or the device restarted while it ran", self._length_s))

    def observe(self, status: DeploymentStatus | None, connected: bool, now_s: float) -> bool:
        """Evaluate the supervisor's status of the revision that `runs_candidate` has asked for.

        Return True if a window has ended. Then save the trial and apply `runs_candidate`, in this order.
        """
        if self.verdict or (status is not None and status.state in ("switching", "removing")):
            return False
        if status is not None and status.state == "failed":
            fault: _Fault | None = _Fault(f"the file does not load: {status.load_error}")
        elif self.window is None and (self.fault is None if status is None else status.state == "loading"):
            return False
        else:
            fault = None
        window = self._advance_window(connected, now_s)
        functions = self._read_functions(status, window)
        elapsed_s = now_s - window.started_s
        if fault is None and self._length_s:
            fault = self._find_fault(functions, window)
        if self.fault is not None:
            return self._evaluate_control(fault, functions, status, window)
        self.after = Period({name: function.counts for name, function in functions.items()}, elapsed_s)
        if fault is not None:
            self._start_control(fault)
            return True
        return self._evaluate_candidate(functions, status, window)

    @property
    def _length_s(self) -> float:
        """The planned length of the present window. It is 0 if the file only has to load."""
        if self.fault is not None:
            return self.fault.length_s
        return 0.0 if self.options is None else self.warm_up_s + self.options.window_s

    def _advance_window(self, connected: bool, now_s: float) -> _Window:
        window = self.window = self.window or _Window(now_s, now_s)
        if not window.connected:
            window.offline_s += now_s - window.observed_s
        window.observed_s = now_s
        window.connected = connected
        return window

    def _read_functions(self, status: DeploymentStatus | None, window: _Window) -> dict[str, FunctionWindow]:
        if status is None or (self.before is None and self.fault is not None):
            return {}
        elapsed_s = window.observed_s - window.started_s
        if elapsed_s <= (self.warm_up_s + self._length_s) / 2:
            window.halfway = count_calls(status.functions, {})

        before = self.before or Period()
        second_half = count_calls(status.functions, window.halfway or window.origin)
        return {
            name: FunctionWindow(
                status.functions[name],
                counts,
                second_half[name] if second_half[name].calls_with_values else counts,
                elapsed_s,
                self._length_s,
                before.get(name),
                before.duration_s,
                self.options or TrialOptions(),
            )
            for name, counts in count_calls(status.functions, window.origin).items()
        }

    def _find_fault(self, functions: dict[str, FunctionWindow], window: _Window) -> _Fault | None:
        elapsed_s = window.observed_s - window.started_s
        tolerated_s = max(elapsed_s / 2, 0.0 if self.fault is None else _RECONNECT_S)
        if elapsed_s >= self._length_s and window.offline_s > tolerated_s:
            offline = format_duration(window.offline_s)
            elapsed = format_duration(elapsed_s)
            return _Fault(f"the broker was unreachable for {offline} of {elapsed}", elapsed_s)
        for name, function in functions.items():
            if reason := function.find_fault():
                reason = f"function {name}: {reason}" if len(functions) > 1 else reason
                return _Fault(
                    reason,
                    max(1.0, elapsed_s),
                    name,
                    min(function.counts.calls, CALLS_MIN),
                    bool(function.find_changed_values()),
                )
        return None

    def _evaluate_candidate(
        self, functions: dict[str, FunctionWindow], status: DeploymentStatus | None, window: _Window
    ) -> bool:
        elapsed_s = window.observed_s - window.started_s
        calls = sum(function.counts.calls for function in functions.values())
        # A first revision replaces nothing, so it need not wait for long until somebody calls it.
        has_enough_calls = calls >= CALLS_MIN or (self.before is None and elapsed_s >= EXTENSION_MAX * self._length_s)
        is_complete = has_enough_calls and self._is_complete(functions, window)
        if self._length_s and not is_complete and elapsed_s < self._length_s + _OVERDUE_S:
            if not has_enough_calls and elapsed_s >= 2 * self._length_s:
                self.reason = self.reason or f"the trial needs {CALLS_MIN} calls; deploy with --now to skip it"
            return False
        has_worked = any(function.counts.succeeded for function in functions.values()) and not any(
            function.has_stopped_working for function in functions.values()
        )
        if not self._length_s or (window.connected and (has_worked or (self.before is None and not calls))):
            self.verdict = "passed"
            self.reason = ""
            self.window = None
        elif not is_complete:
            self._end_inconclusive(f"too few calls succeeded in {format_duration(elapsed_s)} to judge it")
        else:
            errors = (function.function.last_error for function in functions.values() if function.counts.failed)
            self.reason = f"its calls fail, as many did before: {next(errors, '')}"[:TEXT_CHARACTERS_MAX]
            self.windows += 1
            self._open_next_window(status, window)
            self._limit_windows()
        return True

    def _is_complete(self, functions: dict[str, FunctionWindow], window: _Window) -> bool:
        return (
            window.observed_s - window.started_s >= self._length_s
            and window.connected
            and not any(function.is_undecided for function in functions.values())
        )

    def _start_control(self, fault: _Fault) -> None:
        self.fault = fault
        self.waited_s = None
        self.window = None
        self.reason = fault.reason[:TEXT_CHARACTERS_MAX]
        self.windows += 1

    def _evaluate_control(
        self,
        control_fault: _Fault | None,
        functions: dict[str, FunctionWindow],
        status: DeploymentStatus | None,
        window: _Window,
    ) -> bool:
        assert self.fault is not None, "a control window follows a bad window"
        elapsed_s = window.observed_s - window.started_s
        is_good = control_fault is None
        if is_good and self._length_s:
            suspect = functions.get(self.fault.function)
            has_enough_calls = suspect is None or suspect.counts.calls >= self.fault.calls
            is_complete = has_enough_calls and self._is_complete(functions, window)
            if not is_complete and elapsed_s < self._length_s + _OVERDUE_S:
                return False
            is_good = not any(function.has_stopped_working for function in functions.values())
        if is_good:
            self.strikes += self.waited_s is None
            if self.fault.has_odd_values and self.waited_s is not None:
                self.warm_up_s = max(self.warm_up_s, self.waited_s)
        else:
            was_waiting = self.waited_s is not None
            self.waited_s = (self.waited_s or 0.0) + elapsed_s
            # The wait is limited, because the candidate may be the fix for a previous revision that stays broken.
            if self.options is not None and self.waited_s < _WAIT_WINDOWS * self.options.window_s:
                self._open_next_window(status, window)
                return not was_waiting
        self.fault = None
        self.waited_s = None
        self.window = None
        if self.strikes >= STRIKES_MAX:
            self.verdict = "failed"
        else:
            self._limit_windows()
        return True

    def _open_next_window(self, status: DeploymentStatus | None, window: _Window) -> None:
        """Start a window without a switch, so that the supervisor's counters continue."""
        origin = {} if status is None else count_calls(status.functions, {})
        self.window = _Window(window.observed_s, window.observed_s, origin, connected=window.connected)

    def _limit_windows(self) -> None:
        if self.windows >= WINDOWS_MAX:
            self._end_inconclusive(f"no verdict in {WINDOWS_MAX} windows; the last: {self.reason}")

    def _end_inconclusive(self, reason: str) -> None:
        self.verdict = "inconclusive"
        self.reason = reason[:TEXT_CHARACTERS_MAX]
        self.window = None
