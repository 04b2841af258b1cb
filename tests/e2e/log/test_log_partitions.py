"""Test the embedded log with many partitions and with a low limit on open files."""

import contextlib
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Self

import pytest
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import NewTopic
from kafka.errors import PolicyViolationError

from tests.support.services.log_server import LogServer
from tests.support.services.log_wire import Wire, open_files, rss_bytes
from tests.support.wait import DEADLINE_S, until

TOPICS, PARTITIONS = 4, 250


class LimitedLog(LogServer):
    """A log with a hard limit of `files` open files and an initial soft limit of `soft`."""

    def __init__(self, directory: Path, files: int, soft: int, **settings: object) -> None:
        super().__init__(directory, **settings)
        self.files, self.soft = files, soft

    def _command(self) -> list[str]:
        limits = f'ulimit -S -n {min(self.soft, self.files)}; ulimit -H -n {self.files}; exec "$@"'
        return ["/bin/sh", "-c", limits, "sh", *super()._command()]


class Waiting:
    """A thread that sends ApiVersions requests in a loop and records the longest response time."""

    def __init__(self, port: int) -> None:
        self.longest_s = 0.0
        self._wire = Wire(port)
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        while not self._ended.is_set():
            began_s = time.monotonic()
            self._wire.api_versions()
            self.longest_s = max(self.longest_s, time.monotonic() - began_s)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()
        self._wire.close()


@contextlib.contextmanager
def admin_of(log: LogServer) -> Iterator[KafkaAdminClient]:
    client = KafkaAdminClient(bootstrap_servers=log.bootstrap)
    try:
        yield client
    finally:
        client.close()


def limit_of(pid: int) -> tuple[int, int]:
    """Return the soft and hard limits on open files of a process."""
    (line,) = [
        each
        for each in Path(f"/proc/{pid}/limits").read_text("ascii").splitlines()
        if each.startswith("Max open files")
    ]
    return int(line.split()[3]), int(line.split()[4])


@pytest.mark.extended
def test_log_with_1000_partitions_serves_every_record_before_and_after_sigkill(tmp_path: Path, record_property) -> None:
    names = [f"wide-{number}" for number in range(TOPICS)]
    everywhere = [TopicPartition(name, number) for name in names for number in range(PARTITIONS)]
    expected = {each: [b"%s %d %d" % (each.topic.encode(), each.partition, n) for n in range(3)] for each in everywhere}
    with LimitedLog(tmp_path, files=2048, soft=256, partitions_max=1000, connections_max=500) as log:
        pid, base = log.product.pid, rss_bytes(log.product.pid)
        began_s = time.monotonic()
        with admin_of(log) as admin, Waiting(log.port) as waiting:
            admin.create_topics([NewTopic(name, PARTITIONS, 1) for name in names])
            made_s = time.monotonic() - began_s
            with pytest.raises(PolicyViolationError):
                admin.create_topics([NewTopic("beyond", 1, 1)])
        record_property("log, creating 1,000 partitions, longest wait of others, s", waiting.longest_s)
        assert limit_of(pid) == (2048, 2048), "the soft limit is raised"
        assert log.status()["alarms"] == []
        began_s = time.monotonic()
        producer = KafkaProducer(bootstrap_servers=log.bootstrap, acks="all", linger_ms=20)
        sent = [
            (each, producer.send(each.topic, value, partition=each.partition))
            for n in range(3)
            for each in everywhere
            for value in [expected[each][n]]
        ]
        producer.flush(DEADLINE_S)
        offsets: dict[TopicPartition, list[int]] = {}
        for each, future in sent:
            offsets.setdefault(each, []).append(future.get(0).offset)
        producer.close()
        sent_s = time.monotonic() - began_s
        assert all(found == [0, 1, 2] for found in offsets.values())
        assert len(offsets) == 1000
        began_s = time.monotonic()
        assert read_all(log, everywhere) == expected
        read_s = time.monotonic() - began_s
        files, grown = open_files(pid), rss_bytes(pid) - base
        assert 1000 < files < 1000 + 64
        log.kill()
        log.start()
        assert read_all(log, everywhere) == expected
        assert open_files(log.product.pid) < 1000 + 64
    print(
        f"figure: 1,000 partitions: created in {made_s:.1f} s while others waited {waiting.longest_s:.2f} s at most, "
        f"3,000 records sent in {sent_s:.1f} s and read in {read_s:.1f} s, {files} files, "
        f"{grown / 1000 / 1024:.1f} KiB each"
    )


def read_all(log: LogServer, everywhere: list[TopicPartition]) -> dict[TopicPartition, list[bytes]]:
    """Read three records from each partition and return their values in order."""
    found: dict[TopicPartition, list[bytes]] = {each: [] for each in everywhere}
    consumer = KafkaConsumer(bootstrap_servers=log.bootstrap, auto_offset_reset="earliest", max_poll_records=5000)
    try:
        consumer.assign(everywhere)

        def all_read() -> bool:
            for each, records in consumer.poll(500).items():
                found[TopicPartition(each.topic, each.partition)] += [record.value for record in records]
            return sum(map(len, found.values())) >= 3 * len(everywhere)

        until(all_read)
    finally:
        consumer.close()
    return found


@pytest.mark.extended
def test_log_with_low_open_file_limit_lowers_its_limits_or_fails_to_start(tmp_path: Path) -> None:
    with LimitedLog(tmp_path, files=200, soft=100) as log, contextlib.ExitStack() as stack:
        (alarm,) = log.status()["alarms"]
        assert "limit on open files of 200 is below the 3064" in alarm
        assert "they are 102 and 34" in alarm
        with admin_of(log) as admin:
            admin.create_topics([NewTopic("fits", 102, 1)])
            with pytest.raises(PolicyViolationError):
                admin.create_topics([NewTopic("beyond", 1, 1)])
        until(lambda: log.status()["connections"] == 0)
        wires = [stack.enter_context(Wire(log.port)) for _ in range(34)]
        for number, wire in enumerate(wires):
            assert wire.append("fits", [b"x"], number) == 0
        with Wire(log.port) as beyond:
            assert beyond.is_closed_by_log()
        for number, wire in enumerate(wires):
            assert wire.read("fits", number)
        assert open_files(log.product.pid) <= 200
        assert log.stop() == 0
        log.files = 150
        log.product.command = log._command()
        log.product.start()
        assert log.product.wait() == 1
        assert "has 102 partitions and needs 170 open files; the limit is 150: raise it" in log.product.tail()
        log.files = 90
        log.product.command = log._command()
        log.product.start()
        assert log.product.wait() == 1
        assert "more partitions than the limit on open files of 90 allows; raise it" in log.product.tail()
