"""Kill nodes of a three-node Kafka cluster under load, and check that each row lands once and in order.

`EDGEWATER_KILLS=5` repeats each kill five times. With `-s`, the tests print how long the devices and the worker take to
recover. The time counts from the kill, or from the restart of the nodes if the cluster was unavailable.
"""

import os
import signal
import statistics
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from kafka.admin import ConfigResource, ConfigResourceType

from edgewater.errors import RetryError, StopError
from edgewater.limits import SHARDS
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_TABLES
from stream_jobs.jobs.default_job import DEFAULT_JOB
from stream_jobs.kafka.client import BRIDGE_GROUP, LogClient, ensure_topics, get_consumer_group
from tests.support.services.kafka_nodes import KafkaNodes, kafka_nodes
from tests.support.services.shards_chain import PARTITIONS, ShardsChain
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(900)

DEVICES = 12
KILLS = int(os.environ.get("EDGEWATER_KILLS", "1"))
TOPICS = [LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_TABLES]
Times = tuple[float, float]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KafkaNodes]:
    """Three nodes for all tests of this module, which run in order."""
    with kafka_nodes(tmp_path_factory.mktemp("nodes")) as found:
        yield found


@pytest.fixture(scope="module")
def chain(nodes: KafkaNodes, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ShardsChain]:
    """Devices, bridge and worker under load from the first kill to the last."""
    with ShardsChain(nodes, tmp_path_factory.mktemp("chain"), devices=DEVICES) as found:
        until(lambda: found.count_lake_rows() > 300, what="rows in the lake")
        yield found


def described(admin: Any, kind: ConfigResourceType, name: str) -> dict[str, str]:
    """Return the settings of a resource as the running cluster reports them."""
    found = admin.describe_configs([ConfigResource(kind, name)], config_filter="all")[kind.name.lower()][name]
    return {key: str(config["value"]) for key, config in found.items()}


def check_replicated(admin: Any, topic: str, replicas: int = 3) -> None:
    """Assert that the topic is configured to survive the loss of one node."""
    found = described(admin, ConfigResourceType.TOPIC, topic)
    assert (found["min.insync.replicas"], found["unclean.leader.election.enable"]) == ("2", "false"), topic
    parts = admin.describe_topics([topic])[0]["partitions"]
    assert {len(part["replica_nodes"]) for part in parts} == {replicas}, topic


@pytest.mark.extended
def test_ensure_topics_rejects_a_topic_with_one_replica_on_three_brokers(nodes: KafkaNodes) -> None:
    with closing(nodes.admin()) as admin:
        admin.create_topics({LOG_TABLES: {"num_partitions": 1, "replication_factor": 1}}, wait_for_metadata=True)
        with pytest.raises(StopError, match=f"{LOG_TABLES} has 1 replica and the log has 3 brokers; 3 are needed"):
            ensure_topics(nodes.bootstrap_servers, 2)
        admin.delete_topics(TOPICS)
        until(lambda: not set(TOPICS) & set(admin.list_topics()), what="the topics to be gone")


@pytest.mark.extended
def test_ensure_topics_creates_three_replicas_when_the_broker_default_is_one(nodes: KafkaNodes) -> None:
    with closing(nodes.admin()) as admin, closing(LogClient(nodes.bootstrap_servers)) as client:
        assert described(admin, ConfigResourceType.BROKER, "1")["default.replication.factor"] == "1"
        client.ensure_topics(PARTITIONS)
        for topic in TOPICS:
            check_replicated(admin, topic)


def test_running_cluster_replicates_all_topics_and_has_three_voters(nodes: KafkaNodes, chain: ShardsChain) -> None:
    with closing(nodes.admin()) as admin:
        for topic in (*TOPICS, "__consumer_offsets"):
            check_replicated(admin, topic)
        for node in nodes.cluster.nodes:
            found = described(admin, ConfigResourceType.BROKER, str(node.number))
            assert (found["min.insync.replicas"], found["unclean.leader.election.enable"]) == ("2", "false")
        voters = admin.describe_metadata_quorum()["topics"][0]["partitions"][0]["current_voters"]
        assert sorted(voter["replica_id"] for voter in voters) == [1, 2, 3]


def ends_of(chain: ShardsChain) -> list[int] | None:
    """Return the end offset of each partition, or None while the metadata still lists dead nodes."""
    try:
        return chain.ends()
    except RetryError:
        return None


def recovered(chain: ShardsChain, began_s: float) -> Times:
    """Seconds from `began_s` until every device has progress again, and until the worker is past that."""
    before = {device.name: device.trimmed for device in chain.devices}
    until(
        lambda: all(device.trimmed > before[device.name] for device in chain.devices),
        what="every device to have progress again",
    )  # fmt: skip
    progress_s = time.monotonic() - began_s
    ends = {str(number): end for number, end in enumerate(until(lambda: ends_of(chain), what="the log's ends"))}

    def landed() -> bool:
        parts = (chain.worker.status() or {}).get("partitions", {})
        return all(number in parts and parts[number]["offset"] >= end for number, end in ends.items())

    until(landed, what=f"the worker to be past {ends}")
    return progress_s, time.monotonic() - began_s


def whole_again(nodes: KafkaNodes, chain: ShardsChain) -> int:
    """Restart all nodes, wait until they are in sync, compare the lake with the accepted rows, and return the row
    count.
    """
    for node in nodes.cluster.nodes:
        if node.number not in nodes.cluster.pids:
            nodes.cluster.start_node(node.number)
    until(nodes.in_sync, 2 * DEADLINE_S, "every replica to be in sync again", poll_s=0.1)
    chain.quiet()
    rows = chain.check()
    chain.restart_producing()
    return rows


def report(what: str, times: list[Times], rows: int) -> None:
    """Print the recovery times on one line."""
    progress, landed = zip(*times, strict=True)
    print(
        f"figure: {what}: every device has progress after {statistics.median(progress):.1f} s (median of {len(times)}: "
        f"{', '.join(f'{one:.1f}' for one in progress)}), the worker after {statistics.median(landed):.1f} s; "
        f"{rows} rows, none lost or doubled"
    )


def test_each_row_lands_once_when_the_quorum_leader_is_killed(nodes: KafkaNodes, chain: ShardsChain) -> None:
    times, rows = [], 0
    for _ in range(KILLS):
        times.append(recovered(chain, nodes.kill(leader := nodes.quorum_leader())))
        until(lambda: nodes.quorum_leader() not in (leader, -1), what="another leader of the quorum")
        rows = whole_again(nodes, chain)
    report("the quorum's leader killed", times, rows)


@pytest.mark.extended
def test_each_row_lands_once_when_a_partition_leader_is_killed(nodes: KafkaNodes, chain: ShardsChain) -> None:
    times, rows = [], 0
    for _ in range(KILLS):
        leaders = [int(part["leader_id"]) for part in nodes.partitions()]
        quorum_leader = nodes.quorum_leader()
        leader = next((one for one in leaders if one != quorum_leader), leaders[0])
        times.append(recovered(chain, nodes.kill(leader)))
        until(lambda: leader not in {part["leader_id"] for part in nodes.partitions()}, what="another leader")  # noqa: B023
        rows = whole_again(nodes, chain)
    report("a partition's leader killed", times, rows)


@pytest.mark.extended
@pytest.mark.parametrize("group", [BRIDGE_GROUP, get_consumer_group(DEFAULT_JOB)])
def test_rows_resume_within_a_minute_when_the_host_of_a_groups_coordinator_goes_silent(
    nodes: KafkaNodes, chain: ShardsChain, group: str
) -> None:
    """Unlike a killed node, a frozen one resets no connection, so only the clients' timeouts end their requests."""
    bridge = chain.start_process(chain.bridge_named("lost-bridge"))
    worker = chain.start_process(chain.worker_named("lost-worker"))
    until(lambda: (bridge.status() or {}).get("shards"), what="the second bridge's shards")
    until(lambda: (worker.status() or {}).get("partitions"), what="the second worker's partitions")
    pid = nodes.cluster.pids[coordinator := nodes.find_coordinator(group)]

    os.kill(pid, signal.SIGSTOP)
    began_s = time.monotonic()
    try:
        bridge.kill()
        worker.kill()
        until(lambda: (chain.bridge.status() or {}).get("shards") == SHARDS, what="the takeover of all shards")
        times = recovered(chain, began_s)
    finally:
        nodes.kill(coordinator)
        rows = whole_again(nodes, chain)
    report(f"the coordinator of {group} frozen", [times], rows)
    assert max(times) < 60


@pytest.mark.extended
def test_bridge_acknowledges_nothing_with_one_node_and_resumes_with_two(nodes: KafkaNodes, chain: ShardsChain) -> None:
    times, rows = [], 0
    for _ in range(KILLS):
        leader = nodes.quorum_leader()
        other = leader % 3 + 1
        nodes.kill(leader, other)
        until(lambda: stopped(chain), what="the bridge to say that the log does not take records")
        ends = [device.trimmed for device in chain.devices]
        until(lambda: not (chain.bridge.status() or {})["in_flight_records"], what="nothing under way")
        assert [device.trimmed for device in chain.devices] == ends
        print(f"figure: with one node: {stopped(chain)}")
        returned_s = time.monotonic()
        nodes.cluster.start_node(other)
        times.append(recovered(chain, returned_s))
        rows = whole_again(nodes, chain)
    report("two of three killed, one returned", times, rows)


def stopped(chain: ShardsChain) -> str:
    """Why the bridge cannot use the log, or an empty text while it can."""
    status = chain.bridge.status() or {}
    return "" if status["ready"] else f"{status['log']}: {status['log_error']}"


@pytest.mark.extended
def test_no_acknowledged_row_is_lost_when_all_nodes_are_killed_at_once(nodes: KafkaNodes, chain: ShardsChain) -> None:
    times, rows = [], 0
    for _ in range(KILLS):
        trimmed = {device.name: device.trimmed for device in chain.devices}
        nodes.kill(1, 2, 3)
        until(lambda: stopped(chain), what="the bridge to say that the log does not answer")
        returned_s = time.monotonic()
        for node in nodes.cluster.nodes:
            nodes.cluster.start_node(node.number)
        times.append(recovered(chain, returned_s))
        assert all(device.trimmed >= trimmed[device.name] for device in chain.devices)
        rows = whole_again(nodes, chain)
    report("all three killed and started", times, rows)
