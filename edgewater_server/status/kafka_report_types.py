"""The structure of the report that `edgewater cluster status --json` prints. Scripts rely on these keys."""

from typing import TypedDict


class NodeEntry(TypedDict):
    """A Kafka broker."""

    id: int
    address: str
    fenced: bool


class VoterEntry(TypedDict):
    """A voter of the controller quorum. Times are Unix seconds."""

    id: int
    lag: int
    fetched_at: float | None
    caught_up_at: float | None


class QuorumEntry(TypedDict):
    """The controller quorum. `leader` is -1 while there is none."""

    leader: int
    epoch: int
    high_watermark: int
    voters: list[VoterEntry]


class PartitionEntry(TypedDict):
    """The nodes that hold one partition. `leader` is -1 while there is none."""

    partition: int
    leader: int
    replicas: list[int]
    in_sync: list[int]


class TopicEntry(TypedDict):
    """A topic. `leaders` maps each node to the number of partitions that it leads.

    The lists of partitions overlap: `unwritable` includes those that are `offline`, and `under_replicated` has every
    partition with a replica that is out of sync, whether or not it accepts writes.
    """

    topic: str
    partitions: int
    replicas: int
    in_sync_min: int
    leaders: dict[str, int]
    under_replicated: list[int]
    unwritable: list[int]
    offline: list[int]
    states: list[PartitionEntry]


class ShardTableEntry(TypedDict):
    """The current shard table. `shards` maps each partition to its number of shards."""

    number: int
    shards: dict[str, int]


class BridgeMember(TypedDict):
    """A bridge and the shards that it serves."""

    bridge: str
    host: str
    shards: int
    shard_ranges: str


class BridgeGroup(TypedDict):
    """The bridges' consumer group. `unserved` is the number of shards without a bridge."""

    state: str
    members: list[BridgeMember]
    unserved: int


class WorkerMember(TypedDict):
    """A worker and the partitions that it reads."""

    worker: str
    host: str
    partitions: list[int]


class WorkerGroup(TypedDict):
    """A job's consumer group. `unowned` lists the partitions without a worker."""

    job: str
    state: str
    members: list[WorkerMember]
    unowned: list[int]


class ClusterReport(TypedDict):
    """The whole report. `quorum` is None for the embedded log, and `problems` is empty if the cluster is healthy."""

    nodes: list[NodeEntry]
    quorum: QuorumEntry | None
    topics: list[TopicEntry]
    table: ShardTableEntry | None
    bridges: BridgeGroup | None
    workers: list[WorkerGroup]
    problems: list[str]
