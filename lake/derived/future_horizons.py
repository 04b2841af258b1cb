"""Lower a horizon that was stored while the clock was ahead, so that its table follows new rows again.

A horizon that an earlier release has set before retention needed it is lowered in the same way (see `first_freeze.py`).

Guarantees: a horizon is lowered only over time without results. So no frozen result changes, even if it is the present
clock that is wrong.
"""

import dataclasses
from collections.abc import Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

from lake.derived.horizons import find_horizon, find_keep_from, find_lost_horizon
from lake.derived.plan import Plan
from lake.derived.slicing import Slicer
from lake.query.engine import QueryLimits
from lake.query.relations import Relation
from lake.snapshots.progress import Progress, Retention
from lake.tables.row_regions import span_condition
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.clock_jumps import SKEW_US_MAX
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, Span, clip_region

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


def find_reopening_range(plan: Plan, horizon: int, retentions: Mapping[str, Retention], now_us: int) -> Span | None:
    """Return where a horizon belongs that lies in the future. Return None if it does not, or if a cutoff does too."""
    present = find_horizon(plan, dict.fromkeys(plan.tables, now_us + SKEW_US_MAX))
    lost = find_lost_horizon(plan, retentions)
    return Span(lost, present) if lost < present < horizon else None


def find_frozen_end(slicer: Slicer, table: str, horizon: int) -> int:
    """Return the lowest horizon that leaves the frozen results and the carried rows of a stored table as they are."""
    plan = slicer.plan
    results = find_row_times(slicer.snapshot, table, plan.time, Span(BEFORE_ALL, horizon))
    end = BEFORE_ALL if results is None else results.end

    for name in slicer.carried.keys() & plan.sources.keys():
        source = plan.sources[name]
        if carried := _query_times(slicer.snapshot, slicer.carried[name], source.time, Span(BEFORE_ALL, AFTER_ALL)):
            end = max(end, find_horizon(plan, dict.fromkeys(source.tables, carried.end)))
    return end


def lower_horizon(plan: Plan, progress: Progress, retentions: Mapping[str, Retention], horizon: int) -> Progress:
    """Return `progress` with an earlier horizon. The caller has to compute the results from there on."""
    keep_from = find_keep_from(plan, horizon, retentions)
    return replace(
        progress,
        horizon=horizon,
        keep_from=keep_from,
        incomplete=clip_region(progress.incomplete, end=horizon),
        ignored=clip_region(progress.ignored, end=max(keep_from.values())),
        excluded_before=min(progress.excluded_before, horizon),
        applied_from={change: min(start, horizon) for change, start in progress.applied_from.items()},
    )


def remove_horizon(plan: Plan, progress: Progress, retentions: Mapping[str, Retention]) -> Progress:
    """Return `progress` as if nothing had been frozen. The caller has to compute the results before the old horizon."""
    return replace(lower_horizon(plan, progress, retentions, BEFORE_ALL), applied_from={})


def find_row_times(snapshot: InternalSnapshot, table: str, time: str | None, span: Span) -> Span | None:
    """Return the shortest span that has all stored rows of `table` within `span`, or None if there are none."""
    if table not in snapshot.tables:
        return None
    return _query_times(snapshot, snapshot.relation(table), time, span)


def _query_times(snapshot: InternalSnapshot, rows: Relation, time: str | None, span: Span) -> Span | None:
    if time is None:
        return None

    column = quote_identifier(time)
    where = span_condition(span, time, None)
    sql = f"SELECT epoch_us(min({column})), epoch_us(max({column})) FROM dated_rows WHERE {where}"  # noqa: S608 - quoted
    bounds = snapshot.query_with([dataclasses.replace(rows, name="dated_rows")], sql, [], QueryLimits()).arrow()

    first, last = (values[0].as_py() for values in bounds.columns)
    return None if first is None else Span(first, last + 1)
