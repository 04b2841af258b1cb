"""The SQL that limits what a verdict of `counter_increase` may look at.

A verdict on the time from a to b uses only the readings from b - max_gap to a + max_gap, which a suspect has as
`earliest_us` and `latest_us`. So a result depends only on the readings within `max_gap` of it.
"""

from lake.query.macros.series_spans import COUNTER_GAP_US

NEIGHBORS = 32
"""How many changes a verdict looks at on each side."""
HOUR_US = 3600 * 10**6
SHORT_US = 3 * HOUR_US
DAY_US = 24 * HOUR_US
WEEK_US = 7 * DAY_US
MONTH_US = 30 * DAY_US
YEAR_US = 365 * DAY_US
REACH_US = f"coalesce({COUNTER_GAP_US}, {1000 * YEAR_US})"


def is_in_reach(time_us: str, suspect: str) -> str:
    """Return the condition that the verdict on `suspect` may use a reading at `time_us`."""
    return f"coalesce({time_us} BETWEEN {suspect}.earliest_us AND {suspect}.latest_us, false)"


def is_same_series(first: str, second: str) -> str:
    return f"{first}.device IS NOT DISTINCT FROM {second}.device AND {first}.name IS NOT DISTINCT FROM {second}.name"


def is_impossible_rise(rise: str) -> str:
    """Return the condition that a meter cannot have counted `rise`, given `duration_us`, `level` and its paces.

    A machine can use more in an hour than in a month on standby, so this needs strong evidence.
    """
    return f"""
        {rise} / duration_us > 100 * top_pace AND (
            {rise} > pace * {100 * YEAR_US}
            OR (duration_us <= {SHORT_US} AND {rise} > pace * {YEAR_US} AND {rise} > level / 4)
            OR (duration_us <= {SHORT_US} AND {rise} > level AND level > pace * {WEEK_US}))"""
