"""Pack a state snapshot and its deltas into one value, and unpack them.

A snapshot without deltas is stored as it is, without any framing.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

from edgewater.errors import DecodeError

_MAGIC = b"\xedPIECES"
_COUNT = struct.Struct("<I")
_SIZE = struct.Struct("<Q")


def pack_chunks(chunks: Sequence[bytes]) -> bytes:
    """Return the chunks as one value that records the size of each."""
    if len(chunks) == 1:
        return chunks[0]
    sizes = [_SIZE.pack(len(chunk)) for chunk in chunks]
    return b"".join((_MAGIC, _COUNT.pack(len(chunks)), *sizes, *chunks))


def unpack_chunks(data: bytes) -> list[bytes]:
    """Return the chunks that `pack_chunks` packed. Raise DecodeError if the framing is invalid."""
    if not data.startswith(_MAGIC):
        return [data]

    try:
        (count,) = _COUNT.unpack_from(data, len(_MAGIC))
        offset = len(_MAGIC) + _COUNT.size
        sizes = [size for (size,) in _SIZE.iter_unpack(data[offset : offset + count * _SIZE.size])]
    except struct.error as error:
        raise DecodeError(f"pieces of a state: {error}") from None

    offset += count * _SIZE.size
    chunks = []
    for size in sizes:
        chunks.append(data[offset : offset + size])
        offset += size
    if offset != len(data) or len(sizes) != count:
        raise DecodeError(f"{len(data)} bytes do not hold the {count} pieces that they name")
    return chunks
