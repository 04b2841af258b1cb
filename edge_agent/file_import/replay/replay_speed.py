"""Throttle a replay to `--speed N` times the speed at which it was recorded.

A row is due after its time difference from the first row, divided by N. Rows are sent in file order, so a row that is
older than its predecessor is due immediately. After a restart, timing starts again from the first remaining row.
"""

from __future__ import annotations

import math

from edgewater.system.clock import Clock


class ReplayThrottle:
    """Computes when rows are due. An infinite `speed` means no throttling."""

    def __init__(self, speed: float, clock: Clock) -> None:
        self.limited = math.isfinite(speed)
        self._speed = speed
        self._clock = clock
        self._first: tuple[int, float] | None = None
        self._flushed_at_s = clock.monotonic_s()

    def due_s(self, ts_us: int) -> float:
        """Return the monotonic time at which a row with this timestamp is due.

        The first call starts the schedule: its row is due now, and all later rows are timed relative to it.
        """
        if self._first is None:
            self._first = (ts_us, self._clock.monotonic_s())
        return self._first[1] + (ts_us - self._first[0]) / 1e6 / self._speed

    def flush_due(self, interval_s: float) -> bool:
        """Return True, and restart the interval, if at least `interval_s` has passed. The caller must then flush.

        The first interval starts when the throttle is created.
        """
        now_s = self._clock.monotonic_s()
        if now_s - self._flushed_at_s < interval_s:
            return False
        self._flushed_at_s = now_s
        return True
