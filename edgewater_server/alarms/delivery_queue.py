"""When what waits is sent. Each try is a thread, so that a receiver that hangs holds up nobody else.

Programs get each message by itself, in order. People get one at a time: what comes within COMPANY_S, in their quiet
hours, or while they have had their messages of the hour, is joined into the next, without what is outdated by then.

**Delivery**: at least once, with an id. What fails is tried again with growing pauses, until the receiver's `keep`;
what a program refuses for its content is put aside. **Bounds**: PIECE messages of a receiver at a time.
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
    """`answers` come one by one; `error` is why there are no more."""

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
        except BaseException as error:  # noqa: BLE001 - whatever a server makes its library raise is its problem
            self.error = error


class _Queue:
    """How one receiver is doing."""

    def __init__(self) -> None:
        self.pauses = Backoff(*_PAUSES)
        self.again_at_s = 0.0
        self.sent_s = {False: deque[float](), True: deque[float]()}
        """Critical messages have an allowance of their own, so that little things cannot use it up."""
        self.trying: _Try | None = None

    def has_room(self, receiver: Receiver, *, critical: bool) -> bool:
        sent_s = self.sent_s[critical]
        while sent_s and sent_s[0] < time.monotonic() - _HOUR_S:
            sent_s.popleft()
        return not receiver.per_hour or len(sent_s) < receiver.per_hour


class Sender:
    """For one thread. `problems` is receiver -> since when it fails, and why."""

    def __init__(self) -> None:
        self._queues = defaultdict[str, _Queue](_Queue)
        self.problems: dict[str, tuple[datetime, str]] = {}

    def wait(self, timeout_s: float) -> None:
        """Until the tries that are under way are over."""
        until_s = time.monotonic() + timeout_s
        for queue in self._queues.values():
            if queue.trying is not None:
                queue.trying.join(max(0.0, until_s - time.monotonic()))

    def collect(self, messages: Messages, now: datetime) -> None:
        """Take what came of the tries."""
        for name, queue in self._queues.items():
            if (trying := queue.trying) is None:
                continue
            is_over = not trying.is_alive()
            while trying.answers:
                messages.answered(*trying.answers.popleft(), now)
            if not is_over:
                if time.monotonic() > trying.moved_s + _HANGS_S:
                    self._fails(name, "it does not answer", now)
                continue
            queue.trying = None
            if trying.error is None:
                self.problems.pop(name, None)
                queue.pauses.reset()
                queue.sent_s[trying.is_critical].append(time.monotonic())
            else:
                self._fails(name, reason_of(trying.error), now)
                asked_s = min(trying.error.after_s, _HOUR_S) if isinstance(trying.error, LaterError) else 0.0
                queue.again_at_s = time.monotonic() + max(queue.pauses.next_s(), asked_s)

    def _fails(self, name: str, why: str, now: datetime) -> None:
        since, before = self.problems.get(name, (now, ""))
        self.problems[name] = since, why
        if why != before:
            _log.warning("[to.%s]: %s", name, why)

    def turn(self, rules: Rules, messages: Messages, book: Book, now: datetime) -> None:
        """Begin to send what is due."""
        for name, waiting in messages.waiting.items():
            queue, receiver = self._queues[name], rules.receivers.get(name)
            if receiver is None:
                self.problems.pop(name, None)
                for one in [*waiting.values()]:
                    messages.answered(one, "dropped: there is no such receiver any more", now)
            elif waiting and queue.trying is None and time.monotonic() >= queue.again_at_s:
                due = _due(receiver, queue, [*waiting.values()], book, now)
                for one, why in self._needless(receiver, due, book, now):
                    messages.answered(one, why, now)
                if due := [one for one in due if one.id in waiting][:PIECE]:
                    queue.trying = _Try(rules, receiver, due)
                    queue.trying.start()

    def _needless(self, receiver: Receiver, due: list[Message], book: Book, now: datetime) -> list[tuple[Message, str]]:
        """What does not matter any more, each with why."""
        found = []
        alarms = [one for one in due if one.through is None]
        events = {(one.fields["number"], one.fields["event"]): one for one in alarms if one.fields["number"]}
        lit = _lit(receiver, book) if receiver.over else set()
        for one in alarms:
            number, event = one.fields["number"], one.fields["event"]
            began = events.get((number, "raised"))
            is_over = (number, "ended") in events or (number, "taken back") in events
            # Only alarms of which it knows nothing, and that are over: the rest still matters.
            is_stale = is_over and began is not None and (now - began.made_at).total_seconds() > receiver.keep_s
            if is_stale and receiver.name in self.problems:
                found.append((one, f"dropped, over and too old: {self.problems[receiver.name][1]}"))
            elif receiver.is_person and began is not None and (number, "taken back") in events:
                found.append((one, "taken back before it was sent"))
            elif receiver.is_person and event == "raised" and is_over:
                found.append((one, "over before it was sent"))
            elif event != "raised" and any(topic_of(place, one.fields) in lit for place in receiver.places):
                found.append((one, "another alarm lasts"))
        return found


def _due(receiver: Receiver, queue: _Queue, waiting: list[Message], book: Book, now: datetime) -> list[Message]:
    if not receiver.is_person:
        # Alarms before rows of tables, of which there may be many.
        return (
            sorted(waiting, key=lambda one: one.through is not None) if queue.has_room(receiver, critical=False) else []
        )
    is_quiet = receiver.quiet is not None and now in receiver.quiet
    room = {True: queue.has_room(receiver, critical=True), False: queue.has_room(receiver, critical=False)}
    due = [
        one
        for one in waiting
        if room[_is_critical(one)] and (_is_critical(one) or not is_quiet) and book.muted.get(one.whose, now) <= now
    ]
    return due if due and (now - due[0].made_at).total_seconds() >= COMPANY_S else []


def _is_critical(message: Message) -> bool:
    return message.fields.get("severity") == "critical"


def _lit(receiver: Receiver, book: Book) -> set[str]:
    """The topics of a state, as of a lamp, that an open alarm needs."""
    return {
        topic_of(place, {"device": one.device, "reading": one.reading, "alarm": one.rule, "site": one.site})
        for one in book.open.values()
        if receiver.name in one.told.splitlines()
        for place in receiver.places
    }
