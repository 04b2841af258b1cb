"""SQL macros that Edgewater adds to DuckDB. Those that make regular series are in `series_macros.py`."""

from lake.query.macros.local_clock import subtract_elapsed
from lake.query.macros.series_macros import SERIES_MACROS

WINDOW_MACROS = {
    "hop": ("rows", "every", "length"),
    "session": ("rows", "gap", "key", "split"),
    "resample": ("rows", "every", "fill", "max_gap", "timezone", "since", "until"),
    "time_weighted_avg": ("rows", "every", "fill", "max_gap", "timezone", "since", "until"),
    "counter_increase": (
        "rows",
        "every",
        "max_gap",
        "timezone",
        "tolerance",
        "since",
        "until",
        "glitches",
        "rollover",
        "restarts",
    ),
    "time_in_state": ("rows", "every", "max_gap", "timezone", "since", "until"),
}
"""The parameters of the table macros whose first argument is a table or a subquery."""

MACROS = (
    """CREATE MACRO hop(rows, every, length) AS TABLE
    SELECT *, unnest(generate_series(
        time_bucket(every, ts - length) + every, time_bucket(every, ts), every)) AS window_start
    FROM query_table(rows)""",
    # `ts - lag(ts)` would count the days of the reader's calendar, which can have 23 or 25 hours.
    """CREATE MACRO session(rows, gap, key, split := NULL) AS TABLE
    SELECT * EXCLUDE (edgewater_begins, edgewater_run),
        min(ts) OVER (PARTITION BY key, edgewater_run) AS window_start
    FROM (SELECT *, sum(edgewater_begins) OVER (PARTITION BY key ORDER BY ts) AS edgewater_run
        FROM (SELECT *, coalesce(
            epoch_us(ts) - epoch_us(lag(ts) OVER (PARTITION BY key, time_bucket(split::INTERVAL, ts) ORDER BY ts))
            > epoch_us(gap::INTERVAL), true)::INT AS edgewater_begins
            FROM query_table(rows)))""",
    "CREATE MACRO approx_percentile(value, share) AS quantile_disc(value, share)",
    # The condition on `last_ts` follows from that on `minute`. Only it skips files for a view in an object store.
    f"""CREATE MACRO mean_of(reading, length, ago := '0s', minutes := 'readings_1m_partials') AS TABLE
    SELECT device, sum(sum) / sum(count) AS mean FROM query_table(minutes) WHERE name = reading
        AND minute >= {subtract_elapsed("now()", "ago", "length")} AND minute < {subtract_elapsed("now()", "ago")}
        AND (last_ts >= {subtract_elapsed("now()", "ago", "length")} OR last_ts IS NULL)
    GROUP BY device""",  # noqa: S608 - constants
    *SERIES_MACROS,
)
MACRO_NAMES = (*WINDOW_MACROS, "approx_percentile", "mean_of")
"""The macros that queries call."""


def get_macro_name(statement: str) -> str:
    """Return the name that one of the `MACROS` defines."""
    return statement[: statement.index("(")].rsplit(maxsplit=1)[-1]
