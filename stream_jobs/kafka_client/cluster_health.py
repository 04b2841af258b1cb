"""How the log's cluster is: its nodes, the quorum that elects the controller, partitions, and who is in which group.

**Bounds**: a few requests, each with its timeout; what is asked for by name only.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from edgewater.errors import RetryError, StopError

from .kafka_python import ConfigResource, ConfigResourceType, KafkaAdminClient, connected, kafka_errors, mapped

__all__ = ["ClusterClient", "Group", "GroupMember", "Node", "PartitionState", "Quorum", "Voter"]


@dataclass(frozen=True, slots=True)
class Node:
    """One broker. A fenced one is known and takes no part for now."""

    id: int
    address: str
    fenced: bool


@dataclass(frozen=True, slots=True)
class Voter:
    """One voter of the quorum. `lag` is in records of the metadata log; the times are Unix seconds by the leader's
    clock, None where it does not know them."""

    id: int
    lag: int
    fetched_at_s: float | None
    caught_up_at_s: float | None


@dataclass(frozen=True, slots=True)
class Quorum:
    """The Raft quorum of KRaft, as its leader sees it."""

    leader: int
    epoch: int
    high_watermark: int
    voters: tuple[Voter, ...]


@dataclass(frozen=True, slots=True)
class PartitionState:
    """One partition. `leader` is -1 while there is none; `in_sync_min` is the topic's min.insync.replicas."""

    topic: str
    partition: int
    leader: int
    replicas: tuple[int, ...]
    in_sync: tuple[int, ...]
    in_sync_min: int


@dataclass(frozen=True, slots=True)
class GroupMember:
    """`partitions` are (topic, partition); `share` is what the assignment carries beside them."""

    name: str
    host: str
    partitions: tuple[tuple[str, int], ...]
    share: bytes


@dataclass(frozen=True, slots=True)
class Group:
    """`state` is Kafka's: Stable, PreparingRebalance, CompletingRebalance, Empty or Dead (not there)."""

    name: str
    state: str
    members: tuple[GroupMember, ...]


def _at_s(timestamp_ms: int | None) -> float | None:
    return timestamp_ms / 1000 if timestamp_ms is not None and timestamp_ms >= 0 else None


class ClusterClient:
    """Questions to the cluster. For one thread."""

    def __init__(
        self,
        bootstrap_servers: str,
        *,
        client_id: str = "edgewater-status",
        timeout_s: float = 10.0,
        identity: str = "",
    ) -> None:
        """Connects, with TLS where `identity` names a folder; RetryError when no server answers within 5 s."""
        self._admin = connected(
            KafkaAdminClient,
            identity=identity,
            bootstrap_servers=bootstrap_servers,
            client_id=client_id,
            request_timeout_ms=round(timeout_s * 1000),
        )

    def close(self) -> None:
        """Close the connection."""
        with contextlib.suppress(kafka_errors.KafkaError, OSError):
            self._admin.close()

    def nodes(self) -> tuple[Node, ...]:
        """The brokers that the cluster knows, by id."""
        with mapped("asking for the cluster's nodes"):
            found = self._admin.describe_cluster()["brokers"]
        return tuple(
            Node(one["broker_id"], f"{one['host']}:{one['port']}", bool(one.get("is_fenced")))
            for one in sorted(found, key=lambda one: one["broker_id"])
        )

    def quorum(self) -> Quorum | None:
        """The quorum, or None for a log that has none."""
        try:
            with mapped("asking for the quorum"):
                found = self._admin.describe_metadata_quorum()["topics"][0]["partitions"][0]
        except (RetryError, StopError) as error:
            if isinstance(error.__cause__, kafka_errors.UnsupportedVersionError):
                return None
            raise
        ends = {voter["replica_id"]: voter["log_end_offset"] for voter in found["current_voters"]}
        end = ends.get(found["leader_id"], max(ends.values(), default=0))
        return Quorum(
            leader=found["leader_id"],
            epoch=found["leader_epoch"],
            high_watermark=found["high_watermark"],
            voters=tuple(
                Voter(
                    voter["replica_id"],
                    max(0, end - voter["log_end_offset"]) if voter["log_end_offset"] >= 0 else end,
                    _at_s(voter["last_fetch_timestamp"]),
                    _at_s(voter["last_caught_up_timestamp"]),
                )
                for voter in sorted(found["current_voters"], key=lambda voter: voter["replica_id"])
            ),
        )

    def partitions(self, topics: Sequence[str]) -> list[PartitionState]:
        """The partitions of those of `topics` that exist, in order."""
        with mapped("asking for the log's topics"):
            described: list[dict[str, Any]] = [
                topic for topic in self._admin.describe_topics() if topic["name"] in topics and not topic["error_code"]
            ]
            names = sorted(topic["name"] for topic in described)
            least = self._in_sync_min(names) if names else {}
        return [
            PartitionState(
                topic["name"],
                one["partition_index"],
                one["leader_id"],
                tuple(one["replica_nodes"]),
                tuple(one["isr_nodes"]),
                least[topic["name"]],
            )
            for topic in sorted(described, key=lambda topic: topics.index(topic["name"]))
            for one in sorted(topic["partitions"], key=lambda one: one["partition_index"])
        ]

    def _in_sync_min(self, names: Sequence[str]) -> dict[str, int]:
        found = self._admin.describe_configs(
            [ConfigResource(ConfigResourceType.TOPIC, name) for name in names], config_filter="all"
        )["topic"]
        return {name: int(found.get(name, {}).get("min.insync.replicas", {}).get("value", 1)) for name in names}

    def group_names(self) -> list[str]:
        """All groups that there are."""
        with mapped("asking for the groups"):
            return sorted(group["group_id"] for group in self._admin.list_groups())

    def groups(self, names: Sequence[str]) -> list[Group]:
        """Those groups, in order; one that is not there has the state Dead."""
        # Asking for the coordinator of a group that is not there would make Kafka's topic of groups.
        known = set(self.group_names())
        there = [name for name in names if name in known]
        with mapped(f"asking about groups {', '.join(there)}"):
            found = self._admin.describe_groups(there) if there else {}
        return [_group(name, found[name]) if name in found else Group(name, "Dead", ()) for name in names]


def _group(name: str, described: dict[str, Any]) -> Group:
    members = [_member(member) for member in described["members"]]
    return Group(name, str(described["group_state"]), tuple(sorted(members, key=lambda member: member.name)))


def _member(described: dict[str, Any]) -> GroupMember:
    assignment = described["member_assignment"] or {}
    share = assignment.get("user_data") or b""
    return GroupMember(
        name=described.get("group_instance_id") or described["client_id"],
        host=str(described["client_host"]).lstrip("/"),
        partitions=tuple(
            (assigned["topic"], partition)
            for assigned in assignment.get("assigned_partitions") or ()
            for partition in sorted(assigned["partitions"])
        ),
        share=share.encode(errors="replace") if isinstance(share, str) else bytes(share),
    )
