"""SQL macros that turn irregular readings into regular ones: `resample`, `time_weighted_avg` and `counter_increase`.

They read the columns `device`, `name`, `ts` and `value`, and treat each device and name as one series. All three work
on *spans*, each from one reading to the next. A span longer than `max_gap` is left out, and nothing is extrapolated
beyond the last reading. So a result depends only on the readings within `max_gap` of it, which the planner relies on.
"""

# ruff: noqa: S608 - the SQL is put together from constants

from __future__ import annotations

from lake.query.local_clock import DUCKDB_BUCKET, SESSION_ZONE, follows_clock, short_window_offset, window_start

__all__ = ["SERIES_COLUMNS", "SERIES_MACROS"]

SERIES_COLUMNS = {
    "resample": ("ts", "value"),
    "time_weighted_avg": ("window_start", "mean", "covered_s"),
    "counter_increase": ("window_start", "increase", "resets", "covered_s"),
}
"""The columns of each macro's result that follow `device` and `name`. The first is the time."""

_ZONE = f"coalesce(timezone, {SESSION_ZONE})"
_CLOCK = f"CASE WHEN {follows_clock('every')} THEN {_ZONE} ELSE 'UTC' END"
"""The zone on whose clock the windows are equally long. A *step* is a window's start on that clock."""
_OFFSET = f"CASE WHEN {follows_clock('every')} THEN INTERVAL 0 HOUR ELSE {short_window_offset(_ZONE)} END"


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

    steps = f"SELECT *, {DUCKDB_BUCKET}(every::INTERVAL, timezone({_CLOCK}, ts), {_OFFSET}) AS step FROM ({readings})"
    # A step within an hour that is skipped or repeated can begin after a reading with a later local time.
    begins_later = f"{follows_clock('every')} AND {window_start('step', _CLOCK)} > ts"
    first_step = f"CASE WHEN {begins_later} THEN step - every::INTERVAL ELSE step END"

    spans = f"""
        SELECT *, lead(value) OVER series AS next_value, lead(first_step) OVER series AS last_step,
            CASE WHEN max_gap IS NULL OR epoch_us(lead(ts) OVER series) - epoch_us(ts) <= epoch_us(max_gap::INTERVAL)
                THEN lead(ts) OVER series END AS next_ts
        FROM (SELECT *, {first_step} AS first_step FROM ({steps}))
        WINDOW series AS (PARTITION BY device, name ORDER BY ts)"""

    # The [start, end] of each window that a span touches. Within one window, the span's own end is enough.
    windows = f"""
        CASE WHEN next_ts IS NULL OR first_step = last_step THEN [[{window_start("first_step", _CLOCK)}, NULL]]
        ELSE [[{window_start("start", _CLOCK)}, {window_start("(start + every::INTERVAL)", _CLOCK)}]
            FOR start IN generate_series(first_step, last_step, every::INTERVAL)] END"""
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
# Without the margin for rounding, a fall from 50000.3 to 50000.2 would exceed a tolerance of 0.1.
_IS_RESET = """
    CASE WHEN tolerance::DOUBLE = 0 THEN next_value < value
        WHEN tolerance::DOUBLE > 0 THEN value - next_value > tolerance::DOUBLE + abs(value) * 1e-15
        ELSE error('tolerance is 0 or more, not ' || coalesce(tolerance::VARCHAR, 'NULL')) END"""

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
    f"""CREATE MACRO counter_increase(rows, every, {_OPTIONS}, tolerance := 0) AS TABLE
    SELECT device, name, window_start,
        sum(CASE WHEN {_IS_RESET} THEN next_value ELSE next_value - value END * ((to_us - from_us) / span_us))
            AS increase,
        count(*) FILTER ({_IS_RESET} AND to_us = epoch_us(next_ts)) AS resets,
        sum(to_us - from_us) / 1e6 AS covered_s
    FROM ({_select_pieces("max")}) WHERE to_us > from_us GROUP BY ALL""",
)
