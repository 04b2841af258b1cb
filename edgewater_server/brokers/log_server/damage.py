"""Tell the intact batches of a segment from the damaged ranges between them, and describe the damage.

Limits: a whole segment is held in memory, so the server examines one only after a checksum has failed.
"""

import contextlib
import errno
import os
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import DecodeError

from .batches import BatchHeader, compute_checksum, parse_header

_BLOCK_BYTES = 4096
_SIGNATURE = b"\0\0\0\0\x02"
"""The leader epoch and the format version, which are the same in every stored batch."""
_SIGNATURE_POSITION = 12


class IntactBatch(NamedTuple):
    position: int
    header: BatchHeader


class DamagedRange(NamedTuple):
    """The bytes from `start` to `end` of a segment should hold `offsets`. There are none if the file was truncated."""

    start: int
    end: int
    offsets: range


def read_segment_file(path: Path) -> bytes:
    """Return the file's content, with zeros for blocks that the disk cannot read. A missing file is empty."""
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""
    except OSError as error:
        if error.errno != errno.EIO:
            raise

    size = path.stat().st_size
    blocks = []
    with path.open("rb") as file:
        for position in range(0, size, _BLOCK_BYTES):
            try:
                blocks.append(os.pread(file.fileno(), _BLOCK_BYTES, position))
            except OSError as error:
                if error.errno != errno.EIO:
                    raise
                blocks.append(bytes(min(_BLOCK_BYTES, size - position)))
    return b"".join(blocks)


def parse_intact_batch(data: bytes, position: int) -> BatchHeader | None:
    """Return the header at `position`, or None unless a complete batch with a matching checksum starts there."""
    try:
        header = parse_header(data, position)
    except DecodeError:
        return None
    if position + header.size > len(data) or compute_checksum(data, position, header.size) != header.crc:
        return None
    return header


def split_segment(data: bytes, offsets: range, *, is_compacted: bool) -> Iterator[IntactBatch | DamagedRange]:
    """Yield the parts of a segment that should hold `offsets`, in order. Bytes after the last offset are ignored."""
    position = 0
    expected = offsets.start
    while expected < offsets.stop:
        header = parse_intact_batch(data, position)
        # The checksum does not cover the base offset.
        highest_base = offsets.stop - 1 if is_compacted else expected
        if header is not None and expected <= header.base_offset <= highest_base:
            yield IntactBatch(position, header)
            position += header.size
            expected = header.next_offset
        else:
            end, next_offset = _find_next_batch(data, position, range(expected, offsets.stop))
            yield DamagedRange(position, end, range(expected, next_offset))
            position = end
            expected = next_offset


def _find_next_batch(data: bytes, damaged_position: int, offsets: range) -> tuple[int, int]:
    """Return the position and offset at which intact batches resume, or else the ends of `data` and `offsets`."""
    for position in _iter_candidates(data, damaged_position):
        header = parse_intact_batch(data, position)
        if header is not None and offsets.start < header.base_offset <= offsets.stop:
            return position, header.base_offset
    return len(data), offsets.stop


def _iter_candidates(data: bytes, damaged_position: int) -> Iterator[int]:
    """Yield the positions at which the batch after a damaged one may start."""
    # A record's value can look like a batch. So skip the records if the header agrees with what follows them.
    position = damaged_position + 1
    with contextlib.suppress(DecodeError):
        damaged = parse_header(data, damaged_position)
        if parse_header(data, damaged_position + damaged.size).base_offset == damaged.next_offset:
            position = damaged_position + damaged.size

    while (match := data.find(_SIGNATURE, position + _SIGNATURE_POSITION)) >= 0:
        yield match - _SIGNATURE_POSITION
        position = match - _SIGNATURE_POSITION + 1


def describe_damage(partition_directory: Path, offsets: range) -> str:
    if len(offsets) == 1:
        return f"record {offsets.start} in {partition_directory} is damaged or missing"
    return f"records {offsets.start} to {offsets[-1]} in {partition_directory} are damaged or missing"


def format_repair_advice(log_directory: Path) -> str:
    """Return the way out of any damage in the log."""
    command = ["edgewater", "repair", "--dir", str(log_directory.parent)]
    if log_directory.name != "log":
        command += ["--log", str(log_directory)]
    return f"stop the server and run `{shlex.join(command)}`"
