"""Whether a peer goes on with what it began: sends the rest of its request, or takes its answers. Pure.

**Bounds**: a peer that moves fewer than PACE_BYTES in a period, and is not through by then, is late; so who moves one
byte at a time is late too.
"""

from __future__ import annotations

__all__ = ["PACE_BYTES", "Pace"]

PACE_BYTES = 64 * 1024


class Pace:
    """Watches one direction of one connection; times in seconds of any steady clock."""

    def __init__(self) -> None:
        self._since_s: float | None = None
        self._task = 0
        self._moved = 0

    def rest(self) -> None:
        """Nothing is under way."""
        self._since_s = None

    def is_late(self, now_s: float, period_s: float, *, task: int, moved: int) -> bool:
        """Whether too little moved for `period_s`; `task` numbers what is under way, `moved` counts bytes for ever."""
        if self._since_s is None or task != self._task or moved - self._moved >= PACE_BYTES:
            self._since_s, self._task, self._moved = now_s, task, moved
            return False
        return now_s - self._since_s >= period_s
