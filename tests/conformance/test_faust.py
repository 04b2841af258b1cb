"""Faust on both logs: a table with its changelog, two workers, a rebalance, a kill, and the take-over.

The workers say when they are ready (counting_app.py); counts are read from the output topic and from the changelog.
Faust runs without standby replicas: with them a worker may wait for ever, when a standby partition becomes its own, for
changelog records that it has read already (Faust 0.15.3 on Apache Kafka).
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition

from tests.kit.wait import DEADLINE_S, until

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
        # Nothing listens at the port: it is a part of the worker's name, which has to be its own.
        names = ["--web-host", "127.0.0.1", "--web-port", str(6066 + number)]
        arguments = [log.bootstrap, name, str(PARTITIONS), str(self._directory), "worker", "--without-web", *names]
        with self.output.open("wb") as output:
            self.process = subprocess.Popen(
                [sys.executable, str(APP), *arguments, "-l", "info"],
                cwd=self._directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
            )  # fmt: skip

    def has(self, partitions: int) -> bool:
        """Whether it last said that it reads that many."""
        assert self.process.poll() is None, self.output.read_text("utf-8")[-4000:]
        ready = self._directory / "ready.json"
        return ready.exists() and len(json.loads(ready.read_text("utf-8"))) == partitions

    def end(self, *, kill: bool) -> int:
        """kill -9 or SIGTERM, and the exit status."""
        if kill:
            self.process.kill()
        else:
            self.process.terminate()
        return self.process.wait(DEADLINE_S)


class Story:
    """What was sent and what was counted."""

    def __init__(self, log: Log, name: str, producer: KafkaProducer, directory: Path) -> None:
        self.log, self.name, self.directory = log, name, directory
        self.sent = dict.fromkeys(KEYS, 0)
        self.counted: dict[str, int] = {}
        self.workers: list[Worker] = []
        self._producer = producer
        self._output = KafkaConsumer(bootstrap_servers=log.bootstrap, auto_offset_reset="earliest")
        self._output.assign([TopicPartition(f"{name}-output", number) for number in range(PARTITIONS)])

    def start(self) -> Worker:
        """One more worker."""
        self.workers.append(Worker(self.log, self.name, self.directory, len(self.workers)))
        return self.workers[-1]

    def send(self, each: int) -> None:
        """That many more records for each key."""
        for number, key in enumerate(KEYS):
            for _ in range(each):
                self._producer.send(f"{self.name}-input", b"x", key=key.encode(), partition=number % PARTITIONS)
            self.sent[key] += each
        self._producer.flush(DEADLINE_S)

    def all_counted(self) -> bool:
        """Read on; whether every key's count is at least what was sent."""
        for records in self._output.poll(100).values():
            for record in records:
                key = record.key.decode()
                self.counted[key] = max(self.counted.get(key, 0), int(record.value))
        return all(self.counted.get(key, 0) >= count for key, count in self.sent.items())

    def all_read(self) -> bool:
        """Read on; whether nothing is left of what the workers said."""
        places = list(self._output.assignment())
        ends = self._output.end_offsets(places)
        self.all_counted()
        return all(self._output.position(place) >= end for place, end in ends.items())

    def changelog(self) -> dict[str, int]:
        """The table as a worker would restore it."""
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
        """End what runs."""
        for worker in self.workers:
            if worker.process.poll() is None:
                worker.end(kill=True)
        self._output.close()


@pytest.fixture
def story(any_log: Log, admin: KafkaAdminClient, fresh: Callable[[str], str], tmp_path: Path) -> Iterator[Story]:
    """An application of its own, with its topics."""
    name = fresh("counting")
    made(admin, f"{name}-input", PARTITIONS)
    made(admin, f"{name}-output", PARTITIONS)
    with producing(any_log) as producer:
        story = Story(any_log, name, producer, tmp_path)
        try:
            yield story
        finally:
            story.close()


@pytest.mark.long
@shows("Faust (aiokafka)", "table with changelog; two workers; rebalance; kill -9 and take-over")
def test_two_workers_one_killed(story: Story) -> None:
    """Counts are exact while nobody is killed; after a kill none is missing, and the changelog has the same table."""
    first = story.start()
    until(lambda: first.has(4), what="the first worker alone")
    story.send(30)
    until(story.all_counted, what="counts of one worker")
    second = story.start()
    until(lambda: first.has(2) and second.has(2), what="two workers with half the partitions each")
    story.send(30)
    until(story.all_counted, what="counts of two workers")
    assert story.counted == story.sent
    story.send(30)
    first.end(kill=True)
    story.send(30)
    until(lambda: second.has(4), what="the second worker to take over")
    until(story.all_counted, what="counts after the take-over")
    assert second.end(kill=False) == 0, second.output.read_text("utf-8")[-4000:]
    # What counts again may still be on its way when everything has counted once.
    until(story.all_read, what="the end of the output")
    # At least once: what was read since the last rebalance and not committed counts again, and only that.
    assert all(count <= story.sent[key] + 60 for key, count in story.counted.items()), story.counted
    assert story.changelog() == story.counted
