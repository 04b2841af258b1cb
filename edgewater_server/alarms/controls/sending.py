"""Send each target's wanted value until it is confirmed, repeat it, and watch the runs of functions.

Guarantees: a target has one attempt at a time. After an unknown outcome, and after a change of the owner, nothing is
sent until the earlier attempt's deadline has passed, so an old value cannot overtake a new one.

Limits: ATTEMPTS_MAX attempts and as many checks run at once. A function is checked every CHECK_INTERVAL_S, so its new
run or its absence is noticed only then.
"""

import logging
import math
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import Future
from typing import NamedTuple

from edgewater.errors import RetryError
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from stream_jobs.jobs.state_store import StateTakenError

from .returns import is_restarting, note_checked_run, note_resend, note_success, was_restarted
from .rounds import DifferenceCheck, Failure, Round, Sent
from .tables import format_value
from .target import DEADLINE_S, REPORT_WAIT_S, Outage, Target, Withheld
from .transport import ControlTransport, RunResult, SendOutcome, SendResult
from .wanted import TargetKey

_log = logging.getLogger("edgewater.alarms")

ATTEMPTS_MAX = 32
CHECK_INTERVAL_S = 30.0
_RECHECK_S = 10.0
_BACKOFF = Backoff(1.0, 30.0)
_TIME_LEFT_S_MIN = 2.0


class _Attempt(NamedTuple):
    round: Round
    deadline_s: float
    result: Future[SendResult]


class _Check(NamedTuple):
    round: Round
    difference: DifferenceCheck
    """The round's state when the check began."""
    result: Future[RunResult]


class ControlSender:
    """The attempts of one owner. `verify_ownership` reads the lake, and raises StateTakenError for a fenced service."""

    def __init__(
        self, make_transport: Callable[[], ControlTransport], clock: Clock, verify_ownership: Callable[[], None]
    ) -> None:
        self._make_transport = make_transport
        self._transport: ControlTransport | None = None
        self._clock = clock
        self._verify_ownership = verify_ownership
        self._attempts: dict[TargetKey, _Attempt] = {}
        self._checks: dict[TargetKey, _Check] = {}
        self._blocked_until_s: dict[TargetKey, float] = {}
        self._held_until_s = -math.inf

    def hold(self) -> None:
        """Send nothing until the attempts that an earlier owner has started by now are over."""
        self._held_until_s = self._clock.monotonic_s() + DEADLINE_S

    def release(self, key: TargetKey) -> None:
        """Note that a target is gone. Its actuator may return under another name, so all wait for its last attempt."""
        attempt = self._attempts.get(key)
        until_s = attempt.deadline_s if attempt else self._blocked_until_s.get(key, -math.inf)
        self._held_until_s = max(self._held_until_s, until_s)

    def has_attempts(self) -> bool:
        """Return True if an attempt or a check is running, or its result has not been collected."""
        return bool(self._attempts or self._checks)

    def has_results(self) -> bool:
        """Return True if `collect()` has something to apply."""
        return any(item.result.done() for items in (self._attempts, self._checks) for item in items.values())

    def collect(self, targets: Mapping[TargetKey, Target], steady_s: float) -> None:
        """Apply the attempts and checks that have finished. Those of an earlier round confirm nothing."""
        now_s = self._clock.monotonic_s()
        self._blocked_until_s = {key: at_s for key, at_s in self._blocked_until_s.items() if at_s > now_s}
        for key, attempt in list(self._attempts.items()):
            if not attempt.result.done():
                continue

            del self._attempts[key]
            result = attempt.result.result()
            if result.outcome == SendOutcome.UNKNOWN:
                self._blocked_until_s[key] = attempt.deadline_s
            if key in targets and targets[key].round is attempt.round:
                self._apply_result(targets[key], result, steady_s)

        for key, check in list(self._checks.items()):
            if check.result.done():
                del self._checks[key]
                if key in targets and targets[key].round is check.round:
                    self._apply_check(targets[key], check, steady_s)

    def _apply_result(self, target: Target, result: SendResult, steady_s: float) -> None:
        current, contact = target.round, target.contact
        contact.last_run = result.run or contact.last_run
        if contact.outage is Outage.FUNCTION and (result.run or result.outcome == SendOutcome.DONE):
            contact.outage = None
        if result.outcome == SendOutcome.REFUSED and current.delivered_s == target.attempted_s:
            current.delivered_s = Sent.NEVER
        if result.outcome != SendOutcome.DONE:
            self._note_failure(current, result.reason)
            return

        now_s = self._clock.monotonic_s()
        current.failure = current.checks.error = None
        current.checks.due_s = now_s + CHECK_INTERVAL_S
        self._checks.pop(target.key, None)  # Its result may be older than this one.
        if current.is_resend:
            _finish_resend(target)
        note_success(target, result.run, steady_s)
        current.retry_s = now_s + max(REPORT_WAIT_S, _BACKOFF.after_s(current.attempts))
        if target.record.is_settled:
            current.attempts = 0

    def _apply_check(self, target: Target, check: _Check, steady_s: float) -> None:
        current, result = target.round, check.result.result()
        checks = current.checks
        checks.error = result.error or None
        target.contact.outage = Outage.FUNCTION if result.error else None
        if result.error:
            checks.due_s = self._clock.monotonic_s() + _RECHECK_S
        if check.difference is DifferenceCheck.PENDING and checks.difference is DifferenceCheck.PENDING:
            checks.difference = DifferenceCheck.DONE

        if not result.error:
            checks.is_current = True
            note_checked_run(target, result.run, steady_s)
        elif target.needs_run_check:
            current.attempts += 1
            self._note_failure(current, result.error)

    def _note_failure(self, current: Round, reason: str) -> None:
        now_s = self._clock.monotonic_s()
        current.failure = Failure(reason, current.failure.since_s if current.failure else now_s)
        current.retry_s = now_s + _BACKOFF.after_s(current.attempts)

    def send_due(self, targets: Collection[Target], decided_s: float, steady_s: float) -> None:
        """Start the attempts and checks that are due. The records, from the monotonic `decided_s`, must be stored."""
        now_s = self._clock.monotonic_s()
        self._start_checks(targets, now_s)
        due = [target for target in targets if self._is_due(target, now_s) and not target.needs_run_check]
        due.sort(key=lambda target: _rank_by_due_time(target.round.retry_s))
        del due[ATTEMPTS_MAX - len(self._attempts) :]
        if not due:
            return

        # The deadline counts from before the read, so it is over when a new owner has waited.
        deadline_s = decided_s + DEADLINE_S
        try:
            self._verify_ownership()
        except StateTakenError:
            raise
        except RetryError as error:  # Messages are still sent while the lake is away.
            for target in due:
                target.round.attempts += 1
                self._note_failure(target.round, f"the lake cannot be read: {error}")
            return
        if deadline_s - self._clock.monotonic_s() < _TIME_LEFT_S_MIN:
            return  # The lake was slow, and the next pass decides anew.

        for target in due:
            self._start_attempt(target, deadline_s, steady_s)

    def _is_due(self, target: Target, now_s: float) -> bool:
        if target.record.wanted is None:
            return False
        if target.withheld is not None:
            return False
        if target.key in self._attempts:
            return False
        if now_s < self._blocked_until_s.get(target.key, now_s):
            return False
        if now_s < self._held_until_s:
            return False

        current = target.round
        if current.checks.difference is DifferenceCheck.PENDING:
            return False  # A repeat would hide whether the device was changed at its button.
        if target.is_resend_due:
            return current.failure is None or _has_come(current.retry_s, now_s)
        if target.record.is_settled and not target.control.repeat_s:
            return False
        if target.record.is_settled and current.failure is None:
            return current.sent_s is None or now_s >= current.sent_s + target.control.repeat_s
        return _has_come(current.retry_s, now_s)

    def _start_attempt(self, target: Target, deadline_s: float, steady_s: float) -> None:
        record, current = target.record, target.round
        assert record.wanted is not None, "such a target is not due"
        current.attempts += 1
        current.value = record.wanted
        current.is_resend = record.is_owed
        current.checks.is_current = False
        target.attempted_s = steady_s
        if target.may_be_reached:
            current.note_delivery(steady_s)
        if current.started_s is None and not record.is_settled:
            current.started_s = target.reports.from_s = steady_s
        current.sent_s = self._clock.monotonic_s()
        result = self._get_transport().start_send(target.addressed_control, record.device, record.wanted, deadline_s)
        self._attempts[target.key] = _Attempt(current, deadline_s, result)

    def _start_checks(self, targets: Collection[Target], now_s: float) -> None:
        due = [target for target in targets if self._is_check_due(target, now_s)]
        due.sort(key=lambda target: _rank_by_due_time(target.round.checks.due_s))
        for target in due[: ATTEMPTS_MAX - len(self._checks)]:
            target.round.checks.due_s = now_s + CHECK_INTERVAL_S
            result = self._get_transport().start_run_check(target.control, target.record.device)
            self._checks[target.key] = _Check(target.round, target.round.checks.difference, result)

    def _is_check_due(self, target: Target, now_s: float) -> bool:
        if not target.control.call or target.key in self._checks or target.key in self._attempts:
            return False
        if target.needs_run_check:
            return self._is_due(target, now_s)
        is_watched = target.record.is_settled and not target.record.is_changed_at_device
        if not (is_watched or target.contact.outage is Outage.FUNCTION):
            return False
        checks = target.round.checks
        return checks.difference is DifferenceCheck.PENDING or _has_come(checks.due_s, now_s)

    def _get_transport(self) -> ControlTransport:
        if self._transport is None:
            self._transport = self._make_transport()
        return self._transport

    def close(self, targets: Mapping[TargetKey, Target]) -> None:
        """Drop the attempts that have not started. A return's resend that may have left is not sent again."""
        for key in self._attempts.keys() & targets.keys():
            # Without reports, nobody would notice that the command was dropped.
            if targets[key].round.is_resend and targets[key].control.confirm:
                _finish_resend(targets[key])
        if self._transport is not None:
            self._transport.close()


def _has_come(due_s: float | None, now_s: float) -> bool:
    return due_s is None or now_s >= due_s


def _rank_by_due_time(due_s: float | None) -> float:
    """Return a key for sorting, by which what has never had to wait comes first."""
    return -math.inf if due_s is None else due_s


def find_reason_to_withhold(target: Target, stalled_s: float, steady_s: float) -> Withheld | None:
    """Return why the value must not be sent now, if so. The workers have not been up to date for `stalled_s`."""
    record, control = target.record, target.control
    if record.wanted is None or target.wants_safe_value:
        return None
    if is_restarting(target, steady_s):
        return Withheld.RESTARTING

    # A retry feeds the device's timer as a repeat does, and without stored rows nothing ends the retries.
    is_repeat = bool(control.repeat_s) and (record.is_settled or target.round.done_s is not None)
    if is_repeat and stalled_s >= control.expires_s:
        return Withheld.STALLED
    if target.wants_persons_on and _may_have_lost_on(target):
        return Withheld.UNREPORTED
    return None


def _may_have_lost_on(target: Target) -> bool:
    record = target.record
    if not record.is_settled:
        return target.contact.outage is Outage.MAPPING and target.round.may_be_delivered
    return record.is_owed or record.is_offline or record.is_changed_at_device


def _finish_resend(target: Target) -> None:
    record = target.record
    note_resend(target)
    if was_restarted(record):
        _log.warning(
            "control %s of %s got %s again, because the device may have restarted; "
            "this also undoes a press of its button while it was away",
            record.control,
            record.device,
            format_value(record.wanted),
        )
