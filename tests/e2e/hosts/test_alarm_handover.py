"""The first host restarts while a lamp on its broker is lit. The lamp's retained command is the oracle."""

from pathlib import Path

import pytest

from tests.support.services.host_checks import count_events
from tests.support.services.host_cluster import HostCluster, host_cluster
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(900)]

LAMP = """
[[alarms]]
name = "lamp"
reading = "temperature"
above = 80
to = "lamp"

[to.lamp]
mqtt = "cmnd/lamp/POWER"
server = "mqtt://localhost:1883"
text = "ON"
over = "OFF"
"""
READ_LAMP = "import paho.mqtt.subscribe as s; print(s.simple('cmnd/lamp/POWER').payload.decode())"


def wait_for_lamp(cluster: HostCluster, host: str, command: str) -> None:
    def read_command() -> str:
        return cluster.hosts[host].attempt(f'timeout 5 python -c "{READ_LAMP}"').stdout.strip()

    until(lambda: read_command() == command, 2 * DEADLINE_S, f"{command} on the broker of {host}", poll_s=1)
    cluster.note(f"the broker of {host} has {command}")


def count_in_log(cluster: HostCluster, host: str, text: str) -> int:
    (log,) = cluster.hosts[host].project.glob("edgewater-data/*/alarms.log")
    return log.read_text().count(text)


def test_first_host_takes_the_alarms_back_in_one_handover_and_its_lamp_shows_the_truth(tmp_path: Path) -> None:
    with host_cluster(tmp_path) as cluster:
        cluster.commit_often()
        cluster.add_settings(LAMP)
        cluster.use_kafka_and_bucket()
        cluster.start("first")
        cluster.clone("b")
        cluster.join("b")
        pump = cluster.add_fixed_agent("pump-1", "b")
        pump.set_hot(True)
        wait_for_lamp(cluster, "first", "ON")

        # The alarm ends while the first host is away, so `over` goes to the other broker.
        cluster.stop("first")
        pump.set_hot(False)
        wait_for_lamp(cluster, "b", "OFF")
        cluster.start("first")
        wait_for_lamp(cluster, "first", "OFF")

        pump.set_hot(True)
        wait_for_lamp(cluster, "first", "ON")
        cluster.wait_for_problems("first")
        until(lambda: count_events(cluster, "too hot", "pump-1", "raised") == 2, what="the webhook's second alarm")
        assert count_events(cluster, "too hot", "pump-1", "ended") == 1

        assert count_in_log(cluster, "b", "takes over the alarms") == 1
        assert count_in_log(cluster, "b", "stands back: another alarm service has been chosen") == 1
        assert count_in_log(cluster, "first", "stands back") == 0
        assert count_in_log(cluster, "first", "leaves the alarms to another") == 0
