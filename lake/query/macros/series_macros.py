"""SQL macros that turn irregular readings into regular ones: `resample`, `time_weighted_avg` and `time_in_state`.

They are built from the stages in `series_spans.py`, as is `counter_increase` in `counter_macro.py`.

If a change gives an existing call another result, raise its version in `lake/derived/macro_versions.py`.
"""

# ruff: noqa: S608 - the SQL is put together from constants

from lake.query.macros.counter_macro import COUNTER_MACRO
from lake.query.macros.series_spans import (
    FINITE_NUMBER,
    NO_ROWS,
    is_unavailable,
    select_pieces,
    select_readings,
    select_spans,
)

SERIES_COLUMNS = {
    "resample": ("ts", "value"),
    "time_weighted_avg": ("window_start", "mean", "covered_s"),
    "counter_increase": ("window_start", "increase", "resets", "covered_s"),
    "time_in_state": ("window_start", "state", "duration_s"),
}
"""The columns of each macro's result that follow `device` and `name`. The first is the time."""


def _select_number_pieces() -> str:
    # A line runs through the mean of the samples with one time. A value that holds is the last of them.
    holds = "fill = 'previous'"
    readings = select_readings(FINITE_NUMBER, "avg", ends=is_unavailable("text"), later_wins=holds, holds=holds)
    return select_pieces(f"FROM ({select_spans(readings, holds=holds)}) WHERE value IS NOT NULL")


def _select_state_pieces() -> str:
    # The lake stores the code 3 as 3.0. Adding zero turns -0.0 into 0.0.
    state = r"""
        CASE WHEN value IS NULL THEN text::VARCHAR
            WHEN typeof(value) NOT IN ('DOUBLE', 'FLOAT') THEN value::VARCHAR
            WHEN isfinite(value::DOUBLE) THEN regexp_replace((value::DOUBLE + 0)::VARCHAR, '\.0$', '') END"""
    spans = select_spans(select_readings(state, "max", holds="true"), holds="true")
    return select_pieces(f"FROM ({spans}) WHERE NOT {is_unavailable('value')}")


def _fill(elapsed_us: str) -> str:
    """Return the expression for the value at a time within a span."""
    return f"""
        CASE fill WHEN 'previous' THEN value
            WHEN 'linear' THEN value + coalesce((next_value - value) * ({elapsed_us}) / span_us, 0)
            ELSE error('fill is ''previous'' or ''linear'', not ' || coalesce(fill, 'NULL')) END"""


_OPTIONS = f"max_gap := NULL, timezone := NULL, since := NULL, until := NULL, rows_again := '{NO_ROWS}'"

SERIES_MACROS = (
    f"""CREATE MACRO resample(rows, every, fill := 'previous', {_OPTIONS}) AS TABLE
    SELECT device, name, window_start AS ts, {_fill("from_us - epoch_us(piece.ts)")} AS value
    FROM ({_select_number_pieces()}) piece
    WHERE epoch_us(window_start) = from_us AND (to_us > from_us OR window_start = piece.ts)""",
    f"""CREATE MACRO time_weighted_avg(rows, every, fill := 'previous', {_OPTIONS}) AS TABLE
    SELECT device, name, window_start,
        sum({_fill("(from_us - epoch_us(ts) + (to_us - epoch_us(ts))) / 2")} * (to_us - from_us))
            / sum(to_us - from_us) AS mean,
        sum(to_us - from_us) / 1e6 AS covered_s
    FROM ({_select_number_pieces()}) WHERE to_us > from_us GROUP BY ALL""",
    f"""CREATE MACRO time_in_state(rows, every, {_OPTIONS}) AS TABLE
    SELECT device, name, window_start, value AS state, sum(to_us - from_us) / 1e6 AS duration_s
    FROM ({_select_state_pieces()}) WHERE to_us > from_us GROUP BY ALL""",
    COUNTER_MACRO,
)
