"""Tell the two occurrences of autumn's repeated hour apart, by the order of each series' local times.

The second occurrence starts where a series steps back in time, or where hourly rows have the same time twice. In a
file that is sorted by local time, the two alternate instead. `series_directions.py` finds out which series run
backwards, and which alternate. Imports, replays and mappings share this rule.
"""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from edgewater.system.zone_offsets import HOUR_US, ZoneOffsets
from edgewater.text.date_formats import DAY_US

SeriesState = tuple[int, int, int]
"""The last local time of a series, its fold (1 in the second occurrence) and its last step. Imports store it."""


class SeriesOrder(NamedTuple):
    """The directions in which the series of a file or message run."""

    descending: bool = False
    """Whether the newest row comes first in each series, apart from `opposite_series`."""
    opposite_series: tuple[str, ...] = ()
    twice: tuple[int, ...] = ()
    """The days (since 1970) that have both occurrences. Only descending series use it."""
    paired_series: tuple[str, ...] = ()
    """The series that are sorted by local time, so that two equal times are one of each occurrence."""
    second_only: tuple[int, ...] = ()
    """The days of which only the second occurrence is there. No order shows that, so the user must say it."""


class RepeatedHour:
    """Follows each series through the days on which the zone's offset changes."""

    def __init__(self, offsets: ZoneOffsets, order: SeriesOrder) -> None:
        self._offsets = offsets
        self._order = order
        self._opposite_series = frozenset(order.opposite_series)
        self._paired_series = frozenset(order.paired_series)
        self._last_pair_us: dict[str, int] = {}
        self.states: dict[str, SeriesState] = {}
        self.twice: set[int] = set()
        """The days on which a series has gone through both occurrences."""
        self.days: set[int] = set()
        """The days on which a time was in the repeated hour."""
        self.has_extra_steps = False
        """Whether a series has stepped back more than once, so that its order does not tell the occurrences apart."""
        self.steps_inside = Counter[str]()
        """For each series, its steps forward minus its steps back between two times of a repeated hour."""
        self.steps_around = Counter[str]()
        """The same for its steps into and out of that hour, whose direction is certain."""
        self.directions_inside: set[tuple[str, int]] = set()
        """Each series with each direction (1, 0 or -1) in which it has stepped inside a repeated hour."""
        self.pairs = Counter[str]()
        """For each series, the times of a repeated hour that two successive rows have in the same occurrence."""

    def is_descending(self, key: str) -> bool:
        return self._order.descending != (key in self._opposite_series)

    def resolve_fold(self, key: str, local_us: int, *, may_repeat: bool = True) -> int:
        """Take the next time of the series `key`. Return 1 if it is in the second occurrence, and otherwise 0.

        Without `may_repeat`, a time that equals the last one is the same instant.
        """
        last_state = self.states.get(key, (0, 0, 0))
        last_us, last_fold, last_step_us = last_state
        if local_us == last_us and not may_repeat:
            return last_fold

        is_repeated = self._offsets.is_repeated(local_us)
        if is_repeated:
            self.days.add(local_us // DAY_US)
        is_same_day = last_us // DAY_US == local_us // DAY_US
        was_repeated = is_same_day and self._offsets.is_repeated(last_us)

        direction = (local_us > last_us) - (local_us < last_us)
        if was_repeated and is_repeated:
            self.steps_inside[key] += direction
            self.directions_inside.add((key, direction))
        elif is_same_day and (was_repeated or is_repeated):
            self.steps_around[key] += direction

        if not is_repeated:
            fold = 0
        elif local_us // DAY_US in self._order.second_only:
            fold = 1
        elif key in self._paired_series:
            fold = int((local_us == last_us) != self.is_descending(key))
        elif was_repeated:
            fold = self._step_inside(key, local_us, last_state)
        else:
            # A series that runs backwards meets the second occurrence first, if there are both.
            fold = int(self.is_descending(key) and local_us // DAY_US in self._order.twice)
        self.states[key] = (local_us, fold, abs(local_us - last_us) or last_step_us)
        return fold

    def _step_inside(self, key: str, local_us: int, last_state: SeriesState) -> int:
        last_us, last_fold, last_step_us = last_state
        is_descending = self.is_descending(key)
        # Hourly rows repeat the same time, while more frequent rows step back.
        steps_back = local_us > last_us if is_descending else local_us < last_us
        repeats_hour = local_us == last_us and last_step_us >= HOUR_US
        if steps_back or repeats_hour:
            self.twice.add(local_us // DAY_US)
            fold = 0 if is_descending else 1
            self.has_extra_steps |= fold == last_fold
            return fold

        if local_us == last_us and self._last_pair_us.get(key) != local_us:
            self._last_pair_us[key] = local_us
            self.pairs[key] += 1
        return last_fold
