"""Run the product's sender, uplink and spool on a simulated disk and connection.

SQLite runs in memory, and the simulated disk holds an image of the last synced commit. A commit counts as synced only
if the connection's `PRAGMA synchronous` says so, so a spool that omits the setting loses rows. `kill` keeps what was
committed, and `lose_power` keeps what was synced.
"""

from __future__ import annotations

import random
import sqlite3
from array import array
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from edge_agent.spool.spool import NewBatch, Spool, SpoolPosition
from edge_agent.spool_file import SpoolFile
from edge_agent.uplink.mqtt_connection import (
    Connected,
    ConnectionEvent,
    MessageReceived,
    UplinkConnection,
)
from edge_agent.uplink.reconnect import ReconnectPolicy
from edge_agent.uplink.send_window import SendWindow, SendWindowSettings
from edge_agent.uplink.sender import Sender
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.errors import EdgewaterError, StopError
from edgewater.protocol import columns, wire
from edgewater.protocol.load_balancing import parse_endpoints
from edgewater.system.clock import ManualClock
from tests.support.fakes.offline_sender import OfflineSender

from .links import Link, LinkConnection

if TYPE_CHECKING:
    from .world import World

__all__ = ["Device", "Disk", "SimulatedSpoolFile", "body_of", "value_of"]

_AT_US = 1_700_000_000_000_000
_NAME_BYTES_MAX = 60_000


def body_of(value: int, rows: int, pad: int) -> bytes:
    """The body of a batch whose readings all have `value`, and `pad` more bytes of names that no row has."""
    full_names, rest = divmod(pad, _NAME_BYTES_MAX)
    padding = [str(number) * _NAME_BYTES_MAX for number in range(full_names)]
    return wire.encode_columns(
        [
            columns.timestamp_column("ts", array("q", [_AT_US + index for index in range(rows)])),
            columns.dictionary_column("name", array("B", [0] * rows), ("level", "x" * rest, *padding)),
            columns.float_column("value", array("d", [float(value)] * rows)),
        ]
    )


def value_of(found: Sequence[Any]) -> int:
    """The value of the columns that `body_of` made."""
    (value,) = (column for column in found if column.name == "value")
    return int(memoryview(value.buffers[0]).cast("B").cast("d")[0])


@dataclass
class Disk:
    """A device's disk."""

    image: bytes = b""
    """What a loss of power leaves."""
    held: set[int] = field(default_factory=set)
    """Values of the batches that a spool on this disk has accepted."""


class SimulatedSpoolFile(SpoolFile):
    """`SpoolFile` in memory; `directory` is the disk. The schema, the pragmas and the checks are the product's."""

    damage = ""

    def __init__(self, directory: Any, device: str) -> None:
        self.disk: Disk = directory
        self.path = directory
        self._lock = -1
        self.database = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False, timeout=0.0)
        if self.disk.image:
            self.database.deserialize(self.disk.image)
        self._prepare(device)
        (synchronous,) = self.database.execute("PRAGMA synchronous").fetchone()
        self._syncs = synchronous >= 2
        self.saved = self.disk.image
        """What a power loss leaves; None: the present content."""
        self._dirty = not self.disk.image
        if self._dirty:
            self.saved = self.database.serialize()

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """As the product's."""
        with super().transaction() as database:
            yield database
        self._dirty = True

    def content(self) -> bytes:
        """What was committed."""
        return self.database.serialize()

    def durable(self) -> bytes:
        """What was synced."""
        return self.content() if self._syncs else self.saved


class _Spool(Spool):
    """Tells the world where each accepted batch stands, and what is trimmed."""

    placed: Callable[[int, int, int, int], None]
    trimmed: Callable[[int, int], None]
    tentative: list[tuple[int, int, int, int]]
    """Value, epoch, seq and rows of what is in a transaction under way."""

    def _insert_batch(self, batch: NewBatch, epoch: int, seq: int, message: bytes, change: Any) -> None:
        super()._insert_batch(batch, epoch, seq, message, change)
        self.tentative.append((int(batch.function), epoch, seq, batch.rows))

    def trim(self, epoch: int, acknowledged: int) -> bool:
        self.trimmed(epoch, min(acknowledged, self._sessions.by_epoch[epoch].last_seq))
        return super().trim(epoch, acknowledged)

    def append(self, batches: Sequence[NewBatch]) -> list[SpoolPosition | EdgewaterError]:
        self.tentative = []
        answers = super().append(batches)
        self.settle()
        return answers

    def settle(self) -> None:
        """Tell of what was under way and is in the file; also what the process was killed behind."""
        for value, epoch, seq, rows in self.tentative:
            if self._execute("SELECT 1 FROM messages WHERE epoch = ? AND seq_first <= ?", (epoch, seq)).fetchone():
                self.placed(value, epoch, seq, rows)
        self.tentative = []


class Device(OfflineSender):
    """One agent on one disk; a clone is a second one with the same name."""

    def __init__(self, world: World, index: int, disk: Disk, label: str) -> None:
        super().__init__(lambda topic, payload: world.carry_up(self, topic, payload))
        self.world, self.disk, self.label = world, disk, label
        self.index = index
        self.name = world.device_names[index]
        self.clock = ManualClock(world.clock.time_us())
        self.settings = world.spool_settings
        self.window_settings = SendWindowSettings(unacked_bytes_max=4000)
        self.brokers = "mqtt://a"
        self.link: Link | None = None
        """None means that messages reach the broker at once."""
        self.points: list[list[Any]] = []
        self.doomed = False
        self.random = random.Random(f"{world.seed} {label}")
        self.alive = False
        self.open()

    def open(self) -> None:
        """As the agent does at start."""
        world = self.world
        self.new: list[SubmittedBatch] = []
        self.spool = _Spool(
            self.disk,  # type: ignore[arg-type]
            self.name, self.settings, self.clock, random_32=lambda: self.random.getrandbits(32),
        )  # fmt: skip
        self.spool.tentative = []
        self.spool.placed = lambda *place: world.checks.placed(self, *place)
        self.spool.trimmed = lambda epoch, acknowledged: world.checks.trimmed(self, epoch, acknowledged)
        self.file: SimulatedSpoolFile = self.spool._file  # type: ignore[assignment]
        self.sender = Sender(
            self.spool,
            SendWindow(self.window_settings, self.random, lambda: self.random.randbytes(8)),
            ReconnectPolicy(parse_endpoints(self.brokers), "random", self.random, return_s=0),
            connect=self._connect,
            clock=self.clock,
            answer=lambda token, refused: world.checks.answered(self, int(str(token)), refused),
        )
        self.alive = True

    def _connect(self, url: str, deliver: Callable[[ConnectionEvent], None]) -> UplinkConnection:
        if self.link is None:
            return super()._connect(url, deliver)
        self.connection = LinkConnection(url, self._send, self.link, self.clock.monotonic_s)
        return self.connection

    def turn(self) -> None:
        """What is due, and a connection that was begun succeeds."""
        events: list[Any] = []
        if self.connection is not None and self.connection.open and not self.sender.status.connected_url:
            events.append(Connected(self.connection))
        new, self.new = self.new, []
        self.sender.run_once([*new, *events])

    def submit(self, value: int, lot: random.Random) -> None:
        """A function has rows."""
        rows = lot.randrange(1, 3)
        pad = lot.randrange(0, 400)
        batch = NewBatch("readings", rows, body_of(value, rows, pad), str(value), bytes(8), lot.randrange(1, 3))
        self.new.append(SubmittedBatch(value, batch))

    def receive(self, payload: bytes) -> None:
        """An acknowledgement message arrives."""
        if isinstance(self.connection, LinkConnection):
            self.connection.send_to_device(payload)
        elif self.connection is not None and self.connection.open:
            self.sender.run_once([MessageReceived(self.connection, payload)])

    def kill(self, *, power: bool) -> None:
        """What was committed (`power`: synced) is on disk; the rest is gone."""
        if not self.alive:
            return
        self.alive = False
        self._drop_connection()
        self.spool.settle()
        self.disk.image = self.file.durable() if power else self.file.content()
        self.spool.close()

    def image(self) -> Disk:
        """A copy of the disk as it is."""
        return Disk(self.file.content(), set(self.disk.held))

    def restart(self) -> None:
        """A new process on the disk."""
        try:
            self.open()
        except StopError as error:
            self.world.checks.violation(f"{self.label} cannot open its spool: {error}")
