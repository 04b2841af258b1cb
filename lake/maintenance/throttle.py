"""How fast maintenance goes: it works for a share of the time, and rests after each piece of work.

A second budget are bytes a second, read and written: they are known after a piece of work, and rested for then.

**Bounds**: one rest is at most `REST_S_MAX`; what a longer one would have been is owed and rested after the next
pieces. Bytes come in pieces of one merge, at most twice `Policy.file_bytes`.
"""

from __future__ import annotations

from collections.abc import Callable

from edgewater.system.clock import Clock

__all__ = ["REST_S_MAX", "Pace"]

REST_S_MAX = 10.0


class Pace:
    """`wait` waits for so many seconds, or ends with an exception when nobody wants the work any more.

    `share` is of the time, above 0 and at most 1; `bytes_per_s` 0: any."""

    def __init__(self, share: float, clock: Clock, wait: Callable[[float], None], bytes_per_s: float = 0.0) -> None:
        assert 0 < share <= 1, share
        self._share = share
        self._bytes_per_s = bytes_per_s
        self._clock = clock
        self._wait = wait
        self._owed_s = 0.0
        self._moved = 0
        self._began_s = clock.monotonic_s()

    def begin(self) -> None:
        """Work begins."""
        self._began_s = self._clock.monotonic_s()

    def moved(self, total: int) -> None:
        """So many bytes were read and written until now, since the process began: rested for with the next rests."""
        if self._bytes_per_s:
            self._owed_s += (total - self._moved) / self._bytes_per_s
        self._moved = total

    def rest(self) -> None:
        """Rest for what was done since `begin`, or since the last rest."""
        self._owed_s += (self._clock.monotonic_s() - self._began_s) * (1 / self._share - 1)
        rest_s = min(self._owed_s, REST_S_MAX)
        self._wait(rest_s)
        self._owed_s -= rest_s
        self.begin()
