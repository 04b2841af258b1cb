"""The right answers: plain DuckDB over tables in memory, with Edgewater's views written out as the manual defines them.

DuckDB's optimizer is off, so no answer comes from statistics."""

import duckdb
import pyarrow as pa

from .answers import Answer, to_answer

_END = """
    first(ts ORDER BY {order}) AS {end}_ts, first(epoch ORDER BY {order}) AS {end}_epoch,
    first(seq ORDER BY {order}) AS {end}_seq, first("row" ORDER BY {order}) AS {end}_row,
    first(value ORDER BY {order}) AS "{end}"
"""
_LATEST_FIRST = 'ts DESC, epoch DESC NULLS FIRST, seq DESC NULLS FIRST, "row" DESC NULLS FIRST'
_MINUTES = f"""
    SELECT minute, device, name, count(number) AS count, count(*) - count(number) AS nan_count, sum(number) AS sum,
        min(number) AS min, max(number) AS max, sum(number) / count(number) AS mean,
        sum((number - average) * (number - average)) AS m2,
        {_END.format(end="first", order='ts, epoch, seq, "row"')}, {_END.format(end="last", order=_LATEST_FIRST)}
    FROM (
        SELECT *, date_trunc('minute', ts) AS minute, CASE WHEN NOT isnan(value) THEN value END AS number,
            avg(number) OVER (PARTITION BY minute, device, name) AS average
        FROM aggregated WHERE value IS NOT NULL AND unset_clock IS NULL
    ) GROUP BY minute, device, name
"""
IS_AHEAD = "(ts > received_at + INTERVAL 1 MINUTE) IS TRUE"
SEEN_AT = f"CASE WHEN {IS_AHEAD} THEN received_at ELSE ts END"
_LATEST_OF = f"""
    WITH marked AS (
        SELECT *, CASE WHEN {IS_AHEAD} THEN received_at END AS ahead_at
        FROM (FROM readings UNION ALL BY NAME SELECT * EXCLUDE (value), value AS text FROM readings_text) r
        WHERE {{condition}}
        QUALIFY unset_clock IS NULL OR NOT bool_or(unset_clock IS NULL) OVER (PARTITION BY device, name)
    ), ranked AS (
        SELECT *, row_number() OVER (
            PARTITION BY device, name, text IS NULL, ahead_at IS NULL ORDER BY ahead_at DESC, {_LATEST_FIRST}) AS place
        FROM marked
    ), moments AS (
        SELECT device, name, ts, any_value(value) AS value, any_value(text) AS text,
            max(received_at) AS received_at, unset_clock, ahead_at
        FROM ranked WHERE place = 1 GROUP BY ALL
    ), others AS (
        SELECT DISTINCT ON (device, name) * FROM moments WHERE ahead_at IS NULL ORDER BY ts DESC
    ), later AS (
        SELECT a.* FROM moments a LEFT JOIN others o USING (device, name)
        WHERE a.ahead_at > coalesce(o.received_at, o.ts, '-infinity')
    )
    SELECT DISTINCT ON (device, name) * EXCLUDE (ahead_at) FROM (FROM others UNION ALL FROM later)
    ORDER BY ahead_at DESC NULLS LAST, ts DESC
"""
_MISSING_NUMBERS = f"""
    SELECT device, name FROM ({_LATEST_OF.format(condition="text IS NOT NULL")}) WHERE text = ''
    INTERSECT SELECT device, name FROM readings WHERE value IS NOT NULL
"""
_LATEST = _LATEST_OF.format(
    condition=f"""value IS NOT NULL OR (text IS NOT NULL AND NOT EXISTS (
        FROM ({_MISSING_NUMBERS}) m
        WHERE m.device IS NOT DISTINCT FROM r.device AND m.name IS NOT DISTINCT FROM r.name))"""
)
_DEVICES = """
    SELECT DISTINCT device, device AS name, NULL::VARCHAR AS site, NULL::VARCHAR AS owner, NULL::VARCHAR AS position,
        NULL::VARCHAR AS expected
    FROM (SELECT device FROM readings UNION SELECT device FROM readings_1m) WHERE device IS NOT NULL
"""


def quote(text: str) -> str:
    """Return `text` as an SQL literal."""
    return "'" + text.replace("'", "''") + "'"


class Reference:
    """The rows that a lake should have. Call `refresh_views` between a change and a query.

    The table `aggregated` has the readings that `readings_1m` counts, because retention, or a transaction that writes
    both tables, can delete different rows from each."""

    def __init__(self) -> None:
        self._connection = duckdb.connect(config={"threads": 1})
        self._connection.execute("SET TimeZone = 'UTC'; PRAGMA disable_optimizer")
        self._tables: set[str] = set()

    def close(self) -> None:
        self._connection.close()

    def query(self, sql: str) -> Answer:
        return to_answer(self.query_arrow(sql))

    def query_arrow(self, sql: str) -> pa.Table:
        return self._connection.sql(sql).to_arrow_table()

    def append(self, table: str, rows: pa.Table) -> None:
        """Append `rows`, adding columns and widening types as needed."""
        self._connection.register("appended", rows)
        before = f"FROM {table} UNION ALL BY NAME " if table in self._tables else ""
        self._connection.execute(f"CREATE OR REPLACE TABLE {table} AS {before} FROM appended")
        self._connection.unregister("appended")
        self._tables.add(table)

    def delete(self, table: str, where: str) -> None:
        if table == "readings_1m":
            table, where = "aggregated", where.replace("minute", "date_trunc('minute', ts)")
        self._connection.execute(f"DELETE FROM {table} WHERE {where}")

    def refresh_views(self) -> None:
        """Compute `readings_1m`, `devices`, `wide` and `latest` from the rows."""
        views = {"readings_1m": _MINUTES, "devices": _DEVICES, "wide": self._wide_sql(), "latest": _LATEST}
        for name, sql in views.items():
            self._connection.execute(f"CREATE OR REPLACE TABLE {name} AS {sql}")

    def _wide_sql(self) -> str:
        numbers, texts = (
            {name for (name,) in self.query(f"SELECT DISTINCT name FROM {table} WHERE name IS NOT NULL").rows}
            for table in ("readings", "readings_text")
        )
        sources = {name: ("number", name) for name in numbers}
        sources |= {f"{name}_text" if name in numbers else name: ("text", name) for name in texts}
        columns = "".join(
            f", first({kind} ORDER BY {_LATEST_FIRST}) FILTER (name = {quote(name)} AND {kind} IS NOT NULL)"
            f' AS "{column}"'
            for column, (kind, name) in sorted(sources.items())
        )
        return f"""
            SELECT device, ts{columns}
            FROM (SELECT *, value AS number FROM readings
                  UNION ALL BY NAME SELECT * EXCLUDE (value), value AS text FROM readings_text)
            GROUP BY device, ts
        """
