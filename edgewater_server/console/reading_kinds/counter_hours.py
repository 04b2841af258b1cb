"""Decide from `readings_1h` which hours of a counter must be read in detail, so that a year costs little.

While a counter only rises, its use follows from the readings next to the bars' edges. An *event* is anything else: a
fall, a leap, or a number that is not finite. `counter_increase` judges an event by the changes around it, so the hours
within a *margin* of that many changes are read too.

Limits: a step back is not seen if it stays between the highest number of the hour before and the lowest of the hour
after. It is subtracted. An event more than LOOKAHEAD_S after the first reading that follows the period is ignored.
"""

# ruff: noqa: S608 - the SQL is put together from constants, numbers and quoted names

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from typing import NamedTuple

from lake.derived.hours_definition import find_minutes_cutoff, is_hours_name_taken
from lake.devices.reading_settings import CounterRestarts
from lake.internal_snapshot import InternalSnapshot
from lake.query.macros.counter_rule import NEIGHBORS
from lake.tables.schema import HOURS, STORED_HOURS

from .macro_input import CONTEXT_S, Reading, Series, select_partials
from .periods import Period, query_rows

__all__ = ["HOUR_S", "MARGINS", "NeededHours", "build_change_count", "build_event_test", "query_needed_hours"]

HOUR_S = 3600
LOOKAHEAD_S = 2 * HOUR_S
MARGINS = {None: 2 * NEIGHBORS + 8, CounterRestarts.NEVER: NEIGHBORS + 8, CounterRestarts.DAILY: NEIGHBORS + 8}
"""The changes on each side of an event that a rule needs. The guess also looks at the whole day before a fall."""

_LEAP_SHARE = 0.01
"""A rise by more than this share of the level may be a leap, or hide a restart."""
_LEAP_FACTOR = 1000
"""A rise that is this many times the previous one may be a leap, however high the level is."""
_SPAN_MAX_S = CONTEXT_S // 2
"""The readings that are given to the macro lie closer than this, or it would take the time between them for a gap."""


class NeededHours(NamedTuple):
    """The hours of one counter, as numbers since 1970. Rows from `until_s` on have no influence on them."""

    all: list[int]
    eventful: list[int]
    until_s: float


def build_change_count(window: str) -> str:
    """Return the SQL for the least number of changes that an hour or a minute adds to the one before it."""
    return f"""("min" <> "max")::INT + (lag("max") OVER {window} < "min" IS TRUE)::INT"""


def build_event_test(window: str) -> str:
    """Return the condition that an hour or a minute has an event, or follows a fall. It needs the column `rise`."""
    previous_rise = f"lag(CASE WHEN rise > 0 THEN rise END IGNORE NULLS) OVER {window}"
    return f"""(NOT isfinite("min" + "max") OR lag("max") OVER {window} > "min"
        OR rise > {_LEAP_SHARE} * abs("max" - rise) OR rise > {_LEAP_FACTOR} * coalesce({previous_rise}, 0)) IS TRUE"""


def query_needed_hours(
    snapshot: InternalSnapshot, series: Series, period: Period, edges_s: Sequence[float], margin: int
) -> dict[Reading, NeededHours]:
    """Return the hours from which the counters' use between the sorted `edges_s` of `period` follows."""
    context_end_s = period.end_s + CONTEXT_S
    hours = _select_hours(snapshot, series, period.start_s - CONTEXT_S, context_end_s)
    needed = dict.fromkeys(series.readings, NeededHours([], [], context_end_s))

    for row in query_rows(snapshot, _build_sql(hours, period, _add_edges(edges_s), margin)):
        until_s = min(row["until_s"] or context_end_s, context_end_s)
        needed[row["device"], row["name"]] = NeededHours(row["hours"], row["eventful"] or [], until_s)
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
    stored_from_s = (
        math.ceil(max(start_s, snapshot.progress.read_retention(STORED_HOURS).cutoff / 1e6) / HOUR_S) * HOUR_S
    )
    computed_until_s = end_s if is_hours_name_taken(snapshot) else min(stored_from_s, end_s)

    stored = f"""SELECT device, name, epoch_us(hour) // 1000000 AS at_s, "min", "max"
        FROM {HOURS} WHERE "count" > 0 AND {series.build_filter("hour", computed_until_s, end_s)}"""
    computed = f"""SELECT device, name, epoch_us(minute) // {HOUR_S}000000 * {HOUR_S} AS at_s,
            min("min") AS "min", max("max") AS "max"
        FROM ({select_partials(series, start_s, computed_until_s)}) GROUP BY ALL"""
    if computed_until_s == end_s:
        return computed
    return stored if computed_until_s == start_s else f"{computed} UNION ALL {stored}"


def _build_sql(hours: str, period: Period, edges_s: Sequence[int], margin: int) -> str:
    """Return a SELECT of each counter's needed hours. An hour's `place` is the number of changes up to its end."""
    in_order = "WINDOW series AS (PARTITION BY device, name ORDER BY at_s)"
    # This includes the hours of the last reading before an edge and of the first one after it.
    is_at_edge = f"edge_s < coalesce(after_s + {HOUR_S}, edge_s + 1)"
    return f"""
        WITH steps AS (
            SELECT *, lag(at_s) OVER series AS before_s, lead(at_s) OVER series AS after_s,
                "max" - coalesce(lag("max") OVER series, "min") AS rise, {build_change_count("series")} AS changes,
                "min" = "max" AND lag("min") OVER series = "min" AND lag("max") OVER series = "max"
                    AND lead("min") OVER series = "min" AND lead("max") OVER series = "max" AS is_idle
            FROM ({hours}) {in_order}
        ), judged AS MATERIALIZED (
            SELECT device, name, at_s, before_s, after_s, is_idle, changes,
                (sum(changes) OVER series)::BIGINT AS place, {build_event_test("series")} AS is_event
            FROM steps {in_order}
        ), bounds AS (
            SELECT device, name,
                coalesce(max(place - changes) FILTER (at_s + {HOUR_S} <= {period.start_s}), 0) AS first_place,
                min(at_s) FILTER (at_s >= {period.end_s}) + {LOOKAHEAD_S} AS last_s
            FROM judged GROUP BY ALL
        ), events AS (
            SELECT device, name, place - changes - {margin} AS from_place, place + {margin} AS to_place
            FROM judged JOIN bounds USING (device, name)
            WHERE is_event AND to_place >= first_place AND (at_s <= last_s OR last_s IS NULL)
        ), margins AS (
            SELECT DISTINCT device, name, unnest(generate_series(from_place, to_place)) AS place FROM events
        ), chosen AS (
            SELECT *, (device, name, place) IN (SELECT (device, name, place) FROM margins) AS is_near
            FROM judged ASOF LEFT JOIN (SELECT unnest('{list(edges_s)}'::BIGINT[]) AS edge_s)
                ON coalesce(before_s, 0) < edge_s
            WHERE (is_near AND is_idle IS NOT TRUE) OR {is_at_edge}
        )
        SELECT device, name, list(at_s // {HOUR_S} ORDER BY at_s) AS hours,
            list(at_s // {HOUR_S} ORDER BY at_s) FILTER (is_event) AS eventful,
            CASE WHEN count(after_s) = count(*) THEN greatest(max(after_s), max(last_s)) + {HOUR_S} END AS until_s
        FROM chosen JOIN bounds USING (device, name) GROUP BY ALL"""
