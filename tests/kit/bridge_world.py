"""Run real bridges step by step against an in-memory Kafka partition, a lossless broker and fake devices.

There are no sockets, and the test advances the clock. For seeded faults, see tests/simulation/flow.

`check_now` verifies that no device has trimmed an unacknowledged batch and that every bridge's deduplication state
matches the log. `check_end` verifies that each accepted batch passed deduplication exactly once.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from edgewater.errors import RetryError
from edgewater.protocol.acknowledgements import SpooledEpoch, decode_acknowledgement, encode, make_hello
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.shard_tables import ShardTable, first_table
from edgewater.protocol.topics import (
    LOG_BATCHES,
    ack_topic,
    batch_topic,
    hello_topic,
)
from edgewater.protocol.wire import Kind, encode_batch, encode_close
from edgewater.system.clock import ManualClock
from stream_jobs.bridge.log_writer import BridgeLogWriter
from stream_jobs.bridge.service import BridgeService
from stream_jobs.bridge.settings import BridgeSettings
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.kafka_client import AppendCallback, LogChangedError, LogRecord

__all__ = ["Crew", "Device", "ModelClient", "ModelLog", "Producer", "ViolationError", "World"]


class ViolationError(AssertionError):
    """A promise was broken."""


@dataclass
class ModelLog:
    """Topics of one partition each; `start` moves with deletion, what was deleted is kept for the checkers."""

    clock: ManualClock
    topic_id: str = "topic-1"
    starts: int = 1
    """How often its process was started: every connection is a new one then."""
    start: dict[str, int] = field(default_factory=dict)
    records: dict[str, list[LogRecord]] = field(default_factory=dict)
    history: list[LogRecord] = field(default_factory=list)

    def append(self, topic: str, key: bytes | None, value: bytes) -> LogRecord:
        """Append, durable at once."""
        records = self.records.setdefault(topic, [])
        record = LogRecord(self.end(topic), self.clock.time_us() // 1000, key, value)
        records.append(record)
        if topic == LOG_BATCHES:
            self.history.append(record)
        return record

    def end(self, topic: str) -> int:
        """The offset after the last record."""
        return len(self.records.get(topic, ()))

    def delete_before(self, topic: str, offset: int) -> None:
        """DeleteRecords."""
        self.start[topic] = max(self.start.get(topic, 0), offset)


class ModelClient:
    """What `LogClient` does, on a ModelLog; `fails()` decides whether a call cannot reach the log."""

    def __init__(self, log: ModelLog, fails: Callable[[], bool] = lambda: False) -> None:
        self._log = log
        self._fails = fails

    @property
    def connections(self) -> int:
        return self._log.starts

    def _reach(self) -> None:
        if self._fails():
            raise RetryError("the log is out of reach")

    def ensure_topics(self, partitions: int) -> None:
        self._reach()

    def ensure_tables(self, partitions: int, producer: Any) -> tuple[ShardTable, ShardTable]:
        self._reach()
        return first_table(partitions), first_table(partitions)

    def all_tables(self) -> list[ShardTable]:
        self._reach()
        return [first_table(1)]

    def write_table(self, table: ShardTable, producer: Any) -> bool:
        raise AssertionError("no story here loses a table")

    def partition_count(self, topic: str) -> int:
        self._reach()
        return 1

    def topic_id(self, topic: str) -> str:
        self._reach()
        return self._log.topic_id

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        self._reach()
        return self._log.start.get(topic, 0), self._log.end(topic)

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
        for offset in range(start, end):
            self._reach()
            if offset < self._log.start.get(topic, 0):
                raise LogChangedError(f"{topic} record {offset} is deleted")
            yield self._log.records[topic][offset]

    def delete_records(self, topic: str, partition: int, before: int) -> None:
        self._reach()
        self._log.delete_before(topic, before)

    def close(self) -> None:
        pass


@dataclass
class Request:
    """An append under way."""

    topic: str
    partition: int
    key: bytes | None
    value: bytes
    done: AppendCallback | None


class WaitingProducer:
    """What `LogProducer` does: requests wait until the test lands them; an answer may get lost, a request too."""

    def __init__(self, world: Any) -> None:
        self._world = world
        self.waiting: list[Request] = []

    @property
    def connections(self) -> int:
        return int(self._world.log.starts)

    def _store(self, request: Request) -> LogRecord:
        raise NotImplementedError

    def append(self, topic: str, partition: int, key: bytes | None, value: bytes, done: AppendCallback) -> None:
        self.waiting.append(Request(topic, partition, key, value, done))

    def append_now(self, topic: str, partition: int, key: bytes | None, value: bytes) -> int:
        return self._store(Request(topic, partition, key, value, None)).offset

    def close(self, timeout_s: float = 0.0) -> None:
        for request in self.waiting:
            if request.done is not None:
                request.done(-1, -1, RetryError("closed"))
                request.done = None
        self._world.zombies.append(self)

    def _landed(self, request: Request, answer: str) -> None:
        """It reaches the log. `answer`: ok, none (no offset), lost (an error, though it is there)."""
        record = self._store(request)
        if request.done is not None:
            if answer == "ok":
                request.done(record.offset, record.append_time_ms, None)
            elif answer == "none":
                request.done(-1, -1, None)
            else:
                request.done(-1, -1, RetryError("no answer in time"))

    @staticmethod
    def _lost(request: Request) -> None:
        """It never reaches the log."""
        if request.done is not None:
            request.done(-1, -1, RetryError("not delivered"))


class Producer(WaitingProducer):
    """Of topics with one partition: requests land in order."""

    def _store(self, request: Request) -> LogRecord:
        log: ModelLog = self._world.log
        return log.append(request.topic, request.key, request.value)

    def land(self, answer: str) -> None:
        """The first request reaches the log."""
        self._landed(self.waiting.pop(0), answer)

    def lose(self) -> None:
        """The first request never does."""
        self._lost(self.waiting.pop(0))


class _NoMqtt:
    """The bridge's connection: what it publishes goes to the world."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.state = "connected"
        self.connected = True
        self.connects = 1
        self.source = 0
        self.unread = False

    def register(self, poll: object, *, reading: bool) -> None:
        pass

    def status_fields(self) -> list[object]:
        return []

    def tick(self, now_s: float, *, connect: bool = True) -> None:
        pass

    def pause(self) -> None:
        pass

    def close(self) -> None:
        pass

    def subscribe(self, filters: list[str]) -> None:
        pass

    def publish_to_all(self, topic: str, payload: bytes) -> bool:
        return self.publish(0, topic, payload)

    def publish(self, source: int, topic: str, payload: bytes) -> bool:
        self._world.to_devices.append((topic, payload))
        return True


class Device:
    """A spool of one epoch and the device's half of the protocol."""

    def __init__(self, name: str, epoch: int, random_: random.Random) -> None:
        self.name = name
        self.epoch = epoch
        self.accepted = 0
        self.first_seq = 1
        """Grows with trimming, and when the test makes the device lose batches."""
        self.trimmed = 0
        self.lost: set[int] = set()
        self._random = random_
        self._nonce = b""
        self._next = 0
        self._welcome = False

    def message(self, seq: int) -> bytes:
        """The batch with this seq."""
        return encode_batch(
            b"%d" % seq,
            device=self.name,
            epoch=self.epoch,
            seq=seq,
            rows=seq % 7 + 1,
            stream="readings",
            compress=False,
        )

    def connect(self) -> bytes:
        """A new connection: another nonce, and a hello."""
        self._nonce = self._random.randbytes(8)
        return self.hello()

    def hello(self) -> bytes:
        """What the device says on connect and after a stall."""
        self._welcome = False
        return encode(make_hello(self._nonce, (SpooledEpoch(self.epoch, self.first_seq, True),)))

    def send(self, window: int) -> bytes | None:
        """The next message, if there is one to send."""
        if not self._welcome or self._next >= min(self.accepted, self.first_seq - 1 + window):
            return None
        self._next += 1
        return self.message(self._next)

    def answer(self, payload: bytes) -> None:
        """Acknowledgements from a bridge."""
        answer = decode_acknowledgement(payload)
        acknowledged = dict(answer.acknowledgements).get(self.epoch)
        if answer.nonce != self._nonce or acknowledged is None:
            return
        self.trimmed = max(self.trimmed, min(acknowledged, self.accepted))
        self.first_seq = max(self.first_seq, self.trimmed + 1)
        if not self._welcome:
            self._welcome, self._next = True, self.first_seq - 1

    def lose(self, count: int) -> None:
        """The spool's oldest batches are gone."""
        last = min(self.first_seq + count - 1, self.accepted)
        self.lost.update(range(self.first_seq, last + 1))
        self.first_seq = last + 1

    def close(self) -> bytes:
        """A hint that no more comes."""
        return encode_close(device=self.name, epoch=self.epoch, seq_last=self.accepted)


class Crew:
    """Bridges and devices of a world, the messages between them, and what dead bridges had sent to the log."""

    def __init__(self, seed: int, bridges: int, devices: int) -> None:
        self.clock = ManualClock()
        self.to_bridges: list[tuple[str, bytes]] = []
        self.to_devices: list[tuple[str, bytes]] = []
        self.devices = [
            Device(f"device-{n}", ((100_000 + n) << 32) | 1, random.Random(seed * 31 + n)) for n in range(devices)
        ]
        self.bridges: list[BridgeService | None] = [None] * bridges
        self.paused: set[int] = set()
        self.producers: list[Any] = [None] * bridges
        self.zombies: list[Any] = []

    def start(self, index: int) -> None:
        """Start a bridge (again)."""
        raise NotImplementedError

    def kill(self, index: int) -> None:
        """kill -9: what it had sent to the log may still land, nobody hears of it."""
        bridge, self.bridges[index] = self.bridges[index], None
        producer, self.producers[index] = self.producers[index], None
        if bridge is not None:
            bridge._window.close()
        if producer is not None:
            for request in producer.waiting:
                request.done = None
            self.zombies.append(producer)

    def turn(self, index: int) -> None:
        """One turn of a bridge's loop."""
        bridge = self.bridges[index]
        if bridge is None:
            self.start(index)
            return
        bridge._tick(self.clock.monotonic_s())
        bridge._process_results()
        bridge._flush()

    def _mqtt_to_bridges(self) -> None:
        if not self.to_bridges:
            return
        topic, payload = self.to_bridges.pop(0)
        for index, bridge in enumerate(self.bridges):
            if bridge is not None and index not in self.paused and bridge._bridge_log.ready:
                bridge.receive(topic, payload)

    def _mqtt_to_devices(self) -> None:
        if not self.to_devices:
            return
        topic, payload = self.to_devices.pop(0)
        for device in self.devices:
            if topic == ack_topic(device.name):
                device.answer(payload)

    def close(self) -> None:
        """Give back what the bridges hold."""
        for index in range(len(self.bridges)):
            self.kill(index)


class World(Crew):
    """See the module."""

    def __init__(self, seed: int, *, bridges: int = 2, devices: int = 2) -> None:
        super().__init__(seed, bridges, devices)
        self.log = ModelLog(self.clock)
        self._oracle = PartitionDedup(0, first_table(1).partitions)
        self._states = [self._oracle.to_bytes()]
        self._checked: dict[int, tuple[Any, int]] = {}
        self._stale: list[Any] = []
        """What bridges had deduplicated when the log was truncated below it."""
        self._reached = {device.name: 0 for device in self.devices}
        """Watermark that each device's dedup state had at most, in any history of the log."""

    # Bridges

    def start(self, index: int) -> None:
        """Start a bridge (again)."""
        settings = BridgeSettings(
            partitions=1,
            shards="0-255",
            repeat_interval_s=0.05,
            checkpoint_records=5,
            checkpoint_interval_s=0.5,
            name=f"b{index}",
        )

        def connect_producer(_: BridgeSettings) -> Producer:
            producer = self.producers[index] = Producer(self)
            return producer

        def side(settings: BridgeSettings, window: Any, tally: Any, clock: Any) -> BridgeLogWriter:
            return BridgeLogWriter(
                settings, window, tally, clock, connect=lambda _: ModelClient(self.log),
                connect_producer=connect_producer,
            )  # fmt: skip

        bridge = BridgeService(settings, self.clock, bridge_log=side, mqtt=lambda *_: _NoMqtt(self))  # type: ignore[arg-type]
        self.bridges[index] = bridge

    def rewound(self, offset: int) -> None:
        """For the checkers: the log lost its records from `offset` on."""
        del self._states[offset + 1 :]
        self._oracle = PartitionDedup.from_bytes(self._states[offset])
        for bridge in filter(None, self.bridges):
            part = bridge._bridge_log.get_partition_state(0)
            if part is not None and part.dedup.next_offset > offset:
                self._stale.append(part)

    def settle(self, rounds: int = 600) -> None:
        """Everything has to arrive."""
        self.paused.clear()
        for _ in range(rounds):
            self.clock.advance(0.1)
            for producer in self.zombies:
                while producer.waiting:
                    producer.land("ok")
            for index in range(len(self.bridges)):
                self.turn(index)
            for device in self.devices:
                if device.trimmed < device.accepted or not device._nonce:
                    self.to_bridges.append((hello_topic(device.name), device.connect()))
            for _ in range(30):
                self._mqtt_to_bridges()
            for living in self.producers:
                while living is not None and living.waiting:
                    living.land("ok")
            for index in range(len(self.bridges)):
                self.turn(index)
            for _ in range(30):
                self._mqtt_to_devices()
            for device in self.devices:
                while (message := device.send(window=8)) is not None:
                    self.to_bridges.append((batch_topic(device.name), message))
            self.check_now()
            if all(device.trimmed >= device.accepted for device in self.devices) and not self.to_bridges:
                return
        raise ViolationError(f"not drained: {[(d.name, d.accepted, d.trimmed, d.first_seq) for d in self.devices]}")

    # Checkers

    def dedup(self) -> tuple[PartitionDedup, dict[tuple[str, int, int], list[Kind]]]:
        """The dedup state over all that was ever appended, and for each seq the kinds of record that covered it."""
        dedup = PartitionDedup(0, first_table(1).partitions)
        covered: dict[tuple[str, int, int], list[Kind]] = {}
        for record in self.log.history:
            header, body = try_decode_header(record.value)
            verdict = dedup.apply(record.offset, record.append_time_ms, header, bytes(body))
            if header is not None and verdict.outcome is Outcome.ACCEPTED:
                for seq in range(verdict.seq_first, verdict.seq_last + 1):
                    covered.setdefault((header.device, header.epoch, seq), []).append(header.kind)
        return dedup, covered

    def check_now(self) -> None:
        """Nothing is trimmed above the dedup state's acknowledged seq, and every bridge's dedup state is the log's at
        its offset."""
        for record in self.log.history[len(self._states) - 1 :]:
            header, body = try_decode_header(record.value)
            self._oracle.apply(record.offset, record.append_time_ms, header, bytes(body))
            self._states.append(self._oracle.to_bytes())
        for device in self.devices:
            durable = self._oracle.acknowledged(device.name, device.epoch)
            reached = self._reached[device.name] = max(durable, self._reached[device.name])
            if device.trimmed > reached:
                raise ViolationError(f"{device.name} trimmed {device.trimmed}, the log's fold had {reached}")
            # Trimmed, and gone with the log's end: for the rest of the story the device has lost them.
            device.lost.update(range(durable + 1, device.trimmed + 1))
        for index, bridge in enumerate(self.bridges):
            part = None if bridge is None else bridge._bridge_log.get_partition_state(0)
            if any(part is stale for stale in self._stale):
                continue
            if part is not None and self._checked.get(index) != (part, part.dedup.next_offset):
                self._checked[index] = (part, part.dedup.next_offset)
                if part.dedup.to_bytes() != self._states[part.dedup.next_offset]:
                    raise ViolationError(f"bridge {index} folded something else up to {part.dedup.next_offset}")

    def check_end(self) -> None:
        """Every batch accepted was deduplicated exactly once, as a batch; only what its device had lost may be a
        skip."""
        _, covered = self.dedup()
        for device in self.devices:
            for seq in range(1, device.accepted + 1):
                kinds = covered.get((device.name, device.epoch, seq), [])
                gone = seq in device.lost and kinds == [Kind.SKIP]
                if kinds != [Kind.BATCH] and not gone:
                    raise ViolationError(f"{device.name} seq {seq} was folded as {[kind.name for kind in kinds]}")
