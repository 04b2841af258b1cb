"""Find out what lies before a table's horizon: frozen results that a change misses or hides, and rows without one."""

from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

from edgewater.errors import RejectError
from lake.derived.plan import sum_shifts
from lake.derived.slicing import Slicer
from lake.query.engine import QueryLimits
from lake.snapshots.progress import Progress
from lake.tables.row_regions import format_time, region_condition
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.regions import BEFORE_ALL, EVERYTHING, Region, Span, clip_region

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


def has_results(
    snapshot: InternalSnapshot,
    table: str,
    region: Region,
    time: str | None,
    device: str | None = None,
    column: str = "",
) -> bool:
    """Return True if `table` has a stored row in `region`, with a value in `column` if that is given."""
    if not region or time is None or table not in snapshot.tables:
        return False
    types = {stored.name.lower(): stored.type for stored in snapshot.stored_columns(table)}
    if not {time.lower(), (column or time).lower()} <= types.keys():
        return False
    if device is not None and device.lower() not in types:
        device = None
    where = region_condition(region, time, device, is_date=types[time.lower()] == "date")
    sql = f"FROM frozen_rows WHERE ({where}) AND {quote_identifier(column or time)} IS NOT NULL LIMIT 1"
    rows = replace(snapshot.relation(table), name="frozen_rows")
    return bool(snapshot.query_with([rows], sql, [], QueryLimits()).arrow().num_rows)


def explain_hidden_columns(
    snapshot: InternalSnapshot, table: str, time: str | None, progress: Progress, columns: Iterable[str]
) -> str:
    """Return why a definition with these `columns` would hide frozen values of `table`, or an empty string."""
    remaining = {name.lower() for name in columns}
    removed = [name for name in progress.columns if name.lower() not in remaining]
    frozen = clip_region(EVERYTHING, end=progress.horizon)
    hidden = [name for name in removed if has_results(snapshot, table, frozen, time, column=name)]
    if not hidden:
        return ""
    names = ", ".join(hidden)
    return (
        f"its results before {format_time(progress.horizon)} are frozen by retention, and their values in {names} "
        f"would be hidden; keep selecting {names} and rename columns in a view, or give the table another name"
    )


def find_unapplied_changes(slicer: Slicer, progress: Progress, expiring: Collection[str]) -> dict[str, Region]:
    """Return the frozen results that depend on the unprocessed changes of each input, such as a lookup table.

    Changes of `expiring` tables are left out, because they are reported as late rows.
    """
    journal = slicer.snapshot.journal
    if progress.horizon == BEFORE_ALL or not progress.definition or progress.processed < journal.since:
        return {}
    affected = {}
    for table in slicer.plan.tables:
        if table not in expiring and progress.applied_from.get(table) != progress.horizon:
            changes: dict[str, Region] = dict.fromkeys(slicer.plan.tables, ())
            changes[table] = journal.find_changes(table, progress.processed)
            affected[table] = clip_region(slicer.find_affected(changes.__getitem__), end=progress.horizon)
    return affected


def find_excluded_before(slicer: Slicer, start: int, expiring: Collection[str]) -> int:
    """Return `start` if the `expiring` tables have rows that belong to earlier results, and otherwise BEFORE_ALL."""
    if start == BEFORE_ALL:
        return BEFORE_ALL

    width = 0
    for scan in slicer.plan.scans:
        if scan.reach is None or not any(table in expiring for table in scan.source.tables):
            continue
        shift = sum_shifts(scan.reach)
        width = max(width, shift.high - shift.low)
        inputs = dict.fromkeys(slicer.plan.sources, clip_region(EVERYTHING, end=start + shift.low))
        if slicer.run(slicer.bind(f"FROM {quote_identifier(scan.source.input_name)} LIMIT 1", inputs)).num_rows:
            return start
    if not width:
        return BEFORE_ALL

    # Only the query knows whether the rows just after the cutoff belong to a window that began before it.
    try:
        has_cut_window = slicer.run(f"{slicer.select((Span(start - width, start),))} LIMIT 1").num_rows > 0
    except RejectError:
        has_cut_window = True  # A row that is excluded must not stop the table.
    return start if has_cut_window else BEFORE_ALL
