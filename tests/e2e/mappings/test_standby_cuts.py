"""Test two mapping services on machines whose links to Apache Kafka and Mosquitto drop all packets."""

import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.mappings.test_mapping import status
from tests.e2e.mappings.test_standby import (
    HOOK,
    NUMBERS,
    TOKEN,
    count_values,
    request,
    wait_for_roles,
    wait_until_undecided,
)
from tests.support.processes import Product
from tests.support.services.cluster_network import ClusterNetwork, Direction, cluster_network, enter_network
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.two_machines import Machine
from tests.support.wait import until

RULE = '[[alarms]]\nname = "silent"\nsilent = "20s"\nto = "file"\n[to.file]\nfile = "alarms.jsonl"\n'
INTERVAL_S = 1.2


@contextmanager
def run_sensors(network: ClusterNetwork, devices: list[str]) -> Iterator[list[int]]:
    """Publish for whichever devices are in the list, and yield the values that the broker has accepted."""
    sent: list[int] = []
    stopping = threading.Event()

    def send() -> None:
        with MqttClient(network.mqtt.host, network.mqtt.port, "sensors") as client:
            while not stopping.wait(INTERVAL_S):
                for device in devices.copy():
                    client.publish(f"sensors/{device}/level", b"%d" % len(sent))
                    sent.append(len(sent))

    thread = threading.Thread(target=send)
    with enter_network(network.hub):
        thread.start()
    try:
        yield sent
    finally:
        stopping.set()
        thread.join()


def start_mapping(network: ClusterNetwork, machine: Machine, config: Path) -> Product:
    # Both machines reach the broker at their own loopback address, so they would count as independent.
    options = ("--config", config, "--mqtt", network.mqtt.url, "--partitions", "2", "--site", "plant")
    return network.start(machine, f"mapping-{machine.name}", "mapping", "run", *options, TOKEN=TOKEN)


def cut_until_takeover(
    network: ClusterNetwork, machine: Machine, port: int, direction: Direction, partner: Product, **roles: str
) -> None:
    cut_at_s = time.monotonic()
    network.cut(machine, port, direction)
    wait_for_roles(partner, **roles)
    print(f"takeover {time.monotonic() - cut_at_s:.1f} s after the cut of port {port}, {direction}")


@pytest.mark.extended
@pytest.mark.timeout(900)
def test_owner_that_is_cut_off_hands_over_without_a_loss_or_a_false_alarm(tmp_path: Path) -> None:
    config = tmp_path / "edgewater.toml"
    config.write_text(NUMBERS + HOOK + RULE)
    alarm_file = tmp_path / "hub" / "run" / "alarms.jsonl"
    with cluster_network(tmp_path) as network:
        left, right = network.add_machine("left"), network.add_machine("right")
        first = start_mapping(network, left, config)
        wait_for_roles(first, numbers="alone", hook="alone")
        second = start_mapping(network, right, config)
        wait_for_roles(second, numbers="standby", hook="standby")
        network.start(network.hub, "worker", "worker", "run").ready()
        network.start(network.hub, "alarms", "alarms", "run", "--config", config, "--dir", tmp_path / "hub").ready()

        def read_values() -> Counter[float]:
            with enter_network(network.hub):
                return count_values(network.kafka.bootstrap_servers)

        devices = ["healthy", "failing"]
        with run_sensors(network, devices) as sent:
            until(lambda: status(first)["rows"] >= 10, what="the first rows")
            cut_until_takeover(
                network, left, network.mqtt.port, Direction.BOTH, second, numbers="owner", hook="standby"
            )
            link = f"mapping-left gets no answer from MQTT broker 127.0.0.1:{network.mqtt.port}"
            until(lambda: link in network.run("status").stdout, what="the link in the status")

            # A standby that is cut off must not suppress true alarms.
            devices.remove("failing")
            until(lambda: alarm_file.exists() and "failing" in alarm_file.read_text(), what="the true alarm")
            network.heal(left)
            until(lambda: not status(first)["broken_links"], what="the healed link")
            cut_until_takeover(
                network, right, network.mqtt.port, Direction.FROM_SERVER, first, numbers="owner", hook="owner"
            )
            network.heal(right)

            until(lambda: not status(second)["broken_links"], what="the healed link")
            cut_until_takeover(
                network, left, network.kafka.port, Direction.TO_SERVER, second, numbers="alone", hook="alone"
            )
            until(lambda: status(first)["mqtt"] in ("disconnected", "closed"), what="the earlier owner to disconnect")
            # After a late heartbeat the lease outlasts Kafka's session. Until it ends, a request is admitted and kept.
            wait_until_undecided(first)
            with enter_network(left):
                assert request(first, "POST", "/pump/flow", b"-1") == 503
            in_flight = status(first)["mappings"][0]["unacknowledged"]
            network.heal(left)
            wait_for_roles(first, numbers="standby", hook="standby")

        until(lambda: not status(first)["in_flight_records"], what="the earlier owner to append what it held")
        until(lambda: set(read_values()) >= set(sent), what="all values")
        assert set(read_values()) == set(sent), "the refused request must not be stored"
        repeated = read_values().total() - len(sent)
        print(f"{repeated} of {len(sent)} messages were repeated")
        assert repeated <= in_flight + 4, "each cut of the broker may catch one round of two messages"
        assert "healthy" not in alarm_file.read_text()
        groups = network.run("cluster", "status", "--dir", tmp_path / "kafka").stdout
        assert ("readings" in groups, "services.owners" in groups) == (True, False), "only workers are listed as such"
