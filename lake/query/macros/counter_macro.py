"""The SQL macro `counter_increase`, which spreads a counter's rise between two readings evenly over that time."""

# ruff: noqa: S608 - the SQL is put together from constants

from __future__ import annotations

from lake.query.macros.counter_rule import correct_glitches
from lake.query.macros.series_spans import FINITE_NUMBER, select_pieces, select_readings, select_spans

__all__ = ["COUNTER_MACRO"]

# Without the margin for rounding, a fall from 50000.3 to 50000.2 would exceed a tolerance of 0.1.
_IS_FALL = """
    CASE WHEN tolerance::DOUBLE = 0 THEN next_value < value
        WHEN tolerance::DOUBLE > 0 THEN value - next_value > tolerance::DOUBLE + abs(value) * 1e-15
        ELSE error('tolerance is 0 or more, not ' || coalesce(tolerance::VARCHAR, 'NULL')) END"""
_WRAPS = """
    CASE WHEN rollover IS NULL THEN false
        WHEN rollover::DOUBLE > 0 THEN value - next_value BETWEEN rollover::DOUBLE / 2 AND rollover::DOUBLE
        ELSE error('rollover is more than 0, not ' || rollover::VARCHAR) END"""

_READINGS = select_readings(FINITE_NUMBER, "max")
_SPANS = f"""
    SELECT *, CASE WHEN wraps THEN next_value - value + rollover::DOUBLE
        WHEN is_fall THEN next_value ELSE next_value - value END AS rise
    FROM (SELECT *, {_IS_FALL} AS is_fall, {_WRAPS} AS wraps FROM ({select_spans(_READINGS)}))"""

COUNTER_MACRO = f"""
    CREATE MACRO counter_increase(
        rows, every, max_gap := NULL, timezone := NULL, tolerance := 0, since := NULL, until := NULL,
        glitches := true, rollover := NULL
    ) AS TABLE
    SELECT device, name, window_start,
        sum(rise * ((to_us - from_us) / span_us)) AS increase,
        count(*) FILTER (is_fall AND NOT wraps AND to_us = epoch_us(next_ts)) AS resets,
        sum(to_us - from_us) / 1e6 AS covered_s
    FROM ({select_pieces(correct_glitches(_SPANS))}) WHERE to_us > from_us AND rise IS NOT NULL GROUP BY ALL"""
