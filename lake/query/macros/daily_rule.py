"""The SQL with which `counter_increase` counts a counter that is declared to restart once a day.

The rule does not read the clock, so it works for any hour of the reset and in any zone. These terms are used:

- A *change* is a span in which the value changes. A *leap* is a change that more than doubles the value.
- A *jump* is a fall, a leap, or the *return* to the value before a recent fall.
- A *disturbance* is a run of jumps that belong together. It begins at a *level* and ends at an *outcome*.

Ordinary rises always count. A disturbance that leaves the counter below half of its level is a restart, however many
steps it has. If the counter leaps back, it was a glitch, or a reset with much use after it. It is taken for the reset
unless there is evidence against that, above all a restart less than a day away. A glitch counts its net rise.

Guarantees: a verdict on the time from a to b uses only the readings from b - max_gap to a + max_gap, which the planner
relies on. Disturbances do not overlap, so the rises between two restarts add up to the difference of the readings.

Limits: the work is a few sorts, even if every other reading falls.
"""

# ruff: noqa: S608 - the SQL is put together from constants

from lake.query.macros.counter_spans import COUNTER_SPANS
from lake.query.macros.series_spans import COUNTER_GAP_US

_HOUR_US = 3600 * 10**6
_HALF_DAY_US = 12 * _HOUR_US
_SHORTEST_DAY_US = 23 * _HOUR_US
_LONGEST_DAY_US = 25 * _HOUR_US
_LINK_US = 4 * _HOUR_US
"""Two jumps belong together only if both lie within this time."""
_MARGIN_US = 2 * _LINK_US
"""The readings within this time of a disturbance decide where it begins and ends."""
_LONGEST_US = _LONGEST_DAY_US - _MARGIN_US
"""The longest disturbance of which both ends can be seen from within it, with the shortest `max_gap`."""
_REACH_US = f"coalesce({COUNTER_GAP_US}, {1000 * 365 * _LONGEST_DAY_US})"
_SERIES = "series AS (PARTITION BY device, name ORDER BY start_us)"

GAP_IS_TOO_SHORT = f"{COUNTER_GAP_US} < {_LONGEST_DAY_US}"
"""The condition that `max_gap` is shorter than the time from one reset to the next can be."""

# A reset from above half of `rollover` looks like an overflow, but the counter was not about to reach the modulus.
_OVERFLOWS = f"""
    wraps AND coalesce(rollover::DOUBLE - value <= 4 * (value - lag(value) OVER series)
        AND epoch_us(next_ts) - epoch_us(lag(ts) OVER series) <= {_LINK_US}, false)"""
# A tolerance of 0.1 does not excuse a reset from 0.1 to 0.
_IS_FALL = "is_fall OR (glitches AND next_value < least(value, value / 2))"

_SPANS = f"""
    SELECT * REPLACE (CASE WHEN wraps THEN rise WHEN is_fall THEN next_value ELSE next_value - value END AS rise)
    FROM (
        SELECT * REPLACE ({_OVERFLOWS} AS wraps, {_IS_FALL} AS is_fall),
            epoch_us(lead(next_ts) OVER series) AS next_reading_us,
            epoch_us(first_value(ts) OVER (series RANGE to_microseconds({_LONGEST_US}) PRECEDING)) AS recorded_since_us
        FROM ({COUNTER_SPANS}) WINDOW series AS (PARTITION BY device, name ORDER BY ts))"""

_CHANGES = """
    SELECT device, name, span_number, value, next_value, next_reading_us, recorded_since_us,
        epoch_us(ts) AS start_us, epoch_us(next_ts) AS end_us, is_fall AND NOT wraps AS is_fall,
        NOT wraps AND (is_fall OR next_value > greatest(value, 2 * value)) AS is_abrupt
    FROM counter_daily_spans WHERE glitches AND next_ts IS NOT NULL AND next_value <> value"""

# A dip can begin in several falls, of which the first is the highest. It can also follow a spike, which is higher yet.
_RECENTLY = f"(series RANGE {_LINK_US} PRECEDING)"
_CHANGES_IN_CONTEXT = f"""
    SELECT *, row_number() OVER series AS number,
        max(if(is_fall, value, NULL)) OVER {_RECENTLY} AS highest_lost,
        last_value(if(is_fall, value, NULL) IGNORE NULLS) OVER {_RECENTLY} AS last_lost,
        lag({{start_us: start_us, rise: next_value - value, is_abrupt: is_abrupt}}) OVER series AS previous,
        lead({{start_us: start_us, end_us: end_us, rise: next_value - value, is_abrupt: is_abrupt}})
            OVER series AS following
    FROM ({_CHANGES}) WINDOW {_SERIES}"""

_IS_RETURN = f"""
    ((value < highest_lost AND highest_lost <= next_value) OR (value < last_lost AND last_lost <= next_value))
    AND end_us - start_us <= {_LINK_US}"""
_JUMPS = f"""
    SELECT *, coalesce({_IS_RETURN}, false) AS is_return FROM ({_CHANGES_IN_CONTEXT})
    WHERE is_abrupt OR is_return"""

# A return that holds for a second reading has ended its dip.
_FOLLOWS_DIRECTLY = """
    number = lag(number) OVER series + 1 AND NOT (lag(is_return) OVER series AND start_us > lag(end_us) OVER series)"""
# The counter can rise within a dip or on top of a spike, so ordinary rises do not separate a jump from its undoing.
_UNDOES_LEAP = """
    next_value > 0 AND value - next_value BETWEEN value / 2 AND lag(next_value - value) OVER series * (1 + 1e-9)"""
_CONTINUES = f"""
    end_us - lag(start_us) OVER series <= {_LINK_US} AND (({_FOLLOWS_DIRECTLY}) OR is_return OR ({_UNDOES_LEAP}))"""

# Many inverters are silent from dusk until their reset or until dawn, so a fall in a long span is dated near its end.
_FALL = f"""{{
    span: span_number, start_us: start_us, end_us: end_us,
    not_before_us: greatest(start_us, end_us - {2 * _HOUR_US})}}"""
_DEEP_FALL = f"if(is_fall AND next_value < value / 2, {_FALL}, NULL)"

# As a window, DuckDB's `count(*) FILTER` takes quadratic time.
_GROUPED_JUMPS = f"""
    SELECT *, sum((continues IS NOT TRUE)::INT) OVER (series ROWS UNBOUNDED PRECEDING) AS disturbance
    FROM (
        SELECT *, {_CONTINUES} AS continues,
            lag(if(is_abrupt, start_us, NULL) IGNORE NULLS) OVER series AS earlier_jump_us,
            lag({_DEEP_FALL} IGNORE NULLS) OVER series AS earlier_fall,
            lead({_DEEP_FALL} IGNORE NULLS) OVER series AS later_fall
        FROM ({_JUMPS}) WINDOW {_SERIES})
    WINDOW {_SERIES}"""


def _pick(aggregate: str, *columns: str) -> str:
    """Return the select list with the `columns` of a disturbance's first (`arg_min_null`) or last jump."""
    return ", ".join(f"{aggregate}({column}, span_number) AS {column}" for column in columns)


# The closing value is the day's last. A fall from below the level begins in a dip, and the higher ones end spikes.
_DISTURBANCES = f"""
    SELECT device, name, min(number) AS first_number, max(number) AS last_number,
        min(span_number) AS first_span, max(span_number) AS last_span, min(start_us) AS start_us, max(end_us) AS end_us,
        any_value(level) AS level, arg_max(next_value, span_number) AS outcome, max(next_value) AS highest,
        min(next_value) FILTER (is_fall) AS lowest, max(next_value - value) AS largest_rise,
        min(value) FILTER (is_fall AND value >= level) AS closing_value, count_if(next_value < value / 2) AS deep_falls,
        min({_FALL}) FILTER (is_fall) AS first_fall, max({_FALL}) FILTER (is_fall) AS last_fall,
        {_pick("arg_min_null", "previous", "earlier_jump_us", "earlier_fall", "recorded_since_us")},
        {_pick("arg_max_null", "following", "later_fall", "next_reading_us")}
    FROM (
        SELECT *, first_value(value) OVER (PARTITION BY device, name, disturbance ORDER BY start_us) AS level
        FROM ({_GROUPED_JUMPS}))
    GROUP BY device, name, disturbance"""

_IS_TOO_LONG = f"last_span > first_span AND end_us - start_us > {_LONGEST_US}"
_IS_DEEP = "lowest < closing_value / 2"
_STAYS_LOW = "lowest < level / 2 AND (outcome < level / 2 OR largest_rise <= level / 4)"
_PLAIN_RESTART = f"""if({_STAYS_LOW} AND NOT ({_IS_TOO_LONG}), {{
    from_us: start_us - {_MARGIN_US}, to_us: end_us + {_MARGIN_US}, level: level,
    not_before_us: first_fall.not_before_us, end_us: last_fall.end_us}}, NULL)"""

# Whatever lies beyond the reach becomes NULL here, so the verdicts below cannot use it.
_EVIDENCE = f"""
    SELECT * REPLACE (
        if(previous.start_us >= earliest_us, previous, NULL) AS previous,
        if(earlier_restart.from_us >= earliest_us, earlier_restart, NULL) AS earlier_restart,
        if(earlier_jump_us >= earliest_us, earlier_jump_us, NULL) AS earlier_jump_us,
        if(earlier_fall.start_us >= earliest_us, earlier_fall, NULL) AS earlier_fall,
        if(later_fall.end_us <= latest_us, later_fall, NULL) AS later_fall,
        if(following.end_us <= latest_us, following, NULL) AS following,
        if(later_restart.to_us <= latest_us, later_restart, NULL) AS later_restart,
        if(next_reading_us <= latest_us, next_reading_us, NULL) AS next_reading_us)
    FROM (
        SELECT *, greatest(end_us - {_REACH_US}, start_us - {2 * _LONGEST_DAY_US}) AS earliest_us,
            least(start_us + {_REACH_US}, end_us + {2 * _LONGEST_DAY_US}) AS latest_us,
            lag({_PLAIN_RESTART} IGNORE NULLS) OVER series AS earlier_restart,
            lead({_PLAIN_RESTART} IGNORE NULLS) OVER series AS later_restart
        FROM ({_DISTURBANCES}) WINDOW {_SERIES})"""


def _is_back_at(level: str) -> str:
    return f"{level} > 0 AND abs(outcome - {level}) <= {level} / 100"


def _is_impossible(value: str) -> str:
    """Return the condition that `value` is more than a year of days like today and yesterday."""
    return f"{value} > 365 * nullif(greatest(level, earlier_restart.level, 0), 0)"


_IS_LONG = f"end_us - start_us > {_LINK_US}"
_HAS_JUST_BEGUN = f"NOT {_IS_LONG} AND start_us - recorded_since_us < {_HALF_DAY_US}"
_USUAL_STEP = "1.25 * greatest(if(previous.is_abrupt, 0, previous.rise), if(following.is_abrupt, 0, following.rise), 0)"
# A reset soon after the day's use has begun loses little, and the next ordinary step regains it.
_CLIMBS_BACK = f"""
    lowest < 0.9 * closing_value AND outcome <> closing_value AND largest_rise > 0
    AND greatest(lowest, largest_rise) <= {_USUAL_STEP}"""

# The times include the spans in which the counter fell, so two real resets are never closer than the shortest day.
_TO_RESTART_US = "least(first_fall.end_us - earlier_restart.not_before_us, later_restart.end_us - last_fall.start_us)"
_TO_FALL_US = "least(first_fall.end_us - earlier_fall.not_before_us, later_fall.end_us - last_fall.start_us)"
# A day after a plain restart, the reset is due, and a dip in the afternoon must not discredit it.
_IS_SECOND_FALL = f"""
    if({_TO_RESTART_US} <= {_LONGEST_DAY_US + 2 * _HOUR_US}, {_TO_RESTART_US}, {_TO_FALL_US}) < {_SHORTEST_DAY_US}"""
# A count that moves in large steps, such as 0, 100, 0, 100, often reaches yesterday's value exactly.
_IS_COARSE = f"previous.rise > level / 10 AND start_us - previous.start_us <= {_LONGEST_DAY_US}"
_RETURNS_EXACTLY = f"{_is_back_at('level')} AND ({_IS_COARSE}) IS NOT TRUE"
_ENDS_SPIKE = f"""
    (level > 0 AND lowest >= level AND outcome <= 1.25 * level AND highest >= 5 * outcome)
    OR {_is_impossible("highest")}"""
_STEPS_BACK = f"lowest >= 0.9 * closing_value AND last_fall.end_us - last_fall.start_us < {_HOUR_US // 2}"
# A daily counter has fallen or left zero since the day before. One that has not is a lifetime total.
_IS_TOTAL = f"""
    level > 0 AND earlier_jump_us IS NULL AND (NOT {_IS_DEEP} OR earliest_us <= start_us - {2 * _LONGEST_DAY_US})"""
_IS_FIRST_TOTAL = f"""
    level <= 0 AND earlier_jump_us IS NULL AND following.rise > 0
    AND outcome / following.rise > {365 * _LONGEST_DAY_US} / (following.end_us - following.start_us)"""

# A dip that lasts for hours has been taken for a restart, and the leap that ends it is a disturbance of its own.
_DIP = f"""if(outcome < level / 2 AND NOT ({_IS_TOO_LONG}), {{
    last_number: last_number, level: closing_value, outcome: outcome, start_us: start_us, previous: previous,
    earlier_restart: earlier_restart, earlier_fall: earlier_fall, has_just_begun: {_HAS_JUST_BEGUN}}}, NULL)"""
_SEEN_FROM_US = f"end_us - {_REACH_US}"
_BEFORE_DIP_US = f"""
    CASE WHEN dip.earlier_restart.from_us >= {_SEEN_FROM_US} THEN dip.earlier_restart.not_before_us
        WHEN dip.earlier_fall.start_us >= {_SEEN_FROM_US} THEN dip.earlier_fall.not_before_us END"""
_DIP_IS_SECOND_FALL = f"least(end_us - {_BEFORE_DIP_US}, later_restart.end_us - dip.start_us) < {_SHORTEST_DAY_US}"
_DIP_IS_NOT_COARSE = f"""
    (dip.previous.rise <= dip.level / 10 AND dip.previous.start_us >= {_SEEN_FROM_US})
    OR (dip.has_just_begun AND dip.start_us - {_LONGEST_US} >= {_SEEN_FROM_US})"""
_RESUMES = f"""
    first_number = dip.last_number + 1 AND dip.start_us - {_MARGIN_US} >= {_SEEN_FROM_US}
    AND outcome >= 0.99 * dip.level AND deep_falls = 0 AND largest_rise >= dip.level / 2
    AND largest_rise > {_USUAL_STEP}
    AND (({_DIP_IS_SECOND_FALL}) OR ({_is_back_at("dip.level")} AND ({_DIP_IS_NOT_COARSE})))"""

# The first condition that holds decides. A verdict of `use` leaves the rises as they are.
_VERDICT = f"""
    CASE WHEN {_IS_TOO_LONG} THEN 'unknown'
        WHEN {_RESUMES} THEN 'resumed'
        WHEN next_reading_us IS NULL AND {_is_impossible("outcome")} THEN 'unknown'
        WHEN first_fall IS NULL THEN if({_IS_FIRST_TOTAL}, 'unknown', 'use')
        WHEN ({_STAYS_LOW}) OR ({_CLIMBS_BACK}) THEN 'restart'
        WHEN {_RETURNS_EXACTLY} THEN 'glitch'
        WHEN {_IS_TOTAL} AND outcome < level THEN 'unknown'
        WHEN {_IS_LONG} AND outcome < 0.9 * level THEN 'restart'
        WHEN {_IS_SECOND_FALL} OR {_ENDS_SPIKE} OR {_STEPS_BACK} OR {_IS_TOTAL} THEN 'glitch'
        WHEN {_HAS_JUST_BEGUN} AND (NOT {_IS_DEEP} OR largest_rise >= level * 0.75) THEN 'glitch'
        WHEN NOT {_IS_DEEP} AND next_reading_us IS NULL THEN 'unknown'
        ELSE 'restart' END"""

_VERDICTS = f"""
    SELECT device, name, verdict, start_us, end_us, closing_value, first_fall, last_fall,
        outcome - if(verdict = 'resumed', dip.level + dip.outcome, level) AS net,
        {_is_impossible("closing_value")} AS closes_with_spike,
        unnest(generate_series(first_span, last_span)) AS span_number
    FROM (
        SELECT *, {_VERDICT} AS verdict
        FROM (SELECT *, lag({_DIP}) OVER series AS dip FROM ({_EVIDENCE}) WINDOW {_SERIES}))
    WHERE verdict <> 'use'"""

# Before a restart's first fall, the counter rises to the day's closing value. Its last fall ends at the first use.
_RISE = """
    CASE WHEN verdict IS NULL THEN rise
        WHEN verdict = 'unknown' THEN NULL
        WHEN verdict IN ('glitch', 'resumed') THEN net * (epoch_us(next_ts) - epoch_us(ts)) / (end_us - start_us)
        WHEN span.span_number > last_fall.span THEN rise
        WHEN span.span_number < first_fall.span THEN
            if(closes_with_spike, NULL, least(next_value, closing_value) - least(value, closing_value))
        WHEN span.span_number = last_fall.span THEN next_value
        ELSE 0 END"""

DAILY_SPANS = f"""
    WITH counter_daily_spans AS MATERIALIZED ({_SPANS})
    SELECT span.device, span.name, ts, next_ts, wraps, {_RISE} AS rise,
        if(verdict IS NULL, is_fall, verdict = 'restart' AND span.span_number = last_fall.span) AS is_fall
    FROM counter_daily_spans span LEFT JOIN ({_VERDICTS}) judged
        ON judged.device IS NOT DISTINCT FROM span.device AND judged.name IS NOT DISTINCT FROM span.name
            AND judged.span_number = span.span_number"""
"""A SELECT of the spans of a daily counter, as `counter_macro.py` needs them."""
