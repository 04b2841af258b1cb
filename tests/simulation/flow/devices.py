"""Run the product's sender, uplink and spool on a simulated disk and connection.

SQLite runs in memory, and the simulated disk holds an image of the last synced commit. A commit counts as synced only
if the connection's `PRAGMA synchronous` says so, so a spool that omits the setting loses rows. A kill keeps what was
committed and the recent file, which is a real file. A power cut keeps only what was synced.

A commit whose sync fails is rolled back for the process. It is still complete in the write-ahead log, so it returns at
the next start, unless a later commit has overwritten it.
"""

import errno
import os
import random
import sqlite3
import tempfile
from array import array
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edge_agent.spool.recent_file import RecentFile
from edge_agent.spool.spool import NewBatch, Spool
from edge_agent.spool_file import FILE_NAME, SpoolFile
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
from edgewater.errors import StopError
from edgewater.protocol import columns, wire
from edgewater.protocol.load_balancing import parse_endpoints
from edgewater.system.clock import ManualClock
from tests.support.fakes.offline_sender import OfflineSender

from .links import Link, LinkConnection

if TYPE_CHECKING:
    from .world import World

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


def values_of(found: Sequence[Any]) -> tuple[int, ...]:
    """Return the value of each row. They differ if batches of `body_of` were merged."""
    (column,) = (column for column in found if column.name == "value")
    return tuple(map(int, memoryview(column.buffers[0]).cast("B").cast("d")))


@dataclass
class Disk:
    """A device's disk."""

    image: bytes = b""
    """What a loss of power leaves."""
    committed: set[int] = field(default_factory=set)
    """The values of the batches that a spool on this disk has committed."""
    failing_syncs: int = 0
    """How many of the next commits fail at their sync."""


def _create_sync_error() -> sqlite3.Error:
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode, error.sqlite_errorname = sqlite3.SQLITE_IOERR_FSYNC, "SQLITE_IOERR_FSYNC"
    return error


class SimulatedSpoolFile(SpoolFile):
    """`SpoolFile` in memory; `directory` is the disk. The schema, the pragmas and the checks are the product's."""

    damage = ""
    on_commit: Callable[[list[bytes]], None]
    """Called with the messages that a commit has inserted."""

    def __init__(self, directory: Any, device: str, *, exclusive: bool) -> None:
        assert not exclusive, "no simulated disk is full"
        self.disk: Disk = directory
        self.path = Path(tempfile.gettempdir(), FILE_NAME)  # It is only named in errors.
        self._lock = -1
        self.database = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False, timeout=0.0)
        if self.disk.image:
            # It is copied, because `serialize()` of a deserialized database leaves out the open transaction.
            with closing(sqlite3.connect(":memory:")) as stored:
                stored.deserialize(self.disk.image)
                stored.backup(self.database)
        self._prepare(device)
        (synchronous,) = self.database.execute("PRAGMA synchronous").fetchone()
        self._syncs = synchronous >= 2
        self.saved = self.disk.image
        """What a power loss leaves; None: the present content."""
        if not self.disk.image:
            self.saved = self.database.serialize()

        self._inserted: list[bytes] = []
        self._failed_commit: tuple[bytes, list[bytes]] | None = None
        """The image and the new messages of the last commit, if its sync failed."""
        self.database.create_function("note_insert", 1, self._inserted.append)
        self.database.execute(
            "CREATE TEMP TRIGGER inserts AFTER INSERT ON messages BEGIN SELECT note_insert(NEW.message); END"
        )

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """Run the product's transaction, and fail its commit if the disk says so."""
        self._inserted.clear()
        changes_before = self.database.total_changes
        with super().transaction() as database:
            yield database
            if not database.in_transaction or database.total_changes == changes_before:
                return
            if self.disk.failing_syncs:
                self.disk.failing_syncs -= 1
                self._failed_commit = database.serialize(), list(self._inserted)
                raise _create_sync_error()

        self._failed_commit = None
        self.on_commit(self._inserted)

    def recover_failed_commit(self) -> bytes | None:
        """Return the image with the last commit if its sync failed. That commit then counts."""
        if self._failed_commit is None:
            return None
        image, messages = self._failed_commit
        self.on_commit(messages)
        return image

    def content(self) -> bytes:
        """What was committed."""
        return self.database.serialize()

    def durable(self) -> bytes:
        """What was synced."""
        return self.content() if self._syncs else self.saved


class _Spool(Spool):
    """Tells the world what is trimmed."""

    trimmed: Callable[[int, int], None]

    def trim(self, epoch: int, acknowledged: int) -> bool:
        self.trimmed(epoch, min(acknowledged, self._sessions.by_epoch[epoch].last_seq))
        return super().trim(epoch, acknowledged)


class _RecentFile(RecentFile):
    """A recent file in the device's run folder. While that is full, a write stops halfway."""

    def __init__(self, device: Device) -> None:
        super().__init__(device.recent_path, device.label)
        self._device = device

    def _write(self, data: bytes) -> None:
        if self._device.is_run_folder_full and data:
            super()._write(data[: len(data) // 2])
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        super()._write(data)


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
        self.commit_interval_s = world.kind.commit_interval_s
        self.recent_path = Path(world.run_folder.name, label)
        self.is_run_folder_full = False
        self.answered: set[int] = set()
        """The values that were answered since the last power cut."""
        self._unprotected: set[int] = set()
        """Those answered since the agent began to report that it cannot write its recent file."""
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
        self.spool.trimmed = lambda epoch, acknowledged: world.checks.trimmed(self, epoch, acknowledged)
        self.file: SimulatedSpoolFile = self.spool._file  # type: ignore[assignment]
        self.file.on_commit = lambda messages: world.checks.spooled(self, messages)
        self.recent = _RecentFile(self)
        self.sender = Sender(
            self.spool,
            SendWindow(self.window_settings, self.random, lambda: self.random.randbytes(8)),
            ReconnectPolicy(parse_endpoints(self.brokers), "random", self.random, return_s=0),
            connect=self._connect,
            clock=self.clock,
            answer=self._on_answer,
            recent=self.recent,
            commit_interval_s=self.commit_interval_s,
        )
        self.alive = True

    def _on_answer(self, value: Any, refused: str) -> None:
        self.world.checks.answered(self, value, refused)
        self.answered.add(value)
        if self.recent.problem:
            self._unprotected.add(value)

    @property
    def is_drained(self) -> bool:
        """Whether a bridge has acknowledged everything that the functions have submitted."""
        is_waiting = self.new or self.sender.spool_writer.due_at_s is not None or self.sender.intake.held_rows
        return not is_waiting and self.spool.drained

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
        if not self.recent.problem:
            self._unprotected.clear()

    def submit(self, value: int, lot: random.Random, *, priority: int, wait_s: float) -> None:
        """One of two functions has rows."""
        rows = lot.randrange(1, 3)
        pad = lot.randrange(0, 400)
        function = f"function-{lot.randrange(2)}"
        batch = NewBatch("readings", rows, body_of(value, rows, pad), function, bytes(8), priority)
        self.world.checks.rows[value] = rows
        self.new.append(SubmittedBatch(value, batch, wait_s))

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
        self.disk.image = self.file.recover_failed_commit() or (self.file.durable() if power else self.file.content())
        self.recent.close()
        self.spool.close()

        self.world.checks.excuse(self._unprotected - self.disk.committed, "it was killed with a full run folder")
        self._unprotected.clear()
        if power:
            self.wipe_run_folder()

    def wipe_run_folder(self) -> None:
        """Empty the run folder, as a boot does. Rows that were never committed may be lost with it."""
        self.recent_path.unlink(missing_ok=True)
        self.is_run_folder_full = False
        if self.commit_interval_s or self.world.kind.wait_s:
            self.world.checks.excuse(self.answered - self.disk.committed, "the power failed before its commit")
        self.answered.clear()

    def image(self) -> Disk:
        """A copy of the disk as it is."""
        return Disk(self.file.content(), set(self.disk.committed))

    def restart(self) -> None:
        """A new process on the disk."""
        try:
            self.open()
        except StopError as error:
            self.world.checks.violation(f"{self.label} cannot open its spool: {error}")
