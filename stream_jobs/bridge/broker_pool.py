"""Manage a bridge's connections to all MQTT brokers. No connection blocks another.

Devices choose their own broker, so a bridge subscribes at all of them. Replies go through the broker that delivered the
device's last hello, because the nonce in the reply belongs to that connection of the device.

Limits: at most `mqtt_url.BROKERS_MAX` brokers. While the receiver is full, no broker is read. The brokers take turns at
being read first.
"""

from __future__ import annotations

import select
from collections.abc import Callable
from typing import Any

from stream_jobs.mqtt_client.connection import MqttConnection, Receiver

__all__ = ["BrokerPool", "MqttConnectionFactory"]

MqttConnectionFactory = Callable[[str, list[str], Receiver], MqttConnection]
"""Takes (url, topic filters, receiver) and returns a connection, which connects when its `tick()` is called."""


class BrokerPool:
    """One connection per broker, behind the interface of a single connection."""

    def __init__(self, urls: list[str], filters: list[str], receiver: Receiver, connect: MqttConnectionFactory) -> None:
        self._receiver = receiver
        self._connections = [connect(url, filters, self._make_receiver(number)) for number, url in enumerate(urls)]
        self._first = 0
        self.source = 0
        """The index of the broker that delivered the message which the receiver is handling."""

    def _make_receiver(self, broker_index: int) -> Receiver:
        def receive(topic: str, payload: bytes) -> bool:
            self.source = broker_index
            return self._receiver(topic, payload)

        return receive

    @property
    def connected(self) -> bool:
        """Whether at least one broker is connected."""
        return any(connection.connected for connection in self._connections)

    @property
    def state(self) -> str:
        """The state to display: the one that all connections share, or otherwise how many are connected."""
        states = [connection.state for connection in self._connections]
        if len(set(states)) == 1:
            return states[0]
        return f"{states.count('connected')} of {len(states)} brokers connected"

    @property
    def connects(self) -> int:
        """The total number of successful connects."""
        return sum(connection.connects for connection in self._connections)

    def status_fields(self) -> list[dict[str, Any]]:
        """Return each broker's entry for the status file."""
        return [
            {"broker": connection.name, "state": connection.state, "connects": connection.connects}
            for connection in self._connections
        ]

    def subscribe(self, filters: list[str]) -> None:
        """Replace the topic filters at every broker."""
        for connection in self._connections:
            connection.subscribe(filters)

    def register(self, poll: select.poll, *, reading: bool) -> None:
        """Register every socket with `poll`: for incoming data if `reading`, otherwise only for a hang-up."""
        for connection in self._connections:
            connection.register(poll, reading=reading)

    @property
    def unread(self) -> bool:
        """Whether any connection has buffered messages. These do not wake up `poll`."""
        return any(connection.unread for connection in self._connections)

    def exchange(self, ready: dict[int, int], messages_max: int, has_capacity: Callable[[], bool]) -> None:
        """Read and write the sockets that are ready, starting with a different broker each time.

        `ready` maps file descriptors to `poll` events.
        """
        count = len(self._connections)
        self._first = (self._first + 1) % count
        for step in range(count):
            self._connections[(self._first + step) % count].exchange(ready, messages_max, has_capacity)

    def tick(self, now_s: float, *, connect: bool = True) -> None:
        """Keep open connections alive. If `connect` is true, also reconnect the others."""
        for connection in self._connections:
            if connect or connection.connected:
                connection.tick(now_s)

    def pause(self) -> None:
        """Disconnect from all brokers until `tick()` is called again."""
        for connection in self._connections:
            connection.pause()

    def publish(self, source: int, topic: str, payload: bytes) -> bool:
        """Publish through the broker with index `source`, and return False if its send queue is full.

        A message for a disconnected broker is dropped.
        """
        connection = self._connections[source]
        return not connection.connected or connection.publish(topic, payload)

    def publish_to_all(self, topic: str, payload: bytes) -> bool:
        """Publish through every broker, for a device whose broker is unknown. Return False if any queue is full."""
        accepted = [self.publish(source, topic, payload) for source in range(len(self._connections))]
        return all(accepted)

    def close(self) -> None:
        for connection in self._connections:
            connection.close()
