"""Keep retention from changing results: freeze the results that depend on rows which retention deletes.

Each derived table has a *horizon*. Results before it are frozen, and results from it on depend only on rows that
retention still keeps. The engine moves the horizon ahead of retention's cutoff, and retention waits for that.

Limits: the horizon is at most an eighth of the retention age ahead of the cutoff. See also `retention_waits.py`.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from edgewater.protocol.fixed_phrases import HAD_NO_ZONE
from edgewater.protocol.streams import MINUTES, READINGS, READINGS_TEXT
from edgewater.text.units import format_duration
from lake.compaction.retention_policy import find_view_ages
from lake.derived import remedies
from lake.derived.plan import Neighbors, Plan, Scan, sum_shifts
from lake.snapshots.progress import RETENTION, Progress, ProgressStore, Retention
from lake.transaction_log.invalidations import Journal
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL

OTHER_WINDOWS = (
    "it has frozen results with other windows, whose input retention deletes; give the table another name, or "
    "restore the earlier windows"
)

_STEPS_PER_AGE = 8


def read_retentions(
    store: ProgressStore,
    tables: Iterable[str],
    settings: Mapping[str, int] | None = None,
    *,
    ignores_recorded_ages: bool = False,
) -> dict[str, Retention]:
    """Return the retention of those `tables` that have one, or had one.

    The ages in `settings` apply where maintenance has not recorded any yet, or else with `ignores_recorded_ages`.
    For a reader of the view `readings_1m`, readings last as long as minutes, because maintenance stores those first.
    """
    recorded = {table: store.read_retention(table) for table in tables}
    ages_s: Mapping[str, int] = settings or {}
    if not ignores_recorded_ages:
        ages_s = {**ages_s, **{table: item.age_s for table, item in recorded.items() if item.age_s}}
    if MINUTES in recorded and store.minutes_are_view:
        ages_s = find_view_ages(ages_s)

    retentions = {}
    for table, item in recorded.items():
        retention = Retention(ages_s.get(table), item.cutoff)
        if retention != Retention():
            retentions[table] = replace(retention, transaction=store.get_transaction(table + RETENTION))
    return retentions


def find_next_cutoff(age_s: int, now_us: int) -> int:
    """Return the input time that horizons should have passed by now. It moves in steps, ahead of retention."""
    step = age_s * 1_000_000 // _STEPS_PER_AGE
    return ((now_us - age_s * 1_000_000) // step + 1) * step


def find_horizon(plan: Plan, cutoffs: Mapping[str, int]) -> int:
    """Return the first result time that needs no row from before its table's cutoff, apart from carried rows."""
    horizons = []
    for scan in plan.scans:
        for table in scan.source.tables:
            cutoff = cutoffs.get(table, BEFORE_ALL)
            if scan.reach is not None and cutoff > BEFORE_ALL:
                horizons.append(cutoff - sum_shifts(scan.reach).low)
    return BEFORE_ALL if plan.full_refresh_reason else max(horizons, default=BEFORE_ALL)


def find_lost_horizon(plan: Plan, retentions: Mapping[str, Retention]) -> int:
    """Return the first result time that retention has not touched in the tables whose columns the plan reads."""
    tables = {table for source in plan.sources.values() if not source.readings for table in source.tables}
    # `wide` consists of two tables, but a query may use only numbers or only texts.
    wide_tables = {READINGS_TEXT if column.is_text else READINGS for column in plan.readings}
    tables.update(wide_tables or plan.tables)
    return find_horizon(plan, {table: retention.cutoff for table, retention in retentions.items() if table in tables})


def find_keep_from(plan: Plan, horizon: int, expiring: Iterable[str]) -> dict[str, int]:
    """Return the time from which each table must be kept for the results from `horizon` on.

    Only for the `expiring` tables can that be a later time than the beginning.
    """
    expiring = {*expiring}
    keep_from = dict.fromkeys(plan.tables, AFTER_ALL)
    for scan in plan.scans:
        start = BEFORE_ALL
        if scan.reach is not None and horizon > BEFORE_ALL and expiring & {*scan.source.tables}:
            start = horizon + sum_shifts(scan.reach).low
        for table in scan.source.tables:
            keep_from[table] = min(keep_from[table], start)
    return keep_from


def find_refusal(plan: Plan, progress: Progress | None, retentions: Mapping[str, Retention]) -> str:
    """Return why a stored table with this plan could not stay equal to a recomputation, or an empty string."""
    if plan.missing:
        return ""  # The plan is a guess until the columns of all inputs are known.

    for scan in plan.scans:
        for table in scan.source.tables:
            retention = retentions.get(table, Retention())
            if retention.age_s is not None and (conflict := _find_conflict(plan, scan, retention.age_s)):
                deletes = f"retention deletes rows of {table} after {format_duration(retention.age_s)}"
                return f"{deletes}, and {conflict.problem}; {remedies.fill_period(conflict.remedy, retention.age_s)}"
            if (scan.reach is None or plan.full_refresh_reason) and _has_lost_rows(progress, retention):
                return (
                    f"its results depend on all rows of {table}, and retention has deleted some of them; to start "
                    "again from the remaining rows, give the table another name"
                )

    if progress is not None and progress.horizon > BEFORE_ALL and has_other_windows(plan, progress):
        return OTHER_WINDOWS
    return ""


def has_other_windows(plan: Plan, progress: Progress) -> bool:
    """Return True if the horizon in `progress` means something else for this plan."""
    return progress.shape != plan.shape and progress.windows != plan.windows and not plan.missing


def has_outdated_carry(plan: Plan, progress: Progress, journal: Journal, expiring: Collection[str]) -> bool:
    """Return True if the carried rows were chosen for another filter, partition, number of neighbors or lookup."""
    searches = [step.rows for scan in plan.scans for step in scan.neighbors]
    if progress.horizon == BEFORE_ALL or not searches:
        return False
    if progress.carry not in ("", plan.carry):
        return True

    # A lookup table that a search reads can decide which rows are neighbors.
    lookup_tables: list[str] = []
    for source in plan.sources.values():
        if source.time is None and any(source.input_name in rows for rows in searches):
            lookup_tables += source.tables
    return any(table not in expiring and journal.find_changes(table, progress.processed) for table in lookup_tables)


def _has_lost_rows(progress: Progress | None, retention: Retention) -> bool:
    """Return True if a table has results from before retention deleted rows, even if it deletes no more now."""
    has_results = progress is not None and bool(progress.columns) and progress.processed < retention.transaction
    return has_results and retention.cutoff > BEFORE_ALL


class _Conflict(NamedTuple):
    problem: str
    remedy: str


def _find_conflict(plan: Plan, scan: Scan, age_s: int) -> _Conflict | None:
    """Return why a retention of `age_s` would change the results of a scan, and the remedy."""
    if scan.reach is None or plan.full_refresh_reason:
        # What follows the cause in a reason is advice for a lake without retention.
        cause = plan.full_refresh_reason.partition(";")[0] or f"{scan.source.name} is read without a time range"
        remedy = plan.remedy or (remedies.ROLLUP if plan.full_refresh_reason else remedies.BOUND_JOIN)
        if plan.full_refresh_reason == HAD_NO_ZONE:
            remedy = remedies.DEFAULT_ZONE
        return _Conflict(f"the results depend on all rows ({cause})", remedy)

    shift = sum_shifts(scan.reach)
    window_us = max(shift.window, shift.high - shift.low)
    if 4 * window_us > 3 * age_s * 1_000_000:
        return _Conflict("a window with its margins is longer than three quarters of that", remedies.SHORTEN)
    if any(step.gap is not None for step in scan.neighbors):
        return _Conflict("a session can last longer", remedies.SPLIT_SESSIONS)
    if any(step.after for step in scan.neighbors):
        return _Conflict("a result waits for the next row however long that takes", remedies.LOOK_BACK)
    if not _can_carry(scan):
        return _Conflict("lag() or ASOF reads rows that are computed from other times", remedies.STORE_FIRST)
    return None


def _can_carry(scan: Scan) -> bool:
    """Return True if the scan has no neighbors, or its neighbors are plain rows of the source."""
    reach = scan.reach or ()
    return all(
        step.siblings == len(reach[index + 1 :]) for index, step in enumerate(reach) if isinstance(step, Neighbors)
    )
