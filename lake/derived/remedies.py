"""The rewrites that a refusal under retention names. Each is run in tests/component/lake/derived/test_remedies.py.

`{period}` stands for an interval that is short enough for the retention age.
"""

from lake.derived.plan import DAY_US, HOUR_US

ROLLUP = (
    "store a rollup that is grouped by time_bucket({period}, ts), and compute this from that table, which outlives "
    "the rows"
)
NO_TIME = (
    "select the ts of the first table, or the time_bucket() that the rows are grouped by; for a result over all times, "
    f"{ROLLUP}"
)
SHORTEN = f"{ROLLUP}; or shorten the window or max_gap"
DEFAULT_ZONE = "give every row a zone, as in coalesce(zone, 'UTC')"
JOIN_ZONE = "join the table that has the zone, and use its column in place of the subquery"
LIMIT_GAP = "limit the gaps that are filled, with max_gap := {period}"
SPLIT_SESSIONS = "end sessions at fixed times, with split := {period}"
BOUND_JOIN = (
    "select the time of the first table, and join the other with ASOF or on a time range, such as "
    "b.ts BETWEEN a.ts - {period} AND a.ts"
)
FULL_JOIN = (
    "compute the bucket in a subquery on each side, join on it, and select coalesce(a.start, b.start); or use LEFT JOIN"
)
GROUPING_SETS = (
    "keep the bucket in every grouping set, as in GROUP BY start, ROLLUP (device), and compute lag() and totals over "
    "all times from that table"
)
SUBQUERY = (
    "replace the subquery by a join on a time range, such as SEMI JOIN b ON b.ts BETWEEN a.ts - {period} AND a.ts; "
    f"for a value over all times, {ROLLUP}"
)
UNION = "select the time under the same name and at the same position in every part, and list the columns"
PIVOT = "name the time in the GROUP BY of PIVOT, and leave it out of the columns of UNPIVOT"
BOUND_WINDOW = (
    "order by ts with a frame such as RANGE {period} PRECEDING, or partition by time_bucket({period}, ts); for a "
    f"result over all times, {ROLLUP}"
)
DROP_NULLS = (
    "replace IGNORE NULLS by WHERE value IS NOT NULL, or limit the search, as in last_value(value IGNORE NULLS) OVER "
    "(ORDER BY ts RANGE {period} PRECEDING)"
)
ORDER_ASCENDING = "order the window by ts without DESC, and look back with lag() or PRECEDING"
LOOK_BACK = (
    "look back from the later row with lag() or ASOF, or limit the wait with a frame such as RANGE BETWEEN "
    "INTERVAL '1 microsecond' FOLLOWING AND {period} FOLLOWING, or with a join on a time range"
)
STORE_FIRST = "store the groups, windows or joined rows as a table of their own, and apply lag() or ASOF to that table"

_PERIODS_US = {"1 day": DAY_US, "1 hour": HOUR_US, "1 minute": HOUR_US // 60}
_PERIODS_PER_AGE_MIN = 6
"""A rewrite can reach three periods far, and that must be well below three quarters of the age."""


def fill_period(remedy: str, age_s: int) -> str:
    """Return a remedy with the longest usual period that a retention of `age_s` allows."""
    fitting = (name for name, length_us in _PERIODS_US.items() if _PERIODS_PER_AGE_MIN * length_us <= age_s * 1_000_000)
    return remedy.format(period=f"INTERVAL '{next(fitting, '1 second')}'")
