"""Run the agent's real sender over a fake MQTT connection."""

from collections.abc import Callable

from edge_agent.uplink.mqtt_connection import ConnectionEvent, Disconnected, UplinkConnection
from edge_agent.uplink.sender import Sender
from tests.support.fakes.fake_connection import FakeConnection


class OfflineSender:
    """The network side of a simulated device. A subclass creates `sender` with `connect=self._connect`.

    `send` receives the topic and payload of each message that the sender publishes.
    """

    sender: Sender

    def __init__(self, send: Callable[[str, bytes], None]) -> None:
        self._send = send
        self.connection: FakeConnection | None = None

    def _connect(self, url: str, deliver: Callable[[ConnectionEvent], None]) -> UplinkConnection:
        self.connection = FakeConnection(url, self._send)
        return self.connection

    def disconnect(self) -> None:
        """Break the connection and notify the sender."""
        if (connection := self._drop_connection()) is not None:
            self.sender.run_once([Disconnected(connection, "cut")])

    def _drop_connection(self) -> FakeConnection | None:
        connection, self.connection = self.connection, None
        if connection is not None:
            connection.open = False
        return connection
