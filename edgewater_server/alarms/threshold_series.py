"""Evaluate threshold rules on one series (one reading of one device), value by value in time order, without I/O.

A run starts with the first value beyond a threshold, and ends with the first value that clears the rule. It becomes an
alarm when it has lasted long enough.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

import msgspec

from .config_types import AlarmRule
from .occurrence import Occurrence

__all__ = ["SeriesState", "ThresholdRun"]

_SPANS_MAX = 8


class ThresholdRun(msgspec.Struct):
    """The state of one rule since a series crossed its threshold."""

    since: datetime
    bound: float
    value: float | None = None
    raised: bool = False
    assumed: bool = False
    """True if the alarm was raised because no newer value arrived in time. The next value may disprove it."""
    over: datetime | None = None
    recent: int = 0
    """One bit for each recent value, set if the value was beyond the threshold."""


class SeriesState(msgspec.Struct):
    """The stored state of a series that has been beyond a threshold at some time."""

    device: str
    reading: str
    runs: dict[str, ThresholdRun] = {}
    spans: list[tuple[datetime, datetime]] = []
    """The periods in which the series had a run. There is no state between them, so evaluation can restart there."""
    received: datetime | None = None

    def is_late(self, at: datetime) -> bool:
        """Return True if a value with the time `at` may change earlier results."""
        return bool(self.spans) and at <= self.spans[-1][1]

    def rewind(self, at: datetime) -> datetime:
        """Discard the state that a value at `at` may change. Return the time from which to evaluate values again."""
        while self.is_late(at):
            at = min(at, self.spans.pop()[0])
            self.runs.clear()
        return at

    def evaluate(self, alarms: Sequence[AlarmRule], at: datetime, value: float) -> list[Occurrence]:
        """Process the next value, and return the alarms that it ends."""
        had_runs = bool(self.runs)
        ended = [occurrence for alarm in alarms if (occurrence := self._evaluate_rule(alarm, at, value)) is not None]
        if had_runs:
            self.spans[-1] = self.spans[-1][0], at
        elif self.runs:
            self.spans.append((at, at))
            if len(self.spans) > _SPANS_MAX:
                self.spans[:2] = [(self.spans[0][0], self.spans[1][1])]
        return ended

    def _evaluate_rule(self, alarm: AlarmRule, at: datetime, value: float) -> Occurrence | None:
        is_active = alarm.is_active_at(at)
        run = self.runs.get(alarm.name)
        bound = alarm.get_exceeded_threshold(value) if is_active else None
        if run is None:
            if bound is None:
                return None
            run = self.runs[alarm.name] = ThresholdRun(at, bound)
        if bound is not None and not run.raised:
            run.value, run.bound = value, bound
        is_cleared = not is_active or alarm.is_cleared_by(value)
        if alarm.times is not None:
            run.recent = (run.recent << 1 | (bound is not None)) % (1 << alarm.times[1])
            is_cleared = is_cleared and not run.recent
            run.raised |= run.recent.bit_count() >= alarm.times[0]
        elif alarm.holds or not is_cleared:
            run.raised |= (at - run.since).total_seconds() >= alarm.hold_s
        run.over = (run.over or at) if is_cleared else None
        if run.over is None or (run.raised and (at - run.over).total_seconds() < alarm.ends_after_s):
            return None
        del self.runs[alarm.name]
        return self._to_occurrence(alarm, run, run.over) if run.raised else None

    def hold_last_value(self, alarms: Sequence[AlarmRule], committed_until: datetime) -> bool:
        """Assume that the last value held until `committed_until`. Return True if that raises an alarm with `holds`.

        The time up to the last value is measured by the device's clock, and the time since then by the server's. So
        neither a wrong clock nor a backlog makes a run look longer.
        """
        changed = False
        for alarm in alarms:
            run = self.runs.get(alarm.name)
            if alarm.holds and run is not None and self.received is not None and not (run.raised or run.assumed):
                duration = self.spans[-1][1] - run.since + (committed_until - self.received)
                run.assumed = duration >= timedelta(seconds=alarm.hold_s)
                changed |= run.assumed
        return changed

    def list_open_alarms(self, alarms: Sequence[AlarmRule]) -> Iterator[Occurrence]:
        for alarm in alarms:
            if (run := self.runs.get(alarm.name)) is not None and (run.raised or run.assumed):
                yield self._to_occurrence(alarm, run, None)

    def _to_occurrence(self, alarm: AlarmRule, run: ThresholdRun, until: datetime | None) -> Occurrence:
        return Occurrence(alarm, self.device, self.reading, run.since, until, run.value, run.bound)
