"""Throttle maintenance to a share of the time and a number of bytes per second, by sleeping after each piece of work.

Unless the share is fixed, it starts at `CALM_SHARE`, and doubles every `DOUBLING_S` until the work runs out or fails.
So a calm site is left alone, and a lasting load gets up to one core.

Limits: one sleep lasts at most `SLEEP_S_MAX`, and the remainder is carried over to later sleeps. Bytes are accounted
for after each merge, so a burst can be twice `MaintenancePolicy.file_bytes`.
"""

from collections.abc import Callable

from edgewater.system.clock import Clock

CALM_SHARE = 0.2
DOUBLING_S = 10.0
SLEEP_S_MAX = 10.0
_DOUBLINGS_MAX = 8
_WORK_S_MAX = 60.0
"""Longer work counts as this long. The process was probably suspended, or waited for a store that was down."""


class MaintenanceThrottle:
    """Computes how long maintenance must sleep, and sleeps by calling `wait`, which may raise to cancel the work.

    `share` is the fixed fraction of time spent working, above 0 and at most 1. With None, it rises while maintenance is
    behind. A `bytes_per_s` of 0 means no limit.
    """

    def __init__(
        self, share: float | None, clock: Clock, wait: Callable[[float], None], bytes_per_s: float = 0.0
    ) -> None:
        assert share is None or 0 < share <= 1, share
        self._fixed_share = share
        self._bytes_per_s = bytes_per_s
        self._clock = clock
        self._wait = wait
        self._unrested_work_s = 0.0
        """The work that no sleep has made up for yet. The sleep that it needs shrinks if the share rises."""
        self._owed_for_bytes_s = 0.0
        self._total_bytes = 0
        self._started_s = clock.monotonic_s()
        self._behind_since_s: float | None = None

    @property
    def share(self) -> float:
        """The fraction of the time that maintenance may work now."""
        if self._fixed_share is not None:
            return self._fixed_share
        if self._behind_since_s is None:
            return CALM_SHARE

        doublings = min((self._clock.monotonic_s() - self._behind_since_s) // DOUBLING_S, _DOUBLINGS_MAX)
        return min(1.0, CALM_SHARE * 2.0 ** int(doublings))

    def start_work(self) -> None:
        """Mark the start of a piece of work."""
        self._started_s = self._clock.monotonic_s()
        if self._behind_since_s is None:
            self._behind_since_s = self._started_s

    def reset_share(self) -> None:
        """Return to the calm share, because the work has run out or has failed, so that more time would not help."""
        self._behind_since_s = None

    def record_bytes(self, total: int) -> None:
        """Record the `total` bytes read and written since the process started. The next sleeps make up for them."""
        if self._bytes_per_s:
            self._owed_for_bytes_s += (total - self._total_bytes) / self._bytes_per_s
        self._total_bytes = total

    def sleep(self) -> None:
        """Sleep in proportion to the work done since `start_work()` or the previous sleep."""
        self._unrested_work_s += min(self._clock.monotonic_s() - self._started_s, _WORK_S_MAX)
        owed_for_work_s = self._unrested_work_s * (1 / self.share - 1)
        for_work_s = min(owed_for_work_s, SLEEP_S_MAX)
        for_bytes_s = min(self._owed_for_bytes_s, SLEEP_S_MAX - for_work_s)
        self._wait(for_work_s + for_bytes_s)

        if owed_for_work_s > for_work_s:
            self._unrested_work_s *= 1 - for_work_s / owed_for_work_s
        else:
            self._unrested_work_s = 0.0
        self._owed_for_bytes_s -= for_bytes_s
        self._started_s = self._clock.monotonic_s()
