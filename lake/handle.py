"""The class `Lake`: the handle that `edgewater.open()` returns."""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import cached_property
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Self

import pyarrow as pa

from lake.commits import Commits
from lake.project_zone import find_timezone
from lake.query.result import Result
from lake.snapshot import Snapshot, Table
from lake.tables.row_conversion import Rows, convert_rows
from lake.transaction_log.coordinator import AbortedError

if TYPE_CHECKING:
    from lake.user_transactions.transaction import Transaction

_CONFLICT_TIMEOUT_S = 30.0


class Lake:
    """An open lake, as returned by `edgewater.open()`.

    Threads may share one instance, and several processes on one machine may open the same lake at once.
    """

    def __init__(self, commits: Commits, timezone: str | None = "UTC", settings_file: Path | None = None) -> None:
        self.lake_id = commits.lake_id
        self.location = commits.location
        self._commits = commits
        self._given_zone = timezone
        self._settings_file = settings_file and settings_file.absolute()

    @cached_property
    def timezone(self) -> str:
        """The time zone of queries and transactions. It stays the same once it has been used."""
        return find_timezone(self._commits, self._settings_file, self._given_zone)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Release the leader lease, if this process holds it, so that another process can publish without waiting.

        The lake stays usable.
        """
        self._commits.close()

    def query(
        self,
        sql: str,
        parameters: Sequence[object] | None = None,
        *,
        timeout_s: float | None = None,
        memory_bytes: int | None = None,
        timezone: str | None = None,
    ) -> Result:
        """Run one SELECT statement on the latest snapshot.

        Args:
            sql: The statement, in DuckDB's SQL.
            parameters: A value for each `?` in `sql`.
            timeout_s: The time limit in seconds. By default there is none.
            memory_bytes: The memory limit. The default is 80 % of the machine's memory.
            timezone: The zone in which times are returned and calendar days begin. The default is that of `open()`.

        Raises:
            RejectError: The SQL is invalid, does anything other than read the lake's tables, or exceeds a limit.
        """
        return self.snapshot().query(sql, parameters, timeout_s=timeout_s, memory_bytes=memory_bytes, timezone=timezone)

    def table(self, name: str) -> Table:
        """Return the table or view `name` in the latest snapshot. Raise RejectError if it does not exist."""
        return self.snapshot().table(name)

    def snapshot(self, at: int | str | datetime | None = None) -> Snapshot:
        """Return a consistent view of all tables, now or at an earlier point (time travel).

        Args:
            at: None selects the latest snapshot. A transaction number selects the first snapshot that contains this
            transaction. A time selects the last snapshot published by then; it is a datetime with a time zone, an ISO
            8601 string, or a string such as "10 minutes ago". A string without an offset is local in `timezone`.

        Raises:
            RejectError: The snapshot has expired or does not exist yet.
            RetryError: The transaction `at` is not published yet.
        """
        return Snapshot(self._commits.snapshot(at, at_zone=self.timezone).with_timezone(self.timezone))

    def transaction(self, *, timeout_s: float = _CONFLICT_TIMEOUT_S) -> "Transaction":
        """Return a transaction for a `with` block. Its changes become visible together when the block ends.

        Args:
            timeout_s: How long to retry the commit when other transactions change the same files.

        Raises:
            ConflictError: Another transaction committed first. This is raised at the end of the block; run the block
            again. See `Transaction` for the other errors.
        """
        from lake.user_transactions.transaction import Transaction

        return Transaction(self._commits, timeout_s, self.timezone)

    def transact(
        self, work: "Callable[[Transaction], None]", *, timeout_s: float = _CONFLICT_TIMEOUT_S
    ) -> "Transaction":
        """Call `work` in a transaction, retry it after each conflict, and return the transaction that committed.

        Args:
            work: A function that takes the `Transaction`. It may be called several times.
            timeout_s: How long to keep retrying.

        Raises:
            ConflictError: There were still conflicts after `timeout_s`.
        """
        from lake.user_transactions.transaction import transact

        return transact(self._commits, work, timeout_s, self.timezone)

    def commit(self, appends: Mapping[str, Rows]) -> int:
        """Append rows to several tables in one transaction, publish it, and return its number.

        Exactly these rows are written. To append to `readings`, use `transaction()`, which also updates `readings_1m`.

        Args:
            appends: The rows to append, by table name. A missing table is created, even for zero rows.

        Raises:
            RejectError: The rows do not conform to a table's schema, or it is a job's stored, final or `key=` table,
            or they are minutes without readings while `readings_1m` is a view.
            RetryError: The storage failed; try again.
        """
        from lake.user_transactions.guard import check_user_append

        appends = {table: convert_rows(rows) for table, rows in appends.items()}
        snapshot = self._commits.snapshot(held=False)
        for table in appends:
            check_user_append(snapshot, table)
        if snapshot.minutes_are_view:
            from lake.user_transactions.commit import TableEdits, check_view_edits

            check_view_edits({table: TableEdits([], [rows]) for table, rows in appends.items()})
        try:
            return self._commits.write(appends)
        except AbortedError as error:
            if error.reason != "minutes":
                raise
        return self.commit(appends)  # `readings_1m` was switched between a table and a view in the meantime.

    def check(self, table: str, rows: Rows) -> pa.Table:
        """Return `rows` as `table` would store them, without writing anything.

        The result has the table's column order, nulls for absent columns, and wider types where the table allows them.

        Raises:
            RejectError: The rows do not conform to the table's schema. The message names the column.
        """
        return self._commits.check(table, convert_rows(rows))

    def maintain(self, retention_s: Mapping[str, int] | None = None) -> list[str]:
        """Compact small files, apply retention, delete unused files, and return a description of each step taken.

        Nothing is done while another process, such as a worker, is responsible for maintenance.

        Args:
            retention_s: The maximum age of rows in seconds, by table name. Other tables keep all their rows.

        Raises:
            RejectError: `readings_1m` is a view, and `retention_s` would keep it longer than `readings`.
            RetryError: The storage failed; try again.
        """
        from lake.maintenance.scheduler import Maintenance

        maintenance = Maintenance(self._commits, retention_s)
        descriptions: list[str] = []
        while (step := maintenance.step()) is not None:
            descriptions.append(step)
        return descriptions
