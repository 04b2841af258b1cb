"""Decide which messages of an MQTT session can be acknowledged, in order of arrival (MQTT 3.1.1, section 4.6).

A message is acknowledged once everything derived from it is durable. After a reconnect, the broker redelivers
unacknowledged messages with the same packet id and the duplicate flag. If the rows of such a message are still in
flight or have become durable since, it is recognized and not processed again.

Guarantees: at least once. A message is processed twice only if the process exits, or the broker loses the session,
before it is acknowledged.

Limits: there are 65,535 packet ids. The broker has its own, lower limit.
"""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Iterator

from stream_jobs.mappings.writing.mapped_batch import PendingMessage

__all__ = ["PubackQueue"]


class PubackQueue:
    """The unacknowledged messages of one MQTT session."""

    def __init__(self) -> None:
        self._unacknowledged: dict[int, PendingMessage] = {}
        self._order: deque[PendingMessage] = deque()

    def __len__(self) -> int:
        return len(self._unacknowledged)

    def on_connect(self, session_present: bool) -> None:
        """Prepare for a new connection. If the broker kept the session, it redelivers unacknowledged messages."""
        self._order.clear()
        if not session_present:
            self._unacknowledged.clear()

    def on_message(
        self, packet_id: int, qos: int, duplicate: bool, topic: str, payload: bytes, arrived_us: int = 0
    ) -> PendingMessage | None:
        """Register an incoming message. Return None if it is a redelivery of one that has already been processed."""
        if qos == 0:
            return PendingMessage(0, 0)  # It is never acknowledged or redelivered.

        digest = zlib.crc32(payload, zlib.crc32(topic.encode("utf-8", "surrogateescape"))) ^ arrived_us
        previous = self._unacknowledged.get(packet_id)
        if duplicate and previous is not None and previous.digest == digest:
            self._order.append(previous)
            return None

        message = self._unacknowledged[packet_id] = PendingMessage(packet_id, digest)
        self._order.append(message)
        return message

    def take_ready(self) -> Iterator[int]:
        """Remove and yield the packet ids that can be acknowledged now."""
        while self._order and self._order[0].left <= 0:
            message = self._order.popleft()
            if self._unacknowledged.get(message.packet_id) is message:
                del self._unacknowledged[message.packet_id]
            yield message.packet_id
