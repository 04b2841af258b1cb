"""SQL macros that turn irregular readings into regular ones: `resample`, `time_weighted_avg` and `counter_increase`.

They read the columns `device`, `name`, `ts` and `value`, and treat each device and name as one series. All three work
on *spans*, each from one reading to the next. A span longer than `max_gap` is left out, and nothing is extrapolated
beyond the last reading. So a result depends only on the readings within `max_gap` of it, which the planner relies on.
"""

# ruff: noqa: S608 - the SQL is put together from constants

from __future__ import annotations

__all__ = ["SERIES_COLUMNS", "SERIES_MACROS"]

SERIES_COLUMNS = {
    "resample": ("ts", "value"),
    "time_weighted_avg": ("window_start", "mean", "covered_s"),
    "counter_increase": ("window_start", "increase", "resets", "covered_s"),
}
"""The columns of each macro's result that follow `device` and `name`. The first is the time."""

_ZONE = "coalesce(timezone, current_setting('TimeZone'))"


def _window_of(time: str) -> str:
    return f"time_bucket(every::INTERVAL, {time}, {_ZONE})"


def _select_pieces(merge: str) -> str:
    """Return a SELECT with a row for each span and window that it touches. `merge` combines values with equal times.

    The span runs from `ts` to `next_ts`, which is NULL after the last reading and before a gap. The piece runs from
    `from_us` to `to_us`.
    """
    # The union supplies `unset_clock` for tables without it. Such a row would otherwise begin a span of decades.
    readings = f"""
        SELECT device, name, ts::TIMESTAMPTZ AS ts, {merge}(value::DOUBLE) AS value
        FROM (FROM query_table(rows) UNION ALL BY NAME SELECT NULL AS unset_clock WHERE false)
        WHERE ts IS NOT NULL AND isfinite(value::DOUBLE) AND unset_clock IS NULL GROUP BY ALL"""
    spans = f"""
        SELECT *, lead(value) OVER series AS next_value, lead(first_window) OVER series AS last_window,
            CASE WHEN max_gap IS NULL OR epoch_us(lead(ts) OVER series) - epoch_us(ts) <= epoch_us(max_gap::INTERVAL)
                THEN lead(ts) OVER series END AS next_ts
        FROM (SELECT *, {_window_of("ts")} AS first_window FROM ({readings}))
        WINDOW series AS (PARTITION BY device, name ORDER BY ts)"""
    # Steps of `every` drift from the windows' starts when clocks change, so each is looked up by its middle.
    half = "every::INTERVAL / 2"
    windows = f"""
        CASE WHEN next_ts IS NULL OR first_window = last_window THEN [[first_window, NULL]]
        ELSE [[{_window_of(f"step + {half}")}, {_window_of(f"step + every::INTERVAL + {half}")}]
            FOR step IN generate_series(first_window, last_window + {half}, every::INTERVAL)] END"""
    return f"""
        SELECT *, bounds[1] AS window_start, epoch_us(greatest(ts, bounds[1])) AS from_us,
            epoch_us(least(next_ts, bounds[2])) AS to_us, epoch_us(next_ts) - epoch_us(ts) AS span_us
        FROM (SELECT *, unnest({windows}) AS bounds FROM ({spans}))"""


def _fill(elapsed_us: str) -> str:
    """Return the expression for the value at a time within a span."""
    return f"""
        CASE fill WHEN 'previous' THEN value
            WHEN 'linear' THEN value + coalesce((next_value - value) * ({elapsed_us}) / span_us, 0)
            ELSE error('fill is ''previous'' or ''linear'', not ' || coalesce(fill, 'NULL')) END"""


_OPTIONS = "max_gap := NULL, timezone := NULL"

SERIES_MACROS = (
    f"""CREATE MACRO resample(rows, every, fill := 'previous', {_OPTIONS}) AS TABLE
    SELECT device, name, window_start AS ts, {_fill("from_us - epoch_us(piece.ts)")} AS value
    FROM ({_select_pieces("avg")}) piece
    WHERE window_start = piece.ts OR (window_start > piece.ts AND window_start < next_ts)""",
    f"""CREATE MACRO time_weighted_avg(rows, every, fill := 'previous', {_OPTIONS}) AS TABLE
    SELECT device, name, window_start,
        sum({_fill("(from_us - epoch_us(ts) + (to_us - epoch_us(ts))) / 2")} * (to_us - from_us))
            / sum(to_us - from_us) AS mean,
        sum(to_us - from_us) / 1e6 AS covered_s
    FROM ({_select_pieces("avg")}) WHERE to_us > from_us GROUP BY ALL""",
    f"""CREATE MACRO counter_increase(rows, every, {_OPTIONS}) AS TABLE
    SELECT device, name, window_start,
        sum(CASE WHEN next_value < value THEN next_value ELSE next_value - value END * ((to_us - from_us) / span_us))
            AS increase,
        count(*) FILTER (next_value < value AND to_us = epoch_us(next_ts)) AS resets,
        sum(to_us - from_us) / 1e6 AS covered_s
    FROM ({_select_pieces("max")}) WHERE to_us > from_us GROUP BY ALL""",
)
