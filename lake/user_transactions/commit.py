"""The end of a user's transaction: stage what it changes, commit, and wait until readers see it; or find out who was
first.

1. Rows to remove are looked for in the snapshot, and everything is staged.
2. The decision is added. When it is refused, an abort of its staging id is recorded, the staged files are deleted,
   and the same is done again on a newer snapshot - unless the program has read, so that what it writes may be stale.
3. The transaction is applied, by this process or by who holds the lease, and waited for.

**Delivery**: what is decided counts, whatever comes after; an answer that was lost is settled by the log, or an error
says that it is not known. **Bounds**: `TRIES_MAX` tries and `timeout_s` until the decision; `PUBLISHED_WITHIN_S` from
there until readers see it."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.errors import RetryError, StopError
from edgewater.system.backoff import Backoff
from lake.tables.staging import Prepared
from lake.transaction_log.coordinator import AbortedError
from lake.transaction_log.records import Decision
from lake.user_transactions.predicates import Condition
from lake.user_transactions.row_deletion import removed

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshot import Snapshot

__all__ = ["PUBLISHED_WITHIN_S", "TRIES_MAX", "ConflictError", "Done", "Work", "commit", "pause", "settled"]

TRIES_MAX = 50
PUBLISHED_WITHIN_S = 30.0

_DECIDE_TRIES_MAX = 5
_PAUSES = Backoff(0.04, 1.0, jitter=1.0)


class ConflictError(RetryError):
    """Another transaction was first to remove rows' files that this one removes, and nothing of this one counts: run
    its block again. `tables` are those it is about, `transactions` the others, as far as the log still has them."""

    def __init__(self, message: str, tables: tuple[str, ...], transactions: tuple[int, ...]) -> None:
        super().__init__(message)
        self.tables = tables
        self.transactions = transactions


@dataclass(slots=True)
class Work:
    """What is to be done to one table: remove rows (those that fulfil one of `conditions`; None: all), then append."""

    conditions: list[Condition] | None = field(default_factory=list)
    appended: list[pa.Table] = field(default_factory=list)

    def schema(self, *more: pa.Table) -> pa.Schema:
        """Of the rows that are appended, and `more`. pa.ArrowInvalid, pa.ArrowTypeError: they do not go together."""
        return _together([rows.slice(0, 0) for rows in (*self.appended, *more)]).schema

    def rows(self) -> pa.Table:
        """All that is appended."""
        return _together(self.appended)


@dataclass(frozen=True, slots=True)
class Done:
    """A transaction that counts and that readers see: its number, and table -> rows removed."""

    number: int
    removed: dict[str, int]


def _together(tables: Sequence[pa.Table]) -> pa.Table:
    if len(tables) == 1:
        return tables[0]
    return pa.concat_tables([_plain(rows) for rows in tables], promote_options="default")


def _plain(rows: pa.Table) -> pa.Table:
    """`rows` with values in place of dictionaries, which tables need not share."""
    fields = [
        field.with_type(field.type.value_type) if pa.types.is_dictionary(field.type) else field for field in rows.schema
    ]
    return rows.cast(pa.schema(fields))


def pause(tries: int) -> None:
    """Wait a random time that grows with the `tries` so far, so that those who meet do not meet again."""
    time.sleep(_PAUSES.after_s(tries))


def commit(
    lake: Commits, snapshot: Snapshot, work: Mapping[str, Work], timeout_s: float, *, again: bool
) -> Done | None:
    """Make `work` count and visible; None when it changes nothing. `again`: it may be done on a newer snapshot.

    ConflictError: another transaction was first, and `again` did not help within `timeout_s`. RejectError, RetryError:
    nothing of it counts. StopError: it counts but is not visible yet, or it is not known whether it counts."""
    deadline_s = time.monotonic() + timeout_s
    for tries in range(1, TRIES_MAX + 1):
        found = {
            table: gone
            for table, each in work.items()
            if each.conditions != [] and (gone := removed(snapshot, table, each.conditions)) is not None
        }
        appends = {table: each.rows() for table, each in work.items() if each.appended}
        prepared = lake.prepare(appends, removals={table: gone.removal for table, gone in found.items()})
        if not prepared.decision.changes:
            return None
        try:
            number = _decided(lake, prepared)
        except AbortedError as error:
            if error.reason == "files":
                # The other transaction has to be in the snapshot that this one, or its program, begins again with; who
                # has decided it may be dead.
                _published(lake, lake.progress().transaction, time.monotonic() + PUBLISHED_WITHIN_S)
                if not again or tries == TRIES_MAX or time.monotonic() > deadline_s:
                    raise _conflict(lake, prepared.decision, snapshot.transaction, tries) from None
                snapshot = lake.snapshot(held=False)
            elif tries == TRIES_MAX or time.monotonic() > deadline_s:
                raise RetryError(f"{error} ({tries} tries)") from None
            pause(tries)
        else:
            if not _published(lake, number, time.monotonic() + PUBLISHED_WITHIN_S):
                raise StopError(
                    f"transaction {number} counts, but was not made visible within {PUBLISHED_WITHIN_S:g} s; do not "
                    "run it again; `edgewater lake doctor` tells what holds it up"
                )
            return Done(number, {table: gone.rows for table, gone in found.items()})
    raise AssertionError("the last try raises")


def _decided(lake: Commits, prepared: Prepared) -> int:
    """The number of the transaction; AbortedError: it does not count, and what was staged for it is deleted."""
    for tries in range(1, _DECIDE_TRIES_MAX + 1):
        try:
            return lake.commit(prepared)
        except RetryError as error:
            if tries < _DECIDE_TRIES_MAX:
                pause(tries)
                continue
            number = _given_up(lake, prepared)
            if number is None:
                raise RetryError(f"nothing was changed: {error}") from error
            return number
        except AbortedError:
            number = _given_up(lake, prepared)
            if number is None:
                raise
            return number
        except BaseException:
            _given_up(lake, prepared)
            raise
    raise AssertionError("the last try returns or raises")


def _given_up(lake: Commits, prepared: Prepared) -> int | None:
    """None when it is settled that the transaction never counts; its number when it does after all."""
    try:
        return lake.abort(prepared)
    except RetryError as error:
        raise StopError(
            f"it is not known whether the transaction staged as {prepared.decision.staging} counts ({error}); before "
            "you run it again, look for it in `edgewater lake log`"
        ) from error


def _published(lake: Commits, number: int, deadline_s: float) -> bool:
    """Whether readers see transaction `number` before the monotonic clock shows `deadline_s`."""
    wait_s = 0.002
    while True:
        with suppress(RetryError):  # not now; it is asked again until the deadline
            if lake.publish() >= number:
                return True
        if time.monotonic() > deadline_s:
            return False
        time.sleep(wait_s)
        wait_s = min(wait_s * 1.5, 0.1)


def settled(lake: Commits) -> None:
    """Commit what workers hold, and have readers see it. RetryError: not now."""
    lake.settle()
    number = lake.progress().transaction
    if not _published(lake, number, time.monotonic() + PUBLISHED_WITHIN_S):
        raise RetryError(f"transaction {number} is not visible yet; try again")


def _conflict(lake: Commits, decision: Decision, since: int, tries: int) -> ConflictError:
    """Who removed what `decision` removes, after transaction `since`."""
    wanted = {table: {file.path for file in change.removes} for table, change in decision.changes.items()}
    tables, others = set[str](), set[int]()
    for record, reason in lake.records():
        if reason is not None or record.number <= since or not isinstance(record.body, Decision):
            continue
        for table, change in record.body.changes.items():
            if wanted.get(table, set()) & {file.path for file in change.removes}:
                tables.add(table)
                others.add(record.number)
    named = ", ".join(sorted(tables)) or "one of " + ", ".join(sorted(table for table in wanted if wanted[table]))
    by = f"transaction {', '.join(map(str, sorted(others)))}" if others else "a transaction that the log has no more"
    return ConflictError(
        f"rows of table {named} that this transaction removes were changed by {by} since it began, and nothing of it "
        f"counts ({tries} {'try' if tries == 1 else 'tries'}); run its block again",
        tuple(sorted(tables)),
        tuple(sorted(others)),
    )
