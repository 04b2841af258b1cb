"""Lower the retention cutoffs and erasure times that were stored while the clock was ahead.

To a clock that is behind, real ones lie in the future too. The rows tell the two apart: a lake that has lived through
the time up to a cutoff has rows or results from it, and a clock that jumped has left that time empty. Derived tables
follow a lowered cutoff with their horizons (see `lake.derived.future_horizons`).
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from edgewater.protocol.streams import MINUTES, READINGS
from edgewater.status.notices import Notice
from lake.compaction.retention_policy import find_time_column
from lake.derived.readers import list_readers
from lake.devices.tombstones import TOMBSTONES_POSITION, decode_tombstones
from lake.snapshots.progress import RETENTION, Retention
from lake.tables.row_regions import format_time
from lake.tables.schema import STORED_HOURS
from lake.tables.staging import PositionUpdate
from lake.transaction_log.clock_jumps import GAP_US_MAX, SKEW_US_MAX, ClockHistory
from lake.transaction_log.regions import Span

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


@dataclass(slots=True)
class Lowering:
    """The updates that lower stored times, and a notice for each kind of time that has to stay in the future."""

    updates: list[PositionUpdate] = field(default_factory=list)
    notices: list[Notice] = field(default_factory=list)


def plan_lowering(snapshot: InternalSnapshot, history: ClockHistory) -> Lowering:
    """Return what to do about the stored times that are later than the latest reading in `history`."""
    lowering = Lowering()
    for name, _ in snapshot.positions:
        if name.endswith(RETENTION):
            _plan_cutoff(snapshot, name.removesuffix(RETENTION), history, lowering)

    _plan_erasures(snapshot, history, lowering)
    return lowering


def _plan_cutoff(snapshot: InternalSnapshot, table: str, history: ClockHistory, lowering: Lowering) -> None:
    now_us = history.latest_us
    retention = snapshot.progress.read_retention(table)
    if retention.cutoff <= now_us + SKEW_US_MAX:
        return

    if retention.is_clock_checked and history.may_be_behind:
        return  # The step back has a notice of its own.

    # Rows that the wrong clock has stamped lie a whole age after the cutoff.
    kept = Span(now_us + SKEW_US_MAX, retention.cutoff + (retention.age_s or 0) * 1_000_000 // 2)
    expired = Span(kept.start, retention.cutoff)
    results = [MINUTES, STORED_HOURS, *snapshot.progress.list_tables()]
    if witness := _find_table_with_rows(snapshot, [table], kept) or _find_table_with_rows(snapshot, results, expired):
        text = (
            f"{table} has expired up to {format_time(retention.cutoff)}, which is in the future, so new rows change "
            f"no frozen result. Set the clock if it is behind, or else delete the future rows of {witness}"
        )
        lowering.notices.append(Notice(level="warning", kind="clock", name=table, text=text))
        return

    cutoff = _choose_cutoff(snapshot, table, retention, now_us)
    lowering.updates.append(snapshot.progress.update_retention(table, replace(retention, cutoff=cutoff)))


def _choose_cutoff(snapshot: InternalSnapshot, table: str, retention: Retention, now_us: int) -> int:
    """Return the cutoff that a right clock would have stored, unless results need a later one to stay as they are."""
    readers = [reader for reader in list_readers(snapshot) if reader.needs_table(snapshot, table)]
    frozen_ends = [reader.find_keep_from(table) for reader in readers]
    hours = snapshot.progress.read_progress(STORED_HOURS)
    if hours is not None and table == snapshot.get_source(MINUTES):
        frozen_ends.append(hours.horizon)

    # Only the cutoff protects the results of a table that has not frozen them itself.
    if retention.age_s is None or any(end < now_us for end in frozen_ends):
        return now_us

    cutoff = now_us - retention.age_s * 1_000_000
    if table == READINGS and not snapshot.minutes_are_view:  # It also protects the minutes of the deleted readings.
        remaining = _find_row_times(snapshot, table, Span(cutoff, now_us))
        return now_us if remaining is None else remaining.start
    return cutoff


def _plan_erasures(snapshot: InternalSnapshot, history: ClockHistory, lowering: Lowering) -> None:
    now_us = history.latest_us
    tombstones = decode_tombstones(snapshot.progress.read_state(*TOMBSTONES_POSITION))
    future = {device: at_us for device, at_us in tombstones.items() if at_us > now_us + GAP_US_MAX}
    if not future:
        return

    # An erasure may have left no rows that could speak for it, so the clock's history has to agree as well.
    first_us = min(future.values())
    skipped = Span(now_us + SKEW_US_MAX, (now_us + first_us) // 2)
    if history.may_be_behind or _find_table_with_rows(snapshot, [READINGS, MINUTES, STORED_HOURS], skipped):
        text = (
            f"a device was erased at {format_time(first_us)}, which is in the future, so new rows under its name are "
            "dropped. Set the clock if it is behind"
        )
        lowering.notices.append(Notice(level="warning", kind="clock", name="erasures", text=text))
        return

    state = msgspec.json.encode({**tombstones, **dict.fromkeys(future, now_us)})
    lowering.updates.append(snapshot.progress.update_state(*TOMBSTONES_POSITION, state))


def _find_table_with_rows(snapshot: InternalSnapshot, tables: Iterable[str], span: Span) -> str | None:
    return next((table for table in sorted(tables) if _find_row_times(snapshot, table, span)), None)


def _find_row_times(snapshot: InternalSnapshot, table: str, span: Span) -> Span | None:
    from lake.derived.future_horizons import find_row_times  # It loads DuckDB, which a small lake does not need.

    source = snapshot.get_source(table)
    return find_row_times(snapshot, source, find_time_column(snapshot.stored_columns(source)), span)
