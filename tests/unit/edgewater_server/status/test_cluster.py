"""What a cluster's facts mean, and how they are shown."""

from __future__ import annotations

from typing import Any

import pytest

from edgewater.protocol.shard_tables import first_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_SHARDS, LOG_TABLES
from edgewater_server.status.cluster import NAMED_MAX, VOTER_LATE_S, document
from edgewater_server.status.cluster_text import lines
from stream_jobs.bridge.shard_assignment import GROUP, shares
from stream_jobs.kafka_client.cluster_health import Group, GroupMember, Node, PartitionState, Quorum, Voter

NOW_S = 1_000_000.0
ALL = (1, 2, 3)


def voter(number: int, ago_s: float | None = 0.2, lag: int = 0) -> Voter:
    """One that fetched so long ago."""
    at_s = None if ago_s is None else NOW_S - ago_s
    return Voter(number, lag, at_s, at_s)


def partition(number: int, leader: int = 1, in_sync: tuple[int, ...] = ALL, topic: str = LOG_BATCHES) -> PartitionState:
    """One with three replicas, of which two must be in sync."""
    return PartitionState(topic, number, leader, ALL, in_sync, 2)


def bridges(*names: str) -> Group:
    """The bridges' group with these members."""
    said = shares(dict.fromkeys(names, b"1")) if names else {}
    members = tuple(GroupMember(name, "10.0.0.1", ((LOG_SHARDS, 0),), said[name]) for name in names)
    return Group(GROUP, "Stable" if names else "Empty", members)


def workers(*owned: int, job: str = "readings") -> Group:
    """A job's group, whose one worker has these partitions."""
    held = tuple((LOG_BATCHES, number) for number in owned)
    return Group(f"edgewater-{job}", "Stable", (GroupMember("worker-1", "10.0.0.2", held, b""),))


def found(**changed: Any) -> dict[str, Any]:
    """The document of a cluster that is well but for what is `changed`."""
    facts: dict[str, Any] = {
        "nodes": [Node(number, f"10.0.0.{number}:9092", fenced=False) for number in ALL],
        "quorum": Quorum(2, 7, 1234, tuple(voter(number) for number in ALL)),
        "partitions": [*(partition(number, leader=number + 1) for number in range(3)), partition(0, topic=LOG_TABLES)],
        "groups": [bridges("a", "b"), workers(0, 1, 2)],
        "table": first_table(3),
        "now_s": NOW_S,
    }
    return document(**(facts | changed))


def test_a_cluster_that_is_well() -> None:
    """No problems; every number is there, for programs and for people."""
    document = found()
    assert document["problems"] == []
    assert document["quorum"]["voters"][0] == {
        "id": 1, "lag": 0, "fetched_at": NOW_S - 0.2, "caught_up_at": NOW_S - 0.2,
    }  # fmt: skip
    assert document["topics"][0]["leaders"] == {"1": 1, "2": 1, "3": 1}
    assert sum(document["table"]["shards"].values()) == 256
    assert sum(member["shards"] for member in document["bridges"]["members"]) == 256
    assert document["workers"][0]["members"][0]["partitions"] == [0, 1, 2]
    text = "\n".join(lines(document, verbose=True, now_s=NOW_S))
    assert "all is well" in text
    assert "quorum: leader 2, epoch 7, 1,234 records" in text
    assert "0.2 s ago" in text
    assert f"{LOG_BATCHES}/2" in text
    assert "workers of readings: stable, 1 member" in text
    assert "\x1b" not in text


@pytest.mark.parametrize(
    ("changed", "said"),
    [
        ({"partitions": [partition(0, in_sync=(1, 2))]}, "1 partition is under-replicated (edgewater.batches/0)"),
        ({"partitions": [partition(0, in_sync=(1,))]}, "1 partition rejects writes"),
        ({"partitions": [partition(0, leader=-1, in_sync=())]}, "1 partition has no leader"),
        ({"quorum": Quorum(-1, 7, 1, (voter(1), voter(2)))}, "the quorum has no leader"),
        ({"quorum": Quorum(1, 7, 1, (voter(1), voter(2, VOTER_LATE_S + 1)))}, "voter 2 of the quorum does not follow"),
        ({"quorum": Quorum(1, 7, 1, (voter(1), voter(2, None)))}, "1 of 2 do, 2 are needed"),
        ({"nodes": [Node(3, "x:1", fenced=True)]}, "node 3 is fenced"),
        ({"groups": [bridges(), workers(0, 1, 2)]}, "no bridge runs"),
        ({"groups": [Group(GROUP, "Stable", (GroupMember("a", "", (), b"0"),))]}, "256 shards have no bridge"),
        ({"groups": [workers(0, 2)]}, "job readings: partitions 1 have no worker"),
        ({"groups": [Group("edgewater-alarms", "Empty", ())]}, "job alarms has no worker"),
    ],
)
def test_what_is_wrong_is_said_with_what_to_do(changed: dict[str, Any], said: str) -> None:
    """One sentence each, first in the text for people, in red where colours are wanted."""
    document = found(**changed)
    assert [text for text in document["problems"] if said in text], document["problems"]
    shown = lines(document, colour=True, now_s=NOW_S)
    assert shown[1].startswith("\x1b[31mproblem: ")
    assert "all is well" not in shown[0]


def test_a_leader_that_does_not_fetch_from_itself_is_well() -> None:
    """Only followers fetch."""
    assert found(quorum=Quorum(1, 7, 1, (voter(1, None), voter(2), voter(3))))["problems"] == []


def test_many_partitions_are_named_in_part() -> None:
    """A sentence stays one."""
    states = [partition(number, in_sync=(1, 2)) for number in range(100)]
    (problem,) = found(partitions=states, groups=[])["problems"]
    assert f"{LOG_BATCHES}/{NAMED_MAX - 1} and {100 - NAMED_MAX} more" in problem


def test_the_embedded_log_and_a_new_cluster() -> None:
    """No quorum, no topics, no groups: said in words, and nothing is wrong."""
    document = found(quorum=None, partitions=[], groups=[Group(GROUP, "Dead", ())], table=None)
    assert document["problems"] == []
    text = "\n".join(lines(document, now_s=NOW_S))
    assert "no quorum: the embedded log is one node" in text
    assert "the first bridge creates them" in text
    assert "no group of bridges" in text


def test_names_from_elsewhere_are_shown_and_not_sent() -> None:
    """A member's name may hold anything."""
    text = "\n".join(lines(found(groups=[bridges("evil\x1b[2J")]), now_s=NOW_S, width=60))
    assert "\x1b" not in text
    assert "evil\\x1b[2J" in text
