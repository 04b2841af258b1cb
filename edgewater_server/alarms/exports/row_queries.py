"""The queries that compare the rows of an export with the records of what was sent.

A row's id is a hash of its content, followed by a number from the second on: `HASH`, `HASH-2`, `HASH-3`. If a table has
N equal rows, and the numbers up to E have ended, then those rows have the numbers E + 1 to E + N. So an id depends
neither on the file that a row is in nor on the order of reading, and a row that returns to the table gets a new one.
"""

# ruff: noqa: S608 - names are quoted, and the export's condition is trusted

from typing import NamedTuple

import pyarrow as pa

from edgewater_server.alarms.definition.config_types import ResultExport
from edgewater_server.alarms.receivers.destinations import Destination
from lake.query.engine import QueryLimits
from lake.snapshots.snapshot_read import SnapshotRead
from lake.tables.own_tables import has_provenance
from lake.tables.row_regions import region_condition
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.regions import AFTER_ALL, EVERYTHING, Region, Span, merge_spans

from .export_source import NO_TIME_US, ExportSource
from .sent_records import (
    DELETION_PREFIX,
    HOLD_PREFIX,
    ID_COLUMN,
    SENT_ROWS,
    SENT_SCHEMA,
    TIME_COLUMN,
    UNSTORED_ROWS,
    Mark,
    SentRecords,
)

HASH_LENGTH = 32

RECORD_HASH = f"left(id, {HASH_LENGTH})"
RECORD_NUMBER = f"coalesce(TRY_CAST(substr(id, {HASH_LENGTH + 2}) AS BIGINT), 1)"


class FoundRows(NamedTuple):
    """The unsent `rows` of a region. It `is_intact` if each of its records has its row, so that none has ever left."""

    rows: pa.Table
    is_intact: bool


def build_export_query(result: ResultExport) -> str:
    """Return a query for all rows that `result` sends."""
    # The line break ends a comment that the user's condition may have.
    return f"FROM {quote_identifier(result.table)} WHERE ({result.where}\n)"


def format_row_hash(table: str) -> str:
    """Return SQL for the hash of a row of `table`, which the query calls `edgewater_row`."""
    # Nulls are left out of the hash, so that adding a column does not change the ids of existing rows.
    return f"md5({quote_literal(table)} || json_merge_patch('{{}}', to_json(edgewater_row)))"


def format_time_condition(region: Region) -> str:
    """Return SQL that is true for the records in `region`, which is not empty."""
    spans = (f"row_time_us >= {span.start} AND row_time_us < {span.end}" for span in region)
    # The separate lower bound lets DuckDB skip row groups.
    return f"row_time_us >= {region[0].start} AND ({' OR '.join(spans)})"


class RowQueries:
    """Queries `source`, and both the stored and the unstored records. Each method raises RejectError if that fails."""

    def __init__(self, source: ExportSource, where: str, destination: Destination, records: SentRecords) -> None:
        self.source = source
        self._where = where
        self._destination = destination
        self._records = records

    @property
    def order_column(self) -> str | None:
        """The timestamp column by which a table's unsent rows are sorted."""
        timestamps = [column.name for column in self.source.columns if column.type == "timestamp"]
        return None if self.source.is_view else min(timestamps, key=lambda name: name != "ts", default=None)

    @property
    def adoption_scope(self) -> str:
        """Which rows `find_adoptions()` covers. An edit that makes a plain step a stored one widens it."""
        return "rows" if self.source.can_end else "copies"

    def find_unsent(self, region: Region, sent_region: Region, limit: int) -> FoundRows:
        """Return the oldest rows in `region` that are not finished according to the records in `sent_region`."""
        names = [quote_identifier(column.name) for column in self.source.columns]
        order = names
        if self.order_column is not None:
            arrival = ["device", "epoch", "seq", '"row"'] if has_provenance(self.source.columns) else []
            order = [quote_identifier(self.order_column), *arrival, "edgewater_position"]

        records = "FROM edgewater_records"
        in_region = "true" if region == EVERYTHING else format_time_condition(region)
        # The first result row counts the records without a row, which saves hashing the region again for deletions.
        result = self._run(f"""
            WITH edgewater_records AS MATERIALIZED (
                SELECT id, table_name, row_time_us, answer, destination, destinations
                FROM ({self._select_records(sent_region)})
            ), edgewater_identified AS MATERIALIZED ({self._select_identified(region, records)})
            SELECT {", ".join(names)}, {ID_COLUMN}, {TIME_COLUMN}, edgewater_missing FROM (
                FROM edgewater_identified ANTI JOIN ({self._select_finished(records)}) USING ({ID_COLUMN})
                UNION ALL BY NAME
                SELECT count(*) AS edgewater_missing
                FROM (SELECT id {records} WHERE table_name IS NOT NULL AND {in_region})
                ANTI JOIN (SELECT {ID_COLUMN} AS id FROM edgewater_identified) USING (id)
            )
            ORDER BY {TIME_COLUMN} NULLS FIRST, {", ".join(order)}, edgewater_number LIMIT {limit + 1}""")
        is_intact = not result["edgewater_missing"][0].as_py()
        return FoundRows(result.drop_columns("edgewater_missing").slice(1), is_intact)

    def find_time_after(self, region: Region, rows: int) -> int:
        """Return a time before which `region` has at least that many of the export's rows, or else all of them."""
        times = f"SELECT {self.source.time_us} AS time_us {self._select_rows(region, self._where)}"
        time_us: int | None = self._run(f"SELECT max(time_us) FROM ({times} ORDER BY 1 LIMIT {rows})")[0][0].as_py()
        return AFTER_ALL if time_us is None else time_us + 1

    def count_unsent(self, region: Region, sent_region: Region) -> int:
        """Return how many rows `find_unsent()` would find without a limit."""
        records = self._select_records(sent_region)
        sql = f"""SELECT count(*) {self._select_identified(region, records)}
            ANTI JOIN ({self._select_finished(records)}) USING ({ID_COLUMN})"""
        count: int = self._run(sql)[0][0].as_py()
        return count

    def find_ends(self, region: Region, times_us: list[int] | None = None, condition: str = "true") -> pa.Table:
        """Return the records that end the copies which have left `region`, or only these times in it.

        The column `remaining` has the number of copies that are still there, and `keyed` that of the ending ones whose
        key is known. One of a row's records must fulfil `condition`.
        """
        at_times = "IS NOT NULL"
        if times_us is not None:
            at_times = f"IN (SELECT unnest({quote_literal(str(times_us))}::JSON::BIGINT[]))"
        # A row from before the time column was added has its record under another of its times.
        rows = merge_spans((*region, Span(NO_TIME_US, AFTER_ALL)))
        copies = self._count_copies(rows, f"{self.source.time_us} {at_times} OR {self.source.time_us} = {NO_TIME_US}")
        return self._run(f"""
            SELECT {_format_id("hash", "highest - coalesce(copies, 0)")} AS id, recorded_us AS row_time_us,
                coalesce(copies, 0) AS remaining, if(has_key, highest - coalesce(copies, 0) - ended, 0) AS keyed
            FROM (
                SELECT {RECORD_HASH} AS hash, max({RECORD_NUMBER}) AS highest, max(row_time_us) AS recorded_us,
                    max(if(answer = '{Mark.ENDED}', {RECORD_NUMBER}, 0)) AS ended, count(row_key) > 0 AS has_key
                FROM ({self._select_records(region)}) WHERE table_name IS NOT NULL AND row_time_us {at_times}
                GROUP BY hash HAVING bool_or({condition})
            )
            LEFT JOIN ({copies}) USING (hash)
            WHERE highest - coalesce(copies, 0) > ended""")

    def has_records(self, region: Region) -> bool:
        """Return True if a row of the table in `region` has a record. Unlike `find_ends()`, this reads no row."""
        sql = f"SELECT 1 FROM ({self._select_records(region)}) WHERE table_name IS NOT NULL LIMIT 1"
        return bool(self._run(sql).num_rows)

    def count_unadopted(self) -> int:
        """Return the number of the receiver's records that name no table, or 0 if this table has adopted its own."""
        sql = f"""SELECT count(*) FILTER (table_name IS NULL) AS unnamed,
                max(TRY_CAST(split_part(id, ' ', 1) AS BIGINT))
                    FILTER (answer = '{Mark.UPGRADED}' AND ends_with(id, '{self.adoption_scope}')) AS seen
            FROM ({self._select_records(EVERYTHING)}) WHERE table_name IS NULL OR answer = '{Mark.UPGRADED}'"""
        (counts,) = self._run(sql).to_pylist()
        return 0 if counts["unnamed"] <= (counts["seen"] or 0) else int(counts["unnamed"])

    def find_adoptions(self, limit: int) -> pa.Table:
        """Return a record for each copy of up to `limit` different rows whose records name no table."""
        records = self._select_records(EVERYTHING)
        # A row that has no copy and cannot end needs no second record.
        return self._run(f"""
            SELECT {_format_id("hash", "number")} AS id, row_time_us, destination, destinations
            FROM (
                SELECT hash, row_time_us, unnest(range(1, copies + 1)) AS number
                FROM (
                    SELECT * FROM ({self._count_copies(EVERYTHING, "true")})
                    WHERE copies > {0 if self.source.can_end else 1}
                        AND hash IN (SELECT id FROM ({records}) WHERE table_name IS NULL)
                        AND hash NOT IN (
                            SELECT {RECORD_HASH} FROM ({records})
                            WHERE table_name IS NOT NULL AND answer != '{Mark.OFFERED}'
                        )
                    LIMIT {limit}
                )
            )
            JOIN (SELECT DISTINCT id AS hash, destination, destinations FROM ({records}) WHERE table_name IS NULL)
            USING (hash)""")

    def _select_identified(self, region: Region, records: str) -> str:
        """Return the FROM clause of the selected rows with their ids."""
        rows = f"""SELECT *, {format_row_hash(self.source.table)} AS edgewater_hash,
                {self.source.time_us} AS {TIME_COLUMN}, row_number() OVER () AS edgewater_position
            {self._select_rows(region, self._where)}"""
        # Few rows have copies, and numbering all of them would sort the region by its hashes.
        copies = """SELECT edgewater_position,
                row_number() OVER (PARTITION BY edgewater_hash ORDER BY edgewater_position) AS edgewater_copy
            FROM edgewater_hashed
            WHERE edgewater_hash IN (SELECT edgewater_hash FROM edgewater_hashed GROUP BY ALL HAVING count(*) > 1)"""
        numbered = f"""WITH edgewater_hashed AS MATERIALIZED ({rows})
            SELECT *, coalesce(edgewater_ended, 0) + coalesce(edgewater_copy, 1) AS edgewater_number
            FROM edgewater_hashed LEFT JOIN ({copies}) USING (edgewater_position)
            LEFT JOIN ({self._select_ended(records)}) USING (edgewater_hash)"""

        return (
            f"""FROM (SELECT *, {_format_id("edgewater_hash", "edgewater_number")} AS {ID_COLUMN} FROM ({numbered}))"""
        )

    def _select_ended(self, records: str) -> str:
        """Return a query for the highest number that has ended, by hash."""
        marks = f"answer = '{Mark.ENDED}'"
        if self.source.can_end:
            # The row of a record that names no table, and that was not adopted, had left by the time of the upgrade.
            marks += f" OR answer = '{Mark.ADOPTED}' OR table_name IS NULL"
        return f"""SELECT {RECORD_HASH} AS edgewater_hash, coalesce(
                max({RECORD_NUMBER}) FILTER (answer = '{Mark.ENDED}'), if(bool_or(answer = '{Mark.ADOPTED}'), 0, 1)
            ) AS edgewater_ended
            FROM ({records}) WHERE {marks} GROUP BY edgewater_hash"""

    def _select_finished(self, records: str) -> str:
        """Return a query for the ids of the rows that this destination has had, or that all of their time have had."""
        # For the first copy of an adopted row, the older record decides, which `alarms resend` may delete.
        is_outcome = f"""answer NOT IN ('{Mark.ENDED}', '{Mark.OFFERED}')
            AND (answer != '{Mark.ADOPTED}' OR length(id) > {HASH_LENGTH})"""
        sent = f"SELECT id AS {ID_COLUMN} FROM ({records}) WHERE {is_outcome}"
        return f"""{sent} AND (destination IS NULL OR destination = {quote_literal(self._destination.label)})
            UNION ALL {sent} AND destination IS NOT NULL
            GROUP BY id HAVING count(DISTINCT destination) >= min(destinations)"""

    def _count_copies(self, region: Region, condition: str) -> str:
        return f"""SELECT hash, count(*) AS copies, max(time_us) AS row_time_us FROM (
                SELECT {format_row_hash(self.source.table)} AS hash, {self.source.time_us} AS time_us
                {self._select_rows(region, condition)}
            ) GROUP BY hash"""

    def _select_rows(self, region: Region, condition: str) -> str:
        time = find_time_axis(self.source.columns)
        is_date = any(column.name == time and column.type == "date" for column in self.source.columns)
        in_region = region_condition(region, time, None, is_date=is_date)
        return f"FROM {self.source.sql} edgewater_row WHERE ({in_region}) AND ({condition}\n)"

    def _select_records(self, region: Region, *, of_rows: bool = True) -> str:
        """Return a query for the receiver's records in `region` that name this table or none.

        They are those of rows, or else those of deletions and holds.
        """
        condition = f"""receiver = {quote_literal(self._destination.receiver)}
            AND (table_name IS NULL OR table_name = {quote_literal(self.source.table)})
            AND (starts_with(id, '{DELETION_PREFIX}') OR starts_with(id, '{HOLD_PREFIX}')) != {of_rows}"""
        if region != EVERYTHING:
            condition += f" AND {format_time_condition(region)}"

        tables = [UNSTORED_ROWS, SENT_ROWS] if SENT_ROWS in self.source.snapshot.tables else [UNSTORED_ROWS]
        return " UNION ALL ".join(
            f"SELECT {', '.join(SENT_SCHEMA.names)} FROM {table} WHERE {condition}" for table in tables
        )

    def _run(self, sql: str) -> pa.Table:
        snapshot = self.source.snapshot
        limits = QueryLimits(timezone=snapshot.timezone)
        query = snapshot.planner.prepare_query(snapshot, sql, None, limits)
        query = query._replace(relations=[*query.relations, self._records.build_relation()])
        return SnapshotRead([query], limits, snapshot.find_merged_tables).read_all()


def _format_id(row_hash: str, number: str) -> str:
    return f"if({number} = 1, {row_hash}, {row_hash} || '-' || ({number}))"
