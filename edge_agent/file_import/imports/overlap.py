"""Compare the new rows of one device and reading name with those that earlier imports have stored.

A new row with the time and value of a stored one is identical, and each stored row matches only once, so two samples
with one timestamp stay two. A stored row is contradicted if the new rows of its time lack its value and bring another.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from typing import NamedTuple

from edgewater.protocol.imported_rows import RowKey, Value

from .series import Series, count_keys, group_keys


class Conflict(NamedTuple):
    """A stored value of the import `holder`, and a new value for the same name and time."""

    holder: int
    name: str
    ts_us: int
    old: Value
    new: Value


class Comparison(NamedTuple):
    """The new rows that must be sent, and by holder the identical ones and the stored rows that they contradict."""

    fresh: list[Series]
    identical: dict[int, list[Series]]
    contradicted: dict[int, Counter[RowKey]]
    example: Conflict | None = None


def compare_series(
    new: Series, stored: Mapping[int, Series], taken: Mapping[int, Series], protected: Collection[int]
) -> Comparison:
    """Compare `new` with the `stored` rows of each holder, the import that sent them.

    `taken` are the stored rows that stand for earlier rows of the same file, and so neither match nor are contradicted.
    The rows of the holders `protected` may match, but are not contradicted.
    """
    if not stored:
        return Comparison([new], {}, {})
    # Of equal stored rows, all imports share the oldest, so that the others can go when their imports are undone.
    oldest = min(stored)
    if oldest not in taken and stored[oldest] == new:
        return Comparison([], {oldest: [new]}, {})
    available = {holder: count_keys([series]) for holder, series in stored.items()}
    for holder in available.keys() & taken.keys():
        available[holder] -= count_keys([taken[holder]])
    holders: dict[RowKey, list[int]] = {}
    for holder in sorted(available, reverse=True):
        for key in available[holder].elements():
            holders.setdefault(key, []).append(holder)
    fresh: list[RowKey] = []
    identical: dict[int, list[RowKey]] = {}
    keys = [*new.iterate_keys()]
    for key in keys:
        (identical.setdefault(unused.pop(), []) if (unused := holders.get(key)) else fresh).append(key)
    fresh_values = {ts_us: value for _, ts_us, value in fresh}
    contradicted: dict[int, Counter[RowKey]] = {}
    example = None
    confirmed = set(keys)
    for key, unused in holders.items():
        if key[1] in fresh_values and key not in confirmed:
            for holder in reversed(unused):
                if holder in protected:
                    continue
                example = example or Conflict(holder, *key, fresh_values[key[1]])
                (contradicted.get(holder) or contradicted.setdefault(holder, Counter()))[key] += 1
    matches = {holder: group_keys(rows) for holder, rows in identical.items()}
    return Comparison(group_keys(fresh), matches, contradicted, example)
