"""Find out whether each series runs forwards or backwards, which decides how autumn's repeated hour is read.

Only rows of one series are compared. The step from one device's last row to the next device's first says nothing.

Limits: two timestamps and a count are kept for each series.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from edgewater.system.repeated_hour import RepeatedHour, SeriesOrder
from edgewater.system.zone_offsets import HOUR_US

_UNCERTAIN_US = 2 * HOUR_US
"""Two times that are closer may both be in the repeated hour."""


class SeriesDirections:
    """Collects the times of the first and the last row of each series, and counts its equal times."""

    def __init__(self) -> None:
        self._first_us: dict[str, int] = {}
        self._last_us: dict[str, int] = {}
        self._equal_times = Counter[str]()

    def add(self, keys: Sequence[str] | None, timestamps: Sequence[int | None]) -> None:
        """Take the next rows. Without `keys`, they are one series."""
        for key, us in zip(keys or [""] * len(timestamps), timestamps, strict=True):
            if us is None:
                continue
            last_us = self._last_us.get(key)
            if last_us is None:
                self._first_us[key] = us
            elif last_us == us:
                self._equal_times[key] += 1
            self._last_us[key] = us

    def find_order(self, hour: RepeatedHour) -> SeriesOrder:
        """Return the directions if they matter, without `twice` and the pairs. `hour` has seen all rows."""
        uncertain_steps = hour.steps_inside
        if not uncertain_steps:
            return SeriesOrder()

        directions = {key: self._find_direction(key, hour) for key in self._first_us}
        # A series that has no rows outside the repeated hour follows the others.
        is_descending = (sum(directions.values()) or uncertain_steps.total()) < 0
        opposite = 1 if is_descending else -1
        opposite_series = sorted(key for key in uncertain_steps if directions[key] == opposite)
        return SeriesOrder(is_descending, tuple(opposite_series))

    def find_paired_series(self, hour: RepeatedHour, order: SeriesOrder) -> tuple[str, ...]:
        """Return the series that are sorted by local time, and have equal times only as pairs in a repeated hour."""
        paired_series = []
        for key, pairs in hour.pairs.items():
            is_descending = order.descending != (key in order.opposite_series)
            steps_back = (key, 1 if is_descending else -1) in hour.directions_inside
            if pairs == self._equal_times[key] and not steps_back:
                paired_series.append(key)
        return tuple(sorted(paired_series))

    def _find_direction(self, key: str, hour: RepeatedHour) -> int:
        """Return 1 for forwards, -1 for backwards, and 0 if the series does not show it."""
        # These steps come first, because a file may list the days backwards and the hours of each day forwards.
        if steps := hour.steps_around[key]:
            return 1 if steps > 0 else -1

        span_us = self._last_us[key] - self._first_us[key]
        if abs(span_us) < _UNCERTAIN_US:
            return 0
        return 1 if span_us > 0 else -1
