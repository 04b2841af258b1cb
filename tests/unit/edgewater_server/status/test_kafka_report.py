"""Tests for building and formatting the Kafka cluster report."""

from typing import Any

import pytest

from edgewater.protocol.shard_tables import first_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_SHARDS, LOG_TABLES
from edgewater_server.status.kafka_report import LISTED_MAX, VOTER_LATE_S, build_cluster_report
from edgewater_server.status.kafka_report_text import format_cluster_report
from stream_jobs.ingest.bridge.assignors import assign_whole_partitions
from stream_jobs.kafka.client import BRIDGE_GROUP
from stream_jobs.kafka.client.health import (
    BrokerNode,
    ConsumerGroupState,
    GroupMember,
    PartitionState,
    Quorum,
    Voter,
)

NOW_S = 1_000_000.0
ALL = (1, 2, 3)


def voter(number: int, ago_s: float | None = 0.2, lag: int = 0) -> Voter:
    """Build a voter that last fetched the given time ago."""
    at_s = None if ago_s is None else NOW_S - ago_s
    return Voter(number, lag, at_s, at_s)


def partition(number: int, leader: int = 1, in_sync: tuple[int, ...] = ALL, topic: str = LOG_BATCHES) -> PartitionState:
    """Build a partition with three replicas, of which two must be in sync."""
    return PartitionState(topic, number, leader, ALL, in_sync, 2)


def bridges(*names: str) -> ConsumerGroupState:
    """Build the bridges' group with these members."""
    assignments = assign_whole_partitions(dict.fromkeys(names, b"{}")) if names else {}
    members = tuple(GroupMember(name, "10.0.0.1", ((LOG_SHARDS, 0),), assignments[name]) for name in names)
    return ConsumerGroupState(BRIDGE_GROUP, "Stable" if names else "Empty", members)


def workers(*owned: int, job: str = "readings") -> ConsumerGroupState:
    """Build a job's group, whose only worker has these partitions."""
    held = tuple((LOG_BATCHES, number) for number in owned)
    return ConsumerGroupState(f"edgewater-{job}", "Stable", (GroupMember("worker-1", "10.0.0.2", held, b""),))


def found(**changed: Any) -> dict[str, Any]:
    """Build the report of a cluster that is healthy apart from `changed`."""
    facts: dict[str, Any] = {
        "nodes": [BrokerNode(number, f"10.0.0.{number}:9092", fenced=False) for number in ALL],
        "quorum": Quorum(2, 7, 1234, tuple(voter(number) for number in ALL)),
        "partitions": [*(partition(number, leader=number + 1) for number in range(3)), partition(0, topic=LOG_TABLES)],
        "groups": [bridges("a", "b"), workers(0, 1, 2)],
        "table": first_table(3),
        "now_s": NOW_S,
    }
    return build_cluster_report(**(facts | changed))


def test_healthy_cluster_has_full_details_and_no_problems() -> None:
    document = found()
    assert document["problems"] == []
    assert document["quorum"]["voters"][0] == {
        "id": 1, "lag": 0, "fetched_at": NOW_S - 0.2, "caught_up_at": NOW_S - 0.2,
    }  # fmt: skip
    assert document["topics"][0]["leaders"] == {"1": 1, "2": 1, "3": 1}
    assert sum(document["table"]["shards"].values()) == 256
    assert sum(member["shards"] for member in document["bridges"]["members"]) == 256
    assert document["workers"][0]["members"][0]["partitions"] == [0, 1, 2]
    text = "\n".join(format_cluster_report(document, verbose=True, now_s=NOW_S))
    assert "all is well" in text
    assert "quorum: leader 2, epoch 7, 1,234 records" in text
    assert "0.2 s ago" in text
    assert f"{LOG_BATCHES}/2" in text
    assert "workers of readings: stable, 1 member" in text
    assert "\x1b" not in text


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({"partitions": [partition(0, in_sync=(1, 2))]}, "1 partition is under-replicated (edgewater.batches/0)"),
        ({"partitions": [partition(0, in_sync=(1,))]}, "1 partition rejects writes"),
        ({"partitions": [partition(0, leader=-1, in_sync=())]}, "1 partition has no leader"),
        ({"quorum": Quorum(-1, 7, 1, (voter(1), voter(2)))}, "the quorum has no leader"),
        ({"quorum": Quorum(1, 7, 1, (voter(1), voter(2, VOTER_LATE_S + 1)))}, "voter 2 of the quorum does not follow"),
        ({"quorum": Quorum(1, 7, 1, (voter(1), voter(2, None)))}, "1 of 2 do, 2 are needed"),
        ({"nodes": [BrokerNode(3, "x:1", fenced=True)]}, "node 3 is fenced"),
        ({"groups": [bridges(), workers(0, 1, 2)]}, "no bridge runs"),
        (
            {"groups": [ConsumerGroupState(BRIDGE_GROUP, "Stable", (GroupMember("a", "", (), b"0"),))]},
            "256 shards have no bridge",
        ),
        ({"groups": [workers(0, 2)]}, "job readings: partitions 1 have no worker"),
        ({"groups": [ConsumerGroupState("edgewater-alarms", "Empty", ())]}, "job alarms has no worker"),
    ],
)
def test_each_problem_is_reported_and_printed_first_in_red(changed: dict[str, Any], expected: str) -> None:
    document = found(**changed)
    assert [text for text in document["problems"] if expected in text], document["problems"]
    shown = format_cluster_report(document, colour=True, now_s=NOW_S)
    assert shown[1].startswith("\x1b[31mproblem: ")
    assert "all is well" not in shown[0]


def test_quorum_leader_that_does_not_fetch_is_no_problem() -> None:
    assert found(quorum=Quorum(1, 7, 1, (voter(1, None), voter(2), voter(3))))["problems"] == []


def test_long_partition_list_is_shortened() -> None:
    states = [partition(number, in_sync=(1, 2)) for number in range(100)]
    (problem,) = found(partitions=states, groups=[])["problems"]
    assert f"{LOG_BATCHES}/{LISTED_MAX - 1} and {100 - LISTED_MAX} more" in problem


def test_missing_quorum_topics_and_groups_are_no_problem() -> None:
    document = found(quorum=None, partitions=[], groups=[ConsumerGroupState(BRIDGE_GROUP, "Dead", ())], table=None)
    assert document["problems"] == []
    text = "\n".join(format_cluster_report(document, now_s=NOW_S))
    assert "no quorum: the embedded log is one node" in text
    assert "the first bridge creates them" in text
    assert "no group of bridges" in text


def test_control_characters_in_member_names_are_escaped() -> None:
    text = "\n".join(format_cluster_report(found(groups=[bridges("evil\x1b[2J")]), now_s=NOW_S, width=60))
    assert "\x1b" not in text
    assert "evil\\x1b[2J" in text
