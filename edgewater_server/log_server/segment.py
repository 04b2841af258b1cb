"""One segment file: record batches from `base_offset` on, as they are on the wire.

In a segment of generation 0, which was appended to, each batch goes on where the one before it ended. Compaction writes
segments of a higher generation: batches may be missing between others, never the last one, so that a segment still ends
where the next one begins.

The segment that is written to ends in zeros, AHEAD_BYTES at most: a sync after which the file is no longer than before
costs the disk one block, and not those of the file system's journal.

**Delivery**: bytes are appended at the end only; what `synced_size` covers has been through fdatasync. After a crash
the file may end in zeros or a torn batch, which `recovery.py` cuts. **Bounds**: a reader gets at most the bytes it
asks for, or one whole batch; scanning holds SCAN_BYTES or one batch at a time.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from edgewater.errors import DecodeError
from edgewater.system.crash_points import crash_point

from .batches import HEADER_BYTES, Header, checksum, parse_header, record_at
from .index import SparseIndex
from .segment_summary import Seal, load_seal

__all__ = ["AHEAD_BYTES", "CLEANED", "Segment", "parse_name", "scan", "segment_path"]

SCAN_BYTES = 1 << 20
AHEAD_BYTES = 64 * 1024
CLEANED = ".cleaned"
"""Suffix of a file that compaction has not finished."""
_WALK_BYTES = 32 * 1024
_NAME = re.compile(r"(\d{20})(?:\.(\d{1,9}))?\.log")


def segment_path(directory: Path, base_offset: int, generation: int = 0) -> Path:
    """`<directory>/<base offset, 20 digits>[.<generation>].log`, so that names sort as offsets do."""
    return directory / (f"{base_offset:020d}.{generation}.log" if generation else f"{base_offset:020d}.log")


def parse_name(name: str) -> tuple[int, int] | None:
    """(base offset, generation) of a segment's file name; None for any other name."""
    match = _NAME.fullmatch(name)
    return (int(match[1]), int(match[2] or 0)) if match else None


def scan(descriptor: int, start: int, end: int, next_offset: int, *, gaps: bool) -> Iterator[tuple[int, Header]]:
    """(position, header) of each intact batch from `start`; stops before the first byte that is not part of one.

    A batch is intact when it is whole, its checksum matches and it goes on where the one before it ended; with `gaps`
    (a compacted segment) it may also begin later.
    """
    window, window_start = b"", start
    position = start
    while end - position >= HEADER_BYTES:
        offset = position - window_start
        if len(window) - offset < HEADER_BYTES:
            window, window_start, offset = os.pread(descriptor, min(SCAN_BYTES, end - position), position), position, 0
        try:
            header = parse_header(window, offset)
        except DecodeError:
            return
        misplaced = header.base_offset < next_offset or (header.base_offset > next_offset and not gaps)
        if header.size > end - position or misplaced:
            return
        if len(window) - offset < header.size:
            length = min(max(SCAN_BYTES, header.size), end - position)
            window, window_start, offset = os.pread(descriptor, length, position), position, 0
        if len(window) - offset < header.size or checksum(window, offset, header.size) != header.crc:
            return
        yield position, header
        position += header.size
        next_offset = header.next_offset


class Segment:
    """A segment with what is known about it; the last one of a partition holds its file open for appending."""

    def __init__(
        self, directory: Path, base_offset: int, index: SparseIndex | None = None, *, generation: int = 0
    ) -> None:
        self.path = segment_path(directory, base_offset, generation)
        self.seal_path = self.path.with_suffix(".seal")
        self.base_offset = base_offset
        self.generation = generation
        self.next_offset = base_offset
        self.size = 0
        self.synced_size = 0
        self._length = 0
        """Of the file, as far as it was written here."""
        self.max_timestamp = -1
        self.descriptor = -1
        self._index = index
        self._first_timestamp: int | None = None

    def open(self, *, create: bool = False) -> None:
        """Open for reading and appending; with `create` the file must not exist yet, and no old seal stays."""
        if create:
            self.seal_path.unlink(missing_ok=True)
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_EXCL if create else 0)
        self.descriptor = os.open(self.path, flags, 0o640)
        if create:
            self._index = SparseIndex()

    def close(self) -> None:
        """Close the file; reading opens it again for each read."""
        if self.descriptor >= 0:
            with suppress(OSError):  # the next start does it
                self.finish()
            os.close(self.descriptor)
            self.descriptor = -1

    def finish(self) -> None:
        """Cut the zeros off that nothing will take the place of; OSError."""
        if self._length > self.size:
            os.ftruncate(self.descriptor, self.size)
            self._length = self.size

    @property
    def index(self) -> SparseIndex:
        """The index, from the seal or by a scan when it is not in memory."""
        if self._index is None:
            self._index = self._load_index()
        return self._index

    def seal(self, producers: bytes) -> Seal:
        """The seal of all bytes so far, to be stored once they are synced; `producers` as of their end."""
        return Seal(
            base_offset=self.base_offset,
            size=self.size,
            next_offset=self.next_offset,
            index=self.index.to_bytes(),
            producers=producers,
        )

    def drop_index(self) -> None:
        """Give the index's memory back; the next read loads it again."""
        if self.descriptor < 0:
            self._index = None

    def _load_index(self) -> SparseIndex:
        seal = load_seal(self.seal_path, self.base_offset, self.size)
        if seal is not None and seal.size == self.size:
            return SparseIndex.from_bytes(seal.index)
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
    ) -> Iterator[tuple[int, Header]]:
        """As the function `scan`, for this segment's generation; from its beginning unless `next_offset` is given."""
        first = self.base_offset if next_offset is None else next_offset
        return scan(descriptor, start, end, first, gaps=self.generation > 0)

    def first_timestamp(self) -> int:
        """The largest timestamp of the first batch, read once; -1 when there is none, or its header is damaged."""
        if self._first_timestamp is None and self.synced_size:
            try:
                self._first_timestamp = parse_header(self.read_at(0, HEADER_BYTES)).max_timestamp
            except DecodeError:
                self._first_timestamp = -1
        return -1 if self._first_timestamp is None else self._first_timestamp

    def append(self, packed_header: bytes, header: Header, batch: memoryview) -> None:
        """Write one batch at the end. After an OSError the file is cut to its length before, where the disk lets it."""
        crash_point("log.append.before")
        parts: list[bytes | memoryview] = [packed_header, batch[HEADER_BYTES:]]
        written, total = 0, header.size
        try:
            while written < total:
                written += os.pwritev(self.descriptor, parts, self.size + written)
                if written < total:
                    parts = [memoryview(packed_header + bytes(batch[HEADER_BYTES:]))[written:]]
        except OSError:
            os.ftruncate(self.descriptor, self.size)
            self._length = self.size
            raise
        if self.size + total > self._length:
            self._length = self.size + total
            if total < AHEAD_BYTES:
                # Without room for it the file grows with each batch.
                with suppress(OSError):
                    self._length += os.pwrite(self.descriptor, bytes(AHEAD_BYTES), self._length)
        crash_point("log.append.after")
        self.note(header)

    def note(self, header: Header) -> None:
        """Count a batch that is in the file at the present end."""
        if not self.size:
            self._first_timestamp = header.max_timestamp
        self.index.add(header.base_offset, self.size, header.max_timestamp)
        self.max_timestamp = max(self.max_timestamp, header.max_timestamp)
        self.size += header.size
        self.next_offset = header.next_offset

    def read_at(self, position: int, length: int) -> bytes:
        """Up to `length` bytes from `position`, no more than were synced."""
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

    def _walk(self, position: int) -> Iterator[tuple[int, Header]]:
        """(position, header) of the batches from `position` up to the synced end, without looking at checksums."""
        window, window_start = b"", position
        while position < self.synced_size:
            offset = position - window_start
            if len(window) - offset < HEADER_BYTES:
                window, window_start, offset = self.read_at(position, _WALK_BYTES), position, 0
            header = parse_header(window, offset)
            yield position, header
            position += header.size

    def locate(self, offset: int) -> int:
        """Position of the batch that holds `offset`; the synced end if it is behind it."""
        for position, header in self._walk(self.index.position_before(offset)):
            if header.next_offset > offset:
                return position
        return self.synced_size

    def read(self, position: int, bytes_max: int, *, whole_first: bool) -> bytes:
        """Whole batches from `position`, at most `bytes_max`; with `whole_first` the first one whatever its size."""
        limit = position + bytes_max
        if limit >= self.synced_size:
            return self.read_at(position, bytes_max)
        end = self.index.boundary_at_or_before(limit)
        if end <= position:
            end = position
            for start, header in self._walk(position):
                if start + header.size > limit and not (whole_first and start == position):
                    break
                end = start + header.size
                if end >= limit:
                    break
        return self.read_at(position, end - position)

    def first_at(self, timestamp_ms: int) -> tuple[int, int] | None:
        """(offset, timestamp) of the first record not older than `timestamp_ms` among the synced ones."""
        for position, header in self._walk(self.index.position_before_time(timestamp_ms)):
            if header.records and header.max_timestamp >= timestamp_ms:
                return record_at(header, self.read_at(position, header.size), timestamp_ms)
        return None
