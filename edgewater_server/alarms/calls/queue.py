"""Decide when the calls that alarms ask for are made, repeated or abandoned.

Guarantees: before each attempt, the call is stored with the outcome "unknown". So the table is true after a crash at
any point, and a call that may have run is repeated only if its `[[calls]]` rule is `safe`. The calls for one device and
function are made one at a time, and only the newest of those that wait.

Limits: ATTEMPTS_MAX attempts run at once.
"""

from __future__ import annotations

import json
import logging
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa

from edgewater.protocol.names import get_gateway
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import RuleKind, sanitize_field
from edgewater_server.alarms.receivers.payloads import fill_json_template
from edgewater_server.alarms.table import CALLS
from edgewater_server.alarms.thresholds.values import read_latest_times
from edgewater_server.alarms.tracker import AlarmRecord
from edgewater_server.gateway.call_rules import CallRule
from lake.internal_snapshot import InternalSnapshot

from .attempt import TIME_LEFT_S_MIN, CallAttempt, CallResult, send_call
from .receiver import ARGUMENT_FIELDS, CallReceiver
from .table import CallRecord, CallTarget, build_call_rows, load_relevant_calls

__all__ = ["CallQueue"]

_log = logging.getLogger("edgewater.alarms")

ATTEMPTS_MAX = 64
FAILURE_PERIOD = timedelta(hours=1)
"""A call that has failed for good is reported for this long, unless a later one for its target succeeds."""
_BACKOFF = Backoff(1.0, 10.0)
_FAILURES = ("failed", "unknown", "refused", "expired")
_IN_PROGRESS = "no response so far"
_STALE = "the latest reading is too old"


@dataclass(slots=True)
class _PendingCall:
    """An unfinished call, with the monotonic times of its expiry and of its next attempt."""

    record: CallRecord
    expires_s: float
    due_s: float = float("-inf")


@dataclass(slots=True)
class _TrackedAttempt:
    """An attempt, until its result is stored. `earlier_outcome` applies if the function did not run."""

    attempt: CallAttempt
    earlier_outcome: str
    is_started: bool = False
    is_collected: bool = False


class CallQueue:
    """The calls of one lake. It is not thread-safe.

    After `load()`, the caller repeats `update()`, stores `take_changes()`, and only then calls `start_attempts()`.
    `start` replaces the thread that sends an attempt to the gateway of the stack in `directory`.
    """

    def __init__(self, directory: Path, clock: Clock, start: Callable[[CallAttempt], None] | None = None) -> None:
        self._directory = directory
        self._clock = clock
        self._start = start or self._start_thread
        self._pending: dict[int, _PendingCall] = {}
        self._attempts: dict[str, _TrackedAttempt] = {}
        """This process's attempts, by trace id."""
        self._blocked_until_s: dict[CallTarget, float] = {}

    def _start_thread(self, attempt: CallAttempt) -> None:
        def run() -> None:
            result = CallResult("unknown", "an internal error; see the log of the alarm service")
            try:
                result = send_call(self._directory, attempt, self._clock)
            finally:
                attempt.finish(result)

        threading.Thread(target=run, name="call", daemon=True).start()

    def load(
        self, snapshot: InternalSnapshot, rules: AlarmConfig, open_alarms: Iterable[AlarmRecord], now: datetime
    ) -> None:
        """Restore the state from the lake. The attempts of this process continue if the lake has them."""
        records, starts = load_relevant_calls(snapshot, now - FAILURE_PERIOD)
        # An older version may have ended an alarm. Its start must not keep later alarms from calling their end.
        open_numbers = {entry.alarm for entry in open_alarms}
        starts = [record for record in starts if record.alarm in open_numbers]

        self._last_number = records[-1].call if records else 0
        self._changed: set[CallRecord] = set()
        self._failures: dict[CallTarget, CallRecord] = {}
        self._started_targets: set[CallTarget] = set()
        """The targets on which a start call may have run since the last successful end call."""
        self._open_alarms = Counter(record.target for record in starts)
        self._starts = defaultdict[int, list[CallRecord]](list)
        """The start calls of the open alarms, by alarm number."""
        for record in starts:
            self._starts[record.alarm].append(record)

        self._pending = {item.call: self._restore(item, rules, now) for item in records if item.finished_at is None}
        traces = {call.record.trace for call in self._pending.values()}
        self._attempts = {
            trace: replace(tracked, is_collected=False) for trace, tracked in self._attempts.items() if trace in traces
        }
        for record in records:
            if record.trace not in self._attempts:
                self._note_outcome(record)

    def _restore(self, record: CallRecord, rules: AlarmConfig, now: datetime) -> _PendingCall:
        known = self._pending.get(record.call)
        if known is not None and known.record.made_at == record.made_at:
            return replace(known, record=record)

        now_s = self._clock.monotonic_s()
        # If the clock has been set back, the call's age is unknown.
        left_s = (record.expires_at - now).total_seconds() if now >= record.made_at else 0.0
        if record.outcome == "unknown" and record.trace not in self._attempts:
            # The gateway may still hold the attempt of a killed process, and no later call may overtake that.
            self._blocked_until_s[record.target] = now_s + min(_find_rule(record, rules).timeout_s, left_s)
        return _PendingCall(record, now_s + left_s)

    def update(
        self,
        rules: AlarmConfig,
        events: Iterable[tuple[AlarmRecord, str, str]],
        snapshot: InternalSnapshot,
        now: datetime,
    ) -> None:
        """Queue the calls for the tracker's `events`, which it found in `snapshot`, and prepare the due attempts."""
        self.collect_results(now)
        for entry, event, text in events:
            if event == "raised":
                self._add_starts(rules, entry, text, now)
            elif event in ("ended", "taken back"):
                self._add_ends(rules, entry, text, now)

        busy = {call.record.target for call in self._pending.values() if self._is_running(call)}
        due = self._finish_or_select_due(busy, rules, now)
        stale = [call.record for call in due if _is_stale(call.record, now)]
        self._refresh_measured_at(stale, rules, snapshot, now)

        ready = [call for call in due if not _is_stale(call.record, now)]
        for call in ready[: ATTEMPTS_MAX - len(busy)]:
            self._prepare_attempt(call, rules)

        self._failures = {
            target: record
            for target, record in self._failures.items()
            if record.receiver in rules.calls and now - (record.finished_at or now) < FAILURE_PERIOD
        }

    def _finish_or_select_due(self, busy: set[CallTarget], rules: AlarmConfig, now: datetime) -> list[_PendingCall]:
        """Finish the calls that may have no further attempt, and return those whose next attempt is due."""
        newest = {call.record.target: call for call in self._pending.values()}
        due = []
        for call in list(self._pending.values()):
            target = call.record.target
            if target in busy:
                continue

            verdict = self._find_reason_to_stop(call, newest[target], rules)
            due_s = max(call.due_s, self._blocked_until_s.get(target, call.due_s))
            if verdict is not None:
                self._finish(call.record, *verdict, now)
            elif self._clock.monotonic_s() >= due_s:
                due.append(call)
        return due

    def _add_starts(self, rules: AlarmConfig, entry: AlarmRecord, text: str, now: datetime) -> None:
        for name in entry.told.splitlines():
            receiver = rules.calls.get(name)
            if receiver is None:
                continue  # This receiver gets a notification instead.

            rule = rules.alarms[entry.rule]
            measured_at = entry.measured_at
            if entry.kind == RuleKind.THRESHOLD:
                measured_at = entry.since + timedelta(seconds=rule.hold_s)
            record = CallRecord(
                call=0,
                alarm=entry.alarm,
                rule=entry.rule,
                receiver=receiver.name,
                event="start",
                device=receiver.device or entry.device,
                function=receiver.function,
                arguments=_format_arguments(receiver.start, entry, text),
                alarm_device=entry.device,
                reading=entry.reading,
                measured_at=measured_at,
                made_at=now,
                expires_at=now + timedelta(seconds=receiver.expires_s),
            )

            self._add(record)
            self._starts[entry.alarm].append(record)
            self._open_alarms[record.target] += 1

    def _add_ends(self, rules: AlarmConfig, entry: AlarmRecord, text: str, now: datetime) -> None:
        """An alarm that was already over when it was detected has no start call, and so gets no end call."""
        rule = rules.alarms.get(entry.rule)
        delay = timedelta(seconds=rule.ends_after_s if rule else 0)
        for start in self._starts.pop(entry.alarm, ()):
            receiver = _get_receiver(start, rules)
            record = CallRecord(
                call=0,
                alarm=start.alarm,
                rule=start.rule,
                receiver=start.receiver,
                event="end",
                device=start.device,
                function=start.function,
                arguments=_format_arguments(receiver.end, entry, text) if receiver else None,
                alarm_device=start.alarm_device,
                reading=start.reading,
                measured_at=entry.until + delay if entry.kind == RuleKind.THRESHOLD and entry.until else None,
                made_at=now,
                expires_at=now + (start.expires_at - start.made_at),
            )

            self._add(record)
            self._open_alarms[record.target] -= 1
            if self._open_alarms[record.target]:
                self._finish(record, "skipped", "another alarm that calls this function is still open", now)

    def _add(self, record: CallRecord) -> None:
        record.call = self._last_number = self._last_number + 1
        lifetime_s = (record.expires_at - record.made_at).total_seconds()
        self._pending[record.call] = _PendingCall(record, self._clock.monotonic_s() + lifetime_s)
        self._changed.add(record)

    def _is_running(self, call: _PendingCall) -> bool:
        tracked = self._attempts.get(call.record.trace)
        return tracked is not None and not tracked.is_collected

    def _find_reason_to_stop(
        self, call: _PendingCall, newest: _PendingCall, rules: AlarmConfig
    ) -> tuple[str, str] | None:
        """Return the outcome and the reason if no further attempt may be made."""
        record = call.record
        if newest is not call:
            return "superseded", f"call {newest.record.call} is newer"

        if _get_receiver(record, rules) is None:
            return "skipped", "the receiver has been removed, or has another target"
        if record.may_have_run and not _find_rule(record, rules).safe:
            return "skipped", "its rule of [[calls]] is not safe"
        if record.arguments is None:
            return "skipped", "the receiver has no end"
        if record.event == "end" and record.target not in self._started_targets:
            return "skipped", "the start call has not run"

        if not record.device:
            return "refused", "the alarm has no device; set device in the receiver"
        if gateway := get_gateway(record.device):
            return "refused", f"a child takes no calls; set device in the receiver to its gateway, {gateway}"

        if call.expires_s - self._clock.monotonic_s() < TIME_LEFT_S_MIN:
            return "expired", "its time is over"
        return None

    def _refresh_measured_at(
        self, records: list[CallRecord], rules: AlarmConfig, snapshot: InternalSnapshot, now: datetime
    ) -> None:
        """Look for newer values. A backlog shows what was true earlier, and its next rows may end the alarm."""
        if not records:
            return

        since = now - max(record.expires_at - record.made_at for record in records)
        # A call whose rule is gone gets no newer value, since a reading may have the same name as its column.
        # Only a threshold is confirmed by newer values. They say nothing about a change that is over.
        keys = {}
        for record in records:
            rule = rules.alarms.get(record.rule)
            if rule is not None and rule.kind == RuleKind.THRESHOLD:
                keys[record] = record.alarm_device, record.reading, rule.stream

        for with_text in (False, True):
            group = {record: key for record, key in keys.items() if rules.alarms[record.rule].is_state == with_text}
            latest = read_latest_times(snapshot, group.values(), since, with_text=with_text)
            for record, key in group.items():
                record.measured_at = latest.get(key, record.measured_at)

        for record in records:
            if _is_stale(record, now) and record.detail != _STALE:
                record.detail = _STALE
                self._changed.add(record)

    def _prepare_attempt(self, call: _PendingCall, rules: AlarmConfig) -> None:
        record = call.record
        assert record.arguments is not None, "such a call is skipped"
        attempt = CallAttempt(
            path=f"/d/{record.device}/f/{record.function}",
            arguments=record.arguments,
            identity=rules.calls[record.receiver].identity,
            timeout_s=_find_rule(record, rules).timeout_s,
            expires_s=call.expires_s,
        )

        self._attempts[attempt.trace] = _TrackedAttempt(attempt, record.outcome)
        self._blocked_until_s.pop(record.target, None)
        record.outcome = "unknown"
        record.detail = _IN_PROGRESS
        record.status = 0
        record.trace = attempt.trace
        record.attempts += 1
        self._changed.add(record)

    def take_changes(self, changed_at: datetime) -> dict[str, pa.Table]:
        """Return the rows of the calls that have changed since the last call, by table."""
        changed, self._changed = self._changed, set()
        return {CALLS: build_call_rows(changed, changed_at)} if changed else {}

    def start_attempts(self) -> None:
        """Start the prepared attempts. All changes must have been stored."""
        self._attempts = {trace: tracked for trace, tracked in self._attempts.items() if not tracked.is_collected}
        for tracked in self._attempts.values():
            if not tracked.is_started:
                tracked.is_started = True
                self._start(tracked.attempt)

    def has_finished_attempts(self) -> bool:
        """Return True if `update()` has a result to collect."""
        return any(item.attempt.result is not None and not item.is_collected for item in self._attempts.values())

    def wait(self, timeout_s: float) -> None:
        """Wait for the running attempts to finish, for at most `timeout_s` in total."""
        until_s = time.monotonic() + timeout_s  # Threads take real time, whatever the injected clock says.
        for tracked in self._attempts.values():
            if tracked.is_started:
                tracked.attempt.finished.wait(max(0.0, until_s - time.monotonic()))

    def collect_results(self, now: datetime) -> None:
        """Record the results of the attempts that have finished."""
        for call in [call for call in self._pending.values() if self._is_running(call)]:
            record = call.record
            tracked = self._attempts[call.record.trace]
            if (result := tracked.attempt.result) is None:
                continue

            tracked.is_collected = True
            record.outcome = tracked.earlier_outcome if result.outcome == "refused" else result.outcome
            record.detail = result.detail
            record.status = result.status
            self._changed.add(record)

            if result.is_temporary:
                call.due_s = self._clock.monotonic_s() + _BACKOFF.after_s(record.attempts)
                self._note_outcome(record)
            else:
                self._finish(record, result.outcome, "", now)

    def _finish(self, record: CallRecord, outcome: str, reason: str, now: datetime) -> None:
        """A call that may have run keeps its outcome, so that the table never says that it did not run."""
        if not record.may_have_run:
            record.outcome = outcome
        elif reason:
            reason = f"not repeated: {reason}"
        record.detail = "; ".join(filter(None, (record.detail, reason)))
        record.finished_at = now
        del self._pending[record.call]
        self._changed.add(record)

        self._note_outcome(record)
        _log.log(logging.WARNING if record.outcome in _FAILURES else logging.INFO, "%s", _describe(record))

    def _note_outcome(self, record: CallRecord) -> None:
        if record.event == "start" and record.may_have_run:
            self._started_targets.add(record.target)
        elif record.outcome == "done":
            self._started_targets.discard(record.target)

        if record.outcome == "done":
            self._failures.pop(record.target, None)
        elif record.outcome in _FAILURES and record.finished_at is not None:
            self._failures[record.target] = record

    def describe_failures(self) -> dict[str, str]:
        """Describe, by receiver, the latest call that has failed for good within FAILURE_PERIOD."""
        latest = {record.receiver: record for record in sorted(self._failures.values(), key=lambda item: item.call)}
        return {name: _describe(record) for name, record in latest.items()}

    def describe_problems(self) -> dict[str, str]:
        """Describe, by receiver, a call that is being retried or has failed for good."""
        delayed = {}
        for call in self._pending.values():
            record = call.record
            if record.attempts > 1 or record.detail not in ("", _IN_PROGRESS):
                delayed[record.receiver] = record
        return self.describe_failures() | {name: _describe(record) for name, record in delayed.items()}


def _get_receiver(record: CallRecord, rules: AlarmConfig) -> CallReceiver | None:
    """Return the call's receiver, if the current settings still let it call that function on that device."""
    receiver = rules.calls.get(record.receiver)
    if receiver is None:
        return None

    target = receiver.device or record.alarm_device, receiver.function
    return receiver if target == record.target else None


def _find_rule(record: CallRecord, rules: AlarmConfig) -> CallRule:
    """Without a rule the defaults apply. It is the gateway that refuses such a call."""
    receiver = rules.calls.get(record.receiver)
    if receiver is None:
        return CallRule()
    return receiver.find_rule(rules.call_rules, record.device) or CallRule()


def _is_stale(record: CallRecord, now: datetime) -> bool:
    """Return True if the value that the call responds to is older than the receiver's `expires`."""
    return record.measured_at is not None and now - record.measured_at > record.expires_at - record.made_at


def _format_arguments(template: dict[str, Any] | None, entry: AlarmRecord, text: str) -> str | None:
    values = msgspec.structs.asdict(entry) | {"alarm": entry.rule, "number": entry.alarm, "text": text}
    fields = {name: "" if values[name] is None else str(values[name]) for name in ARGUMENT_FIELDS}
    return None if template is None else json.dumps(fill_json_template(template, fields))


def _describe(record: CallRecord) -> str:
    status = f" with status {record.status}" if record.outcome == "failed" and record.status else ""
    call = f"call {record.call} of {record.function} on {record.device or 'no device'}"
    return f"{call}: {record.outcome}{status} ({sanitize_field(record.detail)})"
