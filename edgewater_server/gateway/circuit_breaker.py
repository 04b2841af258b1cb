"""A circuit breaker and a retry budget for the devices that serve one function.

A device is put into cool-down after FAILURES_MAX consecutive failed or slow calls, or when it does not respond at all.
The cool-down starts at 1 s and doubles each time, up to 30 s. Afterwards the device gets one trial call, and no other
until that call has succeeded.
"""

from __future__ import annotations

from collections import Counter, deque

from edgewater.system.backoff import Backoff

__all__ = ["Health"]

STRIKES = 3
RETRIES_SAVED_MAX = 10.0
RETRIES_A_CALL = 0.2
_RESTS = Backoff(1.0, 30.0)
_SLOW_TIMES, _SLOW_S = 5, 0.05
"""A call is slow if it takes longer than both _SLOW_TIMES the median of the recent calls and _SLOW_S."""


class Health:
    """Tracks the health of one function's devices. `busy` counts the calls in flight on each device."""

    def __init__(self) -> None:
        self.busy = Counter[str]()
        self._strikes = Counter[str]()
        self._rests: dict[str, tuple[int, float]] = {}
        self._took_s: deque[float] = deque(maxlen=101)
        self._retries = RETRIES_SAVED_MAX

    def resting(self, now_s: float) -> set[str]:
        """Return the devices that should get no call as long as others are available."""
        return {device for device, (_, until_s) in self._rests.items() if now_s < until_s or self.busy[device]}

    def answered(self, device: str, now_s: float, duration_s: float, *, failed: bool) -> None:
        """Record a finished call, and start or end the device's cool-down accordingly."""
        if not failed:
            self._took_s.append(duration_s)
        if failed or (
            duration_s > _SLOW_S and duration_s > _SLOW_TIMES * sorted(self._took_s)[(len(self._took_s) - 1) // 2]
        ):
            self._strikes[device] += 1
            if self._strikes[device] >= STRIKES or device in self._rests:
                self.rest(device, now_s)
        else:
            del self._strikes[device]
            self._rests.pop(device, None)

    def rest(self, device: str, now_s: float) -> None:
        """Start a cool-down unless one is running, so that concurrent failures count only once."""
        times, until_s = self._rests.get(device, (0, now_s))
        if now_s >= until_s:
            self._rests[device] = times + 1, now_s + _RESTS.after_s(times + 1)

    def called(self) -> None:
        """Add a fraction of a retry to the budget."""
        self._retries = min(RETRIES_SAVED_MAX, self._retries + RETRIES_A_CALL)

    def retry(self) -> bool:
        """Take one retry from the budget. Return False if there is none left."""
        allowed = self._retries >= 1
        self._retries -= allowed
        return allowed
