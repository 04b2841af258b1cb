"""Decide how long retention waits for the jobs that still have to read expired rows, and describe those waits.

A wait begins when maintenance finds that a job holds it up, so the time in which nothing ran does not count. It lasts
for a quarter of the retention age, and begins again whenever the job advances. After that, retention stays a quarter of
the age behind. The deadline is stored in the lake, so it survives restarts and changes of the leader.
A job that delays its first freeze (see `first_freeze.py`) is waited for in the same way.
"""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from msgspec.structs import replace

from edgewater.status.notices import Notice
from lake.derived.readers import Reader, list_readers, measure_backlog_s
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.progress import Wait
from lake.tables.row_regions import format_time
from lake.tables.staging import PositionUpdate

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_USUAL_DELAY_US = 300_000_000
"""An engine moves a horizon a minute or so after that is due. Retention waits for that without recording it."""
_LAST_CHANCE_US = 600_000_000
"""The time that is left for a job if its deadline has passed while nothing ran, or because the clock jumped."""
_WARNING_SHARE = 0.75
"""A wait is a warning once only this share of it is left."""


@dataclass(slots=True)
class CutoffLimit:
    """The time before which retention may delete rows, once the `updates` of the stored waits are committed."""

    cutoff: int
    is_waiting: bool = False
    updates: list[PositionUpdate] = field(default_factory=list)


def limit_cutoff(snapshot: InternalSnapshot, table: str, age_s: int, now_us: int) -> CutoffLimit:
    """Return how far the jobs of the catalog allow retention to delete the rows of `table` now."""
    store = snapshot.progress
    cutoff = now_us - age_s * 1_000_000
    patience_us = _find_patience_us(age_s)

    limit = CutoffLimit(cutoff)
    for reader in list_readers(snapshot):
        keep_from = reader.find_keep_from(table) if reader.needs_table(snapshot, table) else cutoff
        stored = store.read_waits(reader.entry.name).get(table)
        wait = None
        is_behind = keep_from < cutoff - _USUAL_DELAY_US
        is_delayed = _find_pending_freeze(reader, now_us) is not None
        if is_behind and not is_delayed:
            is_behind = not reader.has_nothing_to_freeze(snapshot, table, cutoff)
        if is_behind and not is_delayed and reader.has_stored_results(snapshot, table, cutoff):
            keep_from = max(keep_from, cutoff - patience_us)
        elif is_behind:
            fresh = Wait(cutoff, now_us + patience_us, measure_backlog_s(snapshot, reader, table))
            wait = _continue_wait(stored, fresh, now_us)
            if wait.is_over:
                keep_from = max(keep_from, cutoff - patience_us)
            else:
                limit.is_waiting = True

        if wait != stored:
            limit.updates.append(store.update_wait(reader.entry.name, table, wait))
        limit.cutoff = min(limit.cutoff, keep_from)
    return limit


def _find_pending_freeze(reader: Reader, now_us: int) -> int | None:
    """Return the time of a reader's first freeze, unless it is overdue or not planned."""
    freeze_us = reader.find_first_freeze()
    return freeze_us if freeze_us is not None and now_us < freeze_us + _USUAL_DELAY_US else None


def _find_patience_us(age_s: int) -> int:
    return age_s * 1_000_000 // 4


def _continue_wait(stored: Wait | None, fresh: Wait, now_us: int) -> Wait:
    """Return `fresh` if the reader has advanced since the wait was stored, and otherwise keep the deadline."""
    if stored is None or fresh.backlog_s < stored.backlog_s:
        return fresh
    deadline_us = min(stored.deadline_us, fresh.deadline_us)  # The clock may have been set back.
    if not stored.is_ending and deadline_us < now_us + _LAST_CHANCE_US:
        return replace(stored, deadline_us=now_us + _LAST_CHANCE_US, is_ending=True)
    return replace(stored, deadline_us=deadline_us, backlog_s=fresh.backlog_s, is_over=now_us >= deadline_us)


def describe_waits(snapshot: InternalSnapshot, entry: CatalogEntry, now_us: int) -> list[Notice]:
    """Return a notice for each input of `entry` whose retention waits for it, or has stopped waiting."""
    store = snapshot.progress
    notices = []
    for table, wait in store.read_waits(entry.name).items():
        age_s = store.read_retention(table).age_s
        state = Reader.read(snapshot, entry)
        if age_s is None or state.find_keep_from(table) >= wait.cutoff:
            continue

        reader = f"table {entry.name} of job {entry.job_name}"
        deadline = format_time(wait.deadline_us)
        is_stalled = wait.deadline_us - now_us < _WARNING_SHARE * _find_patience_us(age_s)
        freeze_us = _find_pending_freeze(state, now_us)
        if wait.is_over:
            text = (
                f"retention of {table} stopped waiting for {reader} at {deadline}, and deletes rows that it may not "
                "have read; run, repair or delete the job"
            )
        elif freeze_us is not None and freeze_us < wait.deadline_us:
            is_stalled = False
            text = (
                f"retention of {table} waits until {format_time(freeze_us)}, so that old rows which arrive until then "
                f"still reach {reader}"
            )
        else:
            text = (
                f"retention of {table} waits for {reader} to read the expired rows; unless the job advances, they are "
                f"deleted from {deadline} on"
            )

        notices.append(
            Notice(
                level="warning" if is_stalled else "note",
                kind="retention",
                name=f"{table} for {entry.name}",
                text=text,
                job=entry.job_name,
            )
        )
    return notices
