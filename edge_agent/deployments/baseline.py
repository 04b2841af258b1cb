"""Record how the functions of the current revision behave, so that a trial can compare a candidate with them.

This module is pure: it has no I/O and no clock.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from edge_agent.functions.rows.value_types import add_type_counts
from edge_agent.functions.supervision.deployed_sources import DeploymentStatus, FunctionCounters
from edgewater.protocol.deployments import Counters

_HALF_S = 1800.0
_HALF_CALLS_MIN = 30
_SLOW_HALF_S = 30 * 3600.0
_GAP_MAX_S = 600.0


class CallCounts(msgspec.Struct, frozen=True, omit_defaults=True):
    """The calls of one function. A call that hangs counts as a failed call each time the supervisor notices it.

    Attributes:
        checked_calls: The calls that the fields after this one cover. Earlier releases stored none of them.
        pause_s: The longest time for which a `@continuous` function was seen not to yield.
    """

    calls: int = 0
    failed: int = 0
    skipped: int = 0
    calls_with_rows: int = 0
    rows: int = 0
    deaths: int = 0
    checked_calls: int = 0
    timeouts: int = 0
    left_out: int = 0
    calls_with_left_out: int = 0
    types: dict[str, int] = {}
    pause_s: float = 0.0

    @property
    def succeeded(self) -> int:
        return max(0, self.calls - self.failed)

    @property
    def calls_with_values(self) -> int:
        """About how many of the checked calls returned a value, whether or not it was valid."""
        return min(self.checked_calls, max(self.calls_with_rows, self.calls_with_left_out))

    def add(self, other: CallCounts, sign: int = 1) -> CallCounts:
        return CallCounts(
            self.calls + sign * other.calls,
            self.failed + sign * other.failed,
            self.skipped + sign * other.skipped,
            self.calls_with_rows + sign * other.calls_with_rows,
            self.rows + sign * other.rows,
            self.deaths + sign * other.deaths,
            self.checked_calls + sign * other.checked_calls,
            self.timeouts + sign * other.timeouts,
            self.left_out + sign * other.left_out,
            self.calls_with_left_out + sign * other.calls_with_left_out,
            add_type_counts(self.types, other.types, sign),
            max(self.pause_s, other.pause_s) if sign > 0 else self.pause_s,
        )


_NO_CALLS = CallCounts()


def count_calls(functions: Mapping[str, FunctionCounters], since: Mapping[str, CallCounts]) -> dict[str, CallCounts]:
    """Return the supervisor's counters less the earlier counts in `since`."""
    return {
        name: CallCounts(
            counters.calls + counters.hung,
            counters.failed + counters.hung,
            counters.skipped,
            counters.calls_with_rows,
            counters.rows,
            counters.deaths,
            counters.calls,
            counters.timeouts,
            counters.left_out,
            counters.calls_with_left_out,
            counters.types,
            counters.pause_s,
        ).add(since.get(name, _NO_CALLS), -1)
        for name, counters in functions.items()
    }


class Period(msgspec.Struct, frozen=True, omit_defaults=True):
    """The calls of each function of a file during `duration_s`."""

    functions: dict[str, CallCounts] = {}
    duration_s: float = 0.0

    def get(self, function: str) -> CallCounts:
        return self.functions.get(function, _NO_CALLS)

    def add(self, other: Period) -> Period:
        names = {**self.functions, **other.functions}
        return Period({name: self.get(name).add(other.get(name)) for name in names}, self.duration_s + other.duration_s)

    @property
    def totals(self) -> Counters:
        """The sums over all functions, for the device's report."""
        functions = self.functions.values()
        return Counters(
            calls=sum(counts.calls for counts in functions),
            errors=sum(counts.failed + counts.skipped for counts in functions),
            rows=sum(counts.rows for counts in functions),
            duration_s=self.duration_s,
        )


class Baseline(msgspec.Struct, omit_defaults=True):
    """The last 30 to 60 minutes of a revision, or up to 60 hours if a function has fewer than 30 calls in that time.

    It can be stored with msgspec. Restarts of the agent and of the functions need no special call.
    """

    older: Period = Period()
    newer: Period = Period()
    last_counts: dict[str, CallCounts] = {}
    last_observed_s: float | None = None

    @property
    def period(self) -> Period:
        return self.older.add(self.newer)

    def observe(self, status: DeploymentStatus | None, now_s: float) -> bool:
        """Record the current revision's counters. Call this at least once a minute while no trial runs.

        Return True if the baseline is worth saving, which happens at most twice an hour.
        """
        if status is None or status.state != "running":
            self.last_observed_s = None
            return False
        new_counts = count_calls(status.functions, self.last_counts)
        elapsed_s = -1.0 if self.last_observed_s is None else now_s - self.last_observed_s
        self.last_counts = count_calls(status.functions, {})
        self.last_observed_s = now_s
        if not 0 <= elapsed_s <= _GAP_MAX_S or _has_negative_count(new_counts.values()):
            return False  # The clock or the counters have started again, so the differences mean nothing.
        self.newer = self.newer.add(Period(new_counts, elapsed_s))
        has_few_calls = any(counts.calls < _HALF_CALLS_MIN for counts in self.newer.functions.values())
        if self.newer.duration_s < (_SLOW_HALF_S if has_few_calls else _HALF_S):
            return False
        self.older, self.newer = self.newer, Period()
        return True


def _has_negative_count(functions: Iterable[CallCounts]) -> bool:
    for counts in functions:
        numbers = [value for value in msgspec.structs.astuple(counts) if not isinstance(value, dict)]
        if min(*numbers, *counts.types.values()) < 0:
            return True
    return False
