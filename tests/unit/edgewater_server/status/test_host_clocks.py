"""Test what the hosts of a cluster report about each other's clocks."""

import pytest

from tests.support.fakes.cluster_hosts import start_hosts
from tests.support.fakes.status_topic import FakeCluster


@pytest.fixture
def cluster(tmp_path):
    return FakeCluster(tmp_path)


def set_clock(host, ahead_s):
    """Set the clock of the host's services to be `ahead_s` ahead of the log's."""
    host.reader.clock.jump(ahead_s - host.services["up"].skew_s)
    for service in host.services.values():
        service.skew_s = ahead_s


def list_keys(hosts):
    return [host.list_problem_keys() for host in hosts]


@pytest.mark.parametrize("index", [0, 1])
@pytest.mark.parametrize(
    ("ahead_s", "words"), [(180, "3 min ahead of"), (-180, "3 min behind"), (2.5, "2.5 s ahead of")]
)
def test_wrong_clock_is_the_same_problem_on_every_host_after_ten_seconds(cluster, index, ahead_s, words):
    hosts = start_hosts(cluster)
    wrong = hosts[index]
    set_clock(wrong, ahead_s)
    cluster.run(9)
    assert list_keys(hosts) == [[]] * 3

    cluster.run(4)
    assert list_keys(hosts) == [[f"host:{wrong.name}:clock"]] * 3
    report = hosts[2].report()
    assert report["problems"][0].startswith(f"host {wrong.name} has a clock that is {words} that of host ")
    assert {host["state"] for host in report["hosts"]} == {"running"}

    set_clock(wrong, 0)
    cluster.run(2)
    assert list_keys(hosts) == [[]] * 3


@pytest.mark.parametrize("clocks_s", [(0, 2, 1), (300, 300, 301), (-300, -301, -300)])
def test_hosts_that_agree_have_no_problem_whatever_the_logs_clock_says(cluster, clocks_s):
    hosts = start_hosts(cluster)
    for host, ahead_s in zip(hosts, clocks_s, strict=True):
        set_clock(host, ahead_s)
    cluster.run(20)

    assert list_keys(hosts) == [[]] * 3


def test_majority_counts_before_the_log_and_the_log_decides_between_two(cluster):
    first, b, c = start_hosts(cluster)
    set_clock(first, 60)
    set_clock(c, 60)
    cluster.run(20)
    assert list_keys([first, b, c]) == [["host:b:clock"]] * 3

    c.kill()
    cluster.run(20)
    assert list_keys([first, b]) == [["host:c:away", "host:first:clock"]] * 2


def test_problem_stays_while_the_clock_drifts(cluster):
    first, b, _ = start_hosts(cluster)
    set_clock(b, 30)
    cluster.run(14)
    for ahead_s in range(32, 50, 2):
        set_clock(b, ahead_s)
        cluster.run(2)
        assert first.list_problem_keys() == ["host:b:clock"]


def test_command_that_has_just_started_sees_the_problem(cluster):
    first, b, _ = start_hosts(cluster)
    set_clock(b, -180)
    cluster.run(20)
    membership = first.reader.membership
    first.reader = cluster.add_reader()
    first.reader.membership = membership

    assert first.list_problem_keys() == ["host:b:clock"]
