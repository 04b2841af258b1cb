"""Drive connections to several MQTT brokers from an asyncio event loop, for the gateway and the controller."""

import asyncio
import contextlib
import functools
import secrets
import time
from collections.abc import Callable, Iterable, Sequence

from stream_jobs.ingest.mqtt_client.connection import MqttConnection
from stream_jobs.ingest.mqtt_client.host_brokers import list_brokers
from stream_jobs.ingest.mqtt_client.pinging_connection import PingingConnection

_READ_MAX = 1000


class BrokerPool:
    """One connection to each broker, subscribed to `topic_filter`. Call `tick()` in the loop several times a second.

    In a cluster, the other hosts' brokers follow those at `urls`. `on_message` receives the index of the broker, the
    topic and the payload.
    """

    def __init__(
        self,
        urls: Sequence[str],
        service: str,
        topic_filter: str,
        on_message: Callable[[int, str, bytes], None],
        identity: str,
    ) -> None:
        self._on_message = on_message
        prefix = f"edgewater-{service}-{secrets.token_hex(6)}"
        self.brokers: list[MqttConnection] = []
        self.on_other_hosts: set[MqttConnection] = set()
        """The brokers that nothing may wait for, because a cluster goes on without a host."""
        for index, target in enumerate(list_brokers(urls, identity, service)):
            receive = functools.partial(self._receive, index)
            broker = PingingConnection(target.url, f"{prefix}-{index}", receive, identity=target.identity)
            broker.subscribe([topic_filter])
            broker.is_pinging = target.is_on_other_host
            self.brokers.append(broker)
            if target.is_on_other_host:
                broker.set_other_host(target.host)
                self.on_other_hosts.add(broker)
        self._watched = dict.fromkeys(self.brokers, (-1, False))

    @property
    def connected(self) -> bool:
        """True if at least one broker is connected."""
        return any(broker.connected for broker in self.brokers)

    def publish(self, broker: MqttConnection, topic: str, payload: bytes) -> None:
        """Publish at QoS 0. Nothing is queued for a broker that is not connected."""
        broker.publish_qos0(topic, payload)
        self._write(broker)

    def tick(self) -> None:
        """Keep the connections alive, and reconnect those that were lost."""
        for broker in self.brokers:
            broker.tick(time.monotonic())
            self._write(broker)

    def close(self) -> None:
        for broker in self.brokers:
            broker.close()
            self._write(broker)

    def _receive(self, index: int, messages: Iterable[tuple[str, bytes]]) -> bool:
        for topic, payload in messages:
            self._on_message(index, topic, payload)
        return True

    def _read(self, broker: MqttConnection) -> None:
        broker.read(_READ_MAX)
        if broker.unread:
            asyncio.get_running_loop().call_soon(self._read, broker)
        self._write(broker)

    def _write(self, broker: MqttConnection) -> None:
        """Send queued data, and update the event loop's watches if the socket or its state has changed."""
        if broker.wants_write and broker.fileno() >= 0:
            broker.write()
        previous = self._watched[broker]
        current = (broker.fileno(), broker.wants_write)
        if current == previous:
            return
        self._watched[broker] = current
        loop = asyncio.get_running_loop()
        if previous[0] >= 0:
            with contextlib.suppress(OSError):  # The loop also unregisters a socket that is closed.
                loop.remove_writer(previous[0])
            loop.remove_reader(previous[0])
        if current[0] >= 0:
            loop.add_reader(current[0], self._read, broker)
            if current[1]:
                loop.add_writer(current[0], self._write, broker)
