"""Track open and recent alarms.

Each evaluation is compared with the stored alarms. Every change (raised, ended, retracted) becomes an event for the
alarm's receivers. An alarm is retracted ("taken back") when late rows show that it should not have been raised. An
alarm that has already ended when it is detected produces a single event, unless it is a recent one of a rule with
`lasts`.

An alarm that a user has closed keeps following its condition in silence, so that no new one is raised until that ends.

Guarantees: the caller stores `take_changes()` in the same transaction as the notifications for `events`.

Limits: memory holds the open alarms and those of the last HISTORY_PERIOD.
"""

import copy
from bisect import bisect_left
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Collection, Iterable
from datetime import datetime, timedelta, tzinfo
from typing import TYPE_CHECKING, Any, Literal

import msgspec
import pyarrow as pa

from edgewater.protocol.decoding_types import prepare_type
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, DeviceDetails, RuleKind, sanitize_field
from edgewater_server.alarms.evaluation.occurrence import (
    NOT_EXPECTED,
    NOT_WATCHED,
    RETIRED_DEVICE,
    RULE_CHANGED,
    AlarmKey,
    Occurrence,
    format_end,
)
from edgewater_server.alarms.silence.silent_buses import is_bus_alarm
from edgewater_server.alarms.thresholds.rules import SeriesEvaluation
from edgewater_server.alarms.thresholds.values import SeriesKey
from lake.devices.expectation import is_retired
from lake.query.engine import QueryLimits
from lake.snapshots.internal_snapshot import InternalSnapshot

from .mutes import Mutes
from .routing import AlarmRouter
from .table import ALARMS, SCHEMA, get_change_time

HISTORY_PERIOD = timedelta(days=30)
_KEYS_MAX = 10_000
_EDIT_REASONS = (NOT_EXPECTED, NOT_WATCHED, RETIRED_DEVICE, RULE_CHANGED)
_LATE_AFTER = timedelta(days=1)
"""An alarm that had ended longer ago than this when it was detected is late, and goes only to mail and chat."""
_EVENT_DELAY_MAX_S = 60.0
"""An event of this age is still announced as raised, even if its rule's `lasts` is shorter."""

if TYPE_CHECKING:
    AlarmState = Literal["raised", "ended", "taken back"]
else:
    # msgspec would enforce a Literal, and a row with a state of a later release would stop the service.
    AlarmState = str


class AlarmRecord(msgspec.Struct, kw_only=True, eq=False):
    """The columns of an alarm that the service writes.

    `subject` names the alarm in later notifications. `told` lists its receivers, one per line.
    `alarm` is its number.
    `confirmation_told` is true once the receivers have been notified that a user acknowledged it.
    `condition_since` and `condition_until` are the period in which its condition held, with `Occurrence.offset` added.
    """

    alarm: int
    state: AlarmState = "raised"
    rule: str
    kind: str
    """The value of a `RuleKind`. It is not validated, so that a row with an unknown kind cannot stop the service."""
    severity: str
    device: str
    site: str
    reading: str
    stream: str | None = None
    """The table of which `reading` is a column, if it is one."""
    text: str
    subject: str
    since: datetime
    told: str
    not_told: str | None = None
    """The receivers that were left out because the alarm was already over, and the reason."""
    late: bool | None = None
    until: datetime | None = None
    value: float | None = None
    bound: float | None = None
    reason: str | None = None
    confirmation_told: bool = False
    condition_since: datetime
    condition_until: datetime | None = None
    closed_by: str | None = None
    changed_at: datetime | None = None
    measured_at: datetime | None = None
    """See `Occurrence`. It is for the calls that are made when the alarm is raised, and is not stored."""
    summaries: dict[str, str] | None = None
    silent_devices: dict[str, dict[str, str]] | None = None
    """See `Recipients` for these two. They are stored with the first messages."""

    @property
    def key(self) -> AlarmKey:
        """The same key as `Occurrence.key`."""
        return AlarmKey.of(self.rule, self.device, self.site, self.reading)

    def format_event(self, event: str, zone: tzinfo | None, user: str = "") -> str:
        """Return the text of a notification. `user` is the one who has acknowledged the alarm."""
        if event == "raised":
            return self.text
        if event == "confirmed":
            return f"Acknowledged by {sanitize_field(user)}: {self.subject}"
        if event == "taken back":
            return f"Retracted, by {self.reason}: {self.text}"

        text = format_end(self.subject, self.since, self.until or self.since, zone)
        if self.late:
            text += ", detected late"
        return f"{text} ({self.reason})" if self.reason else text


class AlarmTracker:
    """The alarms of one lake. Call `set_rules()` before any other method.

    `first_run_at` is when alarms were first evaluated on this lake. Nobody is notified of alarms that ended earlier.
    The stored alarms of `hidden_rules` stay as they are, and only `list_open()` has them.
    """

    def __init__(
        self, snapshot: InternalSnapshot, first_run_at: datetime, now: datetime, hidden_rules: Collection[str] = ()
    ) -> None:
        self.open: dict[AlarmKey, AlarmRecord] = {}
        self.closed: dict[AlarmKey, AlarmRecord] = {}
        """The alarms that users have closed, and whose condition still holds."""
        self.muted: dict[AlarmKey, datetime] = {}
        self.events: list[tuple[AlarmRecord, str, str]] = []
        """The changes that need a notification, as tuples of alarm, event name and text."""
        self.ended_by_edit: set[AlarmKey] = set()
        """The alarms, even closed ones, that an edit of the settings or the registry has ended. Callers clear it."""
        self._first_run_at = first_run_at
        self._hidden_rules = hidden_rules
        self._hidden_open: list[AlarmRecord] = []
        self._by_series = defaultdict[SeriesKey, list[AlarmRecord]](list)
        self._changed: set[AlarmRecord] = set()
        self._keys: OrderedDict[str, AlarmKey] = OrderedDict()
        self._last_number = 0
        self._table_version: int | None = None
        """The version of the alarms table whose user actions have been applied."""

        if ALARMS in snapshot.tables:
            sql = f"""FROM {ALARMS} QUALIFY state = 'raised' OR (closed_by IS NOT NULL AND condition_until IS NULL)
                OR changed_at > ? OR alarm = max(alarm) OVER () ORDER BY alarm"""
            for row in snapshot.query(sql, [now - HISTORY_PERIOD]).dicts():
                self._add(_to_record(row))

    def _add(self, entry: AlarmRecord) -> AlarmRecord:
        self._last_number = entry.alarm
        if entry.rule in self._hidden_rules:
            if entry.state == "raised":
                self._hidden_open.append(entry)
            return entry

        if entry.state == "raised":
            self.open[entry.key] = entry
        elif entry.condition_until is None:
            self.closed[entry.key] = entry
        if entry.kind == RuleKind.THRESHOLD:
            self._by_series[SeriesKey(entry.device, entry.reading, entry.stream or "")].append(entry)
        else:
            self._keys[str(entry.alarm)] = entry.key
            if len(self._keys) > _KEYS_MAX:
                self._keys.popitem(last=False)
        return entry

    def list_open(self) -> list[AlarmRecord]:
        """Return the open alarms, including those of the hidden rules."""
        return [*self.open.values(), *self._hidden_open]

    def is_muted(self, number: str, key: AlarmKey, now: datetime) -> bool:
        """Return True if a message's alarm is muted. The number decides, as a redacted message lacks part of `key`."""
        return self.muted.get(self._keys.get(number, key), now) > now

    def set_rules(self, rules: AlarmConfig, device_details: DeviceDetails, now: datetime) -> None:
        """Switch to these rules and registry values, and end the open alarms that they no longer cover."""
        self._rules = rules
        self._device_details = device_details
        self.set_devices(())
        for entry in self._list_holding():
            if entry.kind == RuleKind.BUILT_IN:
                continue  # Its rule is not in the settings.

            rule = rules.get_rule(entry.rule)
            same = rule is not None and rule.kind == entry.kind and _has_same_source(rule, entry)
            details = device_details(entry.device)
            # A no-data rule also watches the gateways of its devices, and only its evaluator knows those.
            is_unwatched = (
                rule is not None and entry.kind != RuleKind.NO_DATA and not rule.watches(entry.device, details)
            )
            if not same or (entry.device and (is_unwatched or is_retired(details))):
                self._end(entry, now, RETIRED_DEVICE if is_retired(details) else NOT_WATCHED)

    def set_devices(self, devices: Iterable[str]) -> None:
        """Name all known devices, before alarms about silence are applied. Their receivers depend on them."""
        self._router = AlarmRouter(self._rules, self._device_details, devices)

    def _list_holding(self) -> list[AlarmRecord]:
        return [*self.open.values(), *self.closed.values()]

    def is_holding(self, key: AlarmKey) -> bool:
        """Return True if there is an alarm for `key` whose condition has not ended, even if a user has closed it."""
        return key in self.open or key in self.closed

    def list_holding_keys(self) -> list[AlarmKey]:
        """Return the keys for which `is_holding()` is true."""
        return [*self.open, *self.closed]

    def list_holding(self, kind: RuleKind) -> list[Occurrence]:
        """Return the alarms of one kind of rule whose condition has not ended."""
        occurrences = []
        for entry in self._list_holding():
            if entry.kind == kind:
                rule_name, device, site, reading = entry.key
                rule = self._rules.get_rule(rule_name)
                assert rule is not None, "set_rules() has ended the alarms of removed rules"
                offset = entry.condition_since - entry.since
                occurrences.append(Occurrence(rule, device, reading, entry.since, site=site, offset=offset))
        return occurrences

    def update_series(self, evaluation: SeriesEvaluation, now: datetime) -> None:
        """Apply the evaluation of a series. An alarm whose start or end has moved keeps its number.

        Stored alarms in the evaluated period are matched with the occurrences found. Those without a match are
        retracted, or ended if the cause is an edit. Occurrences without a match become new alarms.
        """

        def is_settled(rule: str, until: datetime | None) -> bool:
            return until is not None and rule in evaluation.settled and until <= evaluation.settled[rule]

        def is_past(occurrence: Occurrence) -> bool:
            return is_settled(occurrence.alarm.name, _get_period(occurrence)[1])

        history = self._by_series[SeriesKey(evaluation.device, evaluation.reading, evaluation.stream)]
        history[:] = [
            record
            for record in history
            if record.state != "taken back" and now - (record.condition_until or now) < HISTORY_PERIOD
        ]

        rules = {rule.name for rule in evaluation.rules} if history else ()
        unmatched = defaultdict[str, list[AlarmRecord]](list)
        # If late values join two alarms, the one that nobody has closed remains.
        for record in sorted(history, key=lambda record: (bool(record.closed_by), record.condition_since)):
            until = record.condition_until
            start = evaluation.starts.get(record.rule, evaluation.start)
            if record.rule in rules and (until is None or until >= start) and not is_settled(record.rule, until):
                unmatched[record.rule].append(record)

        new = sorted((item for item in evaluation.occurrences if not item.alarm.is_event), key=is_past)
        # Values with equal times give periods that touch. These must not take each other's alarms.
        for is_match in (_is_overlapping, _is_same_alarm):
            candidates, new = new, []
            for occurrence in candidates:
                if not self._continue_alarm(occurrence, unmatched[occurrence.alarm.name], is_match):
                    new.append(occurrence)
        for rule in evaluation.rules:
            if rule.is_event:
                found = [item for item in evaluation.occurrences if item.alarm.name == rule.name]
                stored = [record for record in history if record.rule == rule.name]
                new += self._match_events(found, stored, unmatched[rule.name])
        new = [occurrence for occurrence in new if not is_past(occurrence)]

        for entry in (record for entries in unmatched.values() for record in entries):
            if evaluation.is_edit or entry.closed_by:
                self._end(entry, now, RULE_CHANGED)
            else:
                entry.reason = "readings that came late"
                if entry.stream:  # A job also rewrites its rows after an edit.
                    entry.reason = f"late or recomputed rows of {entry.stream}"
                entry.condition_until = entry.condition_since
                self._announce_end(entry, "taken back")
        for occurrence in new:
            self._create_alarm(occurrence, now, may_be_imported=evaluation.may_be_imported)

    def _match_events(
        self, occurrences: list[Occurrence], stored: list[AlarmRecord], unmatched: list[AlarmRecord]
    ) -> list[Occurrence]:
        """Return the events of one rule that have no alarm yet. An event is known by its time, also after an edit.

        `unmatched` has those of `stored` that are in the evaluated period. Only an open one without an event remains.
        """
        by_time = {record.condition_since: record for record in sorted(stored, key=_rank_event_alarm)}
        times = sorted(by_time)
        evaluated = set(unmatched)
        new = []
        for occurrence in occurrences:
            since, until = _get_period(occurrence)
            entries = [by_time.pop(at) for at in _list_event_times(occurrence, times) if at in by_time]
            entry = max(entries, key=_rank_event_alarm, default=None)
            if entry is None:
                new.append(occurrence)
            elif entry.condition_until is None:
                self._move(entry, occurrence)
            elif until is not None:
                has_earlier_match = entry in evaluated and since < entry.condition_since
                if has_earlier_match or until < entry.condition_until:
                    self._move(entry, occurrence)

        # Late events use up the rate limit of later ones. They take over those alarms, or the limit would not hold.
        displaced = [record for record in unmatched if record.condition_since in by_time]
        new = [
            occurrence for occurrence in reversed(new) if not self._continue_alarm(occurrence, displaced, _may_displace)
        ]
        unmatched[:] = [record for record in displaced if record.condition_until is None]
        return new[::-1]

    def _continue_alarm(
        self, occurrence: Occurrence, candidates: list[AlarmRecord], is_match: Callable[[AlarmRecord, Occurrence], bool]
    ) -> bool:
        """Give `occurrence` to the first candidate that matches, and remove that one. Return False if there is none."""
        for entry in candidates:
            if is_match(entry, occurrence):
                candidates.remove(entry)
                self._move(entry, occurrence)
                return True
        return False

    def _move(self, entry: AlarmRecord, occurrence: Occurrence) -> None:
        """Give an alarm the period of `occurrence`."""
        if (entry.condition_since, entry.condition_until) == _get_period(occurrence):
            return

        self._changed.add(entry)
        entry.condition_since, entry.condition_until = _get_period(occurrence)
        if entry.state == "raised" or not entry.closed_by:
            entry.since, entry.until = occurrence.since, occurrence.until
        if occurrence.until is not None:
            self._end(entry, occurrence.until, occurrence.reason)

    def update_kind(self, kind: RuleKind, current: Iterable[Occurrence], now: datetime) -> None:
        """Apply the evaluation of a kind of rule. `current` must hold all its open alarms and those that just ended."""
        unmatched = {entry.key: entry for entry in self._list_holding() if entry.kind == kind}
        for occurrence in sorted(current, key=lambda item: item.until is None):
            entry = unmatched.pop(occurrence.key, None)
            if entry is None and occurrence.until is None:
                self._create_alarm(occurrence, now)
            elif entry is not None and occurrence.until is not None:
                self._end(entry, occurrence.until, occurrence.reason)
        for entry in unmatched.values():
            self._end(entry, now)

    def _create_alarm(self, occurrence: Occurrence, now: datetime, *, may_be_imported: bool = False) -> None:
        age = now - (occurrence.until or now)
        if age >= HISTORY_PERIOD:
            return  # It may be in the table already, and is too old to be matched.

        rule = occurrence.alarm
        details = self._device_details(occurrence.device)
        text, subject = occurrence.format_texts(details, self._rules.message_zone)
        condition_since, condition_until = _get_period(occurrence)
        recipients = self._router.choose_recipients(occurrence)
        entry = AlarmRecord(
            alarm=self._last_number + 1,
            state="ended" if occurrence.until else "raised",
            rule=rule.name,
            kind=rule.kind,
            severity=rule.severity,
            device=occurrence.device,
            site=occurrence.site or details.get("site", ""),
            reading=occurrence.reading,
            stream=rule.stream or None,
            text=text,
            subject=subject,
            since=occurrence.since,
            value=occurrence.value,
            bound=occurrence.bound,
            told="\n".join(recipients.names),
            late=age > _LATE_AFTER,
            summaries=recipients.summaries or None,
            silent_devices=recipients.silent_devices or None,
            condition_since=condition_since,
            condition_until=condition_until,
            measured_at=occurrence.measured_at,
        )

        self._changed.add(self._add(entry))
        if occurrence.until is None:
            self.events.append((entry, "raised", text))
            return

        is_recent = (now - occurrence.since).total_seconds() < max(rule.lasts_s, _EVENT_DELAY_MAX_S)
        if rule.is_event and is_recent and occurrence.until >= self._first_run_at:
            self.events.append((copy.copy(entry), "raised", text))  # The copy does not get the end.
        else:
            self._limit_receivers(entry, may_be_imported=may_be_imported)
        self._announce_over(entry, occurrence.until, occurrence.reason)

    def _limit_receivers(self, entry: AlarmRecord, *, may_be_imported: bool) -> None:
        """Leave out the receivers that must not get an alarm that was over when it was detected, and record why."""
        receivers = self._rules.receivers
        allowed: Collection[str] = ()
        if entry.condition_until is not None and entry.condition_until < self._first_run_at:
            reason = "it ended before the alarm service first ran"
        elif entry.late and may_be_imported:
            reason = f"it was over a day late and may be from an import, since {entry.stream} has no column function"
        elif entry.late:
            allowed = [name for name, receiver in receivers.items() if receiver.is_person]
            reason = "only mail and chat get an alarm that is over a day late"
        else:
            allowed = receivers
            reason = "no function is called for an alarm that is already over"

        names = entry.told.splitlines()
        entry.told = "\n".join(name for name in names if name in allowed)
        if left_out := [name for name in names if name not in allowed]:
            entry.not_told = f"{', '.join(left_out)} ({reason})"

    def _end(self, entry: AlarmRecord, until: datetime, reason: str | None = None) -> None:
        """Record that the alarm's condition no longer holds, and end the alarm if it is open."""
        entry.condition_until = entry.condition_until or entry.condition_since
        self._changed.add(entry)
        if reason in _EDIT_REASONS:
            self.ended_by_edit.add(entry.key)
        if entry.state == "raised":
            self._announce_over(entry, until, reason)
        elif self.closed.get(entry.key) is entry:
            del self.closed[entry.key]

    def _announce_over(self, entry: AlarmRecord, until: datetime, reason: str | None) -> None:
        entry.until = max(until, entry.since)
        entry.reason = reason
        self._announce_end(entry, "ended")

    def _announce_end(self, entry: AlarmRecord, state: AlarmState) -> None:
        if self.open.get(entry.key) is entry:
            del self.open[entry.key]
            if entry.changed_at is None and (start := (entry, "raised", entry.text)) in self.events:
                # It was raised in this evaluation, so it was already over when it was detected.
                self.events.remove(start)
                if state != "ended":
                    entry.told = ""

        entry.state = state
        self._changed.add(entry)
        self.events.append((entry, state, entry.format_event(state, self._rules.message_zone)))

    def load_user_actions(self, snapshot: InternalSnapshot, now: datetime) -> None:
        """Apply what users have written to the alarms table: acknowledgements, mutes, and requests to close."""
        if self._table_version == snapshot.versions.get(ALARMS):
            return
        self._table_version = snapshot.versions.get(ALARMS)

        sql = f"""FROM {ALARMS}
            WHERE muted_until > ? OR (state = 'raised' AND (confirmed IS NOT NULL OR closed_by IS NOT NULL))"""
        # This runs after each commit of the service. `snapshot.query()` would start a new DuckDB instance each time.
        rows = snapshot.query_with([], sql, [ALARMS], QueryLimits(), [now]).dicts()
        self.muted = Mutes(rows, now).list_ends()

        for row in rows:
            key = _to_record(row).key
            entry = self.open.get(key)
            if entry is None or entry.alarm != row["alarm"]:
                continue  # The alarm is over, and only its mute still applies.

            if row["confirmed"] and not entry.confirmation_told:
                entry.confirmation_told = True
                self._changed.add(entry)
                text = entry.format_event("confirmed", None, row["confirmed_by"])
                self.events.append((entry, "confirmed", text))
            if row["closed_by"]:
                entry.closed_by = row["closed_by"]
                self.closed[key] = entry
                self._announce_over(entry, row["closed"], f"closed by {sanitize_field(row['closed_by'])}")

    def take_changes(self, now: datetime) -> dict[str, pa.Table]:
        """Return the rows of the alarms that have changed since the last call, by table."""
        for entry in self._changed:
            entry.changed_at = get_change_time(entry.changed_at, now)
        rows = [*map(msgspec.structs.asdict, self._changed)]
        self._changed = set()
        return {ALARMS: pa.Table.from_pylist(rows, SCHEMA)} if rows else {}


def _has_same_source(rule: AlarmRule, entry: AlarmRecord) -> bool:
    """Return True if `rule` still watches the reading or column for which `entry` was raised."""
    if rule.kind == RuleKind.NO_DATA:
        is_about_reading = bool(entry.reading) and not is_bus_alarm(entry.device, entry.reading)
        return not is_about_reading or (rule.reading, rule.stream) == (entry.reading, entry.stream or "")
    return rule.reading in ("", entry.reading) and rule.stream == (entry.stream or "")


def _to_record(row: dict[str, Any]) -> AlarmRecord:
    if row["condition_since"] is None:  # An older version wrote the row.
        until = None if row["state"] == "raised" else row["until"] or row["since"]
        row = {**row, "condition_since": row["since"], "condition_until": until}
    return msgspec.convert(row, prepare_type(AlarmRecord))


def _get_period(occurrence: Occurrence) -> tuple[datetime, datetime | None]:
    since = occurrence.since + occurrence.offset
    if occurrence.until is None:
        return since, None
    return since, occurrence.until + occurrence.offset


def _is_overlapping(entry: AlarmRecord, occurrence: Occurrence) -> bool:
    """Like `_is_same_alarm()`, but False if one period merely starts where the other ends."""
    since, until = _get_period(occurrence)
    is_touching = since != entry.condition_since and (since == entry.condition_until or until == entry.condition_since)
    return not is_touching and _is_same_alarm(entry, occurrence)


def _is_same_alarm(entry: AlarmRecord, occurrence: Occurrence) -> bool:
    """Return True if the two periods overlap or touch. An alarm that has ended is never reopened."""
    since, until = _get_period(occurrence)
    if until is None:
        return entry.condition_until is None
    return entry.condition_since <= until and since <= (entry.condition_until or since)


def _list_event_times(occurrence: Occurrence, times: list[datetime]) -> list[datetime]:
    """Return those of the sorted `times` that belong to an event. Its first match may have come after the others."""
    since, _ = _get_period(occurrence)
    end = since + max(timedelta(seconds=occurrence.alarm.merge_within_s), timedelta.resolution)
    return times[bisect_left(times, since) : bisect_left(times, end)]


def _rank_event_alarm(entry: AlarmRecord) -> tuple[bool, int]:
    """An event from before `merge_within` was added may have several alarms. The open or else the last one goes on."""
    return entry.condition_until is None, entry.alarm


def _may_displace(entry: AlarmRecord, occurrence: Occurrence) -> bool:
    """Return True if the event came before that of the alarm, and both are open or both are over."""
    since, until = _get_period(occurrence)
    return since < entry.condition_since and (until is None) == (entry.condition_until is None)
