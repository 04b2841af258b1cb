"""A fake MQTT connection for the agent, with which a test decides which messages arrive."""

from collections.abc import Callable

from edge_agent.uplink.idle_keepalive import NO_KEEPALIVE, IdleTimer
from edge_agent.uplink.mqtt_connection import KEEPALIVE_S, SubscriptionResult, UplinkConnection
from edge_agent.uplink.send_queue import SendQueue
from edgewater.limits import UNACKED_BYTES_MAX_DEFAULT


class FakeConnection(UplinkConnection):
    """A connection without a network. While it is open, it passes published messages to `carry`."""

    def __init__(self, url: str, carry: Callable[[str, bytes], None]) -> None:
        self.url = self.name = url
        self._carry = carry
        self.subscribed_filters: list[str] = []
        self.open = True
        self.refused = ""
        self.payload_limit: int | None = None
        self.connect_refused = False
        self.was_rejected = False
        self.keepalive_s = KEEPALIVE_S
        self.keepalive_step = NO_KEEPALIVE
        self.idle_timer = IdleTimer()
        # The link is infinitely fast, so the queue stays empty.
        self.send_queue = SendQueue(UNACKED_BYTES_MAX_DEFAULT, lambda: 0.0)
        self.send_queue.window_bytes = UNACKED_BYTES_MAX_DEFAULT

    def start(self) -> None:
        """Do nothing. The test reports when the connection is established."""

    def close(self, timeout_s: float = 0.0) -> None:
        self.open = False

    def payload_bytes_max(self, topic: str) -> int | None:
        """Return the limit that the test has set in `payload_limit`."""
        return self.payload_limit

    def has_room(self) -> bool:
        """Return True while the connection is open. Flow control is not simulated."""
        return self.open

    def listen(self, filters: tuple[str, ...]) -> None:
        """Record the filters that have not been subscribed to yet."""
        self.subscribed_filters += [name for name in filters if name not in self.subscribed_filters]

    def settled(self, answer: SubscriptionResult) -> list[str]:
        """Return the filter that a SUBACK refers to. Message IDs count the subscriptions from 1."""
        return [self.subscribed_filters[answer.message_id - 1]]

    def leave(self) -> None:
        self.open = False

    def abort(self) -> None:
        self.open = False

    def publish(self, topic: str, payload: bytes, expires_s: int = 0) -> bool:
        if self.open:
            self._carry(topic, payload)
        return self.open
