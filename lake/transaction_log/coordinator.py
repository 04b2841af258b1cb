"""Commit, apply, publish: the steps after a transaction's files are staged and durable.

1. **commit**: one record, created if absent. It is the commit point. If it is refused, the transaction never was.
2. **apply**, by the holder of the lease: all decisions that no snapshot covers, in one Delta commit per table.
3. **publish**: one record with each table's version. Readers see the new snapshot, all tables together.

**Delivery**: `kill -9` before 1 leaves orphaned files; after it, whoever applies next rolls the decision forward, and
what was half done is recognised by the transaction number in each table's Delta log. An applier that is stopped or cut
off loses the lease; when it wakes, its publication is refused, and its commits are found to be there. `commit` may be
repeated with what was prepared once, and answers the same. **Bounds**: `PENDING_MAX` decisions may wait to be applied;
then preparing raises RetryError."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Protocol, TypeVar

from edgewater.errors import FencedError
from edgewater.system.clock import Clock
from lake.transaction_log.background_publisher import Pauses, Watching
from lake.transaction_log.file_liveness import may_be_decided
from lake.transaction_log.lease import LEASE_DURATION_MS, LeaseWatch, Renewal, own_place, own_process
from lake.transaction_log.log import TransactionLog
from lake.transaction_log.log_state import LeaseState, LogState
from lake.transaction_log.records import Abort, Body, Change, Column, Decision, Lease, Publication, Record
from lake.transaction_log.schema_rules import grows_only

__all__ = ["PENDING_MAX", "AbortedError", "AppliedTable", "Coordinator"]

PENDING_MAX = 1000
_APPLY_THREADS = 4
_QUICK_TABLES = 4

T = TypeVar("T")

_WHY = {
    "chain": "another process has moved on this partition; discard the state in memory and load the chain again",
    "aborted": "what was staged has been given up by a cleaner; prepare it again",
    "expired": "too many transactions came between prepare and decide; prepare it again - but if an earlier attempt "
    "at it was left without an answer, it may have counted then: look into the tables first",
    "files": "a file it removes was removed by another transaction; read the table again and prepare anew",
    "schema": "the table's columns have been changed by another transaction; prepare it again",
}


class AbortedError(FencedError):
    """A decision does not count; `reason` is the word for why (see `transaction.log_state`)."""

    def __init__(self, staging: str, reason: str) -> None:
        super().__init__(f"transaction {staging} does not count ({reason}): {_WHY.get(reason, 'prepare it again')}")
        self.reason = reason


class AppliedTable(Protocol):
    """What applying needs of a table's Delta log (see `lake.tables.delta.DeltaLog`)."""

    def start_from(self, version: int) -> None: ...

    def follows(self, schema: tuple[Column, ...]) -> bool: ...

    def commit(self, schema: tuple[Column, ...], changes: dict[int, Change], through: int, at_ms: int) -> int: ...

    def checkpoint_if_due(self) -> bool: ...


@dataclass(frozen=True, slots=True)
class _Group:
    """What one round of applying does: by table the changes up to `through`."""

    through: int
    at_ms: int
    published: dict[str, int]
    schemas: dict[str, tuple[Column, ...]]
    changes: dict[str, dict[int, Change]]


class Coordinator:
    """One process's part in the lake's transactions. Thread-safe: commits go on while another thread applies."""

    def __init__(
        self,
        log: TransactionLog,
        tables: Callable[[str], AppliedTable],
        clock: Clock,
        holder: str,
        pauses: Pauses | None = None,
    ) -> None:
        """`pauses`: between looks at what others decide, while the lease is held here; None: nobody looks."""
        self._log = log
        self._make_table = tables
        self._tables: dict[str, AppliedTable] = {}
        self._watch = LeaseWatch(clock)
        self._holder = holder
        self._held = 0
        self._log_lock = threading.RLock()
        self._apply_lock = threading.Lock()
        self._watching = None if pauses is None else Watching(self, clock, pauses)

    def view(self, read: Callable[[LogState], T]) -> T:
        """What `read` makes of the log's state, while nothing changes it."""
        with self._log_lock:
            return read(self._log.refresh())

    def records(self) -> list[tuple[Record, str | None]]:
        """See `TransactionLog.records`."""
        with self._log_lock:
            return self._log.records()

    def commit(self, decision: Decision) -> int:
        """Make `decision` the lake's next transaction; its number. AbortedError when it does not count."""
        reason: str | None = None

        def body(log_state: LogState) -> Body | None:
            nonlocal reason
            reason = log_state.why_aborted(decision, log_state.number + 1) or (
                None if grows_only(log_state, decision) else "schema"
            )
            return None if reason else decision

        with self._log_lock:
            added = self._log.add(body, "lake.decide")
            if added is not None:
                number, reason = added
                if reason is None:
                    return number
            log_state = self._log.state
            if decision.staging in log_state.decided:
                self._log.sync()
                return log_state.decided[decision.staging]
        raise AbortedError(decision.staging, reason or "decided")

    def give_up(self, staging: str) -> bool:
        """Record that `staging` shall never be decided; False when it is decided. Its files may go after that only.

        RetryError: not known yet; call it again.
        """

        def body(log_state: LogState) -> Body | None:
            return Abort(staging) if may_be_decided(log_state, staging) else None

        with self._log_lock:
            self._log.add(body, "lake.abort")
            return staging in self._log.state.aborted

    def apply(self) -> int:
        """Apply what is decided and publish it, if this process may; the last published transaction. RetryError."""
        with self._apply_lock:
            group = self._group()
            if group is not None:
                with Renewal(self._renew):
                    versions = group.published | self._apply_tables(group)
                if self._publish(group.through, versions):
                    self._upkeep(group)
            with self._log_lock:
                return self._log.state.published_through

    def _group(self) -> _Group | None:
        """All decisions that no snapshot covers, durable; None when there are none, or another process applies them."""
        with self._log_lock:
            if not self._log.refresh().pending or not self._holds_lease():
                return None
            self._log.sync()
            log_state = self._log.state
            if not log_state.pending:
                return None  # published by who held the lease until we took it
            assert log_state.lease is not None, "held"
            self._held = log_state.lease.number
            through = max(log_state.pending)
            changes: dict[str, dict[int, Change]] = {}
            for number, record in log_state.pending.items():
                assert isinstance(record.body, Decision), "only decisions are pending"
                for name, change in record.body.changes.items():
                    changes.setdefault(name, {})[number] = change
            return _Group(
                through=through,
                at_ms=log_state.pending[through].at_us // 1000,
                published=dict(log_state.published.versions) if log_state.published else {},
                schemas={name: log_state.tables[name].schema for name in changes},
                changes=changes,
            )

    def may_lead(self) -> bool:
        """Whether this process holds the leader lease, or would get it now."""
        with self._log_lock:
            state = self._log.refresh().lease
            return self._is_ours(state) or self._watch.free(state)

    def leads(self) -> bool:
        """Whether this process holds the leader lease, which it takes when it is free. RetryError."""
        with self._log_lock:
            self._log.refresh()
            return self._holds_lease()

    def time_us(self) -> int:
        """See `TransactionLog.time_us`."""
        with self._log_lock:
            self._log.refresh()
            return self._log.time_us()

    def let_time_pass(self) -> None:
        """Bring the log's clock to `time_us`, by a lease that replaces our own. RetryError."""
        with self._apply_lock, self._log_lock:
            state = self._log.refresh().lease
            if state is not None and self._is_ours(state):
                self._add_lease(state.number, LEASE_DURATION_MS)

    def _is_ours(self, state: LeaseState | None) -> bool:
        return state is not None and state.lease.holder == self._holder and state.lease.duration_ms > 0

    def _holds_lease(self) -> bool:
        """Whether this process holds the lease, which it takes when it is free."""
        state = self._log.state.lease
        if self._is_ours(state):
            return True
        if not self._watch.free(state):
            return False
        replaces = state.number if state else 0
        if self._add_lease(replaces, LEASE_DURATION_MS) is None:
            return False
        if self._watching is not None:
            self._watching.start()
        return True

    def _renew(self) -> bool:
        """Show that the round of applying goes on; whether the lease is still held.

        The new lease replaces the round's own, so nobody else held one in between: the round publishes under it."""
        with self._log_lock:
            number = self._add_lease(self._held, LEASE_DURATION_MS)
            if number is not None:
                self._held = number
            return number is not None

    def _add_lease(self, replaces: int, duration_ms: int) -> int | None:
        """The number of a lease that replaces `replaces`; None when another one has."""
        lease = Lease(replaces, self._holder, duration_ms, own_place(), own_process())

        def body(log_state: LogState) -> Body | None:
            return lease if (log_state.lease.number if log_state.lease else 0) == replaces else None

        added = self._log.add(body, "lake.lease")
        return added[0] if added is not None and added[1] is None else None

    def _apply_tables(self, group: _Group) -> dict[str, int]:
        """Commit to each table's Delta log; the versions. Tables do not wait for each other, unless they are quick."""
        for name in group.changes:
            if name not in self._tables:
                self._tables[name] = self._make_table(name)
            self._tables[name].start_from(group.published.get(name, -1))

        def commit(name: str) -> int:
            return self._tables[name].commit(group.schemas[name], group.changes[name], group.through, group.at_ms)

        names = list(group.changes)
        quick = len(names) <= _QUICK_TABLES and all(self._tables[name].follows(group.schemas[name]) for name in names)
        if quick or len(names) < 2:
            return {name: commit(name) for name in names}
        with ThreadPoolExecutor(min(len(names), _APPLY_THREADS), "lake-apply") as executor:
            return dict(zip(names, executor.map(commit, names), strict=True))

    def _publish(self, through: int, versions: dict[str, int]) -> bool:
        """Whether the snapshot is published under our lease; if not, who holds the lease now publishes."""

        def body(log_state: LogState) -> Body | None:
            publication = Publication(self._held, through, versions)
            return publication if log_state.lease and log_state.lease.number == self._held else None

        with self._log_lock:
            added = self._log.add(body, "lake.publish")
        return added is not None and added[1] is None

    def _upkeep(self, group: _Group) -> None:
        """Checkpoints, and cleaning behind them: only after what they clean is published."""
        # One at a time: tables that change together are due together, and their writers wait for this.
        if any(self._tables[name].checkpoint_if_due() for name in group.changes):
            return
        with self._log_lock:
            self._log.checkpoint_if_due()

    def give_back(self, lease: int) -> None:
        """Give back the lease of record `lease`, whose holder is dead, if it still is the present one. RetryError."""
        with self._log_lock:
            self._add_lease(lease, 0)

    def holds(self) -> bool:
        """Whether this process holds the lease, as far as it has read the log."""
        return self._is_ours(self._log.state.lease)

    def rest(self) -> bool:
        """Give the lease back, unless something waits to be applied; whether it is not held any more. RetryError."""
        with self._apply_lock, self._log_lock:
            if self._log.refresh().pending:
                return False
            self._give_back_own()
            return not self.holds()

    def release(self) -> None:
        """Give the lease back, so that another process need not wait for it to run out."""
        if self._watching is not None:
            self._watching.close()
        with self._apply_lock, self._log_lock:
            self._log.refresh()
            self._give_back_own()

    def _give_back_own(self) -> None:
        state = self._log.state.lease
        if state is not None and self._is_ours(state):
            self._add_lease(state.number, 0)
