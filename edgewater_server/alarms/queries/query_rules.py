"""Evaluate the rules that are asked at intervals whether they hold now: `sql`, `rises`, `falls` and `table`.

Each row of a query means that the condition holds for a device. `change_rules.py` and `table_rules.py` give the same
answer for the other three. They all run only while the lake is up to date, and their alarms are never retracted. `for`
and `ends_after` are measured in steady time, from one run to another, and are stored so that they continue after a
restart.

Limits: a query may run for TIMEOUT_S, and its rule then pauses nine times as long, but at most a minute.
"""

from __future__ import annotations

import zlib
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

import msgspec

from edgewater.errors import RejectError
from edgewater.protocol.decoding_types import prepare_type
from edgewater.status.notices import Notice
from edgewater.system.clock import Clock
from edgewater.system.pacing import compute_period_s
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails, RuleKind
from edgewater_server.alarms.lateness import SendIntervals
from edgewater_server.alarms.occurrence import OUTSIDE_HOURS, RULE_CHANGED, AlarmKey, Occurrence
from edgewater_server.alarms.timeline import Timeline
from lake.internal_snapshot import InternalSnapshot
from lake.names.references import is_missing_name_error
from stream_jobs.jobs.state_store import TOMBSTONE, StateEntries

from .change_rules import ChangeEvaluator
from .table_rules import TableRule

__all__ = ["TIMEOUT_S", "QueryEvaluator"]

TIMEOUT_S = 10.0


def _run_rule_query(
    snapshot: InternalSnapshot, alarm: AlarmRule, device_details: DeviceDetails, now: datetime
) -> list[Occurrence]:
    """Run the rule's query and return an occurrence for each row of a device that the rule watches.

    Raise RejectError if the query fails or its columns are unusable.
    """
    rows = snapshot.query(alarm.sql, timeout_s=TIMEOUT_S).arrow()
    if "device" not in rows.column_names:
        raise RejectError("the query has no column named device; add one to its SELECT")

    occurrences = []
    for row in rows.to_pylist():
        device = str(row.pop("device"))
        reading = str(row.pop("reading", None) or alarm.reading)
        try:
            value = _to_number(row.pop("value", None))
            bound = _to_number(row.pop("bound", None))
        except (TypeError, ValueError):
            raise RejectError("the query's columns value and bound must be numbers; rename them") from None
        if alarm.watches(device, device_details(device)):
            more = {name: "" if cell is None else str(cell) for name, cell in row.items()}
            occurrences.append(Occurrence(alarm, device, reading, now, None, value, bound, more=more))
    return occurrences


def _to_number(cell: Any) -> float | None:
    return None if cell is None else float(cell)


class _Condition(msgspec.Struct):
    """A row that a rule's query returns. Except for `since`, the times are steady times."""

    query: int
    """The checksum of the query."""
    since: datetime
    first_true: datetime
    last_true: datetime
    first_false: datetime | None = None

    def is_raised(self, alarm: AlarmRule) -> bool:
        return (self.last_true - self.first_true).total_seconds() >= alarm.hold_s


class QueryEvaluator:
    """Evaluates query rules. Call `set_rules()` first. `problems` holds the latest error of each failing rule."""

    def __init__(self, stored: Mapping[tuple[str, str], StateEntries], timeline: Timeline, clock: Clock) -> None:
        self._timeline = timeline
        self._clock = clock
        self._conditions: dict[AlarmKey, _Condition] = {}
        for name, value in stored["queries", "row"].items():
            key = msgspec.json.decode(name.removeprefix("row "), type=prepare_type(AlarmKey))
            self._conditions[key] = msgspec.msgpack.decode(value, type=prepare_type(_Condition))

        self._changed: set[AlarmKey] = set()
        self._changes = ChangeEvaluator(timeline)
        self.problems: dict[str, str] = {}

    @property
    def notices(self) -> list[Notice]:
        """The warnings about rules that cannot fire for some device."""
        return self._changes.notices

    @property
    def is_changed(self) -> bool:
        """Whether a condition has begun or ended since the last `take_changes()`."""
        return bool(self._changed)

    def set_rules(
        self, alarms: Iterable[AlarmRule], device_details: DeviceDetails, holding: Iterable[Occurrence]
    ) -> None:
        """Switch to these rules and registry values. `holding` are the alarms whose condition has not ended."""
        self._rules = {alarm.name: alarm for alarm in alarms if alarm.kind == RuleKind.QUERY}
        self._device_details = device_details
        self._raised = {occurrence.key: occurrence for occurrence in holding}
        self._changes.set_rules(self._rules.values(), device_details)
        self._groups = _group_rules(self._rules.values())
        self._due_s: dict[str, float] = {}
        """When the group of each rule is due, if the rule has been evaluated since its hours began."""
        self.problems.clear()

        for key, condition in [*self._conditions.items()]:
            rule_name, device, _, _ = key
            rule = self._rules.get(rule_name)
            is_watched = rule is not None and rule.watches(device, device_details(device))
            if key not in self._raised and not (rule and is_watched and condition.query == _checksum(rule)):
                self._forget(key)

        now = self._timeline.now
        steady = self._timeline.steady
        for key, occurrence in self._raised.items():
            if key not in self._conditions:  # An older version raised the alarm.
                lasted = max(now - occurrence.since, timedelta(seconds=occurrence.alarm.hold_s))
                self._conditions[key] = _Condition(
                    _checksum(occurrence.alarm), occurrence.since, steady - lasted, steady
                )

    def evaluate(self, snapshot: InternalSnapshot, send_intervals: SendIntervals) -> list[Occurrence]:
        """Evaluate the rules that are due. Return all their alarms that are open, and those that have just ended."""
        keys = defaultdict[str, list[AlarmKey]](list)
        for key in self._conditions:
            keys[key[0]].append(key)

        ended: list[Occurrence | None] = []
        for group in self._groups:
            active = []
            for alarm in group:
                # A change within the hours may arrive after them.
                if alarm.change is not None or alarm.is_active_at(self._timeline.now):
                    active.append(alarm)
                else:
                    self._due_s.pop(alarm.name, None)
                    ended += [self._end(key, OUTSIDE_HOURS) for key in keys[alarm.name]]

            started_s = self._clock.monotonic_s()
            if any(started_s >= self._due_s.get(alarm.name, 0.0) for alarm in active):
                results = self._run_group(snapshot, active, send_intervals)
                for name, occurrences in results.items():
                    ended += self._apply_result(self._rules[name], occurrences, keys[name])
                period_s = compute_period_s(self._clock.monotonic_s() - started_s)
                due_s = started_s + max(period_s, min(alarm.every_s for alarm in active))
                self._due_s |= {alarm.name: due_s for alarm in active}
        return [*self._raised.values(), *filter(None, ended)]

    def _run_group(
        self, snapshot: InternalSnapshot, alarms: list[AlarmRule], send_intervals: SendIntervals
    ) -> dict[str, list[Occurrence]]:
        """Return what holds now, by rule. If that is unknown, note the problem and return nothing."""
        first = alarms[0]
        now = self._timeline.now
        try:
            if first.change is not None:
                occurrences = self._changes.evaluate(snapshot, first.stream, send_intervals)
            elif first.table:
                occurrences = TableRule(snapshot, first, self._device_details, send_intervals).evaluate(now, TIMEOUT_S)
            else:
                occurrences = _run_rule_query(snapshot, first, self._device_details, now)
        except RejectError as error:
            if not (first.sql and is_missing_name_error(snapshot, first.sql, error)):
                self.problems |= {alarm.name: f"alarm {alarm.name}: {error}" for alarm in alarms}
                return {}
            occurrences = []  # A table that does not exist has no rows.

        results: dict[str, list[Occurrence]] = {alarm.name: [] for alarm in alarms}
        for occurrence in occurrences:
            if occurrence.alarm.name in results:
                results[occurrence.alarm.name].append(occurrence)
        for name in results:
            self.problems.pop(name, None)
        return results

    def _apply_result(
        self, alarm: AlarmRule, occurrences: list[Occurrence], known_keys: list[AlarmKey]
    ) -> list[Occurrence | None]:
        steady = self._timeline.steady
        query = _checksum(alarm)
        current = {occurrence.key: occurrence for occurrence in occurrences}
        ended: list[Occurrence | None] = []

        for key, occurrence in current.items():
            condition = self._conditions.get(key)
            if condition is None or condition.first_false or condition.query != query:
                self._changed.add(key)
            if condition is None:
                began = steady - (self._timeline.now - occurrence.since)  # Late rows can show that it began earlier.
                condition = self._conditions[key] = _Condition(query, occurrence.since, began, steady)
            condition.query = query
            condition.last_true = steady
            condition.first_false = None

            if condition.is_raised(alarm) != (key in self._raised):
                self._changed.add(key)
                if key in self._raised:  # `for` has been made longer.
                    ended.append(replace(self._raised.pop(key), until=self._timeline.now, reason=RULE_CHANGED))
                else:
                    self._raised[key] = replace(occurrence, since=condition.since)

        for key in known_keys:
            condition = self._conditions[key]
            if key in current:
                continue

            if condition.first_false is None:
                condition.first_false = steady
                self._changed.add(key)
            if not alarm.is_active_at(self._timeline.now):
                ended.append(self._end(key, OUTSIDE_HOURS))
            elif condition.query != query:
                ended.append(self._end(key, RULE_CHANGED))
            elif key not in self._raised or (steady - condition.first_false).total_seconds() >= alarm.ends_after_s:
                ended.append(self._end(key))
        return ended

    def _end(self, key: AlarmKey, reason: str | None = None) -> Occurrence | None:
        """Drop a condition, and return its ended alarm if it had one."""
        self._forget(key)
        occurrence = self._raised.pop(key, None)
        if occurrence is None:
            return None
        return replace(occurrence, until=self._timeline.now, reason=reason)

    def _forget(self, key: AlarmKey) -> None:
        del self._conditions[key]
        self._changed.add(key)

    def take_changes(self) -> dict[str, StateEntries]:
        """Return the state that has changed since the last call, by step name."""
        changed, self._changed = self._changed, set()
        entries = {}
        for key in changed:
            name = f"row {msgspec.json.encode(key).decode()}"
            if key in self._conditions:
                entries[name] = msgspec.msgpack.encode(self._conditions[key])
            else:
                entries[name] = TOMBSTONE
        return {"queries": entries}


def _group_rules(alarms: Iterable[AlarmRule]) -> list[list[AlarmRule]]:
    """Group the rules with `rises` or `falls` by their table. Each other rule is evaluated alone."""
    groups: list[list[AlarmRule]] = []
    changes_by_stream = defaultdict[str, list[AlarmRule]](list)
    for alarm in alarms:
        if alarm.change is None:
            groups.append([alarm])
        else:
            changes_by_stream[alarm.stream].append(alarm)
    return [*changes_by_stream.values(), *groups]


def _checksum(alarm: AlarmRule) -> int:
    if change := alarm.change:
        condition = f"{alarm.stream} {alarm.reading} {change.rises} {change.amount} {change.within_s}"
    elif alarm.table:
        condition = f"{alarm.table} {alarm.lasts_s}"
    else:
        condition = alarm.sql
    return zlib.crc32(condition.encode())
