"""What a cluster's facts mean: one document, and in plain words what is wrong and what to do about it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from edgewater import limits
from edgewater.protocol.shard_tables import Table
from edgewater.protocol.topics import LOG_BATCHES
from stream_jobs.bridge.shard_assignment import GROUP, decode_share, ranges
from stream_jobs.kafka_client.cluster_health import Group, Node, PartitionState, Quorum

__all__ = ["document"]

NAMED_MAX = 5
VOTER_LATE_S = 5.0
WORKERS = "edgewater-"
"""How the groups of workers begin (`faust_app.group_of`)."""


def document(
    *,
    nodes: Sequence[Node],
    quorum: Quorum | None,
    partitions: Sequence[PartitionState],
    groups: Sequence[Group],
    table: Table | None,
    now_s: float,
) -> dict[str, Any]:
    """JSON values. `problems` is empty while all is well."""
    topics = _topics(partitions)
    bridges = next((group for group in groups if group.name == GROUP), None)
    workers = [group for group in groups if group.name != GROUP]
    batches = [state.partition for state in partitions if state.topic == LOG_BATCHES]
    found: dict[str, Any] = {
        "nodes": [{"id": node.id, "address": node.address, "fenced": node.fenced} for node in nodes],
        "quorum": None if quorum is None else _quorum(quorum),
        "topics": topics,
        "table": None if table is None else _table(table),
        "bridges": None if bridges is None or bridges.state == "Dead" else _bridges(bridges),
        "workers": [_workers(group, batches) for group in workers],
    }
    found["problems"] = [
        *_quorum_problems(nodes, quorum, now_s),
        *_partition_problems(partitions),
        *_group_problems(found, batches),
    ]
    return found


def _quorum(quorum: Quorum) -> dict[str, Any]:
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


def _topics(partitions: Sequence[PartitionState]) -> list[dict[str, Any]]:
    names = list(dict.fromkeys(state.topic for state in partitions))
    found = []
    for name in names:
        states = [state for state in partitions if state.topic == name]
        found.append(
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
    return found


def _table(table: Table) -> dict[str, Any]:
    counts = Counter(table.partitions)
    return {"number": table.number, "shards": {str(number): count for number, count in sorted(counts.items())}}


def _bridges(group: Group) -> dict[str, Any]:
    members = []
    for member in group.members:
        share = decode_share(member.share)
        members.append(
            {"bridge": member.name, "host": member.host, "shards": len(share), "shard_ranges": ranges(share)}
        )
    served = frozenset().union(*(decode_share(member.share) for member in group.members))
    return {"state": group.state, "members": members, "unserved": limits.SHARDS - len(served)}


def _workers(group: Group, batches: Iterable[int]) -> dict[str, Any]:
    members = [
        {
            "worker": member.name,
            "host": member.host,
            "partitions": [partition for topic, partition in member.partitions if topic == LOG_BATCHES],
        }
        for member in group.members
    ]
    owned = {partition for member in members for partition in member["partitions"]}
    return {
        "job": group.name.removeprefix(WORKERS),
        "state": group.state,
        "members": members,
        "unowned": sorted(set(batches) - owned),
    }


def _named(items: Sequence[object]) -> str:
    shown = ", ".join(str(item) for item in items[:NAMED_MAX])
    return shown + (f" and {len(items) - NAMED_MAX} more" if len(items) > NAMED_MAX else "")


def _quorum_problems(nodes: Sequence[Node], quorum: Quorum | None, now_s: float) -> list[str]:
    fenced = [node.id for node in nodes if node.fenced]
    found = []
    if fenced:
        found.append(
            f"node {_named(fenced)} is fenced: it does not run, or takes no part yet; start it, or see its log"
        )
    if quorum is None:
        return found
    if quorum.leader < 0:
        found.append("the quorum has no leader: start nodes until a majority of voters runs")
    late = [
        voter.id
        for voter in quorum.voters
        if voter.id != quorum.leader and (voter.fetched_at_s is None or now_s - voter.fetched_at_s > VOTER_LATE_S)
    ]
    if late:
        left = len(quorum.voters) - len(late)
        majority = len(quorum.voters) // 2 + 1
        found.append(
            f"voter {_named(late)} of the quorum does not follow: {left} of {len(quorum.voters)} do, {majority} are "
            "needed; start that node again"
        )
    return found


def _partition_problems(partitions: Sequence[PartitionState]) -> list[str]:
    def names(states: Sequence[PartitionState]) -> str:
        return _named([f"{state.topic}/{state.partition}" for state in states])

    offline = [state for state in partitions if state.leader < 0]
    unwritable = [s for s in partitions if s.leader >= 0 and len(s.in_sync) < s.in_sync_min]
    behind = [s for s in partitions if s.leader >= 0 and s.in_sync_min <= len(s.in_sync) < len(s.replicas)]
    found = []
    if offline:
        found.append(f"{len(offline)} partitions have no leader ({names(offline)}): start the nodes that have them")
    if unwritable:
        found.append(
            f"{len(unwritable)} partitions take no writes, with fewer replicas in sync than min.insync.replicas "
            f"({names(unwritable)}): devices keep their rows; start the missing nodes"
        )
    if behind:
        found.append(
            f"{len(behind)} partitions are under-replicated ({names(behind)}): they work, and stand one loss less; "
            "start the missing nodes"
        )
    return found


def _group_problems(found: Mapping[str, Any], batches: Sequence[int]) -> list[str]:
    problems = []
    bridges = found["bridges"]
    if bridges is not None and bridges["state"] == "Stable" and bridges["unserved"]:
        problems.append(f"{bridges['unserved']} shards have no bridge: start a bridge with a weight above 0")
    if bridges is not None and bridges["state"] == "Empty":
        problems.append("no bridge runs (or each has fixed shards): start one, `edgewater bridge run`")
    for workers in found["workers"]:
        if workers["state"] == "Empty":
            problems.append(f"job {workers['job']} has no worker: start one, `edgewater worker run`")
        elif workers["state"] == "Stable" and workers["unowned"] and batches:
            problems.append(f"job {workers['job']}: partitions {_named(workers['unowned'])} have no worker")
    return problems
