"""Change the import store's copy of the rows: add a file's rows, replace rows, and take an import back.

Nothing here reaches the lake. Wherever sent rows are removed, a range is added to the table `deletions`, and
`lake_deletions.py` later makes the lake equal to the copy within that range. Call these functions in a transaction.

Guarantees: a sent row stays as long as an import that has not been undone contains it, unless it is replaced.
"""

from __future__ import annotations

import functools
import itertools
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from edgewater.protocol.import_folders import DeletionNote, read_deletion_notes
from edgewater.protocol.imported_rows import RowKey
from edgewater.protocol.streams import DEAD_LETTERS, READINGS, READINGS_TEXT
from edgewater.system.files.durable_folders import sync_folder
from edgewater.text.name_patterns import make_matcher

from .corrected_rows import CorrectedImports, SeriesByHolder
from .import_store import ImportStore
from .overlap import Conflict, compare_series
from .row_store import Block, Label, Role, RowStore, Window, group_blocks, select_overlapping
from .series import Series, count_keys, count_rows, cut_series, find_time_range, group_keys


@dataclass(slots=True)
class Overlap:
    """The numbers of new readings that were stored already, and by holder those of the replaced ones."""

    identical: int = 0
    replaced: Counter[int] = field(default_factory=Counter)
    examples: dict[int, tuple[str, Conflict]] = field(default_factory=dict)
    """For some of the holders, a device and one of its conflicts."""


def _find_span(blocks: Sequence[Block]) -> tuple[int, int]:
    return min(block.first for block in blocks), max(block.last for block in blocks)


def _count_readings(label: Label, rows: int) -> int:
    return 0 if label.stream == DEAD_LETTERS else rows


def _index_stored_rows(window: Window, import_id: int) -> tuple[SeriesByHolder, SeriesByHolder]:
    """Return a window's sent rows, and those of them that stand for earlier rows of the import."""
    stored: dict[str, dict[int, Series]] = {}
    taken: dict[str, dict[int, Series]] = {}
    for label, named in window.items():
        for name, series in named.items():
            if label.role == "sent":
                stored.setdefault(name, {})[label.holder] = series
            if label.role != "new" and label.import_id == import_id:
                taken.setdefault(name, {})[label.holder] = series
    return stored, taken


class RowChanges:
    """The changes to the rows of a store."""

    def __init__(self, store: ImportStore) -> None:
        self._store = store
        self._rows = RowStore(store)

    def _find_near(self, blocks: Sequence[Block], role: Role, **equal: int) -> list[Block]:
        """Return the blocks with `role` that overlap `blocks`, which are all of one device and stream."""
        label = blocks[0].label
        found = self._rows.find(role, within=_find_span(blocks), device=label.device, stream=label.stream, **equal)
        return select_overlapping(found, blocks)

    def _find_contents(self, import_id: int) -> list[Block]:
        return [*self._rows.find("sent", import_id=import_id), *self._rows.find("shared", import_id=import_id)]

    def count_readings(self, import_id: int) -> int:
        """Return the number of an import's readings that have been sent, by itself or by other imports."""
        return sum(_count_readings(block.label, block.rows) for block in self._find_contents(import_id))

    def count_missing(self, import_id: int) -> int:
        """Return the number of readings of an import that the new rows lack."""
        missing = 0
        for blocks in group_blocks([*self._find_contents(import_id), *self._rows.find("live", import_id=import_id)]):
            if blocks[0].label.stream == DEAD_LETTERS:
                continue
            for window in self._rows.read_windows([*blocks, *self._find_near(blocks, "new")]):
                old, new = (
                    [
                        series
                        for label, named in window.items()
                        if (label.role == "new") == is_new
                        for series in named.values()
                    ]
                    for is_new in (False, True)
                )
                if old != new:
                    missing += (count_keys(old) - count_keys(new)).total()
        return missing

    def queue_all(self) -> None:
        """Queue the new rows without comparing them."""
        self._rows.set_role(self._rows.find("new"), "queued")

    def queue_differences(
        self,
        import_id: int,
        other_tables: Collection[int],
        corrected: Mapping[tuple[str, str], CorrectedImports],
        *,
        has_texts: bool,
        kept: Collection[int] = (),
    ) -> Overlap:
        """Queue the new rows that are not stored yet, and remove the stored rows that they contradict.

        The texts of the imports `other_tables` are never contradicted: the tables of a file often have a column that
        labels them. `corrected` has the lake's corrections by device and stream. `has_texts` is true with `--texts`.
        No row of the imports `kept` is contradicted.
        """
        overlap = Overlap()
        self._remove_other_forms({import_id, *other_tables, *kept}, overlap, has_texts=has_texts)
        for blocks in group_blocks(self._rows.find("new")):
            if blocks[0].label.stream == DEAD_LETTERS or not (sent := self._find_near(blocks, "sent")):
                continue
            new = select_overlapping(blocks, sent)
            shared = self._find_near(new, "shared", import_id=import_id)
            protected = {*kept, *other_tables} if new[0].label.stream == READINGS_TEXT else kept
            corrections = corrected.get((new[0].label.device, new[0].label.stream))
            for window in self._rows.read_windows([*new, *sent, *shared], delete=[*new, *sent]):
                self._compare_window(window, new[0].label, protected, corrections, overlap)
        self.queue_all()
        return overlap

    def _remove_other_forms(self, protected: Collection[int], overlap: Overlap, *, has_texts: bool) -> None:
        """Remove the stored numbers that the new rows have only as texts, and the reverse, if `--texts` is the cause.

        Without that option, a number and a text of one time can both be right, as in the exports of two tables.
        """

        @functools.cache
        def had_texts(holder: int) -> bool:
            file = self._store.read_record(holder)
            return file is not None and bool(file.options.texts)

        for blocks in group_blocks(self._rows.find("new")):
            label = blocks[0].label
            if label.stream != READINGS and not (label.stream == READINGS_TEXT and has_texts):
                continue

            other_stream = READINGS_TEXT if label.stream == READINGS else READINGS
            others = [block._replace(label=label._replace(stream=other_stream)) for block in blocks]
            sent = [block for block in self._find_near(others, "sent") if block.label.holder not in protected]
            if other_stream == READINGS_TEXT:
                sent = [block for block in sent if had_texts(block.label.holder)]
            if not sent:
                continue

            for window in self._rows.read_windows([*blocks, *self._find_near(others, "new"), *sent], delete=sent):
                new = window.get(label, {})
                same_form = window.get(others[0].label, {})
                for stored_label, named in window.items():
                    if stored_label.role == "sent":
                        self._write_without_other_forms(stored_label, named, new, same_form, overlap)

    def _write_without_other_forms(
        self,
        label: Label,
        stored: Mapping[str, Series],
        new: Mapping[str, Series],
        same_form: Mapping[str, Series],
        overlap: Overlap,
    ) -> None:
        removed: dict[str, Counter[RowKey]] = {}
        for name in stored.keys() & new.keys():
            values = dict(zip(new[name].times, new[name].values, strict=True))
            times = values.keys() - (same_form[name].times if name in same_form else ())
            if keys := [key for key in stored[name].iterate_keys() if key[1] in times]:
                removed[name] = Counter(keys)
                overlap.replaced[label.holder] += len(keys)
                conflict = Conflict(label.holder, *keys[0], values[keys[0][1]])
                overlap.examples.setdefault(label.holder, (label.device, conflict))
        self._write_without(label, stored.values(), removed)

    def _compare_window(
        self,
        window: Window,
        new_label: Label,
        protected: Collection[int],
        corrections: CorrectedImports | None,
        overlap: Overlap,
    ) -> None:
        stored, taken = _index_stored_rows(window, new_label.import_id)
        new = window.get(new_label, {})
        contradicted: dict[int, dict[str, Counter[RowKey]]] = {}
        if corrections is not None:
            new, conflicts = corrections.restore_sent_forms(new, stored, taken)
            for key, conflict in conflicts:
                if conflict.holder not in protected:
                    contradicted.setdefault(conflict.holder, {}).setdefault(key[0], Counter())[key] += 1
                    overlap.replaced[conflict.holder] += 1
                    overlap.examples.setdefault(conflict.holder, (new_label.device, conflict))

        results: dict[Label, list[Series]] = {}
        for name, series in new.items():
            comparison = compare_series(series, stored.get(name, {}), taken.get(name, {}), protected)
            results.setdefault(new_label._replace(role="queued"), []).extend(comparison.fresh)
            for holder, identical in comparison.identical.items():
                results.setdefault(new_label._replace(role="shared", holder=holder), []).extend(identical)
                overlap.identical += count_rows(identical)
            for holder, keys in comparison.contradicted.items():
                contradicted.setdefault(holder, {}).setdefault(name, Counter()).update(keys)
                overlap.replaced[holder] += keys.total()
            if comparison.example:
                overlap.examples.setdefault(comparison.example.holder, (new_label.device, comparison.example))

        for label, block in results.items():
            self._rows.add(label, block)
        for label, named in window.items():
            if label.role == "sent":
                self._write_without(label, named.values(), contradicted.get(label.holder, {}))

    def _write_without(self, label: Label, block: Iterable[Series], removed: Mapping[str, Counter[RowKey]]) -> None:
        """Store a block without the `removed` rows, which are given by name, and queue their deletion."""
        block = [*block]
        kept = [series for series in block if series.name not in removed]
        for series in block:
            if series.name in removed:
                kept += group_keys((count_keys([series]) - removed[series.name]).elements())
        self._rows.add(label, kept)
        if removed and label.role == "sent":
            times = [time for keys in removed.values() for _, time, _ in keys]
            self._queue_deletion(label, (min(times), max(times)), count_rows(block))

    def _queue_deletion(self, label: Label, span: tuple[int, int], rows: int) -> None:
        values = (label.holder, label.device, label.stream, *span, rows)
        self._store.execute("INSERT INTO deletions VALUES (NULL, ?, ?, ?, ?, ?, ?)", values)

    def withdraw(self, import_id: int, device: str, stream: str, keys: Counter[RowKey]) -> int:
        """Remove rows that an import's file no longer has, and return the number of readings among them."""
        span = find_time_range(group_keys(keys))
        remaining = keys.copy()
        released = []
        for role in ("sent", "shared", "live"):
            blocks = self._rows.find(role, within=span, import_id=import_id, device=device, stream=stream)
            for window in self._rows.read_windows(blocks, delete=blocks):
                for label, named in window.items():
                    removed = {name: found for name in named if (found := remaining & count_keys([named[name]]))}
                    remaining -= sum(removed.values(), Counter())
                    self._write_without(label, named.values(), removed)
            released += blocks if role == "shared" else []
        self._remove_unclaimed(released)
        return 0 if stream == DEAD_LETTERS else keys.total()

    def retire(self, import_id: int, state: str) -> tuple[int, int]:
        """Take an import back, and return the numbers of readings and dead letters that must be deleted."""
        self._store.retire_import(import_id, state)
        contents = self._find_contents(import_id)
        for role in ("queued", "shared", "live", "tail"):
            self._rows.delete(self._rows.find(role, import_id=import_id))
        return self._remove_unclaimed(contents)

    def _remove_unclaimed(self, released: Sequence[Block]) -> tuple[int, int]:
        """Remove the rows of retired holders, near the `released` blocks, that no other import contains."""
        readings = total = 0
        by_holder = itertools.groupby(sorted(released, key=lambda block: block.label.holder), lambda b: b.label.holder)
        for holder, held in by_holder:
            if self._store.read_import(holder).state == "imported":
                continue
            for blocks in group_blocks(held):
                if not (sent := self._find_near(blocks, "sent", holder=holder)):
                    continue
                claims = self._find_near(sent, "shared", holder=holder)
                for window in self._rows.read_windows([*sent, *claims], delete=sent):
                    removed = self._keep_claimed(window, sent[0].label)
                    readings += _count_readings(sent[0].label, removed)
                    total += removed
        return readings, total - readings

    def _keep_claimed(self, window: Window, label: Label) -> int:
        """Store the rows of `label` that the window's shared blocks have too, and return the number of the others."""
        block = window.pop(label, {}).values()
        kept = []
        for series in block:
            claims = [named[series.name] for named in window.values() if series.name in named]
            if series in claims:
                kept.append(series)
            elif claims:
                claimed: Counter[RowKey] = Counter()
                for claim in claims:
                    claimed |= count_keys([claim])
                kept += group_keys((count_keys([series]) & claimed).elements())
        self._rows.add(label, kept)
        if removed := count_rows(block) - count_rows(kept):
            self._queue_deletion(label, find_time_range(block), count_rows(block))
        return removed

    def forget_deleted_rows(self) -> None:
        """Drop the copies of rows that other commands have deleted from the lake. Call it outside a transaction."""
        for path, note in read_deletion_notes(self._store.path.parent):
            self._store.execute("PRAGMA secure_delete = ON")
            with self._store.transaction():
                self._forget(note)
            path.unlink()
            sync_folder(path.parent)

    def _forget(self, note: DeletionNote) -> None:
        role: Role
        if note.period_us is None:
            for role in ("sent", "shared", "live", "tail"):
                self._rows.delete(self._rows.find(role, device=note.device))
            return

        is_selected = make_matcher((note.device,))
        for role in ("sent", "shared", "live"):
            for block in self._rows.find(role, within=note.period_us):
                if block.label.stream != DEAD_LETTERS and is_selected(block.label.device):
                    self._forget_readings(block, note.period_us, note.names)

    def _forget_readings(self, block: Block, period_us: tuple[int, int], names: tuple[str, ...]) -> None:
        if names and block.label.stream not in (READINGS, READINGS_TEXT):
            return
        is_deleted = make_matcher(tuple(names) or ("*",))
        stored = self._rows.read(block)
        deleted = [series for series in stored if is_deleted(series.name)]
        if not deleted:
            return

        self._rows.delete([block])
        self._store.record_deleted_rows(block.label.import_id)  # A scheduled import must not bring them back.
        self._rows.add(block.label, [series for series in stored if not is_deleted(series.name)])
        parts = cut_series(deleted, period_us)
        for outside in (0, 2):
            self._rows.add(block.label, parts.get(outside, []))
