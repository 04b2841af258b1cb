"""Simulate a device, a bridge and the network between them in one thread, with seeded faults.

The sender, spool, uplink and deduplicator are real. The network and the clock are simulated. Messages are lost,
duplicated and reordered, connections drop, and the bridge forgets its devices. The device is killed and reopened from
its own files or from an earlier copy. `check` runs after every step, and `finish` runs when the faults end.
"""

import random
import shutil
from collections import Counter
from pathlib import Path

from edge_agent.clock.correction import ClockCorrector
from edge_agent.spool.recent_file import RecentFile
from edge_agent.spool.spool import NewBatch, Spool, SpoolSettings, read_ledger
from edge_agent.uplink.mqtt_connection import (
    Connected,
    MessageReceived,
)
from edge_agent.uplink.reconnect import ReconnectPolicy
from edge_agent.uplink.send_window import SendWindow, SendWindowSettings
from edge_agent.uplink.sender import Sender
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater import limits
from edgewater.protocol import acknowledgements
from edgewater.protocol.batch_to_rows import decode_column_values, decode_rows
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.load_balancing import parse_endpoints
from edgewater.protocol.wire import Kind, batch_body, decode_body, decode_header
from edgewater.system.clock import Clock, ManualClock
from tests.support.data.spooled import DEVICE, batch
from tests.support.fakes.offline_sender import OfflineSender


class Bridge:
    """A fake bridge that deduplicates everything it receives and remembers the device's last nonce."""

    def __init__(self) -> None:
        self.dedup = PartitionDedup(0, [0] * limits.SHARDS)
        self.accepted: dict[tuple[int, int], bytes] = {}
        self.closed: set[int] = set()
        self.appends = 0
        self._nonce: bytes | None = None
        self._epochs: set[int] = set()

    def restart(self) -> None:
        """Forget the device's hello, but keep the deduplication state."""
        self._nonce = None
        self._epochs = set()

    def take(self, topic: str, payload: bytes, now_ms: int) -> bytes | None:
        """Process a message from the device. Return the reply if the message is a hello."""
        if "/hello/" in topic:
            hello = acknowledgements.decode_hello(payload)
            self._nonce = hello.nonce
            self._epochs |= {session.epoch for session in hello.epochs}
            for session in hello.epochs:
                mark = self.dedup.acknowledged(DEVICE, session.epoch)
                assert session.first_seq <= mark + 1, "the device trimmed above the fold's watermark"
            return self.answer()
        if "/report/" in topic:
            return None
        header, _ = decode_header(payload)
        self.appends += 1
        verdict = self.dedup.apply(self.appends, now_ms, header)
        self._epochs.add(header.epoch)
        if header.kind is Kind.CLOSE:
            self.closed.add(header.epoch)
        if verdict.outcome is Outcome.ACCEPTED:
            for seq in range(verdict.seq_first, verdict.seq_last + 1):
                assert (header.epoch, seq) not in self.accepted, "folded twice"
                self.accepted[header.epoch, seq] = payload
        return None

    def answer(self) -> bytes | None:
        """Return the current acknowledgements, or None if no hello has arrived."""
        if self._nonce is None:
            return None
        marks = tuple((epoch, self.dedup.acknowledged(DEVICE, epoch)) for epoch in sorted(self._epochs)[-64:])
        return acknowledgements.encode(acknowledgements.make_acknowledgement(self._nonce, marks, 0))

    def count_values(self, column: str) -> Counter[float]:
        """Return how many accepted rows have each value in `column`."""
        counts: Counter[float] = Counter()
        for header, body in map(decode_header, self.accepted.values()):
            if header.kind is Kind.BATCH:
                rows = decode_rows(batch_body(header, body), header.rows)
                counts.update(row[column] for row in rows if column in row)
        return counts


class Device(OfflineSender):
    """The real sender with a spool in `directory`."""

    def __init__(self, harness: UplinkHarness, directory: Path) -> None:
        super().__init__(harness.carry_up)
        self.harness = harness
        self.directory = directory
        self.open()

    def open(self) -> None:
        """Open the spool and create the sender, as the agent does when it starts."""
        harness = self.harness
        clock = harness.device_clock()
        self.spool = Spool(
            self.directory, DEVICE, harness.spool_settings, clock, random_32=lambda: harness.random.getrandbits(32)
        )
        self.recent = RecentFile(self.directory / "recent", f"{harness.boot_id} {self.directory}")
        self.sender = Sender(
            self.spool,
            SendWindow(SendWindowSettings(unacked_bytes_max=8000), harness.random, lambda: harness.random.randbytes(8)),
            ReconnectPolicy(parse_endpoints("mqtt://a,mqtt://b"), "random", harness.random),
            connect=self._connect,
            clock=clock,
            answer=harness.on_answer,
            recent=self.recent,
            commit_interval_s=harness.commit_interval_s,
            clock_keeper=harness.clock_keeper(self.spool),
        )

    def kill(self) -> None:
        """Simulate SIGKILL. Only the spool's commits and the recent file survive."""
        self._drop_connection()
        self.recent.close()
        self.spool.close()


class UplinkHarness:
    """A device, its clones, a bridge and the network. All randomness comes from `seed`.

    Without `commit_interval_s`, each batch is committed before it is answered.
    """

    value_column = "value"
    """The column by which `answered` tells rows apart."""

    def __init__(
        self, directory: Path, seed: int, settings: SpoolSettings, *, faults: float = 0.3, commit_interval_s: float = 0
    ) -> None:
        self.random = random.Random(seed)
        self.clock = ManualClock()
        self.spool_settings = settings
        self.faults = faults
        self.commit_interval_s = commit_interval_s
        self.answered: Counter[float] = Counter()
        """How many rows with each value were answered, of the batches that were submitted with `submit`."""
        self.last_saved_seqs: dict[int, int] = {}
        """For each epoch that a power cut has ended, the last seq that was on the disk."""
        self.bridge = Bridge()
        self.up: list[tuple[str, bytes]] = []
        self.down: list[bytes] = []
        self._directory = directory
        self._copies = 0
        self._batch_count = 0
        self.device = Device(self, directory / "device")
        self.others: list[Device] = []

    @property
    def boot_id(self) -> str:
        """The device's boot. It never changes unless a subclass overrides this property."""
        return "boot"

    def submit(self, device: Device, batches: list[NewBatch]) -> None:
        device.sender.run_once([SubmittedBatch(new, new) for new in batches])

    def on_answer(self, token: object, refused: str) -> None:
        assert not refused
        if isinstance(token, NewBatch):
            columns = {column.name: column for column in decode_body(token.body, token.rows)}
            self.answered.update(decode_column_values(columns[self.value_column]))

    def device_clock(self) -> Clock:
        """Return the device's clock. It is correct unless a subclass overrides this method."""
        return self.clock

    def clock_keeper(self, _spool: Spool) -> ClockCorrector | None:
        """Return the clock corrector for a newly opened spool. There is none unless a subclass provides it."""
        return None

    def carry_up(self, topic: str, payload: bytes) -> None:
        """Send a message towards the bridge. It may be lost or duplicated."""
        if self.random.random() >= self.faults / 3:
            self.up.append((topic, payload))
            if self.random.random() < self.faults / 3:
                self.up.append((topic, payload))

    def _choose_next_index(self, waiting: list[tuple[str, bytes]] | list[bytes]) -> int:
        """Return the index of the message that arrives next: the first one, or with faults a random one."""
        return self.random.randrange(len(waiting)) if self.random.random() < self.faults else 0

    def step(self) -> None:
        """Perform one random action, advance the clock and check the invariants."""
        device = self.random.choice([self.device, *self.others])
        weights = {
            self.append: 4,
            self.turn: 6,
            self.connect: 4,
            self.arrive_up: 14,
            self.arrive_down: 8,
            self.flush: 3,
            self.cut: self.faults,
            self.restart_bridge: self.faults,
            self.kill: self.faults,
            self.copy: self.faults / 3,
            self.restore: self.faults / 3,
        }
        (action,) = self.random.choices(list(weights), list(weights.values()))

        action(device)
        self.clock.advance(self.random.expovariate(10))
        self.check()

    def append(self, device: Device) -> None:
        """Submit a few batches with random priorities."""
        count = self.random.randrange(1, 4)
        batches = []
        for _ in range(count):
            self._batch_count += 1
            new = batch(float(self._batch_count), priority=self.random.randrange(3), pad=self.random.randrange(0, 900))
            batches.append(new)
        self.submit(device, batches)

    def turn(self, device: Device) -> None:
        """Let the sender do the work that is due."""
        device.sender.run_once([])

    def connect(self, device: Device) -> None:
        """Complete a pending connection attempt."""
        if device.connection is not None and not device.sender.status.connected_url:
            device.sender.run_once([Connected(device.connection)])

    def arrive_up(self, _device: Device) -> None:
        """Deliver some messages to the bridge."""
        for _ in range(min(len(self.up), self.random.randrange(1, 6))):
            topic, payload = self.up.pop(self._choose_next_index(self.up))
            answer = self.bridge.take(topic, payload, self.clock.time_us() // 1000)
            if answer is not None:
                self.down.append(answer)

    def arrive_down(self, _device: Device) -> None:
        """Deliver an acknowledgement to every connected device, including clones. It may be lost or repeated."""
        if not self.down:
            return
        at = self._choose_next_index(self.down)
        payload = self.down[at] if self.random.random() < self.faults / 4 else self.down.pop(at)
        del self.down[:-50]
        if self.random.random() < self.faults / 3:
            return
        for device in [self.device, *self.others]:
            if device.connection is not None:
                device.sender.run_once([MessageReceived(device.connection, payload)])

    def flush(self, _device: Device) -> None:
        """Let the bridge publish its acknowledgements."""
        answer = self.bridge.answer()
        if answer is not None:
            self.down.append(answer)

    def cut(self, device: Device) -> None:
        """Break the connection. Messages in flight may still arrive."""
        device.disconnect()

    def restart_bridge(self, _device: Device) -> None:
        self.bridge.restart()

    def kill(self, device: Device) -> None:
        """Kill the device and start it again."""
        device.kill()
        device.open()

    def copy(self, device: Device) -> None:
        """Save an image of the device's disk, including SQLite's write-ahead log."""
        self._copies += 1
        shutil.copytree(device.directory, self._directory / f"copy-{self._copies}")

    def restore(self, device: Device) -> None:
        """Start a saved image, either as a clone next to the original or in its place."""
        if not self._copies or len(self.others) >= 2:
            return
        source = self._directory / f"copy-{self.random.randrange(1, self._copies + 1)}"
        directory = self._directory / f"clone-{self.clock.time_us()}"
        shutil.copytree(source, directory)
        if self.random.random() < 0.5:
            self.others.append(Device(self, directory))
        else:
            device.kill()
            device.directory = directory
            device.open()

    def check(self) -> None:
        """Assert that no spool has trimmed a batch above the bridge's acknowledged seq."""
        for device in [self.device, *self.others]:
            for epoch in device.spool.list_sessions():
                mark = self.bridge.dedup.acknowledged(DEVICE, epoch.epoch)
                assert epoch.acknowledged <= mark, f"epoch {epoch} was trimmed above the fold's watermark {mark}"

    def finish(self, steps: int = 4000) -> None:
        """Run without faults until all spools are drained and all old epochs are closed and forgotten."""
        self.faults = 0.0
        for _ in range(steps):
            device = self.random.choice([self.device, *self.others])
            for action in (self.turn, self.connect, self.arrive_up, self.flush, self.arrive_down):
                action(device)
            self.clock.advance(0.1)
            self.check()
            if not self.up and all(
                device.spool.drained
                and not device.sender.intake.held_rows
                and all(epoch.own for epoch in device.spool.list_sessions())
                for device in [self.device, *self.others]
            ):
                return
        raise AssertionError(
            f"not drained after {steps} steps: {[d.spool.list_sessions() for d in [self.device, *self.others]]}"
        )

    def ledgers(self) -> tuple[dict[tuple[int, int], bytes], set[tuple[int, int]]]:
        """Return every batch that any spool accepted, by (epoch, seq), and the keys whose delivery is guaranteed.

        There is no guarantee for a spool that was replaced by an older image, or for a batch that was not on the disk
        at a power cut. Fail if two batches share a key.
        """
        messages: dict[tuple[int, int], bytes] = {}
        promised = set()
        living = {device.directory for device in [self.device, *self.others]}
        for directory in sorted(self._directory.iterdir()):
            for message in read_ledger(directory):
                header, _ = decode_header(message)
                key = header.epoch, header.seq_first
                assert messages.setdefault(key, message) == message, f"{key} was used for two batches"
                was_saved = header.seq_first <= self.last_saved_seqs.get(header.epoch, header.seq_first)
                if directory in living and (was_saved or key in self.bridge.accepted):
                    promised.add(key)
        return messages, promised

    def close(self) -> None:
        """Close the spools."""
        for device in [self.device, *self.others]:
            device.recent.close()
            device.spool.close()
