"""Find keys by a time without looking at the others, so that a pass costs no more for a step with many keys."""

import heapq
import sys
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from lake.transaction_log.regions import AFTER_ALL

from .history import History

_SPARE_PLACES = 1000


class _SortedKeys(NamedTuple):
    """Keys with their ascending `times`."""

    times: list[int]
    keys: list[str]


def _sort_keys(times: Mapping[str, int]) -> _SortedKeys:
    return _SortedKeys(sorted(times.values()), sorted(times, key=times.__getitem__))


class KeyQueue:
    """Keys in the order of a time. Each has one place, which is the earliest that it was pushed with."""

    def __init__(self) -> None:
        self._times: dict[str, int] = {}
        self._heap: list[tuple[int, int, int, _SortedKeys]] = []
        """For each push: the time of its next key, its number, the index of that key, and all its keys."""
        self._pushes = 0

    def __len__(self) -> int:
        return len(self._times)

    def __iter__(self) -> Iterator[str]:
        return iter(self._times)

    @property
    def first_us(self) -> int:
        """The earliest time, or AFTER_ALL if the queue is empty."""
        while self._heap:
            time_us, _, index, pushed = self._heap[0]
            if self._times.get(pushed.keys[index]) == time_us:
                return time_us
            self._advance(index + 1)  # The key has got an earlier place since.
        return AFTER_ALL

    def push(self, times: Mapping[str, int]) -> None:
        known = self._times
        if earlier := {key: time_us for key, time_us in times.items() if key not in known or time_us < known[key]}:
            known |= earlier
            pushed = _sort_keys(earlier)
            self._pushes += 1
            heapq.heappush(self._heap, (pushed.times[0], self._pushes, 0, pushed))

    def pop_before(self, end_us: int, count: int = sys.maxsize) -> list[str]:
        """Remove and return the first `count` keys whose time is before `end_us`."""
        keys: list[str] = []
        while len(keys) < count and self.first_us < end_us and self._heap:
            _, _, start, pushed = self._heap[0]
            # The children of the heap's root have the next keys of the other pushes.
            until_us = min([end_us - 1, *(time_us for time_us, *_ in self._heap[1:3])])
            stop = min(bisect_right(pushed.times, until_us, start), start + count - len(keys))
            for key, time_us in zip(pushed.keys[start:stop], pushed.times[start:stop], strict=True):
                if self._times.get(key) == time_us:
                    del self._times[key]
                    keys.append(key)
            self._advance(stop)
        return keys

    def pop_first(self, count: int) -> list[str]:
        """Remove and return the first `count` keys, and all that have the same time as the last of them.

        The keys of the earliest time count as one. They are those that the last part has not finished, and if they
        filled the count, the next part would end at the first row of any other key.
        """
        if len(self._times) > count:
            keys = self.pop_before(self.first_us + 1)
            if count > 1:
                keys += self.pop_before(AFTER_ALL + 1, count - 2)
                keys += self.pop_before(self.first_us + 1)
            return keys

        keys = [*self._times]
        self._times.clear()
        self._heap.clear()
        return keys

    def _advance(self, index: int) -> None:
        """Move the first push of the heap on to its key at `index`."""
        _, number, _, pushed = heapq.heappop(self._heap)
        if index < len(pushed.keys):
            heapq.heappush(self._heap, (pushed.times[index], number, index, pushed))


class KeysByLastRow:
    """The keys of `histories`, by the time of their last checkpoint.

    Each update adds one sorted list. A key's earlier places stay until they outnumber the keys.
    """

    def __init__(self, histories: Mapping[str, History]) -> None:
        self._histories = histories
        self._lists: list[_SortedKeys] = []
        """In the order of their last times."""
        self._places = 0
        self.update(histories)

    def update(self, histories: Mapping[str, History]) -> None:
        """Call this with all keys that have been fed, and with none after deleting keys."""
        if self._places > 2 * len(self._histories) + _SPARE_PLACES:
            self._lists = []
            self._places = 0
            histories = self._histories

        times = {key: history.checkpoints[-1].last for key, history in histories.items() if history.checkpoints}
        if times:
            insort(self._lists, _sort_keys(times), key=_get_last_time)
            self._places += len(times)

    def select_from(self, start_us: int) -> dict[str, History]:
        """Return all histories that reach `start_us`, and some that did before they were rewound."""
        histories = self._histories
        selected: dict[str, History] = {}
        for times, keys in self._lists[bisect_left(self._lists, start_us, key=_get_last_time) :]:
            selected |= {key: histories[key] for key in keys[bisect_left(times, start_us) :] if key in histories}
        return selected


def _get_last_time(keys: _SortedKeys) -> int:
    return keys.times[-1]
