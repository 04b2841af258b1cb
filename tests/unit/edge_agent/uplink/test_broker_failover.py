"""An agent's moves between its own broker and the standbys of a cluster, on a manual clock."""

import random
from collections.abc import Callable

import pytest

from edge_agent.uplink.broker_failover import BrokerFailover
from edge_agent.uplink.mqtt_connection import CONNECT_TIMEOUT_S, Connected, ConnectionEvent, Disconnected
from edge_agent.uplink.problems import ProblemTracker
from edge_agent.uplink.reconnect import FAILBACK_S, ReconnectPolicy
from edge_agent.uplink.send_queue import SendQueue
from edgewater.protocol.load_balancing import Endpoint
from tests.support.fakes.fake_connection import FakeConnection


class Device:
    """Sends a message every 10 s. The brokers in `cut` drop all packets, and those in `bridgeless` have no bridge."""

    def __init__(self, standbys: list[str], seed: int = 1, message_bytes: int = 100) -> None:
        self.now_s = 0.0
        self.cut: set[str] = set()
        self.bridgeless: set[str] = set()
        self.policy = ReconnectPolicy([Endpoint("own")], "round-robin", random.Random(seed))
        self.policy.set_standbys(standbys)
        self.failover = BrokerFailover(self.policy, self._connect, lambda _event: None, ProblemTracker())
        self._message_bytes = message_bytes
        self._attempts: list[tuple[float, FakeConnection]] = []
        assert self.wait_for("own") < 2

    def _connect(self, url: str, _deliver: Callable[[ConnectionEvent], None]) -> FakeConnection:
        connection = FakeConnection(url, lambda _topic, _payload: None)
        connection.send_queue = SendQueue(1 << 20, lambda: self.now_s)
        self._attempts.append((self.now_s, connection))
        return connection

    def step(self) -> str:
        """Let a second pass, and return the broker through which rows are delivered, if any."""
        self.now_s += 1
        self.failover.step(self.now_s)
        for started_s, connection in [*self._attempts]:
            if connection.url not in self.cut or self.now_s >= started_s + CONNECT_TIMEOUT_S:
                self._attempts.remove((started_s, connection))
                self._end_attempt(connection)

        active = self.failover.usable_connection
        if active is None:
            return ""
        if self.now_s % 10 == 0:
            active.send_queue.on_published(round(self.now_s), self._message_bytes)
            if active.url not in self.cut:
                active.send_queue.on_puback(round(self.now_s))
                active.send_queue.apply_pubacks()
        return "" if active.url in self.cut | self.bridgeless else active.url

    def _end_attempt(self, connection: FakeConnection) -> None:
        if connection.url in self.cut:
            if self.failover.route_event(Disconnected(connection, "timed out"), self.now_s):
                self.failover.on_disconnected(connection, "timed out", self.now_s)
            return

        self.failover.route_event(Connected(connection), self.now_s)
        self.failover.on_connected(self.now_s)
        self.failover.on_hello_sent(self.now_s)
        if connection.url not in self.bridgeless:
            self.failover.on_bridge_message()
            self.failover.on_hello_answered(self.now_s)

    def wait_for(self, url: str) -> int:
        """Return the seconds until rows are delivered through `url`."""
        return next(seconds for seconds in range(1, 1000) if self.step() == url)


@pytest.mark.parametrize("message_bytes", [100, 20_000])
@pytest.mark.parametrize("seed", range(4))
def test_rows_resume_soon_after_each_silent_cut_despite_a_dead_standby(seed: int, message_bytes: int) -> None:
    device = Device(["b", "c"], seed, message_bytes)
    for _ in range(3):
        assert {device.step() for _ in range(20)} == {"own"}
        device.cut = {"own", "b"}
        assert device.wait_for("c") <= 45

        device.cut = set()
        assert device.wait_for("own") <= FAILBACK_S + 1


@pytest.mark.parametrize("seed", range(4))
def test_each_standby_is_tried_before_a_dead_broker_is_tried_again(seed: int) -> None:
    device = Device(["b", "c", "d", "e"], seed)
    device.cut = {"own", "b", "c", "d"}
    assert device.wait_for("e") <= 27 + 3 * CONNECT_TIMEOUT_S + 8


def test_agent_stays_with_its_broker_after_a_reset_and_leaves_it_after_15_s_without_a_bridge() -> None:
    device = Device(["b"])
    assert device.failover.connection is not None
    device.failover.on_disconnected(device.failover.connection, "connection lost", device.now_s)
    assert device.step() == "own"

    device.bridgeless = {"own"}
    device.failover.on_hello_sent(device.now_s)
    assert 15 < device.wait_for("b") <= 18


def test_standby_is_used_once_it_is_learned_and_left_once_it_is_retired() -> None:
    device = Device([])
    device.cut = {"own"}
    assert {device.step() for _ in range(100)} == {""}

    device.policy.set_standbys(["b"])
    assert device.wait_for("b") <= 45

    device.cut = set()
    device.policy.set_standbys([])
    assert device.wait_for("own") <= 2
