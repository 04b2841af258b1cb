"""The derived tables and stateful steps as readers of other tables: which rows they still need, and how many."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from edgewater.errors import RejectError
from edgewater.protocol.streams import MINUTES, READINGS
from lake.snapshots.catalog import CatalogEntry, find_owners
from lake.snapshots.progress import SLOTS, Progress
from lake.tables.schema import STORED_HOURS
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, EVERYTHING, Region, clip_region

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


@dataclass(frozen=True, slots=True)
class Reader:
    """A stored table, a final table or the first table of a stateful step, with the progress of each of its slots."""

    entry: CatalogEntry
    slots: tuple[Progress, ...]

    @classmethod
    def read(cls, snapshot: InternalSnapshot, entry: CatalogEntry) -> Reader:
        slots = range(SLOTS if entry.kind == "keyed" else 1)
        store = snapshot.progress
        return cls(entry, tuple(store.read_progress(entry.progress_name, slot) or Progress() for slot in slots))

    def find_keep_from(self, table: str) -> int:
        """Return the time from which the rows of an input are needed. One that was never read is needed whole."""
        return min(progress.keep_from.get(table, BEFORE_ALL) for progress in self.slots)

    def find_first_freeze(self) -> int | None:
        """Return when its first results will be frozen, or None if some are or if no input row is about to expire."""
        deadlines = [progress.first_freeze_us for progress in self.slots if progress.horizon == BEFORE_ALL]
        return max((deadline for deadline in deadlines if deadline is not None), default=None)

    def has_nothing_to_freeze(self, snapshot: InternalSnapshot, table: str, cutoff: int) -> bool:
        """Return True if it has run, and keeps all of `table` only because no row is older than `cutoff`."""
        if snapshot.progress.read_retention(table).cutoff > BEFORE_ALL:
            return False
        if not all(progress.definition and progress.horizon == BEFORE_ALL for progress in self.slots):
            return False
        from lake.derived.first_freeze import has_rows_before

        return not has_rows_before(snapshot, table, cutoff)

    def needs_table(self, snapshot: InternalSnapshot, table: str) -> bool:
        """Return True if `table` is an input of the definition that ran last, or of one that has yet to run."""
        inputs = {name for progress in self.slots for name in progress.keep_from}
        # It may have read the readings only as a view of minutes, which have been stored since.
        may_be_outdated = table == READINGS and MINUTES in inputs and not snapshot.minutes_are_view
        if table in inputs and not may_be_outdated:
            return True
        from lake.derived.planner import plan_in_snapshot  # It loads DuckDB, which a small lake does not need.

        try:
            plan = plan_in_snapshot(snapshot, self.entry.name, self.entry.select)
        except RejectError:
            return self.entry.reads_table(table)  # The table's status has the error.
        # A final table reads a table without a time range as it is, and so does not need its past.
        scans = [scan for scan in plan.scans if scan.reach is not None or self.entry.kind != "final"]
        return any(table in scan.source.tables for scan in scans)

    def has_stored_results(self, snapshot: InternalSnapshot, table: str, cutoff: int) -> bool:
        """Return True if deleting the rows of `table` before `cutoff` loses no result, frozen or not."""
        progress = self.slots[0]
        if self.entry.kind != "stored" or not progress.columns or progress.error:
            return False

        from lake.derived.horizons import find_horizon, find_refusal, read_retentions
        from lake.derived.merging import Merger, plan_stored_table
        from lake.derived.slicing import Slicer

        try:
            plan = plan_stored_table(snapshot, self.entry, progress)
        except RejectError:
            return False

        # Only the engine can save the neighbors of later rows, and tell whether a derived input is complete.
        needs_engine = any(scan.neighbors or scan.source.is_derived for scan in plan.scans)
        is_paused = bool(find_refusal(plan, progress, read_retentions(snapshot.progress, plan.tables)))
        if needs_engine or is_paused or progress.definition != plan.fingerprint:
            return False

        name = self.entry.name
        changed = Merger(snapshot).find_changed(name, Slicer(snapshot, name, plan, progress), progress)
        return not clip_region(changed, progress.horizon, find_horizon(plan, {table: cutoff}))


def list_readers(snapshot: InternalSnapshot) -> list[Reader]:
    owners = find_owners(snapshot.catalog).values()
    return [Reader.read(snapshot, entry) for entry in owners if entry.name == entry.progress_name]


def list_frozen_readers(snapshot: InternalSnapshot, first_us: Mapping[str, int]) -> list[str]:
    """Return the stored tables and steps' tables that would miss new rows. `first_us` has their first time by table."""
    if READINGS in first_us:
        first_us = {**first_us, **dict.fromkeys((MINUTES, STORED_HOURS), first_us[READINGS])}

    names = []
    for entry in find_owners(snapshot.catalog).values():
        if entry.kind in ("stored", "keyed"):
            kept = (item for progress in Reader.read(snapshot, entry).slots for item in progress.keep_from.items())
            if any(first_us.get(table, AFTER_ALL) < start for table, start in kept):
                names.append(entry.name)
    return sorted(names)


def measure_backlog_s(snapshot: InternalSnapshot, reader: Reader, table: str) -> int:
    """Return a number that falls whenever `reader`, or a derived table that feeds it, advances through `table`."""
    backlog_us = sum(AFTER_ALL - progress.keep_from.get(table, BEFORE_ALL) for progress in reader.slots)
    for progress in _list_chain_progress(snapshot, [reader.entry.name]):
        backlog_us += sum(span.end - span.start for span in _get_unfinished(progress))
    return backlog_us // 1_000_000


def is_input_backfilling(snapshot: InternalSnapshot, tables: Iterable[str], before: int) -> bool:
    """Return True if a derived table among `tables`, or one that feeds them, still has to write earlier results."""
    working = [progress for progress in _list_chain_progress(snapshot, tables) if not progress.error]
    return any(span.start < before for progress in working for span in _get_unfinished(progress))


def _get_unfinished(progress: Progress) -> Region:
    return progress.invalid if progress.definition else EVERYTHING


def _list_chain_progress(snapshot: InternalSnapshot, tables: Iterable[str]) -> list[Progress]:
    """Return the progress of the derived tables among `tables`, and of all those that feed them."""
    unvisited = find_owners(snapshot.catalog)
    pending = [*tables]
    chain: list[Progress] = []
    while pending:
        if (entry := unvisited.pop(pending.pop(), None)) is not None:
            slots = Reader.read(snapshot, entry).slots
            chain += slots
            pending += {table for progress in slots for table in progress.keep_from}
    return chain
