"""Evaluate the rules that are asked at intervals whether they hold now: `sql`, `rises`, `falls` and `table`.

Each row of a query means that the condition holds for a device. `change_rules.py` and `table_rules.py` give the same
answer for the other three. They all run only while the lake is up to date, and their alarms are never retracted. `for`
and `ends_after` are measured in steady time, from one run to another, and are stored so that they continue after a
restart. A result refers to the time at which its query started, even if a later pass applies it (`query_runner.py`).

The SQL of `sql` and `table` rules runs in the project's time zone. A change of that zone counts as an edit of the rule.

Limits: a query may run for TIMEOUT_S, and its rule then pauses nine times as long, but at most a minute.
"""

import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from threading import Event
from typing import Any

import msgspec

from edgewater.errors import RejectError
from edgewater.protocol.decoding_types import prepare_type
from edgewater.status.notices import Notice
from edgewater.system.clock import Clock
from edgewater.system.pacing import compute_period_s
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails, RuleKind
from edgewater_server.alarms.evaluation.lateness import SendIntervals
from edgewater_server.alarms.evaluation.occurrence import OUTSIDE_HOURS, RULE_CHANGED, AlarmKey, Occurrence
from edgewater_server.alarms.evaluation.timeline import Timeline
from lake.names.references import is_missing_name_error
from lake.query.errors import QueryValueError, choose_query_remedy, summarize_error
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.jobs.state_store import TOMBSTONE, StateEntries

from .change_rules import ChangeEvaluator
from .query_runner import Moment, QueryRunner
from .table_rules import FailingDevicesError, TableRule

TIMEOUT_S = 10.0
_REASON_CHARACTERS_MAX = 240
_NAMED_DEVICES_MAX = 3

_KeysByRule = Mapping[str, list[AlarmKey]]


def _run_rule_query(
    snapshot: InternalSnapshot,
    alarm: AlarmRule,
    device_details: DeviceDetails,
    now: datetime,
    cancel: Event | None = None,
) -> list[Occurrence]:
    """Run the rule's query and return an occurrence for each row of a device that the rule watches.

    Raise RejectError if the query fails or its columns are unusable.
    """
    rows = snapshot.query(alarm.sql, timeout_s=TIMEOUT_S, cancel=cancel).arrow()
    if "device" not in rows.column_names:
        raise RejectError("the query has no column named device; add one to its SELECT")

    occurrences = []
    for row in rows.to_pylist():
        device = str(row.pop("device"))
        reading = str(row.pop("reading", None) or alarm.reading)
        try:
            value = _to_number(row.pop("value", None))
            bound = _to_number(row.pop("bound", None))
        except TypeError, ValueError:
            raise RejectError("the query's columns value and bound must be numbers; rename them") from None
        if alarm.watches(device, device_details(device)):
            more = {name: "" if cell is None else str(cell) for name, cell in row.items()}
            occurrences.append(Occurrence(alarm, device, reading, now, None, value, bound, more=more))
    return occurrences


def _find_occurrences(
    device_details: DeviceDetails,
    send_intervals: SendIntervals,
    snapshot: InternalSnapshot,
    alarm: AlarmRule,
    now: datetime,
    cancel: Event,
) -> list[Occurrence]:
    """Return what holds for a rule with `sql` or `table`. This runs in a thread of its own."""
    try:
        if alarm.table:
            return TableRule(snapshot, alarm, device_details, send_intervals).evaluate(now, TIMEOUT_S, cancel)
        return _run_rule_query(snapshot, alarm, device_details, now, cancel)
    except RejectError as error:
        if is_missing_name_error(snapshot, alarm.sql, error):
            return []  # A table that does not exist has no rows.
        raise


def _describe_failure(error: RejectError) -> str:
    """Return why a rule fails in one line, with a remedy if a value is the cause."""
    reason = summarize_error(str(error))
    if not isinstance(error, QueryValueError):
        return reason

    consequence = "checks no device"
    if isinstance(error, FailingDevicesError):
        consequence = f"does not check {', '.join(error.devices[:_NAMED_DEVICES_MAX])}"
        if len(error.devices) > _NAMED_DEVICES_MAX:
            consequence += f" and {len(error.devices) - _NAMED_DEVICES_MAX} more"

    # The status cuts long texts, and an error may quote a value of any length.
    return (
        f"{reason[:_REASON_CHARACTERS_MAX]}; the rule {consequence} until you {choose_query_remedy(reason)}, "
        "use TRY_CAST in a filter (never in a total), or delete the reading with `edgewater devices delete-readings`"
    )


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

    def __init__(
        self, stored: Mapping[tuple[str, str], StateEntries], timeline: Timeline, clock: Clock, runner: QueryRunner
    ) -> None:
        self._runner = runner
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
        self._change_groups = _group_change_rules(self._rules.values())
        self._runner.cancel_outdated(self._rules.values())
        self._due_s: dict[str, float] = {}
        """When the group of each rule is due, if the rule has been evaluated since its hours began."""
        self._rules_set_at = self._timeline.steady
        self.problems.clear()

        timezone = self._runner.timezone
        for key, condition in [*self._conditions.items()]:
            rule_name, device, _, _ = key
            rule = self._rules.get(rule_name)
            is_watched = rule is not None and rule.watches(device, device_details(device))
            if key not in self._raised and not (rule and is_watched and condition.query == _checksum(rule, timezone)):
                self._forget(key)

        now = self._timeline.now
        steady = self._timeline.steady
        for key, occurrence in self._raised.items():
            if key not in self._conditions:  # An older version raised the alarm.
                lasted = max(now - occurrence.since, timedelta(seconds=occurrence.alarm.hold_s))
                self._conditions[key] = _Condition(
                    _checksum(occurrence.alarm, timezone), occurrence.since, steady - lasted, steady
                )

    def evaluate(self, snapshot: InternalSnapshot, send_intervals: SendIntervals) -> list[Occurrence]:
        """Evaluate the rules that are due. Return all their alarms that are open, and those that have just ended."""
        keys = defaultdict[str, list[AlarmKey]](list)
        for key in self._conditions:
            keys[key.rule].append(key)

        ended: list[Occurrence | None] = []
        for group in self._change_groups:
            # These ignore `hours` here, because a change within the hours may arrive after them.
            started_s = self._clock.monotonic_s()
            if any(started_s >= self._due_s.get(alarm.name, 0.0) for alarm in group):
                at = Moment(self._timeline.now, self._timeline.steady)
                find_changes = partial(self._changes.evaluate, snapshot, group[0].stream, send_intervals)
                ended += self._apply_outcome(group, find_changes, at, keys)
                self._schedule(group, started_s, self._clock.monotonic_s())

        ended += self._evaluate_queries(send_intervals, keys)
        return [*self._raised.values(), *filter(None, ended)]

    def _evaluate_queries(self, send_intervals: SendIntervals, keys: _KeysByRule) -> list[Occurrence | None]:
        """Start the rules with `sql` or `table` that are due, and apply the results that are ready."""
        ended: list[Occurrence | None] = []
        active = []
        for alarm in self._rules.values():
            if alarm.change is not None:
                continue
            if alarm.is_active_at(self._timeline.now):
                active.append(alarm)
            else:
                self._due_s.pop(alarm.name, None)
                ended += [self._end(key, self._timeline.now, OUTSIDE_HOURS) for key in keys[alarm.name]]

        now_s = self._clock.monotonic_s()
        due = [alarm for alarm in active if now_s >= self._due_s.get(alarm.name, 0.0)]
        # The loop changes the intervals while a query runs.
        runs = self._runner.run(active, due, partial(_find_occurrences, self._device_details, dict(send_intervals)))
        for alarm in active:
            if run := runs.get(alarm.name):
                ended += self._apply_outcome([alarm], run.get_result, run.at, keys)
                if run.at.steady >= self._rules_set_at:  # Otherwise it may lack devices that the rule watches now.
                    self._schedule([alarm], run.started_s, run.ended_s)
        return ended

    def _schedule(self, alarms: list[AlarmRule], started_s: float, ended_s: float) -> None:
        period_s = max(compute_period_s(ended_s - started_s), min(alarm.every_s for alarm in alarms))
        self._due_s |= {alarm.name: started_s + period_s for alarm in alarms}

    def _apply_outcome(
        self, alarms: list[AlarmRule], get_result: Callable[[], list[Occurrence]], at: Moment, keys: _KeysByRule
    ) -> list[Occurrence | None]:
        """Apply what held for these rules, and return the alarms that end. If that is unknown, note the problem."""
        for alarm in alarms:
            self.problems.pop(alarm.name, None)

        unchecked: set[str] = set()
        try:
            occurrences = get_result()
        except RejectError as error:
            self.problems |= {alarm.name: f"alarm {alarm.name}: {_describe_failure(error)}" for alarm in alarms}
            if not isinstance(error, FailingDevicesError):
                return []
            occurrences = error.occurrences
            unchecked.update(error.devices)

        by_rule = defaultdict[str, list[Occurrence]](list)
        for occurrence in occurrences:
            # The registry may have changed while the query ran.
            if occurrence.alarm.watches(occurrence.device, self._device_details(occurrence.device)):
                by_rule[occurrence.alarm.name].append(occurrence)

        ended: list[Occurrence | None] = []
        for alarm in alarms:
            checked_keys = [key for key in keys[alarm.name] if key.device not in unchecked]
            ended += self._apply_result(alarm, by_rule[alarm.name], at, checked_keys)
        return ended

    def _apply_result(
        self, alarm: AlarmRule, occurrences: list[Occurrence], at: Moment, known_keys: list[AlarmKey]
    ) -> list[Occurrence | None]:
        now = at.now
        steady = at.steady
        query = _checksum(alarm, self._runner.timezone)
        current = {occurrence.key: occurrence for occurrence in occurrences}
        ended: list[Occurrence | None] = []

        for key, occurrence in current.items():
            condition = self._conditions.get(key)
            if condition is None or condition.first_false or condition.query != query:
                self._changed.add(key)
            if condition is None:
                began = steady - (now - occurrence.since)  # Late rows can show that it began earlier.
                condition = self._conditions[key] = _Condition(query, occurrence.since, began, steady)
            condition.query = query
            condition.last_true = steady
            condition.first_false = None

            if condition.is_raised(alarm) != (key in self._raised):
                self._changed.add(key)
                if key in self._raised:  # `for` has been made longer.
                    ended.append(replace(self._raised.pop(key), until=now, reason=RULE_CHANGED))
                else:
                    self._raised[key] = replace(occurrence, since=condition.since)

        for key in known_keys:
            condition = self._conditions[key]
            if key in current:
                continue

            if condition.first_false is None:
                condition.first_false = steady
                self._changed.add(key)
            if not alarm.is_active_at(now):
                ended.append(self._end(key, now, OUTSIDE_HOURS))
            elif condition.query != query:
                ended.append(self._end(key, now, RULE_CHANGED))
            elif key not in self._raised or (steady - condition.first_false).total_seconds() >= alarm.ends_after_s:
                ended.append(self._end(key, now))
        return ended

    def _end(self, key: AlarmKey, until: datetime, reason: str | None = None) -> Occurrence | None:
        """Drop a condition, and return its ended alarm if it had one."""
        self._forget(key)
        occurrence = self._raised.pop(key, None)
        if occurrence is None:
            return None
        return replace(occurrence, until=until, reason=reason)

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


def _group_change_rules(alarms: Iterable[AlarmRule]) -> list[list[AlarmRule]]:
    """Group the rules with `rises` or `falls` by their table."""
    changes_by_stream = defaultdict[str, list[AlarmRule]](list)
    for alarm in alarms:
        if alarm.change is not None:
            changes_by_stream[alarm.stream].append(alarm)
    return [*changes_by_stream.values()]


def _checksum(alarm: AlarmRule, timezone: str) -> int:
    if change := alarm.change:
        condition = f"{alarm.stream} {alarm.reading} {change.rises} {change.amount} {change.within_s}"
    elif alarm.table:
        condition = f"{alarm.table} {alarm.lasts_s}"
    else:
        condition = alarm.sql

    # Stored checksums without a zone are those of queries that ran in UTC.
    if alarm.change is None and timezone not in ("UTC", "Etc/UTC"):
        condition += f" {timezone}"
    return zlib.crc32(condition.encode())
