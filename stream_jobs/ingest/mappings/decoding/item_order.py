"""Apply the importer's rule for autumn's repeated hour to decoded items, within one message or one recording. No I/O.

A series is one reading of one device on one topic.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

import msgspec

from edgewater.system.repeated_hour import RepeatedHour, SeriesOrder
from edgewater.system.series_directions import SeriesDirections

from .decoded_items import DecodedItem
from .payload_times import load_offsets


class KeyedItem(NamedTuple):
    """An item and the keys of its series. Each key maps to whether an equal time may mean the other occurrence."""

    item: DecodedItem
    keys: dict[str, bool]


def list_series_keys(topic: str, item: DecodedItem) -> list[str]:
    names = [*{**item.readings, **item.texts}]
    if not names:
        # Any cell of a row but a float may name what was measured.
        names = [repr([cell for cell in item.row if not isinstance(cell, float)])]
    return [f"{topic}\n{item.device}\n{name}" for name in names]


def resolve_item(hour: RepeatedHour, keyed: KeyedItem) -> int:
    """Take the next item, and return its time. Its readings stay together, so one series that steps back moves all."""
    time = keyed.item.dst_time
    if time is None or time.is_skipped:
        return keyed.item.time_us

    folds = [hour.resolve_fold(key, time.local_us, may_repeat=may_repeat) for key, may_repeat in keyed.keys.items()]
    is_descending = all(map(hour.is_descending, keyed.keys))
    is_second = all(folds) if is_descending else any(folds)
    return time.second_us if is_second else time.first_us


def find_series_order(timezone: str, read_items: Callable[[], Iterable[KeyedItem]]) -> SeriesOrder:
    """Return the directions of the series. The items are read once, or twice if a series runs backwards."""
    hour = RepeatedHour(load_offsets(timezone), SeriesOrder())
    directions = SeriesDirections()
    for keyed in read_items():
        directions.add([*keyed.keys], [resolve_item(hour, keyed)] * len(keyed.keys))

    order = directions.find_order(hour)
    if order == SeriesOrder():
        return order
    hour = RepeatedHour(load_offsets(timezone), order)
    for keyed in read_items():
        resolve_item(hour, keyed)
    return order._replace(twice=tuple(sorted(hour.twice)))


def resolve_in_message(items: list[DecodedItem], timezone: str) -> list[DecodedItem]:
    """Correct the times that a message's arrival gave its items, where the order of their series shows more."""
    if not any(map(_is_repeated, items)):
        return items

    item_keys = [list_series_keys("", item) for item in items]
    series: dict[str, list[DecodedItem]] = {}
    for item, keys in zip(items, item_keys, strict=True):
        for key in keys:
            series.setdefault(key, []).append(item)
    hourly = {key: _is_hourly(members) for key, members in series.items()}
    ordered = {key for key, members in series.items() if hourly[key] or _needs_order(members)}

    keyed_items = [
        KeyedItem(item, {key: hourly[key] for key in keys}) for item, keys in zip(items, item_keys, strict=True)
    ]
    hour = RepeatedHour(load_offsets(timezone), find_series_order(timezone, lambda: keyed_items))
    resolved = []
    for keyed in keyed_items:
        time_us = resolve_item(hour, keyed)
        # The arrival gave the latest occurrence that was possible, so the order can only move a time back.
        is_moved = time_us < keyed.item.time_us and not ordered.isdisjoint(keyed.keys)
        resolved.append(msgspec.structs.replace(keyed.item, time_us=time_us) if is_moved else keyed.item)
    return resolved


def _is_repeated(item: DecodedItem) -> bool:
    return item.dst_time is not None and item.dst_time.is_repeated


def _is_hourly(series: list[DecodedItem]) -> bool:
    """Return True if a series has one time of the repeated hour twice, and no other time of that hour."""
    times = [item.dst_time for item in series if _is_repeated(item)]
    return len(times) == 2 and times[0] == times[1]


def _needs_order(series: list[DecodedItem]) -> bool:
    """Return True if a series begins before the repeated hour, or if its times by arrival are out of order.

    Otherwise it may lie in either occurrence, as a device's last few minutes do, and only the arrival tells in which.
    """
    times_us = [item.time_us for item in series]
    ascending = sorted(times_us)
    earliest = series[times_us.index(ascending[0])]
    return not _is_repeated(earliest) or times_us not in (ascending, ascending[::-1])
