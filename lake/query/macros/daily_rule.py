"""The SQL with which `counter_increase` counts a counter that is declared to restart once a day.

The rule does not read the clock, so it works for any hour of the reset and in any zone. These terms are used:

- A *change* is a span in which the value changes. A *jump* is a change that falls, or that more than doubles the
  value, which is a *leap*. A fall to below half of the value is *deep*.
- A *disturbance* is a run of jumps with no ordinary rise between them. It begins at a *level* and ends at an *outcome*.

Ordinary rises always count. A disturbance whose outcome is far below its level is a restart, however many steps it has.
Any other one with a fall may be a glitch, or a reset with much use after it. It is taken for the reset unless there is
evidence against that. The main evidence is another deep fall less than a day away. A glitch counts its net rise.

Guarantees: a verdict on the time from a to b uses only the readings from b - max_gap to a + max_gap, which the planner
relies on. Disturbances do not overlap, so the rises between two restarts add up to the difference of the readings.

Limits: the work is a few sorts. No row is compared with a number of neighbours, and only jumps are judged.
"""

# ruff: noqa: S608 - the SQL is put together from constants

from __future__ import annotations

from lake.query.macros.counter_spans import COUNTER_SPANS
from lake.query.macros.series_spans import GAP_US

__all__ = ["DAILY_SPANS", "GAP_IS_TOO_SHORT"]

_HOUR_US = 3600 * 10**6
_HALF_DAY_US = 12 * _HOUR_US
_SHORTEST_DAY_US = 23 * _HOUR_US
_LONGEST_DAY_US = 25 * _HOUR_US
_LINK_US = 4 * _HOUR_US
"""Two jumps belong together only if both lie within this time."""
_LONGEST_US = _LONGEST_DAY_US - 2 * _LINK_US
"""The longest disturbance of which both ends can be seen from within it, with the shortest `max_gap`."""
_REACH_US = f"coalesce({GAP_US}, {1000 * 365 * _LONGEST_DAY_US})"

GAP_IS_TOO_SHORT = f"{GAP_US} < {_LONGEST_DAY_US}"
"""The condition that `max_gap` is shorter than the time from one reset to the next can be."""

# A reset from above half of `rollover` looks like an overflow, but the counter was not about to reach the modulus.
_OVERFLOWS = f"""
    wraps AND coalesce(rollover::DOUBLE - value <= 10 * (value - lag(value) OVER series)
        AND epoch_us(next_ts) - epoch_us(lag(ts) OVER series) <= {_LONGEST_DAY_US}, false)"""

# A reset from 0.1 to 0 is not excused by a tolerance of 0.1.
_SPANS = f"""
    SELECT * REPLACE (CASE WHEN wraps THEN rise WHEN is_fall THEN next_value ELSE next_value - value END AS rise)
    FROM (
        SELECT * REPLACE (
                {_OVERFLOWS} AS wraps, is_fall OR (glitches AND next_value < least(value, value / 2)) AS is_fall),
            epoch_us(lead(next_ts) OVER series) AS next_reading_us,
            epoch_us(first_value(ts) OVER (series RANGE to_microseconds({_LONGEST_US}) PRECEDING)) AS recorded_since_us
        FROM ({COUNTER_SPANS}) WINDOW series AS (PARTITION BY device, name ORDER BY ts))"""

_CHANGES = """
    SELECT device, name, span_number, value, next_value, next_reading_us, recorded_since_us,
        epoch_us(ts) AS start_us, epoch_us(next_ts) AS end_us, is_fall AND NOT wraps AS is_fall,
        NOT wraps AND (is_fall OR next_value > greatest(value, 2 * value)) AS is_abrupt
    FROM counter_daily_spans WHERE glitches AND next_ts IS NOT NULL AND next_value <> value"""

_DEEP_FALL = "if(is_fall AND next_value < value / 2, {start_us: start_us, end_us: end_us, level: value}, NULL)"
_JUMPS = f"""
    SELECT *, lag({_DEEP_FALL} IGNORE NULLS) OVER series AS earlier_fall,
        lead({_DEEP_FALL} IGNORE NULLS) OVER series AS later_fall,
        lag(if(is_abrupt, start_us, NULL) IGNORE NULLS) OVER series AS earlier_jump_us
    FROM (
        SELECT *, row_number() OVER series AS number,
            max(if(is_fall, value, NULL)) OVER (series RANGE {_LINK_US} PRECEDING) AS lost_level,
            value < lost_level AND next_value >= lost_level AND end_us - start_us <= {_LINK_US} AS is_return,
            lag({{start_us: start_us, rise: next_value - value, is_abrupt: is_abrupt}}) OVER series AS previous,
            lead({{start_us: start_us, end_us: end_us, value: next_value, is_fall: is_fall}}) OVER series AS following
        FROM ({_CHANGES}) WINDOW series AS (PARTITION BY device, name ORDER BY start_us)
        QUALIFY is_abrupt OR is_return)
    WINDOW series AS (PARTITION BY device, name ORDER BY start_us)"""

# The counter can rise within a dip or on top of a spike, so ordinary rises do not separate a jump from its undoing.
_UNDOES_LEAP = """
    next_value < value / 2 AND lag(value) OVER series > 0 AND next_value >= lag(value) OVER series
    AND lag(next_value - value) OVER series >= value / 2"""
_CONTINUES = f"""
    end_us - lag(start_us) OVER series <= {_LINK_US}
    AND (number = lag(number) OVER series + 1 OR is_return OR ({_UNDOES_LEAP}))"""

_GROUPED_JUMPS = f"""
    SELECT *, count(*) FILTER (continues IS NOT TRUE) OVER series AS disturbance,
        last_value(if(continues, NULL, value) IGNORE NULLS) OVER series AS level
    FROM (
        SELECT *, {_CONTINUES} AS continues
        FROM ({_JUMPS}) WINDOW series AS (PARTITION BY device, name ORDER BY start_us))
    WINDOW series AS (PARTITION BY device, name ORDER BY start_us ROWS UNBOUNDED PRECEDING)"""


def _pick(aggregate: str, *columns: str) -> str:
    """Return the select list with the `columns` of a disturbance's first (`arg_min_null`) or last jump."""
    return ", ".join(f"{aggregate}({column}, span_number) AS {column}" for column in columns)


# A fall from below the level begins within a dip. Of the others, the lowest is not the end of a spike if any is not.
_DISTURBANCES = f"""
    SELECT device, name, disturbance, min(number) AS first_number, max(number) AS last_number,
        min(span_number) AS first_span, max(span_number) AS last_span, min(start_us) AS start_us, max(end_us) AS end_us,
        any_value(level) AS level, arg_max(next_value, span_number) AS outcome, max(next_value) AS highest,
        min(next_value) FILTER (is_fall) AS lowest, max(next_value - value) AS largest_leap,
        count_if(is_fall) AS falls, count_if(next_value < value / 2) AS deep_falls,
        min(value) FILTER (is_fall AND value >= level) AS closing_value,
        min({{span: span_number, start_us: start_us, end_us: end_us}}) FILTER (is_fall) AS first_fall,
        max({{span: span_number, start_us: start_us, end_us: end_us, value: next_value}}) FILTER (is_fall) AS last_fall,
        {_pick("arg_min_null", "previous", "earlier_fall", "earlier_jump_us", "recorded_since_us")},
        {_pick("arg_max_null", "following", "later_fall", "next_reading_us")}
    FROM ({_GROUPED_JUMPS}) GROUP BY device, name, disturbance"""

# Whatever lies beyond the reach becomes NULL here, so the verdicts below cannot use it.
_EVIDENCE = f"""
    SELECT * REPLACE (
        if(previous.start_us >= earliest_us, previous, NULL) AS previous,
        if(earlier_fall.start_us >= earliest_us, earlier_fall, NULL) AS earlier_fall,
        if(earlier_jump_us >= earliest_us, earlier_jump_us, NULL) AS earlier_jump_us,
        if(following.end_us <= latest_us, following, NULL) AS following,
        if(later_fall.end_us <= latest_us, later_fall, NULL) AS later_fall,
        if(next_reading_us <= latest_us, next_reading_us, NULL) AS next_reading_us)
    FROM (
        SELECT *, greatest(end_us - {_REACH_US}, start_us - 2 * {_LONGEST_DAY_US}) AS earliest_us,
            least(start_us + {_REACH_US}, end_us + {_LONGEST_DAY_US}) AS latest_us
        FROM ({_DISTURBANCES}))"""


def _is_back_at(level: str) -> str:
    return f"{level} > 0 AND abs(outcome - {level}) <= {level} / 100"


def _is_impossible(value: str) -> str:
    """Return the condition that `value` is more than a year of days like today and yesterday."""
    return f"{value} > 365 * nullif(greatest(level, earlier_fall.level, 0), 0)"


_IS_LONG = f"end_us - start_us > {_LINK_US}"
_IS_SHALLOW = "lowest >= level / 2"
_USUAL_STEP = "greatest(level / 4, if(previous.is_abrupt, 0, 2 * previous.rise))"
_CLIMBS_BACK = f"NOT {_IS_SHALLOW} AND largest_leap <= least(level / 2, {_USUAL_STEP})"
_STAYS_LOW = f"outcome < level / 2 OR ({_CLIMBS_BACK})"

# Both times include the spans in which the counter fell, so two real resets are never closer than the shortest day.
_IS_SECOND_FALL = f"""
    first_fall.end_us - earlier_fall.start_us < {_SHORTEST_DAY_US}
    OR later_fall.end_us - last_fall.start_us < {_SHORTEST_DAY_US}"""
# A count that moves in large steps, such as 0, 100, 0, 100, often reaches yesterday's value exactly.
_IS_COARSE = f"previous.rise > level / 10 AND start_us - previous.start_us <= {_LONGEST_DAY_US}"
_RETURNS_EXACTLY = f"{_is_back_at('level')} AND ({_IS_COARSE}) IS NOT TRUE"
_STEPS_BACK = f"lowest >= 0.9 * level AND last_fall.end_us - last_fall.start_us < {_HOUR_US // 2}"
_HAS_JUST_BEGUN = f"NOT {_IS_LONG} AND start_us - recorded_since_us < {_HALF_DAY_US}"
# A daily counter has fallen or left zero since the day before. One that has not is a lifetime total.
_IS_TOTAL = f"earlier_jump_us IS NULL AND ({_IS_SHALLOW} OR earliest_us <= start_us - 2 * {_LONGEST_DAY_US})"

# The first step of a reset is a disturbance of its own if the readings are hours apart.
_IS_HALFWAY = f"""
    last_fall.end_us = following.start_us AND following.value < outcome / 2 AND following.is_fall
    AND following.end_us - following.start_us <= {_HALF_DAY_US}"""

# A dip that lasts for hours was taken for a restart, and its end is a disturbance of its own.
_RESUMES = f"""
    first_number = dip.last_number + 1 AND dip.outcome < dip.level / 2
    AND largest_leap >= dip.level / 2 AND outcome >= 0.99 * dip.level
    AND dip.start_us - {2 * _LINK_US} >= end_us - {_REACH_US} AND dip.length_us <= {_LONGEST_US}
    AND (end_us - dip.earlier_fall_us < {_SHORTEST_DAY_US}
        OR ({_is_back_at("dip.level")} AND dip.previous.rise <= dip.level / 10
            AND dip.previous.start_us >= end_us - {_REACH_US}))"""
_DIP = """{
    last_number: last_number, level: level, outcome: outcome, start_us: start_us, length_us: end_us - start_us,
    earlier_fall_us: earlier_fall.start_us, previous: previous}"""

_VERDICT = f"""
    CASE WHEN last_span > first_span AND end_us - start_us > {_LONGEST_US} THEN 'unknown'
        WHEN {_RESUMES} THEN 'resumed'
        WHEN next_reading_us IS NULL AND {_is_impossible("outcome")} THEN 'unknown'
        WHEN falls = 0 THEN 'use'
        WHEN deep_falls > 1 AND last_fall.end_us - first_fall.start_us > {_LINK_US} AND outcome < level / 2
            THEN 'unknown'
        WHEN {_IS_HALFWAY} AND outcome < level THEN 'halfway'
        WHEN {_STAYS_LOW} THEN 'restart'
        WHEN {_RETURNS_EXACTLY} THEN 'glitch'
        WHEN {_IS_TOTAL} AND outcome < level THEN 'unknown'
        WHEN {_IS_LONG} AND outcome < 0.9 * level THEN 'restart'
        WHEN {_IS_SECOND_FALL} OR {_STEPS_BACK} OR {_HAS_JUST_BEGUN} OR {_IS_TOTAL} OR {_is_impossible("highest")}
            THEN 'glitch'
        WHEN {_IS_SHALLOW} AND next_reading_us IS NULL THEN 'unknown'
        ELSE 'restart' END"""

_VERDICTS = f"""
    SELECT device, name, verdict, start_us, end_us, closing_value, first_fall, last_fall,
        outcome - if(verdict = 'resumed', dip.level + dip.outcome, level) AS net,
        {_is_impossible("closing_value")} AS closes_with_spike,
        unnest(generate_series(first_span, last_span)) AS span_number
    FROM (
        SELECT *, {_VERDICT} AS verdict
        FROM (SELECT *, lag({_DIP}) OVER (PARTITION BY device, name ORDER BY disturbance) AS dip FROM ({_EVIDENCE})))
    WHERE verdict <> 'use'"""

# Before a restart's first fall, the counter rises to the day's closing value. Its last fall ends at the first use.
_RISE = """
    CASE WHEN verdict IS NULL THEN rise
        WHEN verdict = 'unknown' THEN NULL
        WHEN verdict IN ('glitch', 'resumed') THEN net * (epoch_us(next_ts) - epoch_us(ts)) / (end_us - start_us)
        WHEN span.span_number > last_fall.span THEN rise
        WHEN span.span_number < first_fall.span THEN
            if(closes_with_spike, NULL, least(next_value, closing_value) - least(value, closing_value))
        WHEN span.span_number = last_fall.span AND verdict = 'restart' THEN next_value
        ELSE 0 END"""

DAILY_SPANS = f"""
    WITH counter_daily_spans AS MATERIALIZED ({_SPANS})
    SELECT span.device, span.name, ts, next_ts, wraps, {_RISE} AS rise,
        if(verdict IS NULL, is_fall, verdict = 'restart' AND span.span_number = last_fall.span) AS is_fall
    FROM counter_daily_spans span LEFT JOIN ({_VERDICTS}) judged
        ON judged.device IS NOT DISTINCT FROM span.device AND judged.name IS NOT DISTINCT FROM span.name
            AND judged.span_number = span.span_number"""
"""A SELECT of the spans of a daily counter, as `counter_macro.py` needs them."""
