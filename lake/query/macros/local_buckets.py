"""Make `time_bucket()` follow the reader's time zone, as `date_trunc()` and casts do. DuckDB's own counts in UTC.

A macro of that name in a schema of its own comes first in the reader's search path. A view looks in the schema `main`
first, where a second macro leads to DuckDB's function. So rollups and views in UTC keep their buckets. A view with
another zone is created in the macro's schema.
"""

from lake.query.macros.definitions import MACRO_NAMES
from lake.query.macros.local_clock import (
    DUCKDB_BUCKET,
    SESSION_ZONE,
    follows_clock,
    matches_utc_windows,
    short_window_offset,
    subtract_elapsed,
    window_start,
)
from lake.query.syntax.analysis import may_call

LOCAL_SCHEMA = "local_time"

_HAS_ZONE = "typeof({}) = 'TIMESTAMP WITH TIME ZONE'".format


def _local_bucket(offset: str) -> str:
    return f"""cast_to_type(CASE WHEN {follows_clock("width")}
        THEN {window_start(f"{DUCKDB_BUCKET}(width, t::TIMESTAMP, {offset})", SESSION_ZONE)}
        ELSE {DUCKDB_BUCKET}(width, t::TIMESTAMPTZ, {short_window_offset(SESSION_ZONE)} + {offset}) END, t)"""


# Typed overloads cannot be used, because DuckDB does not resolve them for an argument such as max(ts). Every branch of
# a CASE must be valid for all types, hence the casts. The optimizer removes the branches that do not apply.
CREATE_LOCAL_BUCKETS = f"""
    CREATE MACRO main.time_bucket(width, t) AS {DUCKDB_BUCKET}(width, t),
        (width, t, origin) AS {DUCKDB_BUCKET}(width, t, origin);
    CREATE SCHEMA local_time;
    CREATE MACRO local_time.time_bucket(width, t) AS CASE
        WHEN {_HAS_ZONE("t")} AND NOT ({matches_utc_windows("width", SESSION_ZONE)})
        THEN {_local_bucket("INTERVAL 0 HOUR")} ELSE {DUCKDB_BUCKET}(width, t) END,
    (width, t, origin) AS CASE
        WHEN {_HAS_ZONE("t")} AND typeof(origin) = 'INTERVAL' THEN {_local_bucket("origin::INTERVAL")}
        ELSE {DUCKDB_BUCKET}(width, t, origin) END;
    CREATE MACRO local_time.hop(rows, every, length) AS TABLE SELECT *, unnest(CASE
        WHEN {_HAS_ZONE("ts")} AND {follows_clock("every")} THEN cast_to_type([
            {window_start("edgewater_step", SESSION_ZONE)} FOR edgewater_step IN generate_series(
                {DUCKDB_BUCKET}(every, ts::TIMESTAMP - length) + every, {DUCKDB_BUCKET}(every, ts::TIMESTAMP), every)
            ], [ts + every])
        WHEN {_HAS_ZONE("ts")} THEN cast_to_type(generate_series(
            time_bucket(every, {subtract_elapsed("ts", "length")}) + every, time_bucket(every, ts::TIMESTAMPTZ), every
            ), [ts + every])
        ELSE generate_series(time_bucket(every, ts - length) + every, time_bucket(every, ts), every)
        END) AS window_start FROM query_table(rows)
"""  # noqa: S608 - constants
"""The statements that prepare an instance. A third argument of `time_bucket()` is an origin, a zone, or an offset,
which is local. `hop` has to step by the same clock as its buckets."""
USE_LOCAL_BUCKETS = "SET search_path = 'local_time,main'"
"""The statement that prepares a connection."""


def needs_local_buckets(sql: str, timezone: str) -> bool:
    """Return True if `sql` may call `time_bucket()`, itself or through a macro, in a zone other than UTC."""
    return timezone != "UTC" and ("time_bucket" in sql.lower() or may_call(sql, MACRO_NAMES))
