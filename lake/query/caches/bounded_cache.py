"""Keep the values that were used last, within limits on their number and size."""

from collections import OrderedDict
from collections.abc import Hashable
from threading import Lock


class BoundedCache[T]:
    """Holds at most `entries_max` values of `bytes_max` in total. It is thread-safe."""

    def __init__(self, entries_max: int, bytes_max: int) -> None:
        self._entries_max = entries_max
        self._bytes_max = bytes_max
        self._entries: OrderedDict[Hashable, tuple[T, int]] = OrderedDict()
        self._size_bytes = 0
        self._lock = Lock()

    def get(self, key: Hashable) -> T | None:
        """Return the value of `key`, which thereby counts as used."""
        with self._lock:
            if key not in self._entries:
                return None
            self._entries.move_to_end(key)
            value, _ = self._entries[key]
            return value

    def put(self, key: Hashable, value: T, size_bytes: int) -> None:
        """Replace the value of `key`. A value that would not fit by itself only removes the earlier one."""
        with self._lock:
            self._remove(key)
            if size_bytes > self._bytes_max:
                return

            self._entries[key] = value, size_bytes
            self._size_bytes += size_bytes
            while len(self._entries) > self._entries_max or self._size_bytes > self._bytes_max:
                self._remove(next(iter(self._entries)))

    def _remove(self, key: Hashable) -> None:
        if key in self._entries:
            _, size_bytes = self._entries.pop(key)
            self._size_bytes -= size_bytes
