"""Test what the hosts of a cluster report about each other."""

import dataclasses
from pathlib import Path

import pytest

from edgewater_server.console.monitoring.prometheus import format_metrics
from edgewater_server.status.disk_space import DiskSpace, list_low_disks
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_text import StatusRenderer
from stream_jobs.cluster.hosts import Host
from stream_jobs.presence.tracker import PresenceRecord
from tests.support.fakes.cluster_hosts import FakeHost, start_hosts
from tests.support.fakes.status_topic import FakeCluster


@pytest.fixture
def cluster(tmp_path: Path) -> FakeCluster:
    return FakeCluster(tmp_path)


def watch(cluster: FakeCluster, hosts: list[FakeHost], seconds: int) -> list[list[str]]:
    """Return each different list of problems that any of the hosts reports meanwhile, in order."""
    seen: list[list[str]] = []
    for _ in range(seconds):
        cluster.run(1)
        for host in hosts:
            if (keys := host.list_problem_keys()) not in seen:
                seen.append(keys)
    return seen


def test_every_host_shows_all_hosts_and_services_under_the_same_names(cluster: FakeCluster) -> None:
    reports = [host.report() for host in start_hosts(cluster)]
    for report in reports:
        assert report["conditions"] == []
        assert [(host["name"], host["state"], host["release"]) for host in report["hosts"]] == [
            (name, "running", "0.8.0") for name in ("first", "b", "c")
        ]
    (names,) = {frozenset(process["name"] for process in report["processes"]) for report in reports}
    assert {"up", "bridge", "up.b", "bridge.b", "worker.c"} <= names
    assert "b (this host)  running  0.8.0" in StatusRenderer(reports[1]).render()
    assert 'edgewater_hosts{host="c",state="running",release="0.8.0"} 1' in format_metrics(reports[0], [])


def test_service_of_another_host_that_waits_for_its_first_client_is_no_problem(cluster: FakeCluster) -> None:
    first, second, _ = start_hosts(cluster)
    second.services["up"].fields["services"].append({"name": "idle", "pid": 7, "restarts": 0, "failure": ""})

    assert watch(cluster, [first], 5) == [[]]


@pytest.mark.parametrize("index", [0, 1])
def test_killed_host_is_one_problem_from_the_first_moment_until_it_is_back(cluster: FakeCluster, index: int) -> None:
    others = start_hosts(cluster)
    lost = others.pop(index)
    key = f"host:{lost.name}:away"
    lost.services["mqtt"].runs = False  # Its last heartbeat is one round older than the others'.
    cluster.run(2)
    lost.kill()
    for host in others:
        host.lose_link(lost.name)
    assert watch(cluster, others, 25) == [[], [key]]

    others[0].take_over_all()
    cluster.run(90, step_s=9)
    (text,) = others[1].report()["problems"]
    assert "journal" in text
    assert ("the console" in text, "ca revoke host:b" in text) == (index == 0, index == 1)

    lost.start("")
    lost.services["up"].fields["state"] = lost.services["worker"].fields["state"] = "starting"
    assert watch(cluster, others, 4) == [[key]]
    assert others[0].report()["problems"] == [f"host {lost.name} is starting"]


def test_stopped_host_is_one_problem_also_on_itself(cluster: FakeCluster) -> None:
    first, b, c = start_hosts(cluster)
    b.services["gateway"].stop()
    assert watch(cluster, [first], 1) == [[]]
    b.services["up"].fields["state"] = "stopping"
    b.services["up"].beat()
    b.kill()
    b.services["up"].fields["state"] = "stopped"
    assert watch(cluster, [first, b, c], 15) == [["host:b:away"]]
    assert first.report()["problems"][0].startswith("host b is stopped; ")


def test_lost_host_outlasts_its_records_and_vanishes_when_it_is_retired(cluster: FakeCluster) -> None:
    first, b, c = start_hosts(cluster)
    b.kill()
    c.kill()
    first.take_over_all()
    cluster.run(20)
    first.set_hosts(Host("first", ""), Host("c", ""))
    assert first.list_problem_keys() == ["host:c:away"]
    first.set_hosts(Host("first", ""))
    assert (first.report()["hosts"], first.list_problem_keys()) == ([], [])

    cluster.run(90_000, step_s=9000)
    cluster.run(4)
    first.set_hosts(Host("first", ""), Host("c", ""), Host("d", "", joined_s=round(cluster.now_s) - 600))
    assert [text.partition(";")[0] for text in first.report()["problems"]] == [
        "host c is lost: it has not been heard from for over a day",
        "host d is lost: it has not been heard from since it joined",
    ]


def test_dead_service_of_a_living_host_has_the_same_key_everywhere(cluster: FakeCluster) -> None:
    hosts = first, b, _ = start_hosts(cluster)
    b.services["mqtt"].runs = False
    first.lose_link("b")
    cluster.run(25)
    assert [host.list_problem_keys() for host in hosts] == [["mqtt.b:service:not-running"]] * 3


def test_host_that_is_cut_off_blames_no_other(cluster: FakeCluster) -> None:
    _, b, _ = start_hosts(cluster)
    b.reader.is_connected = False
    b.lose_link("first")
    assert watch(cluster, [b], 25) == [[], ["log:service:unreachable"]]
    assert b.report()["problems"][0].startswith("this host (b) is cut off from the log")
    assert [host["state"] for host in b.report()["hosts"]] == ["unknown", "running", "unknown"]


def test_cut_between_two_living_hosts_is_one_problem_that_names_both(cluster: FakeCluster) -> None:
    hosts = _, b, c = start_hosts(cluster)
    b.lose_link("c")
    c.lose_link("b")
    assert watch(cluster, hosts, 15) == [[], ["link:b/c:cut"]]
    assert c.report()["problems"][0].startswith("host b cannot reach host c: ")


def test_host_without_contact_with_the_ca_is_named_after_a_grace(cluster: FakeCluster) -> None:
    hosts = first, b, _ = start_hosts(cluster)
    b.services["up"].fields["host_sync"] = {"contact_at": cluster.now_s, "error": "timed out", "is_retired": False}
    first.set_hosts(Host("first", ""), Host("b", ""), Host("c", "", is_up_to_date=False))
    cluster.run(20)
    assert first.list_problem_keys() == []

    cluster.run(20)
    assert [host.list_problem_keys()[0] for host in hosts] == ["host:b:ca"] * 3
    unreachable, behind = first.report()["problems"]
    assert unreachable.startswith("host b cannot reach the CA")
    assert unreachable.endswith("timed out")
    assert behind.startswith("host c has not fetched the CA's last change")


def test_low_disk_of_a_host_has_the_same_key_everywhere(cluster: FakeCluster) -> None:
    first, b, _ = start_hosts(cluster)
    disks = (DiskSpace("data", 10**9, 10**11),)
    b.services["up"].fields["low_disks"] = list_low_disks(disks)
    cluster.run(2)
    for observation in (first.observe(), dataclasses.replace(b.observe(), disks=disks)):
        (alert,) = build_status_report(observation, None)["conditions"]
        assert (alert["key"], alert["text"][:24]) == ("disk:stack.b:full", "host b: the disk of data")


def test_devices_of_a_lost_host_get_a_minute_to_move_and_its_own_agent_is_no_problem(cluster: FakeCluster) -> None:
    first, b, _ = start_hosts(cluster)
    marks = {"stack_id": "stack-first", "cluster_host": "first"}
    first.services["agent-pi"] = cluster.start("agent-pi", kind="agent", device="pi", **marks)
    seen_us = round(cluster.now_s * 1e6)
    first.kill()
    b.take_over_all()
    cluster.run(40)
    b.services["bridge"].list_devices([PresenceRecord(name, seen_us, 1, 1000, silent=True) for name in ("pi", "pump")])
    assert watch(cluster, [b], 15) == [["host:first:away"]]
    cluster.run(10)
    assert b.list_problem_keys() == ["host:first:away", "device:pump:silent"]


@pytest.mark.parametrize(("restarts", "keys"), [(0, []), (1, ["gateway.b:service:not-running"])])
def test_silent_successor_of_a_service_is_idle_unless_it_follows_a_crash(
    cluster: FakeCluster, restarts: int, keys: list[str]
) -> None:
    first, b, _ = start_hosts(cluster)
    b.services["gateway"].stop()
    entry = next(entry for entry in b.services["up"].fields["services"] if entry["name"] == "gateway")
    entry |= {"pid": 2, "restarts": restarts}
    cluster.run(12)
    assert first.list_problem_keys() == keys
