"""Describe the state of a stored table from the lake alone, whether or not an engine runs."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from msgspec.structs import replace

from edgewater.errors import RejectError
from edgewater.protocol.fixed_phrases import HAD_NO_ZONE, format_pause, is_pause
from edgewater.text.units import format_duration
from lake.derived.horizons import find_lost_horizon, find_refusal, has_outdated_carry, read_retentions
from lake.derived.merging import plan_stored_table
from lake.derived.plan import Plan, Scan, sum_shifts
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.progress import Progress
from lake.tables.row_regions import format_time
from lake.transaction_log.regions import BEFORE_ALL, Region

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


@dataclass(frozen=True, slots=True)
class TableStatus:
    """The state of a derived table.

    Attributes:
        refresh: How the table is refreshed, in words.
        queries_see: How current the rows are that queries get, in words.
        is_behind: Whether committed changes of its inputs are not in its stored rows yet.
        waiting_for: The inputs that do not exist yet.
        problem: Why the table is paused or failing, or an empty string.
    """

    refresh: str
    queries_see: str
    progress: Progress
    is_behind: bool = False
    waiting_for: tuple[str, ...] = ()
    problem: str = ""


def describe_refresh(plan: Plan) -> str:
    """Return, for example, "incremental by device and start; reads 15 min"."""
    if plan.full_refresh_reason:
        return f"FULL REFRESH: {plan.full_refresh_reason}"
    columns = " and ".join(filter(None, (plan.device, plan.time)))
    reads = dict.fromkeys(filter(None, map(_describe_scan, plan.scans)))
    return f"incremental by {columns}" + (f"; reads {', '.join(reads)}" if reads else "")


def describe_freshness(plan: Plan) -> str:
    return "current rows" if plan.is_merged_on_read else "the last refresh"


def _describe_scan(scan: Scan) -> str:
    if scan.reach is None:
        return f"all of {scan.source.name}"
    window = sum_shifts(scan.reach).window
    parts = [format_duration(window / 1e6).removesuffix(" 0 min").removesuffix(" 0 h")] if window else []
    parts += ["neighboring rows" if step.gap is None else "whole sessions" for step in scan.neighbors[:1]]
    return " and ".join(parts)


def list_warnings(progress: Progress) -> list[str]:
    """Return a sentence for each way in which a table differs from a recomputation, or has lost its plan."""
    warnings = []
    if progress.incomplete:
        times = _format_times(progress.incomplete)
        warnings.append(f"results {times} may be incomplete: retention deleted their rows before the job had read them")
    if progress.ignored:
        warnings.append(f"rows {_format_times(progress.ignored)} changed after their results were frozen by retention")
    if progress.order_dependent and progress.order_dependent == progress.definition:
        warnings.append(
            "results depend on the order in which rows are read; give first(), last() and OVER an ORDER BY without ties"
        )
    if progress.check_failure not in ("", HAD_NO_ZONE):
        warnings.append(progress.check_failure)
    return warnings


def list_notes(progress: Progress) -> list[str]:
    """Return a sentence for each way in which retention limits what a table covers. They need no action."""
    notes = [describe_partial_change(subject, horizon) for subject, horizon in sorted(progress.applied_from.items())]
    if progress.excluded_before > BEFORE_ALL:
        notes.append(
            f"its results start at {format_time(progress.excluded_before)}; older rows are excluded, because retention "
            "has deleted rows before that and their results could be partial"
        )
    if progress.searched:
        notes.append(
            f"in a series with too few rows {_format_times(progress.searched)}, the first results after its edit may "
            "have another previous row or none, because retention had deleted the earlier rows"
        )
    return notes


def describe_partial_change(subject: str, horizon: int) -> str:
    return f"the change to {subject} applies from {format_time(horizon)}; earlier results are frozen by retention"


def _format_times(region: Region) -> str:
    return f"from {format_time(region[0].start)} to {format_time(region[-1].end)}"


def read_stored_status(snapshot: InternalSnapshot, entry: CatalogEntry) -> TableStatus:
    """Return the state of a table that a query with `stored=True` defines."""
    stored = snapshot.progress.read_progress(entry.name)
    progress = stored or Progress()
    try:
        plan = plan_stored_table(snapshot, entry, stored)
    except RejectError as error:
        return TableStatus("none", "an error", progress, is_behind=True, problem=str(error))

    retentions = read_retentions(snapshot.progress, plan.tables)
    if not progress.definition and not progress.columns:  # Queries get its results before its first refresh.
        progress = replace(progress, excluded_before=find_lost_horizon(plan, retentions))
    refusal = find_refusal(plan, stored, retentions)
    problem = format_pause(refusal) if refusal else progress.error

    is_behind = bool(progress.definition != plan.fingerprint or progress.invalid or progress.failed) or any(
        snapshot.journal.find_changes(table, progress.processed) for table in plan.tables
    )
    is_outdated = has_outdated_carry(plan, progress, snapshot.journal, retentions)
    if problem and not is_pause(problem):
        queries_see = "an error" if plan.full_refresh_reason or is_outdated else "current rows or an error"
    else:
        queries_see = "the last refresh" if problem or is_outdated else describe_freshness(plan)
    return TableStatus(describe_refresh(plan), queries_see, progress, is_behind, tuple(plan.missing), problem)
