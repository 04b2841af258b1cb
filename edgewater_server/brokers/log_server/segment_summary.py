"""A segment summary (a `.seal` file) caches the result of scanning a segment, so that startup can skip the scan.

All numbers are little-endian:

    offset  bytes
    0       8      "EWSEAL01"
    8       8      base offset of the segment
    16      8      size: how many bytes of the segment the summary covers
    24      8      next offset after those bytes
    32      4      length of the index
    36      4      length of the producer table
    40      ...    the index, then the producer table
    end     4      CRC-32C of all of the above

Guarantees: a summary is written, by an atomic rename, only after the bytes that it covers are synced. A summary that is
missing, corrupt or covers more than its segment holds is ignored. That costs a scan but never loses a record.

Limits: a file larger than SUMMARY_BYTES_MAX is treated as corrupt.
"""

import struct
from dataclasses import dataclass
from pathlib import Path

import crc32c as _crc32c

from edgewater.errors import DecodeError
from edgewater.system.crash_points import crash_point
from edgewater.system.files.atomic_files import Sync, open_replacement

from .index import SparseIndex
from .producers import ProducerTable

SUMMARY_BYTES_MAX = 64 * 1024 * 1024
_MAGIC = b"EWSEAL01"
_HEAD = struct.Struct("<8sqqqII")
_CRC = struct.Struct("<I")


@dataclass(frozen=True, kw_only=True)
class SegmentSummary:
    """The index, producer table and next offset for the first `size` bytes of a segment."""

    base_offset: int
    size: int
    next_offset: int
    index: bytes
    producers: bytes


def encode_summary(summary: SegmentSummary) -> bytes:
    lengths = len(summary.index), len(summary.producers)
    body = (
        _HEAD.pack(_MAGIC, summary.base_offset, summary.size, summary.next_offset, *lengths)
        + summary.index
        + summary.producers
    )
    return body + _CRC.pack(_crc32c.crc32c(body))


def decode_summary(data: bytes) -> SegmentSummary:
    """Parse a summary file. Raise DecodeError if it is corrupt or has another format version."""
    if len(data) < _HEAD.size + _CRC.size:
        raise DecodeError(f"a segment summary of {len(data)} bytes is too short")
    body = data[: -_CRC.size]
    magic, base_offset, size, next_offset, index_bytes, producer_bytes = _HEAD.unpack_from(body)
    if magic != _MAGIC or len(body) != _HEAD.size + index_bytes + producer_bytes:
        raise DecodeError("not a segment summary of this version")
    if _CRC.unpack(data[-_CRC.size :])[0] != _crc32c.crc32c(body):
        raise DecodeError("the segment summary's CRC-32C does not match")
    index = body[_HEAD.size : _HEAD.size + index_bytes]
    producers = body[_HEAD.size + index_bytes :]
    SparseIndex.from_bytes(index)
    ProducerTable.from_bytes(producers)
    if size < 0 or next_offset < base_offset:
        raise DecodeError(f"invalid segment summary: {size} bytes, offsets {base_offset} to {next_offset}")
    return SegmentSummary(base_offset=base_offset, size=size, next_offset=next_offset, index=index, producers=producers)


def load_summary(path: Path, base_offset: int, segment_size: int) -> SegmentSummary | None:
    """Return the summary at `path`, or None if it is missing, corrupt or does not match the segment."""
    try:
        if path.stat().st_size > SUMMARY_BYTES_MAX:
            return None
        summary = decode_summary(path.read_bytes())
    except FileNotFoundError, DecodeError:
        return None
    return summary if summary.base_offset == base_offset and summary.size <= segment_size else None


def store_summary(path: Path, summary: SegmentSummary, *, sync: bool = False) -> None:
    """Replace the summary at `path`. Syncing is optional, because the checksum detects a torn write."""
    with open_replacement(
        path,
        Sync.FILE if sync else Sync.NOTHING,
        temporary=path.with_suffix(".seal.tmp"),
        before_rename=lambda _temporary: crash_point("log.seal.before_rename"),
    ) as file:
        file.write(encode_summary(summary))
    crash_point("log.seal.after_rename")
