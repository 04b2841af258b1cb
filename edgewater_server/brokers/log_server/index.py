"""The sparse index of a segment, which finds the file position of a batch by offset or timestamp.

There is one entry for about every INDEX_INTERVAL_BYTES, always at the start of a batch. An entry holds the batch's
offset, its position, and the maximum timestamp of all earlier batches. That maximum never decreases, so it can be
searched by bisection. A lost index is rebuilt by scanning the segment.

Limits: an entry takes 24 bytes, which is 48 KiB for a segment of 64 MiB.
"""

import sys
from array import array
from bisect import bisect_left, bisect_right

from edgewater.errors import DecodeError

INDEX_INTERVAL_BYTES = 32 * 1024
_NO_TIME = -1


class SparseIndex:
    """The index entries of one segment, in file order."""

    def __init__(self) -> None:
        self._offsets = array("q")
        self._positions = array("q")
        self._largest_before = array("q")
        self.max_timestamp = _NO_TIME
        """The largest timestamp of all batches so far, -1 without any."""

    def __len__(self) -> int:
        return len(self._offsets)

    def add(self, offset: int, position: int, max_timestamp: int) -> None:
        """Register the next batch. Positions and offsets must increase."""
        if not self._positions or position - self._positions[-1] >= INDEX_INTERVAL_BYTES:
            self._offsets.append(offset)
            self._positions.append(position)
            self._largest_before.append(self.max_timestamp)
        self.max_timestamp = max(self.max_timestamp, max_timestamp)

    def position_before(self, offset: int) -> int:
        """Return the position of a batch at or before the one that contains `offset`."""
        entry = bisect_right(self._offsets, offset) - 1
        return self._positions[entry] if entry >= 0 else 0

    def offset_before(self, offset: int) -> int:
        """Return the base offset of the batch at `position_before(offset)`, or 0 if that is not indexed."""
        entry = bisect_right(self._offsets, offset) - 1
        return self._offsets[entry] if entry >= 0 else 0

    def position_before_time(self, timestamp_ms: int) -> int:
        """Return the position of a batch whose predecessors are all older than `timestamp_ms`."""
        entry = bisect_left(self._largest_before, timestamp_ms) - 1
        return self._positions[entry] if entry >= 0 else 0

    def boundary_at_or_before(self, position: int) -> int:
        """Return the last indexed position that is at or before `position`."""
        entry = bisect_right(self._positions, position) - 1
        return self._positions[entry] if entry >= 0 else 0

    def to_bytes(self) -> bytes:
        """Serialize the three columns and then the maximum timestamp, as little-endian int64 values."""
        columns = [array("q", column) for column in (self._offsets, self._positions, self._largest_before)]
        columns.append(array("q", [self.max_timestamp]))
        if sys.byteorder == "big":
            for column in columns:
                column.byteswap()
        return b"".join(column.tobytes() for column in columns)

    @classmethod
    def from_bytes(cls, data: bytes) -> SparseIndex:
        """Parse the output of `to_bytes()`. Raise DecodeError if the length is wrong."""
        if len(data) % 24 != 8:
            raise DecodeError(f"an index of {len(data)} bytes is not three columns and a timestamp")
        values = array("q", data)
        if sys.byteorder == "big":
            values.byteswap()
        entries = len(values) // 3
        index = cls()
        index._offsets = values[:entries]
        index._positions = values[entries : 2 * entries]
        index._largest_before = values[2 * entries : 3 * entries]
        index.max_timestamp = values[-1]
        return index
