"""Give the items of a recording their times in autumn's repeated hour. No I/O.

A message may list a series in either direction, and may repeat earlier rows. So the items of each message are ordered
by themselves, and the newest times of two messages are compared.

Limits: the last message is summarized for each series that has rows on a day when the clocks change.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import NamedTuple

import msgspec

from edgewater.file_formats.plan import TimePlan
from edgewater.system.repeated_hour import RepeatedHour
from edgewater.system.series_directions import SeriesDirections
from edgewater.system.zone_offsets import HOUR_US
from edgewater.text.date_formats import DAY_US
from stream_jobs.ingest.mappings.decoding.decoded_items import DecodedItem
from stream_jobs.ingest.mappings.decoding.item_order import list_series_keys
from stream_jobs.ingest.mappings.decoding.payload_times import DstTime, load_offsets

_TOPIC_STEP_MIN_US = 10 * 60_000_000
"""If a topic's times step back by less, its senders' clocks merely differ."""


class DecodedMessage(NamedTuple):
    line: int
    topic: str
    items: list[DecodedItem]


class _SeriesPart(NamedTuple):
    """The rows of one series in one message. `rows` has a hash of each row in the repeated hour."""

    oldest: DstTime
    newest: DstTime
    ends_in_second: bool
    rows: frozenset[int]

    @property
    def newest_us(self) -> int:
        return self.newest.second_us if self.ends_in_second else self.newest.first_us


class RecordingTimes:
    """Follows the series of a recording, message by message.

    With `shares_device_clock`, messages of one item are like the rows of a wide table, in which a rare reading follows
    the device's clock.
    """

    def __init__(self, timezone: str, plan: TimePlan, *, shares_device_clock: bool) -> None:
        self.hour = RepeatedHour(load_offsets(timezone), plan.series_order)
        self.has_lists = False
        """Whether a message has had several times of one series, one of them in the repeated hour."""
        self._shares_device_clock = shares_device_clock
        self._ordered_topics = frozenset(plan.ordered_topics)
        self._has_unordered_list = False
        self._list_directions: dict[str, int] = {}
        self._list_steps = Counter[str]()
        self._previous: dict[str, _SeriesPart] = {}
        self._topic_newest_us: dict[str, int] = {}
        self._unordered_topics: set[str] = set()
        self._topics_with_rare_series: set[str] = set()

    @property
    def is_doubtful(self) -> bool:
        """Whether the order of a series has not told the two occurrences apart."""
        return self.hour.has_extra_steps or self._has_unordered_list

    def list_ordered_topics(self) -> tuple[str, ...]:
        """Return the topics whose messages were all in order, and showed a step back that one of their series lacks."""
        return tuple(sorted(self._topics_with_rare_series - self._unordered_topics))

    def list_keys(self, topic: str, item: DecodedItem, *, is_alone: bool) -> dict[str, bool]:
        """Return the keys of an item's series. Each maps to whether an equal time may mean the other occurrence."""
        keys = dict.fromkeys(list_series_keys(topic, item), True)
        if is_alone and self._shares_device_clock:
            keys[f"{topic}\n{item.device}"] = False
        return keys

    def resolve_message(self, topic: str, items: Sequence[DecodedItem]) -> list[int]:
        """Take the next message, and return the time of each item."""
        times_us = [item.time_us for item in items]
        times = {at: item.dst_time for at, item in enumerate(items) if item.dst_time and not item.dst_time.is_skipped}
        if not times:
            return times_us

        keys = {at: self.list_keys(topic, items[at], is_alone=len(items) == 1) for at in times}
        series: dict[str, list[int]] = {}
        for at in times:
            for key in keys[at]:
                series.setdefault(key, []).append(at)

        hashes = {at: _hash_values(items[at]) for at, time in times.items() if time.is_repeated}
        folds: dict[int, list[bool]] = {at: [] for at in times}
        for key, members in series.items():
            first = members[0]
            ordered = self._order_list(f"{topic}\n{items[first].device}", members, times)
            rows = frozenset(hashes[at] for at in members if at in hashes)
            own_folds = self._resolve_series(key, [times[at] for at in ordered], rows, may_repeat=keys[first][key])
            for at, fold in zip(ordered, own_folds, strict=True):
                folds[at].append(fold)

        # An item's readings stay together, so one series that steps back moves all.
        for at, time in times.items():
            is_second = all(folds[at]) if all(map(self.hour.is_descending, keys[at])) else any(folds[at])
            times_us[at] = time.second_us if is_second else time.first_us

        is_one_row = len(times) == len(items) and all(len(members) == 1 for members in series.values())
        if is_one_row and len({*times.values()}) == 1:
            return self._follow_topic(topic, times[0], times_us)
        return times_us

    def _order_list(self, sender: str, members: list[int], times: dict[int, DstTime]) -> list[int]:
        """Return the indexes of one series' items in a message, oldest first."""
        if len(members) == 1:
            return members

        steps = [(a, b) for a, b in pairwise(times[at] for at in members) if a != b]
        certain = {1 if b.local_us > a.local_us else -1 for a, b in steps if not (a.is_repeated and b.is_repeated)}
        if certain and self._list_directions.get(sender) != 0:
            self._list_directions[sender] = sum(certain)  # It stays 0 for a sender that does not sort its lists.

        direction = self._list_directions.get(sender)
        if direction is None:
            # The recording begins in the repeated hour, where all steps but one go in the lists' direction.
            self._list_steps[sender] += sum(1 if b.local_us > a.local_us else -1 for a, b in steps)
            direction = -1 if self._list_steps[sender] < 0 else 1
        has_repeated_time = any(times[at].is_repeated for at in members)
        self.has_lists |= has_repeated_time
        if direction:
            return members[::direction]
        self._has_unordered_list |= has_repeated_time
        return sorted(members, key=lambda at: times[at].local_us)

    def _resolve_series(self, key: str, times: list[DstTime], rows: frozenset[int], *, may_repeat: bool) -> list[bool]:
        """Return whether each of a message's times, given oldest first, is in the second occurrence."""
        if self.hour.is_descending(key):
            folds = [bool(self.hour.resolve_fold(key, time.local_us, may_repeat=may_repeat)) for time in times[::-1]]
            return folds[::-1]

        oldest, newest = times[0], times[-1]
        previous = self._previous.get(key)
        if previous and previous.newest.local_us // DAY_US != newest.local_us // DAY_US:
            previous = None  # It is from another change of the clocks.
        second_from = self._find_second_occurrence(key, times)
        has_stepped_back = bool(self.hour.resolve_fold(key, newest.local_us, may_repeat=may_repeat))
        if previous and previous.newest.is_repeated and newest.is_repeated:
            # Of two messages that end in the repeated hour, one that begins before it is the earlier.
            self.hour.steps_around[key] += oldest.is_repeated - previous.oldest.is_repeated

        if second_from is not None:
            folds = [at >= second_from for at in range(len(times))]
        elif not oldest.is_repeated:
            folds = [False] * len(times)
        elif not newest.is_repeated:
            folds = [previous is None or oldest.first_us <= previous.newest_us] * len(times)
        elif previous and previous.newest.is_repeated:
            # The newest times of long messages can hide the step back, which then lies in or between them.
            starts_over = oldest.local_us < previous.newest.local_us and rows.isdisjoint(previous.rows)
            folds = [has_stepped_back or previous.ends_in_second or starts_over] * len(times)
        else:
            folds = [has_stepped_back] * len(times)

        self._previous[key] = _SeriesPart(oldest, newest, folds[-1], rows)
        return folds

    def _find_second_occurrence(self, key: str, times: list[DstTime]) -> int | None:
        """Return the index at which a message's times step back, or have an hourly time again, if they do."""
        steps_us = [after.local_us - before.local_us for before, after in pairwise(times)]
        steps_back = [at for at, step_us in enumerate(steps_us, 1) if step_us < 0]
        if steps_back:
            self._has_unordered_list |= len(steps_back) > 1
            return steps_back[0]

        repeats = [at for at, step_us in enumerate(steps_us, 1) if not step_us and times[at].is_repeated]
        _, _, last_step_us = self.hour.states.get(key, (0, 0, HOUR_US))
        is_hourly = min(filter(None, steps_us), default=last_step_us) >= HOUR_US
        return repeats[0] if repeats and is_hourly else None

    def _follow_topic(self, topic: str, time: DstTime, times_us: list[int]) -> list[int]:
        """Return the times of a message that has one time. A series too rare to step back follows its topic."""
        previous_us = self._topic_newest_us.get(topic, time.first_us)
        is_second = time.is_repeated and time.first_us + _TOPIC_STEP_MIN_US <= previous_us
        time_us = self._topic_newest_us[topic] = time.second_us if is_second else time.first_us
        if time_us < previous_us:
            self._unordered_topics.add(topic)
        if time_us > min(times_us):
            self._topics_with_rare_series.add(topic)
        return [max(own_us, time_us) for own_us in times_us] if topic in self._ordered_topics else times_us


def _hash_values(item: DecodedItem) -> int:
    return hash((item.time_us, *item.readings.items(), *item.texts.items()))


def plan_local_times(
    timezone: str, read_messages: Callable[[], Iterable[DecodedMessage]], *, shares_device_clock: bool
) -> TimePlan:
    """Return how the local times are read. The messages are read once, or twice if a series runs backwards."""
    plan = TimePlan(indexes=())
    times = RecordingTimes(timezone, plan, shares_device_clock=shares_device_clock)
    directions = SeriesDirections()
    first_unclear_line = 0
    for line, topic, items in read_messages():
        for item, time_us in zip(items, times.resolve_message(topic, items), strict=True):
            keys = [*times.list_keys(topic, item, is_alone=len(items) == 1)]
            directions.add(keys, [time_us] * len(keys))
            if item.dst_time and (item.dst_time.is_repeated or item.dst_time.is_skipped):
                first_unclear_line = first_unclear_line or line

    order = directions.find_order(times.hour)
    if order != plan.series_order:
        plan = msgspec.structs.replace(plan, **order._asdict())
        times = RecordingTimes(timezone, plan, shares_device_clock=shares_device_clock)
        for _, topic, items in read_messages():
            times.resolve_message(topic, items)
        plan = msgspec.structs.replace(plan, twice=tuple(sorted(times.hour.twice)))

    return msgspec.structs.replace(
        plan,
        first_unclear_line=first_unclear_line,
        has_lists=times.has_lists,
        ordered_topics=times.list_ordered_topics(),
    )
