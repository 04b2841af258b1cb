"""A memory budget that all connections share, for large incoming requests or for unread responses.

Limits: nothing more is granted once `bytes_max` is in use. Bytes that are already in memory are always counted, so
usage can exceed `bytes_max` by the one read that used up the budget.
"""

from collections.abc import Callable


class MemoryBudget:
    """Tracks how many of `bytes_max` bytes are in use. A release calls each of the `waiters` once and removes it."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.used = 0
        self.waiters: dict[Callable[[], None], None] = {}

    @property
    def available(self) -> int:
        return max(0, self.bytes_max - self.used)

    def try_acquire(self, size: int) -> bool:
        """Acquire `size` bytes if all of them are available, and return whether that succeeded."""
        if size > self.available:
            return False
        self.used += size
        return True

    def force_acquire(self, size: int) -> None:
        """Count `size` bytes that are already in memory, even if that exceeds the budget."""
        self.used += size

    def release(self, size: int) -> None:
        """Release `size` bytes, and wake the waiters in arrival order."""
        assert 0 <= size <= self.used, f"{size} bytes given back of {self.used}"
        self.used -= size
        if size and self.waiters:
            waiters, self.waiters = self.waiters, {}
            for waiter in waiters:
                waiter()
