"""The sender thread, which owns the spool and the broker connection and moves batches to the message log.

All its input arrives through one bounded queue: batches from the functions, and events from the network thread. Each
iteration of its loop does the following:

1. Append new batches to the spool (`spool_writer.py`).
2. Handle the connection's events, including acknowledgements.
3. Delete acknowledged batches (`spool_trimming.py`).
4. Send a hello if one is due, and up to ITERATION_BYTES_MAX of messages. `SendWindow` decides both.
5. Send a health report if one is due (`health_reports.py`).

Limits: the queue holds INBOX_MAX items. When it is full, the other threads block.
"""

from __future__ import annotations

import itertools
import logging
import queue
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

from edge_agent.clock.correction import ClockKeeper, release
from edge_agent.spool.spool import Held, Spool
from edgewater import limits
from edgewater.errors import DecodeError, EdgewaterError, RetryError
from edgewater.protocol import acknowledgements, topics
from edgewater.system import tracing
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point

from .broker_failover import BrokerLine, Connect
from .health_reports import Reporting
from .message_size import MessageSize
from .mqtt_connection import Connected, Connection, Disconnected, Event, Received, RoomAgain, SubscriptionAnswered
from .problems import Problems
from .reconnect import Reconnect
from .send_window import Read, Uplink
from .session_rotation import Renewal
from .spool_trimming import Trimming
from .spool_writer import Answer, Intake, Submitted

__all__ = ["Sender", "SenderStatus", "Subscribed"]

INBOX_MAX = 1024
TURN_BYTES = 512 * limits.KIB
_TURN_THINGS_MAX = 256
_READ_MESSAGES_MAX = 64
_RETRY_S = 0.25
_IDLE_S = 1.0
_HELLO_EXPIRES_S = 60

log = logging.getLogger("edgewater.agent")


@dataclass(frozen=True, slots=True)
class _Wake:
    """A queue item that only wakes the thread."""


Subscribed: TypeAlias = Callable[[str, str], None]
"""Receives a topic filter and the reason why the broker denied it, or an empty string. It runs in the sender's thread.
"""


def _nobody_asked(_topic_filter: str, _refused: str) -> None:
    """Do nothing. This is the default where no function subscribes to topics."""


@dataclass(slots=True)
class SenderStatus:
    """The connection's state and counters since the process started. The main thread reads them for the status file."""

    connected_url: str = ""
    session_answered: bool = False
    batches_sent: int = 0
    rows_sent: int = 0
    bytes_sent: int = 0
    messages_resent: int = 0
    hellos: int = 0
    connections: int = 0
    problems: Problems = field(default_factory=Problems)

    @property
    def last_error(self) -> str:
        """The most recent problem that is still unresolved."""
        return self.problems.latest


class Sender:
    """The sender thread. `run()` is its loop, and tests call `run_once()` directly."""

    def __init__(
        self,
        spool: Spool,
        uplink: Uplink,
        reconnect: Reconnect,
        *,
        connect: Connect,
        clock: Clock,
        answer: Answer,
        subscribed: Subscribed = _nobody_asked,
        clock_keeper: ClockKeeper | None = None,
        commit_interval_s: float = 0.0,
        closes: bool = True,
    ) -> None:
        """Set `closes` only if this is the device's only spool.

        It enables close records. A month after a close, deduplication treats older unknown epochs as those of an old
        copy.
        """
        self.spool = spool
        self.uplink = uplink
        self.status = SenderStatus()
        self.turns = 0
        """Increases while the loop makes progress. The main thread reads it for the watchdog."""
        self.failure: BaseException | None = None
        self._problems = self.status.problems
        self.line = BrokerLine(reconnect, connect, self.deliver, self._problems)
        self._clock = clock
        self._subscribed = subscribed
        self.clock_keeper = clock_keeper
        """Set while a clock that was unset at boot still needs handling."""
        self._clock_at_s = 0.0
        if clock_keeper is None:
            release(spool)
        else:
            uplink.kept_above = clock_keeper.kept_above
        self._renewal = Renewal(spool, uplink, clock)
        self.intake = Intake(spool, uplink, self._problems, answer, commit_interval_s)
        self._trimming = Trimming(spool, uplink, self._problems, commit_interval_s, closes=closes)
        self.reporting = Reporting(spool, clock, self._problems)
        self._inbox: queue.Queue[Submitted | Event | _Wake] = queue.Queue(INBOX_MAX)
        self._sent_up_to: dict[int, int] = {}
        self._more_to_send = False
        self._submitted = 0
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self.run, name="sender")
        self._batch_topic = topics.batch_topic(spool.device)
        self._hello_topic = topics.hello_topic(spool.device)
        self._message_size = MessageSize(spool, self._batch_topic, several=reconnect.several)
        if spool.damage:
            self._problems.note("damage", spool.damage)
        for epoch in spool.epochs():
            uplink.hold(epoch.epoch, epoch.priority, epoch.acknowledged, epoch.last_seq)

    # -- from other threads ------------------------------------------------------------------------------------

    def start(self) -> None:
        self._thread.start()

    def submit(self, submitted: Submitted) -> None:
        """Queue a batch for the spool, blocking while the queue is full."""
        self._submitted += 1
        self._inbox.put(submitted)

    def deliver(self, event: Event) -> None:
        """Queue a connection event. A SendQueueReady is only a hint, so it is dropped if the queue is full."""
        if isinstance(event, RoomAgain):
            try:
                self._inbox.put_nowait(event)
            except queue.Full:
                return
        else:
            self._inbox.put(event)

    def want(self, topic_filters: tuple[str, ...]) -> None:
        """Subscribe to these filters on the current connection and all later ones."""
        self.line.filters = topic_filters
        self.wake()

    def resubscribe(self, topic_filter: str) -> None:
        """Subscribe to a filter again without unsubscribing, so that the broker resends its retained messages."""
        self.line.resubscriptions.append(topic_filter)
        self.wake()

    def connect_anew(self) -> None:
        """Reconnect with a new client certificate. The current connection stays open until the new one is accepted."""
        self.line.connect_anew(self._clock.monotonic_s())
        self.wake()

    def hurry(self) -> None:
        """Commit without delay from now on, because the functions are stopping and wait for their acknowledgements."""
        self.intake.hurry()
        self._trimming.hurry()
        self.wake()

    def stop(self) -> None:
        """Stop the thread after its current iteration. It closes the connection and the spool."""
        self._stopping.set()
        self.wake()
        if self._thread.ident is not None:
            self._thread.join()

    def wake(self) -> None:
        """Make the thread run an iteration."""
        try:
            self._inbox.put_nowait(_Wake())
        except queue.Full:
            return

    @property
    def idle(self) -> bool:
        """Whether every submitted batch is spooled and acknowledged by a bridge.

        Read it from the thread that submits.
        """
        return self._submitted == self.intake.settled and self.spool.drained

    # -- the thread --------------------------------------------------------------------------------------------

    def run(self) -> None:
        """Loop until `stop()` is called or a fatal error occurs, which is stored in `failure`."""
        try:
            while not self._stopping.is_set():
                self.turn(self._take())
        except EdgewaterError as error:
            self.failure = error
        except Exception as error:
            log.exception("the sender failed")
            self.failure = error
        finally:
            self._end()

    def _end(self) -> None:
        if self.failure is None:
            self.reporting.end(self.line, self._clock.monotonic_s())
        # The network thread may be blocked on the full queue, and would then never exit.
        while not self._inbox.empty():
            self._inbox.get_nowait()
        self.line.close()
        self.spool.close()

    def _take(self) -> list[Submitted | Event | _Wake]:
        """Return the queued items, waiting for the first one until the next deadline."""
        items: list[Submitted | Event | _Wake] = []
        timeout_s = self._pause_s()
        try:
            items.append(self._inbox.get(timeout=timeout_s) if timeout_s > 0 else self._inbox.get_nowait())
            while len(items) < _TURN_THINGS_MAX:
                items.append(self._inbox.get_nowait())
        except queue.Empty:
            pass
        return items

    def _pause_s(self) -> float:
        if self._more_to_send:
            return 0.0
        now_s = self._clock.monotonic_s()
        due = [now_s + _IDLE_S]
        if self.clock_keeper is not None and self.clock_keeper.busy:
            due.append(self._clock_at_s)
        others = (self.line.due_at_s, self.intake.due_at_s, self._trimming.due_at_s, self.uplink.stall_at_s())
        due += [at_s for at_s in others if at_s is not None]
        return max(0.0, min(due) - now_s)

    def turn(self, items: Sequence[Submitted | Event | _Wake]) -> None:
        """Run one iteration of the loop with the items that have arrived."""
        self.turns += 1
        now_s = self._clock.monotonic_s()
        if self.clock_keeper is not None:
            self._keep_clock(self.clock_keeper, now_s)
        self._renewal.turn(now_s)
        self.intake.waiting += [item for item in items if isinstance(item, Submitted)]
        self.intake.turn(self.clock_keeper, now_s)
        for item in items:
            if isinstance(item, (Submitted, _Wake)):
                continue
            if self.line.counts(item, now_s):
                self._judge(item, now_s)
        self._trimming.trim(now_s)
        if self.line.turn(now_s):
            self._disconnected()
        self._trimming.close_drained(self.line)
        self._say(self.uplink.stalled(now_s))
        self._send(now_s)
        self.reporting.turn(self.line, now_s)

    # -- a clock that is not set -------------------------------------------------------------------------------

    def _keep_clock(self, corrector: ClockKeeper, now_s: float) -> None:
        if now_s < self._clock_at_s:
            return
        try:
            position = corrector.turn(now_s, answered=self.uplink.session_answered)
        except RetryError as error:
            self._clock_at_s = now_s + _RETRY_S
            self._problems.note("clock", str(error))
            return
        if position is not None:
            self.uplink.appended(position.epoch, position.priority, position.seq)
        if self.uplink.kept_above != corrector.kept_above:
            self.uplink.kept_above = corrector.kept_above
            self._renewal.follow()
        if not corrector.problem:
            self._problems.clear("clock")
        else:
            self._problems.note("clock", corrector.problem)
        if corrector.over(now_s):
            self.clock_keeper = None

    # -- events ------------------------------------------------------------------------------------------------

    def _judge(self, event: Event, now_s: float) -> None:
        if isinstance(event, Received):
            self._received(event.payload, now_s)
        elif isinstance(event, Connected):
            log.info("connected to %s", event.connection.name)
            self.line.taken()
            self._message_size.told(event.connection)
            self._problems.clear("size")
            self.status.connections += 1
            self.status.connected_url = event.connection.name
            self.status.session_answered = False
            self._say(self.uplink.connected(now_s))
            self.reporting.at_s = now_s
        elif isinstance(event, SubscriptionAnswered):
            for topic_filter in event.connection.settled(event):
                self._subscribed(topic_filter, event.refused)
        elif isinstance(event, Disconnected):
            self.line.lost(event.connection, event.reason, now_s)
            self._disconnected()

    def _disconnected(self) -> None:
        self.status.connected_url = ""
        self.status.session_answered = False
        self.uplink.disconnected()

    def _received(self, payload: bytes, now_s: float) -> None:
        try:
            message = acknowledgements.decode_acknowledgement(payload)
        except DecodeError as error:
            self._problems.note("answers", f"a bridge's answer cannot be read: {error}")
            return
        self._problems.clear("answers")
        self.line.answered()
        if message.nonce == acknowledgements.INVITATION:
            self._say(self.uplink.invited(now_s))
            return
        crash_point("agent.watermark.before")
        advanced = self.uplink.received(message, now_s)
        crash_point("agent.watermark.after")
        if clone_warning := self.uplink.copies.problem(now_s):
            self._problems.note("copies", clone_warning)
        else:
            self._problems.clear("copies")
        if self.uplink.session_answered and not self.status.session_answered:
            self.status.session_answered = True
            self.line.in_session(now_s)
        if advanced:
            self.line.accepted()
        for epoch, acknowledged in advanced:
            self._trimming.acknowledged[epoch] = acknowledged

    # -- sending -----------------------------------------------------------------------------------------------

    def _say(self, hello: acknowledgements.Hello | None) -> None:
        if hello is not None:
            self.status.hellos += 1
            self.line.asked(self._clock.monotonic_s())
            crash_point("agent.hello.before")
            self.line.publish(self._hello_topic, acknowledgements.encode(hello), _HELLO_EXPIRES_S)
            crash_point("agent.hello.after")

    def _send(self, now_s: float) -> None:
        budget_bytes = TURN_BYTES
        self._more_to_send = False
        while self.line.has_room():
            request = self.uplink.next_read()
            if request is None:
                return
            if budget_bytes <= 0:
                self._more_to_send = True
                return
            messages = self._read(request, budget_bytes)
            if not messages or not self._send_held(messages, now_s):
                return
            budget_bytes -= sum(len(spooled.message) for spooled in messages)

    def _read(self, request: Read, budget_bytes: int) -> list[Held]:
        """Return the requested messages that fit the window. The spool always returns one, even if it is too large."""
        try:
            messages = self.spool.read(
                request.epoch,
                request.seq,
                min(request.bytes_max, budget_bytes),
                min(request.count_max, _READ_MESSAGES_MAX),
            )
            if messages and self.line.connection is not None:
                messages = self._taken_by(self.line.connection, messages)
            self._problems.clear("read")
        except RetryError as error:
            self._problems.note("read", str(error))
            return []
        if messages and len(messages[0].message) > request.bytes_max and not request.alone:
            return []
        return messages

    def _taken_by(self, connection: Connection, messages: list[Held]) -> list[Held]:
        """Return the leading messages that are small enough for the broker.

        If the first one is too large, it was spooled before the limit was known. It is split if it was never sent;
        otherwise the log could get both the original and the parts. If it cannot be split, its session is held back and
        the others continue.
        """
        bytes_max = connection.payload_bytes_max(self._batch_topic)
        if bytes_max is None:
            return messages
        fitting = list(itertools.takewhile(lambda item: len(item.message) <= bytes_max, messages))
        if fitting:
            return fitting
        first = messages[0]
        session = next(item for item in self.spool.epochs() if item.epoch == first.epoch)
        self._more_to_send = True
        if not self.uplink.may_be_sent(first.epoch, first.seq_first) and self.spool.unsent.cut(
            session, first.seq_first, bytes_max
        ):
            self.uplink.appended(session.epoch, session.priority, session.last_seq)
            return []
        if session.own:
            self._renewal.end(session.epoch)
        self.uplink.hold_back(session.epoch)
        self._problems.note(
            "size",
            f"{connection.name} accepts messages of up to {bytes_max} bytes, but a spooled one has "
            f"{len(first.message)} and cannot be split, because it may have been sent before or is a single row; "
            "raise the broker's limit. New rows are still sent",
        )
        return []

    def _send_held(self, messages: list[Held], now_s: float) -> bool:
        for spooled in messages:
            crash_point("agent.send.before")
            started_ns = tracing.begin() if spooled.rows else 0
            if not self.line.publish(self._batch_topic, spooled.message):
                return False
            crash_point("agent.send.after")
            tracing.record("agent", "send", started_ns, (self.spool.device, spooled.epoch, spooled.seq_last))
            self.uplink.sent(spooled.epoch, spooled.seq_last, len(spooled.message), now_s)
            self._count(spooled)
        return True

    def _count(self, spooled: Held) -> None:
        status = self.status
        status.bytes_sent += len(spooled.message)
        if spooled.seq_last <= self._sent_up_to.get(spooled.epoch, 0):
            status.messages_resent += 1
            return
        self._sent_up_to[spooled.epoch] = spooled.seq_last
        status.batches_sent += 1
        status.rows_sent += spooled.rows
