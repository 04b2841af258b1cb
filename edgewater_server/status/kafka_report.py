"""Build the health report of a Kafka cluster: its nodes, quorum, topics and groups, and any problems."""

from collections import Counter
from collections.abc import Iterable, Sequence

from edgewater import limits
from edgewater.protocol.shard_tables import ShardTable
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.text.plurals import count_of
from stream_jobs.kafka.client import BRIDGE_GROUP
from stream_jobs.kafka.client.acls import MAPPINGS_GROUP
from stream_jobs.kafka.client.health import BrokerNode, ConsumerGroupState, PartitionState, Quorum
from stream_jobs.shard_sets import decode_assignment, format_shard_ranges

from .kafka_report_types import (
    BridgeGroup,
    BridgeMember,
    ClusterReport,
    QuorumEntry,
    ShardTableEntry,
    TopicEntry,
    WorkerGroup,
    WorkerMember,
)

LISTED_MAX = 5
VOTER_LATE_S = 5.0
WORKER_GROUP_PREFIX = "edgewater-"
"""The prefix of the workers' consumer group names."""


def build_cluster_report(
    *,
    nodes: Sequence[BrokerNode],
    quorum: Quorum | None,
    partitions: Sequence[PartitionState],
    groups: Sequence[ConsumerGroupState],
    table: ShardTable | None,
    now_s: float,
) -> ClusterReport:
    """Return the report as JSON-compatible values. `problems` is empty if the cluster is healthy.

    `table` is the shard table, which assigns each shard (a group of devices) to a partition of the batches topic.
    """
    topics = _describe_topics(partitions)
    bridges = next((group for group in groups if group.name == BRIDGE_GROUP), None)
    workers = [group for group in groups if group.name != BRIDGE_GROUP and not _is_mapping_group(group)]
    batch_partitions = [state.partition for state in partitions if state.topic == LOG_BATCHES]
    report: ClusterReport = {
        "nodes": [{"id": node.id, "address": node.address, "fenced": node.fenced} for node in nodes],
        "quorum": None if quorum is None else _describe_quorum(quorum),
        "topics": topics,
        "table": None if table is None else _describe_shard_table(table),
        "bridges": None if bridges is None or bridges.state == "Dead" else _describe_bridges(bridges),
        "workers": [_describe_workers(group, batch_partitions) for group in workers],
        "problems": [],
    }
    report["problems"] = [
        *_find_quorum_problems(nodes, quorum, now_s),
        *_find_partition_problems(partitions),
        *_find_group_problems(report, batch_partitions),
    ]
    return report


def _is_mapping_group(group: ConsumerGroupState) -> bool:
    """Return True for the mapping services' election, and for a Kafka mapping's offsets, which have no members."""
    if group.name == MAPPINGS_GROUP:
        return True
    return group.name.startswith(f"{WORKER_GROUP_PREFIX}mapping-") and not group.members


def _describe_quorum(quorum: Quorum) -> QuorumEntry:
    return {
        "leader": quorum.leader,
        "epoch": quorum.epoch,
        "high_watermark": quorum.high_watermark,
        "voters": [
            {
                "id": voter.id,
                "lag": voter.lag,
                "fetched_at": voter.fetched_at_s,
                "caught_up_at": voter.caught_up_at_s,
            }
            for voter in quorum.voters
        ],
    }


def _describe_topics(partitions: Sequence[PartitionState]) -> list[TopicEntry]:
    names = list(dict.fromkeys(state.topic for state in partitions))
    topics: list[TopicEntry] = []
    for name in names:
        states = [state for state in partitions if state.topic == name]
        topics.append(
            {
                "topic": name,
                "partitions": len(states),
                "replicas": min(len(state.replicas) for state in states),
                "in_sync_min": states[0].in_sync_min,
                "leaders": {str(node): count for node, count in sorted(Counter(s.leader for s in states).items())},
                "under_replicated": [s.partition for s in states if len(s.in_sync) < len(s.replicas)],
                "unwritable": [s.partition for s in states if len(s.in_sync) < s.in_sync_min or s.leader < 0],
                "offline": [s.partition for s in states if s.leader < 0],
                "states": [
                    {
                        "partition": s.partition,
                        "leader": s.leader,
                        "replicas": list(s.replicas),
                        "in_sync": list(s.in_sync),
                    }
                    for s in states
                ],
            }
        )
    return topics


def _describe_shard_table(shard_table: ShardTable) -> ShardTableEntry:
    shards_by_partition = Counter(shard_table.partitions)
    return {
        "number": shard_table.number,
        "shards": {str(number): count for number, count in sorted(shards_by_partition.items())},
    }


def _describe_bridges(group: ConsumerGroupState) -> BridgeGroup:
    members: list[BridgeMember] = []
    for member in group.members:
        shards = decode_assignment(member.share)
        members.append(
            {
                "bridge": member.name,
                "host": member.host,
                "shards": len(shards),
                "shard_ranges": format_shard_ranges(shards),
            }
        )
    served_shards = frozenset().union(*(decode_assignment(member.share) for member in group.members))
    return {"state": group.state, "members": members, "unserved": limits.SHARDS - len(served_shards)}


def _describe_workers(group: ConsumerGroupState, batch_partitions: Iterable[int]) -> WorkerGroup:
    members: list[WorkerMember] = [
        {
            "worker": member.name,
            "host": member.host,
            "partitions": [partition for topic, partition in member.partitions if topic == LOG_BATCHES],
        }
        for member in group.members
    ]
    owned = {partition for member in members for partition in member["partitions"]}
    return {
        "job": group.name.removeprefix(WORKER_GROUP_PREFIX),
        "state": group.state,
        "members": members,
        "unowned": sorted(set(batch_partitions) - owned),
    }


def _format_list(items: Sequence[object]) -> str:
    listed = ", ".join(str(item) for item in items[:LISTED_MAX])
    return listed + (f" and {len(items) - LISTED_MAX} more" if len(items) > LISTED_MAX else "")


def _find_quorum_problems(nodes: Sequence[BrokerNode], quorum: Quorum | None, now_s: float) -> list[str]:
    fenced = [node.id for node in nodes if node.fenced]
    problems = []
    if fenced:
        problems.append(
            f"node {_format_list(fenced)} is fenced: it is down or has not joined yet; start it, or see its log"
        )
    if quorum is None:
        return problems
    if quorum.leader < 0:
        problems.append("the quorum has no leader: start nodes until a majority of voters runs")
    late = [
        voter.id
        for voter in quorum.voters
        if voter.id != quorum.leader and (voter.fetched_at_s is None or now_s - voter.fetched_at_s > VOTER_LATE_S)
    ]
    if late:
        following = len(quorum.voters) - len(late)
        majority = len(quorum.voters) // 2 + 1
        problems.append(
            f"voter {_format_list(late)} of the quorum does not follow: {following} of {len(quorum.voters)} do, "
            f"{majority} are needed; start that node again"
        )
    return problems


def _find_partition_problems(partitions: Sequence[PartitionState]) -> list[str]:
    """Describe the unhealthy partitions. Unlike in `_describe_topics`, each counts only under its worst problem."""

    def format_names(states: Sequence[PartitionState]) -> str:
        return _format_list([f"{state.topic}/{state.partition}" for state in states])

    offline = [state for state in partitions if state.leader < 0]
    below_isr = [s for s in partitions if s.leader >= 0 and len(s.in_sync) < s.in_sync_min]
    degraded = [s for s in partitions if s.leader >= 0 and s.in_sync_min <= len(s.in_sync) < len(s.replicas)]
    problems = []
    if offline:
        problems.append(
            f"{count_of(len(offline), 'partition has', 'partitions have')} no leader ({format_names(offline)}): "
            "start the nodes that hold the replicas"
        )
    if below_isr:
        problems.append(
            f"{count_of(len(below_isr), 'partition rejects', 'partitions reject')} writes, with fewer replicas in "
            f"sync than min.insync.replicas ({format_names(below_isr)}): "
            "devices keep their rows; start the missing nodes"
        )
    if degraded:
        problems.append(
            f"{count_of(len(degraded), 'partition is', 'partitions are')} under-replicated "
            f"({format_names(degraded)}): writes work, but fewer node failures can be tolerated; "
            "start the missing nodes"
        )
    return problems


def _find_group_problems(report: ClusterReport, batch_partitions: Sequence[int]) -> list[str]:
    problems = []
    bridges = report["bridges"]
    if bridges is not None and bridges["state"] == "Stable" and bridges["unserved"]:
        problems.append(
            f"{count_of(bridges['unserved'], 'shard has', 'shards have')} no bridge: "
            "start a bridge with a weight above 0"
        )
    if bridges is not None and bridges["state"] == "Empty":
        problems.append("no bridge runs (or each has fixed shards): start one, `edgewater bridge run`")
    for workers in report["workers"]:
        if workers["state"] == "Empty":
            problems.append(f"job {workers['job']} has no worker: start one, `edgewater worker run`")
        elif workers["state"] == "Stable" and workers["unowned"] and batch_partitions:
            problems.append(f"job {workers['job']}: partitions {_format_list(workers['unowned'])} have no worker")
    return problems
