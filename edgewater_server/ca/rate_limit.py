"""How often an address may come with a wrong token. Pure.

A secret of 160 bits cannot be guessed; this bounds what somebody who tries costs, in work and in lines of the log.

**Delivery**: forgotten with the process. **Bounds**: ADDRESSES_MAX addresses, the one that failed longest ago goes
first; a window of WINDOW_S.
"""

from __future__ import annotations

__all__ = ["Attempts"]

WINDOW_S = 60.0
ADDRESSES_MAX = 10_000


class Attempts:
    """Counts wrong tokens by address; `now_s` is any clock that does not go back."""

    def __init__(self, failures_max: int) -> None:
        self._max = failures_max
        self._failures: dict[str, tuple[float, int]] = {}

    def allowed(self, address: str, now_s: float) -> bool:
        """Whether it may try now."""
        since_s, count = self._failures.get(address, (now_s, 0))
        return count < self._max or now_s >= since_s + WINDOW_S

    def failed(self, address: str, now_s: float) -> None:
        """It came with a wrong one."""
        since_s, count = self._failures.pop(address, (now_s, 0))
        if now_s >= since_s + WINDOW_S:
            since_s, count = now_s, 0
        while len(self._failures) >= ADDRESSES_MAX:
            del self._failures[next(iter(self._failures))]
        self._failures[address] = since_s, count + 1
