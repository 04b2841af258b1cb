"""Find the keys whose idle function is due, without looking at the others."""

from collections.abc import Iterable, Mapping

from lake.transaction_log.regions import AFTER_ALL

from .history import History
from .key_indexes import KeyQueue


class IdleKeys:
    """A queue of the keys of `histories` that wait for their idle call, by the time of their last row.

    A key that gets a later row keeps its place until that is due, so the queue does not grow with the rows.
    """

    def __init__(self, histories: Mapping[str, History], idle_us: int | None) -> None:
        self._histories = histories
        self._idle_us = idle_us
        self._queue = KeyQueue()
        self.update(histories)

    def update(self, keys: Iterable[str]) -> None:
        """Queue those of `keys` that wait. Call this for all keys that were fed, and so for those of `pop_due()`."""
        if self._idle_us is None:
            return

        times = {key: self._find_waiting_since(key) for key in keys}
        self._queue.push({key: row_us for key, row_us in times.items() if row_us < AFTER_ALL})

    def pop_due(self, watermark_us: int | None) -> list[str]:
        """Remove and return the keys that have become idle before the watermark."""
        if self._idle_us is None or watermark_us is None:
            return []

        before_us = watermark_us - self._idle_us
        popped = self._queue.pop_before(before_us)
        due = [key for key in popped if self._find_waiting_since(key) < before_us]
        self.update({*popped}.difference(due))
        return due

    def _find_waiting_since(self, key: str) -> int:
        """Return the time of the key's last row, or AFTER_ALL if it needs no idle call."""
        history = self._histories.get(key)
        if history is None or not history.checkpoints or history.checkpoints[-1].is_idle:
            return AFTER_ALL
        return history.last
