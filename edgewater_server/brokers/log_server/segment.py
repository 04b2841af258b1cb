"""One segment file: the record batches from `base_offset` on, in their wire format.

Appends create segments of generation 0, whose offsets are contiguous. Compaction writes segments of a higher
generation, in which batches may be missing. The last batch is always present, so a segment still ends where the next
one begins.

The active segment ends in up to PREALLOCATE_BYTES of zeros. A sync that does not change the file's length writes only
the data block, and not the file system's journal.

Guarantees: bytes are only appended. The first `synced_size` bytes have been through fdatasync. After a crash the file
may end in zeros or a torn batch, which `recovery.py` truncates. A read returns only batches whose checksums match.

Limits: a read returns at most the requested bytes, or one batch. A scan holds SCAN_BYTES or one batch at a time.
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import DecodeError
from edgewater.system.crash_points import crash_point

from .batches import HEADER_BYTES, BatchHeader, compute_checksum, find_record_by_time, parse_header
from .damage import DamagedRange, parse_intact_batch, read_segment_file, split_segment
from .index import SparseIndex
from .segment_summary import SegmentSummary, load_summary

SCAN_BYTES = 1 << 20
PREALLOCATE_BYTES = 64 * 1024
CLEANED_SUFFIX = ".cleaned"
"""The suffix of a compacted file that has not been renamed into place."""
_WALK_BYTES = 32 * 1024
_NAME = re.compile(r"(\d{20})(?:\.(\d{1,9}))?\.log")


class SegmentName(NamedTuple):
    """The parts of a segment's file name. The generation is 0 until compaction rewrites the segment."""

    base_offset: int
    generation: int


def segment_path(directory: Path, base_offset: int, generation: int = 0) -> Path:
    """Return `<directory>/<base offset, 20 digits>[.<generation>].log`. These names sort in offset order."""
    return directory / (f"{base_offset:020d}.{generation}.log" if generation else f"{base_offset:020d}.log")


def parse_segment_name(name: str) -> SegmentName | None:
    """Return the parts of a segment's file name, or None for any other name."""
    match = _NAME.fullmatch(name)
    if match is None:
        return None
    return SegmentName(base_offset=int(match[1]), generation=int(match[2] or 0))


def scan_batches(
    descriptor: int, start: int, end: int, next_offset: int, *, gaps: bool
) -> Iterator[tuple[int, BatchHeader]]:
    """Yield (position, header) for each batch from `start`, stopping at the first one that is not intact.

    A batch is intact if it is complete, its checksum matches, and its offsets continue those of the previous batch.
    With `gaps`, for a compacted segment, it may also start at a later offset.
    """
    window = b""
    window_start = start
    position = start
    while end - position >= HEADER_BYTES:
        offset = position - window_start
        if len(window) - offset < HEADER_BYTES:
            window = os.pread(descriptor, min(SCAN_BYTES, end - position), position)
            window_start = position
            offset = 0
        try:
            header = parse_header(window, offset)
        except DecodeError:
            return

        misplaced = header.base_offset < next_offset or (header.base_offset > next_offset and not gaps)
        if header.size > end - position or misplaced:
            return

        if len(window) - offset < header.size:
            length = min(max(SCAN_BYTES, header.size), end - position)
            window = os.pread(descriptor, length, position)
            window_start = position
            offset = 0
        if len(window) - offset < header.size or compute_checksum(window, offset, header.size) != header.crc:
            return

        yield position, header
        position += header.size
        next_offset = header.next_offset


class LogSegment:
    """A segment file and its metadata. The active segment of a partition keeps its file open for appending."""

    def __init__(
        self, directory: Path, base_offset: int, index: SparseIndex | None = None, *, generation: int = 0
    ) -> None:
        self.path = segment_path(directory, base_offset, generation)
        self.summary_path = self.path.with_suffix(".seal")
        self.base_offset = base_offset
        self.generation = generation
        self.next_offset = base_offset
        self.size = 0
        self.synced_size = 0
        self._file_length = 0
        """The length of the file including preallocated zeros, as far as this process has written it."""
        self.max_timestamp = -1
        self.descriptor = -1
        self.damage: list[DamagedRange] = []
        """The damaged ranges that `examine()` has found. Reads go around them."""
        self._index = index
        self._first_timestamp: int | None = None

    def open(self, *, create: bool = False) -> None:
        """Open the file for reading and appending. With `create`, it must not exist, and a stale summary is deleted."""
        if create:
            self.summary_path.unlink(missing_ok=True)
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_EXCL if create else 0)
        self.descriptor = os.open(self.path, flags, 0o640)
        if create:
            self._index = SparseIndex()

    def close(self) -> None:
        """Close the file. Later reads open it temporarily."""
        if self.descriptor >= 0:
            with suppress(OSError):  # Recovery trims the file if this fails.
                self.trim_preallocation()
            os.close(self.descriptor)
            self.descriptor = -1

    def trim_preallocation(self) -> None:
        """Truncate the preallocated zeros. Raise OSError if that fails."""
        if self._file_length > self.size:
            os.ftruncate(self.descriptor, self.size)
            self._file_length = self.size

    @property
    def index(self) -> SparseIndex:
        """The sparse index. If it is not in memory, it is loaded from the summary or rebuilt by a scan."""
        if self._index is None:
            self._index = self._load_index()
        return self._index

    def build_summary(self, producers: bytes) -> SegmentSummary:
        """Summarize the bytes written so far, with the producer table at that point. Store it only after they are
        synced.
        """
        return SegmentSummary(
            base_offset=self.base_offset,
            size=self.size,
            next_offset=self.next_offset,
            index=self.index.to_bytes(),
            producers=producers,
        )

    def drop_index(self) -> None:
        """Free the index of a closed segment. The next read loads it again."""
        if self.descriptor < 0 and not self.damage:
            self._index = None

    def _load_index(self) -> SparseIndex:
        summary = load_summary(self.summary_path, self.base_offset, self.size)
        if summary is not None and summary.size == self.size:
            return SparseIndex.from_bytes(summary.index)
        index = SparseIndex()
        descriptor = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            for position, header in self.scan(descriptor, 0, self.size):
                index.add(header.base_offset, position, header.max_timestamp)
        finally:
            os.close(descriptor)
        return index

    def scan(
        self, descriptor: int, start: int, end: int, next_offset: int | None = None
    ) -> Iterator[tuple[int, BatchHeader]]:
        """Run `scan_batches` on this segment, expecting `next_offset` (by default the base offset) at `start`."""
        first = self.base_offset if next_offset is None else next_offset
        return scan_batches(descriptor, start, end, first, gaps=self.generation > 0)

    def examine(self) -> int:
        """Verify the whole file, set `damage` and rebuild the index. Return the position after the last offset."""
        data = read_segment_file(self.path)
        index = SparseIndex()
        damage = []
        end = 0
        for part in split_segment(data, range(self.base_offset, self.next_offset), is_compacted=self.generation > 0):
            if isinstance(part, DamagedRange):
                is_last = part.offsets.stop == self.next_offset
                # If the file changed under a running server, the next append still goes to `size`.
                end = self.size if is_last and self.synced_size else part.end
                damage.append(part._replace(end=end))
            else:
                index.add(part.header.base_offset, part.position, part.header.max_timestamp)
                end = part.position + part.header.size

        if damage:
            # Without a summary, the next start scans the file and reports the damage again. A read would, too.
            with suppress(OSError):
                self.summary_path.unlink()
        self._index = index
        self.damage = damage
        self.max_timestamp = max(self.max_timestamp, index.max_timestamp)
        return end

    def first_timestamp(self) -> int:
        """Return the first batch's maximum timestamp (cached), or -1 if there is no batch or its header is corrupt."""
        if self._first_timestamp is None and self.synced_size:
            try:
                self._first_timestamp = parse_header(self.read_at(0, HEADER_BYTES)).max_timestamp
            except DecodeError:
                self._first_timestamp = -1
        return -1 if self._first_timestamp is None else self._first_timestamp

    def append(self, packed_header: bytes, header: BatchHeader, batch: memoryview) -> None:
        """Append one batch. On OSError, truncate the file to its previous size if possible, and re-raise."""
        crash_point("log.append.before")
        parts: list[bytes | memoryview] = [packed_header, batch[HEADER_BYTES:]]
        written = 0
        total = header.size
        try:
            while written < total:
                written += os.pwritev(self.descriptor, parts, self.size + written)
                if written < total:  # Only a short write pays for copying the batch.
                    parts = [memoryview(packed_header + bytes(batch[HEADER_BYTES:]))[written:]]
        except OSError:
            os.ftruncate(self.descriptor, self.size)
            self._file_length = self.size
            raise

        if self.size + total > self._file_length:
            self._file_length = self.size + total
            if total < PREALLOCATE_BYTES:
                # If there is no space to preallocate, the file grows with each batch instead.
                with suppress(OSError):
                    self._file_length += os.pwrite(self.descriptor, bytes(PREALLOCATE_BYTES), self._file_length)

        crash_point("log.append.after")
        self.register_batch(header)

    def register_batch(self, header: BatchHeader) -> None:
        """Update the index, size and offsets for a batch that has been written at the end of the file."""
        if not self.size:
            self._first_timestamp = header.max_timestamp
        self.index.add(header.base_offset, self.size, header.max_timestamp)
        self.max_timestamp = max(self.max_timestamp, header.max_timestamp)
        self.size += header.size
        self.next_offset = header.next_offset

    def read_at(self, position: int, length: int) -> bytes:
        """Read up to `length` synced bytes from `position`."""
        length = min(length, self.synced_size - position)
        if length <= 0:
            return b""
        if self.descriptor >= 0:
            return os.pread(self.descriptor, length, position)
        descriptor = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            return os.pread(descriptor, length, position)
        finally:
            os.close(descriptor)

    def _iter_headers(self, position: int) -> Iterator[tuple[int, BatchHeader]]:
        """Yield (position, header) for the synced batches from `position` on, without verifying checksums."""
        window = b""
        window_start = position
        damage_ends = {damaged.start: damaged.end for damaged in self.damage}
        while (position := damage_ends.get(position, position)) < self.synced_size:
            offset = position - window_start
            if len(window) - offset < HEADER_BYTES:
                window = self.read_at(position, _WALK_BYTES)
                window_start = position
                offset = 0
            header = parse_header(window, offset)
            yield position, header
            position += header.size

    def locate(self, offset: int) -> tuple[int, int]:
        """Return the position and base offset of the batch with the synced `offset`. Raise DecodeError at damage."""
        expected = max(self.base_offset, self.index.offset_before(offset))
        resumed_offsets = {damaged.end: damaged.offsets.stop for damaged in self.damage}
        for position, header in self._iter_headers(self.index.position_before(offset)):
            if not self._continues(header, resumed_offsets.get(position, expected)):
                break
            if header.next_offset > offset:
                return position, header.base_offset
            expected = header.next_offset
        raise DecodeError(f"{self.path} is damaged at or before offset {offset}")

    def read(self, offset: int, position: int, bytes_max: int, *, whole_first: bool) -> bytes:
        """Read complete batches from `position`, where `offset` starts, up to `bytes_max` or the next damaged range.

        With `whole_first`, the first batch may be larger. Raise DecodeError if a batch is not intact.
        """
        for damaged in self.damage:
            if damaged.start > position:
                bytes_max = min(bytes_max, damaged.start - position)
        length = self._find_read_end(position, bytes_max, whole_first=whole_first) - position
        data = self.read_at(position, length)

        verified = 0
        while verified < length:
            header = parse_intact_batch(data, verified)
            if header is None or not self._continues(header, offset):
                raise DecodeError(f"{self.path} is damaged at byte {position + verified}")
            verified += header.size
            offset = header.next_offset
        return data

    def _continues(self, header: BatchHeader, offset: int) -> bool:
        """Return True if the batch can follow one that ends at `offset`. No checksum covers its base offset."""
        if self.generation:
            return offset <= header.base_offset and header.next_offset <= self.next_offset
        return header.base_offset == offset

    def _find_read_end(self, position: int, bytes_max: int, *, whole_first: bool) -> int:
        limit = position + bytes_max
        if limit >= self.synced_size:
            return self.synced_size
        end = self.index.boundary_at_or_before(limit)
        if end <= position:
            end = position
            for start, header in self._iter_headers(position):
                if start + header.size > limit and not (whole_first and start == position):
                    break
                end = start + header.size
                if end >= limit:
                    break
        return end

    def find_record_by_time(self, timestamp_ms: int) -> tuple[int, int] | None:
        """Return the offset and timestamp of the first synced record at or after `timestamp_ms`, or None."""
        for position, header in self._iter_headers(self.index.position_before_time(timestamp_ms)):
            if header.records and header.max_timestamp >= timestamp_ms:
                return find_record_by_time(header, self.read_at(position, header.size), timestamp_ms)
        return None


def list_damaged_offsets(segments: Iterable[LogSegment], log_start_offset: int) -> list[range]:
    """Return the offsets of the known damage that reaches beyond `log_start_offset`."""
    ranges = [damaged.offsets for segment in segments for damaged in segment.damage]
    return [offsets for offsets in ranges if offsets.stop > log_start_offset]
