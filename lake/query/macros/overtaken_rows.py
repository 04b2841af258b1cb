"""The SQL that skips the rows which a counter's clock, or a wrong zone, dated ahead before it was corrected.

A row is *overtaken* if it is ahead of its `received_at`, and a row of its series that arrived later is dated between
its receipt and its time. It would lie among newer and higher readings, where it looks like a restart. A clock that
stays fast overtakes nothing, and neither does a row without `received_at`.

Guarantees: whether a row is overtaken depends only on the rows within the longest span before it.
"""

# ruff: noqa: S608 - the SQL is put together from constants

from lake.tables.future_rows import IS_AHEAD_SQL


def skip_overtaken_rows(rows: str, gap_us: str) -> str:
    """Return a SELECT of the `rows` that no row has overtaken within `gap_us`, which is SQL and may be NULL.

    The rows need `device`, `name`, `ts` and `received_at`, and keep all their columns.
    """
    # Most series have no row that is ahead, and are not sorted for this.
    periods = f"""
        SELECT device, name, min(received_at) AS first_ts, max(ts) AS last_ts
        FROM counter_arrivals WHERE {IS_AHEAD_SQL} GROUP BY device, name"""
    candidates = f"""
        SELECT arrival.device, arrival.name, ts, received_at, {IS_AHEAD_SQL} AS is_ahead,
            greatest(least(epoch_us(ts) - epoch_us(received_at), {gap_us}), 0) AS lead_us
        FROM counter_arrivals arrival JOIN ({periods}) period ON {_is_same("arrival", "period", "device", "name")}
        WHERE ts BETWEEN first_ts AND last_ts AND isfinite(ts) AND isfinite(received_at)"""
    overtaken = f"""
        FROM ({candidates})
        QUALIFY is_ahead AND received_at < max(received_at) OVER (
            PARTITION BY device, name ORDER BY epoch_us(ts) RANGE BETWEEN lead_us PRECEDING AND 1 PRECEDING)"""
    return f"""
        WITH counter_arrivals AS MATERIALIZED ({rows})
        FROM counter_arrivals arrival ANTI JOIN ({overtaken}) overtaken
            ON {_is_same("arrival", "overtaken", "device", "name", "ts", "received_at")}"""


def _is_same(first: str, second: str, *columns: str) -> str:
    return " AND ".join(f"{first}.{column} IS NOT DISTINCT FROM {second}.{column}" for column in columns)
