"""Test Faust on both logs: a table with a changelog, two workers, a rebalance, a kill and the takeover.

The workers (counting_app.py) report when they are ready. Counts are read from the output topic and the changelog.

Faust runs without standby replicas. With them, a worker that takes over a standby partition may wait forever for
changelog records that it has already read (Faust 0.15.3 on Apache Kafka).
"""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition

from tests.support.wait import DEADLINE_S, until

from .conftest import Log
from .kafka_python import made, producing
from .matrix import shows

APP = Path(__file__).with_name("counting_app.py")
PARTITIONS = 4
KEYS = [f"k{number}" for number in range(12)]


class Worker:
    """One process of the application."""

    def __init__(self, log: Log, name: str, directory: Path, number: int) -> None:
        self.output = directory / f"worker-{number}.log"
        self._directory = directory / str(number)
        self._directory.mkdir()
        # Nothing listens on the port. It is part of the worker's name, which must be unique.
        names = ["--web-host", "127.0.0.1", "--web-port", str(6066 + number)]
        arguments = [log.bootstrap, name, str(PARTITIONS), str(self._directory), "worker", "--without-web", *names]
        with self.output.open("wb") as output:
            self.process = subprocess.Popen(
                [sys.executable, str(APP), *arguments, "-l", "info"],
                cwd=self._directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
            )  # fmt: skip

    def has(self, partitions: int) -> bool:
        """Return whether the worker last reported this many partitions."""
        assert self.process.poll() is None, self.output.read_text("utf-8")[-4000:]
        ready = self._directory / "ready.json"
        return ready.exists() and len(json.loads(ready.read_text("utf-8"))) == partitions

    def end(self, *, kill: bool) -> int:
        """Stop the worker with SIGKILL or SIGTERM, and return its exit status."""
        if kill:
            self.process.kill()
        else:
            self.process.terminate()
        return self.process.wait(DEADLINE_S)


class CountingScenario:
    """Tracks the records sent to the application and the counts that it has produced."""

    def __init__(self, log: Log, name: str, producer: KafkaProducer, directory: Path) -> None:
        self.log, self.name, self.directory = log, name, directory
        self.sent = dict.fromkeys(KEYS, 0)
        self.counted: dict[str, int] = {}
        self.workers: list[Worker] = []
        self._producer = producer
        self._output = KafkaConsumer(bootstrap_servers=log.bootstrap, auto_offset_reset="earliest")
        self._output.assign([TopicPartition(f"{name}-output", number) for number in range(PARTITIONS)])

    def start(self) -> Worker:
        """Start another worker."""
        self.workers.append(Worker(self.log, self.name, self.directory, len(self.workers)))
        return self.workers[-1]

    def send(self, each: int) -> None:
        """Send this many more records for each key."""
        for number, key in enumerate(KEYS):
            for _ in range(each):
                self._producer.send(f"{self.name}-input", b"x", key=key.encode(), partition=number % PARTITIONS)
            self.sent[key] += each
        self._producer.flush(DEADLINE_S)

    def all_counted(self) -> bool:
        """Read more output, and return whether every key's count has reached the number sent."""
        for records in self._output.poll(100).values():
            for record in records:
                key = record.key.decode()
                self.counted[key] = max(self.counted.get(key, 0), int(record.value))
        return all(self.counted.get(key, 0) >= count for key, count in self.sent.items())

    def all_read(self) -> bool:
        """Read more output, and return whether all of it has been read."""
        places = list(self._output.assignment())
        ends = self._output.end_offsets(places)
        self.all_counted()
        return all(self._output.position(place) >= end for place, end in ends.items())

    def changelog(self) -> dict[str, int]:
        """Return the table as a worker would restore it."""
        topic = f"{self.name}-counts-changelog"
        partitions = [TopicPartition(topic, number) for number in range(PARTITIONS)]
        table: dict[str, int] = {}
        self._output.assign(partitions)
        ends = self._output.end_offsets(partitions)
        self._output.seek_to_beginning()

        def read() -> bool:
            for records in self._output.poll(100).values():
                table.update({json.loads(record.key): int(record.value) for record in records})
            return all(self._output.position(partition) >= end for partition, end in ends.items())

        until(read, what="the end of the changelog")
        return table

    def close(self) -> None:
        """Stop the running workers."""
        for worker in self.workers:
            if worker.process.poll() is None:
                worker.end(kill=True)
        self._output.close()


@pytest.fixture
def scenario(
    any_log: Log, admin: KafkaAdminClient, fresh: Callable[[str], str], tmp_path: Path
) -> Iterator[CountingScenario]:
    """A separate application with its own topics."""
    name = fresh("counting")
    made(admin, f"{name}-input", PARTITIONS)
    made(admin, f"{name}-output", PARTITIONS)
    with producing(any_log) as producer:
        scenario = CountingScenario(any_log, name, producer, tmp_path)
        try:
            yield scenario
        finally:
            scenario.close()


@pytest.mark.extended
@shows("Faust (aiokafka)", "table with changelog; two workers; rebalance; kill -9 and take-over")
def test_counts_are_exact_until_a_worker_is_killed_and_complete_afterwards(scenario: CountingScenario) -> None:
    first = scenario.start()
    until(lambda: first.has(4), what="the first worker alone")
    scenario.send(30)
    until(scenario.all_counted, what="counts of one worker")
    second = scenario.start()
    until(lambda: first.has(2) and second.has(2), what="two workers with half the partitions each")
    scenario.send(30)
    until(scenario.all_counted, what="counts of two workers")
    assert scenario.counted == scenario.sent
    scenario.send(30)
    first.end(kill=True)
    scenario.send(30)
    until(lambda: second.has(4), what="the second worker to take over")
    until(scenario.all_counted, what="counts after the take-over")
    assert second.end(kill=False) == 0, second.output.read_text("utf-8")[-4000:]
    # Repeated counts may still be in transit when every record has been counted once.
    until(scenario.all_read, what="the end of the output")
    # At least once: only records read since the last rebalance and not committed are counted again.
    assert all(count <= scenario.sent[key] + 60 for key, count in scenario.counted.items()), scenario.counted
    assert scenario.changelog() == scenario.counted
