"""What makes each record of a Kafka topic rows once: the numbers of a chunk's batches, kept before these are appended.

Records are taken in chunks of one partition. Before the log gets anything of a chunk, its `Plan` is committed with the
offset of its first record: where the chunk ends, and the numbers of its batches. A process that is killed leaves it
there; the next one makes the same batches of the same records under the same numbers, and deduplication drops those
that the log has. Pure.

**Bounds**: a plan of a few bytes for each stream in the chunk.
"""

from __future__ import annotations

import base64
import zlib
from collections.abc import Callable, Sequence

import msgspec

from edgewater.protocol.decode_errors import UNREADABLE
from edgewater.protocol.names import epoch_created_s, new_epoch

from .collector import Batch, Numbers

__all__ = ["BY_DEVICE", "Plan", "SharedEpoch", "digest"]

_VERSION = 2
BY_DEVICE = 1
"""The version in which each device had its own batches."""


def digest(log_id: str, batches: Sequence[Batch]) -> int:
    """Differs where the log is another, or the mapping makes other batches of the records now."""
    found = zlib.crc32(log_id.encode())
    for batch in batches:
        found = zlib.crc32(batch.body, zlib.crc32(f"{batch.device} {batch.stream}".encode(), found))
    return found


class Plan(msgspec.Struct, array_like=True, frozen=True):
    """Of the chunk that begins at the offset committed with it."""

    version: int
    end: int
    """Offset after its last record."""
    time_us: int
    """Time of receipt of records that have none."""
    digest: int
    epoch: int
    seqs: list[int]
    """The last seq before the chunk, of each name in the order in which it first has a batch."""

    @classmethod
    def of(cls, end: int, time_us: int, digest: int, numbers: SharedEpoch, batches: Sequence[Batch]) -> Plan:
        """For batches that are not numbered yet."""
        return cls(_VERSION, end, time_us, digest, numbers.epoch, [numbers.last(name) for name in _devices(batches)])

    def resume(self, numbers: SharedEpoch, batches: Sequence[Batch]) -> None:
        """From now on `numbers` gives the batches those that they had."""
        numbers.resume(self.epoch, dict(zip(_devices(batches), self.seqs, strict=True)))

    def note(self) -> str:
        """As text, to be kept with an offset."""
        return base64.b64encode(zlib.compress(msgspec.msgpack.encode(self))).decode()

    @classmethod
    def read(cls, note: str) -> Plan | None:
        """The plan in a note; None where there is none that this version knows."""
        try:
            found = msgspec.msgpack.decode(zlib.decompress(base64.b64decode(note, validate=True)), type=cls)
        except (*UNREADABLE, ValueError, zlib.error):
            return None
        return found if found.version in (BY_DEVICE, _VERSION) else None


def _devices(batches: Sequence[Batch]) -> list[str]:
    return list(dict.fromkeys(batch.device for batch in batches))


class SharedEpoch(Numbers):
    """One epoch for all devices, so that a plan has little to say. `begin` it first."""

    def __init__(self, random_32: Callable[[], int]) -> None:
        super().__init__(0, random_32)
        self.epoch = 0

    def begin(self, time_us: int) -> None:
        """A new epoch, in which nobody has had a number yet."""
        self._devices.clear()
        self.epoch = new_epoch(time_us, self._random_32(), self._last_created_s)
        self._last_created_s = epoch_created_s(self.epoch)

    def last(self, device: str) -> int:
        """The last seq that the device was given."""
        found = self._devices.get(device)
        return 0 if found is None else found.seq

    def resume(self, epoch: int, seqs: dict[str, int]) -> None:
        """Go on in an epoch of an earlier process, with these devices only: nobody knows of the others."""
        self._devices.clear()
        self.epoch = epoch
        for name, seq in seqs.items():
            self._add(name, epoch, seq)

    def _epoch_for(self, _time_us: int) -> int:
        return self.epoch

    def renew(self, waiting: list[Batch], time_us: int) -> None:
        """The log has lost records: a new epoch, and new numbers for what waits, in order."""
        self.begin(time_us)
        for batch in waiting:
            self.number(batch, time_us)
