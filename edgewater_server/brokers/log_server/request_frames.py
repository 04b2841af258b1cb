"""Split the byte stream of one connection into request frames. This module does no I/O.

A frame is an int32 length followed by that many bytes, of which the first two are the API key. All connections read
into one shared buffer, one at a time, and leftover bytes are copied out of it. An idle connection therefore holds no
buffer. A frame larger than BACKLOG_BYTES is collected in a buffer of its own.

Limits: an oversized frame is rejected by its length, before it is buffered. A connection holds at most BACKLOG_BYTES
and one large frame. It acquires the memory budget for the whole large frame in advance, so it never waits for more
while holding some. Only INITIAL_ALLOCATION_BYTES are allocated until that much of the frame has arrived.
"""

import struct
from collections.abc import Callable

from edgewater.errors import DecodeError, quote_value

from .memory_budget import MemoryBudget

BACKLOG_BYTES = 64 * 1024
INITIAL_ALLOCATION_BYTES = 256 * 1024
_LENGTH_AND_KEY = struct.Struct(">ih")
_LENGTH_BYTES = 4
_NO_BYTES = memoryview(b"")


class FrameReader:
    """Assembles the frames of one connection.

    `shared` is the common read buffer of BACKLOG_BYTES. `allowed(api_key)` returns the maximum frame length for that
    request type.
    """

    def __init__(self, shared: memoryview, allowed: Callable[[int], int], room: MemoryBudget) -> None:
        self._shared = shared
        self._allowed = allowed
        self.budget = room
        """The memory budget for large frames. Change it only while no large frame is buffered."""
        self._buffer = _NO_BYTES
        self._start = 0
        self._borrowed = False
        self._large: memoryview | None = None
        self._length = 0
        self._filled = 0
        self.waits_for_budget = False
        self.frame_count = 0
        """The number of frames returned so far."""
        self.bytes_in = 0

    @property
    def _buffered_bytes(self) -> int:
        return len(self._buffer) - self._start

    @property
    def budget_bytes(self) -> int:
        """The bytes of the memory budget that this connection holds."""
        return 0 if self._large is None else self._length

    @property
    def is_empty(self) -> bool:
        """Whether no received bytes are buffered."""
        return self._large is None and not self._buffered_bytes

    @property
    def is_full(self) -> bool:
        """Whether reading must pause until a frame is consumed or the memory budget has space."""
        if self._large is not None:
            return self._filled == len(self._large)
        return self.waits_for_budget or self._buffered_bytes >= BACKLOG_BYTES

    @property
    def has_partial_frame(self) -> bool:
        """Whether the next frame has started to arrive but is incomplete."""
        if self._large is not None:
            return self._filled < self._length
        if self._buffered_bytes < _LENGTH_BYTES:
            return self._buffered_bytes > 0
        (length,) = struct.unpack_from(">i", self._buffer, self._start)
        return self._buffered_bytes < _LENGTH_BYTES + int(length)

    def get_buffer(self) -> memoryview:
        """Return the buffer for the next read. It is empty only if `is_full`."""
        if self._large is not None:
            return self._large[self._filled :]
        return self._shared[: BACKLOG_BYTES - self._buffered_bytes]

    def on_received(self, size: int) -> None:
        """Record that `size` bytes were written to the buffer from `get_buffer()`."""
        self.bytes_in += size
        if self._large is not None:
            self._filled += size
        elif self._buffered_bytes:
            self._buffer = memoryview(bytes(self._buffer[self._start :]) + bytes(self._shared[:size]))
            self._start = 0
        else:
            self._buffer = self._shared[:size]
            self._start = 0
            self._borrowed = True

    def copy_leftover(self) -> None:
        """Copy the unconsumed bytes out of the shared buffer. Call this before another connection reads."""
        if self._borrowed:
            self._buffer = memoryview(bytes(self._buffer[self._start :]))
            self._start = 0
            self._borrowed = False
        elif not self._buffered_bytes:
            self._buffer = _NO_BYTES
            self._start = 0

    def next_key(self) -> int | None:
        """Return the API key of the next frame if it is complete, else None. Raise DecodeError if its length is
        invalid.
        """
        if self._large is not None:
            return self._next_large()
        if self._buffered_bytes < _LENGTH_AND_KEY.size:
            return None
        length, key = _LENGTH_AND_KEY.unpack_from(self._buffer, self._start)
        allowed = self._allowed(key)
        if not _LENGTH_AND_KEY.size <= length <= allowed:
            head = bytes(self._buffer[self._start : self._start + 16])
            raise DecodeError(
                f"{quote_value(head)} begins a request of {length} bytes; "
                f"at most {allowed} are allowed here{_describe_wrong_protocol(head)}"
            )
        if self._buffered_bytes >= _LENGTH_BYTES + length:
            return int(key)
        if _LENGTH_BYTES + length > BACKLOG_BYTES:
            self._begin_large(length)
        return None

    def pop_frame(self) -> memoryview:
        """Return the frame that `next_key()` announced, without its length prefix. It is valid until the next call."""
        self.frame_count += 1
        if self._large is not None:
            frame, self._large = self._large, None
            self.budget.release(len(frame))
            return frame
        (length,) = struct.unpack_from(">i", self._buffer, self._start)
        begin = self._start + _LENGTH_BYTES
        self._start = begin + length
        return self._buffer[begin : self._start]

    def discard(self) -> None:
        """Discard the buffered bytes, and release their memory budget."""
        budget_bytes = self.budget_bytes
        self._large = None
        self._buffer = _NO_BYTES
        self._start = 0
        self.budget.release(budget_bytes)

    def _begin_large(self, length: int) -> None:
        self.waits_for_budget = not self.budget.try_acquire(length)
        if self.waits_for_budget:
            return
        self._large = memoryview(bytearray(min(length, INITIAL_ALLOCATION_BYTES)))
        self._length = length
        begin = self._start + _LENGTH_BYTES
        self._filled = len(self._buffer) - begin
        self._large[: self._filled] = self._buffer[begin:]
        self._buffer = _NO_BYTES
        self._start = 0
        self._borrowed = False

    def _next_large(self) -> int | None:
        assert self._large is not None
        if self._filled == self._length:
            return int.from_bytes(self._large[:2], "big", signed=True)
        if self._filled == len(self._large):
            full_buffer = memoryview(bytearray(self._length))
            full_buffer[: self._filled] = self._large
            self._large = full_buffer
        return None


def _describe_wrong_protocol(head: bytes) -> str:
    """Return a hint for the error message if `head` looks like TLS or HTTP, otherwise ""."""
    if head.startswith(b"\x16\x03"):
        return " (this is TLS, but the log has no certificate; set `identity` on both sides or on neither)"
    if head[:4] in {b"GET ", b"HEAD", b"POST", b"PUT ", b"OPTI"}:
        return " (this is HTTP; the log speaks the Kafka protocol)"
    return ""
