"""Recognize a message that a sensor resends because its acknowledgement is late.

Each connection has its own memory. On a new connection, a second press of a button can look like a resent message.

Limits: the last _MESSAGES_MAX messages are remembered, in ten bytes each.
"""

from array import array
from collections.abc import Sequence

from .wire.incoming import Message

_MESSAGES_MAX = 256


class RecentMessages:
    """The last messages that one connection has published with a packet id."""

    __slots__ = ("_hashes", "_packet_ids")

    def __init__(self) -> None:
        self._packet_ids = array("H")
        self._hashes = array("q")

    def add(self, messages: Sequence[Message]) -> None:
        latest = messages[-_MESSAGES_MAX:]
        self._packet_ids.fromlist([message.packet_id for message in latest])
        self._hashes.fromlist([hash((message.topic, message.payload)) for message in latest])
        del self._packet_ids[:-_MESSAGES_MAX], self._hashes[:-_MESSAGES_MAX]

    def __contains__(self, message: Message) -> bool:
        """Return True if the last message with this packet id had the same topic and payload."""
        hashes_by_id = dict(zip(self._packet_ids, self._hashes, strict=True))
        return hashes_by_id.get(message.packet_id) == hash((message.topic, message.payload))
