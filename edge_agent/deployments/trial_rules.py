"""Compare one function's calls in a window with its baseline. `docs/internals/canary.md` explains the rules.

Rates of the baseline are smoothed as (k + 1) / (n + 2), so that a short baseline never claims certainty.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import NamedTuple

from edge_agent.functions.rows.value_types import group_by_column
from edge_agent.functions.supervision.deployed_sources import FunctionCounters
from edgewater.errors import quote_value
from edgewater.protocol.deployments import TrialOptions
from edgewater.protocol.streams import READINGS
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration

from .baseline import CallCounts

CALLS_MIN = 3
EXTENSION_MAX = 10
"""A window is extended by at most this factor to find out whether rows or messages have stopped."""

_SIGNIFICANCE = 0.01
_ALL_FAILED_CALLS = 10
_EXPECTED_MESSAGES = 10
_TOLERATED_SKIP_RATE = 0.05  # A slow first call or a busy moment of the device must not count against a revision.
_USUAL_SHARE = 0.25  # A state such as "idle" or "on" is text or a number for long periods, so its rate says nothing.
_MORE_LEFT_OUT_FACTOR = 1.5
_NOTICEABLE_PAUSE_S = 1.5  # A process reports its calls once a second.
_STOPPED_MIN_S = 5.0
_TIMEOUT_EXTENSION = 3
_REASON_CHARACTERS_MAX = 250  # The advice must fit into a report too.
_ALLOW_CHANGED_VALUES = "use --allow-changed-values if that is intended"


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


def _describe_column(stream: str, name: str) -> str:
    return f"reading {quote_value(name)}" if stream == READINGS else f"column {quote_value(name)} of {stream}"


class _OddValues(NamedTuple):
    """Counts the calls with a left-out value, or with an unusual type in one column, now and in the baseline."""

    subject: str
    odd_calls: int
    calls: int
    odd_calls_before: int
    calls_before: int
    detail: str = ""

    @property
    def is_significant(self) -> bool:
        rate = _smooth_rate(self.odd_calls_before, self.calls_before)
        return self.odd_calls >= 2 and binomial_tail(self.odd_calls, self.calls, rate) < _SIGNIFICANCE

    @property
    def needs_more_calls(self) -> bool:
        was_rare = self.odd_calls_before < _USUAL_SHARE * self.calls_before
        return was_rare and self.calls < _ALL_FAILED_CALLS

    def describe(self) -> str:
        return (
            f"{self.subject} in {self.odd_calls:,} of {count_of(self.calls, 'call')} "
            f"(before: {self.odd_calls_before:,} of {self.calls_before:,}){self.detail}; {_ALLOW_CHANGED_VALUES}"
        )


class FunctionWindow(NamedTuple):
    """One function in a window that has lasted `elapsed_s` of its planned `length_s`.

    Values are judged by `settled`, which leaves out the first half of the window if there were values after it. Many
    sensors return something odd for a while after a restart.
    """

    function: FunctionCounters
    counts: CallCounts
    settled: CallCounts
    elapsed_s: float
    length_s: float
    before: CallCounts
    before_s: float
    options: TrialOptions

    def find_fault(self) -> str:
        """Return why the window is bad, or an empty string."""
        counts = self.counts
        if counts.deaths:
            return self._with_last_error("its process ended")
        if self.elapsed_s < self.length_s:
            return self._find_errors() if counts.failed >= _ALL_FAILED_CALLS and not counts.succeeded else ""
        return (
            self._find_errors()
            or self._find_skips()
            or self.find_changed_values()
            or self._find_silence()
            or self._find_stopped_generator()
            or self._find_missing_messages()
        )

    @property
    def is_undecided(self) -> bool:
        """Whether the window must be extended, because a few more calls may show a fault."""
        counts = self.counts
        if not counts.calls:
            return bool(self.function.interval_s) or self._time_for_messages_s <= EXTENSION_MAX * self.length_s
        if not counts.succeeded:
            return counts.calls < (_ALL_FAILED_CALLS if self.before.succeeded else CALLS_MIN)
        if self._may_be_stopping or any(odd.needs_more_calls for odd in self._list_odd_values()):
            return True
        if counts.timeouts == 1 and not self.before.timeouts and self.elapsed_s < _TIMEOUT_EXTENSION * self.length_s:
            return True  # A long timeout leaves no time for a second one.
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

    def find_changed_values(self) -> str:
        """Return which values have changed their type or are left out, or an empty string."""
        if self.options.allow_changed_values:
            return ""
        for odd in self._list_odd_values():
            if odd.is_significant:
                return odd.describe()

        settled = self.settled
        before = self.before
        if settled.calls_with_left_out < 2:
            return ""
        if not before.calls and not settled.types:
            return f"every value was left out{self._left_out_detail}; {_ALLOW_CHANGED_VALUES}"

        # A value that both revisions leave out of every call must not hide further ones.
        if before.calls_with_left_out and 2 * settled.calls_with_left_out > settled.calls:
            per_call = settled.left_out / settled.calls_with_left_out
            per_call_before = before.left_out / before.calls_with_left_out
            if per_call >= _MORE_LEFT_OUT_FACTOR * per_call_before:
                return (
                    f"{per_call:,.1f} values per call were left out (before: {per_call_before:,.1f})"
                    f"{self._left_out_detail}; {_ALLOW_CHANGED_VALUES}"
                )
        return ""

    def _list_odd_values(self) -> Iterator[_OddValues]:
        settled = self.settled
        before = self.before
        if self.options.allow_changed_values or not before.checked_calls:
            return

        if settled.calls_with_left_out:
            yield _OddValues(
                "values were left out",
                settled.calls_with_left_out,
                settled.calls_with_values,
                before.calls_with_left_out,
                before.calls_with_values,
                self._left_out_detail,
            )

        columns_before = group_by_column(before.types)
        for (stream, name), types in group_by_column(settled.types).items():
            types_before = columns_before.get((stream, name), {})
            calls_before = sum(types_before.values())
            for type_name, calls in types.items():
                if types_before.get(type_name, 0) < _USUAL_SHARE * calls_before:
                    usual_type = max(types_before, key=types_before.__getitem__)
                    subject = f"{_describe_column(stream, name)} changed from {usual_type} to {type_name}"
                    yield _OddValues(subject, calls, sum(types.values()), types_before.get(type_name, 0), calls_before)

    @property
    def _left_out_detail(self) -> str:
        return f": {self.function.left_out_reason[:_REASON_CHARACTERS_MAX]}"

    def _find_stopped_generator(self) -> str:
        if self.function.pause_s < self._time_for_yield_s:
            return ""
        return (
            f"it has not yielded for {format_duration(self.function.pause_s)} (before: {self.before.calls:,} times in "
            f"{format_duration(self.before_s)}); use --allow-silent if that is intended"
        )

    @property
    def _may_be_stopping(self) -> bool:
        """Whether a generator's pause is longer than any before, and an extension can tell if it has stopped."""
        is_unusual = self.function.pause_s > max(_NOTICEABLE_PAUSE_S, self.before.pause_s)
        stopped_at_s = self.elapsed_s - self.function.pause_s + self._time_for_yield_s
        return is_unusual and stopped_at_s <= EXTENSION_MAX * self.length_s

    @property
    def _time_for_yield_s(self) -> float:
        """The pause after which a `@continuous` function counts as stopped."""
        if not self.function.continuous or not self.before.checked_calls:
            return math.inf
        return max(_STOPPED_MIN_S, 2 * self.before.pause_s, self._time_for_messages_s)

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
        if self.function.continuous:
            noun = "yield"
        return (
            f"no {noun} in {format_duration(self.elapsed_s)} (before: {self.before.calls:,} in "
            f"{format_duration(self.before_s)}); use --allow-silent if that is intended"
        )

    @property
    def _calls_for_rows(self) -> float:
        """The number of successful calls after which the lack of rows is significant."""
        if self.options.allow_silent or not self.before.calls_with_rows:
            return math.inf
        rate = _smooth_rate(self.before.calls_with_rows, self.before.succeeded)
        return max(2.0, math.log(_SIGNIFICANCE) / math.log1p(-rate))

    @property
    def _time_for_messages_s(self) -> float:
        """The time after which the lack of messages is significant."""
        if self.options.allow_silent or self.function.interval_s or self.before.calls < CALLS_MIN:
            return math.inf
        return _EXPECTED_MESSAGES * self.before_s / self.before.calls

    def _with_last_error(self, text: str) -> str:
        return f"{text}: {self.function.last_error}" if self.function.last_error else text
