"""Queue the outgoing messages of each subscriber of the embedded broker.

A message is written directly to a subscriber that keeps up, and queued otherwise. When the queue of one of our
services is full (`service_queues.py`), the broker stops reading from its publishers, so TCP backpressure reaches all
the way to the devices' spools. Any other subscriber loses the messages that do not fit, and is reported. A subscriber
that reads nothing from a full queue for `stall_timeout_s` is disconnected.

Guarantees: each publisher's messages are delivered in order. Queued messages are lost with the subscriber's connection.

Limits: each queue's messages and bytes are limited, and so are the messages in flight.
"""

import asyncio
import sys
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol

from .settings import MqttSettings
from .subscriptions import Delivery
from .wire.incoming import Connect, Message
from .wire.outgoing import encode_publish
from .wire.properties import Property

PACKET_IDS = 65535
_OVERFILL_FACTOR = 4
"""Retained messages, and wills for a service, cannot be slowed down, so they may fill a queue this many times."""
_SERVICE_IN_FLIGHT_MIN = 16_384
UNLIMITED = sys.maxsize

Offer = tuple[Message, Delivery]


def get_service_window(settings: MqttSettings) -> int:
    """Return how many messages our services may have in flight. They acknowledge only what the log has stored."""
    return max(_SERVICE_IN_FLIGHT_MIN, settings.in_flight_max)


class OutputStream(Protocol):
    """The writing side of a connection."""

    @property
    def is_writable(self) -> bool: ...

    def send(self, packet: bytes) -> None: ...


class Subscriber(ABC):
    """A destination of messages, with the publishers that wait for it.

    Attributes:
        user: The name by which the ACL decides what it may read. If it is None, the ACL does not apply.
    """

    def __init__(self, user: str | None, settings: MqttSettings, now: Callable[[], float]) -> None:
        self.user = user
        self.sent = 0
        self.is_third_party = False
        """Whether the client is none of Edgewater's services and agents."""
        self._settings = settings
        self._now = now
        self._progress_at_s = now()
        self._waiting_publishers: list[Callable[[], None]] = []

    @property
    @abstractmethod
    def is_full(self) -> bool:
        """Whether the publishers that it `may_delay()` must wait before `offer()` is called."""

    @abstractmethod
    def count_room(self, message_size: int) -> int:
        """Return how many messages of up to this `size` may follow without a check of `is_full`, or 0 if it is full."""

    @property
    @abstractmethod
    def queued_bytes(self) -> int:
        """The size of the messages that are kept for the client."""

    def may_delay(self, topic: str) -> bool:  # noqa: ARG002 - services decide by the topic
        """Return True if the topic's publishers must wait while the subscriber is full."""
        return False

    def offer(self, message: Message, delivery: Delivery) -> None:
        self.offer_run([(message, delivery)])

    @abstractmethod
    def offer_run(self, offers: Sequence[Offer]) -> None:
        """Send the messages now if possible, or keep them."""

    @abstractmethod
    def on_pubacks(self, packet_ids: Sequence[int]) -> None:
        """Record PUBACKs. An unknown packet id is ignored."""

    @abstractmethod
    def send_queued(self) -> None:
        """Send as many of the waiting messages as the client can take."""

    @property
    def is_stalled(self) -> bool:
        return self._now() - self._progress_at_s >= self._settings.stall_timeout_s

    def call_when_free(self, resume: Callable[[], None]) -> None:
        self._waiting_publishers.append(resume)

    def release_publishers(self) -> None:
        """Resume the waiting publishers if there is space, but not in the middle of another client's packet."""
        if self._waiting_publishers and not self.is_full:
            asyncio.get_running_loop().call_soon(self._resume_publishers)

    def _resume_publishers(self) -> None:
        while self._waiting_publishers and not self.is_full:
            self._waiting_publishers.pop(0)()


class SubscriberQueue(Subscriber):
    """The messages for one connected client. `report_drop` takes the topic and the reason for each that it loses."""

    def __init__(
        self,
        stream: OutputStream,
        client: Connect,
        user: str | None,
        settings: MqttSettings,
        now: Callable[[], float],
        report_drop: Callable[[str, str], None],
    ) -> None:
        super().__init__(user, settings, now)
        self.is_third_party = not client.client_id.startswith("edgewater-")
        self._stream = stream
        self._client = client
        self._report_drop = report_drop
        self._in_flight_max = min(settings.in_flight_max, client.receive_maximum)
        self._service_in_flight_max = min(get_service_window(settings), client.receive_maximum)
        self._queue: deque[Offer] = deque()
        self._bytes = 0
        self._in_flight: set[int] = set()
        self._packet_id = 0

    @property
    def is_full(self) -> bool:
        return bool(self._queue) and self._measure_fill() >= 1

    def count_room(self, message_size: int) -> int:
        if self.is_full:
            return 0
        by_bytes = (self._settings.queue_bytes_max - self._bytes) // message_size
        return max(1, min(by_bytes, self._settings.queue_messages_max - len(self._queue)))

    def _measure_fill(self) -> float:
        return max(self._bytes / self._settings.queue_bytes_max, len(self._queue) / self._settings.queue_messages_max)

    @property
    def queued_bytes(self) -> int:
        return self._bytes

    @property
    def is_drained(self) -> bool:
        """Return True if no message is waiting to be sent or acknowledged."""
        return not (self._queue or self._in_flight)

    def offer_run(self, offers: Sequence[Offer]) -> None:
        for message, delivery in offers:
            if not self._queue and self._may_send(message, delivery):
                self._send(message, delivery)
            else:
                self._enqueue(message, delivery)

    def _enqueue(self, message: Message, delivery: Delivery) -> None:
        if not self._queue:
            self._progress_at_s = self._now()
        elif not self._has_space(message, delivery):
            advice = "let it subscribe to less, or raise queue_messages_max and queue_bytes_max in [mqtt]"
            self._report_drop(message.topic, f"it reads too slowly, and its queue is full; {advice}")
            return
        self._queue.append((message, delivery))
        self._bytes += message.size

    def _has_space(self, message: Message, delivery: Delivery) -> bool:
        fill = self._measure_fill()
        if fill < 1:
            return True
        may_overfill = (message.retain and delivery.keeps_retain) or self.may_delay(message.topic)
        return may_overfill and fill < _OVERFILL_FACTOR

    def on_pubacks(self, packet_ids: Sequence[int]) -> None:
        self._in_flight.difference_update(packet_ids)
        if self._queue:
            self._progress_at_s = self._now()
            self.send_queued()

    def send_queued(self) -> None:
        while self._queue and self._may_send(*self._queue[0]):
            message, delivery = self._queue.popleft()
            self._bytes -= message.size
            self._progress_at_s = now_s = self._now()
            if not message.has_expired(now_s):
                self._send(message, delivery)
        self.release_publishers()

    def close(self) -> None:
        """Discard all messages, and release the waiting publishers."""
        self._queue.clear()
        self._bytes = 0
        self.release_publishers()

    def _may_send(self, message: Message, delivery: Delivery) -> bool:
        if message.qos and delivery.qos and len(self._in_flight) >= self._in_flight_max:
            # Only our services delay publishers, and only on the topics that they store or answer.
            has_room = len(self._in_flight) < self._service_in_flight_max and self.may_delay(message.topic)
            return has_room and self._stream.is_writable
        return self._stream.is_writable

    def _send(self, message: Message, delivery: Delivery) -> None:
        packet_id = self._choose_packet_id() if message.qos and delivery.qos else 0
        properties = self._encode_properties(message, delivery) if self._client.is_version_5 else None
        retain = message.retain and delivery.keeps_retain
        packet = encode_publish(message.topic.encode(), message.payload, packet_id, properties, retain=retain)
        if len(packet) > self._client.packet_bytes_max:
            reason = f"it accepts packets of {self._client.packet_bytes_max:,} bytes, not {len(packet):,}"
            self._report_drop(message.topic, reason)
            return

        if packet_id:
            self._in_flight.add(packet_id)
        self.sent += 1
        self._stream.send(packet)

    def _choose_packet_id(self) -> int:
        while True:
            self._packet_id = self._packet_id % PACKET_IDS + 1
            if self._packet_id not in self._in_flight:
                return self._packet_id

    def _encode_properties(self, message: Message, delivery: Delivery) -> bytes:
        properties = message.properties + delivery.properties
        if message.expiry_s is not None:
            remaining_s = max(0, message.expiry_s - int(self._now() - message.arrived_s))
            properties += Property.MESSAGE_EXPIRY.encode(remaining_s.to_bytes(4))
        return properties
