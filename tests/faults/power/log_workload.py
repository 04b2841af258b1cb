"""A workload for power loss tests of the embedded Kafka server.

Acknowledged records must be readable once and in order, followed by at most a prefix of the others. Topics must be
complete.
"""

import asyncio
import copy
import random
import sqlite3
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from edgewater_server.brokers.log_server.error_codes import ProtocolError
from edgewater_server.brokers.log_server.group_commit import GroupCommitter, run_sync_job
from edgewater_server.brokers.log_server.maintenance import LogMaintenance
from edgewater_server.brokers.log_server.partition import LogPartition
from edgewater_server.brokers.log_server.settings import LogSettings
from edgewater_server.brokers.log_server.store import LogStore
from tests.unit.edgewater_server.brokers.log_server.log_compacting import Clock, Kept, read_all
from tests.unit.edgewater_server.brokers.log_server.log_records import make_batch

PLAIN = {"segment.bytes": "4096"}
COMPACTED = {**PLAIN, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"}
PARTITIONS_MAX = 3


@dataclass
class PartitionModel:
    """The appended records by offset, the acknowledged offset, and the partition's start and end."""

    written: Kept = field(default_factory=dict)
    end: int = 0
    acknowledged: int = 0
    start: int = 0
    requested_start: int = 0
    refused: list[int] = field(default_factory=list)


@dataclass
class TopicModel:
    """The expected state of a topic. `state` is "creating", "complete" or "deleting"."""

    compacted: bool
    partitions: list[PartitionModel]
    promised_partitions: int
    state: str = "creating"


class LogWorkload:
    """A `Workload` for the embedded log's store and maintenance. It calls the product's `run_sync_job` itself."""

    def __init__(self, generator: random.Random) -> None:
        self._random = generator
        self._topics: dict[str, TopicModel] = {}
        self._number = 0
        self._clock = Clock()
        self._running: tuple[LogStore, GroupCommitter, asyncio.AbstractEventLoop, LogMaintenance] | None = None
        self._producer = 0

    # -- the component -----------------------------------------------------------------------------------------------

    def _start(self, root: Path) -> tuple[LogStore, GroupCommitter, asyncio.AbstractEventLoop, LogMaintenance]:
        loop = asyncio.new_event_loop()
        durability = GroupCommitter(loop)
        settings = LogSettings(dir=root / "deep" / "log", compaction_bytes_per_s=1 << 40)
        try:
            store = LogStore(settings, durability)
        except BaseException:
            durability.stop()
            durability._thread.join()
            loop.close()
            raise
        return store, durability, loop, LogMaintenance(store, settings, self._clock)

    @staticmethod
    def _stop(running: tuple[LogStore, GroupCommitter, asyncio.AbstractEventLoop, LogMaintenance]) -> None:
        store, durability, loop, maintenance = running
        maintenance.close()
        durability.stop()
        durability._thread.join()
        store.close()
        loop.close()

    def open(self, root: Path) -> None:
        self._root = root
        self._running = self._start(root)
        self._disable_automatic_syncs()

    def _disable_automatic_syncs(self) -> None:
        for topic in self.store.topics.values():
            for partition in topic.partitions:
                partition.mark_dirty = lambda _: None

    def abandon(self) -> None:
        running, self._running = self._running, None
        if running is not None:
            self._stop(running)

    @property
    def store(self) -> LogStore:
        assert self._running is not None
        return self._running[0]

    # -- what it does ------------------------------------------------------------------------------------------------

    @property
    def is_open(self) -> bool:
        return self._running is not None

    def copy_guarantees(self) -> dict[str, TopicModel]:
        return copy.deepcopy(self._topics)

    def step(self) -> None:
        """Perform one random operation."""
        steps = {
            self._append: 12,
            self._sync: 6,
            self._create_topic: 2,
            self._add_partition: 1,
            self._delete_topic: 1,
            self._delete_records: 2,
            self._roll: 2,
            self._maintain: 2,
            self._checkpoint: 1,
            self._restart: 2,
        }
        chosen = self._random.choices(list(steps), list(steps.values()))[0]
        try:
            chosen()
        except sqlite3.Error as error:
            # Raise the message that clients and the status file would show.
            raise OSError("; ".join(self.store.failures) if self.is_open else str(error)) from error

    def _choose_topic(self) -> tuple[str, TopicModel] | None:
        names = sorted(self._topics.keys() & self.store.topics.keys())
        return (name := self._random.choice(names), self._topics[name]) if names else None

    def _choose_partition(self) -> tuple[PartitionModel, LogPartition, str, int] | None:
        if (chosen_topic := self._choose_topic()) is None:
            return None
        name, model = chosen_topic
        # If the topic's creation failed, some partitions are missing until the next start.
        count = min(len(model.partitions), len(self.store.topics[name].partitions))
        if not count:
            return None
        number = self._random.randrange(count)
        return model.partitions[number], self.store.topics[name].partitions[number], name, number

    def _append(self) -> None:
        if (chosen_partition := self._choose_partition()) is None:
            return
        model, partition, name, number = chosen_partition
        self._clock.ms += 1
        values: list[bytes | None] = []
        keys: list[bytes | None] = []
        for _ in range(self._random.randrange(1, 4)):
            self._number += 1
            values.append(b"%d|" % self._number + b"x" * self._random.choice((10, 600, 1500)))
            keys.append(b"k%d" % self._random.randrange(4))
        batch = make_batch(values, keys=keys, timestamps=[self._clock.ms] * len(values))
        paddings = [b"x" * (len(value or b"") - (value or b"").index(b"|") - 1) for value in values]
        for at, (key, value) in enumerate(zip(keys, paddings, strict=True)):
            model.written[partition.next_offset + at] = (key, value)
        model.end = partition.next_offset + len(values)
        try:
            _, appended = self.store.append(name, number, batch, self._clock.ms)
        except ProtocolError:
            # A rejected batch must not be stored, unless the process dies before it responds.
            model.refused = [offset for offset in model.written if offset >= partition.next_offset]
            model.end = partition.next_offset
            for offset in model.refused:
                del model.written[offset]
            raise
        assert appended.next_offset == model.end, "the batch was appended at an unexpected offset"

    def _sync(self) -> None:
        """Sync all partitions, sometimes with an append while the syncs are in progress."""
        jobs = [
            job
            for topic in self.store.topics.values()
            for partition in topic.partitions
            if (job := partition.begin_sync())
        ]
        if self._random.random() < 0.3:
            self._append()
        for job in jobs:
            error = run_sync_job(job)
            job.partition.finish_sync(job, error)
            if error is not None:
                raise error
            model = self._topics[job.partition.topic].partitions[job.partition.number]
            model.acknowledged = max(model.acknowledged, job.next_offset)

    def _create_topic(self) -> None:
        name = self._random.choice("abcd")
        if name in self._topics or len(self._topics) == 3:
            return
        compacted, count = self._random.random() < 0.5, self._random.randrange(1, PARTITIONS_MAX)
        self._topics[name] = TopicModel(compacted, [PartitionModel() for _ in range(count)], count)
        self.store.create_topic(name, count, COMPACTED if compacted else PLAIN)
        self._topics[name].state = "complete"
        self._disable_automatic_syncs()

    def _add_partition(self) -> None:
        if (chosen_topic := self._choose_topic()) is None or len(chosen_topic[1].partitions) >= PARTITIONS_MAX:
            return
        name, model = chosen_topic
        self.store.create_partitions(name, len(model.partitions) + 1)
        model.partitions.append(PartitionModel())
        model.promised_partitions += 1
        self._disable_automatic_syncs()

    def _delete_topic(self) -> None:
        if (chosen_topic := self._choose_topic()) is None:
            return
        name, model = chosen_topic
        model.state = "deleting"
        self.store.delete_topic(name)
        del self._topics[name]

    def _delete_records(self) -> None:
        if (chosen_partition := self._choose_partition()) is None or self._topics[chosen_partition[2]].compacted:
            return
        model, partition, name, number = chosen_partition
        if partition.synced_offset > partition.log_start_offset:
            model.requested_start = self._random.randint(partition.log_start_offset, partition.synced_offset)
            self.store.delete_records(name, number, model.requested_start)
            model.start = max(model.start, model.requested_start)

    def _roll(self) -> None:
        if (chosen_partition := self._choose_partition()) is not None:
            chosen_partition[1].roll()

    def _maintain(self) -> None:
        assert self._running is not None
        self._clock.ms += 10
        self._running[2].run_until_complete(self._running[3].run_once())
        if self._running[3].alerts:
            raise OSError("; ".join(self._running[3].alerts))

    def _checkpoint(self) -> None:
        if (chosen_partition := self._choose_partition()) is not None:
            chosen_partition[1].checkpoint()

    def _restart(self) -> None:
        """Restart after a clean stop, or after a kill that the page cache survives."""
        if self._random.random() < 0.5:
            self._sync()
            self._sync()
        elif self._running is not None:
            # A failed partition writes no segment summary when it is closed, as after a kill.
            for topic in self.store.topics.values():
                for partition in topic.partitions:
                    partition.fail("killed")
        running, self._running = self._running, None
        assert running is not None
        self._stop(running)
        self.open(self._root)
        # Readers can now see the recovered records, so these count as acknowledged.
        for name, topic in self.store.topics.items():
            for partition_model, partition in zip(self._topics[name].partitions, topic.partitions, strict=False):
                self._adopt_partition(partition_model, partition)

    @staticmethod
    def _adopt_partition(model: PartitionModel, partition: LogPartition) -> None:
        model.acknowledged = partition.synced_offset
        model.end = partition.next_offset
        model.written = {offset: record for offset, record in model.written.items() if offset < model.end}

    # -- what must hold ----------------------------------------------------------------------------------------------

    def check(self, root: Path, guarantees: dict[str, TopicModel]) -> None:
        """Assert that the log has every acknowledged record, and no record that was not appended."""
        running = self._start(root)
        try:
            store = running[0]
            for name in store.topics.keys() | guarantees.keys():
                model = guarantees.get(name)
                assert model is not None, f"topic {name} was deleted"
                if name not in store.topics:
                    assert model.state != "complete", f"topic {name} is gone"
                    continue
                partitions = store.topics[name].partitions
                assert len(partitions) >= model.promised_partitions, f"topic {name} has lost partitions"
                for number, partition in enumerate(partitions):
                    partition_model = model.partitions[number] if number < len(model.partitions) else PartitionModel()
                    try:
                        self._check_partition(partition, partition_model, compacted=model.compacted)
                    except AssertionError as error:
                        raise AssertionError(f"{name}-{number}: {error}") from None
        finally:
            self._stop(running)

    @staticmethod
    def _check_partition(partition: LogPartition, model: PartitionModel, *, compacted: bool) -> None:
        start, end = partition.log_start_offset, partition.next_offset
        assert model.acknowledged <= end <= model.end, f"end {end}, acknowledged {model.acknowledged}, of {model.end}"
        assert model.start <= start, f"start {start}, expected {model.start}"
        # The first segment may be lost if its name was never synced, but then it had no acknowledged record.
        if start > max(model.start, model.requested_start):
            assert model.acknowledged <= model.start, f"start {start}, expected {model.start}"
        records = read_all(partition, start)
        for offset, record in records.items():
            assert record == model.written.get(offset), f"offset {offset} is {record}"
        last = {model.written[offset][0]: offset for offset in sorted(model.written) if offset < end}
        for offset in range(start, end):
            if offset not in records:
                assert compacted, f"offset {offset} is missing"
                assert last[model.written[offset][0]] > offset, f"offset {offset}, the last of its key, is missing"

    def adopt_state(self, root: Path, guarantees: Any) -> None:
        """Treat every topic and record that has survived as acknowledged."""
        self._topics = guarantees
        running = self._start(root)
        try:
            for name in list(self._topics):
                if name not in running[0].topics:
                    del self._topics[name]
                    continue
                model = self._topics[name]
                model.state = "complete"
                partitions = running[0].topics[name].partitions
                model.partitions += [PartitionModel() for _ in partitions[len(model.partitions) :]]
                model.promised_partitions = len(partitions)
                for partition_model, partition in zip(model.partitions, partitions, strict=True):
                    partition_model.start = partition.log_start_offset
                    self._adopt_partition(partition_model, partition)
        finally:
            self._stop(running)
