"""A state in pieces - how it was, and what has changed since - as one value that says where each begins.

One piece alone is itself.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

from edgewater.errors import DecodeError

__all__ = ["joined", "split"]

_MAGIC = b"\xedPIECES"
_COUNT = struct.Struct("<I")
_SIZE = struct.Struct("<Q")


def joined(pieces: Sequence[bytes]) -> bytes:
    """The pieces as one value."""
    if len(pieces) == 1:
        return pieces[0]
    return b"".join((_MAGIC, _COUNT.pack(len(pieces)), *(_SIZE.pack(len(piece)) for piece in pieces), *pieces))


def split(data: bytes) -> list[bytes]:
    """The inverse of `joined`; DecodeError for what it did not make."""
    if not data.startswith(_MAGIC):
        return [data]
    try:
        (count,) = _COUNT.unpack_from(data, len(_MAGIC))
        at = len(_MAGIC) + _COUNT.size
        sizes = [size for (size,) in _SIZE.iter_unpack(data[at : at + count * _SIZE.size])]
    except struct.error as error:
        raise DecodeError(f"pieces of a state: {error}") from None
    at += count * _SIZE.size
    pieces = []
    for size in sizes:
        pieces.append(data[at : at + size])
        at += size
    if at != len(data) or len(sizes) != count:
        raise DecodeError(f"{len(data)} bytes do not hold the {count} pieces that they name")
    return pieces
