"""Commit a user's transaction and wait until it is visible, or report the conflict.

1. Find the rows to remove in the snapshot and the minutes to rebuild (see `minute_rollup.py`), and stage all files.
2. Append the commit record. If it is rejected, record an abort of the staging id, delete the staged files, and start
again on a newer snapshot. There is no such retry if the program has read data, because its writes may be stale.
3. Wait until this process or the leader has applied and published the transaction.

Guarantees: a committed transaction stays committed, whatever fails later. If the response to a commit is lost, the
transaction log decides the outcome, or an error says that the outcome is unknown.

Limits: the commit gets `ATTEMPTS_MAX` attempts within `timeout_s`. Publication then gets `PUBLISH_TIMEOUT_S`.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.errors import RejectError, RetryError, StopError
from edgewater.protocol.streams import READINGS
from edgewater.system.backoff import Backoff
from edgewater.text.plurals import count_of
from lake.staging.predicates import RowPredicate
from lake.staging.row_deletion import RowDeletion, plan_deletion
from lake.tables.minute_view import MINUTES, forbid_switch_after
from lake.tables.staging import PositionUpdate, PreparedTransaction
from lake.transaction_log.coordinator import AbortedError
from lake.transaction_log.records import Decision
from lake.user_transactions.minute_rollup import plan_rollup_change

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot

ATTEMPTS_MAX = 50
PUBLISH_TIMEOUT_S = 30.0

_COMMIT_RECORD_ATTEMPTS_MAX = 5
_BACKOFF = Backoff(0.04, 1.0, jitter=1.0)
_SWITCH_CONFLICT = (
    f"{MINUTES} was switched between a table and a view since this transaction began, so nothing was committed; "
    "run its block again"
)


class ConflictError(RetryError):
    """Another transaction has already removed a file from which this transaction removes rows.

    Nothing was committed. Run the transaction's block again, or use `Lake.transact()`, which does so.

    Attributes:
        tables: The tables in conflict.
        transactions: The numbers of the other transactions, as far as the transaction log still has them.
    """

    def __init__(self, message: str, tables: tuple[str, ...], transactions: tuple[int, ...]) -> None:
        super().__init__(message)
        self.tables = tables
        self.transactions = transactions


@dataclass(slots=True)
class TableEdits:
    """The edits to one table: remove the rows that match any of `conditions` (None means all rows), then append."""

    conditions: list[RowPredicate] | None = field(default_factory=list)
    appended: list[pa.Table] = field(default_factory=list)

    def schema(self, *more: pa.Table) -> pa.Schema:
        """Return the common schema of the appended rows and `more`.

        Raise pa.ArrowInvalid or pa.ArrowTypeError if they are incompatible.
        """
        return _concat_rows([rows.slice(0, 0) for rows in (*self.appended, *more)]).schema

    def rows(self) -> pa.Table:
        """Return all appended rows as one table."""
        return _concat_rows(self.appended)


@dataclass(frozen=True, slots=True)
class CommitResult:
    """The number of a committed and visible transaction, and how many rows it removed from each table."""

    number: int
    removed: dict[str, int]


def _concat_rows(tables: Sequence[pa.Table]) -> pa.Table:
    if len(tables) == 1:
        return tables[0]
    return pa.concat_tables([_decode_dictionaries(rows) for rows in tables], promote_options="default")


def _decode_dictionaries(rows: pa.Table) -> pa.Table:
    """Replace dictionary columns by their values, because tables may have different dictionaries."""
    fields = [
        field.with_type(field.type.value_type) if pa.types.is_dictionary(field.type) else field for field in rows.schema
    ]
    return rows.cast(pa.schema(fields))


def back_off(tries: int) -> None:
    """Sleep for a random time that grows with the number of attempts, so that writers do not collide again."""
    time.sleep(_BACKOFF.after_s(tries))


def commit(
    lake: Commits,
    snapshot: InternalSnapshot,
    work: Mapping[str, TableEdits],
    timeout_s: float,
    *,
    again: bool,
    links: Sequence[PositionUpdate] = (),
) -> CommitResult | None:
    """Commit `work` and wait until it is visible. Return None if it changes nothing.

    `again` allows retries on a newer snapshot. `links` advance consumer positions in the same transaction.

    Raises:
        FencedError: Another process has advanced one of the positions in `links`. Nothing was committed.
        ConflictError: Another transaction committed first, and retrying was not allowed or did not succeed in time.
        RejectError, RetryError: Nothing was committed.
        StopError: The transaction is committed but not visible yet, or its outcome is unknown.
    """
    deadline_s = time.monotonic() + timeout_s
    for attempt in range(1, ATTEMPTS_MAX + 1):
        appends, deletions = _plan_changes(snapshot, work)
        removals = {table: deletion.removal for table, deletion in deletions.items()}
        prepared = lake.prepare(appends, links, removals=removals)
        if not prepared.decision.changes and not links:
            return None
        if READINGS in work or MINUTES in work:
            prepared.find_conflict = forbid_switch_after(snapshot.transaction)
        try:
            number = commit_and_publish(lake, prepared)
        except AbortedError as error:
            if error.reason == "chain":
                raise
            if error.reason in ("files", "minutes"):
                # The next attempt, here or in the user's program, needs a snapshot that contains the other transaction.
                # Publish it here, because its writer may have died.
                with suppress(RetryError):  # The next attempt then meets the same conflict.
                    publish_all(lake)
                if not again or attempt == ATTEMPTS_MAX or time.monotonic() > deadline_s:
                    if error.reason == "minutes":
                        raise ConflictError(_SWITCH_CONFLICT, (MINUTES,), ()) from None
                    raise _build_conflict_error(lake, prepared.decision, snapshot.transaction, attempt) from None
                snapshot = lake.snapshot(held=False)
            elif attempt == ATTEMPTS_MAX or time.monotonic() > deadline_s:
                raise RetryError(f"{error} ({count_of(attempt, 'try', 'tries')})") from None
            back_off(attempt)
        else:
            return CommitResult(number, {table: deletions[table].rows for table in work if table in deletions})
    raise AssertionError("the last try raises")


def commit_and_publish(lake: Commits, prepared: PreparedTransaction) -> int:
    """Commit, wait until the transaction is visible, and return its number. Raise AbortedError if it is rejected."""
    number = _commit_with_retries(lake, prepared)
    try:
        _wait_until_published(lake, number, time.monotonic() + PUBLISH_TIMEOUT_S)
    except RetryError as error:
        raise StopError(
            f"transaction {number} is committed, but was not visible within {PUBLISH_TIMEOUT_S:g} s; do not "
            f"run it again; `edgewater lake doctor` shows what is blocking it ({error})"
        ) from error
    return number


def check_view_edits(work: Mapping[str, TableEdits]) -> None:
    """Raise RejectError if `work` changes `readings_1m`, as a view, other than by the minutes of its own readings."""
    if (minutes := work.get(MINUTES)) is None:
        return
    readings = work.get(READINGS, TableEdits())
    only_appends = minutes.conditions == [] and readings.conditions == []
    if not only_appends or sum(map(len, minutes.appended)) > sum(map(len, readings.appended)):
        raise RejectError(
            f"{MINUTES} is a view over {READINGS} in this lake; change only {READINGS}, or first store the minutes: "
            "edgewater lake minutes table"
        )


def _plan_changes(
    snapshot: InternalSnapshot, work: Mapping[str, TableEdits]
) -> tuple[dict[str, pa.Table], dict[str, RowDeletion]]:
    """Return the rows to append and the deletions by table, including those that keep `readings_1m` right."""
    expected_readings = None
    if snapshot.minutes_are_view:
        check_view_edits(work)
    elif READINGS in work and MINUTES not in work:
        readings = work[READINGS]
        rollup = plan_rollup_change(snapshot, readings.conditions, readings.appended)
        work = {**work, MINUTES: TableEdits(rollup.conditions, rollup.partials)}
        expected_readings = rollup.deleted_readings
    deletions = {
        table: deletion
        for table, edits in work.items()
        if edits.conditions != [] and (deletion := plan_deletion(snapshot, table, edits.conditions)) is not None
    }
    # Files that an older release has added to the view's table may have the deleted readings too.
    clears_view = snapshot.minutes_are_view and READINGS in work and work[READINGS].conditions != []
    if clears_view and (stale := plan_deletion(snapshot.as_stored(), MINUTES, None)):
        deletions[MINUTES] = RowDeletion(replace(stale.removal, deleted=()), 0)
    # A condition that reads the clock can match other rows each time that it is evaluated.
    if expected_readings not in (None, deletions[READINGS].rows if READINGS in deletions else 0):
        raise RetryError(
            f"the rows of table {READINGS} that match the condition changed while it was evaluated, so nothing was "
            "committed; compare with a fixed time"
        )
    return {table: edits.rows() for table, edits in work.items() if edits.appended}, deletions


def _commit_with_retries(lake: Commits, prepared: PreparedTransaction) -> int:
    """Commit and return the transaction's number. Raise AbortedError if it was rejected; its files are then deleted."""
    for attempt in range(1, _COMMIT_RECORD_ATTEMPTS_MAX + 1):
        try:
            return lake.commit(prepared)
        except RetryError as error:
            if attempt < _COMMIT_RECORD_ATTEMPTS_MAX:
                back_off(attempt)
                continue
            number = _abort_or_resolve(lake, prepared)
            if number is None:
                raise RetryError(f"nothing was changed: {error}") from error
            return number
        except AbortedError:
            number = _abort_or_resolve(lake, prepared)
            if number is None:
                raise
            return number
        except BaseException:
            _abort_or_resolve(lake, prepared)
            raise
    raise AssertionError("the last try returns or raises")


def _abort_or_resolve(lake: Commits, prepared: PreparedTransaction) -> int | None:
    """Abort the transaction and return None, or return its number if it turns out to be committed."""
    try:
        return lake.abort(prepared)
    except RetryError as error:
        raise StopError(
            f"it is not known whether the transaction staged as {prepared.decision.staging} was committed ({error}); "
            "before you run it again, look for it in `edgewater lake log`"
        ) from error


def _wait_until_published(lake: Commits, number: int, deadline_s: float) -> None:
    """Wait until transaction `number` is visible. After the monotonic time `deadline_s`, raise the last RetryError."""
    wait_s = 0.002
    while True:
        try:
            if lake.publish() >= number:
                return
            failure = RetryError(f"transaction {number} is not visible yet, because another process has to publish it")
        except RetryError as error:
            failure = error
        if time.monotonic() > deadline_s:
            raise failure
        time.sleep(wait_s)
        wait_s = min(wait_s * 1.5, 0.1)


def commit_pending_rows(lake: Commits) -> None:
    """Commit the workers' uncommitted rows and wait until they are published.

    Raise RetryError if that fails for now.
    """
    lake.flush_uncommitted()
    publish_all(lake)


def publish_all(lake: Commits) -> None:
    """Wait until all commits are published. Raise RetryError if that fails for now."""
    number = lake.progress().transaction
    _wait_until_published(lake, number, time.monotonic() + PUBLISH_TIMEOUT_S)


def _build_conflict_error(lake: Commits, decision: Decision, since: int, tries: int) -> ConflictError:
    """Build an error that names the transactions after `since` that removed the same files as `decision`."""
    removed_paths = {table: {file.path for file in change.removes} for table, change in decision.changes.items()}
    tables = set[str]()
    others = set[int]()
    for record, reason in lake.records():
        if reason is not None or record.number <= since or not isinstance(record.body, Decision):
            continue
        for table, change in record.body.changes.items():
            if removed_paths.get(table, set()) & {file.path for file in change.removes}:
                tables.add(table)
                others.add(record.number)
    table_names = ", ".join(sorted(tables)) or "one of " + ", ".join(
        sorted(table for table in removed_paths if removed_paths[table])
    )
    culprits = (
        f"transaction {', '.join(map(str, sorted(others)))}" if others else "a transaction that is no longer in the log"
    )
    return ConflictError(
        f"rows of table {table_names} that this transaction removes were changed by {culprits} since it began, "
        f"so nothing was committed ({count_of(tries, 'try', 'tries')}); run its block again",
        tuple(sorted(tables)),
        tuple(sorted(others)),
    )
