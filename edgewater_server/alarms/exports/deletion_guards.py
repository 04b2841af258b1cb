"""Tell a row that was deleted from one that is only missing: expired, lost with a file, or not computed yet."""

from collections.abc import Iterable

from edgewater.errors import RejectError
from lake.derived.horizons import find_horizon, find_lost_horizon, find_refusal, read_retentions
from lake.derived.merging import plan_stored_table
from lake.derived.plan import Plan, sum_shifts
from lake.derived.planner import plan_in_snapshot
from lake.derived.readers import Reader
from lake.derived.slicing import find_uncommitted_region
from lake.planner.expired_rows import find_complete_from_s
from lake.planner.expiry_notes import list_inputs
from lake.repair.losses import LOSSES
from lake.snapshots.catalog import find_owners, list_upstream_names
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, EVERYTHING, Region, Span, clip_region, merge_spans

from .export_source import NO_TIME_US, ExportSource, find_query


def find_expired_before_us(snapshot: InternalSnapshot, table: str) -> int:
    """Return the time before which retention may have deleted rows of a table, or of a view's inputs."""
    cutoff_s = max(find_complete_from_s(snapshot, name) for name in list_inputs(snapshot, table))
    return max(BEFORE_ALL, cutoff_s * 1_000_000)


def find_cutoff_us(snapshot: InternalSnapshot, table: str) -> int:
    """Return the time before which expiry may have removed or changed results."""
    cutoffs = [find_expired_before_us(snapshot, table)]
    if (plan := _plan_view(snapshot, table)) is not None:
        retentions = read_retentions(snapshot.progress, plan.tables)
        cutoffs.append(find_horizon(plan, {name: retention.cutoff for name, retention in retentions.items()}))
    return min(max(cutoffs), NO_TIME_US)


def find_recomputable_region(snapshot: InternalSnapshot, table: str) -> Region:
    """Return the times of the results whose inputs are complete.

    A derived table that is built again lacks the earlier ones. A view's row without a time may leave by expiry.
    """
    horizons = [BEFORE_ALL]
    for reader in _list_readers(snapshot, table):
        entry = reader.entry
        plan = plan_in_snapshot(snapshot, entry.name, entry.select, entry.timezone)
        horizons.append(find_lost_horizon(plan, read_retentions(snapshot.progress, plan.tables)))

    is_expiring_view = table not in snapshot.tables and find_expired_before_us(snapshot, table) > 0
    return clip_region(EVERYTHING, min(max(horizons), NO_TIME_US), NO_TIME_US if is_expiring_view else AFTER_ALL)


def advise_on_view(snapshot: InternalSnapshot, table: str) -> str:
    """Return why retention changes a view's results in a way that the cutoff cannot hide, or ""."""
    plan = _plan_view(snapshot, table)
    return "" if plan is None else find_refusal(plan, None, read_retentions(snapshot.progress, plan.tables))


def is_whole(snapshot: InternalSnapshot, table: str) -> bool:
    """Return False while the table or an input is missing, failing, paused or being rebuilt."""
    names = _list_upstream(snapshot, table)
    if any(entry.kind == "paused" and entry.name in names for entry in snapshot.catalog):
        return False
    if not all(name in snapshot.tables or snapshot.planner.is_computed(snapshot, name) for name in names):
        return False
    return all(_is_built(snapshot, reader) for reader in _list_readers(snapshot, table))


def _is_built(snapshot: InternalSnapshot, reader: Reader) -> bool:
    for progress in reader.slots:
        if not progress.definition or progress.error or progress.invalid or progress.backfill or progress.earlier:
            return False
    if reader.entry.kind != "stored":
        return True

    (progress,) = reader.slots
    try:
        plan = plan_stored_table(snapshot, reader.entry, progress)
    except RejectError:
        return False  # The table's status has the error.
    if plan.missing or progress.definition != plan.fingerprint or progress.failed:
        return False
    # The progress may belong to a refresh that this snapshot does not have yet.
    if snapshot.journal.find_changes(reader.entry.name, snapshot.transaction):
        return False
    return not find_refusal(plan, progress, read_retentions(snapshot.progress, plan.tables))


def have_steps_passed(source: ExportSource, transaction: int) -> bool:
    """Return True if the derived tables that feed `source` have read all rows that existed at `transaction`."""
    snapshot = source.snapshot
    for reader in _list_readers(snapshot, source.table):
        if source.is_merged and reader.entry.name == source.table:
            continue  # Like a view, it is as current as its inputs.
        for progress in reader.slots:
            if progress.processed > transaction:
                continue
            for name in progress.keep_from:
                if snapshot.journal.find_changes(name, progress.processed) or find_uncommitted_region(snapshot, name):
                    return False
    return True


def has_uncommitted_inputs(snapshot: InternalSnapshot, table: str) -> bool:
    return any(find_uncommitted_region(snapshot, name) for name in _list_upstream(snapshot, table))


def find_provisional_results(snapshot: InternalSnapshot, table: str) -> Region:
    """Return the times of the stored results that were computed from uncommitted rows."""
    progress = snapshot.progress.read_progress(table)
    return () if progress is None else progress.provisional


def find_unwritten_region(snapshot: InternalSnapshot, table: str) -> Region:
    """Return the times that a final table has yet to reach. If it is being built again, they were sent before."""
    finals = [reader for reader in _list_readers(snapshot, table) if reader.entry.kind == "final"]
    return clip_region(EVERYTHING, min((reader.slots[0].horizon for reader in finals), default=AFTER_ALL))


def find_lost_region(snapshot: InternalSnapshot, table: str) -> Region:
    """Return the times at which a repair has given up rows of the table, or rows from which it is computed."""
    if LOSSES not in snapshot.tables:
        return ()
    names = _list_upstream(snapshot, table)
    sql = f"SELECT table_name, epoch_us(first_ts) AS low, epoch_us(last_ts) AS high FROM {LOSSES}"  # noqa: S608
    spans = []
    for loss in snapshot.query(sql).dicts():
        if loss["table_name"] not in names:
            continue
        margin_us = 0 if loss["table_name"] == table else _measure_reach_us(snapshot, names)
        if margin_us is None:
            return EVERYTHING
        start = BEFORE_ALL if loss["low"] is None else loss["low"] - margin_us
        end = AFTER_ALL if loss["high"] is None else loss["high"] + margin_us + 1
        spans.append(Span(start, end).clamp())
    return merge_spans(spans)


def _measure_reach_us(snapshot: InternalSnapshot, names: Iterable[str]) -> int | None:
    """Return how far a result can be from its input rows through these tables, or None if there is no limit."""
    reach_us = 0
    for name in names:
        if not (query := find_query(snapshot, name)):
            continue
        plan = plan_in_snapshot(snapshot, name, query)
        if plan.full_refresh_reason:
            return None
        for scan in plan.scans:
            if scan.reach is None:
                return None
            shift = sum_shifts(scan.reach)
            reach_us += max(shift.window, abs(shift.low), abs(shift.high))
            reach_us += sum(step.gap or 0 for step in scan.neighbors)
    return reach_us


def _plan_view(snapshot: InternalSnapshot, table: str) -> Plan | None:
    """Return the plan of a view if one of its inputs has a retention."""
    query = find_query(snapshot, table)
    if table in snapshot.tables or not query or not read_retentions(snapshot.progress, list_inputs(snapshot, table)):
        return None
    try:
        return plan_in_snapshot(snapshot, table, query)
    except RejectError:
        return None  # A view need not be a query that could be stored. The cutoff of its inputs still applies.


def _list_upstream(snapshot: InternalSnapshot, table: str) -> set[str]:
    names = list_upstream_names(snapshot.catalog, list_inputs(snapshot, table))
    inputs = {name for upstream in names for name in list_inputs(snapshot, upstream)}
    return inputs | {snapshot.get_source(name) for name in inputs}


def _list_readers(snapshot: InternalSnapshot, table: str) -> list[Reader]:
    names = _list_upstream(snapshot, table)
    return [Reader.read(snapshot, entry) for name, entry in find_owners(snapshot.catalog).items() if name in names]
