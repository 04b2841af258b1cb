"""Test the pool of MQTT broker connections with fake connections."""

import select
from collections.abc import Iterable
from typing import Any

import pytest

from edgewater.errors import SettingsError
from edgewater.protocol.mqtt_url import parse_broker_urls
from edgewater.protocol.topics import shard_filters
from stream_jobs.ingest.bridge.broker_pool import BrokerPool
from stream_jobs.ingest.mqtt_client.connection import MqttConnection
from stream_jobs.ingest.mqtt_client.host_brokers import BrokerTarget
from stream_jobs.ingest.mqtt_client.pinging_connection import ReadReceiver


class FakeConnection:
    """A fake MQTT connection whose socket and messages the test controls."""

    def __init__(self, url: str, receiver: ReadReceiver) -> None:
        self.name, self.state, self.connects = url, "connected", 1
        self.receiver = receiver
        self.inbox: list[bytes] = []
        self.published: list[str] = []
        self.takes = True
        self.gave_up = 0
        self.wants_write = self.unread = False
        self.ticks = 0
        self.failed_for_s: float | None = None
        self.filters: list[str] = []

    @property
    def connected(self) -> bool:
        return self.state == "connected"

    register: Any = MqttConnection.register
    exchange: Any = MqttConnection.exchange

    def fileno(self) -> int:
        return int(self.name)

    def read(self, messages_max: int) -> int:
        while self.inbox and self.receiver([("t", self.inbox.pop(0))]):
            pass
        return 0

    def abort(self) -> None:
        self.gave_up += 1

    def tick(self, now_s: float) -> None:
        self.ticks += 1

    def subscribe(self, filters: list[str]) -> None:
        self.filters = filters

    def publish(self, topic: str, payload: bytes) -> bool:
        self.published.append(topic)
        return self.takes


class PoolHarness:
    """A pool of three fake brokers. It records which broker delivered each message."""

    def __init__(self, connection_filters_max: int = 0) -> None:
        self.got: list[tuple[int, bytes]] = []
        self.room = 100
        self.connections: list[FakeConnection] = []
        targets = [BrokerTarget(name) for name in ("10", "11", "12")]
        self.brokers = BrokerPool(targets, self.receive, self.connect, connection_filters_max)

    def connect(self, target: BrokerTarget, receiver: ReadReceiver, _log: object) -> Any:
        self.connections.append(FakeConnection(target.url, receiver))
        return self.connections[-1]

    def receive(self, messages: Iterable[tuple[str, bytes]]) -> bool:
        for _, payload in messages:
            self.got.append((self.brokers.source, payload))
            self.room -= 1
        return self.room > 0

    def exchange(self) -> None:
        """Run one exchange in which all sockets are readable."""
        self.brokers.exchange(dict.fromkeys((10, 11, 12), select.POLLIN), 5, lambda: self.room > 0)


def test_pool_reports_which_broker_delivered_each_message() -> None:
    bench = PoolHarness()
    for number, connection in enumerate(bench.connections):
        connection.inbox = [bytes([number])]
    bench.exchange()
    assert sorted(bench.got) == [(0, b"\0"), (1, b"\1"), (2, b"\2")]


def test_full_queue_holds_back_invitations_only_while_its_broker_answers() -> None:
    bench = PoolHarness()
    bench.connections[1].takes = False
    assert not bench.brokers.publish_to_all(0, "t", b"")
    bench.connections[1].failed_for_s = 2.0
    assert bench.brokers.publish_to_all(0, "t", b"")


def test_pool_stops_reading_when_full_and_rotates_the_first_broker() -> None:
    bench = PoolHarness()
    for connection in bench.connections:
        connection.inbox = [b"x"] * 100
    for _ in range(30):
        bench.room = 1
        bench.exchange()
    assert sorted(source for source, _ in bench.got) == [0] * 10 + [1] * 10 + [2] * 10
    bench.room = 0
    bench.exchange()
    assert len(bench.got) == 30
    assert not any(connection.gave_up for connection in bench.connections), (
        "a message that waits is no end of a connection"
    )
    bench.brokers.exchange({10: select.POLLRDHUP}, 5, lambda: False)
    assert bench.connections[0].gave_up == 1


def test_publish_drops_for_a_disconnected_broker_and_fails_for_a_full_one() -> None:
    bench = PoolHarness()
    bench.connections[1].state = "unreachable"
    bench.connections[2].takes = False
    assert [bench.brokers.publish(number, "t", b"") for number in range(3)] == [True, True, False]
    assert [connection.published for connection in bench.connections] == [["t"], [], ["t"]]
    assert bench.brokers.connected
    assert bench.brokers.state == "2 of 3 brokers connected"


def test_tick_without_connect_only_keeps_open_connections_alive() -> None:
    bench = PoolHarness()
    bench.connections[1].state = "unreachable"
    bench.brokers.tick(0.0, connect=False)
    assert [connection.ticks for connection in bench.connections] == [1, 0, 1]
    bench.brokers.subscribe({7})
    assert [connection.filters for connection in bench.connections] == [shard_filters(range(7, 8))] * 3


@pytest.mark.parametrize("limit", [3, 50, 767])
@pytest.mark.parametrize("shards", [range(256), range(0, 256, 2), range(255, 256)])
def test_each_filter_is_on_one_connection_and_none_exceeds_the_limit(limit: int, shards: range) -> None:
    bench = PoolHarness(limit)
    bench.brokers.subscribe(frozenset(shards))
    assert max(len(connection.filters) for connection in bench.connections) <= limit
    for url in ("10", "11", "12"):
        filters = [name for connection in bench.connections if connection.name == url for name in connection.filters]
        assert sorted(filters) == sorted(shard_filters(shards))


def test_limit_below_the_filters_of_one_shard_is_rejected() -> None:
    with pytest.raises(SettingsError, match="mqtt_connection_filters_max is 2, but one shard needs 3"):
        PoolHarness(2)


def test_broker_is_connected_only_while_all_its_connections_are() -> None:
    bench = PoolHarness(50)
    bench.connections[5].state = "subscription refused"
    assert bench.brokers.state == "2 of 3 brokers connected"
    assert [broker["state"] for broker in bench.brokers.status_fields()][:2] == ["subscription refused", "connected"]
    bench.connections[16].state = bench.connections[47].state = "subscription refused"
    assert not bench.brokers.connected


def test_each_connect_reports_the_shards_of_its_connection_once() -> None:
    bench = PoolHarness(50)
    assert bench.brokers.take_connected_shards() == set(range(256))
    assert bench.brokers.take_connected_shards() == set()

    bench.brokers.subscribe(range(256))
    connection = bench.connections[20]
    connection.connects += 1
    assert sorted(shard_filters(bench.brokers.take_connected_shards())) == sorted(connection.filters)
    assert bench.brokers.take_connected_shards() == set()


def test_messages_to_a_device_use_the_connection_that_has_its_shard() -> None:
    bench = PoolHarness(50)
    bench.brokers.subscribe({100})
    subscribed = [connection for connection in bench.connections if connection.filters]
    assert bench.brokers.publish_to_all(100, "invitation", b"")
    subscribed[1].receiver([("hello", b"")])
    assert bench.brokers.publish(bench.brokers.source, "reply", b"")
    assert [connection.published for connection in subscribed] == [
        ["invitation"],
        ["invitation", "reply"],
        ["invitation"],
    ]
    assert sum(len(connection.published) for connection in bench.connections) == 4


def test_broker_urls_ignores_weights_and_rejects_duplicates_and_too_many() -> None:
    assert parse_broker_urls("mqtt://a:1;weight=2, mqtt://b") == ["mqtt://a:1", "mqtt://b"]
    for wrong in ("", "mqtt://a,mqtt://a", ",".join(f"mqtt://h{n}" for n in range(65))):
        with pytest.raises(SettingsError, match="name 1 to 64"):
            parse_broker_urls(wrong)
    with pytest.raises(SettingsError, match="mqtt: endpoint option"):
        parse_broker_urls("mqtt://a;share=2")


def test_connecting_broker_is_read_even_without_capacity() -> None:
    """Otherwise its CONNACK would wait for as long as the log is down."""
    bench = PoolHarness()
    first = bench.connections[0]
    first.state = "connecting"
    wanted: dict[int, int] = {}

    class Poll:
        def register(self, number: int, events: int) -> None:
            wanted[number] = events

    bench.brokers.register(Poll(), reading=False)  # type: ignore[arg-type]
    assert wanted.pop(first.fileno()) & select.POLLIN
    assert not any(events & select.POLLIN for events in wanted.values())
