"""Match a file's rows with stored ones that `devices correct-readings` has scaled, shifted or renamed.

The import store knows a row as it was sent, the lake has it as it was corrected, and a file may have either form.
Each stored row still matches only one row of a file.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from edgewater.protocol.imported_rows import DeviceCorrections, RowKey
from edgewater.text.plurals import count_of

from .overlap import Conflict
from .series import Series, count_keys, group_keys

_CORRECTIONS_SHOWN = 3
_ROUNDED_VALUE_MAX = 1e9
"""Larger numbers, such as those of counters, would lose real digits."""

Place = tuple[str, int]
"""The name and the time of a reading."""
SeriesByHolder = Mapping[str, Mapping[int, Series]]
"""Series by their name, and then by the import that sent them."""


@dataclass(frozen=True, slots=True)
class CorrectedImports:
    """The corrections of one device and stream. `select_present` returns the places that have imported rows."""

    corrections: DeviceCorrections
    select_present: Callable[[Collection[Place]], set[Place]]

    def restore_sent_forms(
        self, new: Mapping[str, Series], stored: SeriesByHolder, taken: SeriesByHolder
    ) -> tuple[dict[str, Series], list[tuple[RowKey, Conflict]]]:
        """Return `new` with its stored rows as they were sent, and the renamed stored rows that it contradicts.

        See `compare_series()` for `stored` and `taken`.
        """
        names = self.corrections.names
        keys = [key for name, series in new.items() if name in names for key in series.iterate_keys()]
        holders = _list_holders(names, stored, taken)
        times = {time_us for _, time_us, _ in keys}
        forms = self.find_forms(key for key in holders if key[1] in times)

        sent_forms: dict[RowKey, list[RowKey]] = {}
        copies = [key for key in forms for _ in holders[key]]
        for sent, key in pair_rows(copies, keys, forms):
            sent_forms.setdefault(key, []).append(sent)
        restored = []
        fresh_values = {}
        for key in keys:
            if sent_forms.get(key):
                restored.append(sent_forms[key].pop())
            else:
                restored.append(key)
                fresh_values[key[:2]] = key[2]

        conflicts = []
        confirmed = set(restored)
        for key, candidates in forms.items():
            if key in confirmed or key[:2] in fresh_values:
                continue  # `compare_series()` finds the conflicts under the same name.
            if place := next((form[:2] for form in candidates if form[:2] in fresh_values), None):
                conflicts += [(key, Conflict(holder, *place, key[2], fresh_values[place])) for holder in holders[key]]

        unchanged = {name: series for name, series in new.items() if name not in names}
        return unchanged | {series.name: series for series in group_keys(restored)}, conflicts

    def find_forms(self, sent: Iterable[RowKey]) -> dict[RowKey, list[RowKey]]:
        """Return the names and values that each sent row may have now.

        The store does not notice when rows are deleted under their new name, so the lake must confirm those.
        """
        forms = {key: self.corrections.list_forms(key) for key in sent}
        renamed = [key for key in forms if any(name != key[0] for name, _, _ in forms[key])]

        present = self.select_present({form[:2] for key in renamed for form in forms[key]})
        for key in renamed:
            if present.isdisjoint(form[:2] for form in forms[key]):
                forms[key] = [key]
        return forms


def _list_holders(names: Collection[str], stored: SeriesByHolder, taken: SeriesByHolder) -> dict[RowKey, list[int]]:
    """Return the holder of each copy of the stored rows that have one of `names` and are not taken."""
    holders: dict[RowKey, list[int]] = {}
    for name in sorted(stored.keys() & names):
        for holder, series in stored[name].items():
            available = count_keys([series])
            if holder in taken.get(name, {}):
                available -= count_keys([taken[name][holder]])
            for key in available.elements():
                holders.setdefault(key, []).append(holder)
    return holders


def pair_rows(
    originals: Iterable[RowKey], others: Iterable[RowKey], forms: Mapping[RowKey, Sequence[RowKey]]
) -> list[tuple[RowKey, RowKey]]:
    """Pair `originals` with `others` that are one of their `forms`. No row is in two pairs."""
    others_by_time = _group_by_time(others)
    pairs = []
    for time_us, keys in _group_by_time(originals).items():
        if not (candidates := others_by_time.get(time_us)):
            continue

        best = _pair_in_order([(key, forms[key]) for key in keys], candidates)
        if len(best) < min(len(keys), len(candidates)):
            # Of two samples with one time, the first may have been corrected to the old value of the second.
            best = max(best, _pair_in_order([(key, forms[key][::-1]) for key in keys], candidates), key=len)
        pairs += best
    return pairs


def _pair_in_order(
    forms: Sequence[tuple[RowKey, Sequence[RowKey]]], candidates: Iterable[RowKey]
) -> list[tuple[RowKey, RowKey]]:
    """Try the first form of every row, then the second form of the remaining rows, and so on."""
    unused: dict[RowKey, list[RowKey]] = {}
    for candidate in candidates:
        unused.setdefault(_round_value(candidate), []).append(candidate)

    pairs = []
    while forms:
        remaining = []
        for key, (form, *further) in forms:
            if matches := unused.get(_round_value(form)):
                pairs.append((key, matches.pop()))
            elif further:
                remaining.append((key, further))
        forms = remaining
    return pairs


def _round_value(key: RowKey) -> RowKey:
    """Drop the rounding error of a correction, which makes 6.800000000000001 of 8.3 - 1.5 where a file has 6.8."""
    name, time_us, value = key
    if isinstance(value, float) and abs(value) < _ROUNDED_VALUE_MAX:
        return name, time_us, float(f"{value:.12g}")
    return key


def _group_by_time(keys: Iterable[RowKey]) -> dict[int, list[RowKey]]:
    groups: dict[int, list[RowKey]] = {}
    for key in keys:
        groups.setdefault(key[1], []).append(key)
    return groups


def format_missed_corrections(missed: Counter[str]) -> list[str]:
    """Return the warnings for the result of `DeviceCorrections.count_missed()`."""
    lines = [
        f"warning: {count_of(count, 'new reading is', 'new readings are')} stored unchanged in a period in which {text}"
        for text, count in missed.most_common(_CORRECTIONS_SHOWN)
    ]
    if len(missed) > _CORRECTIONS_SHOWN:
        lines.append(f"  and likewise for {count_of(len(missed) - _CORRECTIONS_SHOWN, 'other correction')}")
    return lines
