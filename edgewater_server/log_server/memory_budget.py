"""A memory budget that all connections share, for large incoming requests or for unread responses.

Limits: nothing more is granted once `bytes_max` is in use. Bytes that are already in memory are always counted, so
usage can exceed `bytes_max` by the one read that used up the budget.
"""

from __future__ import annotations

from collections.abc import Callable

__all__ = ["Room"]


class Room:
    """Tracks how many of `bytes_max` bytes are in use. A release calls each of the `waiters` once and removes it."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.held = 0
        self.waiters: dict[Callable[[], None], None] = {}

    @property
    def left(self) -> int:
        return max(0, self.bytes_max - self.held)

    def take(self, size: int) -> bool:
        """Acquire `size` bytes if all of them are available, and return whether that succeeded."""
        if size > self.left:
            return False
        self.held += size
        return True

    def hold(self, size: int) -> None:
        """Count `size` bytes that are already in memory, even if that exceeds the budget."""
        self.held += size

    def give(self, size: int) -> None:
        """Release `size` bytes, and wake the waiters in arrival order."""
        assert 0 <= size <= self.held, f"{size} bytes given back of {self.held}"
        self.held -= size
        if size and self.waiters:
            waiters, self.waiters = self.waiters, {}
            for waiter in waiters:
                waiter()
