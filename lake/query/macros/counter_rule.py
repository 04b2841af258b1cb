"""The SQL with which `counter_increase` tells a counter's restarts from its glitches.

A fall is a restart unless the readings around it contradict that. These terms are used:

- A *change* is a span in which the value changes. A night of zeros is two changes, however many readings it has.
- A *dip* runs from a fall until the earlier level is back. A *spike* runs from a rise to the fall that undoes it.
- A *detour* is a few glitches in a row. It leaves a level that an earlier reading confirms, and returns just above it.
- The *pace* is the median rate of the ordinary rises nearby, and the *top pace* is the highest.

Each of them is *bridged* if a restart would need a leap far above those paces: its net rise is spread over its time.
An impossible leap that is not bridged is *unknown*. The dips that `steady_dips.py` finds are bridged at any pace.

Guarantees: a verdict on the time from a to b uses only the readings from b - max_gap to a + max_gap. So a result
depends only on the readings within `max_gap` of it, which the planner relies on.

Limits: a verdict looks at NEIGHBORS changes on each side, so the work is linear even if every other reading falls.
"""

# ruff: noqa: S608 - the SQL is put together from constants

from lake.query.macros.counter_evidence import (
    MONTH_US,
    NEIGHBORS,
    REACH_US,
    SHORT_US,
    WEEK_US,
    is_impossible_rise,
    is_in_reach,
    is_same_series,
)
from lake.query.macros.steady_dips import STEADY_DIPS


def _is_just_above(value: str, level: str) -> str:
    return f"{value} BETWEEN {level} AND {level} * 1.01"


_CHANGES = f"""
    SELECT *, row_number() OVER series AS number,
        end_us - {REACH_US} AS earliest_us, start_us + {REACH_US} AS latest_us,
        lag(start_us) OVER series AS previous_start_us, lead(end_us) OVER series AS following_end_us,
        lag(value) OVER series AS previous_value, lead(next_value) OVER series AS following_value,
        lag(rate) OVER series AS previous_rate, lead(rate) OVER series AS following_rate,
        lag(is_fall) OVER series AS follows_fall, lag(value, 2) OVER series AS second_previous_value,
        lead(next_value, 2) OVER series AS second_following_value,
        lead(next_value, 3) OVER series AS third_following_value,
        lead(next_value, 4) OVER series AS fourth_following_value
    FROM (
        SELECT device, name, span_number, value, next_value, rise, is_fall,
            epoch_us(ts) AS start_us, epoch_us(next_ts) AS end_us, rise / (end_us - start_us) AS rate
        FROM counter_spans WHERE glitches AND next_ts IS NOT NULL AND next_value <> value)
    WINDOW series AS (PARTITION BY device, name ORDER BY span_number)"""

# After a plain restart, a counter is far below its level, and climbs back in steps. That needs no further look.
# A detour can also begin with a rise, which then stands in for the fall.
_FALLS = f"""
    SELECT *, unnest(generate_series(number - {NEIGHBORS}, number + {NEIGHBORS})) AS neighbor
    FROM (
        SELECT *, next_value >= value / 2 OR following_value >= value * 0.75
                OR (second_following_value >= value AND following_value < value / 2)
                OR (third_following_value >= value AND second_following_value < value / 2) AS may_dip,
            next_value > 0 AND least(previous_value, second_previous_value) <= next_value AS may_spike,
            value > 0 AND ({_is_just_above("second_following_value", "value")}
                OR {_is_just_above("third_following_value", "value")}
                OR {_is_just_above("fourth_following_value", "value")}) AS may_detour
        FROM counter_changes WHERE is_fall OR rise > value)
    WHERE (is_fall AND (may_dip OR may_spike)) OR may_detour"""


def _describe_glitch(first: str, last: str) -> str:
    """Return a struct for the time from the change `first` to the change `last`. The shortest one sorts first.

    `level` is the value before that time, and `depth` is the share of its value that the counter loses in the fall.
    """
    return f"""{{
        length: {last}.number - {first}.number + 1, first_number: {first}.number,
        first_span: {first}.span_number, last_span: {last}.span_number,
        start_us: {first}.start_us, end_us: {last}.end_us,
        earliest_us: {last}.earliest_us, latest_us: {first}.latest_us,
        level: {first}.value, net: {last}.next_value - {first}.value, depth: 1 - fall.next_value / fall.value}}"""


_EXPLANATIONS = f"""
    SELECT fall.device, fall.name,
        min({_describe_glitch("fall", "near")})
            FILTER (fall.is_fall AND may_dip AND near.number > fall.number AND near.next_value >= fall.value) AS dip,
        min({_describe_glitch("near", "fall")})
            FILTER (fall.is_fall AND may_spike AND near.number < fall.number AND near.value <= fall.next_value)
            AS spike,
        min({_describe_glitch("fall", "near")})
            FILTER (may_detour AND near.number > fall.number AND {_is_just_above("near.next_value", "fall.value")})
            AS detour,
        max(near.start_us)
            FILTER (fall.number - near.number BETWEEN 1 AND 3 AND {_is_just_above("fall.value", "near.value")})
            AS confirmed_us,
        any_value({_is_just_above("fall.value", "fall.previous_value")}) AS was_steady
    FROM ({_FALLS}) fall
        JOIN counter_changes near ON {is_same_series("near", "fall")} AND near.number = neighbor
    GROUP BY fall.device, fall.name, fall.number"""


def _is_shorter(glitch: str, operator: str, other: str) -> str:
    """Return the condition that rules out `other`. Of two explanations for one fall, only the shorter one is tried."""
    return f"""
        ({glitch}.length, {glitch}.end_us - {glitch}.start_us)
            {operator} ({other}.length, {other}.end_us - {other}.start_us)
        AND {glitch}.level > 0
        AND {is_in_reach(f"{glitch}.start_us", other)}
        AND {is_in_reach(f"{glitch}.end_us", other)}"""


_ADJACENT_RATE = f"""coalesce(least(
    if(previous_value < value AND {is_in_reach("previous_start_us", "fall")}, previous_rate, NULL),
    if(following_value > next_value AND {is_in_reach("following_end_us", "fall")}, following_rate, NULL)), 0)"""
_MAY_BE_RESTART = f"""
    is_fall OR value <= 0
    OR (follows_fall AND value > rise AND {is_in_reach("previous_start_us", "fall")})"""
# This only spares most changes the search for their pace.
_MAY_LEAP = f"""
    CASE WHEN {_MAY_BE_RESTART} THEN rate > 10 * {_ADJACENT_RATE} ELSE rise > {MONTH_US} * {_ADJACENT_RATE} END
    OR (is_fall AND next_value >= value / 2)
    OR (rise > value AND (value > {WEEK_US} * {_ADJACENT_RATE}
        OR (following_value < next_value AND {is_in_reach("following_end_us", "fall")})))"""

# On an idle meter, one spike confirms the next, but the hours between two spikes are no detour.
_SUSPECTS = f"""
    SELECT device, name, 'dip' AS kind, unnest(dip) FROM counter_explanations
    WHERE NOT ({_is_shorter("spike", "<", "dip")})
    UNION ALL
    SELECT device, name, 'spike', unnest(spike) FROM counter_explanations
    WHERE NOT ({_is_shorter("dip", "<=", "spike")}) AND spike.level > 0
    UNION ALL
    SELECT device, name, 'detour', unnest(detour) FROM counter_explanations
    WHERE detour.length > 2 AND confirmed_us >= detour.earliest_us
        AND (was_steady OR detour.end_us - confirmed_us <= {SHORT_US})
    UNION ALL
    SELECT device, name, if({_MAY_BE_RESTART}, 'restart', 'rise'), unnest({_describe_glitch("fall", "fall")})
    FROM counter_changes fall WHERE {_MAY_LEAP}"""


_IS_INSIDE = "near.span_number BETWEEN first_span AND last_span"
# A rise that may end another dip or begin another spike says nothing about the pace.
_IS_ORDINARY = f"""
    NOT {_IS_INSIDE} AND next_value > value AND rise <= 10000 * value
    AND NOT (value > 100 AND rise > value AND {_is_just_above("level + net", "value")})
    AND NOT ({is_in_reach("previous_start_us", "suspect")} AND previous_value > value)
    AND NOT ({is_in_reach("following_end_us", "suspect")} AND following_value < next_value
        AND (following_value >= value OR (value > 100 AND rise > value) OR rise > 1000 * value))"""

_SURROUNDINGS = f"""
    SELECT suspect.* EXCLUDE (neighbor), rise, rate, is_fall, {_IS_INSIDE} AS is_inside,
        if({_IS_ORDINARY}, rate, NULL) AS ordinary_rate
    FROM (
        SELECT *, unnest(range(first_number - {NEIGHBORS}, first_number + length + {NEIGHBORS})) AS neighbor
        FROM ({_SUSPECTS}) WHERE end_us <= latest_us) suspect
        JOIN counter_changes near ON {is_same_series("near", "suspect")} AND near.number = neighbor
    WHERE {is_in_reach("near.start_us", "suspect")} AND {is_in_reach("near.end_us", "suspect")}"""

# The leap is the largest rise that a restart would need.
_EVIDENCE = f"""
    SELECT * EXCLUDE (rise, rate, is_fall, is_inside, ordinary_rate), end_us - start_us AS duration_us,
        max(rise) FILTER (is_inside) AS leap, arg_max(rate, (rise, rate)) FILTER (is_inside) AS leap_rate,
        median(ordinary_rate) AS pace, max(ordinary_rate) AS top_pace, count(ordinary_rate) AS ordinary_rises,
        count_if(is_fall) AS falls
    FROM ({_SURROUNDINGS}) GROUP BY ALL"""

_IS_SHORT = f"duration_us <= {SHORT_US}"
# A counter that has restarted hardly returns to within a thousandth of its level in one leap. Small counts do, though.
_RETURNS_EXACTLY = f"""
    net <= level / 1000
    AND coalesce(leap_rate > 20 * pace, level > 100 AND ({_IS_SHORT} OR depth NOT BETWEEN 0.01 AND 0.99))"""
_IS_WELL_KNOWN = f"ordinary_rises >= greatest(16, 8 * falls) AND {_IS_SHORT}"
# The fewer rises are known, the further a leap must exceed them. Within a long span, a whole day's use can hide.
_OUTRUNS_ALL_RISES = f"""
    leap_rate > top_pace * CASE WHEN {_IS_WELL_KNOWN} THEN 1.25 WHEN ordinary_rises >= 4 THEN 3 ELSE 100 END
    AND net / duration_us <= 3 * top_pace
    AND CASE WHEN {_IS_SHORT} THEN net <= leap / 2
        WHEN kind = 'dip' AND leap / leap_rate <= {SHORT_US} THEN net <= level / 4
        ELSE net <= level / 50 AND ordinary_rises >= 4 * falls END"""
_RETURNS = "kind IN ('dip', 'spike', 'detour')"
_IS_BRIDGED = f"{_RETURNS} AND leap >= level / 2 AND (({_RETURNS_EXACTLY}) OR ({_OUTRUNS_ALL_RISES}))"

_IS_IMPOSSIBLE_RESTART = f"""
    CASE WHEN pace IS NULL THEN level > 100 AND depth BETWEEN 0 AND 0.01 AND {_IS_SHORT}
        WHEN level > 0 AND {_IS_WELL_KNOWN} THEN leap_rate > 10 * top_pace
        WHEN {_IS_SHORT} THEN leap_rate > 100 * top_pace AND (ordinary_rises >= 3 OR leap > pace * {MONTH_US})
        ELSE leap_rate > 20 * top_pace AND leap > pace * {WEEK_US} AND (level <= 0 OR ordinary_rises >= 3 * falls)
    END"""
_IS_UNKNOWN = (
    f"CASE kind WHEN 'rise' THEN {is_impossible_rise('leap')} WHEN 'restart' THEN {_IS_IMPOSSIBLE_RESTART} END"
)

# Where verdicts overlap, the one with the most changes counts.
_VERDICTS = f"""
    SELECT device, name, span_number, arg_max_null(bridge_rate, (length, -first_number, kind)) AS bridge_rate
    FROM (
        SELECT *, unnest(generate_series(first_span, last_span)) AS span_number
        FROM (
            SELECT *, if({_RETURNS}, net / duration_us, NULL) AS bridge_rate
            FROM ({_EVIDENCE}) WHERE ({_IS_BRIDGED}) OR ({_IS_UNKNOWN})
            UNION ALL BY NAME SELECT *, 'dip' AS kind FROM ({STEADY_DIPS})))
    GROUP BY ALL"""


def correct_glitches(spans: str) -> str:
    """Return a SELECT of `spans` with corrected `rise` and `is_fall`. The rise of an unknown span is NULL.

    `spans` also has `device`, `name`, `ts`, `next_ts`, `value`, `next_value`, and a `span_number` that counts up within
    each series. The SELECT uses the macro's parameters `max_gap`, `since` and `glitches`.
    """
    return f"""
        WITH counter_spans AS MATERIALIZED ({spans}),
            counter_changes AS MATERIALIZED ({_CHANGES}),
            counter_explanations AS MATERIALIZED ({_EXPLANATIONS})
        SELECT span.* REPLACE (
            if(verdict.span_number IS NULL, rise, bridge_rate * (epoch_us(next_ts) - epoch_us(ts))) AS rise,
            is_fall AND verdict.span_number IS NULL AS is_fall)
        FROM counter_spans span
            LEFT JOIN ({_VERDICTS}) verdict ON {is_same_series("verdict", "span")}
                AND verdict.span_number = span.span_number"""
