"""Decide when pending notifications are sent and retried.

Each delivery attempt runs in its own thread, so a receiver that hangs does not delay the others.

Programs receive each message separately and in order. People (mail and chat) receive combined messages. Notifications
that arrive within BATCH_DELAY_S, during quiet hours, or after the hourly limit is reached go into the next message.
Those that are obsolete by then are left out.

Guarantees: delivery is at least once, and each message has an id. Failures are retried with backoff. While a receiver
fails, the messages of closed alarms are dropped after its `keep` time. A message that a program rejects for its content
is not retried.

Limits: BATCH_MESSAGES_MAX messages per receiver and attempt.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import defaultdict, deque
from datetime import datetime

from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock

from .config import AlarmConfig
from .config_types import Receiver
from .outbox import Notification, NotificationOutbox
from .receivers import RetryLaterError, deliver, describe_delivery_error, format_topic
from .tracker import AlarmTracker

__all__ = ["NotificationSender"]

_log = logging.getLogger("edgewater.alarms")

BATCH_DELAY_S = 10.0
BATCH_MESSAGES_MAX = 1000
_STALLED_AFTER_S = 60.0
_BACKOFF_RANGE_S = (1.0, 300.0)
_HOUR_S = 3600.0


class _DeliveryAttempt(threading.Thread):
    """Sends messages to one receiver. It appends each outcome to `answers`, and sets `error` on failure."""

    def __init__(self, rules: AlarmConfig, receiver: Receiver, messages: list[Notification], clock: Clock) -> None:
        super().__init__(name=f"to-{receiver.name}", daemon=True)
        self._clock = clock
        self._sending = zip(messages, deliver(rules, receiver, messages), strict=True)
        self.is_critical = receiver.is_person and any(map(_is_critical, messages))
        self.answers: deque[tuple[Notification, str]] = deque()
        self.error: BaseException | None = None
        self.last_progress_s = self._clock.monotonic_s()

    def run(self) -> None:
        try:
            for answer in self._sending:
                self.answers.append(answer)
                self.last_progress_s = self._clock.monotonic_s()
        except BaseException as error:  # noqa: BLE001 - any error of a client library is a failed delivery
            self.error = error


class _ReceiverState:
    """The backoff, the rate limit and the running attempt of one receiver."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.backoff = Backoff(*_BACKOFF_RANGE_S)
        self.retry_at_s = 0.0
        self.sent_s = {False: deque[float](), True: deque[float]()}
        """The send times, keyed by whether the message was critical. Minor alarms cannot use up the critical allowance.
        """
        self.attempt: _DeliveryAttempt | None = None

    def is_below_rate_limit(self, receiver: Receiver, *, critical: bool) -> bool:
        sent_s = self.sent_s[critical]
        while sent_s and sent_s[0] < self._clock.monotonic_s() - _HOUR_S:
            sent_s.popleft()
        return not receiver.per_hour or len(sent_s) < receiver.per_hour


class NotificationSender:
    """Starts delivery attempts and collects their outcomes. It is not thread-safe.

    `problems` maps each failing receiver to the time of its first failure and the latest reason.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._queues = defaultdict[str, _ReceiverState](lambda: _ReceiverState(clock))
        self.problems: dict[str, tuple[datetime, str]] = {}

    def wait(self, timeout_s: float) -> None:
        """Wait for the running attempts to finish, for at most `timeout_s` in total."""
        until_s = time.monotonic() + timeout_s
        for queue in self._queues.values():
            if queue.attempt is not None:
                queue.attempt.join(max(0.0, until_s - time.monotonic()))

    def collect_outcomes(self, messages: NotificationOutbox, now: datetime) -> None:
        """Record the outcomes of the attempts in the outbox, and schedule a retry after each failure."""
        for name, queue in self._queues.items():
            if (attempt := queue.attempt) is None:
                continue
            is_finished = not attempt.is_alive()
            while attempt.answers:
                messages.record_outcome(*attempt.answers.popleft(), now)
            if not is_finished:
                if self._clock.monotonic_s() > attempt.last_progress_s + _STALLED_AFTER_S:
                    self._record_failure(name, "no response", now)
                continue
            queue.attempt = None
            if attempt.error is None:
                self.problems.pop(name, None)
                queue.backoff.reset()
                queue.sent_s[attempt.is_critical].append(self._clock.monotonic_s())
            else:
                self._record_failure(name, describe_delivery_error(attempt.error), now)
                retry_after_s = (
                    min(attempt.error.after_s, _HOUR_S) if isinstance(attempt.error, RetryLaterError) else 0.0
                )
                queue.retry_at_s = self._clock.monotonic_s() + max(queue.backoff.next_s(), retry_after_s)

    def _record_failure(self, name: str, reason: str, now: datetime) -> None:
        since, previous_reason = self.problems.get(name, (now, ""))
        self.problems[name] = since, reason
        if reason != previous_reason:
            _log.warning("[to.%s]: %s", name, reason)

    def send_due(self, rules: AlarmConfig, messages: NotificationOutbox, tracker: AlarmTracker, now: datetime) -> None:
        """Start an attempt for each idle receiver that has messages due."""
        for name, waiting in messages.waiting.items():
            queue = self._queues[name]
            receiver = rules.receivers.get(name)
            if receiver is None:
                self.problems.pop(name, None)
                for message in [*waiting.values()]:
                    messages.record_outcome(message, "dropped: there is no such receiver any more", now)
            elif waiting and queue.attempt is None and self._clock.monotonic_s() >= queue.retry_at_s:
                due = _select_due(receiver, queue, [*waiting.values()], tracker, now)
                for message, reason in self._find_obsolete(receiver, due, tracker, now):
                    messages.record_outcome(message, reason, now)
                if due := [message for message in due if message.id in waiting][:BATCH_MESSAGES_MAX]:
                    queue.attempt = _DeliveryAttempt(rules, receiver, due, self._clock)
                    queue.attempt.start()

    def _find_obsolete(
        self, receiver: Receiver, due: list[Notification], tracker: AlarmTracker, now: datetime
    ) -> list[tuple[Notification, str]]:
        """Return the messages that no longer need to be sent, each with the reason."""
        obsolete = []
        alarms = [message for message in due if message.through is None]
        events = {
            (message.fields["number"], message.fields["event"]): message
            for message in alarms
            if message.fields["number"]
        }
        active_topics = _list_active_topics(receiver, tracker) if receiver.over else set()
        for message in alarms:
            number, event = message.fields["number"], message.fields["event"]
            raised = events.get((number, "raised"))
            is_over = (number, "ended") in events or (number, "taken back") in events
            # Drop only closed alarms that the receiver was never notified of. All other messages still matter.
            is_stale = is_over and raised is not None and (now - raised.made_at).total_seconds() > receiver.keep_s
            if is_stale and receiver.name in self.problems:
                obsolete.append((message, f"dropped, over and too old: {self.problems[receiver.name][1]}"))
            elif receiver.is_person and raised is not None and (number, "taken back") in events:
                obsolete.append((message, "taken back before it was sent"))
            elif receiver.is_person and event == "raised" and is_over:
                obsolete.append((message, "over before it was sent"))
            elif event != "raised" and any(
                format_topic(pattern, message.fields) in active_topics for pattern in receiver.places
            ):
                obsolete.append((message, "another alarm lasts"))
        return obsolete


def _select_due(
    receiver: Receiver, queue: _ReceiverState, waiting: list[Notification], tracker: AlarmTracker, now: datetime
) -> list[Notification]:
    """Return the messages that may be sent now, given rate limits, quiet hours, mutes and the batching delay."""
    if not receiver.is_person:
        # Alarms go before exported rows, because there may be many rows.
        return (
            sorted(waiting, key=lambda message: message.through is not None)
            if queue.is_below_rate_limit(receiver, critical=False)
            else []
        )
    is_quiet = receiver.quiet is not None and now in receiver.quiet
    has_allowance = {
        True: queue.is_below_rate_limit(receiver, critical=True),
        False: queue.is_below_rate_limit(receiver, critical=False),
    }
    due = [
        message
        for message in waiting
        if has_allowance[_is_critical(message)]
        and (_is_critical(message) or not is_quiet)
        and tracker.muted.get(message.key, now) <= now
    ]
    return due if due and (now - due[0].made_at).total_seconds() >= BATCH_DELAY_S else []


def _is_critical(message: Notification) -> bool:
    return message.fields.get("severity") == "critical"


def _list_active_topics(receiver: Receiver, tracker: AlarmTracker) -> set[str]:
    """Return the receiver's state topics (a warning lamp, for example) that an open alarm keeps switched on."""
    return {
        format_topic(
            pattern, {"device": entry.device, "reading": entry.reading, "alarm": entry.rule, "site": entry.site}
        )
        for entry in tracker.open.values()
        if receiver.name in entry.told.splitlines()
        for pattern in receiver.places
    }
