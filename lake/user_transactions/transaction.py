"""Transactions for user programs: append to, overwrite and delete from several tables, all or nothing.

Changes are recorded during the `with` block and committed when it ends (see `commit.py`). Queries see the snapshot that
the transaction started with. Deletions apply to that snapshot and to the transaction's own earlier appends. If a block
reads or deletes rows, the workers' uncommitted rows are committed first.

Guarantees: transactions have snapshot isolation, and the first to commit wins. An exception in the block, or `kill -9`
before the commit, changes nothing. After the commit, the next process that publishes makes the transaction visible.

Limits: up to `APPENDED_BYTES_MAX` of appended rows are held in memory until the block ends. Rewritten files are
streamed (see `row_deletion.py`). Conflicts are retried at most `commit.ATTEMPTS_MAX` times within `timeout_s`.
"""

import time
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Self

import pyarrow as pa

from edgewater.errors import LimitError, RejectError
from edgewater.limits import MIB
from lake.commits import Commits
from lake.query.engine import Relation, run_query
from lake.query.raw_rows import raw_rows_source
from lake.query.result import Result
from lake.snapshots.internal_snapshot import InternalSnapshot, Table
from lake.staging.predicates import RowPredicate, check_intervals, get_query_limits, parse_predicate
from lake.staging.row_deletion import get_filterable_columns
from lake.tables.row_conversion import Rows, convert_rows
from lake.tables.schema import columns_from_schema
from lake.transaction_log.records import Column
from lake.user_transactions.commit import ConflictError, TableEdits, back_off, commit, commit_pending_rows
from lake.user_transactions.guard import check_user_append, check_user_deletion

APPENDED_BYTES_MAX = 4096 * MIB


class Transaction:
    """An atomic change to one or more tables. Use it once, as `with lake.transaction() as transaction:`.

    A transaction that changes `readings` also updates the affected minutes of `readings_1m`, unless it writes that
    table itself. Minutes before the retention cutoff of `readings` are not changed. While `readings_1m` is a view,
    it always follows `readings`, and other changes to it raise RejectError.

    A stored, final or `key=` table of a job cannot be changed, except to delete final results or those that retention
    has frozen. Any other change to it raises RejectError.

    Its SQL runs in the lake's `timezone`, so a condition changes the rows that a query with that condition shows.

    The changes are committed at the end of the block, which can raise:

    - ConflictError: Another transaction changed the same files first. Nothing was committed; run the block again.
    - RejectError or RetryError: Nothing was committed.
    - StopError: The transaction is committed but not visible yet, or its outcome is unknown. The message says which.
    """

    def __init__(self, lake: Commits, timeout_s: float, timezone: str = "UTC") -> None:
        self.number: int | None = None
        """The transaction's number after the block. It is None before that, and if there was nothing to change."""
        self.removed: dict[str, int] = {}
        """The number of rows removed from each table that the block named, available after the block."""
        self._lake = lake
        self._timeout_s = timeout_s
        self._snapshot: InternalSnapshot | None = None
        self._is_over = False
        self._edits: dict[str, TableEdits] = {}
        self._appended_bytes = 0
        self._has_read = False
        self._timezone = timezone

    def __enter__(self) -> Self:
        if self._snapshot is not None:
            raise RejectError("a transaction can be used only once; begin another")
        self._snapshot = self._lake.snapshot()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        snapshot = self._require_snapshot()
        self._is_over = True
        if kind is not None:
            return
        result = commit(self._lake, snapshot, self._edits, self._timeout_s, again=not self._has_read)
        if result is not None:
            self.number = result.number
            self.removed = result.removed

    def append(self, table: str, rows: Rows) -> None:
        """Append `rows` to `table`, which is created if it does not exist.

        Args:
            table: The table's name.
            rows: A pyarrow, pandas or Polars table, or a list or generator of dicts or dataclasses.

        Raises:
            RejectError: The rows do not conform to the table's schema. The message names the column.
            LimitError: The transaction would hold more than 4 GiB of rows.
        """
        conformed = self._conform_rows(table, convert_rows(rows))
        self._appended_bytes += conformed.nbytes
        if self._appended_bytes > APPENDED_BYTES_MAX:
            raise LimitError(
                "bytes of rows in one transaction",
                self._appended_bytes,
                APPENDED_BYTES_MAX,
                "append in several transactions",
            )
        self._get_edits(table).appended.append(conformed)

    def delete(self, table: str, where: str, parameters: Sequence[object] = ()) -> None:
        """Delete matching rows, both from the transaction's snapshot and from its own earlier appends.

        Args:
            table: The table's name.
            where: A condition on the table's columns, in DuckDB's SQL.
            parameters: A value for each `?` in `where`.

        Raises:
            RejectError: The table does not exist, or `where` is not a valid condition on its columns.
        """
        snapshot = self._require_snapshot()
        edits = self._edits.get(table)
        # A table that this transaction creates has the columns of the rows appended to it.
        columns = (
            snapshot.columns(table)
            if edits is None or not edits.appended
            else columns_from_schema(edits.schema(), table)
        )
        predicate = self._parse_where(table, where, parameters, columns)
        self._flush_uncommitted_rows()
        check_user_deletion(self._require_snapshot(), predicate)
        self._add_deletion(table, predicate)

    def overwrite(self, table: str, rows: Rows, where: str | None = None, parameters: Sequence[object] = ()) -> None:
        """Delete the rows that match `where`, and then append `rows`.

        Args:
            table: The table's name.
            rows: The new rows, as for `append()`. All are appended, whether or not they match `where`.
            where: A condition as for `delete()`. None deletes every row.
            parameters: A value for each `?` in `where`.

        Raises:
            RejectError: The rows do not conform to the table's schema, or `where` is not a valid condition.
        """
        rows = convert_rows(rows)
        conformed = self._conform_rows(table, rows)
        self._flush_uncommitted_rows()
        if where is None:
            self._edits[table] = TableEdits(None)
        else:
            self._add_deletion(
                table, self._parse_where(table, where, parameters, columns_from_schema(conformed.schema, table))
            )
        self.append(table, rows)

    def query(self, sql: str, parameters: Sequence[object] | None = None) -> Result:
        """Run one SELECT statement on the transaction's snapshot, which does not include the transaction's own changes.

        See `Snapshot.query()` for the arguments and errors.
        """
        self._flush_uncommitted_rows()
        self._has_read = True
        return self._require_snapshot().query(sql, parameters, timezone=self._timezone)

    def table(self, name: str) -> Table:
        """Return the table `name` in the transaction's snapshot. Raise RejectError if it does not exist."""
        self._flush_uncommitted_rows()
        self._has_read = True
        return self._require_snapshot().with_timezone(self._timezone).table(name)

    def _require_snapshot(self) -> InternalSnapshot:
        if self._snapshot is None or self._is_over:
            raise RejectError("use a transaction only inside `with here.transaction() as t:`; begin another")
        return self._snapshot

    def _flush_uncommitted_rows(self) -> None:
        """Make sure that all rows of the snapshot are in data files, because only those can be deleted."""
        if self._require_snapshot().has_uncommitted_rows:
            commit_pending_rows(self._lake)
            self._snapshot = self._lake.snapshot(held=False)

    def _get_edits(self, table: str) -> TableEdits:
        return self._edits.setdefault(table, TableEdits())

    def _conform_rows(self, table: str, rows: pa.Table) -> pa.Table:
        check_user_append(self._require_snapshot(), table)
        conformed = self._lake.check(table, rows)
        edits = self._edits.get(table)
        if edits is not None and edits.appended:
            try:
                edits.schema(conformed)
            except (pa.ArrowInvalid, pa.ArrowTypeError) as error:
                raise RejectError(
                    f"rows appended to table {table} earlier in this transaction are incompatible with these: {error}"
                ) from error
        return conformed

    def _add_deletion(self, table: str, predicate: RowPredicate) -> None:
        edits = self._get_edits(table)
        edits.appended = [_drop_matching_rows(rows, predicate) for rows in edits.appended]
        if edits.conditions is not None:
            edits.conditions.append(predicate)

    def _parse_where(
        self, table: str, where: str, parameters: Sequence[object], columns: tuple[Column, ...]
    ) -> RowPredicate:
        filterable = get_filterable_columns(columns)
        try:
            predicate = parse_predicate(table, where, parameters, filterable, self._timezone)
        except RejectError as error:
            if filterable == columns:
                raise
            keys = ", ".join(column.name for column in filterable) or "it has none"
            raise RejectError(
                f"{error}\ntable {table} holds partial rows, which are chosen by their keys ({keys})"
            ) from None

        check_intervals(predicate)
        return predicate


def _drop_matching_rows(rows: pa.Table, predicate: RowPredicate) -> pa.Table:
    """Return `rows`, which this transaction has appended, without those that match the predicate."""
    relation = Relation(predicate.table, columns_from_schema(rows.schema, predicate.table), None, rows=rows)
    sql = f"SELECT (\n{predicate.sql}\n) IS NOT TRUE AS stays FROM {raw_rows_source(relation)}"  # noqa: S608 - a checked condition
    try:
        stays = run_query([relation], sql, predicate.parameters, get_query_limits([predicate])).arrow()["stays"]
    except RejectError as error:
        raise predicate.wrap_error(error) from error
    return rows.filter(stays)


def transact(
    lake: Commits, work: Callable[[Transaction], None], timeout_s: float, timezone: str = "UTC"
) -> Transaction:
    """Call `work` in a transaction until it commits without a conflict, and return that transaction.

    Raise ConflictError if there are still conflicts after `timeout_s`.
    """
    deadline_s = time.monotonic() + timeout_s
    attempts = 0
    while True:
        transaction = Transaction(lake, timeout_s, timezone)
        try:
            with transaction:
                work(transaction)
        except ConflictError:
            attempts += 1
            if time.monotonic() > deadline_s:
                raise
            back_off(attempts)
        else:
            return transaction
