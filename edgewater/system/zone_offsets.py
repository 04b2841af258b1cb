"""Look up a zone's UTC offset at local times, which count microseconds since 1970 on the zone's clock.

Limits: at most _CACHE_SIZE_MAX days, and as many minutes, are cached.
"""

from __future__ import annotations

from datetime import datetime, timedelta, tzinfo

from edgewater.text.date_formats import DAY_US

MINUTE_US = 60_000_000
HOUR_US = 60 * MINUTE_US
_CACHE_SIZE_MAX = 100_000
_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - local times are added to it


def format_local_time(local_us: int) -> str:
    return str(_EPOCH + timedelta(microseconds=local_us))


def describe_skipped_time(local_us: int, zone_name: str) -> str:
    return f"{format_local_time(local_us)} does not exist in {zone_name}: the clocks went forward"


class _DayOffsets(dict[int, int | None]):
    def __init__(self, offsets: ZoneOffsets) -> None:
        self._offsets = offsets

    def __missing__(self, day: int) -> int | None:
        if len(self) >= _CACHE_SIZE_MAX:
            self.clear()
        midnight = day * DAY_US
        times = (midnight, midnight + DAY_US // 2, midnight + DAY_US - 1)
        offsets = {self._offsets.compute(us, fold) for us in times for fold in (0, 1)}
        offset_us = self[day] = offsets.pop() if len(offsets) == 1 else None
        return offset_us


class ZoneOffsets:
    """The UTC offsets of one zone, in microseconds."""

    def __init__(self, zone: tzinfo) -> None:
        self._zone = zone
        self.is_fixed = zone.utcoffset(None) is not None
        self.by_day: dict[int, int | None] = _DayOffsets(self)
        """Indexing gives the offset of any local day since 1970, or None if the offset changes during that day."""
        self._by_minute: dict[int, tuple[int, int]] = {}

    def compute(self, local_us: int, fold: int) -> int:
        wall_time = (_EPOCH + timedelta(microseconds=local_us)).replace(tzinfo=self._zone, fold=fold)
        offset = wall_time.utcoffset()
        assert offset is not None, "a zone has one"
        return offset // timedelta(microseconds=1)

    def find_both(self, local_us: int) -> tuple[int, int]:
        """Return the offsets for fold 0 and fold 1. They differ only in a skipped or repeated hour.

        Offsets change at whole minutes, so they are cached by minute.
        """
        minute = local_us // MINUTE_US
        offsets = self._by_minute.get(minute)
        if offsets is None:
            if len(self._by_minute) >= _CACHE_SIZE_MAX:
                self._by_minute.clear()
            offsets = self._by_minute[minute] = (self.compute(local_us, 0), self.compute(local_us, 1))
        return offsets

    def is_repeated(self, local_us: int) -> bool:
        offset_before, offset_after = self.find_both(local_us)
        return offset_before > offset_after

    def is_skipped(self, local_us: int) -> bool:
        offset_before, offset_after = self.find_both(local_us)
        return offset_before < offset_after
