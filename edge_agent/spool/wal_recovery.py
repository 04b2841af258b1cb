"""What SQLite's write-ahead log of a spool holds behind damage: SQLite takes it up to the first frame that is not
whole, and says nothing of those behind, which may be committed and acknowledged.

The format is SQLite's (https://www.sqlite.org/fileformat2.html#the_write_ahead_log): a header of 32 bytes, then frames
of 24 bytes and a page; the frames of the present generation carry the header's two salts.

**Bounds**: 24 bytes are read of each frame, at most FRAMES_MAX frames.
"""

from __future__ import annotations

import struct
from io import SEEK_END
from pathlib import Path
from typing import BinaryIO

__all__ = ["FRAMES_MAX", "last_commit"]

FRAMES_MAX = 100_000
_HEADER = struct.Struct(">8I")
_FRAME = struct.Struct(">6I")
_PAGE_SIZE_AT = 16


def last_commit(database: Path) -> int:
    """The number of the last frame that ends a transaction of the present generation in the write-ahead log of
    `database`, whole or not; 0 when there is none. OSError."""
    try:
        with database.open("rb") as file:
            start = file.read(_PAGE_SIZE_AT + 2)
        with Path(f"{database}-wal").open("rb") as log:
            return _last_commit(log, start)
    except FileNotFoundError:
        return 0


def _last_commit(log: BinaryIO, start: bytes) -> int:
    header = log.read(_HEADER.size)
    if len(start) < _PAGE_SIZE_AT + 2 or len(header) < _HEADER.size:
        return 0
    # 1 stands for 65536.
    page_size = int.from_bytes(start[_PAGE_SIZE_AT:], "big")
    step = _FRAME.size + (65536 if page_size == 1 else page_size)
    last, salts = 0, (0, 0)
    frames = (log.seek(0, SEEK_END) - _HEADER.size) // step
    for number in range(1, min(frames, FRAMES_MAX) + 1):
        log.seek(_HEADER.size + (number - 1) * step)
        frame = log.read(_FRAME.size)
        _, pages, *found = _FRAME.unpack(frame)[:4]
        if number == 1:
            salts = _salts(header, (found[0], found[1]))
        # One of them may be what is damaged; another generation has neither.
        if pages and (found[0] == salts[0] or found[1] == salts[1]):
            last = number
    return last


def _salts(header: bytes, of_first_frame: tuple[int, int]) -> tuple[int, int]:
    """The header's, or where that is damaged itself, the first frame's."""
    words = _HEADER.unpack(header)
    # The checksum adds words in the order of bytes of the machine that wrote them.
    values = struct.unpack(f"{'>' if words[0] & 1 else '<'}6I", header[:24])
    first = second = 0
    for one, other in zip(values[::2], values[1::2], strict=True):
        first = (first + one + second) & 0xFFFFFFFF
        second = (second + other + first) & 0xFFFFFFFF
    return (words[4], words[5]) if (first, second) == words[6:8] else of_first_frame
