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
        _, pages, *frame_salts = _FRAME.unpack(frame)[:4]
        if number == 1:
            salts = _read_salts(header, (frame_salts[0], frame_salts[1]))
        # One matching salt is enough, because the other may be corrupt. Frames of other generations match neither.
        if pages and (frame_salts[0] == salts[0] or frame_salts[1] == salts[1]):
            last_commit_frame = number
    return last_commit_frame


def _read_salts(header: bytes, first_frame_salts: tuple[int, int]) -> tuple[int, int]:
    """Return the salts in the WAL header, or those of the first frame if the header is corrupt."""
    words = _HEADER.unpack(header)
    # The checksum uses the byte order of the machine that wrote the file.
    values = struct.unpack(f"{'>' if words[0] & 1 else '<'}6I", header[:24])
    first = second = 0
    for even_word, odd_word in zip(values[::2], values[1::2], strict=True):
        first = (first + even_word + second) & 0xFFFFFFFF
        second = (second + odd_word + first) & 0xFFFFFFFF
    return (words[4], words[5]) if (first, second) == words[6:8] else first_frame_salts
