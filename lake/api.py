"""A lake, opened: SQL over snapshots, and transactions that change several tables at once.

with lake.open("edgewater-data") as here:
    here.query("SELECT count(*) FROM readings").df()
    here.table("readings").scan(device="pi4", start="2026-01-01T00:00Z").pl()
    with here.transaction() as t:
        t.append("a", rows)
        t.delete("b", where="seq < 7")
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from types import TracebackType
from typing import TYPE_CHECKING, Self

import pyarrow as pa

from edgewater.system.clock import Clock
from lake.commits import Commits, open_commits
from lake.query.result import Result
from lake.snapshot import Snapshot, Table

if TYPE_CHECKING:
    from lake.user_transactions.transaction import Transaction

__all__ = ["Lake", "open"]

_CONFLICTS_S = 30.0


def open(  # noqa: A001 - read as `lake.open`, as in the standard library
    path: str | os.PathLike[str], create: bool = False, *, clock: Clock | None = None
) -> Lake:
    """The lake in the directory `path`, or in its folder `lake` (as `edgewater up` has it), or in an object store at
    `s3://bucket/prefix` (see docs/scale.md); with `create`, made there if there is none.

    StopError: there is no lake, or one that this version cannot read. RetryError: the store does not answer.
    """
    return Lake(open_commits(path, create, clock=clock))


class Lake:
    """A lake; make it with `open`. Threads may share it, and processes on one machine may open it at once."""

    def __init__(self, commits: Commits) -> None:
        self.lake_id = commits.lake_id
        self.location = commits.location
        self._commits = commits

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Let another process publish at once, if this one does it now. The lake stays usable."""
        self._commits.close()

    def query(
        self,
        sql: str,
        parameters: Sequence[object] | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
    ) -> Result:
        """The answer to one SELECT over the newest snapshot; see `Snapshot.query`."""
        return self.snapshot().query(sql, parameters, timeout_s=timeout_s, memory_bytes=memory_bytes)

    def table(self, name: str) -> Table:
        """A table in the newest snapshot. RejectError: there is none."""
        return self.snapshot().table(name)

    def snapshot(self, at: int | str | datetime | None = None) -> Snapshot:
        """The last published snapshot; with a number, the first that holds that transaction; with a time (a datetime,
        text in ISO 8601, or like "10 minutes ago"), the last that was published by then.

        RejectError: it is older than what is kept, or not there yet. RetryError: `at` is not published yet.
        """
        return self._commits.snapshot(at)

    def transaction(self, *, timeout_s: float = _CONFLICTS_S) -> Transaction:
        """For a `with` block, whose appends, overwrites and deletes become visible together when it ends; see
        `changes.Transaction`. Others that change the same files are held off for at most `timeout_s`.

        ConflictError, at the end of the block: another transaction was first; run the block again."""
        from lake.user_transactions.transaction import Transaction

        return Transaction(self._commits, timeout_s)

    def transact(self, work: Callable[[Transaction], None], *, timeout_s: float = _CONFLICTS_S) -> Transaction:
        """Run `work` in a transaction, again and again when another one was first; the transaction that counts."""
        from lake.user_transactions.transaction import transact

        return transact(self._commits, work, timeout_s)

    def commit(self, appends: Mapping[str, pa.Table]) -> int:
        """Append rows to tables (name -> rows) in one transaction, which readers see then; its number. A table without
        rows is created too.

        RejectError: rows that do not fit. RetryError: storage, try again."""
        return self._commits.write(appends)

    def check(self, table: str, rows: pa.Table) -> pa.Table:
        """`rows` as `table` takes them (columns in its order, absent ones null, wider types where it can have them).
        RejectError naming what does not fit.
        """
        return self._commits.check(table, rows)

    def maintain(self, retention_s: Mapping[str, int] | None = None) -> list[str]:
        """Do the maintenance that is due: compact small files, take out rows of the tables named in `retention_s` that
        are older than so many seconds, delete files that nothing needs. What was done, in words; nothing while another
        process, like a worker, does it. RetryError: storage, try again."""
        maintenance, done = self._commits.maintenance(retention_s), list[str]()
        while (step := maintenance.step()) is not None:
            done.append(step)
        return done
