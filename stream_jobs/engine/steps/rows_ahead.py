"""The latest rows of a step's input, read once and used several times.

With little traffic, a query costs the same whatever it reads. So one query serves both to find the keys that have new
rows, and to feed them. A burst is fed from it in several parts.
"""

from collections.abc import Mapping
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from lake.transaction_log.regions import Region, Span

from .row_labels import KEY, TIME

TimeRanges = dict[str, tuple[int, int]]
"""The times of the first and the last of some rows, by key."""


def find_time_ranges(labels: pa.Table) -> TimeRanges:
    """Return the ranges of rows that are sorted by key and time."""
    if not labels.num_rows:
        return {}

    groups = pc.run_end_encode(labels[KEY].combine_chunks())
    starts = pa.concat_arrays([pa.array([0], groups.run_ends.type), groups.run_ends[:-1]])
    firsts = labels[TIME].take(starts)
    lasts = labels[TIME].take(pc.subtract(groups.run_ends, 1))
    # Keys are queued and fed in the order of time. Objects that are created in that order lie together in memory.
    order = pc.sort_indices(firsts)
    keys, firsts, lasts = (column.take(order).to_pylist() for column in (groups.values, firsts, lasts))
    return dict(zip(keys, zip(firsts, lasts, strict=True), strict=True))


def select_earliest(rows: pa.Table, count: int) -> pa.Table:
    """Return the `count` earliest of `rows`, in their order."""
    return rows if rows.num_rows <= count else rows.take(pc.sort_indices(rows[TIME])[:count].sort())


class RowsAhead:
    """All `rows` of the devices of `span` from its start on, sorted by key and time."""

    def __init__(self, span: Span, rows: pa.Table) -> None:
        self._span = span
        self.devices = span.devices
        self.rows = rows

    def find_time_ranges(self, span: Span) -> TimeRanges:
        """Return the times of the first and the last row in `span`, by key. It must have the same devices."""
        return find_time_ranges(self.rows.select([KEY, TIME]).filter(self._is_between(span.start, span.end)))

    def select(self, region: Region, starts: Mapping[str, int]) -> pa.Table | None:
        """Return the rows in `region` of the keys in `starts` from those times on, or None if some may be missing.

        Between its first and last time, `region` must contain all those rows.
        """
        if not region or not all(map(self.covers, region)):
            return None
        start = min(span.start for span in region)
        end = max(span.end for span in region)

        positions = pc.index_in(self.rows[KEY], pa.array([*starts], self.rows[KEY].type))
        key_starts = pa.array([*starts.values()], pa.int64()).take(positions)  # Other keys get null, and are dropped.
        return self.rows.filter(pc.and_(self._is_between(start, end), pc.greater_equal(self.rows[TIME], key_starts)))

    def _is_between(self, start: int, end: int) -> pa.ChunkedArray:
        return pc.and_(pc.greater_equal(self.rows[TIME], start), pc.less(self.rows[TIME], end))

    def covers(self, span: Span) -> bool:
        if span.start < self._span.start:
            return False
        if self._span.devices is None:
            return True  # The rows of all devices were read.
        return span.devices is not None and set(span.devices).issubset(self._span.devices)


class KeptRows(NamedTuple):
    """Rows that a later pass can use if its input has the same `version`."""

    version: object
    rows: RowsAhead
