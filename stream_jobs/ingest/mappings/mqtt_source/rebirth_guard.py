"""Stop asking for Sparkplug births at a broker that punishes the request by closing the connection.

MQTT 3.1.1 cannot refuse a message, so brokers such as AWS IoT Core disconnect its sender. Each new connection costs the
aliases of all nodes, and would cause the next request.
"""

PROOF_S = 30.0
"""A request is known to do no harm if its connection lasts this much longer."""
DISCONNECTS_MAX = 2
"""One may be a coincidence."""
_HARMLESS_TOPICS_MAX = 10_000


class RebirthGuard:
    """Watches the requests of one session. A topic that has proved harmless is never blamed for a broken link."""

    def __init__(self) -> None:
        self._harmless: set[str] = set()
        self._unproven: dict[str, float] = {}
        """The other topics of this connection's requests, each with the time of its first one, oldest first."""
        self._disconnects = 0

    @property
    def has_given_up(self) -> bool:
        return self._disconnects >= DISCONNECTS_MAX

    def admit(self, topic: str, now_s: float) -> bool:
        """Return True if a request may be published to `topic` now, and watch what follows."""
        if topic in self._harmless:
            return True
        if self.has_given_up:
            return False
        self._unproven.setdefault(topic, now_s)
        return True

    def on_still_connected(self, now_s: float) -> None:
        while self._unproven:
            topic, sent_at_s = next(iter(self._unproven.items()))
            if now_s < sent_at_s + PROOF_S:
                return
            del self._unproven[topic]
            if len(self._harmless) < _HARMLESS_TOPICS_MAX:
                self._harmless.add(topic)

    def on_disconnected(self, *, by_broker: bool) -> None:
        if by_broker and self._unproven:
            self._disconnects += 1
        self._unproven.clear()
