"""A fake MQTT connection for the agent, with which a test decides which messages arrive."""

from __future__ import annotations

from collections.abc import Callable

from edge_agent.uplink.mqtt_connection import SubscriptionResult, UplinkConnection

__all__ = ["PlayedConnection"]


class PlayedConnection(UplinkConnection):
    """A connection without a network: what is published goes to `carry`, and is lost with the connection or before."""

    def __init__(self, url: str, carry: Callable[[str, bytes], None]) -> None:
        self.url = self.name = url
        self._carry = carry
        self.asked: list[str] = []
        self.open = True
        self.refused = ""
        self.takes: int | None = None

    def start(self) -> None:
        """Nothing to start; the world says when it is connected."""

    def close(self, timeout_s: float = 0.0) -> None:
        """End it."""
        self.open = False

    def payload_bytes_max(self, topic: str) -> int | None:
        """What the world says."""
        return self.takes

    def has_room(self) -> bool:
        """There is room: flow control is the real connection's."""
        return self.open

    def listen(self, filters: tuple[str, ...]) -> None:
        """Note the first time."""
        self.asked += [each for each in filters if each not in self.asked]

    def settled(self, answer: SubscriptionResult) -> list[str]:
        """The first that was asked for has number 1."""
        return [self.asked[answer.message_id - 1]]

    def leave(self) -> None:
        """End it."""
        self.open = False

    def publish(self, topic: str, payload: bytes, expires_s: int = 0) -> bool:
        """Hand over to the network."""
        if self.open:
            self._carry(topic, payload)
        return self.open
