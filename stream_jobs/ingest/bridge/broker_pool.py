"""Manage a bridge's connections to all MQTT brokers. No connection blocks another.

Devices choose their own broker, so a bridge subscribes at all of them. Replies go through the connection that
delivered the device's last hello, because the nonce in the reply belongs to the device's session at that broker. A
broker that limits topic filters gets several connections (see `topic_filters.py`), and counts as connected only while
all of them are.

Limits: at most `mqtt_url.BROKERS_MAX` brokers. While the receiver is full, no broker is read. The connections take
turns at being read first.
"""

import select
from collections.abc import Callable, Collection, Iterable, Sequence

from edgewater.status.ingest import BrokerEntry
from stream_jobs.ingest.mqtt_client.broker_log import BrokerLog
from stream_jobs.ingest.mqtt_client.host_brokers import BrokerTarget
from stream_jobs.ingest.mqtt_client.pinging_connection import PingingConnection, ReadReceiver
from stream_jobs.ingest.mqtt_client.topic_filters import list_topic_filters, split_shards

MqttConnectionFactory = Callable[[BrokerTarget, ReadReceiver, BrokerLog], PingingConnection]
"""Takes (broker, receiver, log) and returns a connection, which connects when its `tick()` is called."""


class BrokerPool:
    """The connections to all brokers, behind the interface of a single connection."""

    def __init__(
        self,
        targets: Sequence[BrokerTarget],
        receiver: ReadReceiver,
        connect: MqttConnectionFactory,
        connection_filters_max: int = 0,
    ) -> None:
        self._targets = targets
        self._receiver = receiver
        self._shard_ranges = split_shards(connection_filters_max)
        self._connections: list[PingingConnection] = []
        self._brokers: list[list[PingingConnection]] = []
        """Each broker's connections, in the order of `_shard_ranges`."""
        for target in targets:
            log = BrokerLog(len(self._shard_ranges))
            first = len(self._connections)
            sources = range(first, first + len(self._shard_ranges))
            self._brokers.append([connect(target, self._make_receiver(source), log) for source in sources])
            self._connections += self._brokers[-1]
        self.links = [_name_link(target, broker) for target, broker in zip(targets, self._brokers, strict=True)]
        """The name of each broker in the bridge's report of its links."""
        self._seen_connects = [0] * len(self._connections)
        self._first = 0
        self.source = 0
        """The index of the connection that delivered the messages which the receiver is handling."""

    def _make_receiver(self, source: int) -> ReadReceiver:
        def receive(messages: Iterable[tuple[str, bytes]]) -> bool:
            self.source = source
            return self._receiver(messages)

        return receive

    @property
    def connected(self) -> bool:
        """Whether at least one broker is connected."""
        return any(all(connection.connected for connection in broker) for broker in self._brokers)

    @property
    def state(self) -> str:
        """The state to display: the one that all brokers share, or otherwise how many are connected."""
        states = [_get_state(broker) for broker in self._brokers]
        if len(set(states)) == 1:
            return states[0]
        return f"{states.count('connected')} of {len(states)} brokers connected"

    @property
    def connects(self) -> int:
        """The total number of successful connects to brokers."""
        return sum(map(_count_connects, self._brokers))

    @property
    def quiet_s(self) -> float:
        """The longest time for which an open connection has received nothing."""
        return max(connection.quiet_s for connection in self._connections)

    def measure_failures(self) -> dict[str, float]:
        """Return the failures for a `LinkWatchdog`."""
        failures: dict[str, float] = {}
        for link, broker in zip(self.links, self._brokers, strict=True):
            for connection in broker:
                if connection.failed_for_s is not None:
                    failures[link] = max(connection.failed_for_s, failures.get(link, 0.0))
        return failures

    def take_connected_shards(self) -> set[int]:
        """Return the shards that belong to the connections which have been made since the last call."""
        shards: set[int] = set()
        for source, connection in enumerate(self._connections):
            if connection.connects != self._seen_connects[source]:
                self._seen_connects[source] = connection.connects
                shards.update(self._shard_ranges[source % len(self._shard_ranges)])
        return shards

    def status_fields(self) -> list[BrokerEntry]:
        """Return each broker's entry for the status file."""
        entries = []
        for target, broker in zip(self._targets, self._brokers, strict=True):
            entry = BrokerEntry(broker=broker[0].name, state=_get_state(broker), connects=_count_connects(broker))
            if target.host:
                entry["host"] = target.host
            entries.append(entry)
        return entries

    def subscribe(self, shards: Collection[int]) -> None:
        """Subscribe to exactly these shards at every broker."""
        for index, shard_range in enumerate(self._shard_ranges):
            filters = list_topic_filters(shards, shard_range)
            for broker in self._brokers:
                broker[index].subscribe(filters)

    def register(self, poll: select.poll, *, reading: bool) -> None:
        """Register every socket with `poll`: for incoming data if `reading`, otherwise only for a hang-up."""
        for connection in self._connections:
            connection.register(poll, reading=reading)

    @property
    def unread(self) -> bool:
        """Whether any connection has buffered messages. These do not wake up `poll`."""
        return any(connection.unread for connection in self._connections)

    @property
    def may_have_more(self) -> bool:
        """Whether messages may be waiting in a buffer or at a broker, so that a pause would lower the rate."""
        return any(connection.unread or connection.window_may_be_full for connection in self._connections)

    def exchange(self, ready: dict[int, int], messages_max: int, has_capacity: Callable[[], bool]) -> None:
        """Read and write the sockets that are ready, starting with a different connection each time.

        `ready` maps file descriptors to `poll` events.
        """
        count = len(self._connections)
        self._first = (self._first + 1) % count
        for step in range(count):
            self._connections[(self._first + step) % count].exchange(ready, messages_max, has_capacity)

    def tick(self, now_s: float, *, connect: bool = True) -> None:
        """Keep open connections alive. If `connect` is true, also reconnect the others."""
        for connection in self._connections:
            if connect or connection.connected:
                connection.tick(now_s)

    def pause(self) -> None:
        """Disconnect from all brokers until `tick()` is called again."""
        for connection in self._connections:
            connection.pause()

    def publish(self, source: int, topic: str, payload: bytes) -> bool:
        """Publish through the connection with index `source`, and return False if its send queue is full.

        A message for a connection that is down is dropped.
        """
        connection = self._connections[source]
        return not connection.connected or connection.publish(topic, payload)

    def collect(self, source: int, topic: str, payload: bytes) -> bool:
        """Like `publish()`, but the message may wait for `send_collected()`, and may have QoS 0."""
        connection = self._connections[source]
        return not connection.connected or connection.collect(topic, payload)

    def send_collected(self) -> None:
        for connection in self._connections:
            connection.send_collected()

    def publish_to_all(self, shard: int, topic: str, payload: bytes) -> bool:
        """Publish through every broker, for a device whose broker is unknown. Return False if any queue is full.

        The queue of a broker that does not answer is ignored, so that the devices of the others need not wait for it.
        """
        # The message follows the SUBSCRIBE for the shard on the same connection, so the device's answer is not missed.
        first = next(index for index, shard_range in enumerate(self._shard_ranges) if shard in shard_range)
        sources = range(first, len(self._connections), len(self._shard_ranges))
        full = [source for source in sources if not self.publish(source, topic, payload)]
        return all(self._connections[source].failed_for_s is not None for source in full)

    def close(self) -> None:
        for connection in self._connections:
            connection.close()


def _name_link(target: BrokerTarget, broker: list[PingingConnection]) -> str:
    # Bridges compare their links by name, and each reaches its own host's broker on loopback.
    return f"MQTT broker of host {target.host}" if target.host else f"MQTT broker {broker[0].name}"


def _get_state(broker: list[PingingConnection]) -> str:
    return next((connection.state for connection in broker if not connection.connected), "connected")


def _count_connects(broker: list[PingingConnection]) -> int:
    return max(connection.connects for connection in broker)
