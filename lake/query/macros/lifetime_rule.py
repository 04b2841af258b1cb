"""The SQL of `counter_increase` for a lifetime total, which is declared with `restarts := 'never'`.

Each step between two readings counts as it is, with two exceptions:

- A *glitch* leaves a level and abruptly comes back to it. It is *bridged*: its net rise is spread over its time.
- Any other step is *unknown* if it is a fall that is not tiny, or a rise that the meter cannot have counted.

A *change* is a span in which the value changes, and a *jump* is a change that may end a glitch however long that has
lasted. The *pace* is the median rate of the ordinary rises nearby, and the *top pace* is the highest.

Guarantees: between unknown spans, the rises add up to the last good reading minus the first. A verdict uses only the
readings that `counter_evidence.py` allows.

Limits: a glitch ends within NEIGHBORS changes or NEIGHBORS jumps, so the work is linear.
"""

# ruff: noqa: S608 - the SQL is put together from constants

from lake.query.macros.counter_evidence import (
    DAY_US,
    HOUR_US,
    MONTH_US,
    NEIGHBORS,
    REACH_US,
    SHORT_US,
    YEAR_US,
    is_impossible_rise,
    is_in_reach,
    is_same_series,
)
from lake.query.macros.counter_spans import COUNTER_SPANS

_SERIES = "WINDOW series AS (PARTITION BY device, name ORDER BY span_number)"
_MODULUS = "coalesce(rollover::DOUBLE, 0)"
_SHORT_CHANGES = 5

# A register moves the shorter way round, so a stray zero and its return cancel each other and add no turn.
_STEPS = f"""
    SELECT device, name, span_number, value, next_value, epoch_us(previous_ts) AS previous_reading_us,
        epoch_us(ts) AS start_us, epoch_us(next_ts) AS end_us,
        CASE WHEN wraps THEN 1 WHEN next_value - value > {_MODULUS} / 2 AND next_value - value < {_MODULUS} THEN -1
            ELSE 0 END AS turn,
        next_value - value + turn * {_MODULUS} AS step, step / (end_us - start_us) AS rate,
        (is_fall AND NOT wraps) OR turn < 0 AS falls
    FROM lifetime_spans WHERE glitches AND next_ts IS NOT NULL AND next_value <> value"""

# `before` and `after` are the values with `rollover` unwrapped.
_CHANGES = f"""
    SELECT *, end_us - {REACH_US} AS earliest_us, start_us + {REACH_US} AS latest_us,
        value + (turns - turn) * {_MODULUS} AS before, next_value + turns * {_MODULUS} AS after,
        falls OR step > abs(value) / 100 OR rate > 100 * previous_rate AS is_jump
    FROM (
        SELECT *, row_number() OVER series AS number,
            if(rollover IS NULL, 0, sum(turn) OVER series) AS turns,
            lag(start_us) OVER series AS previous_start_us, lead(end_us) OVER series AS following_end_us,
            lag(step) OVER series AS previous_step, lead(step) OVER series AS following_step,
            lag(rate) OVER series AS previous_rate, lead(rate) OVER series AS following_rate
        FROM ({_STEPS}) {_SERIES})"""

# Only series with a fall can have a glitch, and most have none.
_EVENTFUL_CHANGES = f"""
    SELECT *, sum(is_jump::INT) OVER (series ROWS UNBOUNDED PRECEDING)::BIGINT AS jumps,
        min(if(falls, number, NULL)) OVER later AS next_fall_number,
        arg_min(-step, if(falls, number, NULL)) OVER later AS next_fall_depth
    FROM (
        SELECT device, name, span_number, number, value, before, after, step, rate, falls, is_jump,
            start_us, end_us, earliest_us, latest_us, previous_step, previous_start_us
        FROM lifetime_changes change
            SEMI JOIN (FROM lifetime_changes WHERE falls) fall ON {is_same_series("change", "fall")})
    {_SERIES}, later AS (series ROWS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING)"""

# A total that has left 0 does not go back to it, so no glitch begins there.
_MAY_BEGIN_GLITCH = f"""
    value <> 0 AND (falls OR (step > 0 AND next_fall_number IS NOT NULL AND (
        step > abs(value) / 100
        OR (next_fall_number <= number + {NEIGHBORS} AND step >= next_fall_depth / 2))))"""


def _select_returns(counter: str, condition: str) -> str:
    """Return a SELECT of the changes that end at a possible glitch's level, among the next ones by `counter`."""
    return f"""
        SELECT opening.*, {{
            net: closing.after - opening.before, last_number: closing.number, last_span: closing.span_number,
            end_us: closing.end_us, earliest_us: closing.earliest_us}} AS ending
        FROM (
            SELECT *, unnest(generate_series({counter} + 1, {counter} + {NEIGHBORS})) AS candidate
            FROM lifetime_eventful WHERE {_MAY_BEGIN_GLITCH}) opening
            JOIN (FROM lifetime_eventful WHERE {condition}) closing
                ON {is_same_series("closing", "opening")} AND closing.{counter} = candidate
        WHERE closing.end_us <= opening.latest_us AND closing.after >= opening.before - tolerance::DOUBLE
            AND (opening.falls OR closing.after < opening.after)"""


# An idle meter gives no other hint than time: of two levels that alternate, the one that lasts longer is right.
_LEAVES_BRIEFER_LEVEL = """
    value + step <> 0 AND previous_step / step <= -0.5 AND previous_start_us >= ending.earliest_us
    AND start_us - previous_start_us < ending.end_us - start_us - (end_us - start_us)"""

_RETURNS = "WINDOW returns AS (PARTITION BY device, name, number ORDER BY ending.last_number)"
# Good readings rise, so a return can be the first good one only if it is lower than all earlier ones.
_LOWER_RETURNS = f"""
    FROM ({_select_returns("number", "true")} UNION ALL {_select_returns("jumps", "is_jump")}) {_RETURNS}
    QUALIFY ending.net < coalesce(
        min(ending.net) OVER (returns ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 'infinity'::DOUBLE)"""

# The first return may be a spike, and the lowest may be another dip, so all of them are judged.
_GLITCHES = f"""
    SELECT device, name, 'glitch' AS kind, number AS first_number, span_number AS first_span, start_us, latest_us,
        value, before, after AS first_inside, unnest(ending),
        coalesce({_LEAVES_BRIEFER_LEVEL}, false) AS leaves_briefer_level,
        coalesce(lead(ending.last_number) OVER returns - ending.last_number < {_SHORT_CHANGES}, false) AS is_soon_undone
    FROM ({_LOWER_RETURNS}) {_RETURNS}"""

_HAS_PREVIOUS = is_in_reach("previous_start_us", "change")
_ADJACENT_RATE = f"""coalesce(least(
    if(previous_step > 0 AND {_HAS_PREVIOUS}, previous_rate, NULL),
    if(following_step > 0 AND {is_in_reach("following_end_us", "change")}, following_rate, NULL)), 0)"""
# The last condition only spares most rises the search for their pace.
_KIND_OF_STEP = f"""
    CASE WHEN turn < 0 THEN 'half turn' WHEN falls THEN 'fall' WHEN step <= 0 THEN NULL
        WHEN previous_step <= -step / 2 AND {_HAS_PREVIOUS} THEN 'rebound'
        WHEN value = 0 THEN 'start'
        WHEN NOT {is_in_reach("previous_reading_us", "change")} THEN 'first'
        WHEN step > abs(value) / 4 OR step > {MONTH_US} * {_ADJACENT_RATE} THEN 'rise' END"""
_SUSPECTS = f"""
    FROM ({_GLITCHES})
    UNION ALL BY NAME
    SELECT device, name, {_KIND_OF_STEP} AS kind, number AS first_number, number AS last_number,
        span_number AS first_span, span_number AS last_span, start_us, end_us, earliest_us, latest_us,
        value, before, step AS net
    FROM lifetime_changes change WHERE kind IS NOT NULL"""

_IS_INSIDE = "near.number BETWEEN first_number AND last_number"
# A rise that may end another dip or begin another spike says nothing about the meter.
_IS_ORDINARY = f"""
    NOT {_IS_INSIDE} AND step > 0 AND near.value <> 0
    AND NOT ({is_in_reach("previous_start_us", "suspect")} AND previous_step <= -step / 2)
    AND NOT ({is_in_reach("following_end_us", "suspect")} AND following_step / step BETWEEN -3 AND -0.5)"""

_SURROUNDINGS = f"""
    SELECT suspect.* EXCLUDE (neighbor), step, rate, {_IS_INSIDE} AS is_inside, {_IS_ORDINARY} AS is_ordinary,
        near.number < first_number AS is_earlier, step > abs(near.value) / 100 AS is_large,
        1000 // greatest(first_number - near.number, near.number - last_number, 1) AS nearness,
        near.after - suspect.before - net AS height,
        if(is_earlier, near.before > suspect.before, near.after < suspect.before + net) AS refutes_ends,
        if(is_earlier, near.before > first_inside, near.after < first_inside) AS refutes_inside
    FROM (
        SELECT *, unnest(generate_series(first_number - {NEIGHBORS}, last_number + {NEIGHBORS})) AS neighbor
        FROM ({_SUSPECTS})) suspect
        JOIN lifetime_changes near ON {is_same_series("near", "suspect")} AND near.number = neighbor
    WHERE {is_in_reach("near.start_us", "suspect")} AND {is_in_reach("near.end_us", "suspect")}"""


def _measure_doubt(refutes: str) -> str:
    """Return the share of the earlier ordinary rises that meet a condition, plus that of the later ones.

    The nearest weigh most, since a replacement may lie further out.
    """
    shares = [
        f"coalesce(sum(nearness * {refutes}::INT) FILTER ({side}) / sum(nearness) FILTER ({side}), 0)"
        for side in ("is_ordinary AND is_earlier", "is_ordinary AND NOT is_earlier")
    ]
    return " + ".join(shares)


_MEASURES = f"""
    SELECT * EXCLUDE (
            step, rate, is_inside, is_ordinary, is_earlier, is_large, nearness, height, refutes_ends, refutes_inside),
        -min(step) FILTER (is_inside) AS depth, -min(step) AS deepest_nearby,
        max(height) FILTER (is_inside) AS overshoot,
        max(step) FILTER (is_inside) AS leap, max(rate) FILTER (is_inside) AS leap_rate,
        median(rate) FILTER (is_ordinary) AS pace, max(rate) FILTER (is_ordinary AND NOT is_large) AS top_small_rate,
        list(struct_pack(step, rate)) FILTER (is_ordinary AND is_large) AS large_rises,
        {_measure_doubt("refutes_ends")} AS doubt_of_ends, {_measure_doubt("refutes_inside")} AS doubt_of_inside
    FROM ({_SURROUNDINGS}) GROUP BY ALL"""

# A leap that a fall nearby may undo does not show how fast the meter can count.
_EVIDENCE = f"""
    SELECT *, end_us - start_us AS duration_us, greatest(abs(value), {_MODULUS}) AS level,
        last_number - first_number < {_SHORT_CHANGES} AS is_short,
        greatest(top_small_rate, list_max([
            large.rate FOR large IN large_rises
            IF large.rate <= 100 * pace OR large.step BETWEEN 2 * deepest_nearby AND pace * {2 * YEAR_US}
        ])) AS top_pace
    FROM ({_MEASURES})"""

_IS_TINY_FALL = f"(depth <= if(pace IS NULL, level / 1000, least(pace * {HOUR_US}, level / 10)))"
_IS_TOO_FAST = "net / duration_us > 10 * top_pace"
_IS_TOO_MUCH = f"{_IS_TOO_FAST} AND net > pace * {MONTH_US}"
# A new meter passes the old one's level too, but in ordinary steps.
_RETURNS_ABRUPTLY = f"leap >= depth / 2 OR (duration_us <= {DAY_US} AND leap_rate > 10 * pace)"
# The good readings between two dips look like a spike, and those between two spikes like a dip. The ordinary rises
# around them tell which level is right. Where they do not, as beside a replacement, only a short glitch is believed.
_IS_PLAUSIBLE = f"is_short OR (({_IS_TOO_MUCH}) IS NOT TRUE AND (overshoot <= 0 OR duration_us <= {DAY_US}))"
_HAS_GOOD_ENDS = f"""
    CASE WHEN doubt_of_ends < 0.25 AND doubt_of_inside >= 0.5 THEN {_IS_PLAUSIBLE}
        WHEN leaves_briefer_level THEN false
        WHEN doubt_of_ends < 0.25 THEN is_short
        WHEN doubt_of_ends < doubt_of_inside THEN is_short AND NOT {_IS_TOO_FAST}
        ELSE doubt_of_ends = doubt_of_inside AND last_number = first_number + 1 AND NOT {_IS_TOO_FAST} END"""
_IS_GLITCH = f"kind = 'glitch' AND NOT {_IS_TINY_FALL} AND ({_RETURNS_ABRUPTLY}) AND {_HAS_GOOD_ENDS}"

# Less evidence is needed against a rise from a reading that is doubtful itself.
_IS_UNKNOWN = f"""
    CASE kind WHEN 'fall' THEN NOT {_IS_TINY_FALL}
        WHEN 'half turn' THEN NOT {_IS_TINY_FALL} AND (net + {_MODULUS}) / duration_us > 3 * top_pace
        WHEN 'rebound' THEN coalesce({_IS_TOO_FAST} AND net > pace * {SHORT_US}, net > level / 500)
        WHEN 'start' THEN coalesce({_IS_TOO_FAST} AND net > pace * {SHORT_US}, net > 100 AND duration_us <= {SHORT_US})
        WHEN 'rise' THEN {is_impossible_rise("net")}
        ELSE {_IS_TOO_MUCH} END"""
_RATE = f"""
    CASE WHEN {_IS_UNKNOWN} THEN NULL
        WHEN kind = 'half turn' AND NOT {_IS_TINY_FALL} THEN (net + {_MODULUS}) / duration_us
        ELSE net / duration_us END"""

# A glitch ends at the first return that lasts, and that the rises around it contradict least.
_FINDINGS = f"""
    SELECT *, {_RATE} AS rate
    FROM ({_EVIDENCE}) WHERE if(kind = 'glitch', {_IS_GLITCH}, net < 0 OR {_IS_UNKNOWN})
    QUALIFY row_number() OVER (
        PARTITION BY device, name, kind, first_number
        ORDER BY rate IS NULL, is_soon_undone, doubt_of_ends, last_number) = 1"""

# A reading is put on the line of the longest verdict that has it inside. The two spans that meet at a reading agree
# on that, so they add up even where a dip and a spike overlap.
_VERDICTS = f"""
    SELECT device, name, span_number,
        arg_max(line, (span_number > first_span, last_span - first_span, first_span)) AS opening,
        arg_max(line, (span_number < last_span, last_span - first_span, first_span)) AS closing
    FROM (
        SELECT device, name, first_span, last_span, struct_pack(before, start_us, pace, rate) AS line,
            unnest(generate_series(first_span, last_span)) AS span_number
        FROM ({_FINDINGS}))
    GROUP BY ALL"""
_BRIDGED_RISE = """
    closing.before - opening.before
    + closing.rate * (epoch_us(next_ts) - closing.start_us) - opening.rate * (epoch_us(ts) - opening.start_us)"""

LIFETIME_SPANS = f"""
    WITH lifetime_spans AS MATERIALIZED ({COUNTER_SPANS}),
        lifetime_changes AS MATERIALIZED ({_CHANGES}),
        lifetime_eventful AS MATERIALIZED ({_EVENTFUL_CHANGES})
    SELECT span.device, span.name, ts, next_ts, false AS is_fall, wraps,
        CASE WHEN verdict.span_number IS NULL THEN if(wraps OR NOT span.is_fall, rise, NULL)
            WHEN opening.start_us = closing.start_us OR abs({_BRIDGED_RISE}) <= opening.pace * {DAY_US}
            THEN {_BRIDGED_RISE} END AS rise
    FROM lifetime_spans span
        LEFT JOIN ({_VERDICTS}) verdict ON {is_same_series("verdict", "span")}
            AND verdict.span_number = span.span_number"""
"""A SELECT of the spans, as `counter_macro.py` describes them."""
