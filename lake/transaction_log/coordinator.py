"""Commit, apply and publish transactions whose files are already staged and durable.

1. Commit: create one record in the transaction log, if its number is free. This is the commit point. A rejected record
has no effect.
2. Apply: the holder of the leader lease writes all unpublished commits to the tables' Delta logs.
3. Publish: create one record with each table's version. Readers now see the new snapshot of all tables together.

Guarantees: `kill -9` before step 1 leaves only orphaned files. After step 1, the next leader rolls the commit forward.
It recognises half-finished work by the transaction number in each table's Delta log. A leader that is paused or
disconnected loses the lease. When it resumes, its publication is rejected and it finds its Delta commits already
present. `commit()` can be repeated for the same prepared transaction, and gives the same result.

Limits: once `PENDING_MAX` commits are waiting to be applied, preparing a transaction raises RetryError.
"""

import threading
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Protocol

from edgewater.errors import FencedError
from edgewater.system.clock import Clock
from lake.transaction_log.background_publisher import BackgroundPublisher, PollIntervals
from lake.transaction_log.clock_jumps import ClockHistory
from lake.transaction_log.deletion_delay import is_deletion_delayed
from lake.transaction_log.file_liveness import may_be_decided
from lake.transaction_log.lease import (
    LEASE_DURATION_MS,
    LeaseMonitor,
    Renewal,
    get_process_identity,
    get_process_namespace,
)
from lake.transaction_log.log import TransactionLog
from lake.transaction_log.log_state import LeaseState, LogState
from lake.transaction_log.records import Abort, Column, Decision, Lease, Publication, Record, RecordBody, TableChange
from lake.transaction_log.schema_rules import keeps_file_types_consistent

PENDING_MAX = 1000
_APPLY_THREADS = 4
_QUICK_TABLES = 4


_ADVICE_BY_REASON = {
    "chain": "another process has advanced this partition; discard the state in memory and reload the position",
    "aborted": "maintenance has aborted the staged files; prepare it again",
    "expired": "too many transactions came between prepare and commit; prepare it again, but if an earlier attempt "
    "got no response, it may have been committed then: check the tables first",
    "files": "a file it removes was removed by another transaction; read the table again and prepare it again",
    "schema": "the table's columns have been changed by another transaction; prepare it again",
    "minutes": "readings_1m has been switched between a table and a view; prepare it again",
}


class AbortedError(FencedError):
    """A commit was rejected. `reason` is one of the reasons listed in `log_state.py`, or `minutes`."""

    def __init__(self, staging: str, reason: str) -> None:
        super().__init__(
            f"transaction {staging} was rejected ({reason}): {_ADVICE_BY_REASON.get(reason, 'prepare it again')}"
        )
        self.reason = reason


class AppliedTable(Protocol):
    """The methods of a table's Delta log that the coordinator uses (see `lake.tables.delta.DeltaLog`)."""

    def start_from(self, version: int) -> None: ...

    def can_commit_directly(self, schema: tuple[Column, ...]) -> bool: ...

    def commit(self, schema: tuple[Column, ...], changes: dict[int, TableChange], through: int, at_ms: int) -> int: ...

    def checkpoint_if_due(self, *, keeps_versions: bool) -> bool: ...


@dataclass(frozen=True, slots=True)
class _ApplyRound:
    """The work of one round of applying: each table's changes up to the transaction `through`."""

    through: int
    at_ms: int
    published: dict[str, int]
    schemas: dict[str, tuple[Column, ...]]
    changes: dict[str, dict[int, TableChange]]


class Coordinator:
    """One process's participant in the lake's transactions.

    It is thread-safe: commits continue while a thread applies.
    """

    def __init__(
        self,
        log: TransactionLog,
        tables: Callable[[str], AppliedTable],
        clock: Clock,
        holder: str,
        pauses: PollIntervals | None = None,
        on_published: Callable[[Collection[str]], None] = lambda _: None,
    ) -> None:
        """`pauses` sets how often the leader polls for other processes' commits. None disables polling.

        `on_published` gets the changed tables of each snapshot that this process publishes.
        """
        self._on_published = on_published
        self._log = log
        self._make_table = tables
        self._tables: dict[str, AppliedTable] = {}
        self._lease_monitor = LeaseMonitor(clock)
        self._holder = holder
        self._held = 0
        """The number of the lease record under which the current round of applying publishes."""
        self._log_lock = threading.RLock()
        self._apply_lock = threading.Lock()
        self._publisher = None if pauses is None else BackgroundPublisher(self, clock, pauses)

    def read_state[T](self, read: Callable[[LogState], T]) -> T:
        """Refresh the transaction log's state, and return the result of calling `read` on it under the lock."""
        with self._log_lock:
            return read(self._log.refresh())

    def poll_state[T](self, read: Callable[[LogState], T]) -> T:
        """Like `read_state()`, but the state may lack the latest records. See `TransactionLog.poll()`."""
        with self._log_lock:
            return read(self._log.poll())

    def records(self) -> list[tuple[Record, str | None]]:
        """See `TransactionLog.records`."""
        with self._log_lock:
            return self._log.records()

    def commit(self, decision: Decision, find_conflict: Callable[[LogState], str | None] | None = None) -> int:
        """Commit `decision` as the next transaction and return its number. Raise AbortedError if it is rejected.

        `find_conflict` gets the state just before that transaction, and may return a reason not to commit.
        """
        reason: str | None = None

        def body(log_state: LogState) -> RecordBody | None:
            nonlocal reason
            reason = log_state.why_aborted(decision, log_state.number + 1)
            if reason is None and not keeps_file_types_consistent(log_state, decision):
                reason = "schema"
            if reason is None and find_conflict is not None:
                reason = find_conflict(log_state)
            return None if reason else decision

        with self._log_lock:
            added = self._log.add(body, "lake.decide")
            if added is not None:
                number, reason = added
                if reason is None:
                    return number

            # An earlier call may have committed it without learning the outcome.
            log_state = self._log.state
            if decision.staging in log_state.decided:
                self._log.sync()
                return log_state.decided[decision.staging]
        raise AbortedError(decision.staging, reason or "decided")

    def give_up(self, staging: str) -> bool:
        """Record that `staging` will never be committed. Return False if it is committed already, or has expired.

        Its files may be deleted only after this. Raise RetryError if the outcome is unknown; call again.
        """

        def body(log_state: LogState) -> RecordBody | None:
            return Abort(staging) if may_be_decided(log_state, staging) else None

        with self._log_lock:
            self._log.add(body, "lake.abort")
            return staging in self._log.state.aborted

    def apply(self) -> int:
        """Apply and publish the pending commits if this process can lead, and return the last published transaction.

        Raise RetryError on a temporary failure.
        """
        with self._apply_lock:
            group = self._group()
            if group is not None:
                with Renewal(self._renew_lease):
                    versions = group.published | self._apply_tables(group)
                if self._publish(group.through, versions):
                    self._on_published(group.changes.keys())
                    self._upkeep(group)

            with self._log_lock:
                self._log.announce()
                return self._log.state.published_through

    def _group(self) -> _ApplyRound | None:
        """Make all unpublished commits durable and collect them. Return None if there are none, or another process
        leads.
        """
        with self._log_lock:
            if not self._log.poll().pending or not self._acquire_lease_if_free():
                return None

            self._log.sync()
            log_state = self._log.state
            if not log_state.pending:
                return None  # The previous leader published them before we took over.
            assert log_state.lease is not None, "held"
            self._held = log_state.lease.number

            through = max(log_state.pending)
            changes: dict[str, dict[int, TableChange]] = {}
            for number, record in log_state.pending.items():
                assert isinstance(record.body, Decision), "only decisions are pending"
                for name, change in record.body.changes.items():
                    changes.setdefault(name, {})[number] = change

            return _ApplyRound(
                through=through,
                at_ms=log_state.pending[through].at_us // 1000,
                published=dict(log_state.published.versions) if log_state.published else {},
                schemas={name: log_state.tables[name].schema for name in changes},
                changes=changes,
            )

    def may_lead(self) -> bool:
        """Return True if this process holds the leader lease or could acquire it now."""
        with self._log_lock:
            state = self._log.poll().lease
            return self._is_ours(state) or self._lease_monitor.is_free(state)

    def try_acquire_lease(self) -> bool:
        """Acquire the leader lease if it is free, and return True if this process holds it. May raise RetryError.

        Maintenance calls this once it has planned some work. So the result is also False if the polled state behind
        that plan turns out to be outdated.
        """
        with self._log_lock:
            planned = self._log.poll().published_through
            is_recent = self._log.is_recent()
            self._log.confirm()
            is_plan_current = is_recent or planned == self._log.state.published_through
            return is_plan_current and self._acquire_lease_if_free()

    def keep_lease(self, *, keeps: bool = True) -> None:
        """Set whether the lease is released only when the lake is idle. A handle that runs maintenance calls this."""
        if self._publisher is not None:
            self._publisher.keeps_lease = keeps

    def time_us(self) -> int:
        """See `TransactionLog.time_us`."""
        with self._log_lock:
            self._log.poll()
            return self._log.time_us()

    def assess_clock(self, now_us: int) -> ClockHistory:
        """See `TransactionLog.assess_clock`. It uses the records that were read so far, so take a snapshot first."""
        with self._log_lock:
            if not self._log.state.number:
                self._log.refresh()
            return self._log.assess_clock(now_us)

    def find_trusted_time(self, now_us: int) -> int:
        """Return a reading of the clock without the jumps that are in doubt. Whatever cannot be undone goes by this."""
        return self.assess_clock(now_us).trusted_us

    def find_vacuum_time(self, now_us: int) -> int:
        """Return the time by which snapshots and unused files expire. After a jump, they get their full time again."""
        kept_us = self._log.state.parameters.snapshots_kept_s * 1_000_000
        return now_us - self.assess_clock(now_us).sum_forward_jumps(kept_us)

    def advance_log_clock(self) -> None:
        """Advance the transaction log's clock to `time_us()` by renewing our lease. May raise RetryError."""
        with self._apply_lock, self._log_lock:
            state = self._log.refresh().lease
            if state is not None and self._is_ours(state):
                self._add_lease(state.number, LEASE_DURATION_MS)

    def _is_ours(self, state: LeaseState | None) -> bool:
        return state is not None and state.lease.holder == self._holder and state.lease.duration_ms > 0

    def _acquire_lease_if_free(self) -> bool:
        """Acquire the lease if it is free, and return True if this process holds it. The caller holds the log lock."""
        state = self._log.state.lease
        if self._is_ours(state):
            return True
        if not self._lease_monitor.is_free(state):
            return False

        if state is not None and state.lease.duration_ms:
            number = self._log.state.number
            self._log.confirm()  # A polled state may lack the holder's last heartbeat.
            state = self._log.state.lease
            if self._log.state.number != number and not self._lease_monitor.is_free(state):
                return False

        replaces = state.number if state else 0
        if self._add_lease(replaces, LEASE_DURATION_MS) is None:
            return False
        if self._publisher is not None:
            self._publisher.start()
        return True

    def _renew_lease(self) -> bool:
        """Renew the lease during a long round of applying. Return False if it has been lost.

        The new lease directly replaces the round's own, so no other leader came in between, and the round can publish
        under it.
        """
        with self._log_lock:
            number = self._add_lease(self._held, LEASE_DURATION_MS)
            if number is not None:
                self._held = number
            return number is not None

    def _add_lease(self, replaces: int, duration_ms: int, *, if_idle: bool = False) -> int | None:
        """Append a lease that replaces the lease `replaces`.

        Return its number, or None if another process was faster, or if commits are pending despite `if_idle`.
        """
        lease = Lease(replaces, self._holder, duration_ms, get_process_namespace(), get_process_identity())

        def body(log_state: LogState) -> RecordBody | None:
            if if_idle and log_state.pending:
                return None
            current_lease = log_state.lease.number if log_state.lease else 0
            return lease if current_lease == replaces else None

        return _get_accepted_number(self._log.add(body, "lake.lease"))

    def _apply_tables(self, group: _ApplyRound) -> dict[str, int]:
        """Commit to each table's Delta log and return the new versions.

        Tables run in parallel, unless all are quick.
        """
        for name in group.changes:
            if name not in self._tables:
                self._tables[name] = self._make_table(name)
            self._tables[name].start_from(group.published.get(name, -1))

        def commit(name: str) -> int:
            return self._tables[name].commit(group.schemas[name], group.changes[name], group.through, group.at_ms)

        names = list(group.changes)
        quick = len(names) <= _QUICK_TABLES and all(
            self._tables[name].can_commit_directly(group.schemas[name]) for name in names
        )
        if quick or len(names) < 2:
            return {name: commit(name) for name in names}

        with ThreadPoolExecutor(min(len(names), _APPLY_THREADS), "lake-apply") as executor:
            return dict(zip(names, executor.map(commit, names), strict=True))

    def _publish(self, through: int, versions: dict[str, int]) -> bool:
        """Publish the snapshot under our lease. Return False if the lease is lost; the new leader then publishes."""

        def body(log_state: LogState) -> RecordBody | None:
            publication = Publication(self._held, through, versions)
            return publication if log_state.lease and log_state.lease.number == self._held else None

        with self._log_lock:
            number = _get_accepted_number(self._log.add(body, "lake.publish"))
            self._log.announce()
        return number is not None

    def _upkeep(self, group: _ApplyRound) -> None:
        """Write a checkpoint if one is due, and delete what it replaces. Call this only after publishing."""
        with self._log_lock:
            keeps_versions = is_deletion_delayed(self._log.state)

        # Write at most one per round: tables that change together become due together, and writers wait for this.
        if any(self._tables[name].checkpoint_if_due(keeps_versions=keeps_versions) for name in group.changes):
            return
        with self._log_lock:
            self._log.checkpoint_if_due()

    def write_checkpoint(self) -> None:
        """Write a checkpoint of the transaction log before it is due. May raise RetryError."""
        with self._log_lock:
            self._log.refresh()
            self._log.write_checkpoint()

    def release_dead_lease(self, lease: int) -> None:
        """Release the lease in record `lease`, whose holder is dead, if it is still current. May raise RetryError."""
        with self._log_lock:
            self._add_lease(lease, 0)

    def holds_lease(self) -> bool:
        """Return True if this process holds the lease according to the records read so far."""
        return self._is_ours(self._log.state.lease)

    def release_if_idle(self) -> bool:
        """Release the lease unless commits are pending. Return True if it is no longer held. May raise RetryError."""
        with self._apply_lock, self._log_lock:
            if self._log.poll().pending:
                return False
            self._release_own_lease(if_idle=True)
            return not self.holds_lease()

    def release(self) -> None:
        """Release the lease, so that other processes need not wait for it to expire."""
        if self._publisher is not None:
            self._publisher.close()
        with self._apply_lock, self._log_lock:
            self._log.refresh()
            self._release_own_lease()

    def _release_own_lease(self, *, if_idle: bool = False) -> None:
        state = self._log.state.lease
        if state is not None and self._is_ours(state):
            self._add_lease(state.number, 0, if_idle=if_idle)


def _get_accepted_number(added: tuple[int, object] | None) -> int | None:
    """Return the number of an added record, or None if none was added or it was rejected."""
    if added is None:
        return None
    number, rejection = added
    return number if rejection is None else None
