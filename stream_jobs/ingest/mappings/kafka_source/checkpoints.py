"""Make the records of a Kafka topic become rows exactly once, by committing batch numbers before the batches. No I/O.

Records are processed in chunks of one partition. Before any batch of a chunk is appended, a `ChunkPlan` is committed
together with the offset of the chunk's first record. The plan says where the chunk ends and how its batches are
numbered. If the process is killed, the next one finds the plan and builds the same batches with the same numbers, and
deduplication drops those that are already in the log.

A batch's numbers are the id of its producer session (the epoch) and its sequence number in that session (the seq).

A plan takes a few bytes for each stream in the chunk.
"""

import base64
import zlib
from collections.abc import Callable, Sequence

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.names import epoch_created_s, new_epoch
from stream_jobs.ingest.mappings.writing.collector import BatchNumbering
from stream_jobs.ingest.mappings.writing.mapped_batch import MappedBatch

_VERSION = 2
VERSION_BATCH_PER_DEVICE = 1
"""The plan version in which each device had its own batches."""


def compute_chunk_digest(log_id: str, batches: Sequence[MappedBatch]) -> int:
    """Return a checksum that changes if the log was recreated or the mapping now builds different batches."""
    checksum = zlib.crc32(log_id.encode())
    for batch in batches:
        checksum = zlib.crc32(batch.body, zlib.crc32(f"{batch.device} {batch.stream}".encode(), checksum))
    return checksum


class ChunkPlan(msgspec.Struct, array_like=True, frozen=True):
    """Describes the chunk that starts at the offset with which the plan is committed."""

    version: int
    end: int
    """The offset after the chunk's last record."""
    time_us: int
    """The time of receipt for records that have no timestamp."""
    digest: int
    epoch: int
    seqs: list[int]
    """The last seq before the chunk for each producer name, in the order of the names' first batches."""

    @classmethod
    def for_batches(
        cls, end: int, time_us: int, digest: int, numbers: SingleSessionNumbering, batches: Sequence[MappedBatch]
    ) -> ChunkPlan:
        """Create the plan for batches that have not been numbered yet."""
        seqs = [numbers.last_seq(name) for name in _producer_names(batches)]
        return cls(_VERSION, end, time_us, digest, numbers.epoch, seqs)

    def resume(self, numbers: SingleSessionNumbering, batches: Sequence[MappedBatch]) -> None:
        """Reset `numbers` so that it gives the batches the same numbers as they had before."""
        numbers.resume(self.epoch, dict(zip(_producer_names(batches), self.seqs, strict=True)))

    def to_metadata(self) -> str:
        """Encode the plan as the metadata string of a committed offset."""
        return base64.b64encode(zlib.compress(msgspec.msgpack.encode(self))).decode()

    @classmethod
    def from_metadata(cls, metadata: str) -> ChunkPlan | None:
        """Decode an offset's metadata. Return None if it contains no plan of a known version."""
        try:
            encoded_plan = zlib.decompress(base64.b64decode(metadata, validate=True))
            plan = msgspec.msgpack.decode(encoded_plan, type=prepare_type(cls))
        except (*DECODE_ERRORS, ValueError, zlib.error):
            return None
        return plan if plan.version in (VERSION_BATCH_PER_DEVICE, _VERSION) else None


def _producer_names(batches: Sequence[MappedBatch]) -> list[str]:
    return list(dict.fromkeys(batch.device for batch in batches))


class SingleSessionNumbering(BatchNumbering):
    """Uses one session id for all devices, which keeps plans small. Call `start_session()` first."""

    def __init__(self, random_32: Callable[[], int]) -> None:
        super().__init__(0, random_32)
        self.epoch = 0

    def start_session(self, time_us: int) -> None:
        """Start a new producer session in which no seq has been assigned yet."""
        self._devices.clear()
        self.epoch = new_epoch(time_us, self._random_32(), self._last_created_s)
        self._last_created_s = epoch_created_s(self.epoch)

    def last_seq(self, device: str) -> int:
        """Return the last seq assigned to the device, or 0."""
        session = self._devices.get(device)
        return 0 if session is None else session.seq

    def resume(self, epoch: int, seqs: dict[str, int]) -> None:
        """Continue an earlier process's session for these devices only, since the seqs of all others are unknown."""
        self._devices.clear()
        self.epoch = epoch
        for name, seq in seqs.items():
            self._add(name, epoch, seq)

    def _epoch_for(self, _time_us: int) -> int:
        return self.epoch

    def renumber(self, pending: list[MappedBatch], time_us: int) -> None:
        """Start a new session and renumber the pending batches in order, after the log lost records."""
        self.start_session(time_us)
        for batch in pending:
            self.assign_seq(batch, time_us)
