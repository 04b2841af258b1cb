"""A seed chooses what happens to three hosts, each of which has a node of Kafka. `pytest -s` prints the times."""

import random
from pathlib import Path

import pytest

from tests.support.services.host_checks import RESUMPTION_S, check_each_row_once, check_resumption, wait_for_new_rows
from tests.support.services.host_cluster import JOB_FILE, HostCluster, host_cluster
from tests.support.wait import until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1200)]

HOSTS = ("first", "b", "c")
AGENTS = ("pump-1", "pump-2", "pump-3", "pump-4")
"""One for each partition of the log."""
FAULTS = ("kill", "cable", "Kafka", "bucket", "other host")
CHANGES = ("edit", "upgrade")


def choose_events(seed: int) -> list[tuple[str, str, str]]:
    """Return two faults and a change, each with two hosts. Any three consecutive seeds have every kind."""
    generator = random.Random(seed)
    kinds = [FAULTS[2 * seed % len(FAULTS)], FAULTS[(2 * seed + 1) % len(FAULTS)], CHANGES[seed % len(CHANGES)]]
    generator.shuffle(kinds)
    return [(kind, *generator.sample(HOSTS, 2)) for kind in kinds]


def break_and_recover(cluster: HostCluster, fault: str, host: str, other: str) -> None:
    {
        "kill": cluster.kill,
        "cable": cluster.cut_cable,
        "Kafka": cluster.cut_from_kafka,
        "bucket": cluster.cut_from_bucket,
        "other host": lambda name: cluster.cut_between(name, other),
    }[fault](host)

    times_s = check_resumption(cluster, cluster.devices[AGENTS[0]], *AGENTS[1:], f"meter-{other}")
    assert max(times_s.values()) <= RESUMPTION_S, times_s
    if fault in ("kill", "cable"):
        cluster.wait_for_problems(other, f"^host {host} is lost")
    if fault == "other host":  # Rows that were on their way may have hidden the cut so far.
        cluster.wait_for_problems(other, "cannot reach host")
        times_s = check_resumption(cluster, cluster.devices[AGENTS[0]], *AGENTS[1:])
        assert max(times_s.values()) <= RESUMPTION_S, times_s
    cluster.recover(host)


def edit(cluster: HostCluster) -> None:
    cluster.add_column("highest")
    cluster.push()
    until(lambda: "highest" in cluster.query("totals", "FROM totals")[0], what="the new column")
    cluster.hosts["b"].run("git pull -q")

    cluster.stop("c")
    cluster.start("c")
    cluster.wait_for_problems("b", f"^host c differs .* in {JOB_FILE}")
    wait_for_new_rows(cluster)
    assert "highest" in cluster.query("totals", "FROM totals")[0]
    cluster.hosts["c"].run("git pull -q")


def upgrade(cluster: HostCluster) -> None:
    """Restart the hosts in the order of an upgrade."""
    for host in reversed(HOSTS):
        cluster.stop(host)
        cluster.start(host)


def start_three_hosts(cluster: HostCluster) -> None:
    cluster.commit_often()  # By default, a row and its results take up to a minute even without a fault.
    cluster.use_kafka_and_bucket()
    cluster.start("first")
    for host in HOSTS:
        cluster.add_sensor(f"meter-{host}").address = cluster.hosts[host].machine.address
    for host in HOSTS[1:]:
        cluster.clone(host)
        cluster.join(host)
    for name in AGENTS:
        cluster.add_agent(name)
    wait_for_new_rows(cluster)


@pytest.mark.seeds(1, 2)
def test_rows_results_and_alarms_resume_and_each_row_is_stored_once(seed: int, tmp_path: Path) -> None:
    with host_cluster(tmp_path, node_count=3) as cluster:
        start_three_hosts(cluster)

        for kind, host, other in choose_events(seed):
            cluster.wait_for_problems(other)
            cluster.note(f"event: {kind}; host {host}, other host {other}")
            if kind == "edit":
                edit(cluster)
            elif kind == "upgrade":
                upgrade(cluster)
            else:
                break_and_recover(cluster, kind, host, other)

        check_each_row_once(cluster)
        cluster.wait_for_problems("first")
