"""Test the Kafka client against the embedded log and Apache Kafka."""

import contextlib
import gc
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest
from kafka.coordinator.base import BaseCoordinator

from edgewater.errors import RetryError, StopError
from edgewater.protocol.shard_tables import first_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_TABLES
from stream_jobs.kafka.client import (
    Assignor,
    GroupMembership,
    LogChangedError,
    LogClient,
    LogProducer,
    MemberSettings,
    ensure_topics,
    membership,
)
from stream_jobs.kafka.client.connecting import create_client
from stream_jobs.kafka.client.kafka_python import RequestFailedError
from tests.support.ports import free_port
from tests.support.services.servers import EmbeddedLog, Kafka
from tests.support.wait import DEADLINE_S, PATIENCE, until

PARTITIONS = 2


@pytest.fixture(scope="module", params=["embedded", "real"])
def bootstrap(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Yield the address of a log that has Edgewater's topics. The tests share it, so each uses its own records."""
    if request.param == "real":
        kafka: Kafka = request.getfixturevalue("kafka_session")
        ensure_topics(kafka.bootstrap_servers, PARTITIONS)
        yield kafka.bootstrap_servers
        return
    directory = tmp_path_factory.mktemp("log")
    with EmbeddedLog(directory / "log", directory / "run") as log:
        ensure_topics(log.bootstrap_servers, PARTITIONS)
        yield log.bootstrap_servers


@pytest.fixture
def client(bootstrap: str) -> Iterator[LogClient]:
    with closing(LogClient(bootstrap)) as found:
        yield found


@pytest.fixture
def producer(bootstrap: str) -> Iterator[LogProducer]:
    with closing(LogProducer(bootstrap)) as found:
        yield found


def test_ensure_topics_keeps_existing_topics_and_their_partition_count(bootstrap: str, client: LogClient) -> None:
    before = client.topic_id(LOG_BATCHES)
    client.ensure_topics(PARTITIONS)
    assert client.topic_id(LOG_BATCHES) == before
    assert len(before) == 32
    assert client.partition_count(LOG_BATCHES) == PARTITIONS
    ensure_topics(bootstrap, 3)
    assert client.partition_count(LOG_BATCHES) == PARTITIONS


@pytest.mark.extended
def test_partitions_are_added_to_both_topics_even_after_an_interrupted_attempt(client: LogClient) -> None:
    client.add_partitions(PARTITIONS)
    assert client.partition_count(LOG_BATCHES) == PARTITIONS
    client._admin.create_partitions({LOG_BATCHES: 3})
    until(lambda: client.partition_count(LOG_BATCHES) == 3, what="the new partition")
    client.ensure_topics(PARTITIONS)
    assert [client.partition_count(topic) for topic in (LOG_BATCHES, LOG_CHECKPOINTS)] == [3, 3]
    client.add_partitions(4)
    assert [client.partition_count(topic) for topic in (LOG_BATCHES, LOG_CHECKPOINTS)] == [4, 4]


def test_running_producer_appends_to_a_partition_that_was_added_later(embedded_log: EmbeddedLog) -> None:
    servers = embedded_log.bootstrap_servers
    ensure_topics(servers, 1)
    with closing(LogProducer(servers)) as producer, closing(LogClient(servers)) as client:
        assert producer.append_now(LOG_BATCHES, 0, None, b"before") == 0
        with pytest.raises(RetryError, match="does not list partition 1"):
            producer.append_now(LOG_BATCHES, 1, None, b"too early")
        client.add_partitions(2)
        assert producer.append_now(LOG_BATCHES, 1, None, b"after") == 0


@pytest.mark.extended
def test_ensure_tables_writes_the_first_shard_table_only_once(client: LogClient, producer: LogProducer) -> None:
    first = client.ensure_tables(PARTITIONS, producer)
    assert client.ensure_tables(PARTITIONS, producer) == first
    assert first[0] == first_table(PARTITIONS)
    assert client.offsets(LOG_TABLES, 0) == (0, 1)


def test_producer_acknowledges_appends_in_order_and_client_reads_them_back(
    client: LogClient, producer: LogProducer
) -> None:
    _, start = client.offsets(LOG_BATCHES, 0)
    answers: list[tuple[int, int, Exception | None]] = []
    all_there = threading.Event()

    def done(offset: int, append_time_ms: int, error: Exception | None) -> None:
        answers.append((offset, append_time_ms, error))
        if len(answers) == 300:
            all_there.set()

    values = [bytes([n % 256]) * (n * 60 + 1) for n in range(300)]
    for value in values:
        producer.append(LOG_BATCHES, 0, b"key", value, done)
    assert all_there.wait(DEADLINE_S)
    assert [offset for offset, _, _ in answers] == list(range(start, start + 300))
    records = list(client.read(LOG_BATCHES, 0, start, start + 300))
    assert [record.value for record in records] == values
    assert {record.key for record in records} == {b"key"}
    assert [record.append_time_ms for record in records] == [time_ms for _, time_ms, _ in answers]
    assert answers[0][1] > 1_600_000_000_000
    assert [record.offset for record in client.read(LOG_BATCHES, 0, start + 7, start + 9)] == [start + 7, start + 8]


@pytest.mark.extended
def test_producer_splits_an_oversized_batch_and_fails_only_the_oversized_record(
    bootstrap: str, client: LogClient
) -> None:
    client._admin.create_topics({"narrow": {"num_partitions": 1, "configs": {"max.message.bytes": "3000"}}})
    until(lambda: client.partition_count("narrow"), what="the topic")
    values, answers = [b"%03d" % n * 100 for n in range(40)] + [bytes(4000)], {}
    with closing(LogProducer(bootstrap, linger_s=0.2)) as producer:
        until(lambda: producer.append_now("narrow", 0, None, b"first") == 0)
        for value in values:
            producer.append("narrow", 0, None, value, lambda *answer, value=value: answers.update({value: answer}))
        until(lambda: len(answers) == len(values), what="an answer for each")
    assert isinstance(answers.pop(values[-1])[2], StopError)
    records = client.read("narrow", 0, 1, len(values))
    assert answers == {record.value: (record.offset, answers[record.value][1], None) for record in records}


@pytest.mark.extended
def test_backlogged_producer_holds_its_records_until_the_backlog_ends(
    bootstrap: str, client: LogClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stream_jobs.kafka.client.producer._BACKLOG_LINGER_S", 10 * DEADLINE_S)
    answers = []
    with (
        closing(LogProducer(bootstrap, linger_s=0.001, delivery_timeout_s=20 * DEADLINE_S)) as producer,
        closing(LogProducer(bootstrap, linger_s=0.1)) as other,
    ):
        first = producer.append_now(LOG_BATCHES, 0, None, b"first")
        producer.set_backlogged(True)
        producer.append(LOG_BATCHES, 0, None, b"held", lambda offset, *_: answers.append(offset))
        assert other.append_now(LOG_BATCHES, 0, None, b"later") == first + 1
        producer.set_backlogged(False)
        assert until(lambda: answers, what="the held record") == [first + 2]
    assert [record.value for record in client.read(LOG_BATCHES, 0, first, first + 3)] == [b"first", b"later", b"held"]


@pytest.mark.extended
def test_producer_fails_each_packed_record_once_when_the_log_is_down(embedded_log: EmbeddedLog) -> None:
    ensure_topics(embedded_log.bootstrap_servers, 1)
    answers = []
    with closing(LogProducer(embedded_log.bootstrap_servers, linger_s=0.2)) as producer:
        producer.append_now(LOG_BATCHES, 0, None, b"first")
        embedded_log.kill()
        with mock.patch.object(producer._producer, "send", wraps=producer._producer.send) as send:
            for n in range(50):
                producer.append(LOG_BATCHES, 0, None, b"value", lambda *answer, n=n: answers.append((n, *answer)))
    until(lambda: len(answers) >= 50, what="an answer for each")
    outcomes = [(n, offset, type(error)) for n, offset, _, error in answers]
    assert outcomes == [(n, -1, RequestFailedError) for n in range(50)]
    assert send.call_count < 5


def test_read_that_was_left_unfinished_can_be_repeated(client: LogClient, producer: LogProducer) -> None:
    offsets = [producer.append_now(LOG_BATCHES, 1, None, b"x") for _ in range(3)]
    assert next(client.read(LOG_BATCHES, 1, offsets[0], offsets[-1] + 1)).offset == offsets[0]
    assert [record.offset for record in client.read(LOG_BATCHES, 1, offsets[0], offsets[-1] + 1)] == offsets


@pytest.mark.extended
def test_reading_deleted_records_or_past_the_end_raises_log_changed_error(
    client: LogClient, producer: LogProducer
) -> None:
    offset, *_ = [producer.append_now(LOG_BATCHES, 1, None, b"x" * 100) for _ in range(10)]
    client.delete_records(LOG_BATCHES, 1, offset + 5)
    assert client.offsets(LOG_BATCHES, 1) == (offset + 5, offset + 10)
    with pytest.raises(LogChangedError, match="deleted already"):
        list(client.read(LOG_BATCHES, 1, offset, offset + 10))
    assert len(list(client.read(LOG_BATCHES, 1, offset + 5, offset + 10))) == 5
    with closing(LogClient(client._connection, timeout_s=PATIENCE)) as hasty, pytest.raises(LogChangedError):
        list(hasty.read(LOG_BATCHES, 1, offset + 5, offset + 12))


@pytest.mark.extended
def test_client_and_producer_raise_retry_error_when_the_log_is_unreachable() -> None:
    nowhere = f"127.0.0.1:{free_port()}"
    with pytest.raises(RetryError):
        LogClient(nowhere)
    with pytest.raises(RetryError):
        LogProducer(nowhere)


@pytest.mark.extended
def test_connection_count_of_producer_and_client_rises_only_when_the_log_restarts(tmp_path: Path) -> None:
    """Callers compare the count to tell a response of the restarted log from one sent before the restart."""
    answers: list[tuple[int, int]] = []
    answered = threading.Event()
    with EmbeddedLog(tmp_path / "log", tmp_path / "run") as log:
        ensure_topics(log.bootstrap_servers, 1)
        with (
            closing(LogProducer(log.bootstrap_servers)) as producer,
            closing(LogClient(log.bootstrap_servers)) as client,
        ):

            def append() -> None:
                def done(offset: int, _time_ms: int, error: Exception | None) -> None:
                    assert error is None
                    answers.append((offset, producer.connections))
                    answered.set()

                answered.clear()
                producer.append(LOG_BATCHES, 0, None, b"x", done)
                assert answered.wait(DEADLINE_S)

            def asked() -> int:
                client.offsets(LOG_BATCHES, 0)
                list(client.read(LOG_BATCHES, 0, 0, 1))
                return client.connections

            def asked_again() -> int:
                # The client raises RetryError during kafka-python's reconnect backoff.
                with contextlib.suppress(RetryError):
                    return asked()
                return 0

            for _ in range(3):
                append()
            before = asked()
            assert asked() == before
            log.kill()
            log.start()
            append()
            append()
            assert until(asked_again, what="the log's answer") > before
    assert [offset for offset, _ in answers] == [0, 1, 2, 3, 4]
    first, *others = (connections for _, connections in answers)
    assert others[:2] == [first, first]
    assert others[2] == others[3] > first


@pytest.mark.extended
def test_group_member_leaks_no_errors_while_the_log_is_paused_and_then_rejoins(
    embedded_log: EmbeddedLog, record_property
) -> None:
    ensure_topics(embedded_log.bootstrap_servers, 1)
    settings = MemberSettings(
        connection=embedded_log.bootstrap_servers, client_id="still", group="still", topic=LOG_SHARDS,
        name="one", session_timeout_s=2.0,
    )  # fmt: skip
    assignor = Assignor("all", bytes, lambda members: dict.fromkeys(members, b"all"))
    member = GroupMembership(settings, assignor, lambda: None)
    member.start()
    try:
        until(lambda: member.state == "joined", what="the group")
        joined_s = time.monotonic()
        until(lambda: time.monotonic() - joined_s > 1.5, what="a fetch that was under way to return")
        embedded_log.process.signal(signal.SIGSTOP)
        began_s, used_s = time.monotonic(), time.process_time()
        until(lambda: time.monotonic() - began_s > 4.0, what="a while without the log")
        used_s = time.process_time() - used_s
        left = sum(type(each).__name__ == "KafkaTimeoutError" for each in gc.get_objects())
        embedded_log.process.signal(signal.SIGCONT)
        assert left < 500, f"{left} errors are kept"
        record_property("group member without its log for 4 s, CPU, s", used_s)
        until(lambda: member.state == "joined" and member.latest is not None, what="the group again")
    finally:
        embedded_log.process.signal(signal.SIGCONT)
        member.close()


@pytest.mark.extended
def test_group_member_completes_a_join_that_takes_longer_than_a_poll(embedded_log: EmbeddedLog, monkeypatch) -> None:
    """A rejoin is caused first by the leader learning the topic's partitions late, and then by a second member."""
    ensure_topics(embedded_log.bootstrap_servers, 1)
    consumers = []

    def noted(make, connection, **configs):
        client = create_client(make, connection, **configs)
        consumers.append(client)
        return client

    def member(name):
        settings = MemberSettings(
            connection=embedded_log.bootstrap_servers, client_id=name, group="slow", topic=LOG_SHARDS,
            name=name, session_timeout_s=4 * PATIENCE,
        )  # fmt: skip
        assignor = Assignor("count", bytes, lambda members: dict.fromkeys(members, b"%d" % len(members)))
        started = GroupMembership(settings, assignor, lambda: None)
        started.start()
        return closing(started)

    async def slow_join(coordinator, join=BaseCoordinator._do_join_and_sync_async):
        assignment = await join(coordinator)
        await coordinator._manager._net.sleep(0.15)
        return assignment

    monkeypatch.setattr(membership, "create_client", noted)
    monkeypatch.setattr(BaseCoordinator, "_do_join_and_sync_async", slow_join)
    with member("one") as one:
        generation, _ = until(lambda: one.latest, what="the group")
        consumers[0]._coordinator._assignment_snapshot = {}
        until(lambda: one.latest[0] > generation, what="a generation that knows the partitions")
        with member("two") as two:
            until(lambda: one.latest == two.latest and one.latest[1] == b"2", what="a generation of both")
