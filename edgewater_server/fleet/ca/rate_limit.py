"""Limit the rate of failed authentication attempts per client address.

A 160-bit secret cannot be guessed, so the purpose is to bound the work and log lines that an attacker causes.

Limits: failures are counted in memory, in windows of WINDOW_S. ADDRESSES_MAX addresses are tracked, and the one whose
last failure is oldest is evicted first.
"""

WINDOW_S = 60.0
ADDRESSES_MAX = 10_000


class FailureRateLimiter:
    """Counts failed attempts per address. `now_s` can come from any monotonic clock."""

    def __init__(self, failures_max: int) -> None:
        self._max = failures_max
        self._failures: dict[str, tuple[float, int]] = {}

    def is_allowed(self, address: str, now_s: float) -> bool:
        """Return True if `address` may make an attempt now."""
        since_s, count = self._failures.get(address, (now_s, 0))
        return count < self._max or now_s >= since_s + WINDOW_S

    def record_failure(self, address: str, now_s: float) -> None:
        since_s, count = self._failures.pop(address, (now_s, 0))
        if now_s >= since_s + WINDOW_S:
            since_s = now_s
            count = 0
        while len(self._failures) >= ADDRESSES_MAX:
            del self._failures[next(iter(self._failures))]
        self._failures[address] = since_s, count + 1
