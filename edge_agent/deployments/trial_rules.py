"""Compare one function's calls in a window with its baseline. `docs/internals/canary.md` explains the rules.

Rates of the baseline are smoothed as (k + 1) / (n + 2), so that a short baseline never claims certainty.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from edge_agent.functions.deployed_sources import FunctionCounters
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration

from .baseline import CallCounts

__all__ = ["CALLS_MIN", "EXTENSION_MAX", "FunctionWindow", "binomial_tail"]

CALLS_MIN = 3
EXTENSION_MAX = 10
"""A window is extended by at most this factor to find out whether rows or messages have stopped."""

_SIGNIFICANCE = 0.01
_ALL_FAILED_CALLS = 10
_EXPECTED_MESSAGES = 10
_TOLERATED_SKIP_RATE = 0.05  # A slow first call or a busy moment of the device must not count against a revision.


def binomial_tail(events: int, trials: int, rate: float) -> float:
    """Return the probability of at least `events` in `trials`, or 1 if that is no more than the expected number."""
    if events <= trials * rate:
        return 1.0
    term = math.exp(
        math.lgamma(trials + 1)
        - math.lgamma(events + 1)
        - math.lgamma(trials - events + 1)
        + events * math.log(rate)
        + (trials - events) * math.log1p(-rate)
    )
    total = 0.0
    while term > total * 1e-9:
        total += term
        term *= (trials - events) / (events + 1) * rate / (1 - rate)
        events += 1
    return total


def _smooth_rate(events: int, trials: int) -> float:
    return (min(events, trials) + 1) / (trials + 2)


class FunctionWindow(NamedTuple):
    """One function in a window that has lasted `elapsed_s` of its planned `length_s`."""

    function: FunctionCounters
    counts: CallCounts
    elapsed_s: float
    length_s: float
    before: CallCounts
    before_s: float
    allow_silent: bool

    def find_fault(self) -> str:
        """Return why the window is bad, or an empty string."""
        counts = self.counts
        if counts.deaths:
            return self._with_last_error("its process ended")
        if self.elapsed_s < self.length_s:
            return self._find_errors() if counts.failed >= _ALL_FAILED_CALLS and not counts.succeeded else ""
        return self._find_errors() or self._find_skips() or self._find_silence() or self._find_missing_messages()

    @property
    def is_undecided(self) -> bool:
        """Whether the window must be extended, because a few more calls may show a fault."""
        counts = self.counts
        if not counts.calls:
            return bool(self.function.interval_s) or self._time_for_messages_s <= EXTENSION_MAX * self.length_s
        if not counts.succeeded:
            return counts.calls < (_ALL_FAILED_CALLS if self.before.succeeded else CALLS_MIN)
        planned_calls = max(CALLS_MIN, counts.calls * self.length_s / max(self.elapsed_s, self.length_s, 1e-3))
        return not counts.calls_with_rows and self._calls_for_rows <= EXTENSION_MAX * planned_calls

    @property
    def has_stopped_working(self) -> bool:
        """Whether every call has failed, although some succeeded before. That may be too little to be a fault."""
        return bool(self.counts.calls and not self.counts.succeeded and self.before.succeeded)

    def _find_errors(self) -> str:
        counts = self.counts
        before = self.before
        failed = min(counts.failed, counts.calls)
        text = f"{failed:,} of {count_of(counts.calls, 'call')} failed"
        if failed < 2:
            return ""
        if not before.calls:
            return "" if counts.succeeded else self._with_last_error(text)
        if binomial_tail(failed, counts.calls, _smooth_rate(before.failed, before.calls)) >= _SIGNIFICANCE:
            return ""
        return self._with_last_error(f"{text} (before: {before.failed:,} of {before.calls:,})")

    def _find_skips(self) -> str:
        counts = self.counts
        before = self.before
        due = counts.calls + counts.skipped
        due_before = before.calls + before.skipped
        rate = max(_TOLERATED_SKIP_RATE, _smooth_rate(before.skipped, due_before))
        if not before.calls or binomial_tail(counts.skipped, due, rate) >= _SIGNIFICANCE:
            return ""
        return (
            f"{counts.skipped:,} of {due:,} calls were skipped because earlier calls took too long "
            f"(before: {before.skipped:,} of {due_before:,})"
        )

    def _find_silence(self) -> str:
        counts = self.counts
        before = self.before
        if counts.calls_with_rows or counts.succeeded < self._calls_for_rows:
            return ""
        return (
            f"no rows in {count_of(counts.succeeded, 'call')} (before: {before.calls_with_rows:,} of "
            f"{before.succeeded:,} calls had rows); use --allow-silent if that is intended"
        )

    def _find_missing_messages(self) -> str:
        if self.counts.calls or self.elapsed_s < self._time_for_messages_s:
            return ""
        noun = "request" if self.function.http else "message"
        return (
            f"no {noun} in {format_duration(self.elapsed_s)} (before: {self.before.calls:,} in "
            f"{format_duration(self.before_s)}); use --allow-silent if that is intended"
        )

    @property
    def _calls_for_rows(self) -> float:
        """The number of successful calls after which the lack of rows is significant."""
        if self.allow_silent or not self.before.calls_with_rows:
            return math.inf
        rate = _smooth_rate(self.before.calls_with_rows, self.before.succeeded)
        return max(2.0, math.log(_SIGNIFICANCE) / math.log1p(-rate))

    @property
    def _time_for_messages_s(self) -> float:
        """The time after which the lack of messages is significant."""
        if self.allow_silent or self.function.interval_s or self.before.calls < CALLS_MIN:
            return math.inf
        return _EXPECTED_MESSAGES * self.before_s / self.before.calls

    def _with_last_error(self, text: str) -> str:
        return f"{text}: {self.function.last_error}" if self.function.last_error else text
