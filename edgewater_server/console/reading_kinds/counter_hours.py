"""Decide from `readings_1h` which hours of a counter must be read in detail, so that a year costs little.

These are the hours next to the bars' edges, and those within the margin of an event (see `counter_events.py`).

Limits: a step back is not seen if it stays between the highest number of the hour before and the lowest of the hour
after, and the hour has no leap. It is subtracted.
"""

# ruff: noqa: S608 - the SQL is put together from constants, numbers and quoted names

import itertools
import math
from collections.abc import Sequence
from typing import NamedTuple

from lake.derived.hours_definition import find_minutes_cutoff, is_hours_name_taken
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.schema import HOURS, STORED_HOURS

from .counter_events import HOUR_S, STEP_COLUMNS, RuleNeeds, build_doubling_test
from .macro_input import COUNTER_CONTEXT_S, Reading, Series, select_partials
from .periods import Period, query_rows

_SPAN_MAX_S = COUNTER_CONTEXT_S // 2
"""The readings that are given to the macro lie closer than this, or it would take the time between them for a gap."""


class NeededHours(NamedTuple):
    """The hours of one counter, as numbers since 1970.

    Attributes:
        detailed: The hours whose minutes must be read, in order.
        eventful: Those of them that have an event.
        samples: Pairs of another hour and its highest number, for a rule that needs regular readings.
        until_s: The time from which rows have no influence.
    """

    detailed: list[int]
    eventful: list[int]
    samples: list[list[float]]
    until_s: float


def query_needed_hours(
    snapshot: InternalSnapshot, series: Series, period: Period, edges_s: Sequence[float], needs: RuleNeeds
) -> dict[Reading, NeededHours]:
    """Return the hours from which the counters' use between the sorted `edges_s` of `period` follows."""
    context_end_s = period.end_s + COUNTER_CONTEXT_S
    hours = _select_hours(snapshot, series, period.start_s - COUNTER_CONTEXT_S, context_end_s)
    needed = dict.fromkeys(series.readings, NeededHours([], [], [], context_end_s))

    for row in query_rows(snapshot, _build_sql(hours, period, _add_edges(edges_s), needs)):
        until_s = min(row["until_s"] or context_end_s, context_end_s)
        lists = row["detailed"], row["eventful"] or [], row["samples"] or []
        needed[row["device"], row["name"]] = NeededHours(*lists, until_s)
    return needed


def _add_edges(edges_s: Sequence[float]) -> list[int]:
    """Return the edges, and further ones between those that are far apart."""
    added = [int(edges_s[-1])]
    for start_s, end_s in itertools.pairwise(edges_s):
        parts = math.ceil((end_s - start_s) / _SPAN_MAX_S)
        added += [int(start_s + (end_s - start_s) * part / parts) for part in range(parts)]
    return added


def _select_hours(snapshot: InternalSnapshot, series: Series, start_s: float, end_s: float) -> str:
    """Return a SELECT of the hours that still have minutes, with their start `at_s`."""
    start_s = max(start_s // HOUR_S * HOUR_S, find_minutes_cutoff(snapshot) / 1e6)
    # Hours may have been given a shorter life than their minutes, and a user's table may have taken their name.
    hours_cutoff_s = snapshot.progress.read_retention(STORED_HOURS).cutoff / 1e6
    stored_from_s = math.ceil(max(start_s, hours_cutoff_s) / HOUR_S) * HOUR_S
    computed_until_s = end_s if is_hours_name_taken(snapshot) else min(stored_from_s, end_s)

    stored = f"""SELECT device, name, epoch_us(hour) // 1000000 AS at_s, "count", "min", "max"
        FROM {HOURS} WHERE "count" > 0 AND {series.build_filter("hour", computed_until_s, end_s)}"""
    computed = f"""SELECT device, name, epoch_us(minute) // {HOUR_S}000000 * {HOUR_S} AS at_s,
            sum("count") AS "count", min("min") AS "min", max("max") AS "max"
        FROM ({select_partials(series, start_s, computed_until_s)}) GROUP BY ALL"""
    if computed_until_s == end_s:
        return computed
    return stored if computed_until_s == start_s else f"{computed} UNION ALL {stored}"


def _judge_hours(hours: str, needs: RuleNeeds) -> str:
    """Return a SELECT of the `hours` with their events. An hour's `place` is the number of changes up to its end."""
    in_order = "WINDOW series AS (PARTITION BY device, name ORDER BY at_s)"
    steps = f"""SELECT *, lag(at_s) OVER series AS before_s, lead(at_s) OVER series AS after_s, {STEP_COLUMNS},
            changes = 0 AND lag("min") OVER series = "min" AND lag("max") OVER series = "max"
                AND lead("min") OVER series = "min" AND lead("max") OVER series = "max" AS is_idle
        FROM ({hours}) {in_order}"""
    assumed = f"""(steps.changes + if("min" = "max", 0, {needs.hourly_changes} - 1))::BIGINT"""
    is_due = f"at_s // {needs.sample_s} > before_s // {needs.sample_s} OR {build_doubling_test('series')}"
    return f"""SELECT device, name, at_s, before_s, after_s, "max", is_idle, {assumed} AS changes,
            (sum({assumed}) OVER series)::BIGINT AS place,
            ({needs.is_event}) IS TRUE AS is_event,
            ({needs.is_displaced}) IS TRUE AS is_displaced, ({needs.is_lifted}) IS TRUE AS is_lifted,
            {is_due if needs.sample_s else "false"} AS may_be_sample
        FROM ({steps}) steps {in_order}"""


def _build_sql(hours: str, period: Period, edges_s: Sequence[int], needs: RuleNeeds) -> str:
    """Return a SELECT of each counter's needed hours. Events matter from its `first_place` until its `last_s`."""
    is_settled = "NOT is_displaced AND (at_s < lifted_s OR lifted_s IS NULL)"
    # This includes the hours of the last reading before an edge and of the first one after it.
    is_at_edge = f"edge_s < coalesce(after_s + {HOUR_S}, edge_s + 1)"
    return f"""
        WITH judged AS MATERIALIZED ({_judge_hours(hours, needs)}),
        lifts AS (SELECT device, name, min(at_s) FILTER (is_lifted) AS lifted_s FROM judged GROUP BY ALL),
        bounds AS (
            SELECT device, name,
                coalesce(max(place - changes) FILTER (
                    {is_settled} AND at_s + {HOUR_S} <= {period.start_s - needs.before_s}), 0) AS first_place,
                min(at_s) FILTER ({is_settled} AND at_s >= {period.end_s}) + {needs.after_s} AS last_s
            FROM judged JOIN lifts USING (device, name) GROUP BY ALL
        ), margins AS (
            SELECT device, name,
                unnest(range(place - changes - {needs.margin} + 1, place + {needs.margin} + 1)) AS place
            FROM judged JOIN bounds USING (device, name)
            WHERE is_event AND place + {needs.margin} >= first_place AND (at_s <= last_s OR last_s IS NULL)
        ), chosen AS (
            SELECT *, may_be_sample AND place >= first_place AND (at_s <= last_s OR last_s IS NULL) AS is_sample,
                ((device, name, place) IN (FROM margins) AND is_idle IS NOT TRUE)
                    OR ({is_at_edge}) IS TRUE AS is_detailed
            FROM judged JOIN bounds USING (device, name)
                ASOF LEFT JOIN (SELECT unnest('{list(edges_s)}'::BIGINT[]) AS edge_s) ON coalesce(before_s, 0) < edge_s
            WHERE is_detailed OR is_sample
        )
        SELECT device, name, list_sort(list(at_s // {HOUR_S}) FILTER (is_detailed)) AS detailed,
            list(at_s // {HOUR_S}) FILTER (is_detailed AND is_event) AS eventful,
            list([at_s // {HOUR_S}, "max"]) FILTER (NOT is_detailed) AS samples,
            CASE WHEN count(after_s) = count(*) AND count(last_s) > 0
                THEN greatest(max(after_s), max(last_s)) + {HOUR_S} END AS until_s
        FROM chosen GROUP BY ALL"""
