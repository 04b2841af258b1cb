"""Test the embedded log with unmodified kafka-python and aiokafka clients."""

import asyncio
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, NewPartitions, NewTopic
from kafka.errors import KafkaError, MessageSizeTooLargeError, TopicAlreadyExistsError

from edgewater.errors import RetryError
from edgewater_server.brokers.log_server.client_violations import ViolationKind
from stream_jobs.kafka.client import LogClient
from stream_jobs.kafka.client.reachability import fetch_sasl_mechanisms
from stream_jobs.kafka.connection import KafkaConnection
from tests.support.faults.breakable_plant import suspend
from tests.support.services.log_server import LogServer
from tests.support.wait import DEADLINE_S, until


@pytest.fixture(scope="module")
def log(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LogServer]:
    """Yield one log for the whole module. Each test uses its own topics."""
    with LogServer(tmp_path_factory.mktemp("log"), segment_bytes=65536, message_bytes_max=200_000) as server:
        yield server


@pytest.fixture
def admin(log: LogServer) -> Iterator[KafkaAdminClient]:
    client = KafkaAdminClient(bootstrap_servers=log.bootstrap)
    yield client
    client.close()


def create(admin: KafkaAdminClient, name: str, partitions: int = 1, **configs: str) -> None:
    """Create a topic. Underscores in the names of `configs` become dots."""
    topic_configs = {key.replace("_", "."): value for key, value in configs.items()}
    admin.create_topics([NewTopic(name, partitions, 1, topic_configs=topic_configs)])


def send(log: LogServer, topic: str, values: list[bytes], **options: object) -> list[int]:
    """Send `values` to partition 0 with acks=all and return their offsets."""
    producer = KafkaProducer(bootstrap_servers=log.bootstrap, acks="all", **options)
    try:
        futures = [producer.send(topic, value, partition=0) for value in values]
        return [future.get(20).offset for future in futures]
    finally:
        producer.close()


def read(log: LogServer, topic: str, count: int, start: int | None = None) -> list[bytes]:
    """Return at least `count` values of partition 0, starting at offset `start`."""
    consumer = KafkaConsumer(bootstrap_servers=log.bootstrap, auto_offset_reset="earliest")
    try:
        partition = TopicPartition(topic, 0)
        consumer.assign([partition])
        if start is not None:
            consumer.seek(partition, start)
        values: list[bytes] = []

        def enough() -> bool:
            for records in consumer.poll(200).values():
                values.extend(record.value for record in records)
            return len(values) >= count

        until(enough, what=f"{count} records of {topic}")
        return values
    finally:
        consumer.close()


def test_admin_client_creates_lists_describes_grows_and_deletes_topics(log: LogServer, admin: KafkaAdminClient) -> None:
    create(admin, "made", 3, cleanup_policy="compact", max_message_bytes="12345")
    assert "made" in admin.list_topics()
    (described,) = admin.describe_topics(["made"])
    assert len(described["partitions"]) == 3
    assert described["topic_id"]
    with pytest.raises(TopicAlreadyExistsError):
        create(admin, "made")
    admin.create_partitions({"made": NewPartitions(5)})
    assert len(admin.describe_topics(["made"])[0]["partitions"]) == 5
    cluster = admin.describe_cluster()
    assert [broker["port"] for broker in cluster["brokers"]] == [log.port]
    admin.delete_topics(["made"])
    assert "made" not in admin.list_topics()


def test_plain_and_gzip_records_of_idempotent_producer_are_read_in_order(
    log: LogServer, admin: KafkaAdminClient
) -> None:
    create(admin, "plain")
    values = [b"%d" % number for number in range(500)]
    assert send(log, "plain", values[:250]) == list(range(250))
    assert send(log, "plain", values[250:], compression_type="gzip") == list(range(250, 500))
    assert read(log, "plain", 500) == values
    assert read(log, "plain", 100, start=400) == values[400:]


@pytest.mark.extended
def test_topic_with_log_append_time_replaces_the_producer_timestamp(log: LogServer, admin: KafkaAdminClient) -> None:
    create(admin, "timed", message_timestamp_type="LogAppendTime")
    producer = KafkaProducer(bootstrap_servers=log.bootstrap, acks="all")
    sent = producer.send("timed", b"x", partition=0, timestamp_ms=1000).get(10)
    producer.close()
    assert sent.timestamp > 1_600_000_000_000
    consumer = KafkaConsumer(bootstrap_servers=log.bootstrap)
    partition = TopicPartition("timed", 0)
    consumer.assign([partition])
    consumer.seek(partition, 0)
    (records,) = until(lambda: consumer.poll(200), what="the record").values()
    assert (records[0].timestamp, records[0].timestamp_type) == (sent.timestamp, 1)
    found = consumer.offsets_for_times({partition: sent.timestamp})[partition]
    assert (found.offset, found.timestamp) == (0, sent.timestamp)
    assert consumer.offsets_for_times({partition: sent.timestamp + 1})[partition] is None
    consumer.close()


@pytest.mark.extended
def test_oversized_message_is_rejected_and_takes_no_offset(log: LogServer, admin: KafkaAdminClient) -> None:
    create(admin, "small", max_message_bytes="1000")
    producer = KafkaProducer(bootstrap_servers=log.bootstrap, acks="all", retries=0)
    with pytest.raises(MessageSizeTooLargeError):
        producer.send("small", b"x" * 2000, partition=0).get(10)
    producer.close()
    assert send(log, "small", [b"x"]) == [0]


@pytest.mark.extended
def test_delete_records_removes_segments_and_keeps_start_offset_after_restart(
    log: LogServer, admin: KafkaAdminClient
) -> None:
    create(admin, "deleted")
    send(log, "deleted", [b"x" * 10_000] * 40)
    directory = log.directory / "log" / "deleted-0"
    before = len(list(directory.glob("*.log")))
    assert before > 3
    partition = TopicPartition("deleted", 0)
    admin.delete_records({partition: 30})
    assert len(list(directory.glob("*.log"))) < before - 1
    assert len(read(log, "deleted", 10)) == 10
    consumer = KafkaConsumer(bootstrap_servers=log.bootstrap)
    assert consumer.beginning_offsets([partition]) == {partition: 30}
    log.kill()
    log.start()
    assert until(lambda: consumer.beginning_offsets([partition])) == {partition: 30}
    assert consumer.end_offsets([partition]) == {partition: 40}
    consumer.close()
    assert send(log, "deleted", [b"next"]) == [40]


@pytest.mark.extended
def test_alter_configs_applies_valid_values_and_rejects_invalid_ones(log: LogServer, admin: KafkaAdminClient) -> None:
    create(admin, "configured")
    changed = ConfigResource(ConfigResourceType.TOPIC, "configured", configs={"retention.ms": "1234"})
    admin.alter_configs([changed])
    told = str(admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, "configured")]))
    assert "1234" in told
    wrong = ConfigResource(ConfigResourceType.TOPIC, "configured", configs={"retention.ms": "soon"})
    assert "'soon' is not a whole number" in str(admin.alter_configs([wrong]))


@pytest.mark.extended
def test_transactional_producer_fails_to_initialize(log: LogServer) -> None:
    producer = KafkaProducer(bootstrap_servers=log.bootstrap, transactional_id="t")
    with pytest.raises(KafkaError):
        producer.init_transactions()
    producer.close(timeout=1)


def test_aiokafka_produces_consumes_and_commits_offsets(log: LogServer, admin: KafkaAdminClient) -> None:
    create(admin, "aio", 2)

    async def scenario() -> list[bytes]:
        async with AIOKafkaProducer(bootstrap_servers=log.bootstrap, enable_idempotence=True) as producer:
            for number in range(100):
                await producer.send_and_wait("aio", b"%d" % number, partition=number % 2)
        values: list[bytes] = []
        async with AIOKafkaConsumer(
            "aio", bootstrap_servers=log.bootstrap, group_id="aio", auto_offset_reset="earliest"
        ) as consumer:
            async with asyncio.timeout(DEADLINE_S):
                while len(values) < 100:
                    values.append((await consumer.getone()).value)
            await consumer.commit()
        return values

    assert sorted(map(int, asyncio.run(scenario()))) == list(range(100))
    assert {each.offset for each in admin.list_group_offsets("aio")["aio"].values()} == {50}


@pytest.mark.extended
def test_log_closes_and_counts_malformed_connections_and_serves_the_others(
    log: LogServer, admin: KafkaAdminClient
) -> None:
    for data in (
        b"GET / HTTP/1.1\r\n\r\n",
        struct.pack(">i", 2**30) + b"x" * 100,
        b"\0\0\0\x0a\0\0\0\x08" + b"\xff" * 6,
    ):
        with socket.create_connection(("127.0.0.1", log.port), timeout=DEADLINE_S) as connection:
            connection.sendall(data)
            assert connection.recv(1) == b""
    assert admin.list_topics() is not None
    until(lambda: log.status()["requests_malformed"] >= 3, what="the counter")


def read_violations(log: LogServer) -> dict[str, int]:
    """Return the counters that are not zero, after the log has handled all earlier connections."""
    KafkaAdminClient(bootstrap_servers=log.bootstrap).close()
    status = log.fresh_status()
    return {kind.counter: status[kind.counter] for kind in ViolationKind if status[kind.counter]}


@pytest.mark.extended
def test_service_that_connects_to_a_stalled_log_causes_no_warning(tmp_path: Path) -> None:
    with LogServer(tmp_path) as stalled:
        with suspend(stalled.directory, "log"), pytest.raises(RetryError, match="connecting to the log"):
            LogClient(stalled.bootstrap)
        assert read_violations(stalled) == {}


def test_question_for_sasl_mechanisms_causes_no_warning(tmp_path: Path) -> None:
    """A service asks this question when the log stalls after its first answer."""
    with LogServer(tmp_path) as server:
        assert fetch_sasl_mechanisms(KafkaConnection(bootstrap_servers=server.bootstrap), None) == []
        assert read_violations(server) == {}


def test_second_log_on_the_same_directory_exits_and_names_the_owner(log: LogServer) -> None:
    second = LogServer(log.directory)
    second.run_dir = log.directory / "run2"
    with pytest.raises(AssertionError, match=r"in use by process \d+"):
        second.start()


@pytest.mark.extended
def test_log_at_bytes_max_raises_alarm_and_rejects_appends_until_records_are_deleted(tmp_path: Path) -> None:
    with LogServer(tmp_path, bytes_max=100_000, segment_bytes=20_000) as full:
        admin = KafkaAdminClient(bootstrap_servers=full.bootstrap)
        create(admin, "t")
        assert len(send(full, "t", [b"x" * 12_000] * 9, batch_size=0)) == 9
        producer = KafkaProducer(bootstrap_servers=full.bootstrap, acks="all", retry_backoff_ms=50)
        future = producer.send("t", b"late", partition=0)
        until(lambda: full.status()["alarms"], what="the alarm")
        assert not future.is_done
        admin.delete_records({TopicPartition("t", 0): 9})
        assert future.get(20).offset == 9
        until(lambda: not full.status()["alarms"], what="the end of the alarm")
        producer.close()
        admin.close()
