"""Which devices of one function are left alone for now, and how many calls may be tried again.

After STRIKES bad calls in a row, or when it does not answer at all, a device rests for 1 s, each further time twice as
long, up to 30 s. Then it gets one call, and no other until that has ended well.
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
"""Slow is so many times the median of the function's last calls, and at least so long."""


class Health:
    """`busy` is the calls under way by device."""

    def __init__(self) -> None:
        self.busy = Counter[str]()
        self._strikes = Counter[str]()
        self._rests: dict[str, tuple[int, float]] = {}
        self._took_s: deque[float] = deque(maxlen=101)
        self._retries = RETRIES_SAVED_MAX

    def resting(self, now_s: float) -> set[str]:
        """Who is to get no call while there are others."""
        return {device for device, (_, until_s) in self._rests.items() if now_s < until_s or self.busy[device]}

    def answered(self, device: str, now_s: float, took_s: float, *, failed: bool) -> None:
        """A call has ended."""
        if not failed:
            self._took_s.append(took_s)
        if failed or (took_s > _SLOW_S and took_s > _SLOW_TIMES * sorted(self._took_s)[(len(self._took_s) - 1) // 2]):
            self._strikes[device] += 1
            if self._strikes[device] >= STRIKES or device in self._rests:
                self.rest(device, now_s)
        else:
            del self._strikes[device]
            self._rests.pop(device, None)

    def rest(self, device: str, now_s: float) -> None:
        """Leave it alone; calls that were under way together count once."""
        times, until_s = self._rests.get(device, (0, now_s))
        if now_s >= until_s:
            self._rests[device] = times + 1, now_s + _RESTS.after_s(times + 1)

    def called(self) -> None:
        """Each call saves for a part of a retry."""
        self._retries = min(RETRIES_SAVED_MAX, self._retries + RETRIES_A_CALL)

    def retry(self) -> bool:
        """Spend one, if there is one."""
        allowed = self._retries >= 1
        self._retries -= allowed
        return allowed
