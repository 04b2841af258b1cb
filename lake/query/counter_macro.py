"""The SQL macro `counter_increase`, which spreads a counter's rise between two readings evenly over that time."""

# ruff: noqa: S608 - the SQL is put together from constants

from __future__ import annotations

from lake.query.series_spans import FINITE_NUMBER, select_pieces, select_readings, select_spans

__all__ = ["COUNTER_MACRO"]

# Without the margin for rounding, a fall from 50000.3 to 50000.2 would exceed a tolerance of 0.1.
_IS_RESET = """
    CASE WHEN tolerance::DOUBLE = 0 THEN next_value < value
        WHEN tolerance::DOUBLE > 0 THEN value - next_value > tolerance::DOUBLE + abs(value) * 1e-15
        ELSE error('tolerance is 0 or more, not ' || coalesce(tolerance::VARCHAR, 'NULL')) END"""

_READINGS = select_readings(FINITE_NUMBER, "max")
_SPANS = f"""
    SELECT device, name, ts, next_ts, {_IS_RESET} AS is_reset,
        CASE WHEN {_IS_RESET} THEN next_value ELSE next_value - value END AS rise
    FROM ({select_spans(_READINGS)})"""

COUNTER_MACRO = f"""
    CREATE MACRO counter_increase(
        rows, every, max_gap := NULL, timezone := NULL, tolerance := 0, since := NULL, until := NULL
    ) AS TABLE
    SELECT device, name, window_start,
        sum(rise * ((to_us - from_us) / span_us)) AS increase,
        count(*) FILTER (is_reset AND to_us = epoch_us(next_ts)) AS resets,
        sum(to_us - from_us) / 1e6 AS covered_s
    FROM ({select_pieces(_SPANS)}) WHERE to_us > from_us GROUP BY ALL"""
