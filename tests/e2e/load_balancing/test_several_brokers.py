"""Test load balancing and failover across several Mosquitto brokers."""

import os
import queue
import random
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from edge_agent.uplink.mqtt_connection import Connected, ConnectionEvent, Disconnected, UplinkConnection
from edge_agent.uplink.reconnect import ReconnectPolicy
from edgewater.protocol.load_balancing import STRATEGIES, parse_endpoints
from edgewater.protocol.topics import ack_topic
from tests.e2e.bridge.test_bridge import _bridge, _check, _drained, _ready, _status
from tests.e2e.mappings.test_mapping import deduplicated, mapping, ready, status
from tests.support.cases import extended_except
from tests.support.fakes.bridge_device import ScriptedDevice
from tests.support.processes import Product
from tests.support.required import requires
from tests.support.services.brokers import Brokers
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt, Services, embedded_services
from tests.support.wait import DEADLINE_S, until

AGENTS = 30


@pytest.fixture
def brokers(tmp_path: Path) -> Iterator[Brokers]:
    """Yield three Mosquitto brokers."""
    requires("mosquitto")
    with Brokers(tmp_path) as found:
        yield found


class Agents:
    """The broker selection and connections of thirty agents, without the rest of the agent."""

    def __init__(self, urls: str, strategy: str, generator: random.Random) -> None:
        self.events: queue.Queue[ConnectionEvent] = queue.Queue()
        self.choices = [ReconnectPolicy(parse_endpoints(urls), strategy, generator) for _ in range(AGENTS)]
        self.connections: list[UplinkConnection] = []
        self.chosen: dict[UplinkConnection, ReconnectPolicy] = {}
        for choice in self.choices:
            self.connect(choice, 0.0)

    def connect(self, choice: ReconnectPolicy, now_s: float) -> None:
        """Connect one agent to the broker that it chooses."""
        number = len(self.connections)
        connection = UplinkConnection(
            choice.choose(now_s), client_id=f"agent-{number}", topic=ack_topic(f"dev-{number}"),
            deliver=self.events.put, queued_bytes_max=1000,
        )  # fmt: skip
        self.connections.append(connection)
        self.chosen[connection] = choice
        connection.start()

    def take(self, kind: type[ConnectionEvent], count: int) -> list[UplinkConnection]:
        """Wait for `count` events of the given type and return their connections."""
        found = []
        while len(found) < count:
            event = self.events.get(timeout=DEADLINE_S)
            if isinstance(event, kind):
                found.append(event.connection)
        return found

    def close(self) -> None:
        for connection in self.connections:
            connection.leave()
        for connection in self.connections:
            connection.close()


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_agents_spread_over_brokers_by_weight_and_fail_over_when_one_dies(
    brokers: Brokers, strategy: str, seed: int
) -> None:
    """Each broker's share must be within four standard deviations of the expected one."""
    weights = (3, 2, 1) if strategy == "weighted" else (1, 1, 1)
    urls = ",".join(f"{broker.url};weight={weight}" for broker, weight in zip(brokers.members, weights, strict=True))
    with ExitStack() as stack:
        agents = Agents(urls, strategy, random.Random(seed))
        stack.callback(agents.close)
        counts = Counter(connection.url for connection in agents.take(Connected, AGENTS))
        found = [counts[broker.url] for broker in brokers.members]
        for count, weight in zip(found, weights, strict=True):
            share = weight / sum(weights)
            assert abs(count - AGENTS * share) <= 4 * (AGENTS * share * (1 - share)) ** 0.5, (strategy, found)
        brokers.members[0].kill()
        lost = agents.take(Disconnected, found[0])
        assert {connection.url for connection in lost} == {brokers.members[0].url}
        for connection in lost:
            choice = agents.chosen[connection]
            choice.record_failure(connection.url, 0.0)
            agents.connect(choice, 1.0)
        after = Counter(connection.url for connection in agents.take(Connected, found[0]))
        print(
            f"figure: {strategy}: {found} agents at each broker; of the dead one's {found[0]} went "
            f"{list(after.values())}"
        )
        assert brokers.members[0].url not in after
        assert found[0] < 8 or len(after) == 2, after


def _over(brokers: Any, log: EmbeddedLog, directory: Path) -> Services:
    return Services(kind="real", directory=directory, mqtt=brokers, log=log)


def test_bridge_serves_the_third_broker_while_one_is_paused_and_one_is_dead(
    brokers: Brokers, embedded_log: EmbeddedLog, tmp_path: Path
) -> None:
    devices = [ScriptedDevice(broker.url, f"pump-{number}") for number, broker in enumerate(brokers.members)]
    services = _over(brokers, embedded_log, tmp_path)
    with _bridge(services) as bridge, ExitStack() as stack:
        _ready(bridge)
        until(lambda: all(one["state"] == "connected" for one in _status(bridge)["brokers"]), what="all brokers")
        for device in devices:
            stack.enter_context(device)
            device.accept(100)
        _drained(devices)
        os.kill(brokers.members[0].pid, signal.SIGSTOP)
        try:
            brokers.members[1].kill()
            for device in devices:
                device.accept(300)
            _drained(devices[2:])
            until(lambda: _status(bridge)["brokers"][1]["state"] != "connected", what="the status of the dead one")
            assert _status(bridge)["brokers"][2]["state"] == "connected"
            assert _status(bridge)["ready"]
        finally:
            os.kill(brokers.members[0].pid, signal.SIGCONT)
        brokers.members[1].start()
        _drained(devices)
    _check(services, devices)


def test_mapping_receives_from_every_broker_and_continues_while_one_is_down(
    brokers: Brokers, embedded_log: EmbeddedLog, tmp_path: Path
) -> None:
    process = mapping(tmp_path, brokers.url, embedded_log)

    def publish(number: int, *values: int) -> None:
        broker = brokers.members[number]
        with MqttClient(broker.host, broker.port, f"sensor-{number}") as sensor:
            for value in values:
                sensor.publish("sensors/attic/v", str(value).encode())

    with process:
        ready(process)
        until(lambda: {one["state"] for one in status(process)["brokers"]} == {"connected"}, what="all brokers")
        for number in range(3):
            publish(number, number)
        until(lambda: status(process)["durable_rows"] == 3, what="a row from each")
        brokers.members[0].kill()
        until(lambda: status(process)["brokers"][0]["state"] != "connected", what="the broker gone")
        publish(1, 10, 11)
        until(lambda: status(process)["durable_rows"] == 5, what="rows of the others")
        assert status(process)["ready"]
        brokers.members[0].start()
        until(lambda: status(process)["brokers"][0]["state"] == "connected", what="the broker back")
        publish(0, 20)
        until(lambda: status(process)["durable_rows"] == 6, what="its rows again")
        assert process.terminate() == 0
    rows, _, _ = deduplicated(embedded_log)
    assert rows == Counter(
        {("attic", "readings", "mapping.numbers", "v", float(value)): 1 for value in (0, 1, 2, 10, 11, 20)}
    )


def _settled(bridge: Product, devices: list[ScriptedDevice]) -> None:
    """Wait until all batches are durable and no invitation is in flight, which would make a device wait for a reply.

    The bridge sends invitations in the tick after it becomes ready. A status that counts the batches is written later
    than that, so the acknowledgement of one more batch arrives after any invitation.
    """
    _drained(devices)
    until(lambda: _status(bridge)["durable_batches"] >= sum(device.accepted for device in devices), what="the status")
    for device in devices:
        device.accept(1)
    _drained(devices)
    until(lambda: all(device.welcome for device in devices), what="devices that may send")


def _killed_with_everything(services: Services, version: str, body_bytes: int) -> dict[str, Any]:
    """Pause the bridge until the broker's queues are full, then kill the broker. Return the bridge's final status."""
    names = ("wheel", "crank", "shaft")
    devices = [ScriptedDevice(services.mqtt_url, name, body_bytes, version=version) for name in names]
    with _bridge(services, "bridge", "--mqtt-version", version) as bridge, ExitStack() as stack:
        _ready(bridge)
        for device in devices:
            stack.enter_context(device)
            device.accept(20)
        _settled(bridge, devices)
        os.kill(bridge.pid, signal.SIGSTOP)
        try:
            for device in devices:
                device.accept(400)
            until(lambda: all(device._sent >= 200 for device in devices), what="windows that are full")
            services.mqtt.kill()
            services.mqtt.start()
        finally:
            os.kill(bridge.pid, signal.SIGCONT)
        _drained(devices)
        found = until(lambda: (s := _status(bridge))["in_flight_records"] == 0 and s)
    _check(services, devices)
    return found


@pytest.mark.parametrize("version", extended_except(["3.1.1", "5"], "5"))
def test_each_batch_is_accepted_once_after_mosquitto_is_killed_with_full_queues(
    embedded_log: EmbeddedLog, tmp_path: Path, version: str
) -> None:
    requires("mosquitto")
    with Mosquitto(tmp_path / "mosquitto", queue_messages_max=100, in_flight_max=20) as broker:
        found = _killed_with_everything(_over(broker, embedded_log, tmp_path), version, 4000)
    print(
        f"figure: MQTT {version}: {found['durable_batches']} durable, {found['gaps']} gaps, "
        f"{found['duplicates']} came twice"
    )


@pytest.mark.extended
def test_each_batch_is_accepted_once_after_embedded_broker_is_killed_under_load(tmp_path: Path) -> None:
    with embedded_services(tmp_path) as services:
        assert isinstance(services.mqtt, EmbeddedMqtt)
        _killed_with_everything(services, "3.1.1", 100)


def test_batches_dropped_by_a_full_mosquitto_queue_are_resent(embedded_log: EmbeddedLog, tmp_path: Path) -> None:
    requires("mosquitto")
    with Mosquitto(tmp_path / "mosquitto", queue_messages_max=10, in_flight_max=10) as broker:
        services = _over(broker, embedded_log, tmp_path)
        devices = [ScriptedDevice(broker.url, f"valve-{number}", 20_000) for number in range(3)]
        with _bridge(services) as bridge, ExitStack() as stack:
            _ready(bridge)
            for device in devices:
                stack.enter_context(device)
                device.accept(20)
            _settled(bridge, devices)
            os.kill(bridge.pid, signal.SIGSTOP)
            try:
                for device in devices:
                    device.accept(100)
                until(lambda: all(device._sent >= 120 for device in devices), what="everything sent")
            finally:
                os.kill(bridge.pid, signal.SIGCONT)
            _drained(devices)
            gaps = until(lambda: _status(bridge)["gaps"], what="gaps where messages were dropped")
        print(f"figure: 363 batches of 20 kB through a queue of 10: {gaps} came after one that was dropped")
        _check(services, devices)
