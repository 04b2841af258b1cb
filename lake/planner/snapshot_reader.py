"""Take snapshots from the transaction log and the workers' uncommitted rows."""

from collections.abc import Mapping
from datetime import datetime
from typing import NamedTuple

from edgewater.system.clock import Clock
from lake.planner.snapshot_planner import SnapshotPlanner
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.snapshot_files import ChangeTracking, TableVersion, TableVersionCache
from lake.snapshots.time_travel import parse_snapshot_selector, resolve_snapshot
from lake.stores.storage import Storage
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.log_state import LogState
from lake.uncommitted.uncommitted_access import UncommittedAccess


class _LatestTables(NamedTuple):
    """The latest snapshot of `log_state` while its last record has this `number`."""

    log_state: LogState
    number: int
    transaction: int
    tables: dict[str, TableVersion]


class SnapshotReader:
    """Takes the snapshots of one handle, which share a cache of file lists."""

    def __init__(
        self, storage: Storage, coordinator: Coordinator, clock: Clock, uncommitted: UncommittedAccess
    ) -> None:
        self._storage = storage
        self._coordinator = coordinator
        self._clock = clock
        self._uncommitted = uncommitted
        self._newest_files: dict[str, TableVersionCache] = {}
        self._expected_offsets: Mapping[int, float] = {}
        self._latest: _LatestTables | None = None
        self._followed_state: LogState | None = None
        self._history_id = object()

    def snapshot(
        self, at: int | str | datetime | None = None, *, held: bool = True, merged: bool = True, at_zone: str = "UTC"
    ) -> InternalSnapshot:
        """See `Commits.snapshot()`."""
        now_us = self._clock.time_us()
        target = parse_snapshot_selector(at, now_us, at_zone) if isinstance(at, str) else at
        # Read the uncommitted rows before the transaction log. If they are committed in between, the published snapshot
        # has them instead.
        uncommitted = self._uncommitted.read() if held and at is None else []

        def read_state(log_state: LogState) -> InternalSnapshot:
            transaction, tables = self._resolve(log_state, target, now_us)
            visible = self._uncommitted.get_store().select_visible(uncommitted, log_state) if uncommitted else []
            merges = merged and held and at is None
            tracking = ChangeTracking(
                log_state.journal.copy(),
                dict(log_state.chains),
                merges,
                log_state.deletions.copy(),
                self._identify_history(log_state),
            )
            return InternalSnapshot(
                self._storage, transaction, tables, self._newest_files, visible, tracking, planner=SnapshotPlanner()
            )

        return (self._coordinator.poll_state if at is None else self._coordinator.read_state)(read_state)

    def _identify_history(self, log_state: LogState) -> object:
        # A state that was loaded from a checkpoint replaces the earlier one, and need not follow from it.
        if log_state is not self._followed_state:
            self._followed_state = log_state
            self._history_id = object()
        return self._history_id

    def _resolve(
        self, log_state: LogState, target: int | datetime | None, now_us: int
    ) -> tuple[int, dict[str, TableVersion]]:
        if target is not None:
            return resolve_snapshot(log_state, target, now_us)

        # Services poll many times between two records, and resolving a snapshot lists all files of the lake.
        latest = self._latest
        if latest is None or latest.log_state is not log_state or latest.number != log_state.number:
            transaction, tables = resolve_snapshot(log_state, None, now_us)
            latest = self._latest = _LatestTables(log_state, log_state.number, transaction, tables)
        return latest.transaction, latest.tables

    def read_change_marker(self) -> object:
        """See `Commits.read_change_marker()`."""
        names = {batch.name for batch in self._uncommitted.read()}
        return names, self._coordinator.poll_state(lambda log_state: log_state.number)

    def expect_offsets(self, job: str, offsets: Mapping[int, float]) -> None:
        """See `Commits.expect_offsets()`."""
        if not self._uncommitted.is_polled or offsets == self._expected_offsets:
            return

        def lacks_rows() -> bool:
            snapshot = self.snapshot()
            reached = {key: position.offset for key, position in snapshot.positions.items()}
            reached |= snapshot.uncommitted_offsets
            return any(reached.get((job, number), 0) < offset for number, offset in offsets.items())

        if lacks_rows():
            self._uncommitted.poll_now()
        if lacks_rows():
            self._coordinator.read_state(lambda _: None)  # This reads the transaction log to its end.
        self._expected_offsets = offsets
