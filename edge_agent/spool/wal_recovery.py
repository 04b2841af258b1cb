"""Detect committed transactions that were lost to corruption of a spool's write-ahead log (WAL).

The spool, the device's on-disk queue, is an SQLite database. SQLite recovers the WAL up to the first invalid frame and
silently discards the rest, although those frames may have been committed and acknowledged.

The format is described at https://www.sqlite.org/fileformat2.html#the_write_ahead_log. A 32-byte header is followed by
frames, each with a 24-byte header and a page. Frames of the current generation carry the header's two salts.

Limits: only the frame headers are read, and at most FRAMES_MAX of them.
"""

from __future__ import annotations

import struct
from io import SEEK_END
from pathlib import Path
from typing import BinaryIO

__all__ = ["FRAMES_MAX", "find_last_commit_frame"]

FRAMES_MAX = 100_000
_HEADER = struct.Struct(">8I")
_FRAME = struct.Struct(">6I")
_PAGE_SIZE_AT = 16


def find_last_commit_frame(database: Path) -> int:
    """Return the number of the last commit frame of the WAL's current generation, valid or not, or 0 if there is none.

    Raise OSError if a file exists but cannot be read.
    """
    try:
        with database.open("rb") as file:
            database_header = file.read(_PAGE_SIZE_AT + 2)
        with Path(f"{database}-wal").open("rb") as wal:
            return _scan_frames(wal, database_header)
    except FileNotFoundError:
        return 0


def _scan_frames(wal: BinaryIO, database_header: bytes) -> int:
    header = wal.read(_HEADER.size)
    if len(database_header) < _PAGE_SIZE_AT + 2 or len(header) < _HEADER.size:
        return 0

    # 1 stands for 65536.
    page_size = int.from_bytes(database_header[_PAGE_SIZE_AT:], "big")
    frame_bytes = _FRAME.size + (65536 if page_size == 1 else page_size)

    last_commit_frame = 0
    salts = (0, 0)
    frames = (wal.seek(0, SEEK_END) - _HEADER.size) // frame_bytes
    for number in range(1, min(frames, FRAMES_MAX) + 1):
        wal.seek(_HEADER.size + (number - 1) * frame_bytes)
        frame = wal.read(_FRAME.size)
        _, pages_after_commit, first_salt, second_salt, _, _ = _FRAME.unpack(frame)
        if number == 1:
            salts = _read_salts(header, (first_salt, second_salt))

        # One matching salt is enough, because the other may be corrupt. Frames of other generations match neither.
        is_current = first_salt == salts[0] or second_salt == salts[1]
        is_commit = pages_after_commit != 0
        if is_current and is_commit:
            last_commit_frame = number
    return last_commit_frame


def _read_salts(header: bytes, first_frame_salts: tuple[int, int]) -> tuple[int, int]:
    """Return the salts in the WAL header, or those of the first frame if the header is corrupt."""
    magic, _, _, _, first_salt, second_salt, *checksum = _HEADER.unpack(header)

    # The checksum uses the byte order of the machine that wrote the file.
    byte_order = ">" if magic & 1 else "<"
    values = struct.unpack(f"{byte_order}6I", header[:24])
    first = second = 0
    for even_word, odd_word in zip(values[::2], values[1::2], strict=True):
        first = (first + even_word + second) & 0xFFFFFFFF
        second = (second + odd_word + first) & 0xFFFFFFFF

    if [first, second] != checksum:
        return first_frame_salts
    return first_salt, second_salt
