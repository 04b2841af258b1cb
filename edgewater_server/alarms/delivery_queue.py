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

from .config import Rules
from .config_types import Receiver
from .outbox import Message, Messages
from .receivers import LaterError, deliver, reason_of, topic_of
from .tracker import Book

__all__ = ["Sender"]

_log = logging.getLogger("edgewater.alarms")

COMPANY_S = 10.0
PIECE = 1000
_HANGS_S = 60.0
_PAUSES = (1.0, 300.0)
_HOUR_S = 3600.0


class _Try(threading.Thread):
    """Sends messages to one receiver. It appends each outcome to `answers`, and sets `error` on failure."""

    def __init__(self, rules: Rules, receiver: Receiver, messages: list[Message]) -> None:
        super().__init__(name=f"to-{receiver.name}", daemon=True)
        self._sending = zip(messages, deliver(rules, receiver, messages), strict=True)
        self.is_critical = receiver.is_person and any(map(_is_critical, messages))
        self.answers: deque[tuple[Message, str]] = deque()
        self.error: BaseException | None = None
        self.moved_s = time.monotonic()

    def run(self) -> None:
        try:
            for answer in self._sending:
                self.answers.append(answer)
                self.moved_s = time.monotonic()
        except BaseException as error:  # noqa: BLE001 - any error of a client library is a failed delivery
            self.error = error


class _Queue:
    """The backoff, the rate limit and the running attempt of one receiver."""

    def __init__(self) -> None:
        self.pauses = Backoff(*_PAUSES)
        self.again_at_s = 0.0
        self.sent_s = {False: deque[float](), True: deque[float]()}
        """The send times, keyed by whether the message was critical. Minor alarms cannot use up the critical allowance.
        """
        self.trying: _Try | None = None

    def has_room(self, receiver: Receiver, *, critical: bool) -> bool:
        sent_s = self.sent_s[critical]
        while sent_s and sent_s[0] < time.monotonic() - _HOUR_S:
            sent_s.popleft()
        return not receiver.per_hour or len(sent_s) < receiver.per_hour


class Sender:
    """Starts delivery attempts and collects their outcomes. It is not thread-safe.

    `problems` maps each failing receiver to the time of its first failure and the latest reason.
    """

    def __init__(self) -> None:
        self._queues = defaultdict[str, _Queue](_Queue)
        self.problems: dict[str, tuple[datetime, str]] = {}

    def wait(self, timeout_s: float) -> None:
        """Wait for the running attempts to finish, for at most `timeout_s` in total."""
        until_s = time.monotonic() + timeout_s
        for queue in self._queues.values():
            if queue.trying is not None:
                queue.trying.join(max(0.0, until_s - time.monotonic()))

    def collect(self, messages: Messages, now: datetime) -> None:
        """Record the outcomes of the attempts in the outbox, and schedule a retry after each failure."""
        for name, queue in self._queues.items():
            if (attempt := queue.trying) is None:
                continue
            is_finished = not attempt.is_alive()
            while attempt.answers:
                messages.answered(*attempt.answers.popleft(), now)
            if not is_finished:
                if time.monotonic() > attempt.moved_s + _HANGS_S:
                    self._fails(name, "no response", now)
                continue
            queue.trying = None
            if attempt.error is None:
                self.problems.pop(name, None)
                queue.pauses.reset()
                queue.sent_s[attempt.is_critical].append(time.monotonic())
            else:
                self._fails(name, reason_of(attempt.error), now)
                retry_after_s = min(attempt.error.after_s, _HOUR_S) if isinstance(attempt.error, LaterError) else 0.0
                queue.again_at_s = time.monotonic() + max(queue.pauses.next_s(), retry_after_s)

    def _fails(self, name: str, reason: str, now: datetime) -> None:
        since, previous_reason = self.problems.get(name, (now, ""))
        self.problems[name] = since, reason
        if reason != previous_reason:
            _log.warning("[to.%s]: %s", name, reason)

    def turn(self, rules: Rules, messages: Messages, tracker: Book, now: datetime) -> None:
        """Start an attempt for each idle receiver that has messages due."""
        for name, waiting in messages.waiting.items():
            queue = self._queues[name]
            receiver = rules.receivers.get(name)
            if receiver is None:
                self.problems.pop(name, None)
                for message in [*waiting.values()]:
                    messages.answered(message, "dropped: there is no such receiver any more", now)
            elif waiting and queue.trying is None and time.monotonic() >= queue.again_at_s:
                due = _due(receiver, queue, [*waiting.values()], tracker, now)
                for message, reason in self._needless(receiver, due, tracker, now):
                    messages.answered(message, reason, now)
                if due := [message for message in due if message.id in waiting][:PIECE]:
                    queue.trying = _Try(rules, receiver, due)
                    queue.trying.start()

    def _needless(
        self, receiver: Receiver, due: list[Message], tracker: Book, now: datetime
    ) -> list[tuple[Message, str]]:
        """Return the messages that no longer need to be sent, each with the reason."""
        obsolete = []
        alarms = [message for message in due if message.through is None]
        events = {
            (message.fields["number"], message.fields["event"]): message
            for message in alarms
            if message.fields["number"]
        }
        active_topics = _lit(receiver, tracker) if receiver.over else set()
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
                topic_of(pattern, message.fields) in active_topics for pattern in receiver.places
            ):
                obsolete.append((message, "another alarm lasts"))
        return obsolete


def _due(receiver: Receiver, queue: _Queue, waiting: list[Message], tracker: Book, now: datetime) -> list[Message]:
    """Return the messages that may be sent now, given rate limits, quiet hours, mutes and the batching delay."""
    if not receiver.is_person:
        # Alarms go before exported rows, because there may be many rows.
        return (
            sorted(waiting, key=lambda message: message.through is not None)
            if queue.has_room(receiver, critical=False)
            else []
        )
    is_quiet = receiver.quiet is not None and now in receiver.quiet
    has_allowance = {True: queue.has_room(receiver, critical=True), False: queue.has_room(receiver, critical=False)}
    due = [
        message
        for message in waiting
        if has_allowance[_is_critical(message)]
        and (_is_critical(message) or not is_quiet)
        and tracker.muted.get(message.whose, now) <= now
    ]
    return due if due and (now - due[0].made_at).total_seconds() >= COMPANY_S else []


def _is_critical(message: Message) -> bool:
    return message.fields.get("severity") == "critical"


def _lit(receiver: Receiver, tracker: Book) -> set[str]:
    """Return the receiver's state topics (a warning lamp, for example) that an open alarm keeps switched on."""
    return {
        topic_of(pattern, {"device": entry.device, "reading": entry.reading, "alarm": entry.rule, "site": entry.site})
        for entry in tracker.open.values()
        if receiver.name in entry.told.splitlines()
        for pattern in receiver.places
    }
