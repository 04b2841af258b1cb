"""All MQTT brokers of one bridge: a connection to each, of which none waits for another.

Devices choose their broker themselves, so a bridge listens at all of them. A device is answered through the broker
that its last hello came by: the nonce in the answer belongs to that connection of the device.

**Bounds**: `mqtt_url.BROKERS_MAX` brokers; while the receiver has no room nothing is read from any of them, and each in
turn is read first.
"""

from __future__ import annotations

import select
from collections.abc import Callable
from typing import Any

from stream_jobs.mqtt_client.connection import MqttConnection, Receiver

__all__ = ["Brokers", "Connect"]

Connect = Callable[[str, list[str], Receiver], MqttConnection]
"""(url, topic filters, receiver) -> a connection that `tick` will make."""


class Brokers:
    """One connection a broker, behind the face of one."""

    def __init__(self, urls: list[str], filters: list[str], receiver: Receiver, connect: Connect) -> None:
        self._receiver = receiver
        self._connections = [connect(url, filters, self._from(number)) for number, url in enumerate(urls)]
        self._first = 0
        self.source = 0
        """The broker of the message that the receiver has just been given."""

    def _from(self, number: int) -> Receiver:
        def receive(topic: str, payload: bytes) -> bool:
            self.source = number
            return self._receiver(topic, payload)

        return receive

    @property
    def connected(self) -> bool:
        """Whether at least one broker is."""
        return any(connection.connected for connection in self._connections)

    @property
    def state(self) -> str:
        """For people: the state of the one broker, or of how many what is true."""
        states = [connection.state for connection in self._connections]
        if len(set(states)) == 1:
            return states[0]
        return f"{states.count('connected')} of {len(states)} brokers connected"

    @property
    def connects(self) -> int:
        """How often a connection was made."""
        return sum(connection.connects for connection in self._connections)

    def fields(self) -> list[dict[str, Any]]:
        """Each broker as JSON values."""
        return [
            {"broker": connection.name, "state": connection.state, "connects": connection.connects}
            for connection in self._connections
        ]

    def subscribe(self, filters: list[str]) -> None:
        """From now on these filters, at each broker."""
        for connection in self._connections:
            connection.subscribe(filters)

    def register(self, poll: select.poll, *, reading: bool) -> None:
        """Wait for each socket: for messages where they are read, else only for its end."""
        for connection in self._connections:
            connection.register(poll, reading=reading)

    @property
    def unread(self) -> bool:
        """Whether messages that were taken from a socket wait: they wake no poll."""
        return any(connection.unread for connection in self._connections)

    def exchange(self, ready: dict[int, int], messages_max: int, room: Callable[[], bool]) -> None:
        """Write and read where `ready` (descriptor -> events of `poll`) says so; each broker comes first in turn."""
        count = len(self._connections)
        self._first = (self._first + 1) % count
        for step in range(count):
            self._connections[(self._first + step) % count].exchange(ready, messages_max, room)

    def tick(self, now_s: float, *, connect: bool = True) -> None:
        """Keep what is connected alive; with `connect` make what is not."""
        for connection in self._connections:
            if connect or connection.connected:
                connection.tick(now_s)

    def pause(self) -> None:
        """Leave all brokers, for as long as `tick` is not called."""
        for connection in self._connections:
            connection.pause()

    def publish(self, source: int, topic: str, payload: bytes) -> bool:
        """Send through broker `source`; False: it takes no more for now. What is for one that is away is dropped."""
        connection = self._connections[source]
        return not connection.connected or connection.publish(topic, payload)

    def publish_to_all(self, topic: str, payload: bytes) -> bool:
        """Send through every broker, for a device of which nobody knows where it is; False: one takes no more now."""
        taken = [self.publish(source, topic, payload) for source in range(len(self._connections))]
        return all(taken)

    def close(self) -> None:
        """Leave for good."""
        for connection in self._connections:
            connection.close()
