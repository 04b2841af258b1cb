"""Hold a bridge's Kafka client and producer, and notice when either has reconnected."""

from collections.abc import Callable

from stream_jobs.kafka.client import Producer
from stream_jobs.kafka.log_clients import ServiceLogClient

from .settings import BridgeSettings

ConnectionId = tuple[int, int]
"""Identifies a connection as (sequence number of the producer, number of connections that it has opened)."""


def _get_no_connection() -> ConnectionId:
    return 0, 0


class LogConnections:
    """A bridge's client and producer.

    Both are replaced after a failure. The new producer has a new id, and no state of the old one is trusted.
    """

    def __init__(
        self,
        settings: BridgeSettings,
        connect: Callable[[BridgeSettings], ServiceLogClient],
        connect_producer: Callable[[BridgeSettings], Producer],
    ) -> None:
        self._settings = settings
        self._connect = connect
        self._connect_producer = connect_producer
        self.client: ServiceLogClient | None = None
        self.producer: Producer | None = None
        self.get_producer_connection: Callable[[], ConnectionId] = _get_no_connection
        """Returns the connection that the current producer uses at the time of the call, even once it is replaced."""
        self.unreported_settings: list[str] = []
        """The topic settings that the log does not report, and that the user has accepted."""
        self._producer_number = 0
        self._last_connection_counts = (0, 0)

    def open(self) -> tuple[ServiceLogClient, Producer]:
        """Return the client and producer, connecting them if necessary. Raise RetryError if the log is unreachable."""
        if self.client is None:
            self.client = self._connect(self._settings)
            self.unreported_settings = self.client.ensure_topics(self._settings.partitions)
        if self.producer is None:
            producer = self.producer = self._connect_producer(self._settings)
            number = self._producer_number = self._producer_number + 1
            self.get_producer_connection = lambda: (number, producer.connections)
        return self.client, self.producer

    @property
    def current_connection(self) -> ConnectionId | None:
        """The connection that appends currently use."""
        return None if self.producer is None else self.get_producer_connection()

    def has_reconnected(self) -> bool:
        """Return True if the client or producer has reconnected since the last call.

        If so, the log may have been restarted and truncated.
        """
        before = self._last_connection_counts
        client, producer = self.open()
        self._last_connection_counts = client.connections, producer.connections
        return self._last_connection_counts != before

    def close(self) -> None:
        """Close the client and the producer. Appends in flight fail."""
        producer, self.producer = self.producer, None
        client, self.client = self.client, None
        self.get_producer_connection = _get_no_connection
        if producer is not None:
            producer.close()
        if client is not None:
            client.close()
