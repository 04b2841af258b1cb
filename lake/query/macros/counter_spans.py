"""The readings and spans of a counter, from which each rule of `counter_increase` starts."""

# ruff: noqa: S608 - the SQL is put together from constants

from lake.query.macros.overtaken_rows import skip_overtaken_rows
from lake.query.macros.series_spans import COUNTER_GAP_US, FINITE_NUMBER, select_readings, select_spans

# Without the margin for rounding, a fall from 50000.3 to 50000.2 would exceed a tolerance of 0.1.
_IS_FALL = """
    CASE WHEN tolerance::DOUBLE = 0 THEN next_value < value
        WHEN tolerance::DOUBLE > 0 THEN value - next_value > tolerance::DOUBLE + abs(value) * 1e-15
        ELSE error('tolerance is 0 or more, not ' || coalesce(tolerance::VARCHAR, 'NULL')) END"""
_WRAPS = """
    CASE WHEN rollover IS NULL THEN false
        WHEN rollover::DOUBLE > 0 THEN value - next_value BETWEEN rollover::DOUBLE / 2 AND rollover::DOUBLE
        ELSE error('rollover is more than 0, not ' || rollover::VARCHAR) END"""

_READINGS = skip_overtaken_rows(select_readings(FINITE_NUMBER, "max", gap_us=COUNTER_GAP_US), COUNTER_GAP_US)
_SPANS = select_spans(f"SELECT device, name, ts, value FROM ({_READINGS})", gap_us=COUNTER_GAP_US)

COUNTER_SPANS = f"""
    SELECT *, CASE WHEN wraps THEN next_value - value + rollover::DOUBLE
        WHEN is_fall THEN next_value ELSE next_value - value END AS rise
    FROM (SELECT *, {_IS_FALL} AS is_fall, {_WRAPS} AS wraps FROM ({_SPANS}))"""
"""The spans of `select_spans()` with `is_fall`, `wraps`, and the `rise` if every other fall is a restart from 0."""
