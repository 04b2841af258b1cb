"""Evaluate threshold rules on one series (one reading of one device), value by value in time order, without I/O.

A run starts with the first value beyond a threshold, and ends with the first value that clears the rule. It becomes an
alarm when it has lasted long enough. Time alone can also change a run, through `holds`, `ends_after` and `hours`.

With `lasts`, each matching value with a new time is an event, and starts a run that is an alarm at once. The rate of
these alarms is limited by the values' own times, so a backlog or a second evaluation gives the same alarms.
With `merge_within`, the matches that closely follow an event's first one are part of that event.

A rule on a state (`AlarmRule.is_state`) takes texts as values too. The other rules skip them.

The state only ever reflects values. The time since the last value is applied to a copy (`project()`), because a value
from that time may still arrive. All times are ordered times (see `../evaluation/timeline.py`).
"""

import copy
import math
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta
from typing import NamedTuple

import msgspec

from edgewater_server.alarms.definition.config_types import AlarmRule, is_unavailable
from edgewater_server.alarms.definition.id_values import IdNumber, is_among
from edgewater_server.alarms.evaluation.occurrence import OUTSIDE_HOURS, UNAVAILABLE, Occurrence
from edgewater_server.alarms.evaluation.timeline import ZERO, Era

EVENT_BURST = 20
"""The events of a series may raise this many alarms of a rule at once, and then one for each _EVENT_INTERVAL."""
_EVENT_INTERVAL = timedelta(minutes=1)
RATE_LIMITED = "some matches were over the rate limit and raised no alarm"
_REPEATED = "it happened again"
_SPANS_MAX = 8
_NO_VALUES = frozenset[float | str]()
"""Shared, because an empty set for each series of a fleet adds up."""
_LOOKAHEAD = timedelta(days=1)


class Moment(NamedTuple):
    """An ordered time of the server's clock, and its era."""

    at: datetime
    era: Era


class SeriesRules(NamedTuple):
    """A set of rules, and the range of values in which none of their thresholds is crossed."""

    alarms: list[AlarmRule]
    timed: list[AlarmRule]
    """The rules whose state can change without a value."""
    low: float
    high: float
    equals: frozenset[float | str]
    normal: frozenset[float | str] | None
    """The values that all rules with `not_equals` accept, or None if there is no such rule."""
    has_state: bool
    has_events: bool

    @classmethod
    def from_rules(cls, alarms: list[AlarmRule]) -> SeriesRules:
        timed = [rule for rule in alarms if rule.holds or rule.ends_after_s or rule.hours or rule.is_event]
        low = max((rule.below for rule in alarms if rule.below is not None), default=-math.inf)
        high = min((rule.above for rule in alarms if rule.above is not None), default=math.inf)
        if any(rule.registered for rule in alarms):
            low, high = math.inf, -math.inf

        equals = _NO_VALUES
        if values := [value for rule in alarms if not rule.is_negated for value in rule.equals]:
            equals = frozenset(values)

        normal = None
        if accepted := [frozenset(rule.equals) for rule in alarms if rule.is_negated]:
            normal = frozenset.intersection(*accepted)
        has_state = any(rule.is_state for rule in alarms)
        return cls(alarms, timed, low, high, equals, normal, has_state, any(rule.is_event for rule in alarms))

    def is_triggered_by(self, value: float | str) -> bool:
        if self.normal is not None and not is_among(value, self.normal) and not is_unavailable(value):
            return True
        if self.equals and is_among(value, self.equals):
            return True
        return not (isinstance(value, str) or self.low <= value <= self.high)

    def may_be_triggered(self, low: float, high: float, has_watched_text: bool) -> bool:
        """Return True if a rule may be triggered by values with this summary."""
        if low < self.low or high > self.high:
            return True
        if self.normal is not None:
            # Even between two normal numbers, there may have been another one.
            may_have_other_number = low < high or (low == high and low not in self.normal)
            if has_watched_text or may_have_other_number:
                return True
        if not self.equals:
            return False
        return has_watched_text or any(isinstance(value, float) and low <= value <= high for value in self.equals)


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
    text: str | None = None
    """Takes the place of `value` if a text has triggered the rule."""
    reason: str | None = None
    """Why the run is `over`, if the device has not recovered."""
    refilled_at: datetime | None = None
    """For an event, when the rate limit allows a whole burst again. The run outlives its alarm until then."""
    unraised: int = 0
    """How many events the rate limit has left without an alarm, since it last allowed a whole burst."""

    def set_trigger(self, alarm: AlarmRule, value: float | str) -> None:
        """Remember the value and the threshold that the alarm's message will name."""
        if isinstance(value, str):
            self.value, self.text = None, value
        elif isinstance(value, IdNumber) and alarm.equals and value not in alarm.equals:
            self.value, self.text = None, value.text
        else:
            self.value, self.text = float(value), None
            self.bound = alarm.get_exceeded_threshold(value) or 0.0

    def get_raise_time(self, alarm: AlarmRule) -> datetime:
        return self.since + self.skipped + timedelta(seconds=alarm.hold_s)

    def get_merge_end(self, alarm: AlarmRule) -> datetime:
        """Return the time from which a match is a new event."""
        return self.since + self.skipped + timedelta(seconds=alarm.merge_within_s)

    def get_end_time(self, alarm: AlarmRule) -> datetime | None:
        if self.raised and alarm.lasts_s:
            return self.since + self.skipped + timedelta(seconds=alarm.lasts_s)
        if self.over is None:
            return None
        return self.over + self.skipped_over + timedelta(seconds=alarm.ends_after_s)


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
    """The last number, if it will start a run when the `hours` of a rule begin."""
    held_state: float | str | None = None
    """The same for the rules on a state, whose last value may be a text."""
    held_id: str | None = None
    """The text of `held_state`, if that is the number of an id."""
    projected_until: datetime | None = None
    """The time up to which a projection has been acted on. A value from just before it must not undo that."""
    settled: dict[str, datetime] = {}
    """For each rule that was edited, the time up to which its alarms were decided by the previous version."""

    @property
    def is_active(self) -> bool:
        """Whether the next value matters even if it is in the normal range."""
        return bool(self.runs) or self.held is not None or self.held_state is not None

    def is_affected_by(self, rules: SeriesRules, value: float | str) -> bool:
        """Return False if the next value need not be evaluated."""
        if self.is_active:
            return rules.has_state or not isinstance(value, str)
        return rules.is_triggered_by(value)

    def _has_only_events(self) -> bool:
        return self.held is None and self.held_state is None and all(run.refilled_at for run in self.runs.values())

    def _get_held(self, alarm: AlarmRule) -> float | str | None:
        if not alarm.is_state:
            return self.held
        if self.held_id is not None and isinstance(self.held_state, float):
            return IdNumber.with_text(self.held_state, self.held_id)
        return self.held_state

    def is_late(self, at: datetime) -> bool:
        """Return True if a value with the time `at` may change earlier results."""
        return bool(self.spans) and at <= self.spans[-1][1]

    def rewind(self, at: datetime) -> datetime:
        """Discard the state that a value at `at` may change. Return the time from which to evaluate values again."""
        while self.is_late(at):
            at = min(at, self.spans.pop()[0])
            self.runs.clear()
            self.held = self.held_state = None
        return at

    def evaluate(
        self, rules: SeriesRules, at: datetime, value: float | str, received: datetime, era: Era
    ) -> list[Occurrence]:
        """Process the next value, and return the alarms that have ended since the previous one."""
        was_active = self.is_active
        had_only_events = rules.has_events and was_active and self._has_only_events()
        ended = self.pass_time(rules, at, received, era) if was_active else []
        if had_only_events and not self.is_active and at > self.spans[-1][1]:
            # A button sends nothing but matches. In one endless span, a duplicate would replay its whole history.
            self.spans[-1] = self.spans[-1][0], at - timedelta.resolution
            was_active = False
        if had_only_events or era.stepped > self.era.stepped:  # The tracker never reopens the alarm of an event.
            self.projected_until = None
        self.received = received
        self.era = era

        is_beyond = rules.is_triggered_by(value)
        for alarm in rules.alarms:
            is_affected = alarm.name in self.runs or (is_beyond and alarm.is_triggered_by(value))
            if is_affected and (occurrence := self._evaluate_rule(alarm, at, value)):
                ended.append(occurrence)
        self._hold_for_hours(rules, value)

        if was_active:
            self.spans[-1] = self.spans[-1][0], at
        elif self.is_active:
            self.spans.append((at, at))
            if len(self.spans) > _SPANS_MAX:
                self.spans[:2] = [(self.spans[0][0], self.spans[1][1])]
        return ended

    def _hold_for_hours(self, rules: SeriesRules, value: float | str) -> None:
        self.held_state = self.held_id = None
        if not isinstance(value, str):
            self.held = None

        for alarm in rules.timed:
            if alarm.holds and alarm.hours and alarm.is_triggered_by(value):
                if not alarm.is_state:
                    self.held = float(value)
                elif isinstance(value, IdNumber):
                    self.held_state, self.held_id = float(value), value.text
                else:
                    self.held_state = value

    def _evaluate_rule(self, alarm: AlarmRule, at: datetime, value: float | str) -> Occurrence | None:
        """Apply a value that triggers the rule or falls into its run. Return the alarm if the value ends it."""
        if not alarm.is_state and isinstance(value, str):
            return None
        if alarm.hours is not None and at - self.era.back not in alarm.hours:
            return None
        if alarm.lasts_s:
            return self._raise_event(alarm, at, value) if alarm.is_triggered_by(value) else None

        run = self.runs.get(alarm.name)
        if run is None:
            run = self.runs[alarm.name] = ThresholdRun(at, 0.0)
        is_triggered = alarm.is_triggered_by(value)
        if is_triggered and not run.raised:
            run.set_trigger(alarm, value)

        is_missing = not is_triggered and is_unavailable(value)
        if is_missing and run.raised and alarm.moves_machines:
            return None  # A leak sensor that drowns must not open the valve again.

        is_cleared = alarm.is_cleared_by(value)
        if alarm.times is not None:
            run.recent = (run.recent << 1 | is_triggered) % (1 << alarm.times[1])
            is_cleared = is_cleared and not run.recent
            run.raised |= run.recent.bit_count() >= alarm.times[0]
        elif not run.raised and (alarm.holds or not is_cleared):
            run.raised = at >= run.get_raise_time(alarm)
        if not is_cleared:
            run.over = None
            run.skipped_over = ZERO
            return None

        if run.over is None:
            run.over = at
            run.reason = UNAVAILABLE if is_missing else None
        if run.raised and at < (run.get_end_time(alarm) or at):
            return None  # `ends_after` is still running.
        return self._end_run(alarm, run.over, self.era, run.reason)

    def _raise_event(self, alarm: AlarmRule, at: datetime, value: float | str) -> Occurrence | None:
        """Start a run for a matching value, unless it is a repeat or over the limit. Return the alarm that ends."""
        run = ThresholdRun(at, 0.0, raised=True, refilled_at=at + _EVENT_INTERVAL)
        run.set_trigger(alarm, value)

        previous = self.runs.get(alarm.name)
        if previous is not None and alarm.merge_within_s and at < previous.get_merge_end(alarm):
            return None
        if previous is not None and previous.refilled_at is not None and previous.refilled_at > at:
            if previous.since == at:
                return None
            run.refilled_at = previous.refilled_at + _EVENT_INTERVAL
            run.unraised = previous.unraised
            if run.refilled_at - at > EVENT_BURST * _EVENT_INTERVAL:
                previous.unraised += 1
                return None

        ended = self._end_run(alarm, at, self.era, _REPEATED)
        self.runs[alarm.name] = run
        return ended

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
                if run.over is not None:
                    run.skipped_over += skipped

        ended = []
        for alarm in rules.timed:
            changes = alarm.hours.list_changes(last - era.back, until - era.back) if alarm.hours else ()
            for wall_time, is_inside in changes:
                at = wall_time + era.back
                ended.append(self._wait(alarm, at, era))
                if not is_inside:
                    ended.append(self._end_run(alarm, at, era, OUTSIDE_HOURS))
                elif alarm.holds and (held := self._get_held(alarm)) is not None and alarm.is_triggered_by(held):
                    run = ThresholdRun(at, 0.0, skipped=max(ZERO, skipped - (at - last)))
                    run.set_trigger(alarm, held)
                    self.runs.setdefault(alarm.name, run)
            ended.append(self._wait(alarm, until, era))
        return [*filter(None, ended)]

    def _wait(self, alarm: AlarmRule, until: datetime, era: Era) -> Occurrence | None:
        """Apply `holds`, `ends_after` and `lasts` up to `until`. Return the alarm if that ends it."""
        if (run := self.runs.get(alarm.name)) is None:
            return None
        if alarm.lasts_s:
            return self._expire_event(alarm, run, until, era)
        if alarm.holds and until >= run.get_raise_time(alarm):
            run.raised = True
        if run.over is not None and until > (run.get_end_time(alarm) or until):
            return self._end_run(alarm, run.over, era, run.reason)
        return None

    def _expire_event(self, alarm: AlarmRule, run: ThresholdRun, until: datetime, era: Era) -> Occurrence | None:
        ended = None
        if (end := run.get_end_time(alarm)) and until > end:
            ended = self._to_occurrence(alarm, run, end, era)
            run.raised = False
        if not run.raised and until >= (run.refilled_at or until):
            del self.runs[alarm.name]
        return ended

    def _end_run(self, alarm: AlarmRule, until: datetime, era: Era, reason: str | None = None) -> Occurrence | None:
        run = self.runs.pop(alarm.name, None)
        if run is None or not run.raised:
            return None  # It never became an alarm.
        return self._to_occurrence(alarm, run, until, era, reason)

    def project(self, rules: SeriesRules, present: Moment | None) -> tuple[list[Occurrence], datetime | None]:
        """Return the open alarms, and those that have ended since the last value, if no value came before `present`.

        Also return the `present` from which the answer may be different, or None if it never will.

        The time up to the last value is measured by the device's clock, and the time since then by the server's. So
        neither a wrong clock nor a backlog makes a run look longer.
        """
        opened = [*self.list_open(rules, self.era)]
        if not (rules.timed and self.is_active and self.received):
            return opened, None  # Time alone changes nothing.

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
        if due is None:
            return occurrences, None
        return occurrences, self.received + (due - last)

    def list_deadlines(self, rules: SeriesRules, after: datetime, era: Era) -> Iterator[datetime]:
        """Yield the times at which a rule's state may change without a value."""
        for alarm in rules.timed:
            run = self.runs.get(alarm.name)
            if alarm.hours and (run is not None or self._get_held(alarm) is not None):
                start = after - era.back
                changes = alarm.hours.list_changes(start, start + _LOOKAHEAD)
                yield changes[1][0] + era.back if len(changes) > 1 else after + _LOOKAHEAD
            if run is not None and alarm.holds and not run.raised:
                yield run.get_raise_time(alarm)
            if run is not None and (end := run.get_end_time(alarm)):
                yield end

    def list_open(self, rules: SeriesRules, era: Era) -> Iterator[Occurrence]:
        if not self.runs:
            return

        for alarm in rules.alarms:
            if (run := self.runs.get(alarm.name)) is not None and (run.raised or run.assumed):
                yield self._to_occurrence(alarm, run, None, era)

    def _to_occurrence(
        self, alarm: AlarmRule, run: ThresholdRun, until: datetime | None, era: Era, reason: str | None = None
    ) -> Occurrence:
        since = run.since - era.back
        if until is not None:
            until -= era.back
        if run.unraised:
            reason = RATE_LIMITED
        bound = None if alarm.equals else run.bound
        occurrence = Occurrence(
            alarm, self.device, self.reading, since, until, run.value, bound, offset=era.back, reason=reason
        )
        return occurrence if run.text is None else replace(occurrence, more={"value": run.text})

    def drop_unwatched(self, rules: SeriesRules) -> bool:
        """Drop the state that none of `rules` keeps up to date. Return True if there was any."""
        names = self.runs.keys() - {rule.name for rule in rules.alarms}
        for name in names:
            del self.runs[name]

        if self.held_state is not None and not rules.has_state:
            self.held_state = None
            return True
        return bool(names)

    def replace_runs(self, alarms: list[AlarmRule], replayed: SeriesState) -> None:
        """Take the state of `alarms` from `replayed`, which has evaluated only these rules."""
        for alarm in alarms:
            self.runs.pop(alarm.name, None)
        if not replayed.is_active:
            return

        self.runs |= replayed.runs
        if replayed.held is not None:
            self.held = replayed.held
        if replayed.held_state is not None:
            self.held_state = replayed.held_state

        start, end = replayed.spans[-1]
        if not self.is_late(end):
            self.received = replayed.received
            self.era = replayed.era
        while self.is_late(start):
            span = self.spans.pop()
            start, end = min(start, span[0]), max(end, span[1])
        self.spans.append((start, end))
