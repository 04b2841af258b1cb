"""Keep a device connected to one of its brokers, and switch connections without interruption.

One connection is active. A second one, the candidate, may be opened next to it, either to fail back to a broker that
had failed or to reconnect with a new certificate. Once the broker accepts the candidate, it becomes active and the old
connection is closed, so no message is missed.

A connection is abandoned if a PUBACK is overdue while the link carries nothing. Some brokers count only complete
packets as life, and a proxy can hide that bytes still move. So if a connection ends after a long wait for a large
message, the next one gets twice the keep-alive, up to KEEPALIVE_MAX_S.

With a send interval, the keep-alive is a little longer than that interval, so the health reports replace all pings.
`IdleKeepalive` adds packets in between only on a network that drops idle connections.

Limits: there are at most two connections. `ReconnectPolicy` sets the backoff. A rejected new certificate is tried again
after CERTIFICATE_RETRY_S.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from typing import Protocol

from .idle_keepalive import IdleKeepalive
from .mqtt_connection import KEEPALIVE_S, Connected, ConnectionEvent, Disconnected, UplinkConnection
from .problems import ProblemTracker
from .reconnect import ReconnectPolicy
from .send_queue import QUEUE_S

BRIDGE_RESPONSE_TIMEOUT_S = 15.0
"""If no bridge responds for this long and there are several brokers, another broker is tried."""
CERTIFICATE_RETRY_S = 30.0
PUBACK_TIMEOUT_S = 30.0
STANDBY_PUBACK_TIMEOUT_S = 15.0
"""With standbys. Rows then resume within a minute of a silent cut, even if the first standby does not answer either."""
KEEPALIVE_MAX_S = 1200
"""The most that AWS IoT Core accepts."""

log = logging.getLogger("edgewater.agent")


class ConnectionFactory(Protocol):
    """Creates a connection without starting it."""

    def __call__(self, url: str, deliver: Callable[[ConnectionEvent], None]) -> UplinkConnection: ...


class BrokerFailover:
    """Manages an agent's connections. The sender's thread calls every method except `request_reconnect()`."""

    def __init__(
        self,
        reconnect: ReconnectPolicy,
        connect: ConnectionFactory,
        deliver: Callable[[ConnectionEvent], None],
        problems: ProblemTracker,
        send_interval_s: float = 0.0,
    ) -> None:
        self.connection: UplinkConnection | None = None
        self.usable = False
        """Whether the broker has accepted the active connection."""
        self.resubscriptions: deque[str] = deque()
        self.filters: tuple[str, ...] = ()
        """The functions' topic filters, which are subscribed on every connection."""
        self.idle_keepalive = IdleKeepalive()
        """To keep its state in a file, replace this before the first connection."""

        self._reconnect = reconnect
        self._connect = connect
        self._deliver = deliver
        self._problems = problems

        self._candidate: UplinkConnection | None = None
        self._candidate_has_new_certificate = False
        self._reconnect_at_s: float | None = None
        """When to reconnect with a new certificate."""

        self._unanswered_since_s: float | None = None
        """When the broker received the first hello that no bridge has responded to."""
        self._hello_number = 0
        """That hello's number in the send queue."""

        self._usual_keepalive_s = min(KEEPALIVE_MAX_S, round(send_interval_s) + KEEPALIVE_S)
        self._keepalive_s = self._usual_keepalive_s

    def request_reconnect(self, now_s: float) -> None:
        """Reconnect with a new certificate. The current connection stays open until the new one is accepted."""
        self._reconnect_at_s = now_s

    @property
    def due_at_s(self) -> float | None:
        """The time of the next connection attempt, or None while there is a connection."""
        return self._reconnect.next_at_s if self.connection is None else None

    @property
    def usable_connection(self) -> UplinkConnection | None:
        """The active connection, if the broker has accepted it."""
        return self.connection if self.usable else None

    @property
    def is_link_healthy(self) -> bool:
        """Whether the agent is connected, or only replacing a connection that was lost to idleness.

        Any other loss is a reason to visit the CA, because the broker may have been revoked. Any thread may read this.
        """
        return self.usable or self.idle_keepalive.is_replacing_idle_connection

    # -- events ------------------------------------------------------------------------------------------------

    def route_event(self, event: ConnectionEvent, now_s: float) -> bool:
        """Promote or discard the candidate if the event is its own. Return True if the event is for the active
        connection.
        """
        if event.connection is self._candidate:
            self._handle_candidate_event(event, now_s)
        return event.connection is self.connection

    def _handle_candidate_event(self, event: ConnectionEvent, now_s: float) -> None:
        if isinstance(event, Connected):
            if self.connection is not None:
                self.connection.leave()
            self.connection = self._candidate
            self._candidate = None
            if not self._candidate_has_new_certificate:
                self._reconnect.on_failback_connected()
        elif isinstance(event, Disconnected):
            self._candidate = None
            if self._candidate_has_new_certificate:
                self._reconnect_at_s = now_s + CERTIFICATE_RETRY_S
                self._problems.record(
                    "identity", f"{event.connection.name} rejects the new certificate: {event.reason}"
                )
            else:
                self._reconnect.on_failback_failed(now_s)

    def on_connected(self, now_s: float) -> None:
        """Record that the broker has accepted the active connection."""
        self.usable = True
        self.idle_keepalive.on_connected(now_s)
        self._unanswered_since_s = None
        self._problems.clear("connect")
        self._problems.clear("identity")

    def on_disconnected(
        self, connection: UplinkConnection, reason: str, now_s: float, *, is_abandoned: bool = False
    ) -> None:
        """Record that the active connection has ended, or that the agent has given up on it."""
        self._adapt_keepalive(connection)
        self.idle_keepalive.on_disconnected(connection.idle_timer.suspect_silence_s)
        self.connection = None
        self.usable = False
        self._unanswered_since_s = None

        # A reset or a NAT's timeout says nothing about the broker, and `on_topic` hears other devices only there.
        may_be_alive = not is_abandoned or self.idle_keepalive.is_replacing_idle_connection
        self._reconnect.record_failure(
            connection.url, now_s, was_rejected=connection.was_rejected, may_be_alive=may_be_alive
        )
        self._problems.record("connect", f"{connection.name}: {reason}; rows wait in the spool")

    def _adapt_keepalive(self, ended: UplinkConnection) -> None:
        if ended.send_queue.has_large_message:
            if ended.send_queue.waited_s >= ended.keepalive_s:
                self._keepalive_s = min(KEEPALIVE_MAX_S, 2 * ended.keepalive_s)
        elif ended.connect_refused:
            # The keep-alive may be above this broker's limit.
            self._keepalive_s = max(KEEPALIVE_S, self._keepalive_s // 2)
        elif self.usable:
            # A doubled keep-alive was not needed. One that was shortened must not cause pings for good.
            self._keepalive_s = max(self._usual_keepalive_s, self._keepalive_s // 2)

    def on_hello_sent(self, now_s: float) -> None:
        """Start the timeout for a bridge's response to the message just published, unless it is already running."""
        if self._unanswered_since_s is None and self.connection is not None:
            self._unanswered_since_s = now_s
            self._hello_number = self.connection.send_queue.last_number

    def on_bridge_message(self) -> None:
        """Record that a message from any bridge has arrived."""
        self._unanswered_since_s = None

    def on_hello_answered(self, now_s: float) -> None:
        """Record that a bridge has responded to this agent's hello, which proves that this broker works."""
        if self.connection is not None:
            self._reconnect.record_success(self.connection.url, now_s)

    def on_batches_acknowledged(self) -> None:
        """Clear any earlier rejection by the broker, because a batch has now reached the message log."""
        if self.connection is not None:
            self.connection.refused = ""
            self._problems.clear("publish")

    # -- connections -------------------------------------------------------------------------------------------

    def step(self, now_s: float) -> bool:
        """Connect, switch connections and subscribe as needed. Return True if the active connection was abandoned."""
        if self.connection is None:
            if now_s >= self._reconnect.next_at_s:
                self._reconnect_at_s = None
                self.connection = self._open_connection(self._reconnect.choose(now_s))
            return False
        if not self.usable:
            return False

        reason = self._check_pubacks(self.connection) or self._check_bridge_response(self.connection, now_s)
        if not self._reconnect.is_listed(self.connection.url):
            reason = "its host has left the cluster"
        if reason:
            self.connection.abort()
            self.on_disconnected(self.connection, reason, now_s, is_abandoned=True)
            return True

        self.idle_keepalive.count_connected_time(now_s)
        self.connection.keepalive_step = self.idle_keepalive.step

        self._open_candidate_if_due(self.connection, now_s)
        while self.resubscriptions:
            self.connection.resubscribe(self.resubscriptions.popleft())
        self.connection.listen(self.filters)
        return False

    def _check_pubacks(self, connection: UplinkConnection) -> str | None:
        """Return the reason to abandon the connection if a PUBACK is overdue."""
        stalled_s = connection.send_queue.stalled_s
        reason = f"the broker has not acknowledged a message for {stalled_s:.0f} s"
        if (
            self._reconnect.has_standbys
            and stalled_s > STANDBY_PUBACK_TIMEOUT_S
            and not connection.send_queue.has_message_beyond_window
        ):
            return reason
        if stalled_s <= PUBACK_TIMEOUT_S:
            return None
        if connection.send_queue.has_large_message and stalled_s <= 2 * connection.keepalive_s:
            return None
        return reason

    def _check_bridge_response(self, connection: UplinkConnection, now_s: float) -> str | None:
        """Return the reason to abandon the connection if no bridge responds and there is another broker."""
        if self._unanswered_since_s is None or not self._reconnect.has_several_brokers:
            return None
        # While the hello is still on its way to the broker, no bridge can respond to it.
        if connection.send_queue.received_number < self._hello_number:
            self._unanswered_since_s = now_s
        if now_s - self._unanswered_since_s <= BRIDGE_RESPONSE_TIMEOUT_S:
            return None
        return f"no bridge answers through this broker for {BRIDGE_RESPONSE_TIMEOUT_S:g} s"

    def _open_candidate_if_due(self, connection: UplinkConnection, now_s: float) -> None:
        if self._candidate is None and self._reconnect_at_s is not None and now_s >= self._reconnect_at_s:
            self._reconnect_at_s = None
            self._candidate = self._open_connection(connection.url)
            self._candidate_has_new_certificate = True

        # A failback in the middle of a slow transfer would make it start again.
        if not self._reconnect.has_several_brokers or connection.send_queue.waited_s > QUEUE_S:
            return
        if self._candidate is None and (url := self._reconnect.pop_due_failback(now_s)):
            self._candidate = self._open_connection(url)
            self._candidate_has_new_certificate = False

    def _open_connection(self, url: str) -> UplinkConnection:
        connection = self._connect(url, self._deliver)
        connection.keepalive_s = self._keepalive_s
        connection.start()
        return connection

    def publish(self, topic: str, payload: bytes, expires_s: int = 0) -> bool:
        """Publish a message on the active connection. Return False if it was not queued."""
        if self.connection is None or not self.usable:
            return False
        if self.connection.refused:
            self._problems.record("publish", self.connection.refused)
        return self.connection.publish(topic, payload, expires_s)

    def close(self) -> None:
        """Close the active connection and the candidate."""
        connections = (self.connection, self._candidate)
        self.connection = self._candidate = None
        self.usable = False
        for connection in connections:
            if connection is not None:
                connection.close()
