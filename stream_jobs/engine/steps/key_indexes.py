"""Find keys by a time without looking at the others, so that a pass costs no more for a step with many keys."""

import heapq
from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator, Mapping

from lake.transaction_log.regions import AFTER_ALL

from .history import History

_PERIOD_US = 10_000_000


class KeyQueue:
    """Keys in the order of a time. Each has one place, which is the earliest that it was pushed with."""

    def __init__(self) -> None:
        self._heap: list[tuple[int, str]] = []
        self._times: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self._times)

    def __iter__(self) -> Iterator[str]:
        return iter(self._times)

    @property
    def first_us(self) -> int:
        """The earliest time, or AFTER_ALL if the queue is empty."""
        heap = self._heap
        while heap and self._times.get(heap[0][1]) != heap[0][0]:
            heapq.heappop(heap)  # The key has got an earlier place since.
        return heap[0][0] if heap else AFTER_ALL

    def push(self, key: str, time_us: int) -> None:
        if time_us < self._times.get(key, AFTER_ALL + 1):
            self._times[key] = time_us
            heapq.heappush(self._heap, (time_us, key))

    def pop_before(self, end_us: int) -> list[str]:
        """Remove and return the keys whose time is before `end_us`."""
        keys = []
        while self._heap and self._heap[0][0] < end_us:
            time_us, key = heapq.heappop(self._heap)
            if self._times.get(key) == time_us:
                del self._times[key]
                keys.append(key)
        return keys

    def pop_first(self, count: int) -> list[str]:
        """Remove and return the first `count` keys, and all that have the same time as the last of them."""
        if len(self._times) <= count:
            keys = [*self._times]
            self._times.clear()
            self._heap.clear()
            return keys

        keys = []
        while len(keys) < count:
            keys += self.pop_before(self._heap[0][0] + 1)
        return keys


class KeysByLastRow:
    """The keys of `histories`, by the period of their last checkpoint. A rewound key may stay in a later period."""

    def __init__(self, histories: Mapping[str, History]) -> None:
        self._histories = histories
        self._periods: list[int] = []
        self._keys_by_period: dict[int, set[str]] = {}
        self._period_by_key: dict[str, int] = {}
        self.update(histories)

    def update(self, keys: Iterable[str]) -> None:
        """Call this for all keys that have been fed or deleted."""
        for key in keys:
            history = self._histories.get(key)
            period = None
            if history is not None and history.checkpoints:
                period = history.checkpoints[-1].last // _PERIOD_US

            previous = self._period_by_key.get(key)
            if period == previous:
                continue
            if previous is not None:
                self._remove(key, previous)
            if period is not None:
                self._add(key, period)

    def select_from(self, start_us: int) -> dict[str, History]:
        """Return all histories that reach `start_us`, and some that end shortly before it."""
        periods = self._periods[bisect_left(self._periods, start_us // _PERIOD_US) :]
        return {key: self._histories[key] for period in periods for key in self._keys_by_period[period]}

    def _add(self, key: str, period: int) -> None:
        if period not in self._keys_by_period:
            self._keys_by_period[period] = set()
            insort(self._periods, period)
        self._keys_by_period[period].add(key)
        self._period_by_key[key] = period

    def _remove(self, key: str, period: int) -> None:
        del self._period_by_key[key]
        self._keys_by_period[period].remove(key)
        if not self._keys_by_period[period]:
            del self._keys_by_period[period]
            del self._periods[bisect_left(self._periods, period)]
