"""Requests cut out of the bytes of one connection. Pure: bytes in, frames out.

A frame is an int32 length and that many bytes, of which the first two are the api key. Bytes arrive in a buffer that
all connections share (one reads at a time), and what is not a whole frame yet is copied out of it; so an idle
connection holds nothing. A frame beyond BACKLOG_BYTES is collected in a buffer of its own.

**Delivery**: each byte is in exactly one frame, in order. **Bounds**: a frame is refused by its length before anything
of it is kept. A connection holds BACKLOG_BYTES, and one large frame, for all of which it takes shared `Room` first:
who holds some never waits for more. Memory is taken for PIECE_BYTES of it, and for the rest once that much has come.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from edgewater.errors import DecodeError, quoted

from .memory_budget import Room

__all__ = ["BACKLOG_BYTES", "PIECE_BYTES", "Frames"]

BACKLOG_BYTES = 64 * 1024
PIECE_BYTES = 256 * 1024
_LENGTH_AND_KEY = struct.Struct(">ih")
_LENGTH_BYTES = 4
_NO_BYTES = memoryview(b"")


class Frames:
    """`shared` has BACKLOG_BYTES; `allowed(api key)` is the largest length of a frame of that kind."""

    def __init__(self, shared: memoryview, allowed: Callable[[int], int], room: Room) -> None:
        self._shared = shared
        self._allowed = allowed
        self.room = room
        """Where large frames are held; to be changed only while none is."""
        self._kept = _NO_BYTES
        self._start = 0
        self._borrowed = False
        self._large: memoryview | None = None
        self._length = 0
        self._filled = 0
        self.waits_for_room = False
        self.taken = 0
        """Frames so far."""
        self.bytes_in = 0

    @property
    def _have(self) -> int:
        return len(self._kept) - self._start

    @property
    def held(self) -> int:
        """Bytes of the shared room that are in use here."""
        return 0 if self._large is None else self._length

    @property
    def is_empty(self) -> bool:
        """Whether all that came was taken."""
        return self._large is None and not self._have

    @property
    def is_full(self) -> bool:
        """Whether no more bytes can be taken before a frame is, or before there is room."""
        if self._large is not None:
            return self._filled == len(self._large)
        return self.waits_for_room or self._have >= BACKLOG_BYTES

    @property
    def is_part(self) -> bool:
        """Whether a frame has begun whose rest has not come."""
        if self._large is not None:
            return self._filled < self._length
        if self._have < _LENGTH_BYTES:
            return self._have > 0
        (length,) = struct.unpack_from(">i", self._kept, self._start)
        return self._have < _LENGTH_BYTES + int(length)

    def space(self) -> memoryview:
        """Where the next bytes go; not empty unless `is_full`."""
        if self._large is not None:
            return self._large[self._filled :]
        return self._shared[: BACKLOG_BYTES - self._have]

    def received(self, size: int) -> None:
        """`size` bytes were put into `space()`."""
        self.bytes_in += size
        if self._large is not None:
            self._filled += size
        elif self._have:
            self._kept = memoryview(bytes(self._kept[self._start :]) + bytes(self._shared[:size]))
            self._start = 0
        else:
            self._kept, self._start, self._borrowed = self._shared[:size], 0, True

    def keep(self) -> None:
        """Copy what is left out of the shared buffer; to be called before another connection reads."""
        if self._borrowed:
            self._kept, self._start, self._borrowed = memoryview(bytes(self._kept[self._start :])), 0, False
        elif not self._have:
            self._kept, self._start = _NO_BYTES, 0

    def next_key(self) -> int | None:
        """The api key of the next frame when it is whole; DecodeError when what comes cannot be a request."""
        if self._large is not None:
            return self._next_large()
        if self._have < _LENGTH_AND_KEY.size:
            return None
        length, key = _LENGTH_AND_KEY.unpack_from(self._kept, self._start)
        allowed = self._allowed(key)
        if not _LENGTH_AND_KEY.size <= length <= allowed:
            head = bytes(self._kept[self._start : self._start + 16])
            raise DecodeError(
                f"{quoted(head)} begins a request of {length} bytes; at most {allowed} are allowed here{_hint(head)}"
            )
        if self._have >= _LENGTH_BYTES + length:
            return int(key)
        if _LENGTH_BYTES + length > BACKLOG_BYTES:
            self._begin_large(length)
        return None

    def take(self) -> memoryview:
        """The frame that `next_key` told of, without its length; valid until the next call of anything here."""
        self.taken += 1
        if self._large is not None:
            frame, self._large = self._large, None
            self.room.give(len(frame))
            return frame
        (length,) = struct.unpack_from(">i", self._kept, self._start)
        begin = self._start + _LENGTH_BYTES
        self._start = begin + length
        return self._kept[begin : self._start]

    def drop(self) -> None:
        """Give back all that is held."""
        held, self._large, self._kept, self._start = self.held, None, _NO_BYTES, 0
        self.room.give(held)

    def _begin_large(self, length: int) -> None:
        self.waits_for_room = not self.room.take(length)
        if self.waits_for_room:
            return
        self._large, self._length = memoryview(bytearray(min(length, PIECE_BYTES))), length
        begin = self._start + _LENGTH_BYTES
        self._filled = len(self._kept) - begin
        self._large[: self._filled] = self._kept[begin:]
        self._kept, self._start, self._borrowed = _NO_BYTES, 0, False

    def _next_large(self) -> int | None:
        assert self._large is not None
        if self._filled == self._length:
            return int.from_bytes(self._large[:2], "big", signed=True)
        if self._filled == len(self._large):
            whole = memoryview(bytearray(self._length))
            whole[: self._filled] = self._large
            self._large = whole
        return None


def _hint(head: bytes) -> str:
    """What it is instead, where that can be told."""
    if head.startswith(b"\x16\x03"):
        return " (this is TLS, and this log has no identity; give both sides one, or neither)"
    if head[:4] in {b"GET ", b"HEAD", b"POST", b"PUT ", b"OPTI"}:
        return " (this is HTTP; the log speaks the Kafka protocol)"
    return ""
