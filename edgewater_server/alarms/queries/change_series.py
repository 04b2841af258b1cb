"""Find rises in the values of one series, in the order of their arrival. A fall is a rise of the negated values.

A rise is a pair of values less than `within` apart. It holds until `within` after the first of them, plus the time that
the device may be late by design. Pairs whose periods touch are one episode.

A timestamp is moved to the server's clock by the smallest delay among the rows that have arrived from _CLOCK_PERIOD_S
before it on. So a slow clock hides no rise, and a backlog stops counting once newer rows follow it. Rows from the
future must not move the others, so they have tracks of their own, which count while one of the last two messages has
such a row.

All times are seconds since 1970.

Limits: a series keeps about 50 bytes for each value of its longest `within` and its lateness. A value that is in order
takes constant time, unless it is part of a rise.
"""

import math
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from edgewater_server.alarms.definition.config_types import Change
from lake.tables.future_rows import AHEAD_US

_AHEAD_S = AHEAD_US / 1e6
_CLOCK_PERIOD_S = 300.0
_AHEAD_TRACKS_MAX = 3
_TRIM_EVERY_S_MIN = 30.0


def compute_retention_s(changes: Iterable[Change], lateness_s: float) -> float:
    """Return for how long after its arrival a value can affect one of these changes."""
    periods_s = [change.within_s + (change.hold_s if lateness_s else 0.0) for change in changes]
    return max(periods_s) + lateness_s + _CLOCK_PERIOD_S


class Finding(NamedTuple):
    """An episode on the server's clock. `until_s` does not include the time that its device may be late."""

    since_s: float
    until_s: float
    value: float
    last_s: float
    """The time of its last value."""
    measured_s: float
    """The same time on the device's clock."""


@dataclass(slots=True)
class _Episode:
    """`began_s`, `first_s` and `last_s` are on the device's clock. The latter two are those of the latest pair."""

    began_s: float
    first_s: float
    last_s: float
    received_s: float
    """When the earlier of the latest pair's rows arrived."""
    size: float
    value: float
    """The value at the end of the largest rise, whose size is `size`."""


class _Track:
    """The values that one clock has stamped, sorted by time."""

    def __init__(self, changes: list[Change], delay_s: float) -> None:
        self._changes = changes
        self.delay_s = delay_s
        """For a track of rows from the future, the delay of its first row, which is negative."""
        self.ahead_received_s = -math.inf
        """When its last row from the future arrived."""
        self.episodes: dict[Change, _Episode] = {}
        self._lasting: dict[Change, _Episode] = {}
        """The last episode before the current one that was as long as its rule's `for`."""
        self._times = array("d")
        self._values = array("d")
        self._arrivals = array("d")
        self._lows = array("l")
        """The indexes of the values that are lower than all later ones. A latest pair always starts at one of them."""
        self._delays = array("d")
        """The delays that are smaller than those of all later arrivals."""
        self._delay_arrivals = array("d")

    def has_row(self, time_s: float, value: float, received_s: float) -> bool:
        """Return True if this row was added before. An equal value that has arrived later is another row."""
        if not self._times or time_s > self._times[-1]:
            return False
        same_time = range(bisect_left(self._times, time_s), bisect_right(self._times, time_s))
        return any(
            self._values[index] == value and self._arrivals[index] >= received_s for index in reversed(same_time)
        )

    def add(self, time_s: float, value: float, received_s: float, span_s: float) -> None:
        """Add a value. `span_s` is the longest time for which a pair holds."""
        delay_s = received_s - time_s
        while self._delays and self._delays[-1] >= delay_s:
            self._delays.pop()
            self._delay_arrivals.pop()
        self._delays.append(delay_s)
        self._delay_arrivals.append(received_s)

        if self._times and time_s <= self._times[-1]:
            if self._times[-1] + self._find_offset_s(received_s) <= received_s + span_s:
                self._insert(time_s, value, received_s)
                return
            self.drop_before(math.inf)  # The device's clock was set back.
            self.add(time_s, value, received_s, span_s)
            return

        self._times.append(time_s)
        self._values.append(value)
        self._arrivals.append(received_s)
        self._judge(len(self._times) - 1)

    def _insert(self, time_s: float, value: float, received_s: float) -> None:
        """Add a value that is out of order, and judge those after it again."""
        index = bisect_right(self._times, time_s)
        self._times.insert(index, time_s)
        self._values.insert(index, value)
        self._arrivals.insert(index, received_s)

        self._restore_lows(index)
        for later in range(index, len(self._times)):
            self._judge(later)

    def _restore_lows(self, count: int) -> None:
        """Make `_lows` what it was after the first `count` values."""
        del self._lows[bisect_left(self._lows, count) :]
        last_kept = self._lows[-1] if self._lows else -1
        restored: list[int] = []
        for index in range(count - 1, last_kept, -1):
            if not restored or self._values[index] < self._values[restored[-1]]:
                restored.append(index)
        self._lows.extend(reversed(restored))

    def _judge(self, index: int) -> None:
        """For each change, find the latest value from which the one at `index` has risen far enough."""
        values = self._values
        lows = self._lows
        value = values[index]
        while lows and values[lows[-1]] >= value:
            lows.pop()
        lows.append(index)

        largest = value - values[lows[0]]
        for change in self._changes:
            if not largest > change.amount:
                break  # The changes are sorted by amount.
            first = lows[bisect_left(lows, -change.amount, key=lambda low: values[low] - value) - 1]
            if self._times[index] - self._times[first] < change.within_s:
                self._add_pair(change, first, index)

    def _add_pair(self, change: Change, first: int, last: int) -> None:
        first_s = self._times[first]
        last_s = self._times[last]
        received_s = min(self._arrivals[first], self._arrivals[last])
        value = self._values[last]
        size = value - self._values[first]

        episode = self.episodes.get(change)
        if episode is None or last_s > episode.first_s + change.within_s:
            if episode is not None and _is_lasting(episode, change):
                self._lasting[change] = episode
            self.episodes[change] = _Episode(last_s, first_s, last_s, received_s, size, value)
        elif (first_s, received_s) >= (episode.first_s, episode.received_s):
            episode.first_s = first_s
            episode.last_s = last_s
            episode.received_s = received_s
            if size > episode.size:
                episode.size = size
                episode.value = value

    def _find_offset_s(self, received_s: float) -> float:
        """Return what moves the timestamp of a row that arrived at `received_s` to the server's clock."""
        return self._delays[bisect_right(self._delay_arrivals, received_s - _CLOCK_PERIOD_S)]

    def find(self, change: Change, *, must_last: bool) -> Finding | None:
        """Return the latest episode, or the latest one that is as long as its rule's `for`."""
        episode = self.episodes.get(change)
        if episode is not None and must_last and not _is_lasting(episode, change):
            episode = self._lasting.get(change)
        if episode is None:
            return None

        offset_s = min(self._find_offset_s(episode.received_s), episode.received_s - episode.first_s)
        until_s = episode.first_s + offset_s + change.within_s
        return Finding(episode.began_s + offset_s, until_s, episode.value, episode.last_s + offset_s, episode.last_s)

    def drop_before(self, start_s: float) -> None:
        """Forget the values and episodes that arrived before `start_s`, and the delays that only they needed."""
        kept_indexes = [index for index, received_s in enumerate(self._arrivals) if received_s >= start_s]
        for column in (self._times, self._values, self._arrivals):
            column[:] = array("d", [column[index] for index in kept_indexes])
        del self._lows[:]
        self._restore_lows(len(kept_indexes))

        count = bisect_left(self._delay_arrivals, start_s - _CLOCK_PERIOD_S)
        del self._delays[:count], self._delay_arrivals[:count]
        for episodes in (self.episodes, self._lasting):
            for change in [change for change, episode in episodes.items() if episode.received_s < start_s]:
                del episodes[change]


def _is_lasting(episode: _Episode, change: Change) -> bool:
    return episode.first_s + change.within_s - episode.began_s > change.hold_s


class ChangeSeries:
    """Judges one device's values of one reading for `changes`, which must all be rises or all be falls."""

    def __init__(self, changes: Iterable[Change], lateness_s: float) -> None:
        self.changes = sorted(set(changes), key=lambda change: change.amount)
        self._sign = 1.0 if self.changes[0].rises else -1.0
        self._track = _Track(self.changes, 0.0)
        self._ahead_tracks: list[_Track] = []
        self._received_s = self._previous_received_s = self._trim_at_s = -math.inf
        self.set_lateness(lateness_s)

    def set_lateness(self, lateness_s: float) -> None:
        """Set how late the device's rows may be by design."""
        self.lateness_s = lateness_s
        self._span_s = max(change.within_s for change in self.changes) + lateness_s
        self.retention_s = compute_retention_s(self.changes, lateness_s)

    @property
    def has_episodes(self) -> bool:
        """False if `find()` has no result for any change."""
        return bool(self._track.episodes or self._ahead_tracks)

    def add(self, time_s: float, value: float, received_s: float) -> None:
        """Add the value that has arrived next."""
        if received_s > self._received_s:
            self._previous_received_s = self._received_s
            self._received_s = received_s
            if received_s > self._trim_at_s:
                self._trim()

        value *= self._sign
        for track in (self._track, *self._ahead_tracks):
            if track.has_row(time_s, value, received_s):
                return  # The rows of a table without positions come again when its files are merged.

        is_ahead = time_s > received_s + _AHEAD_S
        if not is_ahead:
            self._track.add(time_s, value, self._received_s, self._span_s)
        if is_ahead or self._ahead_tracks:
            self._add_to_ahead_track(time_s, value, is_ahead=is_ahead)

    def _add_to_ahead_track(self, time_s: float, value: float, *, is_ahead: bool) -> None:
        """A row that is not ahead may belong there too: a fast clock's older rows arrive before their time is past."""
        delay_s = self._received_s - time_s
        tracks = self._ahead_tracks
        track = next((track for track in tracks if abs(track.delay_s - delay_s) <= self._span_s), None)
        if track is None and is_ahead:
            track = _Track(self.changes, delay_s)
            tracks.sort(key=lambda other: other.ahead_received_s)
            tracks[:] = [*tracks, track][-_AHEAD_TRACKS_MAX:]
        if track is not None:
            track.add(time_s, value, self._received_s, self._span_s)
            if is_ahead:
                track.ahead_received_s = self._received_s

    def _trim(self) -> None:
        period_s = self.retention_s - _CLOCK_PERIOD_S
        start_s = self._received_s - period_s
        self._ahead_tracks = [track for track in self._ahead_tracks if track.ahead_received_s >= start_s]
        for track in (self._track, *self._ahead_tracks):
            track.drop_before(start_s)
        self._trim_at_s = self._received_s + max(period_s / 2, _TRIM_EVERY_S_MIN)

    def find(self, change: Change, now_s: float) -> Finding | None:
        """Return the episode for which `change` holds at `now_s`, if there is one.

        A late device's rows cannot show as time passes whether an episode lasts for `for`, so its timestamps decide.
        """
        ahead = [track for track in self._ahead_tracks if track.ahead_received_s >= self._previous_received_s]
        findings = [track.find(change, must_last=bool(self.lateness_s)) for track in (self._track, *ahead)]
        latest = max(filter(None, findings), key=lambda finding: finding.until_s, default=None)
        if latest is None or latest.until_s + self.lateness_s <= now_s:
            return None
        return latest._replace(value=latest.value * self._sign)
