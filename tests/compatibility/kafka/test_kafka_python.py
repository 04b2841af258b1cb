"""Test that kafka-python's admin client, producer, consumer and groups behave the same on both logs."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from kafka import KafkaAdminClient, OffsetAndMetadata, TopicPartition
from kafka import errors as kafka_errors
from kafka.admin import ConfigResource, ConfigResourceType, NewPartitions, NewTopic

from tests.support.services.group_members import poll_in_background, shares, wait_for_partitions
from tests.support.wait import DEADLINE_S, until

from .conftest import Log
from .kafka_python import consuming, group_member, made, producing, values_of
from .matrix import shows

Fresh = Callable[[str], str]


@shows("kafka-python 3.0", "admin: topics and partitions, and those that cannot be")
def test_topic_can_be_created_described_grown_and_deleted(any_log: Log, admin: KafkaAdminClient, fresh: Fresh) -> None:
    name = made(admin, fresh("made"), 3, max_message_bytes="12345")
    (described,) = admin.describe_topics([name])
    assert [part["partition_index"] for part in described["partitions"]] == [0, 1, 2]
    admin.create_partitions({name: NewPartitions(5)})
    until(lambda: len(admin.describe_topics([name])[0]["partitions"]) == 5)
    configs = admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, name)])["topic"][name]
    assert str(configs["max.message.bytes"]["value"]) == "12345"
    admin.delete_topics([name])
    until(lambda: name not in admin.list_topics())


@pytest.mark.parametrize(
    ("partitions", "replicas", "configs", "error"),
    [
        (0, 1, {}, kafka_errors.InvalidPartitionsError),
        (1, 3, {}, kafka_errors.InvalidReplicationFactorError),
        (1, 1, {"no.such.setting": "1"}, kafka_errors.InvalidConfigurationError),
        (1, 1, {"retention.ms": "soon"}, kafka_errors.InvalidConfigurationError),
        (1, 1, {"cleanup.policy": "burn"}, kafka_errors.InvalidConfigurationError),
    ],
)
def test_invalid_topic_settings_get_their_protocol_errors(
    any_log: Log,
    admin: KafkaAdminClient,
    fresh: Fresh,
    partitions: int,
    replicas: int,
    configs: dict[str, str],
    error: type[Exception],
) -> None:
    with pytest.raises(error):
        admin.create_topics([NewTopic(fresh("bad"), partitions, replicas, topic_configs=configs)])


def test_invalid_duplicate_and_unknown_topic_names_are_rejected(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh
) -> None:
    with pytest.raises(kafka_errors.InvalidTopicError):
        admin.create_topics([NewTopic("no spaces", 1, 1)])
    name = made(admin, fresh("twice"))
    with pytest.raises(kafka_errors.TopicAlreadyExistsError):
        admin.create_topics([NewTopic(name, 1, 1)])
    with pytest.raises(kafka_errors.InvalidPartitionsError):
        admin.create_partitions({name: NewPartitions(1)})
    with pytest.raises(kafka_errors.UnknownTopicOrPartitionError):
        admin.delete_topics([fresh("never-made")])


@pytest.mark.parametrize("compression", [None, "gzip"])
def test_records_round_trip_with_and_without_compression(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh, compression: str | None
) -> None:
    name = made(admin, fresh("records"))
    with producing(any_log, compression_type=compression) as producer:
        sent = [
            producer.send(name, b"v%d" % i, key=b"k" if i % 2 else None, partition=0, timestamp_ms=1_000 + i,
                          headers=[("h", b"%d" % i)])
            for i in range(300)
        ]  # fmt: skip
        tombstone = producer.send(name, None, key=b"k", partition=0, timestamp_ms=9_999)
        assert [future.get(20).offset for future in sent] == list(range(300))
        assert tombstone.get(20).offset == 300
    with consuming(any_log, name, auto_offset_reset="earliest") as consumer:
        found = values_of(consumer, 301)
    assert [record.value for record in found] == [b"v%d" % i for i in range(300)] + [None]
    assert [record.timestamp for record in found] == [1_000 + i for i in range(300)] + [9_999]
    assert {record.timestamp_type for record in found} == {0}
    assert found[7].key == b"k"
    assert found[8].key is None
    assert list(found[7].headers) == [("h", b"7")]


@shows("kafka-python 3.0", "producer: a message that is too large")
def test_oversized_message_fails_and_a_new_producer_succeeds(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh
) -> None:
    """The error is fatal for an idempotent kafka-python producer."""
    name = made(admin, fresh("small"), max_message_bytes="1000")
    with producing(any_log) as producer, pytest.raises(kafka_errors.MessageSizeTooLargeError):
        producer.send(name, b"x" * 5000, partition=0).get(20)
    with producing(any_log) as producer:
        assert producer.send(name, b"x", partition=0).get(20).offset == 0


@shows("kafka-python 3.0", "first and last offset, offsets by time")
def test_offsets_are_found_at_the_start_at_the_end_and_by_time(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh
) -> None:
    name = made(admin, fresh("offsets"))
    partition = TopicPartition(name, 0)
    with producing(any_log) as producer:
        for i in range(10):
            producer.send(name, b"x", partition=0, timestamp_ms=1_000 * (i + 1)).get(20)
    with consuming(any_log) as consumer:
        assert consumer.beginning_offsets([partition]) == {partition: 0}
        assert consumer.end_offsets([partition]) == {partition: 10}
        found = consumer.offsets_for_times({partition: 3_500})[partition]
        assert (found.offset, found.timestamp) == (3, 4_000)
        assert consumer.offsets_for_times({partition: 99_000})[partition] is None


@shows("kafka-python 3.0", "admin: delete records")
def test_delete_records_moves_the_start_offset(any_log: Log, admin: KafkaAdminClient, fresh: Fresh) -> None:
    name = made(admin, fresh("deleted"))
    partition = TopicPartition(name, 0)
    with producing(any_log) as producer:
        for i in range(20):
            producer.send(name, b"%d" % i, partition=0).get(20)
    admin.delete_records({partition: 12})
    with pytest.raises(kafka_errors.OffsetOutOfRangeError):
        admin.delete_records({partition: 21})
    with consuming(any_log, name, auto_offset_reset="earliest") as consumer:
        assert consumer.beginning_offsets([partition]) == {partition: 12}
        assert [record.value for record in values_of(consumer, 8)] == [b"%d" % i for i in range(12, 20)]
    with consuming(any_log, auto_offset_reset="none") as strict:
        strict.assign([partition])
        strict.seek(partition, 3)
        with pytest.raises(kafka_errors.OffsetOutOfRangeError):
            until(lambda: strict.poll(200), what="an error")


@shows("kafka-python 3.0", "LogAppendTime")
def test_log_append_time_is_set_in_the_response_and_the_record(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh
) -> None:
    name = made(admin, fresh("timed"), message_timestamp_type="LogAppendTime")
    with producing(any_log) as producer:
        answered = producer.send(name, b"x", partition=0, timestamp_ms=1_000).get(20)
    with consuming(any_log, name, auto_offset_reset="earliest") as consumer:
        (record,) = values_of(consumer, 1)
    assert (record.timestamp, record.timestamp_type) == (answered.timestamp, 1)
    assert record.timestamp > 1_600_000_000_000


@shows("kafka-python 3.0", "long poll")
def test_long_poll_returns_as_soon_as_a_record_arrives(any_log: Log, admin: KafkaAdminClient, fresh: Fresh) -> None:
    name = made(admin, fresh("poll"))
    options = {"fetch_max_wait_ms": 20_000, "fetch_min_bytes": 1, "request_timeout_ms": 40_000}
    with ThreadPoolExecutor(1) as pool, producing(any_log) as producer, consuming(any_log, **options) as consumer:
        consumer.assign([TopicPartition(name, 0)])
        consumer.seek_to_beginning()
        consumer.position(TopicPartition(name, 0))
        waiting = pool.submit(consumer.poll, 15_000)
        assert not waiting.done()
        producer.send(name, b"now", partition=0).get(20)
        (records,) = waiting.result(DEADLINE_S).values()
    assert [record.value for record in records] == [b"now"]


@shows("kafka-python 3.0", "group of two members, one leaves")
def test_group_shares_partitions_and_takes_over_when_a_member_leaves(
    any_log: Log, admin: KafkaAdminClient, fresh: Fresh
) -> None:
    name, group = made(admin, fresh("shared"), 4), fresh("group")
    with poll_in_background(group_member(any_log, name, group)) as first:
        with poll_in_background(group_member(any_log, name, group)) as second:
            until(lambda: shares([first, second]) == [2, 2], what="two partitions each")
            described = until(
                lambda: (d := admin.describe_groups([group])[group])["group_state"] == "Stable" and d,
                what="a stable group",
            )
            assert len(described["members"]) == 2
            assert admin.delete_groups([group])[group] == "NonEmptyGroupError"
        until(lambda: len(first.assignment()) == 4, what="all partitions")
    until(lambda: admin.describe_groups([group])[group]["group_state"] == "Empty")


@shows("kafka-python 3.0", "commits with metadata")
def test_next_member_resumes_from_the_committed_offsets(any_log: Log, admin: KafkaAdminClient, fresh: Fresh) -> None:
    name, group = made(admin, fresh("commits")), fresh("group")
    partition = TopicPartition(name, 0)
    with producing(any_log) as producer:
        for i in range(10):
            producer.send(name, b"%d" % i, partition=0).get(20)
    first = group_member(any_log, name, group, enable_auto_commit=False)
    wait_for_partitions(first, 1)
    first.commit({partition: OffsetAndMetadata(4, "note", -1)})
    first.close(autocommit=False)
    offsets = admin.list_group_offsets(group)[group]
    assert [(offset.offset, offset.metadata) for offset in offsets.values()] == [(4, "note")]
    second = group_member(any_log, name, group, enable_auto_commit=False)
    assert values_of(second, 6)[0].value == b"4"
    second.close(autocommit=False)


def test_unknown_group_is_dead_and_cannot_be_deleted(any_log: Log, admin: KafkaAdminClient, fresh: Fresh) -> None:
    group = fresh("nobody")
    assert admin.delete_groups([group])[group] == "GroupIdNotFoundError"
