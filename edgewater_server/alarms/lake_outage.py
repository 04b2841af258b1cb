"""Tell the receivers of problem rules that the alarm service cannot use the lake, for example on a full disk.

Every other message is stored before it is sent, which is impossible then. These messages exist only in memory, and are
retried until they arrive. They are not sent to lamps and calls, whose state depends on the stored alarms.

Limits: a process that restarts during the outage sends the start again, and so may a standby that tries the lake too.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock, read_utc
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, Receiver, RuleKind
from edgewater_server.alarms.delivery.delivery_queue import BACKOFF_RANGE_S, DeliveryAttempt, run_in_thread
from edgewater_server.alarms.delivery.destinations import Destination, split_receiver
from edgewater_server.alarms.delivery.notification import FIELDS, Notification

from .occurrence import Occurrence, format_alarm_time
from .receivers.failures import describe_delivery_error

__all__ = ["LakeOutageNotifier"]

_log = logging.getLogger("edgewater.alarms")

STANDBY_RECOVERY_S = 120.0
"""A standby that has not had to take over for this long knows that the owner can use the lake."""
_KEY = "alarms:service:lake"
_SUBJECT = "Edgewater cannot use its lake"


@dataclass(slots=True)
class _Outage:
    id: str
    since: datetime
    since_s: float
    failed_s: float
    starts: dict[Destination, Notification] = field(default_factory=dict)


@dataclass(slots=True)
class _Queue:
    receiver: Receiver
    messages: list[Notification] = field(default_factory=list)
    attempt: DeliveryAttempt | None = None
    failures: int = 0
    due_s: float = float("-inf")


class LakeOutageNotifier:
    """Follows the outcomes of one process's passes. `start` is as for `NotificationSender`."""

    def __init__(self, clock: Clock, start: Callable[[DeliveryAttempt], None] = run_in_thread) -> None:
        self._clock = clock
        self._start = start
        self._outage: _Outage | None = None
        self._queues: dict[Destination, _Queue] = {}

    def note_failure(self, reason: str, rules: AlarmConfig) -> None:
        """Record a pass that has failed, and notify the receivers of each rule for which the outage has lasted."""
        now, now_s = read_utc(self._clock), self._clock.monotonic_s()
        outage = self._outage = self._outage or _Outage(secrets.token_hex(8), now, now_s, now_s)
        outage.failed_s = now_s

        for rule in rules.alarms.values():
            if rule.kind == RuleKind.PROBLEM and now_s - outage.since_s >= rule.hold_s and rule.is_active_at(now):
                self._announce_start(outage, rule, reason, rules)
        self._send_due()

    def note_success(self, rules: AlarmConfig) -> None:
        """Record a pass that has succeeded, which ends the outage."""
        if (outage := self._outage) is not None:
            self._outage = None
            now = read_utc(self._clock)
            period = " to ".join(format_alarm_time(at, rules.message_zone) for at in (outage.since, now))
            changes = {"event": "ended", "text": f"Over: {_SUBJECT}, {period}", "until": now.isoformat()}
            for destination, start in outage.starts.items():
                end = Notification(f"{outage.id}-ended", destination, now, start.fields | changes)
                self._queues[destination].messages.append(end)
        self._send_due()

    def note_standby(self, rules: AlarmConfig) -> None:
        """Record that another service is the owner."""
        if self._outage is not None and self._clock.monotonic_s() > self._outage.failed_s + STANDBY_RECOVERY_S:
            self.note_success(rules)
        self._send_due()

    def _announce_start(self, outage: _Outage, rule: AlarmRule, reason: str, rules: AlarmConfig) -> None:
        problem = f"{_SUBJECT}, and sends no other alarms until it can: {reason}"
        occurrence = Occurrence(rule, "", _KEY, outage.since, more={"problem": problem})
        fields = dict.fromkeys(FIELDS, "") | {
            "alarm": rule.name,
            "event": "raised",
            "reading": _KEY,
            "severity": rule.severity,
            "since": outage.since.isoformat(),
            "text": occurrence.format_texts({}, rules.message_zone)[0],
        }

        receivers = [rules.receivers[name] for name in rule.to if name in rules.receivers]
        for receiver in receivers:
            for label, settings in split_receiver(receiver):
                destination = Destination(receiver.name, label)
                if receiver.built_in and not receiver.over and destination not in outage.starts:
                    start = Notification(f"{outage.id}-raised", destination, read_utc(self._clock), fields)
                    outage.starts[destination] = start
                    self._queues.setdefault(destination, _Queue(settings)).messages.append(start)

    def _send_due(self) -> None:
        now, now_s = read_utc(self._clock), self._clock.monotonic_s()
        for queue in self._queues.values():
            if queue.attempt is not None and queue.attempt.finished.is_set():
                self._collect_attempt(queue, queue.attempt, now)
            if queue.attempt is not None or not queue.messages or now_s < queue.due_s:
                continue

            message = queue.messages[0]
            is_quiet = queue.receiver.is_person and queue.receiver.quiet is not None and now in queue.receiver.quiet
            if message.is_critical or not is_quiet:
                queue.attempt = DeliveryAttempt(queue.receiver, [message], self._clock)
                self._start(queue.attempt)

    def _collect_attempt(self, queue: _Queue, attempt: DeliveryAttempt, now: datetime) -> None:
        queue.attempt = None
        if attempt.is_any_accepted:
            queue.messages.pop(0)
            queue.failures = 0
            return

        queue.failures += 1
        queue.due_s = self._clock.monotonic_s() + Backoff(*BACKOFF_RANGE_S).after_s(queue.failures)
        reason = attempt.outcomes[0][1].answer if attempt.error is None else describe_delivery_error(attempt.error)
        _log.warning("[to.%s] has not been told about the outage of the lake: %s", queue.receiver.name, reason)
        if self._outage is None and now - queue.messages[-1].made_at > timedelta(seconds=queue.receiver.keep_s):
            queue.messages.clear()
