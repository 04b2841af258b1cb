"""Throttle maintenance to a share of the time and a number of bytes per second, by sleeping after each piece of work.

Limits: one sleep lasts at most `SLEEP_S_MAX`, and the remainder is carried over to later sleeps. Bytes are accounted
for after each merge, so a burst can be twice `MaintenancePolicy.file_bytes`.
"""

from __future__ import annotations

from collections.abc import Callable

from edgewater.system.clock import Clock

__all__ = ["SLEEP_S_MAX", "MaintenanceThrottle"]

SLEEP_S_MAX = 10.0
_WORK_S_MAX = 60.0
"""Longer work counts as this long. The process was probably suspended, or waited for a store that was down."""


class MaintenanceThrottle:
    """Computes how long maintenance must sleep, and sleeps by calling `wait`, which may raise to cancel the work.

    `share` is the fraction of time spent working, above 0 and at most 1. A `bytes_per_s` of 0 means no limit.
    """

    def __init__(self, share: float, clock: Clock, wait: Callable[[float], None], bytes_per_s: float = 0.0) -> None:
        assert 0 < share <= 1, share
        self._share = share
        self._bytes_per_s = bytes_per_s
        self._clock = clock
        self._wait = wait
        self._owed_s = 0.0
        self._total_bytes = 0
        self._started_s = clock.monotonic_s()

    def start_work(self) -> None:
        """Mark the start of a piece of work."""
        self._started_s = self._clock.monotonic_s()

    def record_bytes(self, total: int) -> None:
        """Record the `total` bytes read and written since the process started. The next sleeps make up for them."""
        if self._bytes_per_s:
            self._owed_s += (total - self._total_bytes) / self._bytes_per_s
        self._total_bytes = total

    def sleep(self) -> None:
        """Sleep in proportion to the work done since `start_work()` or the previous sleep."""
        work_s = min(self._clock.monotonic_s() - self._started_s, _WORK_S_MAX)
        self._owed_s += work_s * (1 / self._share - 1)
        sleep_s = min(self._owed_s, SLEEP_S_MAX)
        self._wait(sleep_s)
        self._owed_s -= sleep_s
        self.start_work()
