"""Test consumer groups on the embedded log: rebalances, killed members, static membership and commits."""

import subprocess
import sys
from collections.abc import Iterator

import pytest
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka.admin import NewTopic

from tests.support.processes import ROOT
from tests.support.services.group_members import GroupConsumer, poll_in_background, shares, wait_for_partitions
from tests.support.services.log_server import LogServer
from tests.support.wait import DEADLINE_S, until

PARTITIONS = 4
MEMBER = """
import sys
from tests.support.services.group_members import GroupConsumer
consumer = GroupConsumer("t", bootstrap_servers=sys.argv[1], group_id=sys.argv[2], heartbeat_interval_ms=300,
    session_timeout_ms=int(sys.argv[4]), group_instance_id=sys.argv[3] or None)
has_reported = False
while True:
    consumer.poll(100)
    if consumer.assignment() and not has_reported:
        has_reported = True
        print("assigned", len(consumer.assignment()), flush=True)
"""


@pytest.fixture(scope="module")
def log(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LogServer]:
    """Yield a log with one topic of four partitions."""
    with LogServer(tmp_path_factory.mktemp("log")) as server:
        admin = KafkaAdminClient(bootstrap_servers=server.bootstrap)
        admin.create_topics([NewTopic("t", PARTITIONS, 1)])
        admin.close()
        yield server


def consumer_of(log: LogServer, group: str, instance: str | None = None) -> KafkaConsumer:
    """Return a group consumer with short timeouts."""
    return GroupConsumer(
        "t",
        bootstrap_servers=log.bootstrap,
        group_id=group,
        session_timeout_ms=1500,
        heartbeat_interval_ms=300,
        group_instance_id=instance,
        auto_offset_reset="earliest",
    )


def member(log: LogServer, group: str, instance: str = "", session_ms: int = 1500) -> subprocess.Popen[str]:
    """Start a group member in its own process, so that it can be killed."""
    command = [sys.executable, "-c", MEMBER, log.bootstrap, group, instance, str(session_ms)]
    return subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)


@pytest.mark.extended
def test_group_reassigns_partitions_of_a_killed_member(log: LogServer) -> None:
    first = consumer_of(log, "share")
    wait_for_partitions(first, PARTITIONS)
    other = member(log, "share")
    try:
        wait_for_partitions(first, PARTITIONS // 2)
        assert other.stdout is not None
        assert other.stdout.readline() == f"assigned {PARTITIONS // 2}\n"
    finally:
        other.kill()
        other.communicate(timeout=DEADLINE_S)
    wait_for_partitions(first, PARTITIONS)
    first.close()


@pytest.mark.extended
def test_static_member_restarted_within_its_session_gets_its_partitions_back(log: LogServer) -> None:
    first = consumer_of(log, "static", "one")
    wait_for_partitions(first, PARTITIONS)
    other = member(log, "static", "two", session_ms=60_000)
    wait_for_partitions(first, PARTITIONS // 2)
    assert other.stdout is not None
    assert other.stdout.readline()
    other.kill()
    other.communicate(timeout=DEADLINE_S)
    admin = KafkaAdminClient(bootstrap_servers=log.bootstrap)
    back = member(log, "static", "two", session_ms=60_000)
    try:
        assert back.stdout is not None
        assert back.stdout.readline() == f"assigned {PARTITIONS // 2}\n"
        first.poll(500)
        assert len(first.assignment()) == PARTITIONS // 2
        described = admin.describe_groups(["static"])["static"]
        assert described["group_state"] == "Stable"
        assert {each["group_instance_id"] for each in described["members"]} == {"one", "two"}
    finally:
        back.kill()
        back.communicate(timeout=DEADLINE_S)
        admin.close()
        first.close()


@pytest.mark.extended
def test_group_reassigns_partitions_of_a_member_that_leaves(log: LogServer) -> None:
    with poll_in_background(consumer_of(log, "leave")) as first:
        with poll_in_background(consumer_of(log, "leave")) as second:
            until(lambda: shares([first, second]) == [PARTITIONS // 2, PARTITIONS // 2], what="half each")
        until(lambda: len(first.assignment()) == PARTITIONS, what="all of them")


def test_committed_offsets_survive_sigkill_of_the_log(log: LogServer) -> None:
    producer = KafkaProducer(bootstrap_servers=log.bootstrap, acks="all")
    for number in range(10):
        producer.send("t", b"%d" % number, partition=0).get(10)
    producer.close()
    partition = TopicPartition("t", 0)
    first = consumer_of(log, "commits")
    wait_for_partitions(first, PARTITIONS)
    first.commit({partition: OffsetAndMetadata(4, "note", -1)})
    log.kill()
    log.start()
    assert first.committed(partition) == 4
    first.close(autocommit=False)
    second = consumer_of(log, "commits")
    seen: list[bytes] = []

    def next_value() -> bool:
        for records in second.poll(50).values():
            seen.extend(record.value for record in records if record.partition == 0)
        return bool(seen)

    until(next_value, what="a record")
    assert seen[0] == b"4"
    second.close()


@pytest.mark.extended
def test_group_is_listed_and_can_be_deleted_only_when_empty(log: LogServer) -> None:
    admin = KafkaAdminClient(bootstrap_servers=log.bootstrap)
    consumer = consumer_of(log, "listed")
    wait_for_partitions(consumer, PARTITIONS)
    consumer.commit({TopicPartition("t", 1): OffsetAndMetadata(0, "", -1)})
    assert "listed" in {group["group_id"] for group in admin.list_groups()}
    assert admin.delete_groups(["listed"]) == {"listed": "NonEmptyGroupError"}
    consumer.close()
    until(lambda: admin.describe_groups(["listed"])["listed"]["group_state"] == "Empty", what="the group to be empty")
    admin.delete_groups(["listed"])
    assert "listed" not in {group["group_id"] for group in admin.list_groups()}
    admin.close()
