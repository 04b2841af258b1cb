"""Test when a consumer of the embedded log receives records."""

from contextlib import closing
from pathlib import Path

from edgewater.protocol.topics import LOG_BATCHES
from stream_jobs.kafka.client import LogProducer, ensure_topics
from stream_jobs.kafka.client.kafka_python import KafkaConsumer, TopicPartition
from tests.support.services.log_thread import log_thread
from tests.support.wait import DEADLINE_S


def test_waiting_fetch_returns_a_new_record_at_once_whatever_its_size(tmp_path: Path, monkeypatch) -> None:
    """A record larger than the fetch limit must be returned too, or the consumer would wait forever."""
    # The fetch outlasts the deadline, so only the record can end it.
    fetch_ms = round(2000 * DEADLINE_S)
    monkeypatch.setattr("edgewater_server.brokers.log_server.handlers.produce_fetch.WAIT_MAX_S", fetch_ms / 1000)
    partitions = [TopicPartition(LOG_BATCHES, number) for number in range(2)]
    with log_thread(tmp_path) as log:
        ensure_topics(log.bootstrap_servers, len(partitions))
        consumer = KafkaConsumer(
            bootstrap_servers=log.bootstrap_servers, fetch_max_wait_ms=fetch_ms, max_partition_fetch_bytes=100,
            request_timeout_ms=2 * fetch_ms, connections_max_idle_ms=3 * fetch_ms,
            auto_offset_reset="earliest", enable_auto_commit=False,
        )  # fmt: skip
        with closing(consumer), closing(LogProducer(log.bootstrap_servers)) as producer:
            consumer.assign(partitions)
            assert consumer.poll(timeout_ms=200) == {}
            producer.append_now(LOG_BATCHES, 1, None, b"x" * 1000)
            found = consumer.poll(timeout_ms=1000 * DEADLINE_S)
            assert {key.partition: len(records) for key, records in found.items()} == {1: 1}
