"""Detect committed transactions that were lost to corruption of a spool's write-ahead log (WAL).

The spool, the device's on-disk queue, is an SQLite database. SQLite recovers the WAL up to the first invalid frame and
silently discards the rest, although those frames may have been committed and acknowledged.

The format is described at https://www.sqlite.org/fileformat2.html#the_write_ahead_log. A 32-byte header is followed by
frames, each with a 24-byte header and a page. Frames of the current generation carry the header's two salts.

A crash also leaves the WAL's index, the `-shm` file (https://www.sqlite.org/walformat.html#the_wal_index_header). It
counts the committed frames, and so reveals a WAL that was cut or removed. It is never synced, so it may be out of date.

Limits: only the frame headers are read, and at most FRAMES_MAX of them.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from io import SEEK_END
from pathlib import Path
from typing import BinaryIO

from edgewater.text.plurals import count_of

FRAMES_MAX = 100_000
_HEADER = struct.Struct(">8I")
_FRAME = struct.Struct(">6I")
_PAGE_SIZE_AT = 16
_MAGICS = (0x377F0682, 0x377F0683)
_INDEX_VERSION = 3007000
_INDEX = struct.Struct("=I12xI12x8s56xI")
"""The index's version, its last committed frame, the WAL's salts, and the last frame that is checkpointed."""


@dataclass(frozen=True, slots=True)
class WalEvidence:
    """What a WAL held before SQLite recovered it. `frames_committed` includes frames that are no longer valid."""

    frames_committed: int = 0
    is_header_corrupt: bool = False

    def describe_loss(self, frames_recovered: int) -> str:
        """Return what is missing if SQLite has recovered this many frames, or else ""."""
        if self.frames_committed > frames_recovered:
            return f"it lost {self.frames_committed - frames_recovered} of {count_of(self.frames_committed, 'frame')}"
        return "it has no valid header" if self.is_header_corrupt else ""


def inspect_wal(database: Path) -> WalEvidence:
    """Read the WAL of a database that is not open yet. Raise OSError if a file exists but cannot be read."""
    database_header = _read_start(database, _PAGE_SIZE_AT + 2)
    if len(database_header) < _PAGE_SIZE_AT + 2:
        return WalEvidence()

    wal_path = Path(f"{database}-wal")
    header = _read_start(wal_path, _HEADER.size)
    index = _read_start(Path(f"{database}-shm"), _INDEX.size)
    if len(header) < _HEADER.size:
        return WalEvidence(_count_indexed_frames(index, wal_salts=None))

    with wal_path.open("rb") as wal:
        last_commit_frame = _find_last_commit_frame(wal, header, database_header)
    frames_indexed = _count_indexed_frames(index, wal_salts=header[16:24])
    return WalEvidence(max(last_commit_frame, frames_indexed), is_header_corrupt=not _is_valid_header(header))


def _read_start(path: Path, size: int) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(size)
    except FileNotFoundError:
        return b""


def _count_indexed_frames(index: bytes, wal_salts: bytes | None) -> int:
    """Return the index's count of committed frames, or 0 if all were checkpointed or it is of another generation."""
    if len(index) < _INDEX.size:
        return 0

    version, frames_committed, salts, frames_checkpointed = _INDEX.unpack(index)
    is_current = version == _INDEX_VERSION and wal_salts in (None, salts)
    return frames_committed if is_current and frames_committed > frames_checkpointed else 0


def _find_last_commit_frame(wal: BinaryIO, header: bytes, database_header: bytes) -> int:
    """Return the number of the current generation's last commit frame, valid or not, or 0 if there is none."""
    # 1 stands for 65536.
    page_size = int.from_bytes(database_header[_PAGE_SIZE_AT:], "big")
    frame_bytes = _FRAME.size + (65536 if page_size == 1 else page_size)

    last_commit_frame = 0
    salts = _HEADER.unpack(header)[4:6]
    frames = (wal.seek(0, SEEK_END) - _HEADER.size) // frame_bytes
    for number in range(1, min(frames, FRAMES_MAX) + 1):
        wal.seek(_HEADER.size + (number - 1) * frame_bytes)
        frame = wal.read(_FRAME.size)
        _, pages_after_commit, first_salt, second_salt, _, _ = _FRAME.unpack(frame)
        if number == 1 and not _is_valid_header(header):
            salts = (first_salt, second_salt)

        # One matching salt is enough, because the other may be corrupt. Frames of other generations match neither.
        is_current = first_salt == salts[0] or second_salt == salts[1]
        is_commit = pages_after_commit != 0
        if is_current and is_commit:
            last_commit_frame = number
    return last_commit_frame


def _is_valid_header(header: bytes) -> bool:
    magic, *_, first_checksum, second_checksum = _HEADER.unpack(header)
    if magic not in _MAGICS:
        return False  # The checksum alone would accept a header of zeros.

    # The checksum uses the byte order of the machine that wrote the file.
    byte_order = ">" if magic & 1 else "<"
    values = struct.unpack(f"{byte_order}6I", header[:24])
    first = second = 0
    for even_word, odd_word in zip(values[::2], values[1::2], strict=True):
        first = (first + even_word + second) & 0xFFFFFFFF
        second = (second + odd_word + first) & 0xFFFFFFFF

    return bool((first, second) == (first_checksum, second_checksum))
