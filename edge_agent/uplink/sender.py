"""The thread that brings a device's batches to the log: it owns the spool and the connection to a broker.

Everything comes to it through one bounded queue: batches from the functions' side, events from the network thread. In
each turn it appends new batches (`intake.py`), judges the events, frees the spool of what the log has (`trimming.py`),
says hello where it is time, sends up to TURN_BYTES and now and then a report (`reporting.py`). `Uplink` decides what is
sent and when a bridge is asked.

**Bounds**: INBOX_MAX things wait in the queue, then those who bring them wait.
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
    """Nothing but a reason to look around."""


Subscribed: TypeAlias = Callable[[str, str], None]
"""(topic filter, why the broker refused it or nothing); called in the sender's thread."""


def _nobody_asked(_topic_filter: str, _refused: str) -> None:
    """Where no function wants topics."""


@dataclass(slots=True)
class SenderStatus:
    """Numbers since the process began, for the status file; read by another thread."""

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
        """The latest problem that is not over."""
        return self.problems.latest


class Sender:
    """See the module. `run` is the thread; `turn` is one turn of it, for tests."""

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
        """`closes`: whether this is the device's only spool, so that the log may take older epochs for old copies' a
        month after it has closed one."""
        self.spool = spool
        self.uplink = uplink
        self.status = SenderStatus()
        self.turns = 0
        """Grows while the thread gets on; read by another one."""
        self.failure: BaseException | None = None
        self._problems = self.status.problems
        self.line = BrokerLine(reconnect, connect, self.deliver, self._problems)
        self._clock = clock
        self._subscribed = subscribed
        self.clock_keeper = clock_keeper
        """While there is something to do about a clock that was not set at boot."""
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
        """Start the thread."""
        self._thread.start()

    def submit(self, submitted: Submitted) -> None:
        """Hand over a batch; waits while the queue is full."""
        self._submitted += 1
        self._inbox.put(submitted)

    def deliver(self, event: Event) -> None:
        """Hand over an event; a RoomAgain is only a hint, and left out where the queue is full."""
        if isinstance(event, RoomAgain):
            try:
                self._inbox.put_nowait(event)
            except queue.Full:
                return
        else:
            self._inbox.put(event)

    def want(self, topic_filters: tuple[str, ...]) -> None:
        """Listen at these topics from now on, on every connection."""
        self.line.filters = topic_filters
        self.wake()

    def resubscribe(self, topic_filter: str) -> None:
        """Subscribe to a filter again without leaving it, so that the broker repeats its retained messages."""
        self.line.resubscriptions.append(topic_filter)
        self.wake()

    def connect_anew(self) -> None:
        """Come to the broker with a new client certificate; the connection that there is stays until that is taken."""
        self.line.connect_anew(self._clock.monotonic_s())
        self.wake()

    def hurry(self) -> None:
        """Commit at once from now on: functions are about to end, and wait for their answers."""
        self.intake.hurry()
        self._trimming.hurry()
        self.wake()

    def stop(self) -> None:
        """End the thread after its turn, close connection and spool."""
        self._stopping.set()
        self.wake()
        if self._thread.ident is not None:
            self._thread.join()

    def wake(self) -> None:
        """Make the thread look around."""
        try:
            self._inbox.put_nowait(_Wake())
        except queue.Full:
            return

    @property
    def idle(self) -> bool:
        """Whether all handed over is in the spool, and all in the spool durable. For the thread that submits."""
        return self._submitted == self.intake.settled and self.spool.drained

    # -- the thread --------------------------------------------------------------------------------------------

    def run(self) -> None:
        """Turn after turn until `stop`, or until something fails for good (`failure`)."""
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
        # The network thread may be waiting to deliver: make room for it, or it never ends.
        while not self._inbox.empty():
            self._inbox.get_nowait()
        self.line.close()
        self.spool.close()

    def _take(self) -> list[Submitted | Event | _Wake]:
        """What has come, after waiting for it until something is due."""
        found: list[Submitted | Event | _Wake] = []
        pause_s = self._pause_s()
        try:
            found.append(self._inbox.get(timeout=pause_s) if pause_s > 0 else self._inbox.get_nowait())
            while len(found) < _TURN_THINGS_MAX:
                found.append(self._inbox.get_nowait())
        except queue.Empty:
            pass
        return found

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

    def turn(self, things: Sequence[Submitted | Event | _Wake]) -> None:
        """One turn with what has come."""
        self.turns += 1
        now_s = self._clock.monotonic_s()
        if self.clock_keeper is not None:
            self._keep_clock(self.clock_keeper, now_s)
        self._renewal.turn(now_s)
        self.intake.waiting += [thing for thing in things if isinstance(thing, Submitted)]
        self.intake.turn(self.clock_keeper, now_s)
        for thing in things:
            if isinstance(thing, (Submitted, _Wake)):
                continue
            if self.line.counts(thing, now_s):
                self._judge(thing, now_s)
        self._trimming.trim(now_s)
        if self.line.turn(now_s):
            self._disconnected()
        self._trimming.close_drained(self.line)
        self._say(self.uplink.stalled(now_s))
        self._send(now_s)
        self.reporting.turn(self.line, now_s)

    # -- a clock that is not set -------------------------------------------------------------------------------

    def _keep_clock(self, keeper: ClockKeeper, now_s: float) -> None:
        if now_s < self._clock_at_s:
            return
        try:
            place = keeper.turn(now_s, answered=self.uplink.session_answered)
        except RetryError as error:
            self._clock_at_s = now_s + _RETRY_S
            self._problems.note("clock", str(error))
            return
        if place is not None:
            self.uplink.appended(place.epoch, place.priority, place.seq)
        if self.uplink.kept_above != keeper.kept_above:
            self.uplink.kept_above = keeper.kept_above
            self._renewal.follow()
        if not keeper.problem:
            self._problems.clear("clock")
        else:
            self._problems.note("clock", keeper.problem)
        if keeper.over(now_s):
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
            self.status.connected_url, self.status.session_answered = event.connection.name, False
            self._say(self.uplink.connected(now_s))
            self.reporting.at_s = now_s
        elif isinstance(event, SubscriptionAnswered):
            for topic_filter in event.connection.settled(event):
                self._subscribed(topic_filter, event.refused)
        elif isinstance(event, Disconnected):
            self.line.lost(event.connection, event.reason, now_s)
            self._disconnected()

    def _disconnected(self) -> None:
        self.status.connected_url, self.status.session_answered = "", False
        self.uplink.disconnected()

    def _received(self, payload: bytes, now_s: float) -> None:
        try:
            answer = acknowledgements.decode_acknowledgement(payload)
        except DecodeError as error:
            self._problems.note("answers", f"a bridge's answer cannot be read: {error}")
            return
        self._problems.clear("answers")
        self.line.answered()
        if answer.nonce == acknowledgements.INVITATION:
            self._say(self.uplink.invited(now_s))
            return
        crash_point("agent.watermark.before")
        moved = self.uplink.received(answer, now_s)
        crash_point("agent.watermark.after")
        if copy := self.uplink.copies.problem(now_s):
            self._problems.note("copies", copy)
        else:
            self._problems.clear("copies")
        if self.uplink.session_answered and not self.status.session_answered:
            self.status.session_answered = True
            self.line.in_session(now_s)
        if moved:
            self.line.accepted()
        for epoch, acknowledged in moved:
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
        room = TURN_BYTES
        self._more_to_send = False
        while self.line.has_room():
            wanted = self.uplink.next_read()
            if wanted is None:
                return
            if room <= 0:
                self._more_to_send = True
                return
            held = self._read(wanted, room)
            if not held or not self._send_held(held, now_s):
                return
            room -= sum(len(each.message) for each in held)

    def _read(self, wanted: Read, room: int) -> list[Held]:
        """What is wanted and fits the window; the spool gives one message in any case, which may not fit."""
        try:
            held = self.spool.read(
                wanted.epoch, wanted.seq, min(wanted.bytes_max, room), min(wanted.count_max, _READ_MESSAGES_MAX)
            )
            if held and self.line.connection is not None:
                held = self._taken_by(self.line.connection, held)
            self._problems.clear("read")
        except RetryError as error:
            self._problems.note("read", str(error))
            return []
        if held and len(held[0].message) > wanted.bytes_max and not wanted.alone:
            return []
        return held

    def _taken_by(self, connection: Connection, held: list[Held]) -> list[Held]:
        """Those at the beginning of `held` that the broker takes. A first one that is too large, accepted before that
        was known, is cut when nobody can have it yet: the log would take the whole and the parts. Else its epoch has to
        wait, and others go on."""
        most = connection.payload_bytes_max(self._batch_topic)
        if most is None:
            return held
        fit = list(itertools.takewhile(lambda each: len(each.message) <= most, held))
        if fit:
            return fit
        first = held[0]
        state = next(each for each in self.spool.epochs() if each.epoch == first.epoch)
        self._more_to_send = True
        if not self.uplink.may_be_sent(first.epoch, first.seq_first) and self.spool.unsent.cut(
            state, first.seq_first, most
        ):
            self.uplink.appended(state.epoch, state.priority, state.last_seq)
            return []
        if state.own:
            self._renewal.end(state.epoch)
        self.uplink.hold_back(state.epoch)
        self._problems.note(
            "size",
            f"{connection.name} takes messages of {most} bytes, and one of {len(first.message)} waits that cannot be "
            "cut: it may have been sent before, or is one row; raise the broker's limit. New rows are sent",
        )
        return []

    def _send_held(self, held: list[Held], now_s: float) -> bool:
        for each in held:
            crash_point("agent.send.before")
            began_ns = tracing.begin() if each.rows else 0
            if not self.line.publish(self._batch_topic, each.message):
                return False
            crash_point("agent.send.after")
            tracing.record("agent", "send", began_ns, (self.spool.device, each.epoch, each.seq_last))
            self.uplink.sent(each.epoch, each.seq_last, len(each.message), now_s)
            self._count(each)
        return True

    def _count(self, held: Held) -> None:
        status = self.status
        status.bytes_sent += len(held.message)
        if held.seq_last <= self._sent_up_to.get(held.epoch, 0):
            status.messages_resent += 1
            return
        self._sent_up_to[held.epoch] = held.seq_last
        status.batches_sent += 1
        status.rows_sent += held.rows
