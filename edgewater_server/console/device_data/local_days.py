"""Align the buckets of a chart with the calendar days of a time zone.

DuckDB's own conversion costs about a microsecond for each row. A zone has few changes of its offset in a chart's range,
so a CASE over them is far cheaper.
"""

import bisect
from datetime import UTC, datetime

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.system.zone_rules import load_zone

_PROBE_INTERVAL_S = 86_400
_LAST_CHANGE_S = 4_102_444_800
"""The year 2100. Later times keep its offset, so that a range of millennia needs no CASE with thousands of branches."""


class LocalDays:
    """The offsets of `timezone` between two Unix times. "Local seconds" are Unix seconds plus the offset."""

    def __init__(self, timezone: str, start: int, end: int) -> None:
        self._zone = load_zone(timezone)
        self._offsets = [self._get_offset(start)]
        self._changes: list[int] = []
        for low in range(start, min(end, _LAST_CHANGE_S), _PROBE_INTERVAL_S):
            offset = self._get_offset(low + _PROBE_INTERVAL_S)
            if offset != self._offsets[-1]:
                self._changes.append(self._find_change(low))
                self._offsets.append(offset)

    def _get_offset(self, at: int) -> int:
        offset = datetime.fromtimestamp(at, self._zone).utcoffset()
        assert offset is not None, "a time in a zone has an offset"
        return int(offset.total_seconds())

    def _find_change(self, low: int) -> int:
        before = self._get_offset(low)
        seconds = range(low, low + _PROBE_INTERVAL_S + 1)
        return low + bisect.bisect_left(seconds, True, key=lambda at: self._get_offset(at) != before)

    @property
    def has_whole_hours(self) -> bool:
        """Whether each day starts on a full hour of UTC, so that it consists of stored hours."""
        return all(offset % 3600 == 0 for offset in self._offsets)

    def build_local_seconds(self, seconds: str) -> str:
        """Return SQL that converts the expression `seconds` from Unix seconds to local seconds."""
        branches = " ".join(
            f"WHEN {seconds} < {change} THEN {offset}"
            for change, offset in zip(self._changes, self._offsets, strict=False)
        )
        last = self._offsets[-1]
        return f"({seconds} + CASE {branches} ELSE {last} END)" if branches else f"({seconds} + {last})"

    def convert_to_unix(self, local_seconds: pa.ChunkedArray) -> pa.ChunkedArray:
        distinct = local_seconds.unique()
        starts = [datetime.fromtimestamp(at, UTC).replace(tzinfo=self._zone) for at in distinct.to_pylist()]
        unix_seconds = pa.array([int(start.timestamp()) for start in starts], pa.int64())
        return unix_seconds.take(pc.index_in(local_seconds, distinct))
