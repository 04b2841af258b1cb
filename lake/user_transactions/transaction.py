"""Transactions for people's own programs: append to, overwrite and delete from several tables, all or nothing.

What a block does is recorded, and done when it ends (see `committing`). What it reads, and what it removes, is looked
for in the snapshot that it began with, and in what it has appended itself. Rows that a worker holds for its next
transaction are committed first, where a block reads or removes any.

**Delivery**: snapshot isolation, the first to commit wins. An exception in the block, or `kill -9` before the decision,
changes nothing; after it, whoever applies next makes it visible. **Bounds**: `APPENDED_BYTES_MAX` of rows are held
until the block ends; what stays of a file is streamed (see `rewriting`); `committing.TRIES_MAX` tries and `timeout_s`
against others."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Self

import pyarrow as pa

from edgewater.errors import LimitError, RejectError
from edgewater.limits import MIB
from lake.query.engine import Relation, run
from lake.query.raw_rows import stored_as
from lake.tables.schema import columns_of
from lake.transaction_log.records import Column
from lake.user_transactions.commit import ConflictError, Work, commit, pause, settled
from lake.user_transactions.predicates import Condition, condition
from lake.user_transactions.row_deletion import choosing_columns

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.query.result import Result
    from lake.snapshot import Snapshot, Table

__all__ = ["APPENDED_BYTES_MAX", "Transaction", "transact"]

APPENDED_BYTES_MAX = 4096 * MIB


class Transaction:
    """A transaction under way; make it with `Lake.transaction`, in a `with` block."""

    def __init__(self, lake: Commits, timeout_s: float) -> None:
        self.number: int | None = None
        """The transaction's number after the block; None before, and when there was nothing to change."""
        self.removed: dict[str, int] = {}
        """After the block: table -> how many rows were removed from it."""
        self._lake = lake
        self._timeout_s = timeout_s
        self._snapshot: Snapshot | None = None
        self._is_over = False
        self._work: dict[str, Work] = {}
        self._bytes = 0
        self._has_read = False

    def __enter__(self) -> Self:
        if self._snapshot is not None:
            raise RejectError("a transaction is used once; begin another")
        self._snapshot = self._lake.snapshot()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        snapshot, self._is_over = self._begun(), True
        if kind is not None:
            return
        done = commit(self._lake, snapshot, self._work, self._timeout_s, again=not self._has_read)
        if done is not None:
            self.number, self.removed = done.number, done.removed

    def append(self, table: str, rows: pa.Table) -> None:
        """Add `rows` to `table`, which is made if there is none. RejectError naming what does not fit."""
        fitting = self._fitting(table, rows)
        self._bytes += fitting.nbytes
        if self._bytes > APPENDED_BYTES_MAX:
            raise LimitError(
                "bytes of rows in one transaction", self._bytes, APPENDED_BYTES_MAX, "append in several transactions"
            )
        self._of(table).appended.append(fitting)

    def delete(self, table: str, where: str, parameters: Sequence[object] = ()) -> None:
        """Remove the rows of `table` for which the condition `where` is true (DuckDB's SQL over its columns, with `?`
        for `parameters`), among those of the snapshot that the transaction began with and those appended before.

        RejectError: there is no such table, or `where` is no condition over its columns."""
        begun, work = self._begun(), self._work.get(table)
        # A table that this transaction makes is known by what was appended to it.
        known = begun.columns(table) if work is None or not work.appended else columns_of(work.schema(), table)
        given = self._condition(table, where, parameters, known)
        self._settle()
        self._remove(table, given)

    def overwrite(
        self, table: str, rows: pa.Table, where: str | None = None, parameters: Sequence[object] = ()
    ) -> None:
        """`delete` where `where` is true (None: every row), then `append` `rows`, whether `where` is true for them or
        not.
        """
        fitting = self._fitting(table, rows)
        self._settle()
        if where is None:
            self._work[table] = Work(None)
        else:
            self._remove(table, self._condition(table, where, parameters, columns_of(fitting.schema, table)))
        self.append(table, rows)

    def query(self, sql: str, parameters: Sequence[object] | None = None) -> Result:
        """The answer to one SELECT over the snapshot that the transaction began with; see `Snapshot.query`."""
        self._settle()
        self._has_read = True
        return self._begun().query(sql, parameters)

    def table(self, name: str) -> Table:
        """A table in the snapshot that the transaction began with. RejectError: there is none."""
        self._settle()
        self._has_read = True
        return self._begun().table(name)

    def _begun(self) -> Snapshot:
        if self._snapshot is None or self._is_over:
            raise RejectError("a transaction is the block of `with here.transaction() as t:`; begin another")
        return self._snapshot

    def _settle(self) -> None:
        """Have all rows of the snapshot in files, from where they can be removed."""
        if self._begun().has_held:
            settled(self._lake)
            self._snapshot = self._lake.snapshot(held=False)

    def _of(self, table: str) -> Work:
        return self._work.setdefault(table, Work())

    def _fitting(self, table: str, rows: pa.Table) -> pa.Table:
        self._begun()
        fitting = self._lake.check(table, rows)
        work = self._work.get(table)
        if work is not None and work.appended:
            try:
                work.schema(fitting)
            except (pa.ArrowInvalid, pa.ArrowTypeError) as error:
                raise RejectError(
                    f"rows appended to table {table} before in this transaction do not go with these: {error}"
                ) from error
        return fitting

    def _remove(self, table: str, given: Condition) -> None:
        work = self._of(table)
        work.appended = [_without(rows, given) for rows in work.appended]
        if work.conditions is not None:
            work.conditions.append(given)

    @staticmethod
    def _condition(table: str, where: str, parameters: Sequence[object], columns: tuple[Column, ...]) -> Condition:
        choosing = choosing_columns(columns)
        try:
            return condition(table, where, parameters, choosing)
        except RejectError as error:
            if choosing == columns:
                raise
            keys = ", ".join(column.name for column in choosing) or "it has none"
            raise RejectError(
                f"{error}\ntable {table} holds partial rows, which are chosen by their keys ({keys})"
            ) from None


def _without(rows: pa.Table, given: Condition) -> pa.Table:
    """`rows`, appended in the transaction itself, without those that fulfil the condition."""
    relation = Relation(given.table, columns_of(rows.schema, given.table), None, rows=rows)
    sql = f"SELECT (\n{given.sql}\n) IS NOT TRUE AS stays FROM {stored_as(relation)}"  # noqa: S608 - a checked condition
    try:
        stays = run([relation], sql, given.parameters).arrow()["stays"]
    except RejectError as error:
        raise given.explained(error) from error
    return rows.filter(stays)


def transact(lake: Commits, work: Callable[[Transaction], None], timeout_s: float) -> Transaction:
    """The transaction that `work` makes, run again on a newer snapshot when another one was first. ConflictError: not
    within `timeout_s`.
    """
    deadline_s = time.monotonic() + timeout_s
    tries = 0
    while True:
        transaction = Transaction(lake, timeout_s)
        try:
            with transaction:
                work(transaction)
        except ConflictError:
            tries += 1
            if time.monotonic() > deadline_s:
                raise
            pause(tries)
        else:
            return transaction
