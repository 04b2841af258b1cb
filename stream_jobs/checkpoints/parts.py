"""Split a checkpoint that exceeds the log's message size into several records, and join them again.

A part is the msgpack array [3, SHA-256 of the whole value, index, number of parts, bytes]. The whole value is a
checkpoint as in `records.py`. One that fits in a record is never split, so releases without parts can read it. At a
part they stop and ask for an upgrade, except the oldest, which raises an alert and restores without that checkpoint.

Guarantees: a checkpoint counts only if all its parts are in the log. Its position is that of its first part, so
deleting the records before a position never breaks the checkpoint there. Other records may lie between the parts.
"""

import hashlib

import msgspec

from edgewater.errors import DecodeError
from edgewater.protocol.decode_errors import DECODE_ERRORS, require_supported_version
from edgewater.protocol.decoding_types import prepare_type

_VERSION = 3
_PREFIX = b"\x95\x03"
"""The start of every part: an array of five elements, and the version."""
_HEADER_BYTES_MAX = 64


class _Part(msgspec.Struct, array_like=True, frozen=True):
    version: int
    digest: bytes
    index: int
    count: int
    data: bytes


def split_checkpoint(value: bytes, record_bytes_max: int) -> list[bytes]:
    """Return the records that hold a checkpoint, each of at most `record_bytes_max` bytes."""
    if len(value) <= record_bytes_max:
        return [value]
    digest = hashlib.sha256(value).digest()
    size = record_bytes_max - _HEADER_BYTES_MAX
    starts = range(0, len(value), size)
    return [
        msgspec.msgpack.encode(_Part(_VERSION, digest, index, len(starts), value[start : start + size]))
        for index, start in enumerate(starts)
    ]


class PartJoiner:
    """Turns the records of a checkpoint partition, in order, into whole checkpoint values."""

    def __init__(self) -> None:
        self._incomplete: dict[tuple[bytes, int], tuple[int, dict[int, bytes]]] = {}
        """The position and the parts so far, by digest and number of parts."""

    def add(self, offset: int, record: bytes) -> tuple[int, bytes] | None:
        """Return (position, value) if the record is a whole checkpoint or completes one.

        Raise DecodeError for a damaged part, and StopError for a record of a newer version.
        """
        require_supported_version(record, _VERSION, "checkpoint")
        if not record.startswith(_PREFIX):
            return offset, record
        try:
            part = msgspec.msgpack.decode(record, type=prepare_type(_Part))
        except DECODE_ERRORS as error:
            raise DecodeError(f"not a part of a checkpoint: {error}") from None
        key = part.digest, part.count
        if part.index == 0:
            self._incomplete[key] = offset, {}
        if key not in self._incomplete:
            return None  # Its first part is deleted, or another bridge wrote the same checkpoint at the same time.
        position, parts = self._incomplete[key]
        parts[part.index] = part.data
        if len(parts) < part.count:
            return None
        del self._incomplete[key]
        value = b"".join(parts[index] for index in sorted(parts))
        if hashlib.sha256(value).digest() != part.digest:
            raise DecodeError(f"the parts of the checkpoint at {position} do not match their checksum")
        return position, value
