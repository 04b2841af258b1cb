"""Recognize the retained messages that a Mosquitto bridge repeats whenever it connects.

They look like new ones, although their sensors may be long dead. An equal payload alone proves nothing, because a
steady sensor sends that too, and so does a rain gauge for each tip.

A bridge repeats each topic once, so mappings are spared at most one message for each topic and connection. The bridge
first sends what it has queued, so that message may be a real one. This makes no difference if the repetition that
follows is equal to it. Otherwise, mappings get the withheld message after all.
"""

from .wire.incoming import Connect, Message

_BURST_S = 10.0
"""For this long after connecting, a bridge may repeat a topic several times, as after an interrupted connection."""
_BACKLOG_S = 60.0
"""A slow link may need this long for the first repetition of each topic."""


def is_mosquitto_bridge(client: Connect) -> bool:
    # With MQTT 5, a bridge has no flag, but its will reports its state.
    return client.is_bridge or (client.will is not None and client.will.topic.startswith("$SYS/broker/connection/"))


def is_repetition(message: Message, retained: Message | None, connected_at_s: float, now_s: float) -> bool:
    """Return True if a bridge's message only repeats `retained`, which the broker has for its topic."""
    if retained is None or retained.payload != message.payload:
        return False

    is_first_of_topic = retained.arrived_s < connected_at_s
    return now_s - connected_at_s < (_BACKLOG_S if is_first_of_topic else _BURST_S)


class WithheldMessages:
    """The messages of one bridge's connection that mappings have not received, because they have stored their like."""

    def __init__(self, connected_at_s: float) -> None:
        self._connected_at_s = connected_at_s
        self._by_topic: dict[str, Message] = {}

    def should_withhold(self, message: Message, retained: Message | None, now_s: float) -> bool:
        """Return True if the message is the first of its topic, and only repeats `retained`."""
        if retained is None or retained.payload != message.payload:
            return False
        return retained.arrived_s < self._connected_at_s and now_s - self._connected_at_s < _BURST_S

    def add(self, message: Message) -> None:
        self._by_topic[message.topic] = message

    def take_mistaken(self, message: Message, retained: Message | None, now_s: float) -> Message | None:
        """Return the withheld message of the topic if `message` repeats another value, and so may be the repetition."""
        if now_s - self._connected_at_s >= _BACKLOG_S:
            self._by_topic.clear()

        withheld = self._by_topic.get(message.topic)
        if withheld is None or retained is None or retained.payload != message.payload:
            return None
        return None if withheld.payload == message.payload else self._by_topic.pop(message.topic)
