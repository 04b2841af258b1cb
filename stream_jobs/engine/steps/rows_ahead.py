"""The latest rows of a step's input, read once in a pass and used twice.

With little traffic, a query costs the same whatever it reads. So one query serves both to find the keys that have new
rows, and to feed them.
"""

from collections.abc import Mapping

import pyarrow as pa

from lake.transaction_log.regions import AFTER_ALL, Region, Span


class RowsAhead:
    """All `rows` of the devices of `span` from its start on, sorted by key and time, with their `keys` and `times`."""

    def __init__(self, span: Span, rows: pa.Table, keys: list[str], times: list[int]) -> None:
        self._span = span
        self.rows = rows
        self._positions = [*zip(keys, times, strict=True)]

    def find_time_ranges(self) -> dict[str, tuple[int, int]]:
        """Return the times of the first and the last row in the span, by key."""
        positions = [(key, time) for key, time in self._positions if time < self._span.end]
        last_times = dict(positions)
        return {key: (time, last_times[key]) for key, time in reversed(positions)}

    def select(self, region: Region, starts: Mapping[str, int]) -> pa.Table | None:
        """Return the rows in `region` of the keys in `starts` from those times on, or None if some may be missing.

        Between its first and last time, `region` must contain all those rows.
        """
        if not region or not all(map(self.covers, region)):
            return None
        start = min(span.start for span in region)
        end = max(span.end for span in region)
        indexes = [
            index
            for index, (key, time) in enumerate(self._positions)
            if max(start, starts.get(key, AFTER_ALL)) <= time < end
        ]
        if len(indexes) == self.rows.num_rows:
            return self.rows
        return self.rows.take(pa.array(indexes, pa.int64()))

    def covers(self, span: Span) -> bool:
        if span.start < self._span.start:
            return False
        if self._span.devices is None:
            return True  # The rows of all devices were read.
        return span.devices is not None and set(span.devices).issubset(self._span.devices)
