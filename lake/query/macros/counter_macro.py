"""The SQL macro `counter_increase`, which spreads a counter's rise between two readings evenly over that time.

Its argument `restarts` selects a rule. A rule is a SELECT of spans with `device`, `name`, `ts`, `next_ts`, `rise`,
`is_fall` and `wraps`. A span is unknown if its `rise` or `next_ts` is NULL. A fall that does not wrap is a reset.
"""

# ruff: noqa: S608 - the SQL is put together from constants

from lake.query.macros.counter_rule import correct_glitches
from lake.query.macros.counter_spans import COUNTER_SPANS
from lake.query.macros.daily_rule import DAILY_SPANS, GAP_IS_TOO_SHORT
from lake.query.macros.lifetime_rule import LIFETIME_SPANS
from lake.query.macros.series_spans import select_pieces

_GUESSED_SPANS = correct_glitches(COUNTER_SPANS)

# DuckDB binds only the CTE that `query_table()` names, so a call neither plans nor runs the other rules.
_SPANS = f"""
    WITH counter_guessed AS ({_GUESSED_SPANS}),
        counter_lifetime AS ({LIFETIME_SPANS}),
        counter_daily AS ({DAILY_SPANS})
    FROM query_table(CASE
        WHEN restarts IS NULL THEN 'counter_guessed'
        WHEN restarts::VARCHAR = 'never' THEN 'counter_lifetime'
        WHEN restarts::VARCHAR = 'daily' AND {GAP_IS_TOO_SHORT} THEN error(
            'a daily counter needs a max_gap of at least 25 hours, the longest day, not ' || max_gap::VARCHAR
            || '; pass max_gap := ''2 days''')
        WHEN restarts::VARCHAR = 'daily' THEN 'counter_daily'
        ELSE error('restarts is ''never'', ''daily'' or NULL, not ' || restarts::VARCHAR) END)"""

COUNTER_MACRO = f"""
    CREATE MACRO counter_increase(
        rows, every, max_gap := NULL, timezone := NULL, tolerance := 0, since := NULL, until := NULL,
        glitches := true, rollover := NULL, restarts := NULL
    ) AS TABLE
    SELECT device, name, window_start,
        sum(rise * ((to_us - from_us) / span_us)) AS increase,
        count(*) FILTER (is_fall AND NOT wraps AND to_us = epoch_us(next_ts)) AS resets,
        sum(to_us - from_us) / 1e6 AS covered_s
    FROM ({select_pieces(_SPANS)}) WHERE to_us > from_us AND rise IS NOT NULL GROUP BY ALL"""
