"""The state of the simulation: devices, broker, two or three bridges, Kafka log, two workers, storage and readers.

An event is a name and a number that seeds its choices, so removing one event does not change the others. All other
randomness comes from the run's seed. The same events always give the same trace.
"""

import random
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, ClassVar

from edge_agent.spool.spool import SpoolSettings
from edgewater import limits
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, ack_topic
from edgewater.system.clock import ManualClock
from stream_jobs.checkpoints.records import decode_checkpoint
from stream_jobs.checkpoints.restore import try_decode_header
from tests.simulation.lake_transaction.operations import Channel
from tests.simulation.lake_transaction.storage import SimulatedStorage
from tests.support.fakes.fake_log import FakeLog, FakeLogProducer

from .bridges import Bridge, Group
from .checks import Checks
from .devices import Device, Disk
from .events import BY_NAME
from .fibers import FiberEvent, FiberExecutor, KilledError, running
from .lake_store import Store
from .workers import Worker, opened

DEVICES = 2
PARTITIONS = 2
SETTLE_S = 600.0
"""Simulated time within which everything must have been written once the faults are over."""


@dataclass(frozen=True)
class Kind:
    """What kind of world a seed gets, and which faults may happen in it."""

    seed: int
    policy: str = "reject"
    spool_bytes: int = 200_000
    directory: bool = True
    grouped: bool = False
    weights: tuple[float, ...] = (1.0, 1.0)
    """The weight of each bridge."""
    retention: bool = False
    """Whether the user limits the log's bytes, landed or not."""
    slow_link: bool = False
    """Whether the run ends with the scenarios of `slow_link.py`."""
    commit_interval_s: float = 0.0
    """The agents' setting. Without it and `wait_s`, each batch is committed before its answer."""
    wait_s: float = 0.0
    """How long rows wait for others, as on a metered link."""
    last_kill: bool = False
    """Whether the run ends with `check_epochs_close_after_kill`."""


class World:
    """Everything of one run."""

    current: ClassVar[World]

    def __init__(self, kind: Kind, *, trace: list[str] | None = None) -> None:
        World.current = self
        self.kind, self.seed = kind, kind.seed
        self.trace = trace
        self.clock = ManualClock()
        self.shards = limits.SHARDS
        self.device_names = _device_names(self.shards)
        self.spool_settings = SpoolSettings(bytes_max=kind.spool_bytes, policy=kind.policy, compress=False)
        self.grouped = kind.grouped
        self.acting_process: Any = None
        self._ids: dict[str, int] = {}
        FiberEvent.now_s = self.clock.monotonic_s
        FiberExecutor.made = self._made_executor
        self.log = FakeLog(self.clock, PARTITIONS, self._note_append)
        lot = random.Random(f"{self.seed} world")
        self.laziness = [lot.choice((0.0, 0.3, 0.8)) for _ in range(PARTITIONS)]
        self.long_time = False
        """Whether so much time passed that closed epochs are forgotten."""
        self.rewound = 0
        self.acknowledged = 0
        self.up: list[tuple[str, bytes]] = []
        self.down: list[tuple[str, bytes]] = []
        self.zombies: list[FakeLogProducer] = []
        self.images: list[tuple[int, Disk]] = []
        self.values = 0
        self.group = Group()
        self.checks = Checks(self)
        self.store = Store(kind.directory, self.checks.recorded, self.checks.committed)
        self.run_folder = tempfile.TemporaryDirectory(prefix="edgewater-flow-")
        self.devices = [Device(self, index, Disk(), f"d{index}") for index in range(DEVICES)]
        self.clones = 0
        self.bridges = [Bridge(self, index, weight) for index, weight in enumerate(kind.weights)]
        self.workers = [Worker(self, index) for index in range(2)]
        self.reader = opened(
            SimulatedStorage(Channel([], lambda operation: self.store.perform("r", operation), "r", kind.directory)),
            self.clock,
        )
        self.divide(lot)
        self.events = 0

    # Seams for the product

    @contextmanager
    def acting(self, process: Any) -> Iterator[None]:
        """`process` acts now."""
        before, self.acting_process = self.acting_process, process
        try:
            yield
        finally:
            self.acting_process = before

    def _made_executor(self, executor: FiberExecutor) -> None:
        self.acting_process.executors.append(executor)

    def new_id(self) -> str:
        """128 bits that nobody else has, the same in each run."""
        name = self.acting_process.name if self.acting_process is not None else "reader"
        self._ids[name] = self._ids.get(name, 0) + 1
        return f"{name.encode().hex():0>24}{self._ids[name]:08x}"

    def point(self, name: str) -> None:
        """A place in the product where a process may be killed or stopped."""
        process = self.acting_process
        if process is None or not process.points:
            return
        armed = process.points[0]
        if not name.startswith(armed[3]):
            return
        armed[0] -= 1
        if armed[0] > 0:
            return
        process.points.pop(0)
        if armed[1] == "kill":
            self.note("%s is killed at %s", getattr(process, "label", None) or process.name, name)
            process.doomed = True
            raise KilledError
        fiber = running()
        if fiber is not None:
            self.note("%s stops at %s", process.name, name)
            until_s = self.clock.monotonic_s() + armed[2]
            fiber.wait(lambda: self.clock.monotonic_s() >= until_s)
            self.acting_process = process

    def note(self, text: str, *arguments: object) -> None:
        """A line of the trace."""
        if self.trace is not None:
            self.trace.append(f"{self.clock.monotonic_s():9.3f}  {text % arguments}")

    def _note_append(self, topic: str, partition: int, offset: int, value: bytes) -> None:
        if self.trace is not None:
            header, _body = try_decode_header(value)
            what = f"{len(value)} bytes"
            if header is not None and header.device:
                seqs = (
                    f"{header.seq_first}"
                    if header.seq_first == header.seq_last
                    else f"{header.seq_first}-{header.seq_last}"
                )
                what = f"{header.kind.name} {header.device} {header.epoch & 0xFFFFFFFF:x} {seqs}"
            elif header is not None:
                what = f"{header.kind.name} of shard {header.shard}, table {header.table_number}"
            self.note("log %s/%s %s: %s", topic.removeprefix("edgewater."), partition, offset, what)

    def carry_up(self, device: Device, topic: str, payload: bytes) -> None:
        """Onto the broker's queue."""
        if "/batch/" in topic:
            self.checks.numbered(payload)
        self.up.append((topic, payload))

    # Events

    def happen(self, name: str, number: int) -> None:
        """One event."""
        self.events += 1
        lot = random.Random(number)
        if self.trace is not None:
            self.trace.append(f"{self.clock.monotonic_s():9.3f}  -- {name}")
        BY_NAME[name](self, lot)
        self.clock.advance(lot.choice((0.001, 0.01, 0.03)))
        for device in self.devices:
            device.clock.advance(max(0.0, self.clock.monotonic_s() - device.clock.monotonic_s()))

    def device_turns(self, device: Device, payload: bytes | None = None, *, cut: bool = False) -> None:
        with self.acting(device):
            try:
                if cut:
                    device.disconnect()
                elif payload is None:
                    device.turn()
                else:
                    device.receive(payload)
            except KilledError:
                self.device_killed(device, power=False)

    def device_killed(self, device: Device, *, power: bool) -> None:
        device.kill(power=power)
        device.points.clear()
        device.restart()

    def arrive(self, topic: str, payload: bytes) -> None:
        for device in list(self.devices):
            if topic == ack_topic(device.name):
                self.device_turns(device, payload)

    def sync(self, producer: FakeLogProducer) -> None:
        for request in producer.waiting:
            if request.offset >= 0:
                self.log.sync(request.topic, request.partition)

    def worker_turns(self, worker: Worker, lot: random.Random, *, everything: bool = False) -> None:
        worker.turn(lot, everything=everything)
        if worker.service is not None:
            self.acknowledged = max(self.acknowledged, worker.service.writer.last_transaction)

    def connections_broken(self, lot: random.Random) -> None:
        for producer in [*self.zombies, *(b.producer for b in self.bridges if b.producer is not None)]:
            producer.break_connection(lot)

    def checkpointed(self, number: int) -> list[int]:
        """The offsets of the checkpoints that are of the log as it is."""
        part = self.log.part(LOG_CHECKPOINTS, number)
        found = [decode_checkpoint(record.value) for record in part.records[part.start : part.synced]]
        return [each.offset for each in found if self.fits(number, each.offset, each.last_record_crc)]

    def landed(self, number: int) -> int:
        head = self.checks.reference.chains.get(("readings", number))
        return head.offset if head and self.fits(number, head.offset, head.last_record_crc) else 0

    def fits(self, number: int, offset: int, last_crc: int | None) -> bool:
        part = self.log.part(LOG_BATCHES, number)
        return 0 < offset <= part.synced and part.records[offset - 1].crc32 == last_crc

    retention_after_lake = True
    """Whether records are deleted only when the lake has them."""

    def divide(self, lot: random.Random) -> None:
        """Partitions go to workers anew; now and then the one that lost some has not heard of it."""
        first, second = self.workers
        numbers = list(range(PARTITIONS))
        lot.shuffle(numbers)
        cut = lot.randrange(PARTITIONS + 1)
        with self.acting(second):
            second.assign(numbers[cut:])
        if not first.numbers or lot.random() < 0.6:
            with self.acting(first):
                first.assign(numbers[:cut])

    def new_reader(self) -> None:
        channel = Channel([], lambda operation: self.store.perform("r", operation), "r", self.kind.directory)
        self.reader = opened(SimulatedStorage(channel), self.clock)

    # The end

    def settle(self, is_done: Callable[[], bool] = lambda: True) -> None:
        """No more faults: everything has to arrive within SETTLE_S, and every shard where the last table wants it."""
        self.note("-- no more faults")
        lot = random.Random(f"{self.seed} settle")
        for bridge in self.bridges:
            bridge.points.clear()
            bridge.unreachable_calls, bridge.paused_until_s = 0, 0.0
        for worker in self.workers:
            worker.points.clear()
            worker.replies.clear()
            worker.unreachable_calls = worker.storeless_calls = 0
        for device in self.devices:
            device.points.clear()
            device.disk.failing_syncs = 0
            device.is_run_folder_full = False
        first, second = self.workers
        with self.acting(second):
            second.assign([])
        with self.acting(first):
            first.assign(list(range(PARTITIONS)))
        until_s = self.clock.monotonic_s() + SETTLE_S
        pause_s = 0.05
        while self.clock.monotonic_s() < until_s:
            before = self._progress()
            self.round(lot, settling=True)
            if self._at_rest() and is_done():
                return
            pause_s = 0.05 if self._progress() != before else min(2.0, pause_s * 1.5)
            self.clock.advance(pause_s)
            for device in self.devices:
                device.clock.advance(max(0.0, self.clock.monotonic_s() - device.clock.monotonic_s()))
        self.checks.violation(f"not at rest {SETTLE_S:g} s after the last fault: {self._unrest()}")

    def check_epochs_close_after_kill(self) -> None:
        """Kill a device whose disk may not know its last seqs. The log must still get a close that counts."""
        lot = random.Random(f"{self.seed} last kill")
        device = lot.choice(self.devices)
        for _ in range(4):
            self.values += 1
            device.submit(self.values, lot, priority=1, wait_s=0.0)
            self.settle()

        epochs = [session.epoch for session in device.spool.active_sessions]
        self.device_killed(device, power=lot.random() < 0.5)
        self.settle(lambda: not device.spool.list_sessions())

        shard = shard_of(device.name)
        dedup = self.checks.oracle[self.log.tables()[-1].partitions[shard]]
        states = dedup._shards[shard].devices[device.name].epochs
        for epoch in epochs:
            if not states[epoch].closed_at_ms:
                self.checks.violation(f"epoch {epoch} of {device.label} is drained, and the log keeps it open")

    def _progress(self) -> tuple[int, ...]:
        ends = [part.synced for part in self.log.parts.values()]
        return (
            *ends,
            len(self.checks.history),
            len(self.up),
            len(self.down),
            sum(d.spool.batches for d in self.devices),
        )

    def round(self, lot: random.Random, *, settling: bool = False) -> None:
        """Everybody has a turn, and what is on its way arrives; `settling`: requests of dead processes too, and workers
        read to the log's end."""
        for device in list(self.devices):
            self.device_turns(device)
        self.run_bridges(settling=settling)
        for worker in self.workers:
            self.worker_turns(worker, lot, everything=settling)
        self.checks.dedup_log()

    def run_bridges(self, *, settling: bool) -> None:
        """Pass the broker's messages through the bridges to the log, and their acknowledgements to the devices."""
        while self.up:
            topic, payload = self.up.pop(0)
            taken = [bridge.receive(topic, payload) for bridge in self.bridges]
            if not any(taken):
                break
        for bridge in self.bridges:
            self.group.tell(bridge.name)
            bridge.turn()
        producers = [bridge.producer for bridge in self.bridges if bridge.producer is not None]
        for producer in [*self.zombies, *producers] if settling else producers:
            producer.land()
            self.sync(producer)
            producer.answer("ok")
        for bridge in self.bridges:
            bridge.turn()
            self.checks.bridge_dedups(bridge)
        while self.down:
            self.arrive(*self.down.pop(0))

    def _unrest(self) -> str:
        held = {device.label: device.spool.batches for device in self.devices if not device.is_drained}
        waiting = [
            device.label for device in self.devices if device.new or device.sender.spool_writer.due_at_s is not None
        ]
        chains = self.checks.reference.chains
        lags = {
            number: (
                chains["readings", number].offset if ("readings", number) in chains else 0,
                self.log.part(LOG_BATCHES, number).synced,
            )
            for number in range(PARTITIONS)
        }
        threads = [executor.prefix for executor in self.workers[0].executors if executor.busy]
        service = self.workers[0].service
        moving = [str(waits) for waits in service._assignment.pending_handovers.values()] if service is not None else []
        return (
            f"spools hold {held}, functions wait {waiting}, on the way {len(self.up)}, lake and log at {lags}, pending "
            f"{list(self.checks.reference.pending)}, busy {threads}, {moving}, missing "
            f"{self.checks.missing()}"
        )

    def _at_rest(self) -> bool:
        if self.up or not all(device.is_drained for device in self.devices):
            return False
        service = self.workers[0].service
        partitions = service._assignment.partitions if service is not None else {}
        for number in range(PARTITIONS):
            if number not in partitions or partitions[number].offset != self.log.part(LOG_BATCHES, number).synced:
                return False
        if any(executor.busy for executor in self.workers[0].executors):
            return False
        wanted = self.log.tables()[-1].partitions
        oracle = self.checks.oracle
        placed = all(
            oracle[wanted[shard]].owns_shard(shard) for shard in {shard_of(name) for name in self.device_names}
        )
        return placed and not self.checks.reference.pending

    def close(self) -> None:
        """Give back what processes hold."""
        for bridge in self.bridges:
            bridge.kill()
        for worker in self.workers:
            worker.kill()
        for device in self.devices:
            if device.alive:
                device.recent.close()
                device.spool.close()
        self.run_folder.cleanup()


def _device_names(shards: int) -> list[str]:
    """Names whose shards differ."""
    names: list[str] = []
    number = 0
    while len(names) < DEVICES:
        name = f"device-{number}"
        if shard_of(name) not in {shard_of(each) for each in names}:
            names.append(name)
        number += 1
    return names
