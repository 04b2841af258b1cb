"""Bound the memory of a cache of series or topics. No I/O.

Senders go through their series in a cycle, for which evicting the oldest entry would give no hits at all. So a full
cache keeps what it has. It starts anew after many misses, because series come and go, as those of containers do.
"""

from __future__ import annotations

from collections.abc import Sequence
from sys import getsizeof
from typing import Any

ENTRY_BYTES = 64
"""What a dictionary takes for an entry, with its spare room."""
_MISSES_PER_ENTRY_MAX = 10


def measure_bytes(value: object) -> int:
    """Return the memory of a string or a number, or of a tuple with all that it holds. A type takes none of its own."""
    if isinstance(value, tuple):
        return getsizeof(value) + sum(map(measure_bytes, value))
    return 0 if isinstance(value, type) else getsizeof(value)


class CacheBudget:
    """Counts the memory of the dictionaries `caches`, and clears them together."""

    def __init__(self, bytes_max: int, caches: Sequence[dict[Any, Any]]) -> None:
        self._bytes_max = bytes_max
        self._caches = caches
        self._bytes = 0
        self._entries = 0
        self._misses = 0

    def admit(self) -> bool:
        """Note a miss, and return True if its entry may be added. The caller then calls `charge()`."""
        if self._bytes >= self._bytes_max:
            self._misses += 1
            if self._misses < _MISSES_PER_ENTRY_MAX * self._entries:
                return False
            self.clear()

        self._entries += 1
        return True

    def charge(self, size: int) -> None:
        self._bytes += size

    def clear(self) -> None:
        for cache in self._caches:
            cache.clear()
        self._bytes = self._entries = self._misses = 0
