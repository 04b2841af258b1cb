"""Edgewater's internal interface to a lake: two-phase transactions, consumer positions and snapshots.

    commits = open_commits("data/lake", create=True)
    prepared = commits.prepare({"readings": rows}, [PositionUpdate(job="readings", partition=0, ...)])
    number = commits.commit(prepared)      # the transaction is now durable
    commits.publish()                      # readers now see it

User programs use `lake.Lake` instead. Opening a lake reads one checkpoint and the records after it. It does not publish
pending commits; the next `publish()` of any process does.

Modules that only writers need are imported where they are used, so that `edgewater query` starts quickly.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from types import TracebackType
from typing import TYPE_CHECKING, Self

import pyarrow as pa

from edgewater.errors import FencedError, RejectError, RetryError, StopError
from edgewater.protocol.state_deltas import pack_chunks
from edgewater.protocol.streams import READINGS
from edgewater.system.clock import Clock, SystemClock
from lake.identity import find_lake
from lake.internal_snapshot import InternalSnapshot
from lake.polled_rows import PolledRows
from lake.query.snapshot_planner import SnapshotPlanner
from lake.snapshot_files import ChangeTracking, TableVersionCache
from lake.stores import paths
from lake.stores.small_files import cache_small_files
from lake.stores.storage import Storage
from lake.tables.minute_view import MINUTES, forbid_switch_after, is_view
from lake.tables.schema import conform_rows, extend_columns, find_wider_types
from lake.time_travel import parse_snapshot_selector, resolve_snapshot
from lake.transaction_log.background_publisher import NEAR, REMOTE
from lake.transaction_log.coordinator import PENDING_MAX, AbortedError, Coordinator
from lake.transaction_log.log_state import LakeParameters, LogState, PositionState
from lake.transaction_log.object_store_log import open_transaction_log
from lake.transaction_log.progress import LakeProgress, summarize_progress
from lake.transaction_log.records import Column, JobState, Record, decode_record

if TYPE_CHECKING:
    from lake.backup import PinnedLake
    from lake.doctor.log_checks import DoctorReport
    from lake.tables.delta import DeltaLog
    from lake.tables.staging import PositionUpdate, PreparedTransaction, Removal
    from lake.uncommitted_rows import UncommittedBatch, UncommittedRowStore

__all__ = ["Commits", "ConsumerPosition", "open_commits"]

_CACHED_REJECTIONS_MAX = 64


@dataclass(frozen=True, slots=True)
class ConsumerPosition:
    """The offset up to which a job has consumed a partition, and its state at that offset.

    `transaction` last advanced the position; 0 means that none has. `state` is the last full state followed by the
    deltas since (see `edgewater.protocol.state_deltas`). `PositionUpdate` describes the other fields.
    """

    transaction: int
    offset: int
    topic_id: str
    last_record_crc: int | None
    state: bytes


def open_commits(
    path: str | os.PathLike[str], create: bool = False, *, clock: Clock | None = None, polls: bool = False
) -> Commits:
    """Open a lake for internal use. The errors and the other arguments are those of `lake.open()`.

    A service that looks at the lake again and again passes `polls`. In an object store, its latest snapshot and
    `list_positions()` then show other machines' writes up to a minute late (see `stores/polling.py`). Commits are
    checked against the whole transaction log either way.
    """
    clock = clock or SystemClock()
    return Commits(*find_lake(path, clock, create=create), clock, polls=polls)


class Commits:
    """A thread-safe handle through which Edgewater's services read and write a lake.

    Create it with `open_commits()`. Maintenance and other tasks that write their own records build on its `storage`,
    `coordinator` and `clock`.
    """

    def __init__(
        self, storage: Storage, lake_id: str, parameters: LakeParameters, clock: Clock, *, polls: bool = False
    ) -> None:
        self.lake_id = lake_id
        self.location = storage.location("")
        self.storage = storage
        holder = paths.new_id()
        writer = f"{socket.gethostname()} {os.getpid()} {holder[:8]}"
        log = open_transaction_log(storage, parameters, clock, writer, polls=polls)

        def open_delta_log(name: str) -> DeltaLog:
            from lake.tables.delta import DeltaLog  # Readers do not need to load deltalake.

            return DeltaLog(storage, paths.table_folder(name), lake_id, parameters.snapshots_kept_s)

        self.clock = clock
        self._newest_files: dict[str, TableVersionCache] = {}
        self._widening_rejections: dict[tuple[str, int | None, tuple[tuple[str, str], ...]], str] = {}
        self.coordinator = Coordinator(
            log, open_delta_log, clock, holder, NEAR if storage.options() is None else REMOTE
        )
        self._holder = holder
        self._uncommitted_store: UncommittedRowStore | None = None
        self._remote_rows = None if storage.options() is None else PolledRows(storage, self.coordinator, clock)
        self._polled_rows = self._remote_rows if polls else None
        self._expected_offsets: Mapping[int, float] = {}
        if self._polled_rows is not None:
            cache_small_files(self.location)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Release the leader lease, if this handle holds it. The handle stays usable."""
        self.coordinator.release()

    def read_position(self, job: str, partition: int) -> ConsumerPosition:
        """Return the consumer position of `job` in `partition`, including commits that are not published yet."""
        from lake.tables.staging import read_blob

        while True:
            head = self.coordinator.read_state(lambda log_state: log_state.chains.get((job, partition)))
            if head is None:
                return ConsumerPosition(0, 0, "", None, b"")
            try:
                state = pack_chunks([read_blob(self.storage, blob) for blob in (head.state.base, *head.state.deltas)])
            except StopError:
                # The position may have advanced in the meantime, and its old state file been deleted.
                if self.coordinator.read_state(lambda log_state: log_state.chains.get((job, partition))) == head:
                    raise
                continue
            return ConsumerPosition(head.transaction, head.offset, head.topic_id, head.last_record_crc, state)

    def list_positions(self) -> dict[tuple[str, int], PositionState]:
        """Return all consumer positions by (job, partition), including commits that are not published yet."""
        return self.coordinator.poll_state(lambda log_state: dict(log_state.chains))

    def catch_up(self) -> None:
        """Read the transaction log to its end, so that a handle that polls shows every earlier commit."""
        self.coordinator.read_state(lambda _: None)

    def expect_offsets(self, job: str, offsets: Mapping[int, float]) -> None:
        """Make a handle that polls show the rows up to the offsets, by partition, that the job's workers report."""
        if self._polled_rows is None or offsets == self._expected_offsets:
            return

        def lacks_rows() -> bool:
            snapshot = self.snapshot()
            known = {key: position.offset for key, position in snapshot.positions.items()}
            known |= snapshot.uncommitted_offsets
            return any(known.get((job, number), 0) < offset for number, offset in offsets.items())

        if lacks_rows():
            self._polled_rows.poll(self._get_uncommitted_store, at_once=True)
        if lacks_rows():
            self.catch_up()
        self._expected_offsets = offsets

    def pin_for_backup(self) -> PinnedLake:
        """Capture the lake's current state, so that it can be copied.

        Call `commit_pending_rows()` of `user_transactions/commit.py` first, so that the copy includes the rows that
        workers have not committed yet.
        """
        from lake.backup import PinnedLake

        self.close()  # Otherwise the copy would record this process as its leader.
        return PinnedLake.capture(self.storage, self.coordinator)

    def progress(self) -> LakeProgress:
        """Return which transactions are committed and which are published."""
        return self.coordinator.read_state(summarize_progress)

    def check(self, table: str, rows: pa.Table) -> pa.Table:
        """Return `rows` as `table` would store them. See `Lake.check()`."""
        from lake.tables.staging import validate_rows

        schemas = self.coordinator.poll_state(_columns_by_table)
        wider = find_wider_types(schemas.get(table, ()), rows.schema, table)
        conformed = validate_rows(table, rows, schemas)
        if wider:
            self._check_widening(table, wider)
        return conformed

    def _check_widening(self, table: str, wider: Mapping[str, str]) -> None:
        """Raise RejectError if the columns cannot be widened (see `user_transactions/schema_evolution.py`).

        A rejected type comes again with every batch, so the rejection is cached until the table changes.
        """
        from lake.user_transactions.schema_evolution import check_widening

        snapshot = self.snapshot(held=False)
        cache_key = table, snapshot.versions.get(table), tuple(wider.items())
        if cache_key not in self._widening_rejections:
            try:
                check_widening(snapshot, table, wider)
            except RejectError as error:
                if len(self._widening_rejections) >= _CACHED_REJECTIONS_MAX:
                    self._widening_rejections.clear()
                self._widening_rejections[cache_key] = str(error)
            else:
                return
        raise RejectError(self._widening_rejections[cache_key])

    def prepare(
        self,
        appends: Mapping[str, pa.Table],
        links: Sequence[PositionUpdate] = (),
        *,
        removals: Mapping[str, Removal] | None = None,
    ) -> PreparedTransaction:
        """Write a transaction's files durably, without making them visible.

        `appends` maps table names to rows; a missing table is created, even for zero rows. `links` advance consumer
        positions. `removals` name files to remove, and the rows to keep from them. If rows have a wider type than their
        table, all files of that table are rewritten. Rows for `readings_1m` are left out while it is a view.

        Raises:
            RejectError: The rows do not conform to a table's schema.
            RetryError: The storage failed, or too many commits are waiting to be applied.
        """
        if {READINGS, MINUTES}.isdisjoint({*appends, *(removals or ())}):
            return self._stage(appends, links, removals)
        number, has_view = self.coordinator.poll_state(lambda log_state: (log_state.number, is_view(log_state.chains)))
        kept = {table: rows for table, rows in appends.items() if table != MINUTES or not has_view}
        prepared = self._stage(kept, links, removals)
        prepared.find_conflict = forbid_switch_after(number)
        return prepared

    def _stage(
        self, appends: Mapping[str, pa.Table], links: Sequence[PositionUpdate], removals: Mapping[str, Removal] | None
    ) -> PreparedTransaction:
        from lake.tables.staging import stage

        def read_state(
            log_state: LogState,
        ) -> tuple[str, dict[str, tuple[Column, ...]], dict[tuple[str, int], JobState]]:
            if len(log_state.pending) >= PENDING_MAX:
                raise RetryError(
                    f"{len(log_state.pending)} committed transactions are waiting to be applied (limit {PENDING_MAX}); "
                    "is a process applying them?"
                )
            changed = [(link.job, link.partition) for link in links if link.is_change]
            states = {key: log_state.chains[key].state for key in changed}
            return paths.new_staging(log_state.number), _columns_by_table(log_state), states

        staging, schemas, states = self.coordinator.poll_state(read_state)
        removed = dict(removals or {})
        wider = _find_widened_columns(schemas, appends)
        if not wider:
            return stage(self.storage, staging, schemas, appends, links, removed, states)
        from lake.user_transactions.schema_evolution import check_widening
        from lake.user_transactions.table_migration import WideningTransaction, get_live_tables

        self.catch_up()
        self.publish()
        snapshot = self.snapshot(held=False)
        for table, types in wider.items():
            check_widening(snapshot, table, types, _get_removed_paths(removed.get(table)))
            if table in removed:
                columns = extend_columns(schemas[table], appends[table].schema, table)
                removed[table] = replace(removed[table], rest=_conform_parts(removed[table].rest, columns, table))
        staged = stage(self.storage, staging, schemas, appends, links, removed, states)
        old_schemas = {table: schemas[table] for table in wider}
        prepared = WideningTransaction(
            self.storage,
            staged,
            old_schemas,
            lambda: self.coordinator.read_state(lambda log_state: get_live_tables(log_state, wider)),
        )
        try:
            prepared.catch_up()
        except BaseException:
            # Only this call knows the staging id, so it can never be committed.
            self._delete_staged_files(prepared)
            raise
        return prepared

    def commit(self, prepared: PreparedTransaction) -> int:
        """Commit a prepared transaction and return its number. Committing it again returns the same number.

        Raises:
            FencedError: Another process got there first. The staged files are deleted, and the message says what to do.
            RetryError: The outcome is unknown. Call again with the same argument.
            RejectError: A table that is being widened has received rows that cannot be converted.
        """
        while True:
            try:
                return self.coordinator.commit(prepared.decision, prepared.find_conflict)
            except AbortedError as error:
                try:
                    if error.reason in ("files", "schema") and prepared.catch_up():
                        continue
                except RejectError:
                    self._discard(prepared)
                    raise
                self._discard(prepared)
                raise

    def _discard(self, prepared: PreparedTransaction) -> None:
        """Delete the staged files of a rejected commit. If the abort cannot be recorded now, maintenance deletes them
        later.
        """
        if prepared.paths():
            with suppress(RetryError, StopError):
                self.abort(prepared)

    def _delete_staged_files(self, prepared: PreparedTransaction) -> None:
        for path in prepared.paths():
            self.storage.delete(path)

    def publish(self) -> int:
        """Apply all pending commits to the tables, publish the snapshot, and return the last published transaction.

        Nothing is applied while another live process holds the leader lease. Raise RetryError on a temporary failure.
        """
        return self.coordinator.apply()

    def write(self, appends: Mapping[str, pa.Table], links: Sequence[PositionUpdate] = ()) -> int:
        """Prepare, commit and publish a transaction, and return its number."""
        number = self.commit(self.prepare(appends, links))
        self.publish()
        return number

    def abort(self, prepared: PreparedTransaction) -> int | None:
        """Record that `prepared` will never be committed, delete its files, and return None.

        If it has been committed already, delete nothing and return its transaction number.

        Raises:
            RetryError: The outcome is unknown; call again.
            StopError: The staging id is so old that the transaction log no longer knows its outcome.
        """
        staging = prepared.decision.staging
        if self.coordinator.give_up(staging):
            self._delete_staged_files(prepared)
            return None
        number = self.coordinator.read_state(lambda log_state: log_state.decided.get(staging))
        if number is None:
            raise StopError(f"the transaction staged as {staging} is too old to tell whether it was committed")
        return number

    def expose_uncommitted(self, appends: Mapping[str, pa.Table], links: Sequence[PositionUpdate]) -> bool:
        """Make `appends` visible to readers before the transaction with `links` commits them.

        They replace what this handle exposed before, so they must include those rows (see `uncommitted_rows.py`).
        Return False if the rows cannot be exposed and must be committed now.

        Raises:
            FencedError: Another process has advanced one of the consumer positions.
            RetryError: The storage failed.
        """
        from lake.tables.staging import is_new_schema, validate_rows
        from lake.uncommitted_rows import UNCOMMITTED_BYTES_MAX

        def read_state(log_state: LogState) -> tuple[dict[str, tuple[Column, ...]], set[str], list[int], int]:
            chains = [log_state.chains.get((link.job, link.partition)) for link in links]
            tables = set(log_state.published.versions) if log_state.published else set[str]()
            numbers = [chain.transaction if chain else 0 for chain in chains]
            return _columns_by_table(log_state), tables, numbers, log_state.published_through

        schemas, tables, numbers, published = self.coordinator.poll_state(read_state)
        if numbers != [link.origin_transaction for link in links]:
            raise FencedError("another process has advanced these partitions; reload their consumer positions")
        # Rows that continue from an unpublished transaction would hide the rows that were exposed before it.
        if max(numbers, default=0) > published or not appends.keys() <= tables:
            return False
        if any(is_new_schema(name, rows, schemas) for name, rows in appends.items()):
            return False
        conformed = {name: validate_rows(name, rows, schemas) for name, rows in appends.items()}
        size = sum(rows.nbytes for rows in conformed.values()) + sum(len(link.state) for link in links)
        if size > UNCOMMITTED_BYTES_MAX:
            return False
        self._get_uncommitted_store().write(conformed, links, self.clock.time_us())
        if self._remote_rows is not None:
            self._remote_rows.announce()
        return True

    def flush_uncommitted(self, chains: Collection[tuple[str, int]] | None = None) -> int:
        """Commit the uncommitted rows of all workers, or only those that advance a (job, partition) in `chains`.

        Return the number of the last transaction created, or 0 if there was none. Raise RetryError if the storage
        fails.
        """
        names = self.storage.list(paths.HELD)
        if not names:
            return 0
        number = 0
        held_rows = self._get_uncommitted_store()
        for held in held_rows.read(names):
            if chains is not None and held.position_keys.isdisjoint(chains):
                continue
            # A rejection means that the position has advanced or the table has changed. The rows are still in the
            # message log.
            with suppress(FencedError, RejectError):
                if self.coordinator.read_state(lambda log_state: held_rows.can_commit(held, log_state)):  # noqa: B023
                    number = self.commit(self.prepare(held.tables, held.links))
        self.coordinator.read_state(lambda log_state: held_rows.delete_obsolete(log_state, self.clock.time_us()))
        return number

    def _get_uncommitted_store(self) -> UncommittedRowStore:
        if self._uncommitted_store is None:
            from lake.uncommitted_rows import UncommittedRowStore

            self._uncommitted_store = UncommittedRowStore(self.storage, self._holder)
        return self._uncommitted_store

    def snapshot(
        self, at: int | str | datetime | None = None, *, held: bool = True, merged: bool = True
    ) -> InternalSnapshot:
        """Return the snapshot that `at` selects. See `Lake.snapshot()` for its values and the errors.

        With `held`, the latest snapshot also includes the workers' uncommitted rows. If `merged` is True as well, it
        shows the stored tables of jobs as they will be after their next refresh.
        """
        now_us = self.clock.time_us()
        target = parse_snapshot_selector(at, now_us) if isinstance(at, str) else at
        # Read the uncommitted rows before the transaction log. If they are committed in between, the published snapshot
        # has them instead.
        uncommitted = self._read_uncommitted() if held and at is None else []

        def read_state(log_state: LogState) -> InternalSnapshot:
            transaction, tables = resolve_snapshot(log_state, target, now_us)
            visible = self._get_uncommitted_store().select_visible(uncommitted, log_state) if uncommitted else []
            tracking = ChangeTracking(log_state.journal.copy(), dict(log_state.chains), merged and held and at is None)
            return InternalSnapshot(
                self.storage, transaction, tables, self._newest_files, visible, tracking, planner=SnapshotPlanner()
            )

        return (self.coordinator.poll_state if at is None else self.coordinator.read_state)(read_state)

    def _read_uncommitted(self) -> list[UncommittedBatch]:
        if self._polled_rows is not None:
            return self._polled_rows.poll(self._get_uncommitted_store)
        names = self.storage.list(paths.HELD)
        return self._get_uncommitted_store().read(names) if names else []

    def check_retention(self, retention_s: Mapping[str, int]) -> None:
        """Raise RejectError if `readings_1m` is a view, and these ages would keep minutes longer than readings."""
        from lake.maintenance.retention_policy import check_view_retention

        if is_view(self.list_positions()):
            check_view_retention(retention_s)

    def examine(self, *, mend: bool = False, deep: bool = False, patience_s: float | None = None) -> DoctorReport:
        """Check the lake for problems (see `lake.doctor`). Unpublished commits get `patience_s` to become visible."""
        from lake.doctor import log_checks

        patience_s = log_checks.PUBLISH_TIMEOUT_S if patience_s is None else patience_s
        return log_checks.examine_lake(
            self.storage, self.coordinator, self.clock, deep=deep, mend=mend, patience_s=patience_s
        )

    def read_commit_time_us(self, transaction: int) -> int | None:
        """Return when `transaction` was committed, or None if its record is no longer in the transaction log."""
        content = self.storage.read(paths.transaction_path(transaction))
        return None if content is None else decode_record(content, transaction).at_us

    def records(self) -> list[tuple[Record, str | None]]:
        """Return the records still in the transaction log, oldest first, each with the reason if it was rejected."""
        return self.coordinator.records()


def _find_widened_columns(
    schemas: Mapping[str, tuple[Column, ...]], appends: Mapping[str, pa.Table]
) -> dict[str, dict[str, str]]:
    """Return table -> column -> type for the columns where `appends` has a wider type than the table."""
    types_by_table = {
        table: find_wider_types(schemas.get(table, ()), rows.schema, table) for table, rows in appends.items()
    }
    return {table: types for table, types in types_by_table.items() if types}


def _columns_by_table(log_state: LogState) -> dict[str, tuple[Column, ...]]:
    return {name: table.schema for name, table in log_state.tables.items()}


def _get_removed_paths(removal: Removal | None) -> set[str]:
    return {file.path for file in removal.files} if removal is not None else set()


def _conform_parts(parts: Iterable[pa.Table], columns: tuple[Column, ...], table: str) -> Iterator[pa.Table]:
    for rows in parts:
        yield conform_rows(rows, columns, table)
