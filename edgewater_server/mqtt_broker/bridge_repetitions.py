"""Recognize the retained messages that a Mosquitto bridge repeats whenever it connects.

They look like new ones, although their sensors may be long dead. An equal payload alone proves nothing, because a
steady sensor sends that too.
"""

from __future__ import annotations

from .wire.incoming import Connect, Message

__all__ = ["is_mosquitto_bridge", "is_repetition"]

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
