"""The naive replay: which alarms docs/reference/alarms.md describes. It shares no code with the product.

It keeps every reading, evaluates all of them again at each pass, and knows neither restarts nor the server's clock.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from .operations import Rule
from .row_rules import CONDITIONS, Row


class Reading(NamedTuple):
    time_s: int
    received_s: int
    value: int | str


class Period(NamedTuple):
    """A time in which a condition held. `until_s` is None if it still holds."""

    since_s: int
    until_s: int | None


@dataclass(eq=False)
class Alarm:
    rule: Rule
    device: str
    period: Period
    is_closed: bool = False
    """True if a user has closed it. It then continues unseen until its condition ends."""
    number: int = 0
    """The number that the service gave it, once the model knows."""


class Event(NamedTuple):
    alarm: Alarm
    name: str


@dataclass
class _Watch:
    """The alarms of one rule for one device, since its condition was last edited."""

    condition: Rule | None = None
    alarms: list[Alarm] = field(default_factory=list)
    edited_s: int = -1_000_000
    edited_after_s: int = -1_000_000
    """The time of the last pass before the edit."""
    true_since_s: int | None = None

    @property
    def open(self) -> Alarm | None:
        return next((alarm for alarm in self.alarms if alarm.period.until_s is None), None)

    def is_past(self, period: Period) -> bool:
        return period.until_s is not None and period.until_s <= self.edited_s


def is_in_hours(rule: Rule, time_s: int) -> bool:
    return rule.minutes is None or 60 * rule.minutes[0] <= time_s < 60 * rule.minutes[1]


def find_present(readings: list[Reading], now_s: int) -> int:
    """Return the present on the device's clock: the time of its last reading, plus the time since that arrived."""
    last = max(reversed(readings), key=lambda reading: reading.time_s, default=None)
    return now_s if last is None else last.time_s + now_s - last.received_s


def replay_limit(rule: Rule, readings: list[Reading], now_s: int) -> list[Period]:
    """Return the periods in which a limit's condition held for long enough, stepping through time."""
    values = defaultdict[int, list[int | str]](list)
    for reading in readings:
        if rule.is_state or not isinstance(reading.value, str):
            values[reading.time_s].append(reading.value)
    periods, recent = [], []
    held = since_s = cleared_s = None
    is_raised = False

    def finish(until_s: int) -> None:
        nonlocal since_s, cleared_s, is_raised
        if is_raised:
            periods.append(Period(since_s, until_s))
        since_s, cleared_s, is_raised = None, None, False

    for time_s in range(min(values, default=0), find_present(readings, now_s) + 1, 5):
        if since_s is not None and rule.holds and time_s - since_s >= rule.for_s:
            is_raised = True
        if cleared_s is not None and time_s - cleared_s > rule.ends_after_s:
            finish(cleared_s)
        is_starting = bool(rule.holds) and held is not None and not is_in_hours(rule, time_s - 5)
        arrived = [held] * is_starting + values[time_s]
        held = arrived[-1] if arrived else held
        if not is_in_hours(rule, time_s):
            finish(time_s)
            recent.clear()
            continue
        for value in arrived:
            is_compared = not rule.equals and not isinstance(value, str)
            is_bad = value > rule.above if is_compared else value in rule.equals
            if rule.is_negated:
                is_bad = not is_bad and str(value).lower() not in ("unavailable", "unknown")
            recent.append(is_bad)
            if since_s is None and is_bad:
                since_s = time_s
            if since_s is None:
                continue
            is_clear = value <= (rule.ends_below or rule.above) if is_compared else not is_bad
            if rule.times:
                count = sum(recent[-rule.times[1] :])
                is_raised, is_clear = is_raised or count >= rule.times[0], is_clear and count == 0
            elif not is_clear and time_s - since_s >= rule.for_s:
                is_raised = True
            if not is_clear:
                cleared_s = None
            elif is_raised and rule.ends_after_s:
                cleared_s = time_s if cleared_s is None else cleared_s
            else:
                finish(time_s)
    return periods + [Period(since_s, None)] * is_raised


class Oracle:
    """Change its public attributes, then call `evaluate()`. It appends the events of all alarms to `events`."""

    def __init__(self) -> None:
        self.rules: dict[str, Rule] = {}
        self.registry = defaultdict[str, dict[str, str]](dict)
        self.readings = defaultdict[str, list[Reading]](list)
        self.rows = defaultdict[str, list[Row]](list)
        self.send_intervals_s: dict[str, int] = {}
        self.closing: list[Alarm] = []
        self.events: list[Event] = []
        self.counts = Counter[str]()
        self._watches = defaultdict[tuple[str, str], _Watch](_Watch)
        self.previous_s = 0
        """The time of the previous pass. An edit counts as made right after it."""

    def list_open(self) -> list[Alarm]:
        return [watch.open for watch in self._watches.values() if watch.open and not watch.open.is_closed]

    def is_unspecified(self, name: str, device: str) -> bool:
        """Return True if readings that came after an edit changed what was over before it. That may be announced."""
        watch, readings = self._watches[name, device], self.readings[device]
        if watch.condition is None or watch.condition.kind != "limit":
            return False

        def list_over(some: list[Reading]) -> list[Period]:
            periods = replay_limit(watch.condition, some, self.previous_s)
            return [one for one in periods if one.until_s is not None and one.until_s <= watch.edited_after_s]

        return list_over(readings) != list_over([one for one in readings if one.received_s <= watch.edited_after_s])

    def evaluate(self, now_s: int) -> None:
        for alarm in self.closing:
            self._tell(alarm, "ended", "closed")
            alarm.is_closed = True
        self.closing.clear()
        for name in sorted({*self.rules, *(name for name, _ in self._watches)}):
            for device in dict.fromkeys([*self.registry, *self.rows]):
                watch, condition = self._watches[name, device], self._get_condition(name, device)
                if condition is None:
                    self._end(watch, now_s, "no longer watched")
                    self._watches[name, device] = _Watch()
                else:
                    evaluate = {"limit": self._limit, "silence": self._silence}.get(condition.kind, self._query)
                    evaluate(watch, condition, device, now_s)
                    watch.condition = condition
        self.previous_s = now_s

    def _get_condition(self, name: str, device: str) -> Rule | None:
        """Return the parts of a rule that decide when it is true for the device, or None if it does not watch it."""
        rule, entry = self.rules.get(name), self.registry[device]
        site = entry.get("site") or self.registry[device.partition("~")[0]].get("site")
        if rule is None or rule.site not in ("", site):
            return None
        if rule.above == "high":
            rule = replace(rule, above=int(entry["heat.high"]), is_resolved=True)
        may_hold = rule.kind == "limit" and rule.holds is not False and not rule.times
        if rule.equals:
            rule = replace(rule, is_state=True, holds=may_hold)
        elif may_hold and not rule.ends_after_s and entry.get("heat.kind") == "state":
            rule = replace(rule, is_state=True, holds=True, is_held_by_kind=rule.holds is None)
        return replace(rule, to=())

    def _limit(self, watch: _Watch, rule: Rule, device: str, now_s: int) -> None:
        readings = self.readings[device]
        if rule != watch.condition:
            self._apply_edit(watch, rule, device, now_s)
        # An edit neither announces nor retracts what was over by then.
        unmatched, watch.alarms = [alarm for alarm in watch.alarms if not watch.is_past(alarm.period)], []
        unmatched.sort(key=lambda alarm: (alarm.is_closed, alarm.period.since_s))
        periods = sorted(replay_limit(rule, readings, now_s), key=watch.is_past)
        for period, alarm in zip(periods, _take_matches(periods, unmatched), strict=True):
            if alarm is not None:
                watch.alarms.append(alarm)
                was_open, alarm.period = alarm.period.until_s is None, period
                if was_open and period.until_s is not None:
                    self._tell(alarm, "ended", "limit ended")
            elif not watch.is_past(period):
                self._begin(watch, rule, device, period)
        for alarm in unmatched:
            self._tell(alarm, "taken back", "taken back")
            if alarm.is_closed:  # What a user has closed is not announced again if more late readings restore it.
                since_s, until_s = alarm.period
                alarm.period = Period(since_s, until_s or since_s)
                watch.alarms.append(alarm)

    def _apply_edit(self, watch: _Watch, rule: Rule, device: str, now_s: int) -> None:
        """Apply a new limit to what was true at the previous pass."""
        earlier = [reading for reading in self.readings[device] if reading.received_s <= self.previous_s]
        periods = replay_limit(rule, earlier, self.previous_s)
        if not periods or periods[-1].until_s is not None:
            self._end(watch, now_s, "ended by an edit")
        elif watch.open:
            watch.open.period = periods[-1]
        else:
            self.counts["raised by an edit"] += 1
            self._begin(watch, rule, device, periods[-1])
        watch.alarms, watch.edited_after_s = [watch.open] if watch.open else [], self.previous_s
        ends_s = [period.until_s for period in periods if period.until_s is not None]
        watch.edited_s = max([*ends_s, *(reading.time_s for reading in earlier)], default=watch.edited_s)

    def _silence(self, watch: _Watch, rule: Rule, device: str, now_s: int) -> None:
        seen_s = max((reading.received_s for reading in self.readings[device]), default=0)
        is_expected = self.registry[device].get("expected") != "no" and is_in_hours(rule, now_s)
        is_silent = is_expected and now_s - seen_s > rule.silent_s
        if watch.open and (not is_silent or seen_s > watch.open.period.since_s):
            self._end(watch, now_s, "silence ended")
        if is_silent and not watch.open:
            self._begin(watch, rule, device, Period(seen_s, None))

    def _query(self, watch: _Watch, rule: Rule, device: str, now_s: int) -> None:
        if rule.kind == "query":
            is_true = self.registry[device]["label.due"] == "yes"
        else:
            interval_s = self.send_intervals_s.get(device.partition("~")[0], 0)
            is_true = CONDITIONS[rule.kind](self.rows[device], now_s, interval_s and interval_s + 60)
            if is_true and not watch.open and not CONDITIONS[rule.kind](self.rows[device], now_s, 0):
                self.counts[f"{rule.kind} late by design"] += 1
        if not is_true or not is_in_hours(rule, now_s):
            watch.true_since_s = None
            self._end(watch, now_s, f"{rule.kind} ended")
            return
        watch.true_since_s = now_s if watch.true_since_s is None else watch.true_since_s
        if now_s - watch.true_since_s < rule.for_s:
            self._end(watch, now_s, "ended by an edit")
        elif not watch.open:
            self._begin(watch, rule, device, Period(watch.true_since_s, None))

    def _begin(self, watch: _Watch, rule: Rule, device: str, period: Period) -> None:
        self.counts["returned after close"] += any(alarm.is_closed for alarm in watch.alarms)
        self.counts["raised by an inherited site"] += bool(rule.site and not self.registry[device].get("site"))
        self.counts.update({"raised by a text": bool(rule.equals), "held by its kind": rule.is_held_by_kind})
        watch.alarms.append(alarm := Alarm(self.rules[rule.name], device, period))
        if period.until_s is None:
            self._tell(alarm, "raised", f"{rule.kind} raised")
        else:
            self._tell(alarm, "ended", "over when found")

    def _end(self, watch: _Watch, now_s: int, cause: str) -> None:
        if alarm := watch.open:
            self._tell(alarm, "ended", cause)
            alarm.period = Period(alarm.period.since_s, now_s)

    def _tell(self, alarm: Alarm, name: str, cause: str) -> None:
        if start := next((event for event in self.events if event.alarm is alarm and event.name == "raised"), None):
            self.events.remove(start)  # It was over when it was found.
        if not alarm.is_closed and not (start and name == "taken back"):
            self.events.append(Event(alarm, name))
            self.counts[cause] += 1


def _take_matches(periods: list[Period], alarms: list[Alarm]) -> list[Alarm | None]:
    """Remove and return the alarm that each period continues. One that it only touches is the second choice."""
    matches: list[Alarm | None] = [None] * len(periods)
    for may_touch in (False, True):
        for index, period in enumerate(periods):
            for alarm in alarms if matches[index] is None else ():
                known = alarm.period
                touches = known.since_s != period.since_s and (
                    known.until_s == period.since_s or known.since_s == period.until_s
                )
                if _is_same(known, period) and (may_touch or not touches):
                    matches[index] = alarm
                    alarms.remove(alarm)
                    break
    return matches


def _is_same(known: Period, found: Period) -> bool:
    """Return True if the periods overlap. An alarm that has ended does not open again."""
    if found.until_s is None:
        return known.until_s is None
    return known.since_s <= found.until_s and (known.until_s is None or found.since_s <= known.until_s)
