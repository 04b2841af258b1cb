"""Room for bytes that all connections share: large requests that come in, and answers that are not taken yet. Pure.

**Bounds**: `bytes_max`, beyond which nobody takes more; one piece that was being read while the last room went may go
over it, so what is held is at most that much more.
"""

from __future__ import annotations

from collections.abc import Callable

__all__ = ["Room"]


class Room:
    """Counts what is held of `bytes_max` bytes; `waiters` are called, and forgotten, when some are given back."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.held = 0
        self.waiters: dict[Callable[[], None], None] = {}

    @property
    def left(self) -> int:
        """Bytes that may be taken now; 0 when there is no room."""
        return max(0, self.bytes_max - self.held)

    def take(self, size: int) -> bool:
        """Take `size` bytes if there is room for all of them."""
        if size > self.left:
            return False
        self.held += size
        return True

    def hold(self, size: int) -> None:
        """Count `size` bytes that are held already."""
        self.held += size

    def give(self, size: int) -> None:
        """Give `size` bytes back, and wake who waits in the order of their coming."""
        assert 0 <= size <= self.held, f"{size} bytes given back of {self.held}"
        self.held -= size
        if size and self.waiters:
            waiters, self.waiters = self.waiters, {}
            for waiter in waiters:
                waiter()
