"""Find the rows of an export that one destination has not had, without reading the history of the table.

The table `edgewater_sent` decides whether a row is sent. A `Checkpoint` only saves work: together with the lake's
invalidation journal, it gives the times at which there may be unsent rows. Both tables are read only for those times.

Limits: a view has no checkpoint, nor has a condition with a subquery or the current time, because their rows can change
without a write to the table. A table without a time column is read whole at its first change after a start.
"""

from __future__ import annotations

import hashlib

import msgspec
import pyarrow as pa

from edgewater_server.alarms.definition.config_types import ResultExport
from edgewater_server.alarms.receivers.destinations import Destination
from lake.derived.slicing import find_uncommitted_region
from lake.query.engine import QueryLimits, run_query
from lake.query.syntax.determinism import is_deterministic
from lake.query.syntax.syntax_tree import walk_syntax_tree
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.saved_queries import parse_query
from lake.tables.aggregate import is_mergeable
from lake.tables.alarm_tables import ALARM_TABLES
from lake.tables.minute_view import MINUTE_US
from lake.tables.row_regions import find_row_region, region_condition
from lake.tables.schema import arrow_schema
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.records import Column
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, EVERYTHING, Region, Span, intersect_regions, merge_spans

__all__ = [
    "ID_COLUMN",
    "SENT_ROWS",
    "SENT_SCHEMA",
    "TIME_COLUMN",
    "Checkpoint",
    "UnsentRows",
    "build_export_query",
    "format_row_id",
]

SENT_ROWS = "edgewater_sent"
SENT_SCHEMA = arrow_schema(ALARM_TABLES[SENT_ROWS])
"""If the receiver has several addresses, `destination` is the one that answered, and `destinations` is their number.

`row_time_us` is the time of the exported row. Releases before 0.7 did not record it.
"""
ID_COLUMN = "edgewater_id"
TIME_COLUMN = "edgewater_time_us"
_NO_TIME_US = AFTER_ALL - 1
"""In a region, a row without a time comes last."""


def build_export_query(result: ResultExport) -> str:
    """Return a query for all rows that `result` sends."""
    # The line break ends a comment that the user's condition may have.
    return f"FROM {quote_identifier(result.table)} WHERE ({result.where}\n)"


def format_row_id(table: str) -> str:
    """Return SQL for the id of a row of `table`, which the query calls `edgewater_row`."""
    # Nulls are left out of the hash, so that adding a column does not change the ids of existing rows.
    return f"md5({quote_literal(table)} || json_merge_patch('{{}}', to_json(edgewater_row)))"


class Checkpoint(msgspec.Struct, frozen=True):
    """Says that all rows of the table as of `transaction` are finished, except for some in `unsent` and `uncommitted`.

    Attributes:
        fingerprint: Identifies the conditions under which the checkpoint is valid.
        unindexed: The rows that may be in SENT_ROWS without their time.
        uncommitted: The rows that a power loss could take back, which would change the rows that they are merged with.
    """

    fingerprint: str
    transaction: int
    unindexed: Region
    unsent: Region = EVERYTHING
    uncommitted: Region = ()


class UnsentRows:
    """Scans one export for one destination. The caller stores `checkpoint` in one transaction with the outcomes."""

    def __init__(self, result: ResultExport, destination: Destination, checkpoint: Checkpoint | None) -> None:
        self._result = result
        self._destination = destination
        self._scanned_files: set[str] = set()
        self._scanned_transaction: int | None = None
        self._is_complete = False
        self._untimed_records: int | None = None
        self._is_row_filter = _is_row_filter(result)
        self.checkpoint = checkpoint
        self.order_column: str | None = None
        """The timestamp column by which the last scan has sorted its rows."""

    def has_deleted_outcomes(self, snapshot: InternalSnapshot) -> bool:
        """Return True if records have been deleted since the last scan, so that any row may be unsent again."""
        since = self._scanned_transaction
        return since is not None and bool(snapshot.deletions.find_changes(SENT_ROWS, since))

    def scan(self, snapshot: InternalSnapshot, limit: int, now_us: int) -> pa.Table:
        """Return up to `limit` of the oldest unsent rows, with ID_COLUMN and TIME_COLUMN added.

        The rows of the previous scan must be finished. Raise RejectError if the query fails.
        """
        if self.has_deleted_outcomes(snapshot):
            self._scanned_files = set()
            self._untimed_records = None
        self._scanned_transaction = snapshot.transaction

        if self._result.table not in snapshot.tables or not self._is_row_filter:
            self.checkpoint = None
            return self._query(snapshot, EVERYTHING, EVERYTHING, limit)

        checkpoint = self._resume(snapshot, now_us)
        source = snapshot.get_source(self._result.table)
        committed = self._convert_changes(snapshot, snapshot.journal.find_changes(source, checkpoint.transaction))
        uncommitted = self._convert_changes(snapshot, find_uncommitted_region(snapshot, source))
        region = merge_spans((*checkpoint.unsent, *checkpoint.uncommitted, *committed, *uncommitted))

        rows = pa.table({})
        if region:
            sent_region = EVERYTHING if intersect_regions(region, checkpoint.unindexed) else region
            rows = self._query(snapshot, region, sent_region, limit)

        self._is_complete = rows.num_rows < limit
        if self._is_complete:
            region = find_row_region(rows, find_time_axis(self._get_columns(snapshot)), None)
        self.checkpoint = msgspec.structs.replace(
            checkpoint, transaction=snapshot.transaction, unsent=region, uncommitted=uncommitted
        )
        return rows

    def finish(self) -> None:
        """Note that each row of the last scan has an outcome."""
        if self.checkpoint is not None and self._is_complete:
            self.checkpoint = msgspec.structs.replace(self.checkpoint, unsent=())

    def _get_columns(self, snapshot: InternalSnapshot) -> tuple[Column, ...]:
        return snapshot.columns(self._result.table) if self._result.table in snapshot.tables else ()

    def _resume(self, snapshot: InternalSnapshot, now_us: int) -> Checkpoint:
        """Return the checkpoint if it is still valid, or else one by which any row may be unsent."""
        checkpoint = self.checkpoint
        fingerprint = self._compute_fingerprint(snapshot)
        if (
            checkpoint is not None
            and checkpoint.fingerprint == fingerprint
            and checkpoint.transaction <= snapshot.transaction
            and not snapshot.deletions.find_changes(SENT_ROWS, checkpoint.transaction)
        ):
            return checkpoint

        self._scanned_files = set()
        return Checkpoint(fingerprint, snapshot.transaction, self._find_existing_region(snapshot, now_us))

    def _compute_fingerprint(self, snapshot: InternalSnapshot) -> str:
        if self._untimed_records is None:
            self._untimed_records = _count_untimed_records(snapshot)
        columns = [(column.name, column.type, column.fold) for column in self._get_columns(snapshot)]
        conditions = [snapshot.get_source(self._result.table), columns, self._untimed_records]
        return hashlib.sha256(msgspec.json.encode(conditions)).hexdigest()[:16]

    def _find_existing_region(self, snapshot: InternalSnapshot, now_us: int) -> Region:
        """Return the past, and the times of the table's rows that are dated in the future."""
        table = self._result.table
        time_us = _format_time_us(self._get_columns(snapshot))
        sql = f"""SELECT min(time_us) AS low, max(time_us) AS high
            FROM (SELECT {time_us} AS time_us FROM {quote_identifier(table)}) WHERE time_us >= {now_us}"""  # noqa: S608 - quoted
        (future,) = run_query([snapshot.relation_with_files(table, snapshot.files(table))], sql).dicts()

        past = Span(BEFORE_ALL, now_us)
        if future["low"] is None:
            return (past,)
        return past, Span(future["low"], future["high"] + 1)

    def _convert_changes(self, snapshot: InternalSnapshot, changes: Region) -> Region:
        """Return the times of the rows that these changes affect. Where minutes are a view, readings change them."""
        is_minute_view = snapshot.get_source(self._result.table) != self._result.table
        margin_us = MINUTE_US if is_minute_view else 0
        return merge_spans(Span(span.start, span.end).widen(-margin_us, 0) for span in changes)

    def _query(self, snapshot: InternalSnapshot, region: Region, sent_region: Region, limit: int) -> pa.Table:
        """Return the oldest rows in `region` that are not finished according to the outcomes in `sent_region`."""
        table = self._result.table
        columns = self._get_columns(snapshot)
        timestamps = [column.name for column in columns if column.type == "timestamp"]
        self.order_column = min(timestamps, key=lambda name: name != "ts", default=None)

        sql = f"FROM ({self._build_rows_query(columns, region)}) r"
        sent = [SENT_ROWS] if SENT_ROWS in snapshot.tables else []
        if sent:
            sql += f" ANTI JOIN ({self._build_finished_query(sent_region)}) s ON s.id = r.{ID_COLUMN}"
        sql += f" ORDER BY {quote_identifier(self.order_column) if self.order_column else 'ALL'} LIMIT {limit}"
        if not columns or is_mergeable(columns):
            return snapshot.query(sql).arrow()

        # The rows of such a table do not depend on other files, so only the files that are new need a scan.
        files = snapshot.files(table)
        new = snapshot.relation_with_files(table, [file for file in files if file not in self._scanned_files])
        sent_relations = [snapshot.relation_with_files(name, snapshot.files(name)) for name in sent]
        rows = run_query([new, *sent_relations], sql).arrow()
        if rows.num_rows < limit:
            self._scanned_files = {*files}
        return rows

    def _build_rows_query(self, columns: tuple[Column, ...], region: Region) -> str:
        table = self._result.table
        time = find_time_axis(columns)
        is_date = any(column.name == time and column.type == "date" for column in columns)
        in_region = region_condition(region, time, None, is_date=is_date)

        return f"""SELECT *, {format_row_id(table)} AS {ID_COLUMN}, {_format_time_us(columns)} AS {TIME_COLUMN}
            FROM {quote_identifier(table)} edgewater_row WHERE ({in_region}) AND ({self._result.where}\n)"""  # noqa: S608 - trusted

    def _build_finished_query(self, region: Region) -> str:
        """Return a query for the ids of the rows that this destination has had, or that all of their time have had."""
        sent = f"SELECT id FROM {SENT_ROWS} WHERE receiver = {quote_literal(self._result.receiver)}"  # noqa: S608
        if region != EVERYTHING:
            spans = (f"row_time_us >= {span.start} AND row_time_us < {span.end}" for span in region)
            # The separate lower bound lets DuckDB skip row groups.
            sent += f" AND row_time_us >= {region[0].start} AND ({' OR '.join(spans)})"

        return f"""{sent} AND (destination IS NULL OR destination = {quote_literal(self._destination.label)})
            UNION ALL {sent} AND destination IS NOT NULL
            GROUP BY id HAVING count(DISTINCT destination) >= min(destinations)"""


def _is_row_filter(result: ResultExport) -> bool:
    """Return True if the export's condition depends on nothing but the row."""
    tree = parse_query(result.table, f"SELECT 1 WHERE ({result.where}\n)")
    return is_deterministic(tree) and not any(node.get("class") == "SUBQUERY" for node in walk_syntax_tree(tree))


def _format_time_us(columns: tuple[Column, ...]) -> str:
    """Return SQL for the place of a row in the regions of a table with these columns."""
    time = find_time_axis(columns)
    if time is None:
        return str(_NO_TIME_US)
    return f"least(TRY(epoch_us({quote_identifier(time)})), {_NO_TIME_US})"  # `least` ignores a null.


def _count_untimed_records(snapshot: InternalSnapshot) -> int:
    if SENT_ROWS not in snapshot.tables:
        return 0
    sql = f"SELECT count(*) FROM {SENT_ROWS} WHERE row_time_us IS NULL"  # noqa: S608 - a constant
    count: int = snapshot.query_with([], sql, [SENT_ROWS], QueryLimits()).arrow()[0][0].as_py()
    return count
