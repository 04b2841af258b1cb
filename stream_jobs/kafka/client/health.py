"""Query the state of the Kafka cluster: its brokers, controller quorum, partitions and consumer groups.

Each method makes a few requests with a timeout, and returns only the topics or groups that it was asked for.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from edgewater.errors import RetryError, StopError
from stream_jobs.kafka.connection import KafkaConnection

from .connecting import create_client
from .kafka_python import ConfigResource, ConfigResourceType, KafkaAdminClient, kafka_errors, translating_errors


@dataclass(frozen=True, slots=True)
class BrokerNode:
    """A Kafka broker. A fenced broker is registered but currently takes no part in the cluster."""

    id: int
    address: str
    fenced: bool


@dataclass(frozen=True, slots=True)
class Voter:
    """A voter of the controller quorum.

    `lag` is in records of the metadata log. Times are Unix seconds on the leader's clock, or None if unknown.
    """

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
    """A member of a consumer group. `partitions` are (topic, partition), and `share` is its assignment's user data.

    `metadata` is the user data with which it has joined. Kafka shows it only while the group is stable. Faust's
    subscriptions have a version that kafka-python cannot decode, so for them it is the whole subscription.
    """

    name: str
    host: str
    partitions: tuple[tuple[str, int], ...]
    share: bytes
    metadata: bytes = b""


@dataclass(frozen=True, slots=True)
class ConsumerGroupState:
    """A consumer group. `state` is Stable, PreparingRebalance, CompletingRebalance, Empty or Dead (does not exist)."""

    name: str
    state: str
    members: tuple[GroupMember, ...]


def _to_seconds(timestamp_ms: int | None) -> float | None:
    return timestamp_ms / 1000 if timestamp_ms is not None and timestamp_ms >= 0 else None


class ClusterClient:
    """A read-only admin client. Not thread-safe."""

    def __init__(
        self,
        connection: KafkaConnection | str,
        *,
        client_id: str = "edgewater-status",
        timeout_s: float = 10.0,
    ) -> None:
        """Connect, or raise RetryError if no server responds within 5 s."""
        self._admin = create_client(
            KafkaAdminClient,
            connection,
            client_id=client_id,
            request_timeout_ms=round(timeout_s * 1000),
        )

    def close(self) -> None:
        with contextlib.suppress(kafka_errors.KafkaError, OSError):
            self._admin.close()

    def list_nodes(self) -> tuple[BrokerNode, ...]:
        """Return the registered brokers, sorted by id."""
        with translating_errors("asking for the cluster's nodes"):
            brokers = self._admin.describe_cluster()["brokers"]
        return tuple(
            BrokerNode(broker["broker_id"], f"{broker['host']}:{broker['port']}", bool(broker.get("is_fenced")))
            for broker in sorted(brokers, key=lambda broker: broker["broker_id"])
        )

    def describe_quorum(self) -> Quorum | None:
        """Return the controller quorum, or None if the log does not have one or, like hosted services, hides it."""
        try:
            with translating_errors("asking for the quorum"):
                quorum = self._admin.describe_metadata_quorum()["topics"][0]["partitions"][0]
        except (RetryError, StopError) as error:
            if isinstance(error.__cause__, (kafka_errors.UnsupportedVersionError, kafka_errors.AuthorizationError)):
                return None
            raise
        ends = {voter["replica_id"]: voter["log_end_offset"] for voter in quorum["current_voters"]}
        end = ends.get(quorum["leader_id"], max(ends.values(), default=0))
        return Quorum(
            leader=quorum["leader_id"],
            epoch=quorum["leader_epoch"],
            high_watermark=quorum["high_watermark"],
            voters=tuple(
                Voter(
                    voter["replica_id"],
                    max(0, end - voter["log_end_offset"]) if voter["log_end_offset"] >= 0 else end,
                    _to_seconds(voter["last_fetch_timestamp"]),
                    _to_seconds(voter["last_caught_up_timestamp"]),
                )
                for voter in sorted(quorum["current_voters"], key=lambda voter: voter["replica_id"])
            ),
        )

    def describe_partitions(self, topics: Sequence[str]) -> list[PartitionState]:
        """Return the partitions of `topics` in order, skipping topics that do not exist."""
        with translating_errors("asking for the log's topics"):
            described: list[dict[str, Any]] = [
                topic for topic in self._admin.describe_topics() if topic["name"] in topics and not topic["error_code"]
            ]
            names = sorted(topic["name"] for topic in described)
            in_sync_min = self._read_min_in_sync(names) if names else {}
        return [
            PartitionState(
                topic["name"],
                partition["partition_index"],
                partition["leader_id"],
                tuple(partition["replica_nodes"]),
                tuple(partition["isr_nodes"]),
                in_sync_min[topic["name"]],
            )
            for topic in sorted(described, key=lambda topic: topics.index(topic["name"]))
            for partition in sorted(topic["partitions"], key=lambda partition: partition["partition_index"])
        ]

    def _read_min_in_sync(self, names: Sequence[str]) -> dict[str, int]:
        configs = self._admin.describe_configs(
            [ConfigResource(ConfigResourceType.TOPIC, name) for name in names], config_filter="all"
        )["topic"]
        return {name: int(configs.get(name, {}).get("min.insync.replicas", {}).get("value", 1)) for name in names}

    def list_group_names(self) -> list[str]:
        with translating_errors("asking for the groups"):
            return sorted(group["group_id"] for group in self._admin.list_groups())

    def describe_groups(self, names: Sequence[str]) -> list[ConsumerGroupState]:
        """Return the named groups in order. A group that does not exist has the state Dead."""
        # Looking up the coordinator of a nonexistent group would make Kafka create its offsets topic.
        all_names = set(self.list_group_names())
        existing = [name for name in names if name in all_names]
        with translating_errors(f"asking about groups {', '.join(existing)}"):
            described = self._admin.describe_groups(existing) if existing else {}
        return [
            parse_group(name, described[name]) if name in described else ConsumerGroupState(name, "Dead", ())
            for name in names
        ]


def parse_group(name: str, described: dict[str, Any]) -> ConsumerGroupState:
    members = [_parse_member(member) for member in described["members"]]
    return ConsumerGroupState(
        name, str(described["group_state"]), tuple(sorted(members, key=lambda member: member.name))
    )


def _parse_member(described: dict[str, Any]) -> GroupMember:
    assignment = described["member_assignment"] or {}
    return GroupMember(
        name=described.get("group_instance_id") or described["client_id"],
        host=str(described["client_host"]).lstrip("/"),
        partitions=tuple(
            (assigned["topic"], partition)
            for assigned in assignment.get("assigned_partitions") or ()
            for partition in sorted(assigned["partitions"])
        ),
        share=_get_user_data(assignment),
        metadata=_get_user_data(described.get("member_metadata")),
    )


def _get_user_data(decoded: Any) -> bytes:
    """Return the user data of an assignment or subscription. kafka-python returns it as text if it can."""
    data = (decoded.get("user_data") if isinstance(decoded, dict) else decoded) or b""
    return data.encode(errors="replace") if isinstance(data, str) else bytes(data)
