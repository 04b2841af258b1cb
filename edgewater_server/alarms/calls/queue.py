"""Decide when the calls that alarms ask for are made, repeated or abandoned.

Guarantees: before each attempt, the call is stored with the outcome "unknown". So the table is true after a crash at
any point, and a call that may have run is repeated only if its `[[calls]]` rule is `safe`. The calls for one device and
function are made one at a time, and only the newest of those that wait. No end call starts while an alarm of its target
is open. If its rule is `safe`, it is held back instead, and each different one is made after the last alarm, in order.
The start call of an event is not superseded. A finished call is repeated only if its receiver asks for that.

Limits: ATTEMPTS_MAX attempts run at once.
"""

import logging
import math
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from pathlib import Path

import pyarrow as pa

from edgewater.status.notices import Notice
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.tracking.table import CALLS
from edgewater_server.alarms.tracking.tracker import AlarmRecord
from lake.snapshots.internal_snapshot import InternalSnapshot

from .attempt import TIME_LEFT_S_MIN, CallAttempt, RunCheck, start_call_thread, start_check_thread
from .failures import FAILURE_PERIOD, FAILURES, CallFailures
from .freshness import refresh_measured_at
from .held_calls import HeldCalls
from .records import (
    build_end,
    build_start,
    describe_call,
    find_refusal,
    find_rule,
    format_alarm_header,
    get_receiver,
    is_stale,
    may_be_superseded,
    may_repeat,
    renew,
)
from .restarts import RestartWatch
from .table import REMOVED, CallRecord, CallTarget, build_call_rows, load_relevant_calls

_log = logging.getLogger("edgewater.alarms")

ATTEMPTS_MAX = 64
_BACKOFF = Backoff(1.0, 10.0)
_BLOCKING_ATTEMPTS_MAX = 3
"""An end call that fails this often makes way for the next, which would otherwise expire with it."""
_OTHER_ALARM = "another alarm that calls this function is still open"
_IN_PROGRESS = "no response so far"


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
    `start` and `start_check` replace the threads that send requests to the gateway of the stack in `directory`.
    """

    def __init__(
        self,
        directory: Path,
        clock: Clock,
        start: Callable[[CallAttempt], None] | None = None,
        start_check: Callable[[RunCheck], None] | None = None,
    ) -> None:
        self._clock = clock
        self._start = start or partial(start_call_thread, directory, clock)
        self._changed: set[CallRecord] = set()
        self.restarts = RestartWatch(clock, start_check or partial(start_check_thread, directory), self._changed.add)
        self._pending: dict[int, _PendingCall] = {}
        self._attempts: dict[str, _TrackedAttempt] = {}
        """This process's attempts, by trace id."""
        self._blocked_until_s: dict[CallTarget, float] = {}

    def load(
        self,
        snapshot: InternalSnapshot,
        rules: AlarmConfig,
        open_alarms: Iterable[AlarmRecord],
        now: datetime,
        hidden_rules: Collection[str] = (),
    ) -> None:
        """Restore the state from the lake. The attempts of this process continue if the lake has them.

        No call of `hidden_rules` is made, but their `open_alarms` still hold back the end calls of others.
        """
        records, starts = load_relevant_calls(snapshot, now - FAILURE_PERIOD)
        # An older version may have ended an alarm. Its start must not keep later alarms from calling their end.
        open_numbers = {entry.alarm for entry in open_alarms}
        starts = [record for record in starts if record.alarm in open_numbers]
        self._hidden_rules = hidden_rules
        self._hidden_targets = {record.target for record in starts if record.rule in hidden_rules}
        starts = [record for record in starts if record.rule not in hidden_rules]

        self._last_number = records[-1].call if records else 0
        self._changed.clear()
        self.failures = CallFailures()
        self._held = HeldCalls(record for record in records if record.held)
        self._started_targets: set[CallTarget] = set()
        """The targets on which a start call may have run since the last successful end call."""
        self.restarts.load(starts)
        self._starts = defaultdict[int, list[CallRecord]](list)
        """The start calls of the open alarms, by alarm number."""
        for record in starts:
            self._starts[record.alarm].append(record)

        unfinished = [self._restore(item, rules, now) for item in records if not item.is_finished]
        self._pending = {call.record.call: call for call in unfinished if call.record.rule not in hidden_rules}
        traces = {call.record.trace for call in self._pending.values()}
        self._attempts = {
            trace: replace(tracked, is_collected=False) for trace, tracked in self._attempts.items() if trace in traces
        }
        for record in records:
            if record.trace not in self._attempts:
                self._note_outcome(record)

        for target in self._held.list_targets():
            if not self._has_open_alarm(target):
                for record in self._held.release(target):
                    self._finish(record, "skipped", "an earlier release has ended that alarm", now)

    def _has_open_alarm(self, target: CallTarget) -> bool:
        return target in self._hidden_targets or self.restarts.has_open_alarm(target)

    def _restore(self, record: CallRecord, rules: AlarmConfig, now: datetime) -> _PendingCall:
        known = self._pending.get(record.call)
        if known is not None and known.record.made_at == record.made_at:
            return replace(known, record=record)

        now_s = self._clock.monotonic_s()
        # If the clock has been set back, the call's age is unknown.
        left_s = (record.expires_at - now).total_seconds() if now >= record.made_at else 0.0
        if record.outcome == "unknown" and record.trace not in self._attempts:
            # The gateway may still hold the attempt of a killed process, and no later call may overtake that.
            self._blocked_until_s[record.target] = now_s + min(find_rule(record, rules).timeout_s, left_s)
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

        watched = self._started_targets | self.restarts.list_unmet_targets(rules)
        idle = watched - {call.record.target for call in self._pending.values()}
        self.restarts.start_checks(rules, idle)
        self._add_repeats(idle, rules, snapshot, now)

        busy = {call.record.target for call in self._pending.values() if self._is_running(call)}
        due = self._finish_or_select_due(busy, rules, now)
        # Held ends depend on the reading that has ended the last alarm, so the last call decides for all.
        self._changed.update(refresh_measured_at([calls[-1].record for calls in due], rules, snapshot, now))
        ready = [calls for calls in due if not is_stale(calls[-1].record, now)]
        for first, *following in ready[: ATTEMPTS_MAX - len(busy)]:
            self._prepare_attempt(first, rules)
            if first.record.event == "start":
                continue  # Its outcome decides whether an end is due.
            for record in (call.record for call in following if not call.record.owed):
                record.owed = True
                self._changed.add(record)
        self.failures.forget_old(rules, now)

    def _finish_or_select_due(
        self, busy: set[CallTarget], rules: AlarmConfig, now: datetime
    ) -> list[list[_PendingCall]]:
        """Finish or hold the calls that get no attempt. Return the others of each target whose first one is due."""
        by_target = defaultdict[CallTarget, list[_PendingCall]](list)
        for _, call in sorted(self._pending.items()):
            if call.record.target not in busy:
                by_target[call.record.target].append(call)

        due = []
        for target, calls in by_target.items():
            is_start_waiting = False
            for index, call in enumerate(calls):
                if call.record.event == "end" and self._has_open_alarm(target) and _may_hold(call.record, rules):
                    self._hold(call.record, now)
                elif verdict := self._find_reason_to_stop(call, calls[index + 1 :], rules, now, is_start_waiting):
                    self._finish(call.record, *verdict, now)
                elif call.record.event == "start":
                    is_start_waiting = True

            left = [call for call in calls if call.record.call in self._pending]
            if left and self._clock.monotonic_s() >= max(left[0].due_s, self._blocked_until_s.get(target, -math.inf)):
                due.append(left)
        return due

    def _add_starts(self, rules: AlarmConfig, entry: AlarmRecord, text: str, now: datetime) -> None:
        for name in entry.told.splitlines():
            receiver = rules.calls.get(name)
            if receiver is None:
                continue  # This receiver gets a notification instead.

            record = build_start(rules, receiver, entry, text, now)
            self._add(record)
            self._starts[entry.alarm].append(record)
            self.restarts.add(record)

    def _add_ends(self, rules: AlarmConfig, entry: AlarmRecord, text: str, now: datetime) -> None:
        """An alarm that was already over when it was detected has no start call, and so gets no end call."""
        for start in self._starts.pop(entry.alarm, ()):
            record = build_end(rules, start, entry, text, now)
            self._add(record)
            self.restarts.remove(start)
            if not self._has_open_alarm(record.target):
                for held in self._held.release(record.target):
                    renew(held, now)
                    held.measured_at = None  # Its alarm has stayed over, however rarely its sensor reports.
                    self._enqueue(held)
            elif _may_hold(record, rules):
                self._hold(record, now)
            else:
                self._finish(record, "skipped", _OTHER_ALARM if get_receiver(record, rules) else REMOVED, now)

    def _hold(self, record: CallRecord, now: datetime) -> None:
        record.detail = ""
        dropped = self._held.hold(record)
        self._finish(record, "held", _OTHER_ALARM, now)
        for other, outcome, reason in dropped:
            other.detail = ""
            self._finish(other, outcome, reason, now)

    def _add_repeats(
        self, idle: set[CallTarget], rules: AlarmConfig, snapshot: InternalSnapshot, now: datetime
    ) -> None:
        """Queue the start calls again that have not run, or that a restart or another alarm may have undone."""
        records = [record for record in self.restarts.take_due_repeats(rules) if record.target in idle]
        self._changed.update(refresh_measured_at(records, rules, snapshot, now))

        for record in records:
            if is_stale(record, now):
                continue

            renew(record, now)
            record.repeats += 1
            self.restarts.note_repeat(record.target)
            self._enqueue(record)

    def _add(self, record: CallRecord) -> None:
        record.call = self._last_number = self._last_number + 1
        self._enqueue(record)

    def _enqueue(self, record: CallRecord) -> None:
        self._changed.add(record)
        if record.rule in self._hidden_rules:
            # This held end now waits in the lake for a host that has its rule, and so follows the other ends.
            record.owed |= record.target in self._started_targets
            return
        self._pending[record.call] = _PendingCall(record, self._clock.monotonic_s() + record.lifetime.total_seconds())

    def _is_running(self, call: _PendingCall) -> bool:
        tracked = self._attempts.get(call.record.trace)
        return tracked is not None and not tracked.is_collected

    def _find_reason_to_stop(
        self, call: _PendingCall, later: list[_PendingCall], rules: AlarmConfig, now: datetime, follows_start: bool
    ) -> tuple[str, str] | None:
        """Return the outcome and the reason if no further attempt may be made.

        `follows_start` says that a start call waits before this call.
        """
        record = call.record
        if record.event == "end" and _may_hold(record, rules):
            # Only an equal end replaces this one. Another may be for a different pump.
            later_ends = [other.record for other in later if other.record.event == "end"]
            if equal := next((other for other in later_ends if other.arguments == record.arguments), None):
                equal.owed |= record.owed
                self._changed.add(equal)
                return "superseded", f"call {equal.call} is newer"
            if later_ends and record.outcome == "failed" and record.attempts >= _BLOCKING_ATTEMPTS_MAX:
                return "failed", "the next end call waits"
        elif later and may_be_superseded(record, rules, now):
            return "superseded", f"call {later[-1].record.call} is newer"

        if get_receiver(record, rules) is None:
            return "skipped", REMOVED
        if record.may_have_run and not find_rule(record, rules).safe:
            return "skipped", "its rule of [[calls]] is not safe"
        if record.event == "start" and record.alarm not in self._starts:
            successor = self.restarts.find_repeatable(record.target, rules)
            if record.repeating or (successor is not None and successor.arguments != record.arguments):
                return "superseded", "its alarm has ended"
        if record.event == "start" and record.repeating and not may_repeat(record, rules):
            return "skipped", "the settings no longer allow it"
        if record.arguments is None:
            return "skipped", "the receiver has no end"
        if record.event == "end" and self._has_open_alarm(record.target):
            return "skipped", _OTHER_ALARM
        if record.event == "end" and not (record.owed or follows_start or record.target in self._started_targets):
            return "skipped", "the start call has not run"

        if refusal := find_refusal(record):
            return "refused", refusal
        if call.expires_s - self._clock.monotonic_s() < TIME_LEFT_S_MIN:
            return (
                "expired",
                f"the call was given up after {record.lifetime.total_seconds():g} s, the receiver's expires",
            )
        return None

    def _prepare_attempt(self, call: _PendingCall, rules: AlarmConfig) -> None:
        record = call.record
        assert record.arguments is not None, "such a call is skipped"
        attempt = CallAttempt(
            path=f"/d/{record.device}/f/{record.function}",
            arguments=record.arguments,
            identity=rules.calls[record.receiver].identity,
            timeout_s=find_rule(record, rules).timeout_s,
            expires_s=call.expires_s,
            alarm=format_alarm_header(record),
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
        changed = [*self._changed]
        self._changed.clear()
        return {CALLS: build_call_rows(changed, changed_at)} if changed else {}

    def start_attempts(self) -> None:
        """Start the prepared attempts. All changes must have been stored."""
        self._attempts = {trace: tracked for trace, tracked in self._attempts.items() if not tracked.is_collected}
        for tracked in self._attempts.values():
            if not tracked.is_started:
                tracked.is_started = True
                self._start(tracked.attempt)

    def has_attempts(self) -> bool:
        """Return True if an attempt is running, or its result has not been collected."""
        return any(not item.is_collected for item in self._attempts.values())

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
            if record.event == "start":
                record.outdated &= result.outcome != "done"
                self.restarts.note_start_result(record.target, result)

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
        record.repeating = False
        self._pending.pop(record.call, None)
        self._changed.add(record)

        self._note_outcome(record)
        _log.log(logging.WARNING if record.outcome in FAILURES else logging.INFO, "%s", describe_call(record))

    def _note_outcome(self, record: CallRecord) -> None:
        if record.event == "start" and record.may_have_run:
            self._started_targets.add(record.target)
        elif record.outcome == "done":
            self._started_targets.discard(record.target)

        self.failures.note(record, is_started=record.owed or record.target in self._started_targets)

    def list_notices(self, rules: AlarmConfig) -> list[Notice]:
        return self.restarts.list_notices(rules) + self.failures.list_notices()

    def describe_failures(self) -> dict[str, str]:
        """Describe, by receiver, the latest call that has failed for good within FAILURE_PERIOD."""
        return self.failures.describe()

    def describe_problems(self) -> dict[str, str]:
        """Describe, by receiver, a call that is being retried or has failed for good."""
        delayed = {}
        for call in self._pending.values():
            record = call.record
            if record.attempts > 1 or record.detail not in ("", _IN_PROGRESS):
                delayed[record.receiver] = record
        return self.describe_failures() | {name: describe_call(record) for name, record in delayed.items()}


def _may_hold(end: CallRecord, rules: AlarmConfig) -> bool:
    return end.arguments is not None and get_receiver(end, rules) is not None and find_rule(end, rules).safe
