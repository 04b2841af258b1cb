"""A device's MQTT connection over a link with a bandwidth and a delay.

The send queue is the product's. TCP, the broker's PUBACKs and the keep-alive of both ends are simulated.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from edge_agent.uplink.send_queue import SendQueue
from edgewater.limits import UNACKED_BYTES_MAX_DEFAULT
from tests.support.fakes.fake_connection import FakeConnection

_PACKET_OVERHEAD_BYTES = 8


@dataclass
class Link:
    """The properties of a link and its brokers, and the bytes that all connections have sent over it."""

    bytes_per_s: float
    round_trip_s: float
    hides_progress: bool = False
    """Whether a proxy accepts all bytes at once, so that the device sees only PUBACKs."""
    counts_only_packets: bool = False
    """Whether the broker's keep-alive ignores the bytes of an incomplete packet."""
    resets_on_batch: bool = False
    """Whether the connection ends just before a batch is complete."""
    carried_bytes: float = 0.0


@dataclass
class _Packet:
    message_id: int
    topic: str
    payload: bytes
    remaining_bytes: float
    sending_s: float = 0.0


class LinkConnection(FakeConnection):
    """Passes each message to `carry` once it has crossed the link. Call `advance()` as time passes."""

    def __init__(self, url: str, carry: Callable[[str, bytes], None], link: Link, now_s: Callable[[], float]) -> None:
        super().__init__(url, carry)
        self.send_queue = SendQueue(UNACKED_BYTES_MAX_DEFAULT, now_s)
        self.ignores_messages = False
        """Whether the broker still answers pings, but neither acknowledges nor delivers messages."""
        self.is_broken = False
        self._link = link
        self._now_s = now_s
        self._unsent: deque[_Packet] = deque()
        self._to_broker: deque[tuple[float, _Packet]] = deque()
        self._to_device: deque[tuple[float, int | bytes]] = deque()

    def has_room(self) -> bool:
        return self.open and self.send_queue.room_bytes > 0

    def publish(self, topic: str, payload: bytes, expires_s: int = 0) -> bool:
        message_id = self.send_queue.last_number + 1
        size = len(topic) + len(payload) + _PACKET_OVERHEAD_BYTES
        self.send_queue.on_published(message_id, size)
        self._unsent.append(_Packet(message_id, topic, payload, size))
        return True

    def send_to_device(self, packet: int | bytes) -> None:
        """Send a bridge's message, or the PUBACK for a message id."""
        self._to_device.append((self._now_s() + self._link.round_trip_s / 2, packet))

    def advance(self, elapsed_s: float) -> list[bytes]:
        """Move the bytes of `elapsed_s`, and return the bridges' messages that reach the device."""
        self._transmit(elapsed_s)
        while self._to_broker and self._to_broker[0][0] <= self._now_s():
            _, packet = self._to_broker.popleft()
            if not self.ignores_messages:
                self._carry(packet.topic, packet.payload)
                self.send_to_device(packet.message_id)
        payloads = []
        while self._to_device and self._to_device[0][0] <= self._now_s():
            _, arrived = self._to_device.popleft()
            if isinstance(arrived, int):
                self.send_queue.on_puback(arrived)
            else:
                payloads.append(arrived)
        return payloads

    def _transmit(self, elapsed_s: float) -> None:
        link = self._link
        budget_bytes = link.bytes_per_s * elapsed_s
        while self._unsent and budget_bytes > 0 and not self.is_broken:
            packet = self._unsent[0]
            size = min(budget_bytes, packet.remaining_bytes)
            budget_bytes -= size
            link.carried_bytes += size
            packet.remaining_bytes -= size
            packet.sending_s += size / link.bytes_per_s
            if packet.remaining_bytes:
                self._check_keepalive(packet.sending_s)
            elif link.resets_on_batch and "/batch/" in packet.topic:
                self.is_broken = True
            else:
                self._to_broker.append((self._now_s() + link.round_trip_s / 2, self._unsent.popleft()))

    def _check_keepalive(self, sending_s: float) -> None:
        if self._link.counts_only_packets and sending_s > 1.5 * self.keepalive_s:
            self.is_broken = True
        elif self._link.hides_progress:
            self.is_broken = sending_s > 2 * self.keepalive_s
        elif sending_s >= 1:
            self.send_queue.on_transfer()
