"""Evaluate threshold rules on one series (one reading of one device), value by value in time order, without I/O.

A run starts with the first value beyond a threshold, and ends with the first value that clears the rule. It becomes an
alarm when it has lasted long enough. Time alone can also change a run, through `holds`, `ends_after` and `hours`.

The state only ever reflects values. The time since the last value is applied to a copy (`project()`), because a value
from that time may still arrive. All times are ordered times (see `timeline.py`).
"""

from __future__ import annotations

import copy
import math
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import NamedTuple

import msgspec

from .config_types import AlarmRule
from .occurrence import OUTSIDE_HOURS, Occurrence
from .timeline import ZERO, Era

__all__ = ["Moment", "SeriesRules", "SeriesState", "ThresholdRun"]

_SPANS_MAX = 8
_LOOKAHEAD = timedelta(days=1)


class Moment(NamedTuple):
    """An ordered time of the server's clock, and its era."""

    at: datetime
    era: Era


class SeriesRules(NamedTuple):
    """A set of rules, and the range of values in which none of them is triggered."""

    alarms: list[AlarmRule]
    timed: list[AlarmRule]
    """The rules whose state can change without a value."""
    low: float
    high: float

    @classmethod
    def from_rules(cls, alarms: list[AlarmRule]) -> SeriesRules:
        timed = [rule for rule in alarms if rule.holds or rule.ends_after_s or rule.hours]
        if any(rule.registered for rule in alarms):
            return cls(alarms, timed, math.inf, -math.inf)
        low = max((rule.below for rule in alarms if rule.below is not None), default=-math.inf)
        return cls(alarms, timed, low, min((rule.above for rule in alarms if rule.above is not None), default=math.inf))


class ThresholdRun(msgspec.Struct, omit_defaults=True):
    """The state of one rule since a series crossed its threshold."""

    since: datetime
    bound: float
    value: float | None = None
    raised: bool = False
    assumed: bool = False
    """Set only by older versions, for an alarm that was raised because no newer value had arrived in time."""
    over: datetime | None = None
    """The time of the first value that cleared the rule, while `ends_after` is running."""
    recent: int = 0
    """One bit for each recent value, set if the value was beyond the threshold."""
    skipped: timedelta = ZERO
    """How much of the time after `since` did not pass, because the clock stepped."""
    skipped_over: timedelta = ZERO
    """The same for the time after `over`."""

    def get_raise_time(self, alarm: AlarmRule) -> datetime:
        return self.since + self.skipped + timedelta(seconds=alarm.hold_s)

    def get_end_time(self, alarm: AlarmRule) -> datetime | None:
        return self.over and self.over + self.skipped_over + timedelta(seconds=alarm.ends_after_s)


class SeriesState(msgspec.Struct, omit_defaults=True):
    """The stored state of a series that has been beyond a threshold at some time."""

    device: str
    reading: str
    stream: str = ""
    runs: dict[str, ThresholdRun] = {}
    spans: list[tuple[datetime, datetime]] = []
    """The periods in which the series was active. There is no state between them, so evaluation can restart there."""
    received: datetime | None = None
    """When the last value arrived."""
    era: Era = Era()
    """The era in which the last value arrived."""
    held: float | None = None
    """The last value, if it will start a run when the `hours` of a rule begin."""
    projected_until: datetime | None = None
    """The time up to which a projection has been acted on. A value from just before it must not undo that."""
    settled: dict[str, datetime] = {}
    """For each rule that was edited, the time up to which its alarms were decided by the previous version."""

    @property
    def is_active(self) -> bool:
        """Whether the next value matters even if it is in the normal range."""
        return bool(self.runs) or self.held is not None

    def is_late(self, at: datetime) -> bool:
        """Return True if a value with the time `at` may change earlier results."""
        return bool(self.spans) and at <= self.spans[-1][1]

    def rewind(self, at: datetime) -> datetime:
        """Discard the state that a value at `at` may change. Return the time from which to evaluate values again."""
        while self.is_late(at):
            at = min(at, self.spans.pop()[0])
            self.runs.clear()
            self.held = None
        return at

    def evaluate(
        self, rules: SeriesRules, at: datetime, value: float, received: datetime, era: Era
    ) -> list[Occurrence]:
        """Process the next value, and return the alarms that have ended since the previous one."""
        was_active = self.is_active
        ended = self.pass_time(rules, at, received, era) if was_active else []
        if era.stepped > self.era.stepped:
            self.projected_until = None
        self.received = received
        self.era = era
        is_beyond = not rules.low <= value <= rules.high
        for alarm in rules.alarms:
            is_affected = alarm.name in self.runs or (is_beyond and alarm.get_exceeded_threshold(value) is not None)
            if is_affected and (occurrence := self._evaluate_rule(alarm, at, value)):
                ended.append(occurrence)
        self.held = None
        for alarm in rules.timed:
            if alarm.holds and alarm.hours and alarm.get_exceeded_threshold(value) is not None:
                self.held = value
        if was_active:
            self.spans[-1] = self.spans[-1][0], at
        elif self.is_active:
            self.spans.append((at, at))
            if len(self.spans) > _SPANS_MAX:
                self.spans[:2] = [(self.spans[0][0], self.spans[1][1])]
        return ended

    def _evaluate_rule(self, alarm: AlarmRule, at: datetime, value: float) -> Occurrence | None:
        if alarm.hours is not None and at - self.era.back not in alarm.hours:
            return None
        run = self.runs.get(alarm.name)
        bound = alarm.get_exceeded_threshold(value)
        if run is None:
            if bound is None:
                return None
            run = self.runs[alarm.name] = ThresholdRun(at, bound)
        if bound is not None and not run.raised:
            run.value = value
            run.bound = bound
        is_cleared = alarm.is_cleared_by(value)
        if alarm.times is not None:
            run.recent = (run.recent << 1 | (bound is not None)) % (1 << alarm.times[1])
            is_cleared = is_cleared and not run.recent
            run.raised |= run.recent.bit_count() >= alarm.times[0]
        elif not run.raised and (alarm.holds or not is_cleared):
            run.raised = at >= run.get_raise_time(alarm)
        if not is_cleared:
            run.over = None
            run.skipped_over = ZERO
            return None
        run.over = run.over or at
        if run.raised and at < (run.get_end_time(alarm) or at):
            return None
        return self._end_run(alarm, run.over, self.era)

    def pass_time(self, rules: SeriesRules, until: datetime, received: datetime, era: Era) -> list[Occurrence]:
        """Apply the time from the last value to `until`, which the server's clock shows as `received`."""
        last = self.spans[-1][1]
        skipped = ZERO
        if era != self.era and self.received is not None:
            # Which steps show as a gap depends on whether the device follows the server's clock. Arrival times tell.
            back, forward = era.back - self.era.back, era.forward - self.era.forward
            excess = (until - last) - (received - self.received - forward)
            if until != received and last != self.received:
                # The rest is a difference in lateness. If a value goes by its arrival, it is the device's clock error.
                excess = min((ZERO, back, forward, back + forward), key=lambda size: abs(size - excess))
            skipped = max(ZERO, min(excess, back + forward, until - last))
            for run in self.runs.values():
                run.skipped += skipped
                run.skipped_over += skipped if run.over else ZERO
        ended = []
        for alarm in rules.timed:
            changes = alarm.hours.list_changes(last - era.back, until - era.back) if alarm.hours else ()
            for wall_time, is_inside in changes:
                at = wall_time + era.back
                ended.append(self._wait(alarm, at, era))
                if not is_inside:
                    ended.append(self._end_run(alarm, at, era, OUTSIDE_HOURS))
                elif (
                    alarm.holds
                    and self.held is not None
                    and (bound := alarm.get_exceeded_threshold(self.held)) is not None
                ):
                    run = ThresholdRun(at, bound, self.held, skipped=max(ZERO, skipped - (at - last)))
                    self.runs.setdefault(alarm.name, run)
            ended.append(self._wait(alarm, until, era))
        return [*filter(None, ended)]

    def _wait(self, alarm: AlarmRule, until: datetime, era: Era) -> Occurrence | None:
        """Apply `holds` and `ends_after` up to `until`. Return the alarm if that ends it."""
        if (run := self.runs.get(alarm.name)) is None:
            return None
        if alarm.holds and until >= run.get_raise_time(alarm):
            run.raised = True
        if run.over is not None and until > (run.get_end_time(alarm) or until):
            return self._end_run(alarm, run.over, era)
        return None

    def _end_run(self, alarm: AlarmRule, until: datetime, era: Era, reason: str | None = None) -> Occurrence | None:
        run = self.runs.pop(alarm.name, None)
        return self._to_occurrence(alarm, run, until, era, reason) if run is not None and run.raised else None

    def project(self, rules: SeriesRules, present: Moment | None) -> tuple[list[Occurrence], datetime | None]:
        """Return the open alarms, and those that have ended since the last value, if no value came before `present`.

        Also return the `present` from which the answer may be different, or None if it never will.

        The time up to the last value is measured by the device's clock, and the time since then by the server's. So
        neither a wrong clock nor a backlog makes a run look longer.
        """
        opened = [*self.list_open(rules, self.era)]
        if not (rules.timed and self.is_active and self.received):
            return opened, None
        last = self.spans[-1][1]
        era = self.era
        until = max(last, self.projected_until or last)
        if present is not None and present.at >= self.received:
            until = max(until, last + (present.at - self.received))
            era = present.era
        projected = msgspec.structs.replace(self, runs={name: copy.copy(run) for name, run in self.runs.items()})
        ended = projected.pass_time(rules, until, self.received + (until - last), era)
        occurrences = [*ended, *projected.list_open(rules, era)]
        if ended or len(occurrences) != len(opened):
            self.projected_until = until
        due = min(projected.list_deadlines(rules, until, era), default=None)
        return occurrences, due and self.received + (due - last)

    def list_deadlines(self, rules: SeriesRules, after: datetime, era: Era) -> Iterator[datetime]:
        """Yield the times at which a rule's state may change without a value."""
        for alarm in rules.timed:
            run = self.runs.get(alarm.name)
            if alarm.hours and (run is not None or self.held is not None):
                start = after - era.back
                changes = alarm.hours.list_changes(start, start + _LOOKAHEAD)
                yield changes[1][0] + era.back if len(changes) > 1 else after + _LOOKAHEAD
            if run is not None and alarm.holds and not run.raised:
                yield run.get_raise_time(alarm)
            if run is not None and (end := run.get_end_time(alarm)):
                yield end

    def list_open(self, rules: SeriesRules, era: Era) -> Iterator[Occurrence]:
        for alarm in rules.alarms if self.runs else ():
            if (run := self.runs.get(alarm.name)) is not None and (run.raised or run.assumed):
                yield self._to_occurrence(alarm, run, None, era)

    def _to_occurrence(
        self, alarm: AlarmRule, run: ThresholdRun, until: datetime | None, era: Era, reason: str | None = None
    ) -> Occurrence:
        since, until = run.since - era.back, until and until - era.back
        return Occurrence(
            alarm, self.device, self.reading, since, until, run.value, run.bound, offset=era.back, reason=reason
        )

    def replace_runs(self, alarms: list[AlarmRule], replayed: SeriesState) -> None:
        """Take the state of `alarms` from `replayed`, which has evaluated only these rules."""
        for alarm in alarms:
            self.runs.pop(alarm.name, None)
        if not replayed.is_active:
            return
        self.runs |= replayed.runs
        self.held = self.held if replayed.held is None else replayed.held
        start, end = replayed.spans[-1]
        if not self.is_late(end):
            self.received = replayed.received
            self.era = replayed.era
        while self.is_late(start):
            span = self.spans.pop()
            start, end = min(start, span[0]), max(end, span[1])
        self.spans.append((start, end))
