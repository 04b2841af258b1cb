"""Run shard moves step by step with real bridges, in-memory partitions and simplified workers.

The workers use the product's code for taking over a partition, waiting at IN records and deduplicating, but they decode
no columns. For seeded faults, see tests/simulation/flow.

`check_now` verifies that every trimmed batch is in some partition's deduplication state and that every bridge's state
matches the log. `check_end` verifies that every batch is in the lake exactly once, in order per device.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable, decode_valid_tables, encode_table, first_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES, batch_topic, hello_topic
from edgewater.protocol.wire import Kind
from edgewater.system.clock import ManualClock
from stream_jobs.bridge.log_writer import BridgeLogWriter
from stream_jobs.bridge.service import BridgeService
from stream_jobs.bridge.settings import BridgeSettings
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.kafka_client import LogChangedError, LogRecord, record_crc32
from stream_jobs.worker.decoding import DeduplicationResult, deduplicate
from stream_jobs.worker.record_buffer import ConsumedRecord
from stream_jobs.worker.resume_position import AssignedPartition, fetch_partition_info, restore_assigned_partition
from stream_jobs.worker.shard_handover import HandoverTracker
from tests.kit.bridge_world import Crew, Request, ViolationError, WaitingProducer, _NoMqtt

__all__ = ["PARTITIONS", "TABLES_MAX", "MovesWorld"]

PARTITIONS = 3
TABLES_MAX = 8
TOPIC_ID = "topic-1"


class _BridgeLog(BridgeLogWriter):
    follow_interval_s = 0.1


@dataclass
class _Log:
    """Topics with partitions. `all_records` keeps what was deleted, for the checkers."""

    clock: ManualClock
    all_records: dict[tuple[str, int], list[LogRecord]] = field(default_factory=dict)
    start: dict[tuple[str, int], int] = field(default_factory=dict)
    starts: int = 1
    """How often its process was started: every connection is a new one then."""

    def append(self, topic: str, partition: int, key: bytes | None, value: bytes) -> LogRecord:
        records = self.all_records.setdefault((topic, partition), [])
        records.append(LogRecord(len(records), self.clock.time_us() // 1000, key, value))
        return records[-1]

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        key = topic, partition
        return self.start.get(key, 0), len(self.all_records.get(key, ()))

    def tables(self) -> list[ShardTable]:
        return decode_valid_tables(record.value for record in self.all_records.get((LOG_TABLES, 0), ()))


class _Client:
    """What bridge and worker ask."""

    def __init__(self, log: _Log) -> None:
        self._log = log

    @property
    def connections(self) -> int:
        return self._log.starts

    def ensure_topics(self, partitions: int) -> None:
        """They are there."""

    def ensure_tables(self, partitions: int, producer: Any) -> tuple[ShardTable, ShardTable]:
        tables = self.all_tables()
        return tables[0], tables[-1]

    def all_tables(self) -> list[ShardTable]:
        return self._log.tables()

    def tables(self) -> tuple[ShardTable, ShardTable] | None:
        tables = self.all_tables()
        return tables[0], tables[-1]

    def write_table(self, table: ShardTable, producer: Any) -> bool:
        self._log.append(LOG_TABLES, 0, None, encode_table(table))
        return self.all_tables()[table.number - 1] == table

    def partition_count(self, topic: str) -> int:
        return PARTITIONS

    def topic_id(self, topic: str) -> str:
        return TOPIC_ID

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        return self._log.offsets(topic, partition)

    def end(self, topic: str, partition: int) -> int:
        return self.offsets(topic, partition)[1]

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
        for offset in range(start, end):
            if offset < self._log.start.get((topic, partition), 0):
                raise LogChangedError(f"{topic}/{partition} record {offset} is deleted")
            yield self._log.all_records[topic, partition][offset]

    def delete_records(self, topic: str, partition: int, before: int) -> None:
        key = topic, partition
        self._log.start[key] = max(self._log.start.get(key, 0), before)

    def close(self) -> None:
        pass


class _Producer(WaitingProducer):
    """Requests of one partition land in order, those of several as it happens."""

    def _store(self, request: Request) -> LogRecord:
        log: _Log = self._world.log
        return log.append(request.topic, request.partition, request.key, request.value)

    def take(self, generator: random.Random) -> Request:
        """The first request of one of its partitions."""
        chosen = generator.choice(self.waiting)
        first = next(r for r in self.waiting if (r.topic, r.partition) == (chosen.topic, chosen.partition))
        self.waiting.remove(first)
        return first

    def land(self, generator: random.Random, answer: str) -> None:
        self._landed(self.take(generator), answer)

    def lose(self, generator: random.Random) -> None:
        self._lost(self.take(generator))


class _Head(NamedTuple):
    transaction: int
    offset: int
    topic_id: str
    last_record_crc: int
    state: bytes


class _Lake:
    """Chains, and (device, epoch, seq, kind) in the order in which they were decided."""

    def __init__(self) -> None:
        self.chains: dict[int, _Head] = {}
        self.landed: list[tuple[str, int, int, Kind]] = []
        self.transactions = 0

    def decide(self, partitions: list[AssignedPartition], rows: list[tuple[str, int, int, Kind]]) -> bool:
        """All or nothing; False: another worker went on with one of the partitions."""
        for part in partitions:
            head = self.chains.get(part.number)
            if part.transaction != (head.transaction if head else 0):
                return False
        self.transactions += 1
        for part in partitions:
            self.chains[part.number] = _Head(
                self.transactions, part.offset, part.topic_id, part.last_crc, part.dedup.to_bytes()
            )
            part.transaction = self.transactions
        self.landed += rows
        return True


class Worker:
    """Some partitions of one job: taking up, waiting at IN, the dedup state, and the decision."""

    def __init__(self, world: MovesWorld) -> None:
        self._world = world
        self._client = _Client(world.log)
        self.parts: dict[int, AssignedPartition] = {}
        self._connections = 0
        self.handovers = HandoverTracker(world.lake.chains.get, lambda: self._client)

    def take_up(self, numbers: list[int]) -> None:
        """As after a rebalance or a restart."""
        self.handovers.clear_cache()
        self.parts = {}
        self._connections = self._client.connections
        table = self._world.log.tables()[0].partitions
        for number in numbers:
            head = self._world.lake.chains.get(number)
            facts = fetch_partition_info(self._client, number, head)
            found, problem = restore_assigned_partition(
                number, head, facts, table, lambda: list(self._world.lake.chains.values())
            )
            if problem and not self._world.log_may_be_rewound:
                raise ViolationError(f"partition {number}: {problem}")
            self.parts[number] = found

    def step(self, generator: random.Random, *, dies: bool = False) -> bool:
        """One transaction over some records of each partition; whether it moved. `dies`: before it is decided."""
        if self._connections != self._client.connections:
            self.take_up(list(self.parts))
            return True
        records: dict[int, list[ConsumedRecord]] = {}
        try:
            for number, part in self.parts.items():
                _, end = self._world.log.offsets(LOG_BATCHES, number)
                upto = min(end, part.offset + generator.randrange(1, 12))
                found = self._client.read(LOG_BATCHES, number, part.offset, upto)
                records[number] = [ConsumedRecord(number, r.offset, r.append_time_ms, r.value) for r in found]
        except LogChangedError:
            # Somebody else has the partition and landed these records; this one was not told yet.
            self.take_up(list(self.parts))
            return True
        ready, _ = self.handovers.split(self.parts, records)
        if not ready:
            return False
        rows: list[tuple[str, int, int, Kind]] = []
        for number, items in ready.items():
            deduplicated = DeduplicationResult()
            deduplicate(self.parts[number].dedup, items, deduplicated)
            self.parts[number].last_crc = record_crc32(items[-1].append_time_ms, items[-1].value)
            rows += [
                (item.header.device, item.header.epoch, seq, item.header.kind)
                for item in deduplicated.accepted
                for seq in range(item.verdict.seq_first, item.verdict.seq_last + 1)
            ]
        moved = [self.parts[number] for number in ready]
        if dies or not self._world.lake.decide(moved, rows):
            self.take_up(list(self.parts))
        return True


class MovesWorld(Crew):
    """See the module."""

    def __init__(self, seed: int, *, bridges: int = 2, devices: int = 2) -> None:
        super().__init__(seed, bridges, devices)
        self.random = random.Random(seed)
        self.log = _Log(self.clock)
        self.lake = _Lake()
        self.log_may_be_rewound = False
        """Set by a story that takes records away: what devices trimmed may then be gone from the log."""
        self.log.append(LOG_TABLES, 0, None, encode_table(first_table(PARTITIONS)))
        table = self.log.tables()[0].partitions
        self._oracle = {number: PartitionDedup(number, table) for number in range(PARTITIONS)}
        self._states = {number: [dedup.to_bytes()] for number, dedup in self._oracle.items()}
        self._checked: dict[tuple[int, int], tuple[Any, int]] = {}
        self._stale: list[Any] = []
        """What bridges had deduplicated when the log was truncated below it."""
        self.workers = [Worker(self), Worker(self)]

    # Bridges

    def start(self, index: int) -> None:
        """Start a bridge (again)."""
        settings = BridgeSettings(
            partitions=PARTITIONS, shards="0-255", repeat_interval_s=0.05, checkpoint_records=5,
            checkpoint_interval_s=0.5, name=f"b{index}",
        )  # fmt: skip

        def connect_producer(_: BridgeSettings) -> _Producer:
            producer = self.producers[index] = _Producer(self)
            return producer

        def side(settings: BridgeSettings, window: Any, tally: Any, clock: Any) -> BridgeLogWriter:
            return _BridgeLog(
                settings, window, tally, clock, connect=lambda _: _Client(self.log),
                connect_producer=connect_producer,
            )  # fmt: skip

        self.bridges[index] = BridgeService(
            settings,
            self.clock,
            bridge_log=side,
            mqtt=lambda *_: _NoMqtt(self),  # type: ignore[arg-type]
        )

    def settle(self, rounds: int = 600) -> None:
        """Everything has to arrive, and every shard has to be where the last table wants it."""
        self.paused.clear()
        self.workers[0].take_up(list(range(PARTITIONS)))
        for _ in range(rounds):
            self.clock.advance(0.1)
            for producer in [*self.zombies, *(each for each in self.producers if each is not None)]:
                while producer.waiting:
                    producer.land(self.random, "ok")
            for index in range(len(self.bridges)):
                self.turn(index)
            for device in self.devices:
                if device.trimmed < device.accepted or not device._nonce:
                    self.to_bridges.append((hello_topic(device.name), device.connect()))
            for _ in range(30):
                self._mqtt_to_bridges()
            for living in self.producers:
                while living is not None and living.waiting:
                    living.land(self.random, "ok")
            for index in range(len(self.bridges)):
                self.turn(index)
            for _ in range(30):
                self._mqtt_to_devices()
            for device in self.devices:
                while (message := device.send(window=8)) is not None:
                    self.to_bridges.append((batch_topic(device.name), message))
            self.check_now()
            while self.workers[0].step(self.random):
                pass
            if self._at_rest():
                return
        raise ViolationError(
            f"not drained: {[(d.name, d.accepted, d.trimmed, d.first_seq) for d in self.devices]}, "
            f"lake at {[(n, p.offset) for n, p in self.workers[0].parts.items()]}"
        )

    def _at_rest(self) -> bool:
        drained = all(device.trimmed >= device.accepted for device in self.devices) and not self.to_bridges
        wanted = self.log.tables()[-1].partitions
        placed = all(self._oracle[wanted[s]].owns_shard(s) for s in {shard_of(d.name) for d in self.devices})
        read = all(
            part.offset == self.log.offsets(LOG_BATCHES, number)[1] for number, part in self.workers[0].parts.items()
        )
        return drained and placed and read

    # Checkers

    def check_now(self) -> None:
        """Nothing is trimmed above every dedup state's acknowledged seq, and every bridge's dedup state is the log's at
        its offset."""
        for number, states in self._states.items():
            for record in self.log.all_records.get((LOG_BATCHES, number), [])[len(states) - 1 :]:
                header, body = try_decode_header(record.value)
                self._oracle[number].apply(record.offset, record.append_time_ms, header, bytes(body))
                states.append(self._oracle[number].to_bytes())
        for device in self.devices:
            durable = max(dedup.acknowledged(device.name, device.epoch) for dedup in self._oracle.values())
            if device.trimmed > durable and not self.log_may_be_rewound:
                raise ViolationError(f"{device.name} trimmed {device.trimmed}, the log's folds have {durable}")
            device.lost.update(range(durable + 1, device.trimmed + 1))
        for index, bridge in enumerate(self.bridges):
            for number in range(PARTITIONS):
                part = None if bridge is None else bridge._bridge_log.get_partition_state(number)
                if part is None or any(part is each for each in self._stale):
                    continue
                if self._checked.get((index, number)) == (part, part.dedup.next_offset):
                    continue
                self._checked[index, number] = (part, part.dedup.next_offset)
                if part.dedup.to_bytes() != self._states[number][part.dedup.next_offset]:
                    raise ViolationError(f"bridge {index} folded {number} otherwise up to {part.dedup.next_offset}")

    def check_end(self) -> None:
        """Every batch accepted is in the lake exactly once, and each device's in the order of their seqs."""
        for device in self.devices:
            found = [(seq, kind) for name, epoch, seq, kind in self.lake.landed if name == device.name]
            wanted = [(seq, Kind.BATCH) for seq in range(1, device.accepted + 1)]
            if sorted(found) != wanted:
                raise ViolationError(f"{device.name}: {device.accepted} accepted, the lake has {sorted(found)}")
            if found != wanted:
                raise ViolationError(f"{device.name}: the lake has them in the order {[seq for seq, _ in found]}")
