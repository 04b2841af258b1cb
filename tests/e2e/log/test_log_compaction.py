"""Test compaction, retention and DeleteRecords in a log process that is killed."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka import errors as kafka_errors
from kafka.admin import ConfigResource, ConfigResourceType, NewTopic

from edgewater_server.brokers.log_server.segment import PREALLOCATE_BYTES
from tests.support.services.log_server import LogServer
from tests.support.wait import DEADLINE_S, until

POINTS = [
    "log.compaction.written",
    "log.compaction.renamed",
    "log.compaction.removing",
    "log.compaction.settled",
    "log.compaction.noted",
]
COMPACTED = {"cleanup.policy": "compact", "segment.bytes": "65536", "min.cleanable.dirty.ratio": "0.1"}
PARTITION = TopicPartition("t", 0)
KEYS, ROUNDS = 20, 60
SIZE = 300


def make_topic(log: LogServer, configs: dict[str, str]) -> None:
    """Create the topic `t` with one partition."""
    admin = KafkaAdminClient(bootstrap_servers=log.bootstrap)
    admin.create_topics([NewTopic("t", 1, 1, topic_configs=configs)])
    admin.close()


@contextmanager
def producing(log: LogServer) -> Iterator[KafkaProducer]:
    """Yield a producer with acks=all that reconnects quickly."""
    producer = KafkaProducer(
        bootstrap_servers=log.bootstrap,
        acks="all",
        reconnect_backoff_ms=50,
        reconnect_backoff_max_ms=200,
        retry_backoff_ms=50,
        batch_size=4096,
    )
    try:
        yield producer
    finally:
        producer.close(timeout=5)


def read_all(log: LogServer) -> dict[int, tuple[bytes, bytes | None]]:
    """Return (key, value) by offset for the whole partition. Assert that no offset occurs twice."""
    consumer = KafkaConsumer(bootstrap_servers=log.bootstrap, reconnect_backoff_ms=50)
    consumer.assign([PARTITION])
    consumer.seek_to_beginning()
    end = consumer.end_offsets([PARTITION])[PARTITION]
    found: dict[int, tuple[bytes, bytes | None]] = {}

    def complete() -> bool:
        for records in consumer.poll(100).values():
            for record in records:
                assert record.offset not in found
                found[record.offset] = (record.key, record.value)
        return bool(consumer.position(PARTITION) >= end)

    until(complete, what="the end")
    consumer.close()
    return found


@pytest.mark.extended
@pytest.mark.parametrize("point", POINTS)
def test_log_killed_during_compaction_keeps_the_last_value_of_each_key_at_its_offset(
    tmp_path: Path, point: str
) -> None:
    with LogServer(tmp_path, maintenance_interval_ms=300) as log:
        log.stop()
        os.environ["EDGEWATER_CRASH_POINT"] = point
        try:
            log.start()
        finally:
            del os.environ["EDGEWATER_CRASH_POINT"]
        make_topic(log, COMPACTED)
        written: dict[int, tuple[bytes, bytes]] = {}
        with producing(log) as producer:
            futures = []
            for number in range(ROUNDS):
                for key in range(KEYS):
                    value = b"%d " % number + b"x" * SIZE
                    futures.append((b"k%d" % key, value, producer.send("t", value, key=b"k%d" % key)))
            until(lambda: not log.product.alive, what=f"the kill at {point}")
            log.start()
            for key, value, future in futures:
                written[future.get(30).offset] = (key, value)
        assert sorted(written) == list(range(KEYS * ROUNDS))
        last = {key: offset for offset, (key, _) in sorted(written.items())}
        until(lambda: len(read_all(log)) < len(written) / 2, what="compaction", poll_s=0.3)
        assert log.status()["alarms"] == []
        found = read_all(log)
        assert found.items() <= written.items()
        assert set(last.values()) <= found.keys()
        directory = tmp_path / "log" / "t-0"
        until(
            lambda: {path.suffix or path.name for path in directory.iterdir()} <= {".log", ".seal", "synced"},
            what="nothing unfinished is left",
        )

        def counted() -> bool:
            stored = sum(path.stat().st_size for path in directory.glob("*.log"))
            return 0 <= stored - int(log.status()["bytes"]) <= PREALLOCATE_BYTES

        until(counted, what="the bytes of all files in the status")


@pytest.mark.extended
def test_delete_records_frees_disk_survives_sigkill_and_rejects_invalid_offsets(tmp_path: Path) -> None:
    with LogServer(tmp_path, segment_bytes=65536) as log:
        make_topic(log, {})
        admin = KafkaAdminClient(bootstrap_servers=log.bootstrap)
        with producing(log) as producer:
            for number in range(1000):
                producer.send("t", b"%d " % number + b"x" * 500)
            producer.flush(DEADLINE_S)

        def on_disk() -> int:
            try:
                return sum(path.stat().st_size for path in (tmp_path / "log" / "t-0").glob("*.log"))
            except FileNotFoundError:  # A segment was deleted between glob() and stat().
                return on_disk()

        before = on_disk()
        assert admin.delete_records({PARTITION: 500})[PARTITION]["low_watermark"] == 500
        assert on_disk() < 0.6 * before
        log.kill()
        log.start()
        assert min(read_all(log)) == 500
        admin.close()
        admin = KafkaAdminClient(bootstrap_servers=log.bootstrap)
        for wrong in (1001, -2):
            with pytest.raises(kafka_errors.OffsetOutOfRangeError):
                admin.delete_records({PARTITION: wrong})
        assert admin.delete_records({PARTITION: -1})[PARTITION]["low_watermark"] == 1000
        until(lambda: on_disk() == 0, what="an empty disk")
        log.kill()
        log.start()
        assert read_all(log) == {}
        with producing(log) as producer:
            assert producer.send("t", b"next").get(20).offset == 1000
        admin.close()


def test_retention_deletes_and_counts_segments_only_in_topics_that_set_it(tmp_path: Path) -> None:
    with LogServer(tmp_path, segment_bytes=65536, maintenance_interval_ms=100) as log:
        make_topic(log, {"retention.bytes": "200000"})
        admin = KafkaAdminClient(bootstrap_servers=log.bootstrap)
        admin.create_topics([NewTopic("kept", 1, 1)])
        with producing(log) as producer:
            for _ in range(1000):
                producer.send("t", b"x" * 1000)
                producer.send("kept", b"x" * 1000)
            producer.flush(DEADLINE_S)
        stored = tmp_path / "log" / "t-0"
        until(lambda: sum(path.stat().st_size for path in stored.glob("*.log")) < 280_000, what="retention by size")
        left = len(read_all(log))
        until(lambda: log.status()["records_expired"] == 1000 - left, what="the count")
        resource = ConfigResource(ConfigResourceType.TOPIC, "t", {"retention.ms": "1"})
        admin.alter_configs([resource], incremental=True)
        until(lambda: log.status()["records_expired"] == 1000, what="retention by age")
        assert read_all(log) == {}
        assert sum(path.stat().st_size for path in (tmp_path / "log" / "kept-0").glob("*.log")) > 1_000_000
        admin.close()
    assert json.loads((tmp_path / "run" / "log.json").read_text())["alarms"] == []
