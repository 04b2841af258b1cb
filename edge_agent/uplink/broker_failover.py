"""Keeps a device connected to one of its brokers, and moves it to another one without a gap.

There is one connection that counts. Beside it a candidate may be on its way: to the broker that the device had to
leave, or to the same one with a new identity. Once that is taken it counts, and the other is left; until then nothing
is missed.

**Bounds**: two connections at once; pauses are those of `Reconnect`, a new identity that is refused is tried again
after ANEW_S.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from typing import Protocol

from .mqtt_connection import Connected, Connection, Disconnected, Event
from .problems import Problems
from .reconnect import Reconnect

__all__ = ["BrokerLine", "Connect"]

SILENT_S = 15.0
"""Without an answer of a bridge another broker is tried, where there are several."""
ANEW_S = 30.0

log = logging.getLogger("edgewater.agent")


class Connect(Protocol):
    """Makes a connection that is not started yet."""

    def __call__(self, url: str, deliver: Callable[[Event], None]) -> Connection: ...


class BrokerLine:
    """Of one agent. Everything but `connect_anew` is called by the sender's thread."""

    def __init__(
        self, reconnect: Reconnect, connect: Connect, deliver: Callable[[Event], None], problems: Problems
    ) -> None:
        self.connection: Connection | None = None
        self.usable = False
        """Whether the broker has taken the connection."""
        self.resubscriptions: deque[str] = deque()
        self.filters: tuple[str, ...] = ()
        """Topics for functions, subscribed on every connection."""
        self._reconnect = reconnect
        self._connect = connect
        self._deliver = deliver
        self._problems = problems
        self._candidate: Connection | None = None
        self._candidate_is_anew = False
        self._anew_at_s: float | None = None
        """When to come with a new identity."""
        self._silent_since_s: float | None = None
        """When the hello was said that no bridge has answered yet."""

    def connect_anew(self, now_s: float) -> None:
        """Come to the broker with a new identity; the connection that there is stays until that is taken."""
        self._anew_at_s = now_s

    @property
    def due_at_s(self) -> float | None:
        """When to connect; None while there is a connection."""
        return self._reconnect.next_at_s if self.connection is None else None

    # -- events ------------------------------------------------------------------------------------------------

    def counts(self, event: Event, now_s: float) -> bool:
        """Whether the event is of the connection that counts, after the candidate's became it or failed."""
        if event.connection is self._candidate:
            self._judge_candidate(event, now_s)
        return event.connection is self.connection

    def _judge_candidate(self, event: Event, now_s: float) -> None:
        if isinstance(event, Connected):
            if self.connection is not None:
                self.connection.leave()
            self.connection, self._candidate = self._candidate, None
            if not self._candidate_is_anew:
                self._reconnect.returned()
        elif isinstance(event, Disconnected):
            self._candidate = None
            if self._candidate_is_anew:
                self._anew_at_s = now_s + ANEW_S
                self._problems.note(
                    "identity", f"{event.connection.name} does not take the new certificate: {event.reason}"
                )
            else:
                self._reconnect.return_failed(now_s)

    def taken(self) -> None:
        """The broker has taken the connection."""
        self.usable = True
        self._problems.clear("connect")
        self._problems.clear("identity")

    def lost(self, connection: Connection, reason: str, now_s: float) -> None:
        """The connection that counted ended."""
        self.connection, self.usable, self._silent_since_s = None, False, None
        self._reconnect.failed(connection.url, now_s)
        self._problems.note("connect", f"{connection.name}: {reason}; rows wait in the spool")

    def asked(self, now_s: float) -> None:
        """A hello was said, which a bridge should answer."""
        if self._silent_since_s is None:
            self._silent_since_s = now_s

    def answered(self) -> None:
        """Some bridge did."""
        self._silent_since_s = None

    def in_session(self, now_s: float) -> None:
        """A bridge answered this agent's own hello: this broker works."""
        if self.connection is not None:
            self._reconnect.succeeded(self.connection.url, now_s)

    def accepted(self) -> None:
        """Something that was sent is durable: what the broker refused before is history."""
        if self.connection is not None:
            self.connection.refused = ""
            self._problems.clear("publish")

    # -- connections -------------------------------------------------------------------------------------------

    def turn(self, now_s: float) -> bool:
        """Connect, change broker or identity, subscribe, as it is time; True when the connection was given up."""
        if self.connection is None:
            if now_s >= self._reconnect.next_at_s:
                self._anew_at_s = None
                self.connection = self._begin(self._reconnect.choose(now_s))
            return False
        if not self.usable:
            return False
        given_up = self._change(self.connection, now_s)
        if not given_up:
            while self.resubscriptions:
                self.connection.resubscribe(self.resubscriptions.popleft())
            self.connection.listen(self.filters)
        return given_up

    def _change(self, connection: Connection, now_s: float) -> bool:
        """Come with a new identity; leave a broker behind which no bridge answers, and go back to one that failed."""
        if self._candidate is None and self._anew_at_s is not None and now_s >= self._anew_at_s:
            self._anew_at_s = None
            self._candidate, self._candidate_is_anew = self._begin(connection.url), True
        if not self._reconnect.several:
            return False
        if self._silent_since_s is not None and now_s - self._silent_since_s > SILENT_S:
            connection.leave()
            self.lost(connection, f"no bridge answers through this broker for {SILENT_S:g} s", now_s)
            return True
        if self._candidate is None and (url := self._reconnect.return_to(now_s)):
            self._candidate, self._candidate_is_anew = self._begin(url), False
        return False

    def _begin(self, url: str) -> Connection:
        connection = self._connect(url, self._deliver)
        connection.start()
        return connection

    def has_room(self) -> bool:
        """Whether a message can be sent now."""
        return self.usable and self.connection is not None and self.connection.has_room()

    def publish(self, topic: str, payload: bytes, expires_s: int = 0) -> bool:
        """Send a message; False when it was not taken."""
        if self.connection is None or not self.usable:
            return False
        if self.connection.refused:
            self._problems.note("publish", self.connection.refused)
        return self.connection.publish(topic, payload, expires_s)

    def close(self) -> None:
        """End both connections."""
        connections = (self.connection, self._candidate)
        self.connection = self._candidate = None
        self.usable = False
        for connection in connections:
            if connection is not None:
                connection.close()
