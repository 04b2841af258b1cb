"""Exchange messages with the controller over the agent's MQTT connection.

Guarantees: a broker whose rules refuse the topics does not disturb the rows. Nothing is published on a connection until
the broker has granted the subscription. If the broker instead closes DROPS_MAX connections in a row before the topics
have ever worked, they are not used for PAUSE_S.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from edge_agent.uplink.mqtt_connection import UplinkConnection
from edge_agent.uplink.sender import Sender
from edgewater.protocol.deployments import ChunkRequest, Report, desired_topic, encode, reported_topic

DROPS_MAX = 4
STABLE_AFTER_S = 10.0
PAUSE_S = 600.0
_ADVICE = "give it the rules that `edgewater mqtt acl` prints"

log = logging.getLogger("edgewater.deployments")


class ControllerLink:
    """The device's two topics. Unless noted otherwise, call the methods from the main thread."""

    def __init__(self, device: str, sender: Sender, set_filters: Callable[[tuple[str, ...]], None]) -> None:
        """`set_filters` receives the topic filters that the agent must subscribe to for deployments."""
        self.topic = desired_topic(device)
        self.problem = ""
        self.has_worked = False
        """Whether a message has arrived or a connection has lasted. Any thread may set this."""
        self._reported_topic = reported_topic(device)
        self._sender = sender
        self._set_filters = set_filters
        self._subscribed: UplinkConnection | None = None
        self._paused_until_s: float | None = 0.0
        self._first_connection = self._last_connection = 0
        self._connected_at_s = 0.0

    @property
    def connected(self) -> bool:
        """Whether the agent is connected to a broker."""
        return bool(self._sender.status.connected_url)

    @property
    def is_healthy(self) -> bool:
        """Whether the agent is connected, or only replacing a connection that was lost to idleness."""
        return self._sender.failover.is_link_healthy

    def on_subscription_result(self, refused: str) -> None:
        """Record the broker's response to the subscription. The sender's thread calls this."""
        self._subscribed = None if refused else self._sender.failover.connection
        self._set_problem(refused and f"the broker refuses the subscription to {self.topic}: {refused}; {_ADVICE}")

    def send(self, message: Report | ChunkRequest) -> None:
        """Publish a message, or drop it if the connection cannot be used. Any thread may call this."""
        connection = self._subscribed
        if connection is not None and connection is self._sender.failover.connection:
            connection.tell(self._reported_topic, encode(message))

    def poll(self, now_s: float) -> None:
        """Start to use the topics, or pause if the broker seems to disconnect because of them."""
        connections = self._sender.status.connections
        if connections != self._last_connection or not self.connected:
            self._last_connection = connections
            self._connected_at_s = now_s
        if self._paused_until_s is not None:
            if now_s >= self._paused_until_s:
                self._paused_until_s = None
                self._first_connection = connections
                self._connected_at_s = now_s
                self._set_filters((self.topic,))
        elif now_s - self._connected_at_s >= STABLE_AFTER_S:
            self.has_worked = True
        elif not self.has_worked and connections - self._first_connection > DROPS_MAX:
            self._paused_until_s = now_s + PAUSE_S
            self._subscribed = None
            self._set_filters(())
            self._set_problem(f"the broker disconnects when {self.topic} or {self._reported_topic} is used; {_ADVICE}")

    def _set_problem(self, problem: str) -> None:
        if problem and problem != self.problem:
            log.warning("%s", problem)
        self.problem = problem
