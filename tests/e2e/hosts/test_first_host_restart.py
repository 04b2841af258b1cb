"""The first host of two restarts. The records of the devices, the webhook and each host's files are the oracle."""

from pathlib import Path

import pytest

from tests.support.services.host_checks import check_each_row_once, check_resumption, count_events, wait_for_new_rows
from tests.support.services.host_cluster import HostCluster, host_cluster
from tests.support.services.numbered_devices import NumberedAgent
from tests.support.services.released import released_environment, released_program
from tests.support.services.released_wheels import LATEST_RELEASE, released_wheel
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1500)]

LOCAL_RECEIVER = """
[[alarms]]
name = "local"
reading = "temperature"
above = 80
to = "local"

[to.local]
file = "local-alarms.jsonl"
"""
"""The host that sends the alarms writes this file on its own disk."""


def count_local_messages(cluster: HostCluster, host: str) -> int:
    return sum(len(file.read_text().splitlines()) for file in cluster.hosts[host].project.rglob("local-alarms.jsonl"))


def check_next_alarm_comes_from(cluster: HostCluster, host: str, pump: NumberedAgent) -> None:
    expected = {name: count_local_messages(cluster, name) for name in ("first", "b")}
    expected[host] += 1
    check_resumption(cluster, pump)
    until(lambda: count_local_messages(cluster, host) >= expected[host], what=f"the message in the file of {host}")
    assert {name: count_local_messages(cluster, name) for name in expected} == expected


def read_alarm_state(cluster: HostCluster, service: str) -> str:
    processes = cluster.read_status("first")["processes"]
    return next((process["state"] for process in processes if process["name"] == service), "")


def restart_first_host(cluster: HostCluster) -> None:
    cluster.add_settings(LOCAL_RECEIVER)
    cluster.use_kafka_and_bucket()
    cluster.start("first")
    pump = cluster.add_agent("pump-1")
    wait_for_new_rows(cluster)

    # The agent has not lost its broker, so only a bridge's invitation makes it ask for the new host.
    cluster.clone("b")
    cluster.join("b")
    cluster.add_sensor("meter").address = cluster.hosts["b"].machine.address
    until(lambda: "standby brokers: mqtts://b.example" in pump.program.output, 2 * DEADLINE_S, "the agent's standby")
    assert pump.program.output.count("connected to ") == 1, pump.program.output
    cluster.wait_for_problems("first")
    check_next_alarm_comes_from(cluster, "first", pump)

    cluster.stop("first")
    check_next_alarm_comes_from(cluster, "b", pump)

    cluster.start("first")
    until(lambda: read_alarm_state(cluster, "alarms") == "running", 3 * DEADLINE_S, "the alarms to return", poll_s=2)
    cluster.note("the alarms have returned")
    check_next_alarm_comes_from(cluster, "first", pump)

    check_each_row_once(cluster)
    assert [count_events(cluster, "too hot", "pump-1", event) for event in ("raised", "ended")] == [2, 1]
    assert [count_local_messages(cluster, host) for host in ("first", "b")] == [2, 1]
    cluster.wait_for_problems("first")


def test_rows_and_alarms_come_once_and_the_alarms_return_on_default_settings(tmp_path: Path) -> None:
    with host_cluster(tmp_path) as cluster:
        restart_first_host(cluster)


def test_further_host_of_the_latest_release_stands_in_and_hands_the_alarms_back(tmp_path: Path) -> None:
    release = released_program(LATEST_RELEASE)
    with host_cluster(tmp_path) as cluster:
        cluster.commit_often()
        cluster.hosts["b"].environment |= released_environment(release)
        released_version = released_wheel(LATEST_RELEASE).name.split("-")[1]
        assert released_version in cluster.hosts["b"].run("edgewater --version")
        restart_first_host(cluster)
