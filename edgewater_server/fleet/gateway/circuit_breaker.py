"""A circuit breaker and a retry budget for the devices that serve one function.

A device is put into cool-down after FAILURES_MAX consecutive failed or slow calls, or when it does not respond at all.
The cool-down starts at 1 s and doubles each time, up to 30 s. Afterwards the device gets one trial call, and no other
until that call has succeeded.
"""

from collections import Counter, deque

from edgewater.system.backoff import Backoff

FAILURES_MAX = 3
RETRY_BUDGET_MAX = 10.0
RETRIES_PER_CALL = 0.2
_COOL_DOWN_BACKOFF = Backoff(1.0, 30.0)
_SLOW_TIMES = 5
_SLOW_S = 0.05
"""A call is slow if it takes longer than both _SLOW_TIMES the median of the recent calls and _SLOW_S."""


class CircuitBreaker:
    """Tracks the health of one function's devices. `busy` counts the calls in flight on each device."""

    def __init__(self) -> None:
        self.busy = Counter[str]()
        self._failures = Counter[str]()
        self._cool_downs: dict[str, tuple[int, float]] = {}
        self._durations_s: deque[float] = deque(maxlen=101)
        self._retries = RETRY_BUDGET_MAX

    def list_cooling_down(self, now_s: float) -> set[str]:
        """Return the devices that should get no call as long as others are available."""
        return {device for device, (_, until_s) in self._cool_downs.items() if now_s < until_s or self.busy[device]}

    def record_result(self, device: str, now_s: float, duration_s: float, *, failed: bool) -> None:
        """Record a finished call, and start or end the device's cool-down accordingly."""
        if not failed:
            self._durations_s.append(duration_s)
        if failed or (
            duration_s > _SLOW_S
            and duration_s > _SLOW_TIMES * sorted(self._durations_s)[(len(self._durations_s) - 1) // 2]
        ):
            self._failures[device] += 1
            if self._failures[device] >= FAILURES_MAX or device in self._cool_downs:
                self.start_cool_down(device, now_s)
        else:
            del self._failures[device]
            self._cool_downs.pop(device, None)

    def start_cool_down(self, device: str, now_s: float) -> None:
        """Start a cool-down unless one is running, so that concurrent failures count only once."""
        times, until_s = self._cool_downs.get(device, (0, now_s))
        if now_s >= until_s:
            self._cool_downs[device] = times + 1, now_s + _COOL_DOWN_BACKOFF.after_s(times + 1)

    def record_call(self) -> None:
        """Add a fraction of a retry to the budget."""
        self._retries = min(RETRY_BUDGET_MAX, self._retries + RETRIES_PER_CALL)

    def take_retry(self) -> bool:
        """Take one retry from the budget. Return False if there is none left."""
        allowed = self._retries >= 1
        self._retries -= allowed
        return allowed
