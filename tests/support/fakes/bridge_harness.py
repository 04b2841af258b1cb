"""Run real bridges step by step against an in-memory Kafka log, a lossless broker and fake devices.

There are no sockets, and the test advances the clock. For seeded faults, see tests/simulation/flow.
"""

import random
from collections import defaultdict

from edgewater.protocol.acknowledgements import SpooledEpoch, decode_acknowledgement, encode, make_hello
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES, ack_topic, batch_topic, hello_topic
from edgewater.protocol.wire import Kind, encode_batch, encode_close
from edgewater.system.clock import ManualClock
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.ingest.bridge.log_writer import BridgeLogWriter
from stream_jobs.ingest.bridge.service import BridgeService
from stream_jobs.ingest.bridge.settings import BridgeSettings
from tests.support.fakes.fake_log import FakeLog, FakeLogProducer
from tests.support.fakes.offline_bridge import OfflineBridge


class ViolationError(AssertionError):
    """A delivery guarantee was violated."""


class FakeDevice:
    """The device's side of the acknowledgement protocol, with a spool of one epoch."""

    def __init__(self, name: str, epoch: int, random_: random.Random) -> None:
        self.name = name
        self.epoch = epoch
        self.accepted = 0
        self.first_seq = 1
        """The oldest seq in the spool. It grows when batches are trimmed or lost."""
        self.trimmed = 0
        self.lost: set[int] = set()
        self._random = random_
        self._nonce = b""
        self._next = 0
        self._welcome = False

    def message(self, seq: int) -> bytes:
        """Return the batch with this seq."""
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
        """Choose a new nonce, as for a new connection, and return the hello."""
        self._nonce = self._random.randbytes(8)
        return self.hello()

    def hello(self) -> bytes:
        """Return a hello, and send no batches until it is answered."""
        self._welcome = False
        return encode(make_hello(self._nonce, (SpooledEpoch(self.epoch, self.first_seq, True),)))

    def send(self, window: int) -> bytes | None:
        """Return the next batch, or None if none can be sent now."""
        if not self._welcome or self._next >= min(self.accepted, self.first_seq - 1 + window):
            return None
        self._next += 1
        return self.message(self._next)

    def answer(self, payload: bytes) -> None:
        """Process an acknowledgement message from a bridge."""
        answer = decode_acknowledgement(payload)
        acknowledged = dict(answer.acknowledgements).get(self.epoch)
        if answer.nonce != self._nonce or acknowledged is None:
            return
        self.trimmed = max(self.trimmed, min(acknowledged, self.accepted))
        self.first_seq = max(self.first_seq, self.trimmed + 1)
        if not self._welcome:
            self._welcome, self._next = True, self.first_seq - 1

    def lose(self, count: int) -> None:
        """Lose the oldest `count` batches of the spool."""
        last = min(self.first_seq + count - 1, self.accepted)
        self.lost.update(range(self.first_seq, last + 1))
        self.first_seq = last + 1

    def close(self) -> bytes:
        """Return the message that closes the epoch."""
        return encode_close(device=self.name, epoch=self.epoch, seq_last=self.accepted)


class BridgeHarness:
    """Bridges, devices, the message log, and the MQTT messages that are in flight between them."""

    table_poll_interval_s = BridgeLogWriter.follow_interval_s

    def __init__(self, seed: int, *, bridges: int, devices: int, partitions: int = 1) -> None:
        self.random = random.Random(seed)
        self.clock = ManualClock()
        self.log = FakeLog(self.clock, partitions)
        self.to_bridges: list[tuple[str, bytes]] = []
        self.to_devices: list[tuple[str, bytes]] = []
        self.devices = [
            FakeDevice(f"device-{n}", ((100_000 + n) << 32) | 1, random.Random(seed * 31 + n)) for n in range(devices)
        ]
        self.zombies: list[FakeLogProducer] = []
        """The producers of dead bridges, whose appends may still reach the log."""
        self.paused: set[int] = set()
        """The indexes of the bridges that receive no messages."""
        self._processes = [self._create_bridge(f"b{index}") for index in range(bridges)]
        self._stale_states: list[object] = []
        """The bridges' partition states that include records which the log has since lost."""
        self._acknowledged_before_truncation: dict[str, int] = {}

    def _create_bridge(self, name: str) -> OfflineBridge:
        settings = BridgeSettings(
            partitions=self.log.partitions,
            shards="0-255",
            repeat_interval_s=0.05,
            checkpoint_records=5,
            checkpoint_interval_s=0.5,
            name=name,
        )
        return OfflineBridge(
            self.log,
            settings,
            send=self.to_devices.append,
            zombies=self.zombies,
            table_poll_interval_s=self.table_poll_interval_s,
        )

    @property
    def bridges(self) -> list[BridgeService | None]:
        """Each bridge's service, or None if it is not running."""
        return [process.service for process in self._processes]

    @property
    def producers(self) -> list[FakeLogProducer | None]:
        """Each bridge's producer, or None if it is not connected."""
        return [process.producer for process in self._processes]

    def turn(self, index: int) -> None:
        """Run one iteration of a bridge's loop, or start the bridge if it is not running."""
        self._processes[index].run_once()

    def kill(self, index: int) -> None:
        self._processes[index].kill()

    def close(self) -> None:
        """Release the bridges' resources, and verify that none wrote a shard table to a log with one partition."""
        for process in self._processes:
            process.kill()
        if self.log.partitions == 1 and len(self.log.records(LOG_TABLES)) != 1:
            raise ViolationError("a bridge wrote a shard table, although none was lost")

    def deliver_to_bridges(self) -> None:
        """Deliver the devices' messages, as one read, to every bridge that is ready and not paused."""
        messages = self.to_bridges.copy()
        self.to_bridges.clear()
        for index, bridge in enumerate(self.bridges):
            if bridge is not None and index not in self.paused and bridge._bridge_log.ready:
                bridge.receive(messages)

    def deliver_to_devices(self) -> None:
        while self.to_devices:
            topic, payload = self.to_devices.pop(0)
            for device in self.devices:
                if topic == ack_topic(device.name):
                    device.answer(payload)

    def send_hellos(self) -> None:
        """Reconnect each device that has unacknowledged batches or has never connected."""
        for device in self.devices:
            if device.trimmed < device.accepted or not device._nonce:
                self.to_bridges.append((hello_topic(device.name), device.connect()))

    def send_batches(self) -> None:
        for device in self.devices:
            while (message := device.send(window=8)) is not None:
                self.to_bridges.append((batch_topic(device.name), message))

    def truncate(self, partition: int, offset: int) -> None:
        """Make a partition lose its batches from `offset` on, without breaking any connection."""
        self.check_now()
        for device in self.devices:
            self._acknowledged_before_truncation[device.name] = max(
                self._durable_seq(device), self._acknowledged_before_truncation.get(device.name, 0)
            )
        self.log.truncate(LOG_BATCHES, partition, offset)
        for bridge in filter(None, self.bridges):
            state = bridge._bridge_log.get_partition_state(partition)
            if state is not None and state.dedup.next_offset > offset:
                self._stale_states.append(state)

    def settle(self, rounds: int = 600) -> None:
        """Run without faults until `_is_drained`. Raise ViolationError if that takes more than `rounds`."""
        self.paused.clear()
        for _ in range(rounds):
            self._run_round()
            if self._is_drained():
                return
        raise ViolationError(f"not drained: {[(d.name, d.accepted, d.trimmed, d.first_seq) for d in self.devices]}")

    def _run_round(self) -> None:
        self.clock.advance(0.1)
        self._complete_appends_and_run_bridges()
        self.send_hellos()
        self.deliver_to_bridges()
        self._complete_appends_and_run_bridges()
        self.deliver_to_devices()
        self.send_batches()
        self.check_now()

    def _complete_appends_and_run_bridges(self) -> None:
        for producer in filter(None, [*self.zombies, *self.producers]):
            producer.complete_all(self.random)
        for process in self._processes:
            process.run_once()

    def _is_drained(self) -> bool:
        return all(device.trimmed >= device.accepted for device in self.devices) and not self.to_bridges

    def _durable_seq(self, device: FakeDevice) -> int:
        dedups = map(self.log.deduplicate, range(self.log.partitions))
        return max(dedup.acknowledged(device.name, device.epoch) for dedup in dedups)

    def check_now(self) -> None:
        """Verify that no device has trimmed a batch that never was durable, and that the bridges agree with the log."""
        for device in self.devices:
            durable = self._durable_seq(device)
            if device.trimmed > max(durable, self._acknowledged_before_truncation.get(device.name, 0)):
                raise ViolationError(f"{device.name} trimmed up to seq {device.trimmed}, but the log has {durable}")
            # Batches that the device trimmed and the log then lost cannot be sent again.
            device.lost.update(range(durable + 1, device.trimmed + 1))
        for index, bridge in enumerate(self.bridges):
            for number in range(self.log.partitions):
                state = None if bridge is None else bridge._bridge_log.get_partition_state(number)
                if state is None or any(state is stale for stale in self._stale_states):
                    continue
                offset = state.dedup.next_offset
                if state.dedup.to_bytes() != self.log.deduplicate(number, offset).to_bytes():
                    raise ViolationError(f"bridge {index} disagrees with partition {number} at offset {offset}")

    def check_end(self) -> None:
        """Verify that each accepted batch passed deduplication exactly once. Only a lost batch may be skipped."""
        kinds_by_seq: dict[tuple[str, int, int], list[Kind]] = defaultdict(list)
        for number in range(self.log.partitions):
            dedup = PartitionDedup(number, self.log.tables()[0].partitions)
            for record in self.log.part(LOG_BATCHES, number).records:
                header, body = try_decode_header(record.value)
                verdict = dedup.apply(record.offset, record.append_time_ms, header, bytes(body))
                if header is not None and verdict.outcome is Outcome.ACCEPTED:
                    for seq in range(verdict.seq_first, verdict.seq_last + 1):
                        kinds_by_seq[header.device, header.epoch, seq].append(header.kind)
        for device in self.devices:
            for seq in range(1, device.accepted + 1):
                kinds = kinds_by_seq[device.name, device.epoch, seq]
                skipped = seq in device.lost and kinds == [Kind.SKIP]
                if kinds != [Kind.BATCH] and not skipped:
                    raise ViolationError(f"{device.name} seq {seq} was accepted as {[kind.name for kind in kinds]}")
