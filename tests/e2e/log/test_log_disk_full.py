"""Test the log on a small tmpfs that its own records fill up."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import NewTopic

from tests.support.required import requires
from tests.support.services.log_server import LogServer
from tests.support.wait import DEADLINE_S, until

PARTITION = TopicPartition("t", 0)
RECORDS = 4000
SIZE = 1000


@pytest.fixture
def small(tmp_path: Path) -> Iterator[LogServer]:
    """Yield a log whose directory holds 2.5 MiB. Its status file is on another file system."""
    requires("small-disk")
    disk = tmp_path / "log"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2560k", "tmpfs", disk], check=True)
    try:
        with LogServer(tmp_path, segment_bytes=65536, maintenance_interval_ms=200) as server:
            yield server
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)


@pytest.mark.extended
def test_log_on_full_disk_raises_alarm_loses_nothing_and_resumes_after_deletion(small: LogServer) -> None:
    admin = KafkaAdminClient(bootstrap_servers=small.bootstrap)
    admin.create_topics([NewTopic("t", 1, 1)])
    producer = KafkaProducer(
        bootstrap_servers=small.bootstrap,
        acks="all",
        retry_backoff_ms=100,
        reconnect_backoff_ms=50,
        reconnect_backoff_max_ms=200,
        delivery_timeout_ms=110_000,
    )
    futures = [producer.send("t", b"%d " % number + b"x" * SIZE) for number in range(RECORDS)]
    until(lambda: any("No space left" in each for each in small.status()["alarms"]), what="the alarm")
    taken = sum(future.is_done and future.succeeded() for future in futures)
    assert 500 < taken < RECORDS
    small.kill()
    small.start()
    assert read(small, 0)[:taken] == list(range(taken)), "what was acknowledged is there"
    # Delete all but the last records, to show that those are retained.
    until(
        lambda: any("No space left" in each for each in small.status()["alarms"]), what="the alarm, after the restart"
    )
    deleted = 0
    while deleted < RECORDS - 1500:
        end = until(lambda deleted=deleted: (at := len(read(small, deleted))) > 500 and deleted + at, what="more")
        deleted = end - 100
        admin.close()
        admin = KafkaAdminClient(bootstrap_servers=small.bootstrap)
        assert admin.delete_records({PARTITION: deleted})[PARTITION]["low_watermark"] == deleted
    producer.flush(DEADLINE_S)
    assert [future.get(20).offset for future in futures] == list(range(RECORDS)), "each once, in order"
    assert read(small, deleted) == list(range(deleted, RECORDS))
    until(lambda: small.status()["alarms"] == [], what="no alarm any more")
    producer.close(timeout=5)
    admin.close()


def read(log: LogServer, start: int) -> list[int]:
    """Return the numbers in the records from offset `start` to the current end."""
    consumer = KafkaConsumer(bootstrap_servers=log.bootstrap, reconnect_backoff_ms=50)
    consumer.assign([PARTITION])
    end = consumer.end_offsets([PARTITION])[PARTITION]
    consumer.seek(PARTITION, start)
    found: list[int] = []

    def complete() -> bool:
        for records in consumer.poll(100).values():
            found.extend(int(record.value.split()[0]) for record in records)
        return bool(consumer.position(PARTITION) >= end)

    until(complete, what="the end")
    consumer.close()
    return found
