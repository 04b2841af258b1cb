"""The SQL that finds the dips of a total which was too steady to be a daily counter, for `counter_rule.py`.

A total that rose by under a tenth in the preceding day, and returns within a day, has dipped, whatever lay between.

Limits: that day and the dip must both lie within `max_gap`. So that a `max_gap` of one day suffices for a short dip,
the preceding day may lack three hours. A shorter `max_gap` finds nothing.
"""

# ruff: noqa: S608 - the SQL is put together from constants

from lake.query.macros.counter_evidence import DAY_US, HOUR_US, REACH_US, SHORT_US, is_same_series

_HISTORY_US = f"least({DAY_US}, greatest({REACH_US}, {DAY_US}) - {SHORT_US})"

_DAYS_NEAR_FALLS = f"""
    SELECT device, name, start_us // {DAY_US} + unnest([-1, 0, 1]) AS day FROM counter_changes WHERE is_fall"""
_CHANGES = f"""
    SELECT device, name, number, span_number, start_us, end_us, earliest_us, value, next_value, is_fall,
        if(next_value BETWEEN value AND value * 1.01, rise, NULL) AS small_rise,
        max(next_value) OVER next_hour AS settled_value
    FROM counter_changes change
        SEMI JOIN ({_DAYS_NEAR_FALLS}) near ON {is_same_series("change", "near")} AND start_us // {DAY_US} = near.day
    WINDOW next_hour AS (
        PARTITION BY device, name ORDER BY end_us RANGE BETWEEN CURRENT ROW AND {HOUR_US} FOLLOWING)"""

# Earlier dips of under an hour do not count as rises, if the meter mostly creeps. A batch counter climbs instead.
_CREEPS = "count(small_rise) OVER history > count(*) OVER history / 2 AND sum(small_rise) OVER history < value / 10"
_LEVELS = f"""
    SELECT *, max(value) OVER history AS highest,
        least(value, if({_CREEPS}, min(settled_value) OVER before, min(value) OVER history)) AS lowest
    FROM ({_CHANGES})
    WINDOW history AS (PARTITION BY device, name ORDER BY start_us RANGE {_HISTORY_US} PRECEDING),
        before AS (PARTITION BY device, name ORDER BY start_us RANGE BETWEEN {_HISTORY_US} PRECEDING AND 1 PRECEDING)"""

# During the dip, the level that the total has left stays the highest, so a new high is its return.
_FALLS = f"""
    SELECT *, lead(if(next_value >= highest, struct_pack(number, span_number, end_us, earliest_us, next_value), NULL)
        IGNORE NULLS) OVER (PARTITION BY device, name ORDER BY start_us) AS back
    FROM ({_LEVELS})
    QUALIFY is_fall AND highest < lowest * 1.1 AND next_value < lowest"""

STEADY_DIPS = f"""
    SELECT fall.device, fall.name, back.number - number + 1 AS length, number AS first_number,
        fall.span_number AS first_span, back.span_number AS last_span,
        (back.next_value - fall.value) / (back.end_us - start_us) AS bridge_rate
    FROM ({_FALLS}) fall
        ASOF JOIN (SELECT device, name, value, epoch_us(ts) AS at_us FROM counter_spans) day_before
            ON {is_same_series("day_before", "fall")} AND day_before.at_us <= start_us - {_HISTORY_US}
    WHERE day_before.at_us >= back.earliest_us AND fall.value < day_before.value * 1.1
        AND back.end_us - start_us <= {DAY_US} AND back.next_value BETWEEN fall.value AND fall.value * 1.1"""
"""A SELECT of each dip's changes and spans, and of the rate that bridges it."""
