"""What the catalog and the status need to know about a table with `final=`.

Its catalog entry has `options["final"]`: a list of [first window, grace period in seconds], oldest first. Earlier
periods stay in it, so that the view `<table>_late` has exactly the rows that were not counted.
"""

from collections.abc import Mapping
from datetime import datetime
from functools import partial
from itertools import pairwise
from typing import Any

from edgewater.errors import RejectError
from edgewater.protocol.fixed_phrases import format_pause
from edgewater.protocol.streams import UNSET_CLOCK
from edgewater.protocol.time_units import datetime_to_us
from edgewater.text.units import format_duration
from lake.derived.horizons import read_retentions
from lake.derived.plan import sum_shifts
from lake.derived.planner import list_views
from lake.derived.sources import describe_source
from lake.derived.status import TableStatus
from lake.query.syntax.analysis import analyze_query
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import Progress, Retention
from lake.tables.row_regions import time_literal
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.regions import BEFORE_ALL

from .final_plans import FinalPlan, evaluate_in_zone, has_arrival_times, plan_final_query

_QUERIES_SEE = "closed windows"


def plan_final_table(snapshot: InternalSnapshot, entry: CatalogEntry) -> FinalPlan:
    """Return the plan of a final table over the tables and views of `snapshot`. Raise RejectError if it has none."""
    describe = partial(describe_source, snapshot, reader=entry.name, query=entry.query)
    return plan_final_query(entry.name, entry.query, list_views(snapshot), describe, entry.timezone)


def find_first_open(final: FinalPlan, final_s: float, watermark_us: int) -> int:
    """Return the first window that is still open at the watermark."""
    window = final.window.first_open(time_literal(watermark_us), final_s)
    return int(evaluate_in_zone(f"epoch_us({window})", final.plan.timezone))


def find_final_refusal(
    final: FinalPlan, final_s: float, progress: Progress | None, retentions: Mapping[str, Retention]
) -> str:
    """Return why results of this plan would lack rows or count them twice, or an empty string."""
    for scan in final.plan.scans:
        for table in scan.source.tables:
            age_s = retentions.get(table, Retention()).age_s
            if age_s is None or scan.reach is None:
                continue

            window_s = sum_shifts(scan.reach).window / 1e6
            deletes = f"retention deletes rows of {table} after {format_duration(age_s)}"
            if 4 * window_s > 3 * age_s:
                return (
                    f"{deletes}, and a window is longer than three quarters of that; make shorter windows final (for "
                    "example days), and add them up in a second query"
                )
            if window_s + final_s > age_s:
                return f"{deletes}, which is before their window closes; shorten final=, or keep the rows longer"

    has_written = progress is not None and progress.horizon > BEFORE_ALL
    if progress is not None and has_written and progress.shape != final.shape and not final.plan.missing:
        return (
            "it has final results with other windows or of another stream; give the table another name, or restore "
            "the earlier query"
        )
    return ""


def final_options(
    previous_entry: CatalogEntry | None, previous_progress: Progress | None, final_s: float
) -> dict[str, Any]:
    """Return the options of a final table's catalog entry. A changed `final_s` applies from the first open window.

    The transaction that stores changed options must also advance the table's progress, to fence the engine.
    """
    horizon = BEFORE_ALL if previous_progress is None else previous_progress.horizon
    earlier = [] if previous_entry is None else previous_entry.options.get("final", [])
    periods = [period for period in earlier if period[0] < horizon]
    if not periods:
        periods.append([BEFORE_ALL, final_s])
    elif periods[-1][1] != final_s:
        periods.append([horizon, final_s])
    return {"final": periods}


def get_final_s(entry: CatalogEntry) -> float:
    """Return the grace period of the windows that are still open."""
    return float(entry.options["final"][-1][1])


def late_view(final: FinalPlan, options: Mapping[str, Any], arrival: str = "received_at") -> str:
    """Return the SELECT of `<table>_late`: the rows of the driving stream that no result counts.

    `arrival` is SQL for the time at which a row counts as received.
    """
    periods = options["final"]
    window = final.window
    counts = window.is_on_time(periods[-1][1], arrival)
    earlier = []
    for (_, final_s), (end, _) in pairwise(periods):
        earlier.append(f"WHEN {window.of('ts')} < {time_literal(end)} THEN {window.is_on_time(final_s, arrival)}")
    if earlier:
        counts = f"CASE {' '.join(earlier)} ELSE {counts} END"

    late = f"WHERE ({UNSET_CLOCK} IS NULL AND {counts}) IS NOT TRUE"
    if len(final.driving.source.tables) == 1:
        return f"FROM {quote_identifier(final.stream)} {late}"
    numbers, texts = final.driving.source.tables
    return f"FROM {numbers} {late} UNION ALL BY NAME SELECT * RENAME (value AS text) FROM {texts} {late}"  # noqa: S608


def describe_final(final: FinalPlan, final_s: float) -> str:
    """Return, for example, "once, 10 min after each window of 1 h; prices is read when it is written"."""
    length_us = final.window.length_us
    unit = f"window of {format_duration(length_us / 1e6)}" if length_us else "row"
    parts = [f"once, {format_duration(final_s)} after each {unit}"]
    for scan in final.plan.scans:
        if scan != final.driving and not has_arrival_times(scan.source):
            parts.append(f"{scan.source.name} is read when it is written")
        elif scan.reach is None:
            parts.append(f"{scan.source.name} is read as far as it is retained")
    return "; ".join(dict.fromkeys(parts))


def read_final_status(snapshot: InternalSnapshot, entry: CatalogEntry) -> TableStatus:
    """Return the state of a table that a query with `final=` defines."""
    stored = snapshot.progress.read_progress(entry.name)
    progress = stored or Progress()
    final_s = get_final_s(entry)
    try:
        final = plan_final_table(snapshot, entry)
    except RejectError as error:
        return TableStatus("none", _QUERIES_SEE, progress, is_behind=True, problem=str(error))

    refusal = find_final_refusal(final, final_s, stored, read_retentions(snapshot.progress, final.plan.tables))
    problem = format_pause(refusal) if refusal else progress.error
    missing = tuple(dict.fromkeys(source.tables[0] for source in final.plan.sources.values() if source.is_missing))
    is_behind = bool(problem or progress.invalid) or progress.horizon == BEFORE_ALL
    return TableStatus(describe_final(final, final_s), _QUERIES_SEE, progress, is_behind, missing, problem)


def adopt_final(final: FinalPlan, query: str, until: datetime) -> Progress:
    """Return the progress of a final table that an earlier release has written up to the window `until`.

    That release always drove a query by its first table. If this plan has another driving stream, the position does not
    apply to it, and the table will be paused.
    """
    is_same_stream = analyze_query(query).tables[:1] == (final.stream,)
    return Progress(
        shape=final.shape if is_same_stream else "driven by the first table",
        horizon=datetime_to_us(until),
        keep_from=dict.fromkeys(final.driving.source.tables, BEFORE_ALL),
    )
