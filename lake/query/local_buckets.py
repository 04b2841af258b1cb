"""Make `time_bucket()` follow the reader's time zone, as `date_trunc()` and casts do. DuckDB's own counts in UTC.

Buckets of more than an hour follow the local clock, so `INTERVAL 24 HOUR` is a calendar day in summer as well. Shorter
ones keep their length, so that the hour which repeats in autumn is not merged.

A macro of that name in a schema of its own comes first in the reader's search path. A view looks in the schema `main`
first, where a second macro leads to DuckDB's function. So rollups and the views of jobs keep their buckets.
"""

from __future__ import annotations

from lake.query.macros import uses_macros

__all__ = ["CREATE_LOCAL_BUCKETS", "USE_LOCAL_BUCKETS", "needs_local_buckets"]

_BUCKET = "system.main.time_bucket"
_ZONE = "current_setting('TimeZone')"
_HAS_ZONE = "typeof(t) = 'TIMESTAMP WITH TIME ZONE'"
_IS_LONG = "::INTERVAL > INTERVAL 1 HOUR"

# Typed overloads cannot be used, because DuckDB does not resolve them for an argument such as max(ts). Every branch of
# a CASE must be valid for all types, hence the casts. The optimizer removes the branches that do not apply.
CREATE_LOCAL_BUCKETS = f"""
    CREATE MACRO main.time_bucket(width, t) AS {_BUCKET}(width, t), (width, t, origin) AS {_BUCKET}(width, t, origin);
    CREATE SCHEMA local_time;
    CREATE MACRO local_time.time_bucket(width, t) AS CASE
        WHEN NOT {_HAS_ZONE} THEN {_BUCKET}(width, t)
        WHEN width{_IS_LONG} THEN cast_to_type({_BUCKET}(width, t::TIMESTAMP), t)
        ELSE cast_to_type({_BUCKET}(width, t::TIMESTAMPTZ, {_ZONE}), t) END,
    (width, t, origin) AS CASE
        WHEN NOT ({_HAS_ZONE} AND typeof(origin) = 'INTERVAL') THEN {_BUCKET}(width, t, origin)
        WHEN width{_IS_LONG} THEN cast_to_type({_BUCKET}(width, t::TIMESTAMP, origin::INTERVAL), t)
        ELSE cast_to_type({_BUCKET}(width, t::TIMESTAMPTZ - origin::INTERVAL, {_ZONE}) + origin::INTERVAL, t) END;
    CREATE MACRO local_time.hop(rows, every, length) AS TABLE SELECT *, unnest(CASE
        WHEN every{_IS_LONG} THEN cast_to_type(generate_series(
            {_BUCKET}(every, ts::TIMESTAMP - length) + every, {_BUCKET}(every, ts::TIMESTAMP), every), [ts + every])
        ELSE generate_series(time_bucket(every, ts - length) + every, time_bucket(every, ts), every)
        END) AS window_start FROM query_table(rows)
"""  # noqa: S608 - constants
"""The statements that prepare an instance. A third argument of `time_bucket()` is an origin, a zone, or an offset,
which is local. `hop` has to step by the same clock as its buckets."""
USE_LOCAL_BUCKETS = "SET search_path = 'local_time,main'"
"""The statement that prepares a connection."""


def needs_local_buckets(sql: str, timezone: str) -> bool:
    """Return True if `sql` may call `time_bucket()`, itself or through a macro, in a zone other than UTC."""
    return timezone != "UTC" and ("time_bucket" in sql.lower() or uses_macros([sql]))
