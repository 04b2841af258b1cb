"""Find the rows of an export that one destination has not had, without reading the history of the table.

The table `edgewater_sent` decides whether a row is sent (see `row_queries.py`). A `Checkpoint` only saves work:
together with the lake's invalidation journal, it gives the times at which there may be unsent rows. Both tables are
read only for those times. Uncommitted rows that the last scan has seen are skipped (see `appended_rows.py`). When a new
row appears at some time, the records of that time whose rows have left the table are ended.

Limits: a view has no checkpoint, nor has a condition with a subquery or the current time, because their rows can change
without a write to the table. A table without a time column is read whole after each change. One query finds the rows of
up to `_SCANS_AHEAD` scans, which stay in memory.
"""

import hashlib

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from edgewater.limits import MIB
from edgewater.protocol.streams import READINGS
from edgewater_server.alarms.definition.config_types import ResultExport
from edgewater_server.alarms.receivers.destinations import Destination
from lake.query.engine import QueryLimits
from lake.query.syntax.determinism import is_deterministic
from lake.query.syntax.syntax_tree import walk_syntax_tree
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.row_limits import limit_rows_by_bytes
from lake.snapshots.saved_queries import parse_query
from lake.tables.minute_view import MINUTE_US, MINUTES, get_last_switch
from lake.tables.row_regions import find_row_region
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.regions import (
    BEFORE_ALL,
    EVERYTHING,
    Region,
    Span,
    clip_region,
    intersect_regions,
    merge_spans,
)

from .appended_rows import ScannedRows, remember_rows
from .deletion_guards import advise_on_view, find_cutoff_us
from .export_source import ExportSource, convert_changes, open_source, read_version, widen_spans
from .key_queries import KeyQueries
from .row_queries import RowQueries
from .sent_records import SENT_ROWS, TIME_COLUMN, Mark, SentRecords

_SCANS_AHEAD = 10
_AHEAD_BYTES_MAX = 64 * MIB


class Checkpoint(msgspec.Struct, frozen=True):
    """Says that all rows of the table as of `transaction` are finished, except for some in `unsent` and `uncommitted`.

    Attributes:
        fingerprint: Identifies the conditions under which the checkpoint is valid.
        unindexed: The rows that may be in SENT_ROWS without their time.
        uncommitted: The rows that can change without a commit to the table: those that wait for a refresh, and those
            that a power loss could take back, which would change the rows that they are merged with.
    """

    fingerprint: str
    transaction: int
    unindexed: Region
    unsent: Region = EVERYTHING
    uncommitted: Region = ()


class UnsentRows:
    """Scans one export for one destination. The caller stores `checkpoint` in one transaction with the `records`.

    Attributes:
        backlog: The number of unsent rows at the last scan, including those that it has returned. While a long
            backlog is sent, the rows that arrive are not counted yet.
        is_complete: Whether the last scan has returned all unsent rows of its snapshot.
        appended: The region of the further uncommitted rows, if they were the only change before that scan.
        intact: The times at which the last scan has found the row of each record.
        is_continued: Whether the last scan has returned rows that were read ahead, from an earlier snapshot.
        order_column: The timestamp column by which the last scan has sorted its rows.
        advice: Why retention changes the results of an exported view, or "".
    """

    def __init__(
        self, result: ResultExport, destination: Destination, checkpoint: Checkpoint | None, records: SentRecords
    ) -> None:
        self._result = result
        self._destination = destination
        self._records = records
        self._is_row_filter = _is_row_filter(result)
        self._scanned_transaction: int | None = None
        self._untimed_records: int | None = None
        self._adopted_scope: str | None = None
        self._ahead = pa.table({})
        """The rows that the last query has found, and that no scan has returned yet."""
        self._beyond = 0
        """The number of rows that did not fit into its result. They are in `_rest`."""
        self._rest: Region | None = None
        self._expected_outcomes = 0
        self._scanned: ScannedRows | None = None
        self.checkpoint = checkpoint
        self.backlog = 0
        self.is_complete = False
        self.appended: Region | None = None
        self.intact: Region = ()
        self.is_continued = False
        self.order_column: str | None = None
        self.advice = ""

    @property
    def has_untimed_records(self) -> bool:
        return self._untimed_records != 0

    def has_adopted(self, queries: RowQueries) -> bool:
        """Return True if all records that name no table have been matched with their rows."""
        return self._adopted_scope == queries.adoption_scope

    def forget_rows_ahead(self) -> None:
        """Note that the rows of the last scan are not sent, so that the next one finds them again."""
        self._ahead = pa.table({})
        self._rest = None
        self._beyond = 0
        self._scanned = None

    def get_version(self, snapshot: InternalSnapshot) -> object:
        """Return a value that changes whenever the table may have other rows."""
        version = read_version(snapshot, self._result.table)
        return version if self._is_row_filter else (version, snapshot.uncommitted_file_names)

    def has_only_appends(self, snapshot: InternalSnapshot) -> bool:
        """Return True if a scan would need to read only the uncommitted rows that were appended since the last one."""
        return self._scanned is not None and self._scanned.has_only_appends(snapshot)

    def has_deleted_outcomes(self, snapshot: InternalSnapshot) -> bool:
        """Return True if records have been deleted since the last scan, so that any row may be unsent again."""
        since = self._scanned_transaction
        return since is not None and bool(snapshot.deletions.find_changes(SENT_ROWS, since))

    def scan(self, queries: RowQueries, limit: int, now_us: int) -> pa.Table:
        """Return up to `limit` of the oldest unsent rows, with ID_COLUMN and TIME_COLUMN added.

        The rows of the previous scan must be finished. If the records become urgent, commit them before sending a row.
        Raise RejectError if the query fails.
        """
        snapshot = queries.source.snapshot
        outcomes = self._records.count_outcomes(self._result.table, self._destination)
        if outcomes != self._expected_outcomes:
            self._ahead = pa.table({})  # Another export of the table may have sent some of them.
        if self.has_deleted_outcomes(snapshot):
            self._ahead = pa.table({})
            self._untimed_records = None
            self._adopted_scope = None
        self._scanned_transaction = snapshot.transaction

        self.is_complete = False
        self.appended = None
        self.intact = ()
        self.is_continued = bool(self._ahead.num_rows)
        if not self.is_continued:
            most = limit_rows_by_bytes(snapshot, self._result.table, _SCANS_AHEAD * limit, _AHEAD_BYTES_MAX)
            self._read_ahead(queries, max(limit, most), now_us)
            self.is_complete = self._rest == () and self._ahead.num_rows <= limit

        self.backlog = self._ahead.num_rows + self._beyond
        rows = self._ahead.slice(0, min(limit, self._ahead.num_rows))  # Without columns, Arrow would invent rows.
        # Even an empty slice would keep the memory of all rows.
        self._ahead = self._ahead.slice(limit) if self._ahead.num_rows > limit else pa.table({})
        self._expected_outcomes = outcomes + rows.num_rows
        return rows

    def expect_outcomes(self, count: int) -> None:
        """Note that the export itself adds this many outcomes, besides those of the last scan's rows."""
        self._expected_outcomes += count

    def finish(self) -> None:
        """Note that each row of the last scan has an outcome."""
        if self.checkpoint is not None and self._rest is not None and not self._ahead.num_rows:
            self.checkpoint = msgspec.structs.replace(self.checkpoint, unsent=self._rest)

    def count(self, snapshot: InternalSnapshot) -> int:
        """Return the number of unsent rows, including queued ones. Raise RejectError if the query fails."""
        queries = self.open(snapshot)
        if self._adopted_scope != queries.adoption_scope:
            return self.backlog
        if self.checkpoint is None:
            return queries.count_unsent(_find_unfrozen_region(queries.source), EVERYTHING)
        region, _ = self._find_region(queries.source, self.checkpoint)
        return queries.count_unsent(region, _choose_sent_region(region, self.checkpoint)) if region else 0

    def open(self, snapshot: InternalSnapshot) -> KeyQueries:
        """Return the queries for `snapshot`. Raise RejectError if it lacks the table."""
        source = open_source(snapshot, self._result.table)
        return KeyQueries(source, self._result.where, self._destination, self._records)

    def _read_ahead(self, queries: RowQueries, limit: int, now_us: int) -> None:
        """Find the next rows, and move the checkpoint to their snapshot."""
        source = queries.source
        self.order_column = queries.order_column
        self._rest = None
        known_backlog, self._beyond = self._beyond, 0
        scanned, self._scanned = self._scanned, None
        if not self._adopt(queries, limit):
            return

        if source.is_view or not self._is_row_filter:
            self.checkpoint = None
            self.advice = advise_on_view(source.snapshot, source.table)
            self._query(queries, _find_unfrozen_region(source), EVERYTHING, limit)
            return

        checkpoint = self._resume(source, now_us)
        appended = scanned.find_new_region(source) if scanned and checkpoint is self.checkpoint else None
        self.appended = appended
        region, provisional = self._find_region(source, checkpoint, appended)
        sent_region = _choose_sent_region(region, checkpoint)
        if not region:
            self._rest = ()
        elif known_backlog <= limit or not self._query_oldest(queries, region, sent_region, limit, known_backlog):
            self._query(queries, region, sent_region, limit)

        if not self._beyond:
            region = find_row_region(self._ahead, find_time_axis(source.columns), None)
        self.checkpoint = msgspec.structs.replace(
            checkpoint, transaction=source.snapshot.transaction, unsent=region, uncommitted=provisional
        )
        self._scanned = remember_rows(source)

    def _adopt(self, queries: RowQueries, limit: int) -> bool:
        """Count all copies of some rows as sent whose records name no table. Return True if no such row is left."""
        table, receiver = self._result.table, self._result.receiver
        if self._adopted_scope != queries.adoption_scope and (unnamed := queries.count_unadopted()):
            adoptions = queries.find_adoptions(limit)
            self._records.add_marks(table, receiver, adoptions, Mark.ADOPTED)
            if adoptions.num_rows >= limit:
                return False
            mark_id = f"{unnamed} {queries.adoption_scope}"
            self._records.add_marks(table, receiver, pa.table({"id": [mark_id]}), Mark.UPGRADED)
        self._adopted_scope = queries.adoption_scope
        return True

    def _query_oldest(self, queries: RowQueries, region: Region, sent_region: Region, limit: int, backlog: int) -> bool:
        """Continue a long `backlog` without hashing all of it again. Return False if too few rows are found."""
        oldest = clip_region(region, end=queries.find_time_after(region, limit))
        rows = self._find_rows(queries, oldest, sent_region, limit)
        if rows.num_rows * 2 < limit:
            return False

        self._beyond = backlog - rows.num_rows
        self._rest = clip_region(region, rows[TIME_COLUMN][-1].as_py())
        self._ahead = rows
        return True

    def _query(self, queries: RowQueries, region: Region, sent_region: Region, limit: int) -> None:
        rows = self._find_rows(queries, region, sent_region, limit)
        if rows.num_rows == limit:
            self._beyond = queries.count_unsent(region, sent_region) - limit
        self._rest = clip_region(region, rows[TIME_COLUMN][-1].as_py()) if self._beyond else ()
        self._ahead = rows

    def _find_rows(self, queries: RowQueries, region: Region, sent_region: Region, limit: int) -> pa.Table:
        rows, is_intact = queries.find_unsent(region, sent_region, limit)
        if is_intact:
            self.intact = region
            return rows
        if self.appended is not None and not queries.source.is_merged and self._result.deletions:
            return rows  # Rows that left before the last scan are ended by `left_rows.py`.
        if rows.num_rows and queries.source.can_end and self.end_records(queries, rows[TIME_COLUMN]):
            return queries.find_unsent(region, sent_region, limit).rows
        return rows

    def end_records(self, queries: RowQueries, times_us: pa.ChunkedArray) -> bool:
        """End the records of rows that have left at these times. Return True if that renumbers a row."""
        region = find_row_region(pa.table({TIME_COLUMN: times_us}), TIME_COLUMN, None)
        if not queries.has_records(region):
            return False
        ends = queries.find_ends(region, pc.unique(times_us).to_pylist())
        self._records.add_marks(self._result.table, self._result.receiver, ends, Mark.ENDED)
        return bool(pc.max(ends["remaining"]).as_py())

    def _find_region(
        self, source: ExportSource, checkpoint: Checkpoint, appended: Region | None = None
    ) -> tuple[Region, Region]:
        """Return the times at which rows may be unsent, and those of all provisional rows.

        With `appended`, no other provisional row has changed since the checkpoint.
        """
        snapshot = source.snapshot
        changes = snapshot.journal.find_changes(snapshot.get_source(source.table), checkpoint.transaction)
        committed = convert_changes(source, changes)
        provisional = convert_changes(source, source.provisional)
        uncommitted = (*checkpoint.uncommitted, *provisional) if appended is None else convert_changes(source, appended)
        return merge_spans((*checkpoint.unsent, *committed, *uncommitted)), provisional

    def _resume(self, source: ExportSource, now_us: int) -> Checkpoint:
        """Return the checkpoint if it is still valid, or else one by which any row may be unsent."""
        snapshot = source.snapshot
        checkpoint = self.checkpoint
        fingerprint = self._compute_fingerprint(source, snapshot.get_source(source.table))
        if (
            checkpoint is not None
            and checkpoint.transaction <= snapshot.transaction
            and not snapshot.deletions.find_changes(SENT_ROWS, checkpoint.transaction)
        ):
            if checkpoint.fingerprint == fingerprint:
                return checkpoint
            if self._has_left_minute_view(source, checkpoint):
                return _carry_past_switch(snapshot, checkpoint, fingerprint)
        return Checkpoint(fingerprint, snapshot.transaction, _find_existing_region(source, now_us))

    def _has_left_minute_view(self, source: ExportSource, checkpoint: Checkpoint) -> bool:
        """Return True if the checkpoint is outdated only because the exported minutes have been stored since."""
        snapshot = source.snapshot
        return (
            source.table == MINUTES
            and checkpoint.transaction < get_last_switch(snapshot.positions) <= snapshot.transaction
            and checkpoint.fingerprint == self._compute_fingerprint(source, READINGS)
        )

    def _compute_fingerprint(self, source: ExportSource, files_of: str) -> str:
        if self._untimed_records is None:
            self._untimed_records = _count_untimed_records(source.snapshot)
        columns = [(column.name, column.type, column.fold) for column in source.columns]
        conditions = [files_of, columns, self._untimed_records]
        return hashlib.sha256(msgspec.json.encode(conditions)).hexdigest()[:16]


def _carry_past_switch(snapshot: InternalSnapshot, checkpoint: Checkpoint, fingerprint: str) -> Checkpoint:
    """Return a checkpoint of the view `readings_1m` as one of its table.

    Stored sums can be rounded differently, so reading all minutes again would give old ones new ids.
    """
    changes = widen_spans(snapshot.journal.find_changes(READINGS, checkpoint.transaction), MINUTE_US)
    unsent = merge_spans((*checkpoint.unsent, *changes))
    switch = get_last_switch(snapshot.positions)
    return msgspec.structs.replace(checkpoint, fingerprint=fingerprint, transaction=switch, unsent=unsent)


def _find_unfrozen_region(source: ExportSource) -> Region:
    """Return the times from which rows are sent. A view's earlier results change as their input expires."""
    return clip_region(EVERYTHING, find_cutoff_us(source.snapshot, source.table)) if source.is_view else EVERYTHING


def _choose_sent_region(region: Region, checkpoint: Checkpoint) -> Region:
    return EVERYTHING if intersect_regions(region, checkpoint.unindexed) else region


def _find_existing_region(source: ExportSource, now_us: int) -> Region:
    """Return the past, and the times of the table's rows that are dated in the future."""
    sql = f"""SELECT min(time_us) AS low, max(time_us) AS high
        FROM (SELECT {source.time_us} AS time_us FROM {source.sql}) WHERE time_us >= {now_us}"""  # noqa: S608 - quoted
    (future,) = source.snapshot.query(sql).dicts()

    past = Span(BEFORE_ALL, now_us)
    if future["low"] is None:
        return (past,)
    return past, Span(future["low"], future["high"] + 1)


def _is_row_filter(result: ResultExport) -> bool:
    """Return True if the export's condition depends on nothing but the row."""
    tree = parse_query(result.table, f"SELECT 1 WHERE ({result.where}\n)")
    return is_deterministic(tree) and not any(node.get("class") == "SUBQUERY" for node in walk_syntax_tree(tree))


def _count_untimed_records(snapshot: InternalSnapshot) -> int:
    if SENT_ROWS not in snapshot.tables:
        return 0
    sql = f"SELECT count(*) FROM {SENT_ROWS} WHERE row_time_us IS NULL AND table_name IS NULL"  # noqa: S608 - a constant
    count: int = snapshot.query_with([], sql, [SENT_ROWS], QueryLimits()).arrow()[0][0].as_py()
    return count
